"""One node returns with less than it had, while the only other node with the records is away."""

import contextlib
import itertools
import shutil
import time
from functools import partial

import pytest

from support.damage import KINDS, damage, used_bytes
from support.kafka import Connection, Record, batch
from support.torn_writes import wait_for_contacts
from support.waiting import wait_until

TOPIC = "events"
# Batches of this size bypass the journal.
LARGE = b"x" * 70_000
RING = "journal/shard-000/ring-0000.journal"
HEAD = "heads/shard-000"
FILES = {
    "ring": RING,
    "checkpoint": "journal/shard-000/checkpoint",
    "head": HEAD,
    "segment": f"logs/{TOPIC}-0~*/*.log",
    "index": f"logs/{TOPIC}-0~*/*.index",
    "controller": "logs/__cluster_metadata-0~*/*.log",
}
# Longer than two election timeouts. A wrong election takes less on a busy machine too, mostly.
ELECTION_SECONDS = 4


def report(node):
    with contextlib.suppress(OSError, AssertionError):
        return node.admin_json("/cluster")
    return None


def wait_until_whole(cluster):
    def is_whole():
        reports = [report(node) for node in cluster.nodes]
        return all(one and not one["health"]["problems"] for one in reports)

    wait_until(is_whole, "the cluster to be whole")


class Site:
    """Three nodes, and the values that they have acknowledged."""

    def __init__(self, cluster, image):
        self.cluster, self.image, self.values = cluster, image, []
        self.intact, self.victim, self.lagging = cluster.nodes

    def write(self, *values):
        with Connection(self.cluster.leader(TOPIC).bootstrap) as connection:
            for value in values:
                records = batch([Record(None, value, int(time.time() * 1000))])
                assert connection.produce(TOPIC, 0, records) == len(self.values)
                self.values.append(value)

    def begin(self):
        """All nodes get the first records. The victim has a checkpoint, and an image of itself."""
        self.cluster.create_topic(TOPIC)
        self.write(b"early", b"early" + LARGE)
        self.victim.stop()
        self.cluster.start(self.victim)
        wait_until_whole(self.cluster)
        self.take_image()
        self.lagging.kill()
        self.cluster.wait_until_in_sync(TOPIC)

    def take_image(self):
        self.victim.pause()
        shutil.copytree(self.victim.data_dir, self.image, dirs_exist_ok=True)
        self.victim.resume()

    def path(self, name):
        return max(self.victim.data_dir.glob(FILES[name]))

    def older(self, path):
        return self.image / path.relative_to(self.victim.data_dir)

    def assert_nothing_is_lost(self):
        self.intact.spawn()
        wait_until_whole(self.cluster)
        assert [record.value for record in self.cluster.read(TOPIC)] == self.values
        self.write(b"after")


@pytest.fixture
def site(make_cluster, tmp_path):
    site = Site(make_cluster(), tmp_path / "image")
    site.begin()
    return site


# A kill leaves the index empty, and the checkpoint and the controller's segment as in the image.
# The image's index is empty too. So these change nothing, or the same as another kind.
REDUNDANT = {
    *(("index", kind, "kill") for kind in KINDS if kind != "missing"),
    ("index", "older", "stop"),
    ("checkpoint", "older", "kill"),
    ("controller", "older", "kill"),
}


def matrix():
    for case in itertools.product(FILES, KINDS, ("kill", "stop")):
        if case not in REDUNDANT:
            is_default = case == ("ring", "older", "kill")
            yield pytest.param(*case, marks=[pytest.mark.default] * is_default)


@pytest.mark.parametrize(("name", "kind", "ending"), list(matrix()))
def test_a_damaged_file_costs_no_record(site, name, kind, ending):
    """A stop writes a checkpoint before the damage, a kill does not."""
    site.cluster.create_topic("late")
    site.write(*(b"late-%d" % number for number in range(20)), b"late" + LARGE, b"last" + LARGE)
    site.intact.kill()
    # The head follows the journal within milliseconds, and the victim is idle by now.
    wait_until(lambda: report(site.victim)["health"]["leaderless"], "the victim to be alone")
    getattr(site.victim, ending)()
    path = site.path(name)
    older = site.older(path)
    before = used_bytes(older) if older.exists() else 0
    position = (before + used_bytes(path)) // 2 if used_bytes(path) > before else before // 2
    damage(path, kind, position, older)
    site.victim.spawn()
    site.lagging.spawn()
    time.sleep(ELECTION_SECONDS)
    site.assert_nothing_is_lost()


@pytest.mark.parametrize("kind", [pytest.param("empty", marks=pytest.mark.default), "missing"])
def test_a_lost_segment_costs_no_large_batch_that_the_head_does_not_cover(site, kind):
    """The journal still has the small batch, which looks like the end of the log."""
    site.write(b"late", b"last" + LARGE)
    # If the victim saw the other node leave, it would flush a head that covers the batch.
    site.victim.kill()
    site.intact.kill()
    damage(site.path("head"), "older", older=site.image / HEAD)
    damage(site.path("segment"), kind)
    site.victim.spawn()
    site.lagging.spawn()
    time.sleep(2 * ELECTION_SECONDS)
    site.assert_nothing_is_lost()


def test_a_lost_segment_and_a_reverted_head_together_cost_the_large_batch(site):
    """A known limit (docs/internals/repair.md). Change that page when this fails."""
    site.write(b"late", b"last" + LARGE)
    site.intact.kill()
    # Until the victim has stored that it is alone, it would wait for the other node.
    wait_for_contacts([site.victim])
    site.victim.kill()
    damage(site.path("head"), "older", older=site.image / HEAD)
    damage(site.path("segment"), "empty")
    site.cluster.start(site.victim, site.lagging)
    site.values.pop()
    site.write(b"instead")
    site.assert_nothing_is_lost()


@pytest.mark.parametrize("also", [RING, "journal"])
def test_a_missing_head_does_not_hide_another_loss(site, also):
    site.write(*(b"late-%d" % number for number in range(20)))
    site.intact.kill()
    site.victim.kill()
    shutil.rmtree(site.victim.data_dir / "heads")
    copy = shutil.copyfile if also == RING else partial(shutil.copytree, dirs_exist_ok=True)
    copy(site.image / also, site.victim.data_dir / also)
    site.victim.spawn()
    site.lagging.spawn()
    time.sleep(ELECTION_SECONDS)
    site.assert_nothing_is_lost()


def tear_last_commit(node, older_head):
    """What a power cut leaves of a commit in flight, or a bad bit in the last acknowledged one."""
    ring = node.data_dir / RING
    damage(ring, "flipped", used_bytes(ring) - 1)
    damage(node.data_dir / HEAD, "older", older=older_head)


@pytest.mark.default
def test_a_node_that_discards_its_last_commit_waits_for_all_others_and_says_so(site):
    site.write(b"late")
    site.victim.kill()
    site.intact.kill()
    tear_last_commit(site.victim, site.image / HEAD)
    site.lagging.spawn()
    for _ in range(2):
        site.victim.kill()
        site.victim.spawn()

        def waits_for_intact_node():
            found = report(site.victim)
            suspects = found["repair"]["suspect_replicas"] if found else []
            return [one["waits_for"] for one in suspects if one["partition"] == f"{TOPIC}-0"] == [
                [1]
            ]

        wait_until(waits_for_intact_node, "the victim to wait for node 1 alone")
        status = site.victim.status_text()
        assert "may have lost records" in status, status
    assert site.victim.metrics().total("sluice_cluster_replicas_suspect") >= 2
    site.assert_nothing_is_lost()
    assert site.victim.metrics().total("sluice_cluster_replicas_suspect") == 0


@pytest.mark.parametrize("lost", [None, "wiped", "corrupt"])
def test_a_torn_write_on_every_node_needs_no_operator(make_cluster, tmp_path, lost):
    """Also if one of the nodes has lost its whole directory in the same power cut."""
    cluster = make_cluster()
    site = Site(cluster, tmp_path / "image")
    cluster.create_topic(TOPIC)
    cluster.create_topic("unacknowledged")
    site.write(b"early")
    for node in cluster.nodes:
        shutil.copyfile(node.data_dir / HEAD, tmp_path / f"head-{node.index}")
    site.write(b"late")
    wait_until_whole(cluster)
    cluster.produce("unacknowledged", 0, batch([Record(None, b"torn", int(time.time() * 1000))]))
    for node in cluster.nodes:
        ring = node.data_dir / RING
        wait_until(lambda ring=ring: b"torn" in ring.read_bytes(), f"{node} to store the record")
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        node.kill()
        tear_last_commit(node, tmp_path / f"head-{node.index}")
    if lost == "wiped":
        cluster.wipe(site.lagging)
    elif lost == "corrupt":
        damage(site.lagging.data_dir / RING, "empty")
    site.victim.spawn()
    site.lagging.spawn()
    site.assert_nothing_is_lost()
    assert all("may have lost acknowledged records" in node.log() for node in cluster.nodes[:2])


def test_a_leader_recognises_a_follower_that_has_less_than_it_acknowledged(make_cluster, tmp_path):
    """All files go back in place to an image from the same run, so the node cannot know."""
    cluster = make_cluster()
    site = Site(cluster, tmp_path / "image")
    cluster.create_topic(TOPIC)
    site.victim = victim = cluster.others(cluster.leader(TOPIC))[0]
    site.write(b"early")
    site.take_image()
    site.write(b"late")
    ring = victim.data_dir / RING
    wait_until(lambda: b"late" in ring.read_bytes(), "the victim to store the record")
    site.write(*[b"later"] * 20)
    victim.kill()
    for name in (RING, HEAD):
        damage(victim.data_dir / name, "older", older=site.image / name)
    cluster.start(victim)
    wait_until(lambda: "shorter than what it had acknowledged" in victim.log(), "the warning")
    wait_until_whole(cluster)
    cluster.assert_replicas_identical(TOPIC)


def test_a_node_says_that_it_waits_for_a_copy_of_the_controller_log(site):
    site.intact.kill()
    site.victim.stop()
    site.path("controller").unlink()
    site.victim.spawn()
    wait_until(lambda: "waiting for a copy" in site.victim.status_text(), "it")
    site.lagging.spawn()
    site.assert_nothing_is_lost()


def test_a_newer_checkpoint_is_refused_and_starts_no_rebuild(make_cluster):
    node = make_cluster().nodes[0]
    node.stop()
    checkpoint = node.data_dir / FILES["checkpoint"]
    newer = bytearray(checkpoint.read_bytes())
    newer[8] = 3
    checkpoint.write_bytes(newer)
    checkpoint.with_suffix(".tmp").write_bytes(newer)
    assert node.try_start() == 2
    assert "format version 3, which this release cannot read" in node.log().splitlines()[-1]
    assert checkpoint.read_bytes() == newer
    assert not (node.data_dir / "corrupt").exists()
