"""A partition stays readable when the disks of all its replicas are full."""

import itertools

import pytest

from support.kafka import Connection, Record, batch
from support.waiting import wait_until


@pytest.mark.parametrize("value_bytes", [30_000, 600_000], ids=["journaled", "large"])
def test_a_new_leader_serves_although_all_disks_are_full(make_cluster, value_bytes):
    cluster = make_cluster(settings={"storage.bytes.max": "12M", "storage.pack": "off"})
    # Nothing of a compacted topic is deleted for space.
    cluster.create_topic("t", configs={"cleanup.policy": "compact"})
    keys, acknowledged = (b"%d" % number for number in itertools.count()), set()

    def is_refused():
        key = next(keys)
        data = {"index": 0, "records": batch([Record(key, bytes(value_bytes), 1)])}
        request = {"acks": -1, "timeout_ms": 3000, "transactional_id": None}
        request["topic_data"] = [{"name": "t", "partition_data": [data]}]
        with Connection(cluster.leader("t").bootstrap) as connection:
            response = connection.ask("Produce", 9, **request)
        if response.responses[0].partition_responses[0].error_code == 0:
            acknowledged.add(key)
        return key not in acknowledged

    for is_whole_site in (False, True):
        # Long enough for each full leader to hand over to a node that is not full yet.
        wait_until(lambda: all(is_refused() for _ in range(5)), "full disks")
        nodes = cluster.nodes if is_whole_site else [cluster.leader("t")]
        for node in nodes:
            node.kill()
        # `cluster.start` would wait for readiness, which a node with a full disk does not report.
        for node in nodes:
            node.spawn()
        assert [node.wait_until_serving() for node in nodes] == [None] * len(nodes)
        assert acknowledged <= {record.key for record in cluster.read("t")}
    wait_until(is_refused, "the limit to hold again")
