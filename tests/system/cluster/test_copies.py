"""No copy, restore or wipe founds a second cluster, displaces a member or has a vote counted."""

import re
import shutil

import pytest

from support import PATIENCE_SECONDS, wait_until
from support.kafka import Connection, Record, batch, checked
from support.rebuilds import (
    last_line,
    marker,
    restore,
    wait_for_line,
    wait_until_whole,
    write_checked,
)
from support.two_gateways import wait_for_health

REFUSED = 2


def send(cluster, *values):
    for value in values:
        cluster.produce("t", 0, batch([Record(None, value, -1)]))


def values(cluster):
    return [record.value for record in cluster.read("t")]


def with_a_record(cluster):
    if not cluster.live():
        cluster.start()
    cluster.create_topic("t")
    send(cluster, b"one")
    return cluster


def exit_code(node):
    return node.process.wait(PATIENCE_SECONDS)


def imaged(make_cluster):
    """Three stopped nodes on copies of a directory in which the first has run alone."""
    cluster = make_cluster(start=False)
    first, seeds = cluster.nodes[0], cluster.nodes[0].seeds
    first.seeds = []
    cluster.start(first)
    with_a_record(cluster)
    first.stop()
    first.seeds = seeds
    for node in cluster.others(first):
        shutil.copytree(first.data_dir, node.data_dir)
        node.node_id = None
    return cluster


@pytest.mark.default
def test_of_three_copies_of_a_single_node_only_one_founds_the_cluster(make_cluster):
    cluster = imaged(make_cluster)
    for node in cluster.nodes:
        node.spawn()
    wait_until(lambda: len(cluster.live()) == 1, "two copies to be refused")
    for node in cluster.others(*cluster.live()):
        assert exit_code(node) == REFUSED
        assert "empty directory" in last_line(node)
        assert marker(node)["format"] == "3+extended-rules"
        shutil.rmtree(node.data_dir)
        node.spawn()
    wait_until_whole(cluster)
    assert values(cluster) == [b"one"]


def test_a_copy_of_a_single_node_waits_for_a_silent_seed_and_says_so(make_cluster):
    cluster = imaged(make_cluster)
    first, second, _ = cluster.nodes
    cluster.start(first)
    first.pause()
    second.spawn()
    wait_for_line(second, "a copy of this data directory")
    wait_until(lambda: first.rpc_address in second.admin("GET", "/readyz")[1], "the reason")
    assert f"waiting for {first.rpc_address}" in second.status_text()
    first.resume()
    assert exit_code(second) == REFUSED


@pytest.mark.parametrize("together", [False, True])
def test_of_copies_that_were_converted_apart_one_stops_when_they_meet(make_cluster, together):
    cluster = imaged(make_cluster)
    pair = cluster.nodes[:2]
    for node in pair:
        seeds, node.seeds = node.seeds, node.seeds[node.index :] + node.seeds[: node.index]
        cluster.start(node)
        node.stop()
        node.seeds = seeds
    for node in pair:
        node.spawn() if together else node.try_start()
    wait_until(lambda: len(cluster.live()) == 1, "one copy to stop")
    (survivor,) = cluster.live()
    assert values(cluster) == [b"one"]
    survivor.stop()
    (loser,) = (node for node in pair if node is not survivor)
    assert loser.try_start() == REFUSED
    assert "this directory is a copy" in last_line(loser)


def test_copies_of_a_waiting_directory_become_different_nodes(make_cluster):
    cluster = make_cluster(start=False)
    first = cluster.nodes[0]
    first.spawn()
    wait_for_line(first, "when all seeds are running")
    first.stop()
    for node in cluster.nodes:
        node.node_id = None
        if node is not first:
            shutil.copytree(first.data_dir, node.data_dir)
    cluster.start()
    wait_until_whole(cluster)
    assert [node.node_id for node in cluster.nodes] == [1, 2, 3]


def test_a_directory_that_is_restored_to_before_it_joined_joins_again(make_cluster, tmp_path):
    cluster = make_cluster(start=False)
    node = cluster.nodes[2]
    node.spawn()
    wait_for_line(node, "when all seeds are running")
    shutil.copytree(node.data_dir, tmp_path / "image")
    cluster.start(*cluster.others(node))
    wait_until_whole(cluster)
    with_a_record(cluster)
    node.kill()
    restore(node, tmp_path / "image")
    node.spawn()
    wait_until_whole(cluster)
    assert node.node_id == 1001


def with_seeds(make_cluster, count, seeds):
    cluster = make_cluster(count, start=False)
    for node in cluster.nodes:
        node.seeds = node.seeds[:seeds]
    cluster.start()
    wait_until_whole(cluster)
    return with_a_record(cluster)


def test_a_wiped_founder_whose_seeds_name_only_itself_rejoins(make_cluster):
    cluster = with_seeds(make_cluster, 3, 1)
    founder = cluster.nodes[0]
    founder.kill()
    shutil.rmtree(founder.data_dir)
    founder.spawn()
    wait_until_whole(cluster)
    assert len({marker(node)["cluster.id"] for node in cluster.nodes}) == 1
    assert values(cluster) == [b"one"]


@pytest.mark.parametrize("seeds", [1, 2, 3])
def test_a_wiped_majority_waits_for_the_recovery_and_keeps_its_flags(make_cluster, seeds):
    cluster = with_seeds(make_cluster, 3, seeds)
    *wiped, survivor = cluster.nodes
    for node in wiped:
        node.kill()
        shutil.rmtree(node.data_dir)
    for node in wiped:
        node.spawn()
    for node in wiped:
        wait_for_line(node, "cannot reach a majority")
        assert not (node.data_dir / "sluice.meta").exists()
    survivor.cli("cluster", "recover", "--force")
    wait_until_whole(cluster)
    # An admission that was in progress when the recovery began uses up an id.
    assert all(node.node_id >= 1001 for node in wiped)
    assert values(cluster) == [b"one"]


def test_a_cluster_founded_while_the_real_one_was_off_stops_when_that_returns(make_cluster):
    cluster = with_seeds(make_cluster, 3, 1)
    founder, *others = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    shutil.rmtree(founder.data_dir)
    cluster.start(founder)
    cluster.start(*others)
    assert exit_code(founder) == 1
    assert founder.try_start() == REFUSED
    assert "has founded a second cluster" in last_line(founder)
    shutil.rmtree(founder.data_dir)
    founder.spawn()
    wait_until_whole(cluster)
    assert values(cluster) == [b"one"]


def wait_until_start_is_committed(cluster, node):
    """A node stores its count of starts and then commits it, in order with its other changes."""
    progress = node.data_dir / "sluice.progress"
    wait_until(lambda: "starts=0" not in progress.read_text(), "the start to be counted")
    # The file's next write shows that the count is durable, so the second topic is queued after it.
    for name in ("first", "second"):
        before = progress.read_text()
        topics = [{"name": name, "num_partitions": 1, "replication_factor": 3}]
        with Connection(node.bootstrap) as connection:
            checked(connection.ask("CreateTopics", 5, topics=topics, timeout_ms=60_000).topics[0])
        wait_until(lambda before=before: progress.read_text() != before, "the next write")
    wait_until_whole(cluster)


def with_a_spare(make_cluster):
    """Three members, and a stopped machine with their seeds and a copy of the third's directory."""
    cluster = make_cluster(4, start=False)
    spare = cluster.nodes.pop()
    member = cluster.nodes[2]
    for node in (*cluster.nodes, spare):
        node.seeds = node.seeds[:3]
    with_a_record(cluster)
    wait_until_start_is_committed(cluster, member)
    cluster.nodes.append(spare)
    member.stop()
    shutil.copytree(member.data_dir, spare.data_dir)
    spare.node_id = member.node_id
    return cluster, member, spare


def counted_starts(node):
    progress = (node.data_dir / "sluice.progress").read_text()
    return int(re.search(r"^starts=(\d+)$", progress, re.MULTILINE)[1])


def as_a_disk_image(node):
    """Makes copied files pass for the originals, as a copy of the whole disk does."""
    file = node.data_dir / "sluice.progress"
    lines = file.read_text().splitlines(keepends=True)
    write_checked(file, "".join(one for one in lines[:-1] if not one.startswith("file=")))


def assert_still_the_member(cluster, member):
    wait_for_health(member, healthy=True)
    assert member.admin_json("/cluster")["node_id"] == 3
    send(cluster, b"two")
    assert values(cluster) == [b"one", b"two"]


def test_a_copy_at_another_address_is_refused_while_the_member_is_down(make_cluster):
    cluster, member, spare = with_a_spare(make_cluster)
    assert spare.try_start() == REFUSED
    assert f"a copy of node 3, whose RPC address is {member.rpc_address}" in last_line(spare)
    cluster.start(member)
    assert_still_the_member(cluster, member)


def test_a_disk_image_stops_for_good_when_the_member_returns(make_cluster):
    cluster, member, spare = with_a_spare(make_cluster)
    as_a_disk_image(spare)
    spare.start()
    member.start()
    assert exit_code(spare) == 1
    member.kill()
    assert spare.try_start() == REFUSED
    assert "sluice.refused" in last_line(spare)
    cluster.start(member)
    assert_still_the_member(cluster, member)


def test_a_copy_without_its_progress_takes_over_from_a_member_that_is_gone(make_cluster):
    cluster, member, spare = with_a_spare(make_cluster)
    (spare.data_dir / "sluice.progress").unlink()
    cluster.nodes.remove(member)
    cluster.start(spare)
    assert_still_the_member(cluster, spare)


@pytest.mark.parametrize("index", [0, 1], ids=["founder", "other"])
@pytest.mark.parametrize("is_first", [True, False], ids=["boots first", "boots second"])
def test_an_older_copy_gets_no_vote_and_is_rebuilt(make_cluster, tmp_path, index, is_first):
    cluster = with_a_record(make_cluster())
    restored = cluster.nodes[index]
    intact, lagging = cluster.others(restored)
    restored.stop()
    shutil.copytree(restored.data_dir, tmp_path / "image")
    cluster.start(restored)
    # Committed after the start was counted, and known to all.
    wait_until_whole(cluster)
    cluster.create_topic("later")
    lagging.kill()
    send(cluster, b"two")
    intact.kill()
    restored.kill()
    restore(restored, tmp_path / "image")
    as_a_disk_image(restored)
    if is_first:
        restored.start()
    lagging.start()
    if not is_first:
        restored.spawn()
    wait_for_line(restored, "waiting for a healthy cluster")
    assert "is an older copy" in restored.log()
    assert not lagging.is_ready()
    intact.spawn()
    wait_until_whole(cluster)
    assert restored.node_id == 1001
    assert values(cluster) == [b"one", b"two"]


def test_a_founder_from_before_the_growth_stops_when_the_others_return(make_cluster, tmp_path):
    cluster = make_cluster(start=False)
    founder, *others = cluster.nodes
    for node in cluster.nodes:
        node.seeds = node.seeds[:1]
    cluster.start(founder)
    with_a_record(cluster)
    founder.pause()
    shutil.copytree(founder.data_dir, tmp_path / "image")
    founder.resume()
    starts_alone = counted_starts(founder)
    cluster.start()
    wait_until_whole(cluster)
    wait_until(lambda: counted_starts(founder) > starts_alone, "the founder to count a join")
    # The controller commits this change after the founder's report of that count.
    founder.cli("topic", "create", "later")
    send(cluster, b"two")
    for node in cluster.nodes:
        node.kill()
    restore(founder, tmp_path / "image")
    as_a_disk_image(founder)
    for _ in range(3):
        founder.kill()
        cluster.start(founder)
    cluster.start(*others)
    assert exit_code(founder) == 1
    assert "is an older copy" in last_line(founder)
    assert values(cluster) == [b"one", b"two"]
