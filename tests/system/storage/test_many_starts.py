"""A gateway that is switched off every day: what a start leaves for ever is paid at each."""

from support.mirror import create_topic

PARTITIONS = 100


def checkpoint_bytes(broker):
    """Bytes that an orderly stop leaves of all partitions."""
    broker.stop()
    return (broker.data_dir / "journal/shard-000/checkpoint").stat().st_size


def test_starts_leave_nothing_in_partitions_without_new_records(start_broker):
    broker = start_broker(flags=("--shards", "1"))
    create_topic(broker, "idle", {}, PARTITIONS)
    before = checkpoint_bytes(broker)
    for _ in range(5):
        broker.start()
        after = checkpoint_bytes(broker)
    # Numbers of the shard may take a byte more, which is less than one for each partition.
    assert after - before < PARTITIONS
