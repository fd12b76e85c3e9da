"""A single node's directory joins a cluster as empty only if no client has changed it."""

import pytest

from support import wait_until
from support.broker_process import free_port
from support.kafka import Connection
from support.mirror_tables import completed
from support.mqtt_client import Client
from support.rebuilds import marker

REFUSED = 2
DISCARDED = "no client has written to this single node"


def mirror():
    return completed(f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:{free_port()}"\n')


def start_alone(node):
    """As the package does: without seeds, as node 1."""
    kept = node.seeds, node.node_id
    node.seeds, node.node_id = [], None
    node.start()
    node.seeds, node.node_id = kept


def files(node):
    return {path: path.read_bytes() for path in node.data_dir.rglob("*") if path.is_file()}


def assert_kept(node):
    """The node asks for another id than its directory has, so only an emptied one starts."""
    before = files(node)
    node.spawn()
    wait_until(lambda: not node.is_running() or DISCARDED in node.log(), "a decision")
    assert DISCARDED not in node.log()
    assert node.process.returncode == REFUSED
    assert files(node) == before


@pytest.mark.default
def test_unused_nodes_form_a_cluster_however_they_ended(make_cluster):
    cluster = make_cluster(start=False)
    stopped, killed, mirroring = cluster.nodes
    mirroring.tables = mirror()
    for node in cluster.nodes:
        start_alone(node)
        for command in (["status"], ["topic", "list"], ["group", "list"], ["user", "list"]):
            node.cli(*command, check=False)
    wait_until(lambda: "hq" in mirroring.cli("mirror", "status").stdout, "the mirror")
    stopped.stop()
    killed.kill()
    mirroring.stop()
    mirroring.tables = ""
    cluster.start()
    assert all(DISCARDED in node.log() for node in cluster.nodes)
    assert [marker(node)["node.id"] for node in cluster.nodes] == ["1", "2", "3"]
    assert len({marker(node)["cluster.id"] for node in cluster.nodes}) == 1


def test_the_one_node_with_data_founds_the_cluster_wherever_it_is_listed(make_cluster):
    cluster = make_cluster(start=False)
    for node in cluster.nodes:
        node.node_id = None
        start_alone(node)
    cluster.nodes[2].cli("produce", "t", stdin="kept\n")
    for node in cluster.nodes:
        node.stop()
    cluster.start()
    assert "kept" in cluster.nodes[0].cli("consume", "t", "-o", "start", "-n", "1").stdout


def persistent_session(node):
    Client(node.mqtt_port, "sensor", clean=False).close()


def producer_id(node):
    with Connection(node.bootstrap) as kafka:
        response = kafka.ask("InitProducerId", 0, transactional_id=None, transaction_timeout_ms=0)
        assert response.error_code == 0


def deleted_topic(node):
    node.cli("topic", "create", "t")
    node.cli("topic", "delete", "t")


CHANGES = {
    "record": lambda node: node.cli("produce", "t", stdin="value\n"),
    "user": lambda node: node.cli("user", "create", "ada", stdin="a-long-password\n"),
    "topic": lambda node: node.cli("topic", "create", "t"),
    "deleted topic": deleted_topic,
    "pause": lambda node: node.cli("mirror", "pause", "hq"),
    "session": persistent_session,
    "producer id": producer_id,
    "unknown file": lambda node: (node.data_dir / "heads/notes.txt").write_text("mine"),
}


@pytest.mark.parametrize("end", ["kill", "stop"])
@pytest.mark.parametrize(
    "change",
    [pytest.param(one, marks=[pytest.mark.default] * (one == "user")) for one in CHANGES],
)
def test_any_change_keeps_the_directory(make_cluster, change, end):
    node = make_cluster(start=False).nodes[1]
    node.tables = mirror()
    start_alone(node)
    CHANGES[change](node)
    getattr(node, end)()
    assert_kept(node)


def test_a_corrupt_commit_that_may_hide_a_change_keeps_the_directory(make_cluster):
    node = make_cluster(start=False).nodes[1]
    start_alone(node)
    node.cli("user", "create", "only-in-the-journal", stdin="a-long-password\n")
    node.kill()
    for path, content in files(node).items():
        if path.suffix == ".log":
            path.write_bytes(b"")
        elif b"only-in-the-journal" in content:
            path.write_bytes(content.replace(b"only-in-the-journal", b"0nly-in-the-journal"))
    assert_kept(node)


@pytest.mark.parametrize("has_seeds", [True, False])
def test_an_interrupted_attempt_is_completed(make_cluster, has_seeds):
    node = make_cluster(1, start=False).nodes[0]
    start_alone(node)
    node.stop()
    old = marker(node)["cluster.id"]
    (node.data_dir / "sluice.meta").rename(node.data_dir / "sluice.meta.unused")
    node.start() if has_seeds else start_alone(node)
    assert marker(node)["cluster.id"] != old
    assert not (node.data_dir / "sluice.meta.unused").exists()


def test_a_backup_that_is_restored_over_an_interrupted_attempt_is_kept(make_cluster):
    node = make_cluster(1, start=False).nodes[0]
    start_alone(node)
    node.cli("produce", "t", stdin="kept\n")
    node.stop()
    (node.data_dir / "sluice.meta.unused").touch()
    node.start()
    assert "kept" in node.cli("consume", "t", "-o", "start", "-n", "1").stdout
    assert not (node.data_dir / "sluice.meta.unused").exists()
