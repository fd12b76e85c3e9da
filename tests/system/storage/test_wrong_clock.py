"""A single gateway's wrong clock costs no record, and retention works all the same."""

import json
import time

import pytest

from support import http_ingest, wait_until
from support.clocks import DAY_SECONDS, YEAR_SECONDS, ClockedBroker
from support.kafka import Connection, Record, batch
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK
from support.old_releases import RELEASE_0_2_0, old_binary

AHEAD = 10 * YEAR_SECONDS
BEHIND = -30 * DAY_SECONDS
COPIES = ["sluice.clock", "sluice.clock.copy"]
INVALID_TIMESTAMP = 32
WARNING = "the clock is not trusted: it has jumped 3650 days ahead"


@pytest.fixture
def gateway(tmp_path):
    return ClockedBroker(tmp_path)


def leave_state(gateway):
    """A record, a session, a message for it and a retained message, which all live for an hour."""
    gateway.create("readings", 3600)
    gateway.write("readings")
    display = Client5(gateway.mqtt_port, "display", clean=False, session_expiry=3600)
    display.subscribe(1, ("plant/#", 1))
    display.disconnect()
    wait_until(lambda: not gateway.admin_json("/mqtt")["clients"], "the client to disconnect")
    sensor = Client5(gateway.mqtt_port, "sensor")
    sensor.publish("plant/pump", "on", qos=1, packet_id=1, retain=True, message_expiry=3600)
    sensor.acknowledged(PUBACK, 1)
    sensor.disconnect()


def assert_state_is_kept(gateway):
    gateway.wait_for_retention()
    assert gateway.log_start("readings") == 0
    display = Client5(gateway.mqtt_port, "display", clean=False, session_expiry=3600)
    assert display.session_present
    assert display.message().payload == b"on"
    reader = Client5(gateway.mqtt_port, "reader")
    reader.subscribe(1, ("plant/pump", 1))
    assert reader.message().retain


@pytest.mark.default
def test_a_jump_ahead_deletes_nothing_and_is_reported(gateway):
    with gateway:
        leave_state(gateway)
        gateway.clock.set(AHEAD)
        assert_state_is_kept(gateway)
        assert WARNING in gateway.status_text() and WARNING in gateway.log()
        gateway.clock.set(0)
        wait_until(lambda: "not trusted" not in gateway.status_text(), "the warning to end")


@pytest.mark.default
def test_a_clock_that_is_ahead_at_each_boot_deletes_nothing(gateway):
    with gateway:
        leave_state(gateway)
        for _ in range(2):
            gateway.reboot(AHEAD)
            gateway.write("readings", 0)
        assert_state_is_kept(gateway)
        assert WARNING in gateway.status_text()


@pytest.mark.parametrize("is_set_at_boot", [False, True])
@pytest.mark.parametrize("is_unset", [False, True])
def test_setting_a_slow_clock_deletes_nothing(gateway, is_unset, is_set_at_boot):
    with gateway:
        gateway.reboot(600 - time.time() if is_unset else BEHIND)
        leave_state(gateway)
        gateway.reboot(gateway.clock.shift)
        assert "the clock is not" in gateway.status_text()
        (gateway.reboot if is_set_at_boot else gateway.clock.set)(0)
        gateway.wait_for_retention()
        gateway.reboot(0)
        assert_state_is_kept(gateway)


def test_a_jump_back_is_remembered_after_a_kill(gateway):
    with gateway:
        gateway.clock.set(BEHIND)
        leave_state(gateway)
        gateway.reboot(0)
        assert_state_is_kept(gateway)


@pytest.mark.default
def test_a_slow_clock_refuses_correct_readings_only_if_a_limit_is_set(gateway):
    gateway.clock.set(BEHIND)
    address = http_ingest.listen(gateway)
    with gateway, Connection(gateway.bootstrap) as kafka:
        gateway.create("readings", 3600)
        gateway.write("readings", 0)
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        body = json.dumps({"value": {"type": "JSON", "data": 21.5}, "timestamp": now})
        cluster_id = kafka.ask("Metadata", 2, topics=[]).cluster_id
        path = f"/v3/clusters/{cluster_id}/topics/readings/records"
        http_ingest.Http(address).post(path, body, {"Content-Type": "application/json"})
        assert len(kafka.read("readings")) == 2
        gateway.cli("topic", "create", "strict", "-c", "message.timestamp.after.max.ms=3600000")
        for topic, per_second in [("strict", 1000), ("readings", 1_000_000)]:
            records = batch([Record(None, b"21.5", int(time.time() * per_second))])
            assert kafka.try_produce(topic, 0, records).error_code == INVALID_TIMESTAMP


@pytest.mark.parametrize("shards", [1, 2])
def test_records_expire_on_a_gateway_that_is_off_each_night(gateway, shards):
    gateway.settings |= {"shards": shards, "memory": "256M"}
    topics = {"present": 0, "future": AHEAD}
    with gateway:
        for topic, shift in topics.items():
            gateway.create(topic, 2.5 * DAY_SECONDS)
            gateway.write(topic, shift)
        gateway.stop()
        for day in (1, 2, 3):
            gateway.reboot(day * DAY_SECONDS)
        gateway.wait_for_retention()
        assert not any(map(gateway.log_start, topics))
        gateway.reboot(4 * DAY_SECONDS)
        wait_until(lambda: all(map(gateway.log_start, topics)), "retention")
        assert "not trusted" not in gateway.log()


@pytest.mark.parametrize("damaged", [COPIES[:1], COPIES[1:], COPIES], ids="+".join)
@pytest.mark.parametrize("fault", ["flipped", "unusable"])
def test_a_damaged_history_deletes_nothing(gateway, fault, damaged):
    with gateway:
        leave_state(gateway)
        gateway.clock.set(AHEAD)
        gateway.wait_for_retention()
        gateway.stop()
        for path in (gateway.data_dir / name for name in damaged):
            content = bytearray(path.read_bytes())
            content[24] ^= 1
            path.unlink()
            if fault == "flipped":
                path.write_bytes(content)
            else:
                path.mkdir()
        gateway.start()
        assert_state_is_kept(gateway)
        assert ("no copy of the clock history" in gateway.log()) == (damaged == COPIES)


def test_an_upgrade_with_a_clock_that_is_ahead_deletes_only_what_has_expired(gateway):
    gateway.program = old_binary(RELEASE_0_2_0)
    with gateway:
        leave_state(gateway)
        gateway.create("old", YEAR_SECONDS)
        gateway.write("old", BEHIND)
        gateway.stop()
        gateway.program = None
        gateway.reboot(AHEAD)
        assert_state_is_kept(gateway)
        gateway.cli("topic", "alter", "old", "-c", "retention.ms=86400000")
        wait_until(lambda: gateway.log_start("old") == 1, "retention")
        gateway.stop()
        gateway.reboot(0)
        assert gateway.log_start("readings") == 0


def test_a_tombstone_survives_one_jump_but_not_repeated_downtime(gateway):
    def compact(kafka):
        before = gateway.log().count("compacted partition")
        for _ in range(4):
            kafka.produce("t", 0, batch([Record(b"filler", bytes(40_000), gateway.clock.now_ms())]))
        wait_until(lambda: gateway.log().count("compacted partition") > before, "compaction")
        return [record.key for record in kafka.read("t")]

    with gateway, Connection(gateway.bootstrap) as kafka:
        configs = ["cleanup.policy=compact", "segment.bytes=65536", "min.cleanable.dirty.ratio=0"]
        gateway.cli("topic", "create", "t", *(f"--config={one}" for one in configs))
        kafka.produce("t", 0, batch([Record(b"deleted", None, gateway.clock.now_ms())]))
        assert b"deleted" in compact(kafka)
        for days, is_kept in [(2, True), (4, False)]:
            gateway.reboot(days * DAY_SECONDS)
            with Connection(gateway.bootstrap) as again:
                assert (b"deleted" in compact(again)) == is_kept
