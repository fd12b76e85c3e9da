"""What clients and operators see of a tiered topic."""

import ssl
import time

import pytest
from confluent_kafka import Producer

from support import Broker, run_sluice, tiered, wait_until
from support.kafka import EARLIEST, Connection, Record, batch
from support.mqtt_client import PUBCOMP, PUBREC, Client
from support.s3 import Bucket
from support.tier_steps import mirror_table, mirrored
from support.tiered import BEGAN_MS, EARLIEST_LOCAL, LATEST_TIERED, MAX_TIMESTAMP
from support.verification import verify

OFFSET_OUT_OF_RANGE = 1
# Of an MQTT 3 CONNACK.
SERVER_UNAVAILABLE = 3


@pytest.mark.default
def test_history_moves_to_the_bucket_and_outlasts_an_outage_and_a_kill(broker, bucket):
    tiered.create(broker, "t")
    assert tiered.offset(broker, "t", LATEST_TIERED) == -1
    tiered.fill(broker, "t", range(1000))
    local_start = tiered.wait_until_evicted(broker, "t")
    bucket.fail_all("down")
    broker.kill()
    broker.start()
    tiered.fill(broker, "t", range(1000, 1500))
    waiting = tiered.fetch(broker, "t", 0)
    assert (waiting.error_code, waiting.log_start_offset, len(waiting.records)) == (0, 0, 0)
    tiered.wait_for_status(broker, "the bucket is unavailable")
    assert local_start <= tiered.offset(broker, "t", EARLIEST_LOCAL) <= 1000
    bucket.fail_all(None)
    tiered.assert_whole(broker, "t", 1500)
    for number in (0, 333, 1499):
        assert tiered.offset(broker, "t", BEGAN_MS + number) == number


def test_a_qos_2_message_is_not_stored_again_after_its_eviction(broker, bucket):
    tiered.create(broker, "mqtt")
    sensor = Client(broker.mqtt_port, "sensor", clean=False)
    sensor.publish("plant/boiler", "once", 2, 1)
    sensor.expect(PUBREC, 1)
    tiered.fill(broker, "mqtt", range(1000))
    tiered.wait_until_evicted(broker, "mqtt")
    broker.kill()
    bucket.fail_all("down")
    broker.start()
    assert Client(broker.mqtt_port, "sensor", clean=False).code == SERVER_UNAVAILABLE
    assert Client(broker.mqtt_port, "another", clean=False).code == 0
    tiered.wait_for_status(broker, "the bucket is unavailable")
    bucket.fail_all(None)

    def resume():
        client = Client(broker.mqtt_port, "sensor", clean=False)
        return client.code == 0 and client

    sensor = wait_until(resume, "the session")
    sensor.publish("plant/boiler", "once", 2, 1, dup=True)
    sensor.expect(PUBREC, 1)
    sensor.release(1)
    sensor.expect(PUBCOMP, 1)
    assert [value for _, value in tiered.consume(broker.bootstrap, "mqtt")].count(b"once") == 1


def test_the_largest_timestamp_and_a_large_batch_are_found_in_the_bucket(broker):
    tiered.create(broker, "t", max_message_bytes=5_000_000)
    large = b"".join(tiered.value(number)[:250] for number in range(16_000))
    with Connection(broker.bootstrap) as kafka:
        kafka.produce("t", 0, batch([Record(None, b"a", 5), Record(None, large, BEGAN_MS + 9000)]))
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    assert tiered.offset(broker, "t", MAX_TIMESTAMP) == 1
    assert tiered.offset(broker, "t", BEGAN_MS + 9001) == -1
    assert tiered.consume(broker.bootstrap, "t")[:2] == [(0, b"a"), (1, large)]


def test_a_seek_takes_few_requests_and_writes_nothing(broker, bucket):
    tiered.create(broker, "t")
    for first in range(0, 8000, 200):
        tiered.fill(broker, "t", range(first, first + 200))
        wait_until(lambda at=first: tiered.offset(broker, "t", LATEST_TIERED) > at, "an upload")
    tiered.wait_until_evicted(broker, "t")
    # The first consumer's search for its coordinator creates `__consumer_offsets`.
    tiered.assert_whole(broker, "t", 8000)
    broker.stop()
    # No eviction may write meanwhile.
    broker.settings["log.retention.check.interval.ms"] = 600_000
    # Nor may an audit read.
    broker.settings["tier.upload.interval"] = "1h"
    broker.start()
    wait_until(lambda: broker.metrics().total("sluice_tier_remote_bytes"), "the adoption")

    def written_when_idle():
        """The start itself writes: its claim, and the note of what it has adopted."""
        written = broker.metrics().total("sluice_disk_written_bytes_total")
        time.sleep(3)
        return written == broker.metrics().total("sluice_disk_written_bytes_total") and written

    written, before = wait_until(written_when_idle, "an idle disk"), bucket.requests["GET"]
    files = {path: path.stat().st_mtime_ns for path in broker.data_dir.glob("logs/*/*")}
    assert tiered.offset(broker, "t", BEGAN_MS + 3210) == 3210
    assert 2 <= bucket.requests["GET"] - before <= 6
    tiered.assert_whole(broker, "t", 8000)
    assert files == {path: path.stat().st_mtime_ns for path in broker.data_dir.glob("logs/*/*")}
    assert broker.metrics().total("sluice_disk_written_bytes_total") == written


def test_aborted_transactions_stay_hidden_in_the_bucket_and_from_a_mirror(tmp_path, broker):
    tiered.create(broker, "t")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "a"})
    producer.init_transactions()
    committed = []
    for first in range(0, 3000, 300):
        producer.begin_transaction()
        for value in tiered.values(range(first, first + 300)):
            producer.produce("t", value)
        producer.flush()
        if first == 1500:
            wait_until(lambda: tiered.offset(broker, "t", LATEST_TIERED) == 1504, "the upload")
            time.sleep(1.5)
            assert tiered.offset(broker, "t", LATEST_TIERED) == 1504, "the open one stays local"
        if first % 900 == 600:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
            committed += tiered.values(range(first, first + 300))
    wait_until(lambda: tiered.offset(broker, "t", EARLIEST_LOCAL) > 2700, "the eviction")
    assert [value for _, value in tiered.consume(broker.bootstrap, "t")] == committed
    assert len(tiered.consume(broker.bootstrap, "t", isolation_level="read_uncommitted")) == 3000
    with Broker(tmp_path / "centre") as centre:
        broker.stop()
        broker.tables = mirror_table(centre)
        broker.start()
        assert mirrored(centre, len(committed)) == committed
        assert verify(broker) == {"present": len(committed)}


def test_a_lagging_mirror_reads_the_bucket_and_holds_its_retention(tmp_path, bucket):
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, '"keep.after.mirrored.ms" = 0\n')
        with Broker(tmp_path / "gateway", bucket.settings, table) as broker:
            tiered.create(broker, "t", retention_bytes=300_000)
            tiered.fill(broker, "t", range(200))
            mirrored(centre, 200)
            centre.kill()
            # A restart in between, so that the log forgets the epoch of the mirror's cursor.
            for numbers in (range(200, 1500), range(1500, 3000)):
                tiered.fill(broker, "t", numbers)
                tiered.wait_until_evicted(broker, "t")
                broker.kill()
                broker.start()
            assert tiered.offset(broker, "t", EARLIEST) <= 200
            bucket.fail_randomly(1)
            centre.start()
            assert mirrored(centre, 3000) == tiered.values(range(3000))
            wait_until(lambda: tiered.offset(broker, "t", EARLIEST) > 1000, "retention")


def test_retention_by_time_and_by_size_reaches_the_bucket(broker, bucket):
    tiered.create(broker, "t")
    for first in range(0, 3000, 500):
        tiered.fill(broker, "t", range(first, first + 500))
        tiered.wait_until_evicted(broker, "t")
    oldest = bucket.log_keys()[-1]
    broker.cli("topic", "alter", "t", "-c", "retention.bytes=500000")
    wait_until(lambda: oldest not in bucket.objects, "the deletion")
    start = tiered.offset(broker, "t", EARLIEST)
    assert 1500 <= start <= 3000 - 500_000 // 520
    assert tiered.fetch(broker, "t", start - 1).error_code == OFFSET_OUT_OF_RANGE
    assert tiered.consume(broker.bootstrap, "t")[0] == (start, tiered.value(start))
    broker.cli("topic", "alter", "t", "-c", "retention.ms=60000")
    wait_until(lambda: sum(len(bucket.objects.get(key, b"")) for key in bucket.log_keys()) < 200,
               "only an object without records to stay")  # fmt: skip
    assert tiered.offset(broker, "t", EARLIEST) == 3000


def test_deletions_succeed_offline_and_reach_the_bucket_later(broker, bucket):
    for topic in ("trimmed", "deleted", "local"):
        tiered.create(broker, topic)
        for first in (0, 1000):
            tiered.fill(broker, topic, range(first, first + 1000))
            tiered.wait_until_evicted(broker, topic)
    bucket.fail_all("down")
    broker.cli("topic", "trim", "trimmed", "--offset", 1010)
    broker.cli("topic", "delete", "deleted")
    off = ["-c", "remote.storage.enable=false", "-c", "remote.log.delete.on.disable=true"]
    broker.cli("topic", "alter", "local", *off)
    broker.kill()
    broker.start()
    assert tiered.offset(broker, "trimmed", EARLIEST) == 1010
    assert tiered.offset(broker, "local", EARLIEST) > 1700
    bucket.fail_all(None)
    wait_until(lambda: len({key.split("/")[2] for key in bucket.log_keys()}) == 1, "two prefixes")
    wait_until(lambda: all(int(key.split("-")[-1]) > 1010 for key in bucket.log_keys()), "the trim")
    assert tiered.consume(broker.bootstrap, "trimmed")[0] == (1010, tiered.value(1010))
    assert tiered.offset(broker, "trimmed", 0) == 1010
    start = tiered.offset(broker, "local", EARLIEST)
    broker.cli("topic", "alter", "local", "-c", "remote.storage.enable=true")
    tiered.fill(broker, "local", range(2000, 3000))
    tiered.wait_until_evicted(broker, "local")
    found = tiered.consume(broker.bootstrap, "local")
    assert found == list(enumerate(tiered.values(range(start, 3000)), start))


def test_disabled_copies_keep_the_history_and_evict_nothing_new(broker):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    broker.cli("topic", "alter", "t", "-c", "remote.log.copy.disable=true")
    tiered.fill(broker, "t", range(1000, 2000))
    time.sleep(2)
    assert tiered.offset(broker, "t", LATEST_TIERED) == 999
    assert tiered.offset(broker, "t", EARLIEST_LOCAL) <= 1000
    tiered.assert_whole(broker, "t", 2000)


def test_conflicting_topic_configs_are_refused(broker):
    tiered.create(broker, "t")
    for config, reason in [
        ("cleanup.policy=compact", "compacted"),
        ("local.retention.ms=-1", "must not exceed retention.ms"),
        ("retention.bytes=0", "must not exceed retention.bytes"),
        ("remote.storage.enable=false", "remote.log.delete.on.disable"),
    ]:
        result = broker.cli("topic", "alter", "t", "-c", config, check=False)
        assert result.returncode != 0 and reason in result.stdout + result.stderr, config


def test_without_its_configuration_history_is_neither_skipped_nor_deleted(broker):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    broker.stop()
    settings = broker.settings
    broker.settings = {key: one for key, one in settings.items() if not key.startswith("tier.")}
    broker.start()
    assert tiered.fetch(broker, "t", 0).error_code == 0
    tiered.wait_for_status(broker, "no [tier] configuration")
    refused = broker.cli("topic", "create", "u", "-c", "remote.storage.enable=true", check=False)
    assert "configure [tier]" in refused.stdout + refused.stderr
    broker.stop()
    broker.settings = settings | {"tier.prefix": "elsewhere"}
    broker.start()
    tiered.wait_for_status(broker, "claim is missing")
    broker.stop()
    broker.settings = settings
    broker.start()
    tiered.assert_whole(broker, "t", 1000)


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ('endpoint = "nas:8333"', "http://HOST:PORT"),
        ('endpoint = "http://nas/history"', "without the bucket"),
        ('endpoint = "http://nas"', "tier.bucket"),
        ('bucket = "b"', "tier.endpoint"),
        ('prefix = "a/../b"', "tier.prefix"),
        ('endpoint = "http://nas"\nbucket = "b"\ncredentials.file = "none"', "credentials.file"),
    ],
)
def test_a_wrong_table_is_refused_with_its_key(tmp_path, table, reason):
    (tmp_path / "sluice.toml").write_text(f"[tier]\n{table}\n")
    result = run_sluice("config", "check", tmp_path / "sluice.toml", check=False)
    assert result.returncode != 0 and reason in result.stdout + result.stderr


def test_an_https_endpoint_is_verified(tmp_path):
    run_sluice("tls", "init", tmp_path / "tls", "--host", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "tls/gateway.pem", tmp_path / "tls/gateway.key")
    with Bucket(tmp_path, tls=context) as bucket, Broker(tmp_path, bucket.settings) as broker:
        tiered.wait_for_status(broker, "tier.ssl.ca.location")
        broker.stop()
        broker.settings["tier.ssl.ca.location"] = str(tmp_path / "tls/ca.pem")
        broker.start()
        tiered.create(broker, "t")
        tiered.fill(broker, "t", range(1000))
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 1000)
