"""MQTT clients of a cluster."""

import contextlib
import itertools
import struct
import threading
import time

from support import PATIENCE_SECONDS, wait_until
from support.mqtt_client import PUBACK, PUBCOMP, PUBREC, Client, Closed
from support.producers import publish_in_turn

SETTINGS = {"mqtt.rules": "events/# -> events", "num.partitions": 3}
SENSORS = 6


def connect(node, client_id="", **options):
    """A client that the cluster has accepted through this node."""

    def attempt():
        with contextlib.suppress(Closed, OSError):
            client = Client(node.mqtt_port, client_id, host=node.host, **options)
            return client if client.code == 0 else None

    return wait_until(attempt, f"{node} to accept {client_id!r}")


def publish(node, topic, payload, retain=False):
    publish_in_turn(connect(node), [topic], payload, retain)


def home(cluster):
    def find():
        node_id = cluster.live()[0].admin_json("/mqtt")["home_node"]
        return node_id and cluster.node(node_id) in cluster.live() and cluster.node(node_id)

    return wait_until(find, "a home node")


def stored(cluster, topic="events"):
    """The values by key."""
    values = {}
    for partition in range(len(cluster.partitions(topic))):
        for record in cluster.read(topic, partition):
            values.setdefault(record.key.decode(), []).append(record.value)
    return values


class Sensors:
    """One session that publishes numbers, many at once, and turns to the next node on failure."""

    def __init__(self, cluster, qos=2, timeout=PATIENCE_SECONDS, interval=0):
        self.cluster, self.qos, self.timeout, self.interval = cluster, qos, timeout, interval
        self.count, self.failure, self.longest_wait = 0, None, 0
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, kind, *_):
        self.is_over.set()
        if kind is None:
            self.thread.join(PATIENCE_SECONDS)
            assert not self.thread.is_alive() and self.failure is None, self.failure

    def wait_for_progress(self):
        goal = self.count + 8 * SENSORS
        wait_until(lambda: self.failure or self.count >= goal, "acknowledgements")
        assert self.failure is None

    def run(self):
        nodes, client, unfinished = itertools.cycle(self.cluster.nodes), None, {}
        has_session = False
        try:
            while unfinished or not self.is_over.is_set():
                if not unfinished:
                    began = time.monotonic()
                    unfinished = {one + 1: self.count + one for one in range(4 * SENSORS)}
                try:
                    if is_new := client is None:
                        node = next(nodes)
                        client = Client(node.mqtt_port, "s", node.host, self.timeout, clean=False)
                        if client.code:
                            raise Closed(client.code)
                        assert client.session_present or not has_session
                        has_session = True
                    self.exchange(client, unfinished, is_new)
                except Closed, OSError:
                    client = None
                    time.sleep(0.02)
                    continue
                self.count += 4 * SENSORS
                self.longest_wait = max(self.longest_wait, time.monotonic() - began)
                time.sleep(self.interval)
        except AssertionError as error:
            self.failure = error

    def exchange(self, client, unfinished, dup):
        """`unfinished` has the number for each packet id, or None after its PUBREC."""
        for packet_id, number in unfinished.items():
            if number is None:
                client.release(packet_id)
            else:
                client.publish(f"events/{number % SENSORS}", str(number), self.qos, packet_id, dup)
        while unfinished:
            kind, _, body = client.receive()
            (packet_id,) = struct.unpack(">H", body)
            if kind == PUBREC:
                unfinished[packet_id] = None
                client.release(packet_id)
            else:
                assert kind == (PUBCOMP if self.qos == 2 else PUBACK)
                del unfinished[packet_id]

    def assert_stored(self):
        """Each number once and in order; with QoS 1 its first copy."""
        print(f"{self.count} messages, longest wait {self.longest_wait:.2f} s")
        found = stored(self.cluster)
        for sensor in range(SENSORS):
            numbers = [int(value) for value in found[f"events/{sensor}"]]
            if self.qos == 1:
                numbers = list(dict.fromkeys(numbers))
            assert numbers == list(range(sensor, self.count, SENSORS))
