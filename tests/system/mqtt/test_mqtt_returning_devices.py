"""A device that returns waits for no needless flush, and gets exactly its backlog."""

import time

import pytest

from support import Broker, fault_disk, wait_until
from support.kafka import LATEST, Connection
from support.mqtt5_client import Client5, connect5_packet
from support.mqtt_client import CONNACK, Client
from support.producers import publish

PERSISTENT = {"clean": False, "session_expiry": 3600}


def session_records(broker):
    """How many are committed."""
    with Connection(broker.bootstrap) as connection:
        return connection.offset("__mqtt_sessions", 0, LATEST)


def leave(broker, device):
    """Returns when the end of the connection is stored."""
    before = session_records(broker)
    device.disconnect()
    wait_until(lambda: session_records(broker) > before, "the end of the session")


@pytest.fixture
def disk(tmp_path):
    if reason := fault_disk.why_not():
        pytest.skip(reason)
    disk = fault_disk.FaultDisk(tmp_path)
    yield disk
    disk.detach()


@pytest.mark.parametrize(("expiry", "waits"), [(3600, False), (7200, True)])
def test_connack_waits_for_the_disk_only_if_the_session_changes(tmp_path, disk, expiry, waits):
    # Without live delivery, a slow disk never counts as stalled.
    settings = {"data.dir": str(disk.mount / "data"), "mqtt.live.delivery": False}
    with Broker(tmp_path / "broker", settings) as broker:
        device = Client5(broker.mqtt_port, "device", **PERSISTENT)
        device.subscribe(1, ("command", 1))
        leave(broker, device)
        before = session_records(broker)
        disk.tell("slow 4000000 0 0")
        device = Client(broker.mqtt_port, connect=False)
        device.send(connect5_packet("device", clean=False, session_expiry=expiry))
        kind, _, body = device.receive()
        assert (kind, body[:2]) == (CONNACK, b"\1\0")
        assert (session_records(broker) > before) == waits
        disk.tell("slow 0 0 0")
        wait_until(lambda: session_records(broker) > before, "the record of the return")


def test_a_return_that_was_not_awaited_renews_the_session_over_a_crash(tmp_path):
    options = {"clean": False, "session_expiry": 8}
    with Broker(tmp_path, {"storage.flash": "on"}) as broker:
        leave(broker, Client5(broker.mqtt_port, "device", **options))
        before, expires_at = session_records(broker), time.monotonic() + 8
        device = Client5(broker.mqtt_port, "device", **options)
        wait_until(lambda: session_records(broker) > before, "the record of the return")
        time.sleep(max(0, expires_at - time.monotonic()))
        broker.kill()
        device.close()
        broker.start()
        assert Client5(broker.mqtt_port, "device", **options).session_present


@pytest.mark.parametrize(("group", "shards"), [(1, 1), (7, 1), (40, 1), (7, 2)])
def test_sparse_backlogs_arrive_whole_and_in_order(tmp_path, group, shards):
    """Each has more messages than the router keeps matches for, and one that is sent again."""
    names, payloads = [f"device-{n}" for n in range(80)], [b"%d" % n for n in range(50)]
    with Broker(tmp_path, {"shards": shards}) as broker:
        for name in names:
            device = Client(broker.mqtt_port, name, clean=False)
            device.subscribe(1, (f"command/{name}/#", 1))
            device.disconnect()
        publish(broker.mqtt_port, ((f"command/{name}/set", n) for n in payloads for name in names))
        for name in names[:10]:
            device = Client(broker.mqtt_port, name, clean=False)
            assert device.message(acknowledge=False)[1] == payloads[0]
            device.close()
        for first in range(0, 40, group):
            returning = names[first : first + group]
            devices = {name: Client(broker.mqtt_port, name, clean=False) for name in returning}
            publish(broker.mqtt_port, ((f"command/{name}/set", b"new") for name in returning))
            for payload in [*payloads, b"new"]:
                for name, device in devices.items():
                    assert device.message()[:2] == (f"command/{name}/set", payload)
            for device in devices.values():
                device.disconnect()
