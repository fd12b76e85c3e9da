"""The marker, the catalog and schemas of a single node: each copy restores the other."""

import shutil

import pytest

from support import Broker, free_port, registry, wait_until
from support.damage import damage, used_bytes
from support.producers import produce
from support.transforms import read, texts

LOG, COPY = "logs/__cluster_metadata-*/*.log", "sluice.catalog"


@pytest.fixture
def gateway(tmp_path):
    """It is stopped, and the deletion of a user is its last change."""
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "events", "--partitions", 1)
        produce(broker, "events", ["kept"])
        for user in ("stays", "dismissed"):
            broker.cli("user", "create", user, stdin="a long password\n")
        broker.cli("user", "delete", "dismissed")
        broker.stop()
        yield broker


def spoil(gateway, pattern, kind="flipped", position=-5):
    (path,) = gateway.data_dir.glob(pattern)
    damage(path, kind, position % used_bytes(path))


def assert_whole(gateway):
    gateway.start()
    users = gateway.cli("user", "list").stdout
    assert "stays" in users and "dismissed" not in users
    assert texts(read(gateway, "events")) == ["kept"]
    gateway.stop()


def assert_refused(gateway, reason):
    assert gateway.try_start() in (1, 2)
    assert reason in gateway.log().splitlines()[-1]


@pytest.mark.parametrize(
    "kind", [pytest.param("flipped", marks=pytest.mark.default), "missing", "cut", "zeroed"]
)
def test_the_copies_restore_each_other_in_turn(gateway, kind):
    marker = (gateway.data_dir / "sluice.meta").read_text()
    for patterns in (("sluice.meta", LOG), ("sluice.identity", COPY), ("sluice.meta", LOG)):
        for pattern in patterns:
            spoil(gateway, pattern, kind)
        assert_whole(gateway)
    assert (gateway.data_dir / "sluice.meta").read_text() == marker


@pytest.mark.parametrize(("early", "late"), [(LOG, COPY), (COPY, LOG)])
def test_damage_in_different_changes_loses_none(gateway, early, late):
    for pattern, text in ((early, b"events"), (late, b"stays")):
        (path,) = gateway.data_dir.glob(pattern)
        spoil(gateway, pattern, position=path.read_bytes().index(text))
    assert_whole(gateway)


@pytest.mark.parametrize(
    "kind", [pytest.param("flipped", marks=pytest.mark.default), "missing", "cut"]
)
def test_a_change_that_both_copies_have_lost_is_not_guessed(gateway, kind):
    spoil(gateway, LOG)
    spoil(gateway, COPY, kind)
    for _ in range(2):
        assert_refused(gateway, "no intact, current copy")


@pytest.mark.parametrize(("pattern", "reason"), [("sluice.meta", "checksum"), (LOG, "controller")])
def test_halt_restores_nothing(gateway, pattern, reason):
    spoil(gateway, pattern)
    gateway.settings["storage.on.corruption"] = "halt"
    assert_refused(gateway, reason)
    del gateway.settings["storage.on.corruption"]
    assert_whole(gateway)


def test_a_directory_without_copies_gets_them_at_its_first_start(gateway):
    for pattern in (COPY, "sluice.identity"):
        spoil(gateway, pattern, "missing")
    assert_whole(gateway)
    for pattern in (LOG, "sluice.meta"):
        spoil(gateway, pattern)
    assert_whole(gateway)


def test_a_copy_that_could_not_be_written_revives_no_user(gateway, fault_disk):
    disk = fault_disk()
    gateway.data_dir = shutil.copytree(gateway.data_dir, disk.mount / "data")
    gateway.settings["data.dir"] = str(gateway.data_dir)
    gateway.start()
    disk.tell(f"fail write always {COPY}")
    gateway.cli("user", "delete", "stays")
    gateway.stop()
    disk.tell("heal")
    spoil(gateway, LOG)
    assert_refused(gateway, "no intact, current copy")


def test_a_damaged_node_becomes_a_cluster_and_drops_its_copies(gateway):
    for pattern in (LOG, "sluice.meta"):
        spoil(gateway, pattern)
    address = f"127.0.0.1:{free_port()}"
    gateway.settings |= {"cluster.seeds": address, "rpc.listen": address}
    for _ in range(2):
        assert_whole(gateway)
    assert not (gateway.data_dir / COPY).exists()
    assert "founder=" in (gateway.data_dir / "sluice.identity").read_text()


@pytest.mark.default
def test_a_lost_schema_is_restored_and_a_deleted_one_is_not(tmp_path):
    gateway = Broker(tmp_path)
    schemas = registry.listen(gateway)
    with gateway:
        schemas.register("deleted", registry.avro("a"))
        schemas.ask("DELETE", "/subjects/deleted/versions/1")
        kept = schemas.register("kept", registry.avro("b"))
        pattern = "copies/_schemas/" + "?" * 16
        wait_until(lambda: len(list(gateway.data_dir.glob(pattern))) == 2, "the copies")
        gateway.stop()
        spoil(gateway, "logs/_schemas-*/*.log")
        for _ in range(2):
            gateway.start()
            assert schemas.ask("GET", "/subjects") == ["kept"]
            assert schemas.ask("GET", "/subjects/kept/versions/1")["id"] == kept
            gateway.stop()
            shutil.rmtree(gateway.data_dir / "copies", ignore_errors=True)


@pytest.mark.parametrize("name", ["sluice.meta", "sluice.identity", COPY, "__cluster_metadata"])
def test_a_copy_that_stays_unreadable_stops_no_start(gateway, fault_disk, name):
    disk = fault_disk()
    gateway.settings["data.dir"] = str(shutil.copytree(gateway.data_dir, disk.mount / "data"))
    disk.tell(f"fail read always {name}")
    for _ in range(2):
        assert_whole(gateway)
