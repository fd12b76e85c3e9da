"""Whatever happens to one small file of a member, it returns by itself and nothing is lost."""

import shutil

import pytest

from support import wait_until
from support.kafka import Record, batch
from support.rebuilds import last_line, wait_for_line, wait_until_whole, write_checked

REFUSED = 2
MANIFEST = "journal/redistribution"
# The node takes part as before, first checks with all others, or gives up its id.
TRUSTED, DOUBTED, REBUILT = "trusted", "doubted", "rebuilt"
DOUBT = "may have lost votes or records"

CONTENTS = {
    "empty": lambda sound: b"",
    "cut short": lambda sound: sound[: len(sound) // 2],
    "zeroed": lambda sound: bytes(len(sound)),
    "bits flipped": lambda sound: sound[:-3] + bytes([sound[-3] ^ 3]) + sound[-2:],
}
# The outcomes when the file is missing, and when it is corrupt or unreadable.
OUTCOMES = {
    "sluice.meta": (TRUSTED, TRUSTED),
    "sluice.identity": (TRUSTED, TRUSTED),
    "sluice.progress": (TRUSTED, TRUSTED),
    "sluice.progress.copy": (TRUSTED, TRUSTED),
    "sluice.clean": (TRUSTED, TRUSTED),
    "sluice.lock": (TRUSTED, TRUSTED),
    "sluice.joining": (TRUSTED, TRUSTED),
    "journal/layout": (TRUSTED, TRUSTED),
    "journal/shard-000/checkpoint": (TRUSTED, TRUSTED),
    MANIFEST: (TRUSTED, REBUILT),
}
# For the files that are empty or absent in a stopped member's directory.
LEFTOVER = b"0f8fad5b-d9cb-469f-a165-70867728950e\n"


class Site:
    """A cluster with a topic, and the member whose files are damaged."""

    def __init__(self, cluster):
        self.cluster, self.node, self.sent = cluster, cluster.nodes[0], []
        cluster.start()
        wait_until_whole(cluster)
        cluster.create_topic("t", partitions=2)
        self.send()

    def send(self):
        self.sent.append(b"%d" % len(self.sent))
        for partition in range(2):
            self.cluster.produce("t", partition, batch([Record(None, self.sent[-1], -1)]))

    def restart(self, while_starting=lambda: None):
        """Starts the stopped node, checks the records and returns how the node was treated."""
        node, old_id, logged = self.node, self.node.node_id, len(self.node.log())
        node.spawn()
        while_starting()
        wait_until_whole(self.cluster)
        self.send()
        for partition in range(2):
            assert [one.value for one in self.cluster.read("t", partition)] == self.sent
        if node.node_id != old_id:
            return REBUILT
        return DOUBTED if DOUBT in node.log()[logged:] else TRUSTED


@pytest.mark.parametrize("name", OUTCOMES)
def test_a_missing_or_corrupt_file(make_cluster, name):
    site = Site(make_cluster(start=False))
    path = site.node.data_dir / name
    outcomes = {}
    for damage, change in CONTENTS.items():
        site.node.stop()
        path.write_bytes(change(path.exists() and path.read_bytes() or LEFTOVER))
        outcomes[damage] = site.restart()
    site.node.stop()
    path.unlink(missing_ok=True)
    assert site.restart() == OUTCOMES[name][0]
    assert outcomes == dict.fromkeys(CONTENTS, OUTCOMES[name][1])
    site.node.kill()
    assert site.restart() == TRUSTED


@pytest.mark.parametrize("name", OUTCOMES)
def test_an_unreadable_file(faulty_disk, make_cluster, name):
    cluster = make_cluster(start=False)
    node = cluster.nodes[0]
    node.data_dir = faulty_disk.mount / "data"
    node.settings["data.dir"] = str(node.data_dir)
    site, path = Site(cluster), node.data_dir / name
    node.stop()
    if not path.exists():
        path.write_bytes(LEFTOVER)
    if path.with_suffix(".tmp").exists() or name == "sluice.progress":
        # A part of a path would match the second copy too.
        faulty_disk.tell(f"lose 0 {faulty_disk.backing / 'data' / name}")
    else:
        faulty_disk.tell(f"fail read always {name}")

    def heal_when_replaced():
        if OUTCOMES[name][1] == REBUILT:
            wait_for_line(node, "set the corrupt data directory aside")
            faulty_disk.tell("heal")

    assert site.restart(heal_when_replaced) == OUTCOMES[name][1]


@pytest.mark.parametrize(
    ("names", "outcome"),
    [
        (("sluice.meta", "sluice.identity"), REBUILT),
        (("sluice.progress", "sluice.progress.copy"), DOUBTED),
    ],
)
def test_both_copies_of_a_file_are_lost(make_cluster, names, outcome):
    site = Site(make_cluster(start=False))
    site.node.stop()
    for name in names:
        (site.node.data_dir / name).write_bytes(bytes(100))
    assert site.restart() == outcome


def test_the_second_copy_does_not_vouch_for_a_restored_directory(make_cluster, tmp_path):
    site = Site(make_cluster(start=False))
    site.node.stop()
    shutil.move(site.node.data_dir, tmp_path / "original")
    shutil.copytree(tmp_path / "original", site.node.data_dir)
    (site.node.data_dir / "sluice.progress").write_bytes(bytes(100))
    assert site.restart() == DOUBTED


@pytest.mark.parametrize("name", ["sluice.meta", "sluice.progress"])
def test_a_file_from_before_a_rebuild_or_a_start(make_cluster, name):
    site = Site(make_cluster(start=False))
    node, path = site.node, site.node.data_dir / name
    node.stop()
    older = path.read_bytes()
    if name == "sluice.meta":
        path.unlink()
        (node.data_dir / "sluice.identity").unlink()
    site.restart()
    node.stop()
    path.write_bytes(older)
    assert site.restart() == REBUILT


def test_a_progress_from_earlier_in_the_same_run(make_cluster):
    site = Site(make_cluster(start=False))
    node, path = site.node, site.node.data_dir / "sluice.progress"
    site.cluster.create_topic("early")
    older = path.read_bytes()
    site.cluster.create_topic("late")
    node.stop()
    path.write_bytes(older)
    assert site.restart() == DOUBTED


def test_the_marker_from_before_the_conversion(make_cluster):
    cluster = make_cluster(start=False)
    node, seeds = cluster.nodes[0], cluster.nodes[0].seeds
    node.seeds = []
    cluster.start(node)
    # An unused directory is not converted.
    cluster.create_topic("before")
    node.stop()
    single = (node.data_dir / "sluice.meta").read_bytes()
    node.seeds = seeds
    site = Site(cluster)
    node.stop()
    (node.data_dir / "sluice.meta").write_bytes(single)
    node.seeds = []
    assert node.try_start() == REFUSED
    assert "has been in a cluster; start it with --seeds" in last_line(node)
    node.seeds = seeds
    assert site.restart() == REBUILT


def test_the_layout_from_before_more_shards(make_cluster):
    site = Site(make_cluster(settings={"shards": 1, "memory": "256M"}, start=False))
    node, path = site.node, site.node.data_dir / "journal/layout"
    node.stop()
    older = path.read_bytes()
    node.settings["shards"] = 2
    assert site.restart() == TRUSTED
    node.stop()
    path.write_bytes(older)
    assert site.restart() == REBUILT


def test_a_manifest_that_was_carried_out(make_cluster):
    site = Site(make_cluster(settings={"shards": 1, "memory": "256M"}, start=False))
    node, path = site.node, site.node.data_dir / MANIFEST
    node.stop()
    # The new layout cannot be written, so the start fails with the manifest in place.
    obstacle = node.data_dir / "journal/layout.new"
    (obstacle / "entry").mkdir(parents=True)
    node.settings["shards"] = 2
    assert node.try_start() is not None
    older = path.read_bytes()
    shutil.rmtree(obstacle)
    assert site.restart() == TRUSTED
    node.stop()
    path.write_bytes(older)
    assert site.restart() == TRUSTED
    assert "older than the journals" in node.log()
    site.cluster.assert_replicas_identical("t")


def test_a_restored_directory_is_doubted_once(make_cluster, tmp_path):
    site = Site(make_cluster(start=False))
    site.node.stop()
    shutil.move(site.node.data_dir, tmp_path / "original")
    shutil.copytree(tmp_path / "original", site.node.data_dir)
    assert site.restart() == DOUBTED
    progress = site.node.data_dir / "sluice.progress"
    wait_until(lambda: "copied" not in progress.read_text(), "the copy to be accepted")
    site.node.stop()
    assert site.restart() == TRUSTED


def test_a_newer_format_is_refused_and_nothing_changes(make_cluster):
    site = Site(make_cluster(start=False))
    node = site.node
    node.stop()

    def contents():
        return {path: path.read_bytes() for path in node.data_dir.rglob("*") if path.is_file()}

    for name, title in (("sluice.meta", "sluice data directory\n"), ("sluice.progress", "")):
        path = node.data_dir / name
        sound = path.read_bytes()
        for write, rest in (
            (write_checked, "node.id=1\n"),
            (write_checked, "x" * 5000 + "\n"),
            (type(path).write_text, "sha256=00\n"),
        ):
            write(path, f"{title}format=5\n{rest}")
            before = contents()
            assert node.try_start() == REFUSED
            assert name in last_line(node)
            assert "use the version that wrote it" in last_line(node)
            assert contents() == before
        path.write_bytes(sound)
    assert site.restart() == TRUSTED
