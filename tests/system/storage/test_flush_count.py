"""A lone producer pays one durable write for each acknowledgement: neither none nor two."""

import pytest

from support.workload import Workload
from wire import Wire, batch

REQUESTS = 200
COUNTERS = ["sluice_storage_journal_commits_total", "sluice_disk_durable_write_seconds_count"]


@pytest.mark.default
@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.promise
def test_each_acknowledgement_takes_one_durable_write(start_broker, acks):
    broker = start_broker(flags=["--shards", "1", "--memory", "130M"])
    Workload(broker.bootstrap, "flushed").create_topic()
    topics = [{"name": "flushed", "partition_data": [{"index": 0, "records": batch(b"x" * 100)}]}]
    with Wire(broker.bootstrap) as wire:

        def produce():
            response = wire.ask(
                "Produce", 8, transactional_id=None, acks=acks, timeout_ms=60_000, topic_data=topics
            )
            assert response.responses[0].partition_responses[0].error_code == 0

        # Whatever the new topic still has to write goes with this one.
        produce()
        before = [broker.metrics().total(name) for name in COUNTERS]
        for _ in range(REQUESTS):
            produce()
        commits, writes = (
            broker.metrics().total(name) - before[i] for i, name in enumerate(COUNTERS)
        )
    # The broker adds a commit of its own now and then, and fills the next journal file with zeros.
    assert REQUESTS <= commits <= 1.05 * REQUESTS
    assert REQUESTS <= writes < 1.5 * REQUESTS
