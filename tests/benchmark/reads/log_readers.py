"""The readers that go through a log in its order. Each gets a running gateway and a scale."""

from contextlib import suppress

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from counting import (
    RECORD_COUNT,
    TOPIC,
    VALUE_BYTES,
    WAIT_SECONDS,
    Count,
    cold_reads_of,
    fill,
    reads_with_table,
    restart,
)

from support import Broker, page, tiered, wait_until
from support.device_commands import mirror_table
from support.http_ingest import Http, listen
from support.kafka import LATEST
from support.s3 import Bucket
from support.transforms import deploy_builtin

# Records in a batch of 1 MB.
LARGE_BATCH_COUNT = 1000


def consume(gateway: Broker, partitions: int, count: int) -> None:
    """librdkafka reads the topic, with its defaults."""
    consumer = Consumer({"bootstrap.servers": gateway.bootstrap, "group.id": "unused"})
    consumer.assign([TopicPartition(TOPIC, index, OFFSET_BEGINNING) for index in range(partitions)])
    while count > 0:
        messages = consumer.consume(min(count, 1000), WAIT_SECONDS)
        assert messages and not any(message.error() for message in messages)
        count -= len(messages)
    consumer.close()


def fetch(gateway: Broker, scale: int) -> Count:
    """A consumer catches up on one partition."""
    count = RECORD_COUNT * scale
    fill(gateway, count)
    return Count(cold_reads_of(gateway, lambda: consume(gateway, 1, count)), count * VALUE_BYTES)


def fetch_partitions(gateway: Broker, scale: int) -> Count:
    """A consumer catches up on 300 partitions, each with a batch of 16 kB."""
    partitions = 300 * scale
    count = 16 * partitions
    fill(gateway, count, partitions=partitions)
    read_bytes = cold_reads_of(gateway, lambda: consume(gateway, partitions, count))
    return Count(read_bytes, count * VALUE_BYTES)


def mirror(gateway: Broker, scale: int, mode: str) -> Count:
    """A mirror drains one partition. By key, it fills six partitions at the usual size."""
    count = RECORD_COUNT * scale
    fill(gateway, count)

    def is_done() -> object:
        # The metric exists once the mirror runs.
        with suppress(KeyError):
            return gateway.metrics().total("sluice_mirror_records_total") >= count
        return False

    with Broker(gateway.data_dir.parent / "centre") as centre:
        centre.cli("topic", "create", TOPIC, "--partitions", 1 if mode == "sticky" else 6 * scale)
        keys = {"target": "{topic}", "topics": [TOPIC], "downlink.topics": []}
        table = mirror_table(centre.bootstrap, partitions=mode, compression="lz4", **keys)
        return Count(reads_with_table(gateway, table, is_done), count * VALUE_BYTES)


def transform(gateway: Broker, scale: int) -> Count:
    """A built-in transform copies the topic from its start."""
    count = RECORD_COUNT * scale
    fill(gateway, count)
    gateway.cli("topic", "create", "out")

    def copy() -> None:
        flags = f"--var FIELDS=secret -i {TOPIC} -o out --from-offset start"
        deploy_builtin(gateway, "copy", "redact", flags)
        wait_until(lambda: tiered.offset(gateway, "out", LATEST) >= count, "the copy", WAIT_SECONDS)

    return Count(cold_reads_of(gateway, copy), count * VALUE_BYTES)


def upload(gateway: Broker, count: int) -> None:
    """Makes the topic a tiered one, and waits until the bucket has its records."""
    gateway.cli("topic", "alter", TOPIC, "--set", "remote.storage.enable=true")

    def is_done() -> object:
        return tiered.offset(gateway, TOPIC, tiered.LATEST_TIERED) == count - 1

    wait_until(is_done, "the upload", WAIT_SECONDS)


def tier_upload(gateway: Broker, scale: int) -> Count:
    """A topic with a history becomes a tiered one."""
    count = RECORD_COUNT * scale
    fill(gateway, count)
    with Bucket(gateway.data_dir.parent) as bucket:
        gateway.settings |= bucket.settings
        return Count(cold_reads_of(gateway, lambda: upload(gateway, count)), count * VALUE_BYTES)


def tier_download(gateway: Broker, scale: int) -> Count:
    """A consumer reads evicted records. This counts the bytes from the bucket, by those in it."""
    # Three times the usual size, because the cache of downloads is larger than the batch cache.
    count = 3 * RECORD_COUNT * scale
    with Bucket(gateway.data_dir.parent) as bucket:
        gateway.settings |= bucket.settings | {"log.segment.bytes": 1 << 20}
        restart(gateway)
        fill(gateway, count, 100)
        upload(gateway, count)
        gateway.cli("topic", "alter", TOPIC, "--set", "local.retention.bytes=1")

        def is_evicted() -> object:
            return tiered.offset(gateway, TOPIC, tiered.EARLIEST_LOCAL) > count - 2500

        wait_until(is_evicted, "the eviction", WAIT_SECONDS)
        restart(gateway)
        consume(gateway, 1, count)
        received_bytes = gateway.metrics().total("sluice_tier_received_bytes_total")
        return Count(received_bytes, sum(len(bucket.objects[key]) for key in bucket.log_keys()))


def http(gateway: Broker, scale: int, batch_count: int) -> Count:
    """A client reads pages of the default size."""
    count = RECORD_COUNT * scale
    fill(gateway, count, batch_count)
    client = Http(listen(gateway))

    def read() -> None:
        offset = 0
        while offset < count:
            records = client.get(f"/topics/{TOPIC}/partitions/0/records?offset={offset}").json
            assert [record["offset"] - offset for record in records] == list(range(len(records)))
            offset += len(records)

    return Count(cold_reads_of(gateway, read), count * VALUE_BYTES)


def search(gateway: Broker, scale: int, link: str, batch_count: int) -> Count:
    """The page searches the whole topic for a key that is not there, by following one link."""
    count = RECORD_COUNT * scale
    fill(gateway, count, batch_count)

    def read() -> None:
        start = "&offset=0" if link == "Newer" else ""
        path: str | None = f"/ui/records?topic={TOPIC}&key=absent{start}"
        while path:
            path = page.get(gateway, path).link(link)

    return Count(cold_reads_of(gateway, read), count * VALUE_BYTES)


def csv(gateway: Broker, scale: int) -> Count:
    """The page's download, which reads once for the columns and once for the rows."""
    count = RECORD_COUNT * scale
    fill(gateway, count)

    def read() -> None:
        assert page.get(gateway, "/ui/records.csv", topic=TOPIC).body.count("\n") == count + 1

    return Count(cold_reads_of(gateway, read), count * VALUE_BYTES)
