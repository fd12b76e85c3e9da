"""What the file system adds to the broker's writes: on a flash card every block counts."""

import os
import pathlib

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from support.mirror import wait_for

PARTITIONS = 400

# Write-back takes the oldest logs first and leaves 9.3 MB at most, so that 10 MB of the second topic
# put all of the first into segments, unless the ring has its records written again as new ones.
TOPICS = ["sensors", "later"]
RECORD_BYTES = 25_000


def transactions(mount):
    """How many transactions the journal of the file system has seen."""
    device = os.stat(mount).st_dev
    name = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
    [info] = pathlib.Path("/proc/fs/jbd2").glob(f"{name}-*/info")
    return int(info.read_text().split()[0])


def test_new_partitions_share_the_transactions_of_the_file_system(start_broker, loop_disk):
    disk = loop_disk(megabytes=1024)
    broker = start_broker(data=disk.mount / "data", flags=["--memory", "130M"])
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for created in admin.create_topics([NewTopic(topic, PARTITIONS, 1) for topic in TOPICS]).values():
        created.result(30)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "acks": "all"})
    before = transactions(disk.mount)
    for topic in TOPICS:
        for partition in range(PARTITIONS):
            producer.produce(topic, os.urandom(RECORD_BYTES), partition=partition)
        assert producer.flush(60) == 0
    wait_for(lambda: len(list(disk.mount.glob("data/logs/sensors-*/*.log"))) == PARTITIONS)
    added = transactions(disk.mount) - before
    print(f"{added} transactions for {PARTITIONS} new partitions or more")
    assert added < PARTITIONS / 2
    broker.stop()
