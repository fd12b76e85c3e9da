"""A user whose clients take random identifiers does not lock itself out for good."""

from support import free_port
from support.clocks import DAY_SECONDS, ClockedBroker
from support.mqtt_client import CONNACK, Client, connect_packet
from support.secure import table


def leave_sessions(port, numbers):
    """Returns how many are accepted. A hundred at a time share their flushes."""
    accepted = 0
    for first in range(0, len(numbers), 100):
        clients = {one: Client(port, connect=False) for one in numbers[first : first + 100]}
        for number, client in clients.items():
            client.send(connect_packet(f"sensor-{number}", clean=False))
        for client in clients.values():
            kind, _, body = client.receive()
            accepted += (kind, body[1]) == (CONNACK, 0)
            client.socket.close()
    return accepted


def test_abandoned_sessions_do_not_count_towards_the_default_share(tmp_path):
    broker, port = ClockedBroker(tmp_path, {"shards": 1}), free_port()
    keys = {"name": "plant", "protocol": "mqtt", "listen": f"127.0.0.1:{port}"}
    broker.tables += table("listener", {**keys, "authentication": "sasl-or-anonymous"})
    with broker:
        broker.cli("acl", "create", "--user", "*", "--allow", "write", "--mqtt", "#")
        assert leave_sessions(port, range(9000)) == 9000
        assert leave_sessions(port, [9000]) == 0
        assert leave_sessions(broker.mqtt_port, range(9000, 10_000)) == 1000
        broker.stop()
        # The longest downtime does not count.
        for days in (6, 12, 18):
            broker.reboot(days * DAY_SECONDS)
        assert leave_sessions(port, range(10_000, 10_010)) == 10
