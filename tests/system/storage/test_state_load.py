"""A single node that fails to read an internal topic serves none of its state until it has all."""

import json

import pytest

from support import Broker, wait_until
from support.consumer_group import Member
from support.damage import damage
from support.kafka import Connection
from support.mirror_tables import completed
from support.mqtt_client import PUBACK, Client
from support.producers import produce
from support.transforms import deploy, read, read_until, texts

COORDINATOR_NOT_AVAILABLE = 15
UNKNOWN_MEMBER_ID = 25
UNAVAILABLE = "sluice_state_partitions_unavailable"


@pytest.fixture
def disk(fault_disk):
    return fault_disk()


@pytest.fixture
def gateway(tmp_path, disk):
    """A broker on the faulty disk that is not started yet."""
    broker = Broker(tmp_path / "gateway", {"data.dir": str(disk.mount / "data")})
    broker.data_dir = disk.mount / "data"
    yield broker
    broker.kill()
    print(broker.log())


@pytest.fixture
def centre(tmp_path, gateway):
    with Broker(tmp_path / "centre") as broker:
        keys = {"name": "hq", "bootstrap": broker.bootstrap, "topics": ["events"], "linger.ms": 10}
        lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
        gateway.tables = completed("\n".join(["[[mirror]]", *lines, ""]))
        yield broker


def segment_of(broker, topic):
    segments = broker.data_dir.glob(f"logs/{topic}-*/*.log")
    (segment,) = (one for one in segments if one.stat().st_size)
    return segment


def restart_with_a_failed_read(gateway, disk, topic):
    # Otherwise the log engine repeats the read, and the service does not notice.
    gateway.settings["storage.on.corruption"] = "halt"
    gateway.stop()
    disk.tell(f"fail read once {segment_of(gateway, topic).relative_to(disk.mount)}")
    gateway.start()


def assert_retried(gateway):
    assert "failed to load the state; retrying" in gateway.log()
    assert gateway.metrics().total(UNAVAILABLE) == 0


def mirror_some(gateway, centre):
    gateway.start()
    gateway.cli("topic", "create", "events", "--partitions", 1)
    produce(gateway, "events", ["a", "b"])
    read_until(centre, "events", "b")

    def cursor():
        return gateway.admin_json("/mirrors")["mirrors"][0]["lanes"][0]["cursor"]

    wait_until(lambda: cursor() == 2, "the acknowledgement")


@pytest.mark.default
def test_the_mirror_sends_nothing_again(gateway, disk, centre):
    mirror_some(gateway, centre)
    restart_with_a_failed_read(gateway, disk, "__sluice_mirror")
    produce(gateway, "events", ["c"])
    assert read_until(centre, "events", "c") == ["a", "b", "c"]
    assert_retried(gateway)


def test_a_corrupt_state_stops_the_mirror_and_the_status_says_so(gateway, centre):
    gateway.settings["storage.on.corruption"] = "halt"
    mirror_some(gateway, centre)
    gateway.stop()
    segment = segment_of(gateway, "__sluice_mirror")
    segment.write_bytes(segment.read_bytes().replace(b"hq", b"hr"))
    gateway.start()
    produce(gateway, "events", ["c"])
    wait_until(lambda: gateway.metrics().total(UNAVAILABLE) == 1, "the metric")
    status = gateway.cli("status", check=False)
    assert status.returncode != 0 and "failed to load" in gateway.status_text(), status
    assert texts(read(centre, "events")) == ["a", "b"]


@pytest.mark.default
@pytest.mark.parametrize("topic", ["__mqtt_sessions", "__mqtt_retained"])
def test_sessions_and_retained_messages_are_still_there(gateway, disk, topic):
    gateway.start()
    away = Client(gateway.mqtt_port, "away", clean=False)
    away.publish("state", "kept", 1, 1, retain=True)
    away.expect(PUBACK, 1)
    away.disconnect()
    restart_with_a_failed_read(gateway, disk, topic)
    back = Client(gateway.mqtt_port, "away", clean=False)
    assert back.session_present
    back.subscribe(1, ("state", 0))
    assert back.message()[:4] == ("state", b"kept", 0, True)
    assert_retried(gateway)


def test_corrupt_sessions_refuse_persistent_clients_and_no_others(gateway):
    gateway.settings["storage.on.corruption"] = "halt"
    gateway.start()
    Client(gateway.mqtt_port, "away", clean=False).disconnect()
    gateway.stop()
    segment = segment_of(gateway, "__mqtt_sessions")
    stored = bytearray(segment.read_bytes())
    # The format of the first batch.
    stored[16] ^= 0x40
    segment.write_bytes(stored)
    gateway.start()
    for _ in range(2):
        assert Client(gateway.mqtt_port, "away", clean=False).code != 0
    sensor = Client(gateway.mqtt_port, "sensor")
    sensor.publish("state", "stored", 1, 1)
    sensor.expect(PUBACK, 1)
    assert gateway.metrics().total(UNAVAILABLE) == 1


def test_a_transform_goes_on(gateway, disk):
    gateway.start()
    gateway.cli("topic", "create", "raw", "--partitions", 1)
    deploy(gateway, "copy", "identity", "-i raw -o copied")
    produce(gateway, "raw", ["a"])
    read_until(gateway, "copied", "a")
    restart_with_a_failed_read(gateway, disk, "__sluice_transforms")
    produce(gateway, "raw", ["b"])
    assert read_until(gateway, "copied", "b") == ["a", "b"]
    assert_retried(gateway)


def test_the_status_names_a_skipped_retained_message(gateway):
    gateway.start()
    sensor = Client(gateway.mqtt_port, "sensor")
    sensor.publish("valve", "closed", 1, 1, retain=True)
    sensor.expect(PUBACK, 1)
    gateway.stop()
    segment = segment_of(gateway, "__mqtt_retained")
    segment.write_bytes(segment.read_bytes().replace(b"closed", b"cloned"))
    gateway.start()
    wait_until(lambda: gateway.metrics().total("sluice_state_batches_skipped") == 1, "the metric")
    assert "were skipped" in gateway.status_text()


def test_groups_are_not_listed_in_part(gateway):
    gateway.settings["storage.on.corruption"] = "halt"
    gateway.start()
    gateway.cli("topic", "create", "events")
    gateway.cli("produce", "events", stdin="a\n")
    gateway.cli("consume", "events", "--group", "readers", "--num", 1)
    gateway.stop()
    for segment in gateway.data_dir.glob("logs/__consumer_offsets-*/*.log"):
        segment.write_bytes(segment.read_bytes().replace(b"readers", b"leaders"))
    gateway.start()
    wait_until(lambda: gateway.metrics().total(UNAVAILABLE) == 1, "the metric")
    with Connection(gateway.bootstrap) as kafka:
        assert kafka.ask("ListGroups", 0).error_code == COORDINATOR_NOT_AVAILABLE


def test_only_a_member_whose_subscription_may_be_lost_joins_again(gateway):
    gateway.start()
    gateway.cli("topic", "create", "events", "--partitions", 2)
    with Connection(gateway.bootstrap) as kafka:
        kafka.ask("FindCoordinator", 1, key="readers", key_type=0)
        first, second = (Member(kafka, "readers", topics=["events"]) for _ in range(2))
        wait_until(lambda: first.send() == 0, "the coordinator")
        assert [one.send() for one in (second, first, first, second)] == [0] * 4
    gateway.stop()
    damage(segment_of(gateway, "__consumer_offsets"), "flipped", 70)
    gateway.start()
    with Connection(gateway.bootstrap) as kafka:
        first.connection = second.connection = kafka
        wait_until(lambda: second.send(topics=None) == 0, "the load")
        assert first.send(topics=None) == UNKNOWN_MEMBER_ID
        assert len(second.assigned) == 2
