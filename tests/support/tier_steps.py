"""Steps that several tests of tiered storage share."""

import json
import threading
import time
from contextlib import contextmanager

from support import tiered, wait_until
from support.kafka import Connection
from support.mirror_tables import completed
from support.s3 import error
from support.tiered import LATEST_TIERED

DENIED = error(403, "AccessDenied")


def upload(broker, first, end):
    """At least one object for each 400 records."""
    for start in range(first, end, 400):
        tiered.fill(broker, "t", range(start, start + 400))
        last = start + 399
        wait_until(lambda at=last: tiered.offset(broker, "t", LATEST_TIERED) == at, "the upload")


def keep_locally(broker, size):
    broker.cli("topic", "alter", "t", "-c", f"local.retention.bytes={size}")


def end_of(key):
    return int(key.rsplit("-", 1)[1])


def spoil(bucket, key, damage):
    whole = bucket.objects[key]
    if damage == "missing":
        del bucket.objects[key]
    elif damage == "corrupt":
        bucket.objects[key] = whole[:20] + bytes([whole[20] ^ 1]) + whole[21:]
    elif damage == "truncated":
        bucket.objects[key] = whole[:100]
    else:
        fault = DENIED if damage == "denied" else error(500, "InternalError")
        bucket.fault = lambda method, one: fault if (method, one) == ("GET", key) else None


def tier(broker, *arguments, check=True):
    """Runs a command that reads the bucket with the broker's configuration."""
    flags = ("--config", broker.write_config(), "--output", "json")
    return broker.cli("tier", *arguments, *flags, check=check)


def report(broker, *arguments, check=True):
    return json.loads(tier(broker, *arguments, check=check).stdout)


def wait_until_saved(broker):
    """Waits for a state that was begun after this call."""
    for _ in range(2):
        now_ms = time.time() * 1000
        wait_until(
            lambda ms=now_ms: (broker.admin_json("/tier")["state_saved_at_ms"] or 0) > ms,
            "a state object",
        )


def refuse_records(bucket):
    bucket.fault = lambda method, key: "down" if method == "PUT" and "/logs/" in key else None


def committed(broker, group, topic):
    topics = [{"name": topic, "partition_indexes": [0]}]
    with Connection(broker.bootstrap) as kafka:

        def attempt():
            kafka.ask("FindCoordinator", 2, key=group, key_type=0)
            response = kafka.ask("OffsetFetch", 5, group_id=group, topics=topics)
            return response.error_code == 0 and response.topics[0].partitions

        return wait_until(attempt, f"the offset of {group}")[0].committed_offset


def produce_until_refused(broker, first, end):
    """Returns the first record that was not acknowledged. Sending it again duplicates nothing."""
    with Connection(broker.bootstrap) as kafka:
        for number in range(first, end, tiered.BATCH_RECORDS):
            data = [{"index": 0, "records": tiered.records(number, producer=7)}]
            fields = {"acks": -1, "topic_data": [{"name": "t", "partition_data": data}]}
            response = kafka.ask("Produce", 9, transactional_id=None, timeout_ms=4000, **fields)
            if response.responses[0].partition_responses[0].error_code:
                return number
    return end


def produce_all(leader, first, end):
    progress = [first]

    def is_done():
        progress[0] = produce_until_refused(leader(), progress[0], end)
        return progress[0] == end

    wait_until(is_done, "all records to be accepted")


@contextmanager
def hanging(bucket, keys):
    """Reads of these objects get no response. Yields the keys that have been asked for."""
    released, asked = threading.Event(), []

    def hang(method, key):
        if method == "GET" and key in keys:
            asked.append(key)
            released.wait()

    bucket.fault = hang
    try:
        yield asked
    finally:
        released.set()


def mirror_table(centre, more=""):
    return completed(
        f'[[mirror]]\nname = "hq"\nsite = "s"\nbootstrap = "{centre.bootstrap}"\n{more}'
    )


def mirrored(centre, count):
    wait_until(lambda: "t" in centre.cli("topic", "list").stdout.split(), "the target topic")
    wait_until(lambda: tiered.offset(centre, "t", -1) >= count, "the mirror")
    return [value for _, value in tiered.consume(centre.bootstrap, "t")]
