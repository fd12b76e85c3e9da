"""Once a listener authenticates, administration needs a login or the owner's socket."""

import contextlib
import shlex
import subprocess
from functools import partial
from pathlib import Path

import pytest

from support import Broker, free_port, router, run_sluice, wait_until
from support.command import binary
from support.full_disk import exhaust
from support.kafka import Connection, Record, batch
from support.local_socket import announced_path
from support.machine import Machine
from support.network import Network
from support.old_releases import old_binary
from support.page import get, request
from support.secure import AUDIT, PASSWORD, SecureConnection, Site, secret_file, table

TOPIC_DENIED, CLUSTER_DENIED = 29, 31
RULES = 'mqtt.rules = "a/# -> a"'
NOBODY = "setpriv --reuid 65534 --regid 65534 --clear-groups"
MEMBER = "setpriv --reuid 65534 --regid 65534 --groups sluice"
SERVICE = "setpriv --reuid sluice --regid sluice --clear-groups"
JOIN = "sluice site init plant-7 --nodes gw1; sluice site join plant-7/gw1.tar"
APPLY = f"site apply - <<< {shlex.quote(RULES)}"
ADMINISTRATION = [
    "user create eve",
    "acl create --user eve --allow alter --cluster",
    APPLY,
    f"consume {AUDIT} -e",
]
IMAGE_CONFIGURATION = """\
data.dir = "/var/lib/sluice"
kafka.listen = "0.0.0.0:9092"
admin.listen = "0.0.0.0:9644"
"""


@pytest.fixture
def machine(tmp_path):
    """The package is installed on it, and its service is not started."""
    if reason := router.why_not():
        pytest.skip(reason)
    with contextlib.closing(Network(1)) as network:
        booted = Machine(tmp_path, "gw1", network.prefix(0), {"gw1": network.address(0)})
        with contextlib.closing(booted):
            yield booted


def error_of(machine, user, command):
    result = machine.attempt(f"cd /; {user} sluice {command}")
    assert result.returncode != 0, f"{user} may run {command}"
    return result.stderr


def secured(broker):
    """Gives it a Kafka listener with a login, and returns that listener's address."""
    listen = f"{broker.host}:{free_port()}"
    broker.tables += table("listener", {"name": "a", "listen": listen, "authentication": "sasl"})
    return listen


def create_user(broker, name="ada"):
    broker.cli("user", "create", name, stdin=PASSWORD + "\n")


def change_quota(bootstrap):
    """The error code of an administrative request without proof."""
    entity = [{"entity_type": "user", "entity_name": "eve"}]
    entry = {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1e9}]}
    with Connection(bootstrap) as client:
        return client.ask("AlterClientQuotas", 1, entries=[entry]).entries[0].error_code


@pytest.mark.default
def test_only_root_and_the_brokers_user_and_group_administer_a_site(machine):
    machine.path("/etc/sluice/conf.d/open.toml").write_text('kafka.listen = "127.0.0.1:9092"\n')
    machine.run(JOIN)
    machine.run("sluice user create first")
    for command in ADMINISTRATION:
        assert "with sudo" in error_of(machine, NOBODY, command), command
    assert "eve" not in machine.run("sluice user list; sluice acl list")
    machine.run(f"""
        cd /
        {NOBODY} sluice topic create t
        echo reading | {NOBODY} sluice produce t
        {NOBODY} sluice consume t -e --group g | grep reading
        {NOBODY} sluice group delete g
        {NOBODY} sluice topic alter t --partitions 2
        {NOBODY} sluice topic delete t
        {NOBODY} sluice doctor --ready
        {NOBODY} sluice cluster health
        {{ {NOBODY} sluice status || true; }} | grep -i kafka
    """)
    for user in ("", SERVICE, MEMBER):
        machine.run("cd /\n" + "\n".join(f"{user} sluice {line}" for line in ADMINISTRATION))


def test_without_logins_every_local_user_administers_also_beside_an_open_admin_port(machine):
    machine.path("/etc/sluice/conf.d/open.toml").write_text('admin.listen = "0.0.0.0:9644"\n')
    machine.run("systemctl start sluice")
    machine.run(f"cd /; {NOBODY} sluice {APPLY}; {NOBODY} sluice user create ada")


@pytest.mark.default
@pytest.mark.parametrize("admin", ["127.0.0.1:9644", "off"])
def test_the_owners_commands_work_without_kafka_listen(machine, admin):
    text = f'kafka.listen = "off"\nadmin.listen = "{admin}"\n'
    machine.path("/etc/sluice/conf.d/off.toml").write_text(text)
    machine.run(f"{JOIN}; sluice doctor --ready --wait 1m")
    assert ":9092" not in machine.run("ss -ltn")
    machine.run("sluice user create ada; sluice topic create t; echo reading | sluice produce t")
    assert machine.run("sluice consume t -e --group g -f %v") == "reading"
    assert "connection refused" in error_of(machine, "", "topic list -b 127.0.0.1:9092")
    assert "with sudo" in error_of(machine, NOBODY, "topic list")


@pytest.mark.default
def test_a_join_closes_the_kafka_port_of_the_image_and_names_the_others(machine):
    oci = (Path(__file__).parents[3] / "cross/oci.py").read_text()
    assert IMAGE_CONFIGURATION.replace("var/lib/sluice", "{DATA_DIRECTORY}") in oci
    machine.path("/etc/sluice/sluice.toml").write_text(IMAGE_CONFIGURATION)
    machine.path("/etc/sluice/conf.d/http.toml").write_text('http.listen = "0.0.0.0:8082"\n')
    join = "sluice site join --root / plant-7/gw1.tar 2>&1"
    printed = machine.run(f"sluice site init plant-7 --nodes gw1; {join}")
    assert "kafka.listen and mqtt.listen are off" in printed
    assert "kafka.listen 0.0.0.0" not in printed
    assert "kafka.listen" not in machine.path("/etc/sluice/sluice.toml").read_text()
    assert "http.listen 0.0.0.0:8082" in printed and "admin.listen 0.0.0.0:9644" in printed
    # As in a container, the broker has no /run/sluice.
    machine.run(f"""
        chown sluice: /var/lib/sluice; cd /
        {SERVICE} sluice start --memory 130M > /run/sluice.log 2>&1 &
        sluice doctor --ready --wait 1m
        {SERVICE} sluice user create ada
        sluice {APPLY}
    """)
    assert ":9092" not in machine.run("ss -ltn")
    assert "with sudo" in error_of(machine, NOBODY, "user create eve")
    own = 'kafka.listen = "0.0.0.0:9092"\n'
    machine.path("/etc/sluice/sluice.toml").write_text(own)
    assert "kafka.listen 0.0.0.0:9092 has no authentication" in machine.run(join)
    assert machine.path("/etc/sluice/sluice.toml").read_text() == own


def test_proof_needs_no_writable_place_but_those_of_the_unit(machine):
    """As with ProtectSystem=strict and PrivateUsers=. cross/tests runs the unit itself."""
    machine.run(f"{JOIN}; systemctl stop sluice")
    machine.run(f"""
        cd /; umask 077
        RUNTIME_DIRECTORY=/run/sluice unshare -m sh -ec '
            mount --bind /run/sluice /run/sluice
            for place in / /run /etc /dev/shm; do mount -o remount,bind,ro $place; done
            exec {SERVICE} unshare --map-current-user sluice start' > /run/sluice.log 2>&1 &
        sluice doctor --ready --wait 1m
        {MEMBER} sluice user create ada
        sluice {APPLY}
    """)
    assert "with sudo" in error_of(machine, NOBODY, "user create eve")


def test_the_first_start_with_logins_gives_proof_on_a_full_disk(machine):
    machine.run("""
        mount -t tmpfs -o size=256m,nr_inodes=500 data /var/lib/sluice
        systemctl start sluice; sluice topic create t; systemctl stop sluice
    """)
    exhaust(machine.path("/var/lib/sluice/ballast"))
    machine.run(JOIN)
    machine.run(f"sluice user create ada; sluice {APPLY}")
    assert "with sudo" in error_of(machine, NOBODY, "user create eve")


@pytest.mark.default
def test_no_front_end_administers_without_proof(tmp_path):
    http, schemas = free_port(), free_port()
    settings = {"http.listen": f"127.0.0.1:{http}", "schemas.listen": f"127.0.0.1:{schemas}"}
    with Site(tmp_path, settings | {"shards": 2, "memory": "256M"}) as site:
        create_user(site)
        site.audited(request="AlterUserScramCredentials")
        assert change_quota(site.bootstrap) == CLUSTER_DENIED
        with Connection(site.bootstrap) as client:
            fetch = {"topic": AUDIT, "partitions": [{"partition": 0, "partition_max_bytes": 99}]}
            fetched = client.ask("Fetch", 11, replica_id=-1, topics=[fetch])
            assert fetched.responses[0].partitions[0].error_code == TOPIC_DENIED
            deleted = client.ask("DeleteTopics", 4, topic_names=[AUDIT], timeout_ms=30000)
            assert deleted.responses[0].error_code == TOPIC_DENIED
            client.ask("Metadata", 4, topics=[{"name": "t"}], allow_auto_topic_creation=True)
            wait_until(
                lambda: client.try_produce("t", 0, batch([Record(None, b"1", 0)])).error_code == 0,
                "a record in a topic that was created automatically",
            )
        assert request(http, "/topics/t/partitions/0/records").status == 200
        refused = request(http, f"/topics/{AUDIT}/partitions/0/records")
        assert refused.status == 403 and "a listener with a login" in refused.body
        page = get(site, "/ui/records", topic=AUDIT)
        assert "with sudo" in page.text and "AlterUserScramCredentials" not in page.body
        assert request(site.admin_port, f"/ui/records.csv?topic={AUDIT}").status == 403
        registry = Broker(tmp_path / "registry")
        registry.admin_port = schemas
        for path, status in [("/config", 403), ("/config/t-value", 200)]:
            body = b'{"compatibility":"NONE"}'
            assert registry.admin("PUT", path, body, as_owner=False)[0] == status, path
        for path in ("/site/rollback", "/cluster/recovery", "/ui/actions/produce?topic=t"):
            status, body = site.admin("POST", path, as_owner=False)
            assert status == 403 and "with sudo" in body, path
        page = get(site, "/ui/records", topic="t")
        assert "actions are hidden" in page.text and "/ui/actions/" not in page.body
        site.audited(event="denied", request="POST /site/rollback")


def test_a_password_file_counts_as_a_login_and_an_empty_one_is_reported(tmp_path):
    file = secret_file(tmp_path / "passwords", "")
    with Broker(tmp_path, {"mqtt.password.file": str(file)}) as broker:
        assert f"{file} is empty" in run_sluice("config", "check", broker.config_file).stderr
        assert change_quota(broker.bootstrap) == CLUSTER_DENIED
        create_user(broker)


def test_a_removed_socket_comes_back_and_a_stop_removes_it(tmp_path):
    with Site(tmp_path) as site:
        path = Path(announced_path(site.host, site.admin_port))
        path.unlink()
        wait_until(path.exists, "a new socket")
        create_user(site)
        site.stop()
        assert not path.exists()


@pytest.mark.default
def test_a_profile_of_another_cluster_leaves_the_local_admin_port_alone(machine):
    machine.run("systemctl start sluice; echo 'brokers = \"127.0.0.1:19092\"' > centre.toml")
    for command in (APPLY, "mirror status", "status", "cluster health"):
        result = machine.attempt(f"SLUICE_PROFILE=centre.toml sluice {command}")
        assert result.returncode != 0, command
        assert "names no admin listener" in " ".join((result.stdout + result.stderr).split())
    assert "a/#" not in machine.run("sluice site export")
    machine.run("sluice site export --profile centre.toml --admin 127.0.0.1:9644")
    machine.run("sed -i s/19092/9092/ centre.toml; sluice site export --profile centre.toml")


@pytest.mark.default
def test_the_owner_of_any_node_administers_a_cluster_also_without_a_majority(make_cluster):
    cluster = make_cluster(start=False)
    first, second, without_login = cluster.nodes
    secured(first)
    secured(second)
    cluster.start()
    wait_until(lambda: change_quota(without_login.bootstrap) == CLUSTER_DENIED, "the registration")
    for node in cluster.nodes:
        assert change_quota(node.bootstrap) == CLUSTER_DENIED
        create_user(node, f"user-{node.node_id}")
    for node in cluster.nodes:
        wait_until(lambda node=node: "user-1" in audit_of(node), f"the audit trail at {node}")
    first.kill()
    second.kill()
    assert without_login.admin("POST", "/cluster/recovery", as_owner=False)[0] == 403
    recover = ("cluster", "recover", "--force")
    wait_until(lambda: without_login.cli(*recover, check=False).returncode == 0, "the recovery")


def audit_of(node):
    return node.cli("consume", AUDIT, "-e", check=False).stdout


@pytest.mark.parametrize("login", ["listener", "password file"])
def test_a_witness_needs_proof_too(make_cluster, tmp_path, login):
    cluster = make_cluster(start=False)
    *gateways, witness = cluster.nodes
    passwords = tmp_path / "passwords"
    passwords.touch(0o600)
    for node in gateways:
        if login == "listener":
            secured(node)
        else:
            node.settings["mqtt.password.file"] = str(passwords)
    witness.settings["cluster.witness"] = True
    for node in cluster.nodes:
        node.spawn()

    def status(as_owner):
        with contextlib.suppress(OSError):
            return witness.admin("POST", "/mirrors/none/pause", as_owner=as_owner)[0]

    wait_until(lambda: status(as_owner=False) == 403, "the refusal")
    wait_until(lambda: status(as_owner=True) not in (403, None), "the owner's request")


def run_on(node, *command, stdin=PASSWORD):
    """Runs a command in the node's network namespace, with the default addresses."""
    line = [*node.prefix, node.program or binary(), *map(str, command)]
    return subprocess.run(line, input=stdin, text=True, capture_output=True, check=False)


def test_a_cluster_without_kafka_listen_serves_its_owner_and_its_logins(make_cluster):
    cluster = make_cluster(start=False, namespaces=True)
    addresses = [secured(node) for node in cluster.nodes]
    for node in cluster.nodes:
        node.settings |= {"kafka.listen": "off", "super.users": "User:ada"}
        node.settings["admin.listen"] = "127.0.0.1:9644"
        node.spawn()
    first, second, third = cluster.nodes
    create = ("topic", "create", "t", "-p", "6", "-r", "3")
    wait_until(lambda: run_on(first, *create).returncode == 0, "the topic")
    wait_until(lambda: run_on(second, "user", "create", "ada").returncode == 0, "the user")
    for partition in "012345":
        run_on(second, "produce", "t", "-p", partition, stdin=partition).check_returncode()
    consumed = run_on(third, "consume", "t", "-e", "-g", "g", "-f", "%v").stdout
    assert sorted(consumed) == list("012345")
    with SecureConnection(addresses[1]) as ada:
        assert ada.scram("ada", PASSWORD) == 0
        brokers = ada.ask("Metadata", 4, topics=[]).brokers
    assert sorted(f"{broker.host}:{broker.port}" for broker in brokers) == sorted(addresses)


def test_the_owners_commands_work_at_each_step_of_an_upgrade(make_cluster):
    """Each node is another machine, so `kafka.listen` reaches the others through tunnels."""
    cluster = make_cluster(start=False, namespaces=True)
    for node in cluster.nodes:
        secured(node)
        node.program = old_binary()
        node.settings |= {"kafka.listen": "127.0.0.1:9092", "admin.listen": "127.0.0.1:9644"}
        node.spawn()

    def succeeds(node, *command, wanted=""):
        result = run_on(node, *command)
        assert "AUTHORIZATION" not in result.stderr, f"{node}: {result.stderr}"
        return result.returncode == 0 and wanted in result.stdout

    for step, upgraded in enumerate([None, *cluster.nodes]):
        if upgraded:
            upgraded.stop()
            upgraded.program = None
            upgraded.spawn()
        for node in cluster.nodes:
            name = f"user-{step}-{node.node_id}"
            wait_until(partial(succeeds, node, "user", "create", name), name)
            wait_until(partial(succeeds, node, "consume", AUDIT, "-e", wanted=name), "its record")
    for node in cluster.nodes:
        hidden = 'mount -t tmpfs none /dev/shm && exec "$@"'
        line = [*node.prefix, "unshare", "-m", "sh", "-c", hidden, "sh", binary()]
        for command in (["user", "delete", "user-0-1"], ["consume", AUDIT, "-e"]):
            result = subprocess.run([*line, *command], text=True, capture_output=True, check=False)
            assert "with sudo" in result.stderr, f"{node}: {command}"
