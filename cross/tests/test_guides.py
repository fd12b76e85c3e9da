"""The guides for sites, clusters and security, run as they are written.

Each machine is a container with the package, a name and the address 10.0.0.N. The commands run
as an ordinary user who may use sudo.
"""

import contextlib
import json
import re
import shlex
import shutil

import pytest
from artifacts import TARGETS, artifact, run
from container import Container

from support import wait_until
from support.guide import ROOT, blocks
from support.network import Network

pytestmark = pytest.mark.skipif("x86-64" not in TARGETS, reason="containers are x86-64")

CENTRE = "kafka.example.com"
NUMBERS = {"gw1": 1, "gw2": 2, "gw3": 3, "panel": 3, "gw4": 4, CENTRE: 5, "gateway-7": 1}
KAFKA_TOOLS = f"""
kafka-configs.sh() {{
  java -Djdk.net.hosts.file=hosts -cp '{ROOT}/tests/.cache/kafka/libs/*' \\
    org.apache.kafka.tools.ConfigCommand "$@"
}}
"""


def guide(page, heading=None):
    return [block.text for block in blocks(f"docs/{page}", "sh", heading)]


def init_of(heading, site):
    """The centre of these tests already has the sites' users."""
    page = "start/site.md" if heading == "One gateway" else "features/cluster/several-gateways.md"
    [init] = [text for text in guide(page, heading) if "site init" in text]
    init = init.replace("--centre-admin admin", f"--centre-username {site}")
    return init.replace("plant-7", site)


INSTALL, _, JOIN, CREATE_USER, ALLOW, PUBLISH_TO_GW1, _ = guide("start/site.md", "One gateway")
LET_IN = CREATE_USER + ALLOW
PUBLISH = PUBLISH_TO_GW1.replace("gw1", "gw2")


class Machine(Container):
    def __init__(self, directory, name, network):
        directory.mkdir()
        super().__init__(directory, network.prefix(NUMBERS[name] - 1))
        self.name = name
        self.home = self.root / "home/pi"
        # As Debian does, a machine resolves its own name to a loopback address.
        others = [f"10.0.0.{number} {one}\n" for one, number in NUMBERS.items() if one != name]
        hosts = f"127.0.0.1 localhost\n127.0.1.1 {name}\n{''.join(others)}"
        (self.root / "etc/hosts").write_text(hosts)
        (self.root / "etc/hostname").write_text(name)
        (self.root / "etc/sudoers.d/pi").write_text("pi ALL=(ALL) NOPASSWD: ALL\n")
        # apt would read PASSWORD as a refusal of its question.
        (self.root / "etc/apt/apt.conf.d/90assume-yes").write_text('APT::Get::Assume-Yes "true";\n')

    def try_typing(self, text):
        """Runs commands as the user, who answers every prompt with PASSWORD."""
        # `set -e` ignores a failure before `&&`; the status of the last line shows one there.
        script = shlex.quote(f"set -euo pipefail; cd\n{text}\n[ $? = 0 ]")
        return self.attempt(f"yes PASSWORD | runuser -u pi -- bash -c {script}")

    def type(self, text):
        result = self.try_typing(text)
        output = f"{result.stdout}{result.stderr}"
        assert result.returncode == 0, f"{text}\n{output}\n{self.journal()[-3000:]}"
        return result.stdout

    def wait_for(self, text):
        """Repeats commands until they succeed."""
        try:
            wait_until(lambda: self.try_typing(text).returncode == 0, text)
        except TimeoutError:
            self.type(text)
            raise

    def receive(self, source, path):
        """Copies a file of another machine's user."""
        (self.home / path).parent.mkdir(exist_ok=True)
        shutil.copy(source.home / path, self.home / path)
        self.run("chown -R pi: /home/pi")

    def join(self, source, site, flags=""):
        bundle = f"{site}/{self.name}.tar"
        if source is not self:
            self.receive(source, bundle)
        return self.type(JOIN.replace("plant-7/gw1.tar", f"{bundle} {flags}"))


@pytest.fixture
def machine(tmp_path):
    """Boots a machine of that name and installs the package."""
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(max(NUMBERS.values()))))
        for index in range(max(NUMBERS.values())):
            run(*network.prefix(index), *f"ip addr add 10.0.0.{index + 1}/24 dev eth0".split())

        def boot(name):
            directory = tmp_path / f"{len(list(tmp_path.iterdir()))}-{name}"
            booted = stack.enter_context(Machine(directory, name, network))
            booted.run("useradd --create-home pi")
            shutil.copy(artifact("x86-64", ".deb"), booted.home)
            booted.type(INSTALL)
            return booted

        yield boot


@pytest.fixture
def centre(machine):
    booted = machine(CENTRE)
    booted.run(f"""
        sluice tls init /etc/sluice/tls --host {CENTRE} --listeners /etc/sluice/conf.d/tls.toml
        systemctl restart sluice
        for site in plant-7 plant-8 pump-2; do echo PASSWORD | sluice user create $site; done
        sluice acl create --user '*' --allow create,write,read --topic '*'
    """)
    return booted


@pytest.fixture
def gateway(machine, centre):
    """As `machine`, with the centre's authority among those of the system."""

    def boot(name):
        booted = machine(name)
        certificates = booted.root / "etc/ssl/certs"
        certificates.mkdir(parents=True, exist_ok=True)
        shutil.copy(centre.root / "etc/sluice/tls/ca.pem", certificates / "ca-certificates.crt")
        return booted

    return boot


def expect_at_centre(centre, site, value):
    centre.wait_for(f"sudo sluice consume {site}.mqtt -o start:end | grep -F {value}")


def expect_members(one, count):
    one.wait_for(f"[ $(sluice cluster members | grep -c :33145) = {count} ]; sluice cluster health")


def expect_all_well(one):
    def findings():
        checks = json.loads(one.try_typing("sluice status --output json").stdout)["checks"]
        # The containers share the clock and the disk of this machine.
        found = [check for check in checks if check["status"] != "ok"]
        return [check for check in found if not re.search("clock| are free", check["detail"])]

    with contextlib.suppress(TimeoutError):
        wait_until(lambda: not findings(), "a healthy site")
    assert not (found := findings()), json.dumps(found)


def use_local_commands(gateways):
    gateways[0].type(f"sudo sluice topic create sensors -p {len(gateways)}")
    for one in gateways:
        for partition in range(len(gateways)):
            one.type(f"echo from-{one.name} | sudo sluice produce sensors -p {partition}")
    for one in gateways:
        one.type("sudo sluice topic describe sensors")
        assert (
            one.type("sudo sluice consume sensors -o start:end").count("from-")
            == len(gateways) ** 2
        )


def test_three_gateways_then_a_replacement_and_a_fourth(gateway, centre):
    gw1, gw2, gw3 = gateways = [gateway(name) for name in ("gw1", "gw2", "gw3")]
    gw1.type(init_of("Three gateways", "plant-7"))
    wrong = gw1.try_typing(JOIN.replace("gw1", "gw2"))
    assert wrong.returncode == 2 and "it is for gw2, but this machine is gw1" in wrong.stderr

    assert "Waiting for gw2:33145" in gw1.join(gw1, "plant-7")
    for command in ("sluice status", "sudo sluice doctor"):
        result = gw1.try_typing(command)
        assert result.returncode == 1 and "waiting for gw2:33145" in result.stdout
    assert "Waiting for gw2:33145" in gw3.join(gw1, "plant-7")
    assert "The node is running" in gw2.join(gw1, "plant-7")
    gw1.type(LET_IN + PUBLISH)
    expect_at_centre(centre, "plant-7", "21.5")

    modes = gw2.run("cd /etc/sluice/site; stat -c '%U:%G %a' cluster.secret gateway.key ca.pem")
    assert modes.splitlines() == ["root:sluice 640", "root:sluice 640", "root:root 644"]
    expect_members(gw1, 3)
    use_local_commands(gateways)
    expect_all_well(gw3)
    assert "kafka.example.com" in gw3.try_typing("sudo sluice doctor").stdout

    gw2.__exit__()
    replacement = gateway("gw2")
    assert "The node is running" in replacement.join(gw1, "plant-7")
    expect_members(gw1, 3)
    gw1.type(PUBLISH.replace("21.5", "22.5"))
    expect_at_centre(centre, "plant-7", "22.5")

    gw1.type(guide("features/cluster/several-gateways.md", "Add one")[0])
    gw4 = gateway("gw4")
    assert "The node is running" in gw4.join(gw1, "plant-7")
    expect_members(gw1, 4)
    gw1.type(PUBLISH.replace("21.5", "23.5").replace("gw2", "gw4"))
    expect_at_centre(centre, "plant-7", "23.5")
    assert gw4.type("sudo sluice consume sensors -o start:end").count("from-") == 9
    expect_all_well(gw4)
    assert [one.service("NRestarts") for one in (gw1, replacement, gw3, gw4)] == ["0"] * 4


def test_two_gateways_and_a_witness_survive_the_loss_of_a_gateway(gateway, centre):
    gw1, gw2, panel = (gateway(name) for name in ("gw1", "gw2", "panel"))
    gw1.type(init_of("Two gateways and a witness", "plant-8"))
    for one in (panel, gw2, gw1):
        one.join(gw1, "plant-8")
    expect_members(gw1, 3)
    assert "witness" in gw1.type("sluice cluster members")
    publish = PUBLISH.replace("plant-7", "plant-8").replace("gw2", "10.0.0.2")
    gw1.type(LET_IN + publish)
    use_local_commands([gw1, gw2])
    expect_members(gw1, 3)
    expect_all_well(gw1)
    gw1.run("systemctl stop sluice")
    gw1.wait_for(publish.replace("21.5", "22.5"))
    expect_at_centre(centre, "plant-8", "22.5")

    gw1.type("head -c 32 /dev/urandom | base64 >plant-8/cluster.secret; sluice site init plant-8")
    for one in (gw1, gw2, panel):
        one.join(gw1, "plant-8", "--force")
    expect_members(gw1, 3)


def test_a_single_gateway_grows_and_keeps_its_records_and_users(gateway, centre):
    gw1 = gateway("gw1")
    gw1.type(init_of("One gateway", "pump-2"))
    assert "The node is running" in gw1.join(gw1, "pump-2")
    publish = PUBLISH.replace("plant-7", "pump-2")
    gw1.type(LET_IN + publish.replace("gw2", "gw1"))
    expect_at_centre(centre, "pump-2", "21.5")

    gw2, gw3 = gateway("gw2"), gateway("gw3")
    gw3.type("echo only-here | sudo sluice produce notes")
    gw1.type("sluice site init pump-2 --nodes gw2,gw3")
    for one in (gw2, gw1):
        one.join(gw1, "pump-2")
    expect_members(gw1, 2)
    gw1.type(publish.replace("21.5", "22.5"))
    expect_at_centre(centre, "pump-2", "22.5")
    assert "21.5" in gw2.type("sudo sluice consume mqtt -o start:end")

    with pytest.raises(AssertionError, match="does not start: .* two clusters never merge"):
        gw3.join(gw1, "pump-2")
    gw3.run("rm /etc/sluice/conf.d/10-site*; systemctl restart sluice")
    assert "only-here" in gw3.type("sudo sluice consume notes -o start:end")


def test_the_cluster_guide(machine):
    secret, service, flags = guide("features/cluster/cluster.md", "Without bundles")
    gateways = [machine(name) for name in ("gw1", "gw2", "gw3")]
    gateways[0].type(secret)
    text = (gateways[0].root / "etc/sluice/cluster.secret").read_text().strip()
    for one in gateways[1:]:
        one.type(f"echo {text} | {secret.split('|')[-1]}")
    for one in gateways:
        one.type(service)
    expect_members(gateways[0], 3)
    for one in gateways:
        one.type(*guide("features/cluster/cluster.md", "Monitoring"))
    use_local_commands(gateways)

    for one in gateways:
        one.run("systemctl stop sluice; rm /etc/sluice/conf.d/cluster.toml")
    for number, one in enumerate(gateways, 1):
        own = flags.replace("id 1", f"id {number}").replace("n 10.0.0.1", f"n 10.0.0.{number}")
        one.run(f"systemd-run --uid sluice sh -c {shlex.quote(own)}")
    expect_members(gateways[0], 3)


def test_the_security_guide(machine, tmp_path):
    one = machine("gateway-7")
    # "Give clients ca.pem"
    one.type("ln -s /etc/sluice/tls/ca.pem")
    for block in [
        *guide("features/packages/without-a-site.md", "Securing a gateway"),
        *guide("features/credentials/certificates.md"),
        *guide("features/credentials/access.md"),
    ]:
        if block.startswith("kafka-"):
            # Kafka's tools run on this machine, in the container's network.
            [login] = blocks("docs/features/credentials/access.md", "properties")
            (tmp_path / "admin.properties").write_text(login.text)
            (tmp_path / "ca.pem").write_text((one.root / "etc/sluice/tls/ca.pem").read_text())
            (tmp_path / "hosts").write_text("127.0.0.1 gateway-7\n")
            script = KAFKA_TOOLS + block.replace("gw1", "gateway-7")
            run(*one.network, "bash", "-ec", script, cwd=tmp_path)
        elif block == "sudo sluice consume __sluice_audit\n":
            # It runs until it is interrupted.
            one.wait_for(f"(timeout --signal INT 2 {block.strip()} || true) | grep login")
        else:
            one.type(block)
    assert "21.5" in one.type("sudo sluice consume mqtt -o start:end")
