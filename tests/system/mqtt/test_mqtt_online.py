"""Who is online: wills over crashes, takeovers, and the order of a client's messages."""

import os
import signal
import socket

import pytest

from support import Broker, wait_until
from support.kafka import Connection
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client, connect_packet, publish_packet

pytestmark = pytest.mark.default

GRACE = "mqtt.will.grace.ms"


def device(broker: Broker, name: str, client_id: str | None = None) -> Client:
    will = (f"status/{name}", "offline", 1, True)
    return Client(broker.mqtt_port, name if client_id is None else client_id, will=will)


def keys(broker: Broker, topic: str, partition: int = 0) -> list[str]:
    with Connection(broker.bootstrap) as connection:
        return [record.key.decode() for record in connection.read(topic, partition)]


def publish(client: Client, topic: str, payload: str) -> None:
    client.publish(topic, payload, 1, 1)
    client.expect(PUBACK, 1)


def test_after_a_crash_only_clients_that_do_not_return_have_their_wills_published(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker:
        clients = [device(broker, name) for name in ("dead", "back")]
        clients.append(device(broker, "anonymous", client_id=""))
        publish(clients[0], "first", "creates the topic")
        device(broker, "polite").disconnect()
        wait_until(lambda: keys(broker, "__mqtt_sessions").count("Lpolite") == 2, "a tombstone")
        broker.kill()
        broker.start()
        clients += [device(broker, "back"), device(broker, "anonymous", client_id="")]
        assert keys(broker, "__mqtt_sessions").count("Lback") == 1, "a reconnect is not written"
        assert keys(broker, "mqtt") == ["first"]
        for client in clients[3:]:
            client.disconnect()
        wait_until(lambda: not broker.admin_json("/mqtt")["connections"], "the disconnects")
        broker.stop()
        broker.settings[GRACE] = 1000
        broker.start()
        wait_until(lambda: keys(broker, "__mqtt_sessions").count("Ldead") == 2, "its tombstone")
        assert keys(broker, "mqtt") == ["first", "status/dead"]
        assert keys(broker, "__mqtt_retained") == ["status/dead"]


def test_a_new_identifier_with_a_changed_payload_cancels_the_only_will_of_its_topic(tmp_path):
    def connect(client_id: str, topic: str, retain: bool) -> Client:
        return Client(broker.mqtt_port, client_id, will=(topic, f"{client_id} is off", 1, retain))

    with Broker(tmp_path, {"shards": 2, GRACE: 3_600_000}) as broker:
        wills = [("own", True), ("shared", True), ("shared", True), ("event", False)]
        clients = [connect(f"old{number}", *will) for number, will in enumerate(wills)]
        broker.kill()
        broker.start()
        clients += [connect(f"new{number}", *will) for number, will in enumerate(wills)]
        wait_until(lambda: keys(broker, "__mqtt_sessions").count("Lold0") == 2, "a tombstone")
        # The others may belong to anybody, and were published before the CONNACK.
        assert keys(broker, "mqtt") == ["shared", "shared", "event"]


def test_a_key_turns_stored_wills_off(tmp_path):
    with Broker(tmp_path) as broker:
        clients = [device(broker, "old")]
        broker.kill()
        broker.settings[GRACE] = "off"
        broker.start()
        clients.append(device(broker, "new"))
        publish(clients[1], "first", "creates the topic")
        clients[1].close()
        wait_until(lambda: keys(broker, "mqtt") == ["first", "status/new"], "the will")
        assert keys(broker, "__mqtt_sessions") == ["Lold", "Lold"]


def test_a_connection_that_its_client_has_closed_evicts_nobody(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker:
        living = device(broker, "pump")
        connect = connect_packet("pump", will=("status/pump", "offline", 1, True))
        broker.process.send_signal(signal.SIGSTOP)
        os.waitpid(broker.process.pid, os.WUNTRACED)
        attempts = [Client(broker.mqtt_port, connect=False) for _ in range(2)]
        for attempt, rest in zip(attempts, (b"", publish_packet("stale", "x")), strict=True):
            attempt.send(connect + rest)
            attempt.socket.shutdown(socket.SHUT_WR)
        broker.process.send_signal(signal.SIGCONT)
        for attempt in attempts:
            attempt.ends()
        publish(living, "fresh", "x")
        assert keys(broker, "mqtt") == ["fresh"]


@pytest.mark.parametrize("uses_added", [False, True])
def test_messages_stay_in_their_partition_when_partitions_are_added(tmp_path, uses_added):
    settings = {"num.partitions": 2, "mqtt.use.added.partitions": uses_added}
    with Broker(tmp_path, settings) as broker:
        for count in (3, 5, None):
            sensor = Client(broker.mqtt_port, "sensor")
            for tank in range(12):
                publish(sensor, f"tank/{tank}", "x")
            if count:
                broker.cli("topic", "alter", "mqtt", "--partitions", str(count))
            if count == 5:
                broker.kill()
                broker.start()
        places = {(key, number) for number in range(5) for key in keys(broker, "mqtt", number)}
        assert (len(places) > 12) == uses_added


def test_a_sparkplug_node_is_stored_in_order_with_its_death_last(tmp_path):
    with Broker(tmp_path, {"num.partitions": 4, "shards": 2}) as broker:
        kinds = ("NBIRTH/e", "DBIRTH/e/d", "DDATA/e/d", "NDATA/e", "NDEATH/e")
        *topics, death = (f"spBv1.0/g/{kind}" for kind in kinds)
        publish(Client(broker.mqtt_port), death, "creates the topic")
        edge = Client5(broker.mqtt_port, "e", will=(death, "x", 1, {}))
        for topic in topics:
            edge.publish(topic, "x")
        edge.close()
        expected = [death, *topics, death]
        wait_until(lambda: expected in [keys(broker, "mqtt", n) for n in range(4)], "the order")
