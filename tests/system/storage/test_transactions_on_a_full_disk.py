"""A transaction ends on a full disk. Otherwise it would hold back whatever could free space."""

import pytest

from support.full_disk import GATEWAY, fill
from support.kafka import Connection, Record, batch
from support.transactions import Transactor, values

# Half of the reserve: nothing is left for data.
LEFT_BYTES = 32 << 20


@pytest.mark.parametrize("is_commit", [True, False])
def test_a_marker_uses_the_reserve(start_broker, loop_disk, is_commit):
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=[*GATEWAY, "--storage-pack", "off"])
    with Transactor(broker.bootstrap, "a") as producer, Connection(broker.bootstrap) as plain:
        plain.ask("Metadata", 9, topics=[{"name": "t"}], allow_auto_topic_creation=True)
        producer.write("t", ["in the transaction"])
        fill(disk.mount / "ballast", LEFT_BYTES)
        # Small, so that the broker notices the shortage before they have used up the reserve.
        data = {"index": 0, "records": batch([Record(None, b".", 1)])}
        request = {"acks": -1, "timeout_ms": 2000, "transactional_id": None}
        request["topic_data"] = [{"name": "t", "partition_data": [data]}]
        code = 0
        while code == 0:
            response = plain.ask("Produce", 9, **request)
            code = response.responses[0].partition_responses[0].error_code
        assert producer.has_open_transaction("t")
        assert producer.end(commit=is_commit) == 0
        producer.wait_until_stable("t")
    assert ("in the transaction" in values(broker.bootstrap, "t")) == is_commit
