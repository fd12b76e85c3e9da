"""A cluster has no members of a release before 0.8.0, and takes those of 0.8.0."""

from support import stored, wait_until
from support.cluster import Cluster
from support.kafka import Record, batch
from support.old_releases import HELD_BACK, old_binary
from support.rebuilds import last_line, write_checked
from support.stored_cluster import HERE, unpack
from support.two_gateways import health, roles, wait_for_health

REFUSED = 2
TOO_OLD = "a node is older than 0.8.0"


def start_with(make_cluster, programs):
    cluster = make_cluster(settings=HELD_BACK, start=False)
    for node, program in zip(cluster.nodes, programs, strict=True):
        node.program = program
    cluster.start()
    cluster.create_topic("t")
    produce(cluster, b"first")
    cluster.wait_until_in_sync("t")
    # Until the other nodes are voters, the cluster needs its founder.
    wait_for_health(cluster.nodes[0], failures_tolerated=1)
    return cluster


def produce(cluster, value):
    cluster.produce("t", 0, batch([Record(None, value, 1)]))


def assert_stores_more(cluster):
    produce(cluster, b"second")
    assert [record.value for record in cluster.read("t")] == [b"first", b"second"]


def snapshot(node):
    paths = [node.data_dir, *node.data_dir.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in paths}


def restart(cluster, node, program):
    node.stop()
    node.program = program
    cluster.start(node)


def assert_upgrade_is_refused(node):
    before, node.program = snapshot(node), None
    assert node.try_start() == REFUSED
    assert "upgrade the cluster through 0.8 first" in last_line(node)
    assert snapshot(node) == before


def leave_as_release_0_7_0_does(node):
    """That release rewrites the progress without the line `upgraded`, also after a rollback."""
    for file in node.data_dir.glob("sluice.progress*"):
        write_checked(file, file.read_text().partition("upgraded=")[0])


def test_a_node_skips_0_8_0_only_once_all_running_members_are_upgraded(make_cluster):
    cluster = start_with(make_cluster, [None, None, old_binary()])
    first, second, third = cluster.nodes
    first.stop()
    leave_as_release_0_7_0_does(first)
    # The third node is found although it is no seed.
    first.seeds = [first.rpc_address, second.rpc_address]
    assert_upgrade_is_refused(first)
    restart(cluster, third, None)
    cluster.start(first)
    wait_for_health(first, healthy=True)
    assert_stores_more(cluster)


def test_a_member_that_has_never_registered_logins_gets_no_links_until_its_upgrade(tmp_path):
    """Release 0.8.0 stands in for 0.7.0: it greets alike, and cannot register without links."""
    unpack(HERE / "clusters-0.7.0/standby.tar.xz", tmp_path)
    cluster = Cluster(tmp_path, 2, stored.KEEP_FOREVER)
    primary, standby = cluster.nodes
    standby.program = old_binary()
    with primary, standby:
        wait_until(lambda: TOO_OLD in primary.log(), "the refusal")
        wait_until(lambda: "no protocol version in common" in standby.log(), "its log")
        assert health(primary)["nodes_down"] == [2]
        restart(cluster, standby, None)
        wait_for_health(primary, healthy=True)


def test_an_empty_card_of_0_8_0_becomes_the_second_of_two_voters(make_cluster):
    cluster, first, second = first_of_two_voters(make_cluster)
    second.program = old_binary()
    cluster.start(second)
    wait_for_health(first, healthy=True, critical_nodes=[1, 2])
    assert roles(first) == {1: "data", 2: "partner"} and TOO_OLD not in first.log()
    assert_stores_more(cluster)


def first_of_two_voters(make_cluster):
    cluster = make_cluster(2, settings={"cluster.two.voters": True} | HELD_BACK, start=False)
    first, second = cluster.nodes
    first.seeds = [first.rpc_address]
    cluster.start(first)
    cluster.create_topic("t", replicas=[1])
    produce(cluster, b"first")
    return cluster, first, second


def test_checksums_are_compared_only_between_nodes_of_one_release(make_cluster):
    def wait_for_differences(node, are_expected):
        def has_differences():
            return any("settings differ" in text for text in health(node)["problems"])

        wait_until(lambda: has_differences() == are_expected, f"differences: {are_expected}")

    cluster = start_with(make_cluster, [old_binary()] * 3)
    changed = cluster.nodes[0]
    changed.settings["mqtt.rules"] = "door/# -> doors"
    # Neither release goes on comparing what the node had registered under the other.
    for program, is_compared in [(old_binary(), True), (None, False), (old_binary(), True)]:
        restart(cluster, changed, program)
        wait_for_differences(cluster.nodes[1], is_compared)
    for node in cluster.nodes:
        restart(cluster, node, None)
    wait_for_differences(changed, True)
    restart(cluster, changed, old_binary())
    for node in cluster.nodes:
        wait_for_health(node, healthy=True)
