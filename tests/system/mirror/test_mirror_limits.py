"""Bounds that an operator sets on a mirror hold, also over crashes."""

import os
import time

from support.downlink import KEYS, TOPIC, lanes, send, wait_until_brought
from support.mirror import create_topic, judge_mirror, status, wait_for, wait_until_mirrored, write_config
from support.relay import CHUNK_BYTES, QUEUE_CHUNKS
from support.workload import Workload

MONTH_BYTES = 1 << 20


def is_used_up(count):
    """Whether nothing is left but what is kept for what was under way."""
    return MONTH_BYTES * 31 // 32 <= count <= MONTH_BYTES


def test_the_bytes_of_a_month_are_a_bound_over_kills(mirrored, tmp_path):
    keys = {"compression": "none", "batch.bytes": 50_000}
    pair = mirrored("sluice", **{"month.bytes.max": MONTH_BYTES}, **keys)
    gateway, centre = pair.gateway, pair.centre
    workload = Workload(gateway.bootstrap, "events", sizes=(20_000,))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(3 * MONTH_BYTES // 20_000)
    workload.finish()
    deadline = time.monotonic() + 60
    while status(gateway)["link"] != "waiting":
        assert time.monotonic() < deadline, status(gateway)
        time.sleep(0.1)
    before = status(gateway)
    assert is_used_up(before["month_bytes"])
    assert before["lag_records"] > 0
    for _ in range(3):
        gateway.kill()
        gateway.start()
        time.sleep(1.5)
        after = status(gateway)
        assert after["link"] == "waiting" and after["records"] == 0, after
        assert is_used_up(after["month_bytes"])
    gateway.kill()
    write_config(tmp_path / "sluice", centre.bootstrap, **{"month.bytes.max": 100 * MONTH_BYTES}, **keys)
    gateway.start()
    assert wait_until_mirrored(gateway)["month_bytes"] > 3 * MONTH_BYTES
    counts = judge_mirror(gateway, centre, workload)
    assert counts["records"] >= len(workload.acknowledged) and counts["missing"] == 0


def test_what_came_of_an_answer_that_is_cut_counts(mirrored):
    pair = mirrored("sluice", relay=True, **KEYS)
    gateway, relay = pair.gateway, pair.relay
    gateway.kill()
    create_topic(pair.centre, TOPIC, {}, partitions=1)
    send(pair.centre, [os.urandom(20_000) for _ in range(45)])
    relay.rate = 200_000
    before = relay.from_centre_bytes
    gateway.start()
    # What the relay holds back at most has not left it: its queue, what waits for a place there and
    # what is being sent.
    held_bytes = (QUEUE_CHUNKS + 2) * CHUNK_BYTES
    wait_for(lambda: relay.from_centre_bytes - before > held_bytes + 100_000)
    relay.cut()
    wait_for(lambda: status(gateway)["month_bytes"] > 100_000)
    assert lanes(gateway)[0][0]["records"] == 0, "an answer was whole"
    relay.rate = None
    relay.mend()
    wait_until_brought(gateway, 45)
