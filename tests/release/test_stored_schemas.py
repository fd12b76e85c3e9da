"""A stored registry and a mirror's mapping (format 1.12) are used by later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection
from support.registry import Registry, avro, batch_of, id_of, listen, serialised

ARCHIVE = Path(__file__).parent / "schemas.tar.xz"
# The mapping belongs to this address.
REGISTRY = "127.0.0.1:18081"
MIRROR = """
[[mirror]]
name = "hq"
bootstrap = ["{bootstrap}"]
site = "plant"
topics = ["events"]
linger.ms = 0
schemas.url = "http://{registry}"
"""


def gateway_of(directory, central):
    table = MIRROR.format(bootstrap=central.bootstrap, registry=REGISTRY)
    gateway = Broker(directory, stored.KEEP_FOREVER, table)
    return gateway, listen(gateway)


def forwarded_id(gateway, central, local_id):
    with Connection(gateway.bootstrap) as kafka:
        count = kafka.produce("events", 0, batch_of(serialised(local_id, 1))) + 1
    wait_until(lambda: stored.mirror_status(gateway, "hq").get("records") == count, "the record")
    with Connection(central.bootstrap) as kafka:
        return id_of(kafka.read("events")[-1].value)


def record(directory):
    """Two versions, one soft-deleted, a level, and the centre's id 41 for the first."""
    central = Broker(directory / "central", stored.KEEP_FOREVER)
    with Broker(directory / "registry", {"schemas.listen": REGISTRY}), central:
        Registry(REGISTRY).adopt("events-value", avro("a"), 41)
        gateway, registry = gateway_of(directory, central)
        with gateway:
            first = registry.register("events-value", avro("a"))
            registry.register("events-value", avro("a", "b"))
            registry.ask("DELETE", "/subjects/events-value/versions/2")
            registry.ask("PUT", "/config/events-value", {"compatibility": "FULL"})
            gateway.cli("topic", "create", "events", "-c", "confluent.value.schema.validation=true")
            assert forwarded_id(gateway, central, first) == 41
            gateway.stop()
        central.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")
        archive.add(central.data_dir, "central/data")


@pytest.mark.default
def test_stored_schemas_are_served_and_translated_without_a_new_registration(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with (
        Broker(tmp_path / "central", stored.KEEP_FOREVER) as central,
        Broker(tmp_path / "registry", {"schemas.listen": REGISTRY}),
    ):
        # Without the stored mapping, the mirror would register the subject `events-value`.
        Registry(REGISTRY).adopt("imported", avro("a"), 41)
        gateway, registry = gateway_of(tmp_path, central)
        with gateway:
            assert registry.ask("GET", "/subjects/events-value/versions") == [1]
            assert registry.ask("GET", "/subjects/events-value/versions?deleted=true") == [1, 2]
            assert registry.ask("GET", "/config/events-value") == {"compatibilityLevel": "FULL"}
            local_id = registry.register("events-value", avro("a"))
            assert registry.register("other", avro("a")) == local_id
            assert forwarded_id(gateway, central, local_id) == 41
            assert Registry(REGISTRY).ask("GET", "/subjects") == ["imported"]
