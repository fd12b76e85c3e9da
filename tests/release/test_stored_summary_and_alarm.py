"""The state of `summary` and `alarm`, and the start of a transform (formats 1.81 and 1.87).

`record` and `record_clocks` made the archives. They are not run again: the point is that the bytes
are old.
"""

import json
import tarfile
import time
from pathlib import Path

from support import Broker, stored, wait_until
from support.kafka import Connection, Record, batch
from support.producers import publish
from support.site_settings import apply
from support.summaries import declared
from support.transforms import read, read_until

ARCHIVE = Path(__file__).parent / "summary-alarm.tar.xz"
CLOCKS_ARCHIVE = Path(__file__).parent / "alarm-clocks.tar.xz"
SUMMARY = declared("summary", "summaries", INTERVAL="1s")
ALARM = declared("alarm", "alarms", WHERE="> 8", RAISED="up", CLEARED="down")


def send(gateway, *readings):
    now_ms = int(time.time() * 1000)
    with Connection(gateway.bootstrap) as connection:
        records = [Record(key, value, now_ms + ahead_ms) for key, value, ahead_ms in readings]
        connection.produce("raw", 0, batch(records))


def counts(gateway):
    summaries = read(gateway, "summaries")
    return sorted((record.key, json.loads(record.value)["value"]["count"]) for record in summaries)


def record(directory):
    """The broker is killed after a close that has left the reading of `ahead` open."""
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        gateway.cli("topic", "create", "raw")
        send(gateway, (b"history", b"9", 0))
        apply(gateway, ALARM)
        send(gateway, (b"pump", b"9", 0), (b"ahead", b"1", 3_000_000), (b"pump", b"9", 0))
        read_until(gateway, "alarms", "up")
        time.sleep(2)
        apply(gateway, ALARM + SUMMARY)
        wait_until(lambda: counts(gateway), "the first close")
        gateway.kill()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_a_raised_alarm_clears_and_each_reading_is_summarised_once(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    marker = tmp_path / "data/sluice.meta"
    assert "+summary-alarm\n" in marker.read_text()
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        send(gateway, (b"history", b"1", 0), (b"pump", b"1", 0))
        assert read_until(gateway, "alarms", "down") == ["up", "down"]
        assert [alarm.key for alarm in read(gateway, "alarms")] == [b"pump"] * 2
        expected = [(b"ahead", 1), (b"history", 1), (b"history", 1), (b"pump", 1), (b"pump", 2)]
        wait_until(lambda: counts(gateway) == expected, "the summaries")
        apply(gateway, declared("filter", "copies", WHERE="> 8"))
        assert "summary-alarm" not in marker.read_text()


TIMED = stored.KEEP_FOREVER | {"mqtt.rules": "+ -> raw time={json:ts}"}
TIMED_ALARM = declared("alarm", "alarms", WHERE="bar > 8", RAISED="up", CLEARED="down")


def send_timed(gateway, *readings):
    now_ms = int(time.time() * 1000)
    payloads = ({"bar": bar, "ts": now_ms - age_ms} for bar, age_ms in readings)
    publish(gateway.mqtt_port, [("pump", json.dumps(one).encode()) for one in payloads])


def record_clocks(directory):
    """A raised key, whose last reading was outdated."""
    with Broker(directory, TIMED, TIMED_ALARM) as gateway:
        send_timed(gateway, (9, 0), (1, 60_000))
        read_until(gateway, "alarms", "up")
        time.sleep(2)
        gateway.stop()
    with tarfile.open(CLOCKS_ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_a_raised_key_with_a_clock_of_its_own_clears(tmp_path):
    with tarfile.open(CLOCKS_ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path, TIMED, TIMED_ALARM) as gateway:
        # If this machine's clock is behind the recording, the first readings are outdated.
        wait_until(lambda: send_timed(gateway, (1, 0)) or read(gateway, "alarms")[1:], "a change")
        assert read_until(gateway, "alarms", "down") == ["up", "down"]
