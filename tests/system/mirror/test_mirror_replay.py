"""`sluice mirror replay` on one gateway, and a connection that carries nothing."""

import json
import time

import pytest

from support import Broker, wait_until
from support.kafka import Connection
from support.relay import Relay

MIRROR = """
[[mirror]]
name = "hq"
site = "plant"
target = "{{topic}}"
bootstrap = ["{}"]
topics = ["events"]
linger.ms = 0
"""


def lines(first, end):
    return "".join(f"{number}\n" for number in range(first, end))


def arrived(centre):
    with Connection(centre.bootstrap) as kafka:
        return [int(record.value) for record in kafka.read("events")]


def wait_for_records(gateway, count):
    def has_sent():
        return any(one["records"] == count for one in gateway.admin_json("/mirrors")["mirrors"])

    wait_until(has_sent, f"{count} mirrored records")


@pytest.fixture
def pair(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=MIRROR.format(centre.bootstrap)) as gateway,
    ):
        gateway.cli("topic", "create", "events", "--partitions=1")
        yield gateway, centre


@pytest.mark.default
def test_a_replay_refills_a_topic_that_the_centre_has_lost(pair):
    gateway, centre = pair
    gateway.cli("produce", "events", stdin=lines(0, 10))
    wait_for_records(gateway, 10)
    between = f"@{time.time_ns() // 10**6 + 1}"
    time.sleep(0.002)
    gateway.cli("produce", "events", stdin=lines(10, 30))
    wait_for_records(gateway, 30)
    gateway.cli("topic", "trim", "events", "--offset", 4)
    centre.cli("topic", "delete", "events")
    command = ("mirror", "replay", "hq", "--topic", "events", "--output", "json")
    for start, first in ((between, 10), ("-1h", 4), ("7", 7), ("start", 4), ("99", 30)):
        [row] = json.loads(gateway.cli(*command, "--from", start, "--dry-run").stdout)
        assert (row["log_start"], row["first_offset"], row["records"]) == (4, first, 30 - first)
    done = gateway.cli(*command, "--from", between, "--wait")
    assert "20 of 20 records acknowledged" in done.stderr
    assert arrived(centre) == list(range(10, 30))


def test_a_request_that_cannot_be_served_names_the_cause(pair):
    gateway, _ = pair
    gateway.cli("topic", "create", "local")
    for arguments, cause in (
        (("other", "--topic", "events"), "there is no mirror other"),
        (("hq", "--topic", "missing"), "there is no topic missing"),
        (("hq", "--topic", "local"), "does not forward topic local"),
        (("hq", "--topic", "events", "--partition", 1), "there is no partition 1"),
    ):
        done = gateway.cli("mirror", "replay", *arguments, "--from", 0, check=False)
        assert done.returncode == 1
        assert cause in done.stderr
    for query in ("", "?offset=-1", "?offset=1&timestamp=1", "?offset=x", "?offset=1&dry=true"):
        assert gateway.admin("POST", f"/mirrors/hq/replay/events{query}")[0] == 400


@pytest.mark.timed
def test_a_connection_that_carries_nothing_is_noticed_within_45_seconds(tmp_path):
    centre = Broker(tmp_path / "centre")
    link = Relay(centre.bootstrap)
    centre.settings["kafka.advertise"] = link.bootstrap
    with centre, Broker(tmp_path / "gateway", tables=MIRROR.format(link.bootstrap)) as gateway:
        gateway.cli("topic", "create", "events", "--partitions=1")
        gateway.cli("produce", "events", stdin=lines(0, 5))
        wait_for_records(gateway, 5)
        link.stall(True)
        gateway.cli("produce", "events", stdin=lines(5, 10))
        began = time.monotonic()
        wait_until(lambda: "request timeout" in gateway.log(), "the timeout")
        assert time.monotonic() - began < 45
        link.stall(False)
        wait_for_records(gateway, 10)
        assert arrived(centre) == list(range(10))
    link.close()
