"""One flipped bit or unreadable block, in any file of a single gateway, stops no service."""

import pytest

from support.busy_gateway import BusyGateway, copy
from support.damage import damage, used_bytes

TOPICS = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__transaction_state",
    "__sluice_mirror",
    "__sluice_transforms",
    "__sluice_audit",
    "__mqtt_sessions",
    "__mqtt_retained",
    "_schemas",
    "mqtt",
    "orders",
    "clean",
    "commands",
]
SEGMENTS = {topic: f"logs/{topic}-*/*.log" for topic in TOPICS}
FILES = SEGMENTS | {
    "marker": "sluice.meta",
    "marker-copy": "sluice.identity",
    "clock": "sluice.clock*",
    "settings": "sluice.settings",
    "catalog-copy": "sluice.catalog",
    "record-copies": "copies/*/*",
    "layout": "journal/layout",
    "checkpoint": "journal/*/checkpoint",
    "engine-copies": "journal/**/*.tmp",
    "journal": "journal/*/ring-*",
    "head": "heads/*",
    "activity": "activity/*",
    "indexes": "logs/*/*index",
}
# Something that a commit of each service contains.
IN_JOURNAL = ["dismissed", "on-mirror", "meters-value", "billing", "till", "watcher", "waiting-1"]


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    """The centre's directory, and the gateway's after a kill and after a clean stop."""
    directory = tmp_path_factory.mktemp("images")
    with BusyGateway(directory) as site:
        site.fill()
        site.gateway.kill()
        copy(site.gateway.data_dir, directory / "killed")
        site.gateway.start()
        site.gateway.stop()
        copy(site.gateway.data_dir, directory / "stopped")
    return directory


def files(root, name):
    return [path for path in sorted(root.glob(FILES[name])) if used_bytes(path)]


def run(images, directory, image, name, places, disk=None):
    """Damages `places`, which are paths and positions in the image, and checks every service."""
    print(places)
    with BusyGateway(directory) as site:
        data = disk.backing / "data" if disk else site.gateway.data_dir
        copy(images / "centre/data", site.centre.data_dir)
        copy(images / image, data)
        for original, position in places:
            path = data / original.relative_to(images / image)
            if disk:
                disk.tell(f"lose {position} {path}")
                site.gateway.settings["data.dir"] = str(disk.mount / "data")
            else:
                damage(path, "flipped", position)
        site.start()
        site.check(
            has_readings=name not in ("mqtt", "journal"),
            has_session=name not in ("__mqtt_sessions", "journal"),
        )


def test_the_list_of_files_is_complete(images):
    for root in (images / "stopped", images / "killed"):
        present = {path for path in root.rglob("*") if path.is_file() and used_bytes(path)}
        assert present == {path for name in FILES for path in files(root, name)}


@pytest.mark.parametrize("fault", ["flip", "unreadable"])
@pytest.mark.parametrize("name", FILES)
def test_a_damaged_file(images, tmp_path, fault_disk, seeded, name, fault):
    paths = files(images / "stopped", name)
    assert paths
    places = [(path, seeded.randrange(used_bytes(path))) for path in paths]
    run(images, tmp_path, "stopped", name, places, fault_disk() if fault == "unreadable" else None)


@pytest.mark.parametrize("fault", ["flip", "unreadable"])
@pytest.mark.parametrize("text", IN_JOURNAL)
def test_a_damaged_commit(images, tmp_path, fault_disk, text, fault):
    ring = files(images / "killed", "journal")
    found = [(path, path.read_bytes().rfind(text.encode())) for path in ring]
    place = [one for one in found if one[1] >= 0][-1]
    disk = fault_disk() if fault == "unreadable" else None
    run(images, tmp_path, "killed", "journal", [place], disk)


@pytest.mark.parametrize(
    "topic",
    ["__consumer_offsets", "__transaction_state", "__sluice_mirror", "__mqtt_sessions", "orders"],
)
def test_each_batch_of_a_log_whose_records_depend_on_each_other(images, tmp_path, topic):
    (path,) = files(images / "stopped", topic)
    data, end = path.read_bytes(), 0
    while length := int.from_bytes(data[end + 8 : end + 12], "big"):
        end += 12 + length
        run(images, tmp_path / str(end), "stopped", topic, [(path, end - 2)])
