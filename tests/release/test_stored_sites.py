"""The sites that `record_sites.py` stored for each release open whole, with their buckets."""

import pytest
import record_sites as recorded

from support import Broker, forwarding, sparkplug, stored, tiered, wait_until
from support.consumer_group import describe
from support.kafka import Connection, batch
from support.s3 import Bucket
from support.stored_cluster import HERE, unpack
from support.transactions import Transactor, values
from support.two_gateways import wait_for_health

RELEASES = sorted({"sites-42fb9c4d", *(path.name for path in HERE.glob("sites-*"))})
if stored.IS_DEFAULT_SUITE:
    # A build shortly before 809d1856 wrote these, in the same formats.
    RELEASES.remove("sites-0.3.0")
pytestmark = [
    pytest.mark.parametrize("release", RELEASES),
    pytest.mark.parametrize("name", ["killed"] if stored.IS_DEFAULT_SUITE else recorded.SITES),
]


@pytest.fixture
def bucket(release, name, tmp_path):
    unpack(HERE / release / f"{name}.tar.xz", tmp_path)
    root = tmp_path / "bucket"
    with Bucket(tmp_path) as bucket:
        files = (path for path in root.rglob("*") if path.is_file())
        bucket.objects = {str(one.relative_to(root)): one.read_bytes() for one in files}
        yield bucket


def assert_logs_continue(site):
    assert [one.value for one in site.read("packed")] == recorded.PACKED_VALUES
    leader, count = site.leader("history"), recorded.TIERED_COUNT
    assert tiered.offset(leader, "history", tiered.EARLIEST_LOCAL) > 0
    tiered.fill(leader, "history", range(count, 2 * count))
    tiered.wait_until_evicted(leader, "history")
    tiered.assert_whole(leader, "history", 2 * count)
    with Transactor(site.bootstrap, "till") as successor:
        successor.write("orders", ["later"])
        successor.commit()
        successor.wait_until_stable("orders")
    assert values(site.bootstrap, "orders") == ["committed", "later"]
    everything = values(site.bootstrap, "orders", committed=False)
    assert everything == ["committed", "aborted", "open", "later"]


def assert_services_continue(site):
    first = site.nodes[0]
    with Connection(site.coordinator("billing").bootstrap) as kafka:
        wait_until(lambda: stored.is_group_loaded(kafka, "billing"), "the coordinator")
        assert stored.committed(kafka, "billing") == [["packed", 0, 5, ""]]
        assert list(describe(kafka, "billing").members) == ["first"]
    assert [recorded.post_person(first, counter) for counter in (1, 2)] == [0, 1]
    assert [one.value for one in site.read("people")] == [b'{"ssn":null}'] * 2
    site.produce("raw", 0, batch([sparkplug.message("DDATA/n/d", sparkplug.data(1, -7))]))
    wait_until(lambda: ("level", -7) in sparkplug.readings(site.read("decoded")), "the alias")
    assert recorded.registry_of(first).ask("GET", "/subjects/events-value/versions") == [1]


def test_every_feature_continues(name, bucket, tmp_path):
    with (
        forwarding.LimitedBroker() as cloud,
        recorded.site_of(name, tmp_path, bucket, cloud.port) as site,
    ):
        if name not in recorded.SINGLE_NODES:
            wait_for_health(site.nodes[0], healthy=True)
        assert_services_continue(site)
        assert_logs_continue(site)
        # After a kill, the stored cursor may precede messages that were forwarded.
        wait_until(lambda: cloud.first_copies()[-2:] == [b"3", b"4"], "the waiting messages")
        wait_until(lambda: b"gone" in [one.value for one in site.read("mqtt")], "the will")


def test_a_gateway_is_restored_from_the_bucket_alone(bucket, tmp_path):
    gateway = Broker(tmp_path / "restored", bucket.settings | stored.KEEP_FOREVER)
    gateway.cli("tier", "restore", "--config", gateway.write_config())
    with gateway:
        tiered.assert_whole(gateway, "history", recorded.TIERED_COUNT)
