"""After a crash, a session's next message does not wait until other clients' messages are read."""

from pathlib import Path

import pytest

from support import Broker
from support.live import payloads, publisher, store
from support.mqtt_client import PUBACK, Client, publish_packet

READINGS_BYTES = 160_000_000
READ_BYTES_MAX = 40_000_000


def bytes_read(broker):
    """Includes reads from the page cache, but not those through io_uring."""
    counters = Path(f"/proc/{broker.process.pid}/io").read_text()
    return int(counters.split("rchar:")[1].split()[0])


def store_readings(sensors):
    packet_ids = range(1, 251)
    burst = b"".join(publish_packet(f"plant/{one}", bytes(2000), 1, one) for one in packet_ids)
    for _ in range(READINGS_BYTES // len(burst)):
        sensors.send(burst)
        for packet_id in packet_ids:
            sensors.expect(PUBACK, packet_id)


def bytes_read_for_next_command(broker, is_connected, waiting):
    broker.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    with broker:
        sensors = publisher(broker, "first")
        valve = Client(broker.mqtt_port, "valve", clean=False, keep_alive=0)
        assert valve.subscribe(1, ("cmd/valve", 1)) == [1]
        if not is_connected:
            valve.disconnect()
        for command in waiting:
            store(sensors, "cmd/valve", command)
        store_readings(sensors)
        # The broker saves positions in the background.
        assert sensors.is_quiet(5)
        broker.kill()
        broker.start()

        before = bytes_read(broker)
        valve = Client(broker.mqtt_port, "valve", clean=False)
        store(publisher(broker), "cmd/valve", "open")
        assert payloads(valve, len(waiting) + 1) == [*waiting, "open"]
        count = bytes_read(broker) - before
    print(f"the broker read {count / 1e6:.1f} MB")
    return count


@pytest.mark.parametrize("is_connected", [True, False], ids=["connected", "offline"])
@pytest.mark.parametrize("waiting", [[], ["close"]], ids=["idle", "unacknowledged"])
def test_the_next_command_needs_a_bounded_read(tmp_path, is_connected, waiting):
    count = bytes_read_for_next_command(Broker(tmp_path), is_connected, waiting)
    assert count < READ_BYTES_MAX
