"""A node with logins has no port without one, unless its owner sets it or an upgrade keeps it."""

import contextlib
import json
import re
import shutil

import pytest

from support import router
from support.machine import Machine
from support.network import Network
from support.old_releases import old_binary
from support.rebuilds import write_checked
from support.secure import table

NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups"
BOTH = {"9092", "1883"}
MQTT_LOGIN = table(
    "listener",
    {"name": "sensors", "protocol": "mqtt", "listen": "0.0.0.0:2883", "authentication": "sasl"},
)
READY = "sluice doctor --ready --wait 1m"


@pytest.fixture
def machines(tmp_path):
    """Boots this many machines with the package. Their services are not started."""
    if reason := router.why_not():
        pytest.skip(reason)
    with contextlib.ExitStack() as stack:

        def boot(count):
            network = stack.enter_context(contextlib.closing(Network(count)))
            hosts = {f"gw{index + 1}": network.address(index) for index in range(count)}
            for index, name in enumerate(hosts):
                booted = Machine(tmp_path / name, name, network.prefix(index), hosts)
                yield stack.enter_context(contextlib.closing(booted))

        yield lambda count: list(boot(count))


@pytest.fixture
def gateway(machines):
    return machines(1)[0]


def configure(machine, name, text):
    machine.path(f"/etc/sluice/conf.d/{name}.toml").write_text(text)


def restart(machine):
    machine.run(f"systemctl restart sluice; {READY}")


def open_ports(machine):
    return BOTH & set(re.findall(r":(\d+) ", machine.run("ss -ltn")))


def as_nobody(machine, command):
    return machine.attempt(f"cd /; {NOBODY} {command}")


def assert_needs_sudo(machine, command):
    result = as_nobody(machine, f"sluice {command}")
    assert result.returncode != 0 and "sudo" in result.stderr, (command, result)
    assert "is the broker running" not in result.stderr


def findings(machine, user=""):
    """The status and the text of what the doctor says about ports without a login."""
    report = json.loads(machine.attempt(f"cd /; {user} sluice doctor --output json").stdout)
    checks = [check for check in report["checks"] if check["name"] == "open port"]
    return [(check["status"], " ".join(map(str, check.values()))) for check in checks]


def roll_back(machine):
    """Stops the service, and leaves its marker as release 0.8.0 would."""
    machine.run("systemctl stop sluice")
    for name in ("sluice.meta", "sluice.identity"):
        file = machine.path(f"/var/lib/sluice/{name}")
        write_checked(file, file.read_text().split("local.ports=")[0].split("crc32c=")[0])


def make_older(machine):
    """Stops the service, and leaves a directory that no release after 0.8.0 has run."""
    roll_back(machine)
    machine.run("rm -f /var/lib/sluice/sluice.ports-closed")


def join_cluster(gateways):
    """Configures a cluster whose only login is for MQTT."""
    seeds = json.dumps([gateway.name for gateway in gateways])
    keys = f'cluster.seeds = {seeds}\ncluster.secret.file = "/etc/sluice/secret"\n'
    for gateway in gateways:
        gateway.run(f"echo {'s' * 40} | install -m 640 -g sluice /dev/stdin /etc/sluice/secret")
        configure(gateway, "cluster", keys + MQTT_LOGIN)
    for gateway in gateways:
        gateway.run("systemctl start sluice")
    for gateway in gateways:
        gateway.run(f"{READY}; sluice cluster health --wait")


def assert_owner_reaches_all_nodes(gateways, topic):
    first, second, third = gateways
    first.run(f"sluice topic create {topic} -p 3 -r 3")
    second.run(f"for n in 0 1 2; do echo $n | sluice produce {topic} -p $n; done")
    assert sorted(third.run(f"sluice consume {topic} -e -g {topic} -f %v")) == list("012")


@pytest.mark.default
def test_a_second_user_gets_the_status_of_a_site_and_none_of_its_data(gateway):
    gateway.run("systemctl start sluice; mosquitto_pub -q 1 -t plant/boiler/bar -m secret-7")
    assert open_ports(gateway) == BOTH and findings(gateway) == []
    page = "curl -s '127.0.0.1:9644/ui/records?topic=mqtt'"
    assert "secret-7" in as_nobody(gateway, page).stdout

    joined = gateway.run("sluice site init s --nodes gw1; sluice site join s/gw1.tar 2>&1")
    gateway.run(READY)
    for printed in (joined, gateway.run("journalctl")):
        assert "kafka.listen and mqtt.listen are off" in printed
    assert open_ports(gateway) == set() and findings(gateway) == []
    for command in ("consume mqtt -e", "topic delete mqtt", "mqtt topics", "user list"):
        assert_needs_sudo(gateway, command)
    for path in ("ui/records", "ui/records.csv", "ui/users", "ui/mqtt/topics", "mqtt/topics"):
        response = as_nobody(gateway, f"curl -s '127.0.0.1:9644/{path}?topic=mqtt'").stdout
        assert "so it shows no" in response and "secret-7" not in response, path
    for command, sign in [
        ("sluice doctor --ready", "ready and accepting records"),
        ("sluice cluster health", "HEALTHY"),
        ("sluice status", "9093"),
        ("curl -s 127.0.0.1:9644/metrics", "sluice_"),
        ("curl -s 127.0.0.1:9644/ui/topics", "mqtt"),
    ]:
        assert sign in as_nobody(gateway, command).stdout, command
    assert gateway.run("sluice consume mqtt -e -f %v") == "secret-7"
    assert "secret-7" in gateway.run("sluice mqtt topics")


@pytest.mark.default
@pytest.mark.parametrize("admin", ["127.0.0.1:9644", "off"])
def test_the_owner_needs_no_flag_without_any_kafka_listener(gateway, admin):
    gateway.run(f"systemctl start sluice; {READY}")
    configure(gateway, "login", f'admin.listen = "{admin}"\n{MQTT_LOGIN}')
    assert "restart it" in gateway.attempt("sluice topic list").stderr
    restart(gateway)
    assert open_ports(gateway) == set()
    gateway.run("sluice user create ada; sluice topic create t; echo reading | sluice produce t")
    assert gateway.run("sluice consume t -e --group g -f %v") == "reading"
    gateway.run("""sluice site apply - <<< 'mqtt.rules = "a/# -> a"'; sluice cluster health""")
    assert "a/# -> a" in gateway.run("sluice site export")
    assert "2883" in gateway.attempt("sluice status").stdout
    for command in ("topic list", "site rollback"):
        assert_needs_sudo(gateway, command)
    assert as_nobody(gateway, "sluice doctor --ready").returncode == 0
    gateway.run("kill -9 $(cat /run/sluice.pid); systemctl stop sluice")
    assert as_nobody(gateway, "sluice doctor --ready").returncode == 1
    assert "running" in gateway.attempt("sluice topic list").stderr


@pytest.mark.default
def test_an_upgraded_node_keeps_both_ports_until_its_owner_closes_them(gateway):
    configure(gateway, "login", MQTT_LOGIN)
    restart(gateway)
    roll_back(gateway)
    restart(gateway)
    assert open_ports(gateway) == set(), "a rollback does not open them for good"
    make_older(gateway)
    for _ in range(2):
        restart(gateway)
        assert open_ports(gateway) == BOTH
    assert "local.ports=kept" in gateway.run("cat /var/lib/sluice/sluice.meta")
    as_nobody(gateway, "mosquitto_pub -q 1 -t plant/boiler/bar -m 2.4").check_returncode()
    assert as_nobody(gateway, "sluice consume mqtt -e -f %v").stdout == "2.4"
    for user in ("", NOBODY):
        (kafka_status, kafka), (mqtt_status, mqtt) = findings(gateway, user)
        assert kafka_status == mqtt_status == "warning"
        assert "127.0.0.1:9092" in kafka and "127.0.0.1:1883" in mqtt
    rule = "sluice acl create --user ANONYMOUS --deny all --topic '*' 2>&1"
    assert "do not bind ports without a login" in gateway.run(rule)
    assert "do not bind" not in gateway.run(rule.replace("ANONYMOUS", "ada"))

    configure(gateway, "closed", "\n".join(re.findall(r"`(.*?)`", kafka + mqtt)))
    restart(gateway)
    assert open_ports(gateway) == set() and findings(gateway) == []


def test_a_node_that_gets_its_first_login_after_the_upgrade_closes_the_ports(gateway):
    restart(gateway)
    make_older(gateway)
    restart(gateway)
    configure(gateway, "login", MQTT_LOGIN)
    restart(gateway)
    assert open_ports(gateway) == set()


def test_a_lost_marker_changes_nothing_and_a_new_card_has_only_the_ports_that_are_set(gateway):
    def lose_marker():
        gateway.run("systemctl stop sluice; rm /var/lib/sluice/sluice.meta")
        restart(gateway)

    gateway.run("sluice site init s --nodes gw1; sluice site join s/gw1.tar")
    lose_marker()
    assert open_ports(gateway) == set()
    make_older(gateway)
    restart(gateway)
    lose_marker()
    assert open_ports(gateway) == BOTH
    assert "are off" not in gateway.run("sluice site join s/gw1.tar 2>&1")

    joined = gateway.run(f"""
        systemctl stop sluice; rm -r /var/lib/sluice/*
        echo 'mqtt.listen = "127.0.0.1:1883"' > s/settings.toml
        sluice site init s; sluice site join s/gw1.tar 2>&1; {READY}
    """)
    assert "kafka.listen is off" in joined and open_ports(gateway) == {"1883"}
    [(status, text)] = findings(gateway)
    assert status == "ok" and 'mqtt.listen = "off"' in text


@pytest.mark.default
def test_a_new_card_warns_of_each_kept_port_until_its_key_is_set(machines):
    def replace_card():
        gateway.run("systemctl stop sluice; rm -r /var/lib/sluice/*")
        restart(gateway)

    def missing_ports():
        gateway.wait_for("sluice status || true", "the centre has the settings")
        checks = json.loads(gateway.run("curl -s 127.0.0.1:9644/status"))["checks"]
        ports = [check for check in checks if check["name"] == "local port"]
        assert all(check["status"] == "warning" for check in ports)
        return re.findall(r"\w+\.listen", " ".join(check["detail"] for check in ports))

    gateway, centre = machines(2)
    configure(centre, "centre", 'kafka.listen = "0.0.0.0:9092"\nkafka.advertise = "gw2:9092"')
    restart(centre)
    gateway.run("sluice site init s --nodes gw1 --centre gw2:9092 --centre-plaintext")
    gateway.run("sluice site join s/gw1.tar")
    make_older(gateway)
    restart(gateway)
    assert missing_ports() == [] and open_ports(gateway) == BOTH

    replace_card()
    assert missing_ports() == ["kafka.listen", "mqtt.listen"] and open_ports(gateway) == set()
    gateway.run("sluice user create boiler")
    gateway.wait_for("journalctl | tac | sed '/restoring the users/q'", "wrote the site's copy")
    replace_card()
    assert missing_ports() == ["kafka.listen", "mqtt.listen"], "the next copy still names them"
    configure(gateway, "ports", 'kafka.listen = "off"\nmqtt.listen = "127.0.0.1:1883"')
    restart(gateway)
    assert missing_ports() == [] and open_ports(gateway) == {"1883"}


@pytest.mark.parametrize("host", ["0.0.0.0", "127.0.0.1"])
def test_the_line_of_an_older_image_counts_only_on_older_data(gateway, host):
    """`site join` of release 0.8.0 has moved it to loopback."""
    lines = f'data.dir = "/var/lib/sluice"\nkafka.listen = "{host}:9092"\n'
    gateway.path("/etc/sluice/sluice.toml").write_text(f'{lines}admin.listen = "0.0.0.0:9644"\n')
    configure(gateway, "login", f'memory = "130M"\n{MQTT_LOGIN}')
    restart(gateway)
    assert open_ports(gateway) == set()
    make_older(gateway)
    restart(gateway)
    assert f"{host}:9092" in gateway.run("ss -ltn")


def test_a_cluster_without_any_kafka_listener_serves_only_its_owner(machines):
    gateways = machines(3)
    join_cluster(gateways)
    assert_owner_reaches_all_nodes(gateways, "t")
    for gateway in gateways:
        assert open_ports(gateway) == set()
        assert_needs_sudo(gateway, "consume t -e")
        assert as_nobody(gateway, "sluice cluster health").returncode == 0
    assert ":0 " not in gateways[0].run("sluice cluster members")


@pytest.mark.default
def test_a_local_program_reaches_the_nodes_that_have_closed_their_own_port(machines):
    first, second, third = gateways = machines(3)
    keys = {"name": "apps", "protocol": "kafka", "listen": "0.0.0.0:9093", "authentication": "sasl"}
    for gateway in gateways:
        configure(gateway, "apps", table("listener", keys))
    configure(second, "open", 'kafka.listen = "127.0.0.1:9092"')
    join_cluster(gateways)
    first.run("sluice topic create t -p 3 -r 3")
    for number in range(3):
        command = f"sluice produce t -p {number} <<< {number}"
        as_nobody(second, command).check_returncode()
    assert sorted(as_nobody(second, "sluice consume t -e -g g -f %v").stdout) == list("012")
    assert as_nobody(second, "sluice user create eve <<< secret").returncode != 0
    assert "eve" not in first.run("sluice user list")
    for gateway in (first, third):
        assert open_ports(gateway) == set()
        assert_needs_sudo(gateway, "consume t -e")
    for gateway in gateways:
        exposed = re.findall(r"(?:0\.0\.0\.0|\*|\[::\]):(\d+) ", gateway.run("ss -ltn"))
        assert set(exposed) <= {"2883", "9093", "33145"}


def test_a_cluster_keeps_its_ports_through_an_upgrade_a_rollback_and_a_rebuild(machines):
    def install(gateway, is_old):
        """The old binary covers the new one."""
        cover = "mount --bind /run/old /run/bin/sluice" if is_old else "umount -l /run/bin/sluice"
        gateway.run(f"systemctl stop sluice; {cover}")

    def assert_local_programs_work(gateway):
        restart(gateway)
        gateway.run("sluice cluster health --wait")
        assert open_ports(gateway) == BOTH
        gateway.wait_for(f"cd /; {NOBODY} sluice consume t -e -f '%v\\n' | sort", "0\n1\n2\n")

    gateways = machines(3)
    for gateway in gateways:
        shutil.copy(old_binary(), gateway.path("/run/old"))
        install(gateway, is_old=True)
    join_cluster(gateways)
    assert_owner_reaches_all_nodes(gateways, "t")
    first = gateways[0]
    for gateway, is_old in [(first, False), (first, True), *((one, False) for one in gateways)]:
        install(gateway, is_old)
        assert_local_programs_work(gateway)

    first.run("systemctl stop sluice; rm -r /var/lib/sluice/journal")
    for _ in range(2):
        assert_local_programs_work(first)
    assert first.path("/var/lib/sluice/corrupt").is_dir()
