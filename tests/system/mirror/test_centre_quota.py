"""A mirror at a centre whose quota it shares with other clients."""

import contextlib
import random
import socket
import struct
import threading
import time

import pytest
from confluent_kafka import Producer

from support import Broker, wait_until
from support.flag_broker import SHORT_TIMEOUTS, TIMEOUT_DIVISOR
from support.kafka import LATEST, Connection
from support.mirror import KafkaCentre, create_topic
from support.producers import produce
from support.sasl_proxy import API_VERSIONS, framed, read_frame
from support.secure import table

PRODUCE = 0
# Up to this version, a Produce response ends with its throttle time.
PRODUCE_VERSION = 8
TCP_TIMEOUT_SECONDS = 45 / TIMEOUT_DIVISOR


class ThrottlingProxy:
    """Stops reading a connection after chosen Produce requests, as a broker does for a quota."""

    def __init__(self):
        self.broker_port = 0
        # The next large requests, each with its throttle time and the seconds without reading.
        self.pauses = []
        self.connection_count = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        # The requests that follow a throttled one must not fit.
        self.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                self.connection_count += 1
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client):
        with (
            contextlib.suppress(OSError),
            client,
            socket.create_connection(("127.0.0.1", self.broker_port)) as broker,
            client.makefile("rb") as requests,
            broker.makefile("rb") as responses,
        ):
            while True:
                request = read_frame(requests)
                broker.sendall(framed(request))
                api, response = int.from_bytes(request[:2]), bytearray(read_frame(responses))
                if api == API_VERSIONS:
                    # Produce is the first entry of the flexible response.
                    assert response[7:9] == PRODUCE.to_bytes(2)
                    response[11:13] = PRODUCE_VERSION.to_bytes(2)
                pause_seconds = 0
                if api == PRODUCE and len(request) > 100_000 and self.pauses:
                    throttle_seconds, pause_seconds = self.pauses.pop(0)
                    response[-4:] = struct.pack(">i", int(throttle_seconds * 1000))
                if pause_seconds:
                    # The mirror sends its next requests before it hears of the pause.
                    time.sleep(1)
                client.sendall(framed(bytes(response)))
                time.sleep(pause_seconds)


def gateway_of(directory, bootstrap, topics):
    keys = {"name": "hq", "site": "plant", "target": "{topic}", "bootstrap": bootstrap}
    return Broker(directory / "gateway", tables=table("mirror", keys | {"topics": topics}))


def end_offset(centre, topic):
    with Connection(centre.bootstrap) as connection:
        return connection.try_offset(topic, 0, LATEST).offset


@pytest.mark.timed
def test_a_long_throttle_time_keeps_the_connection_and_a_stall_after_it_does_not(tmp_path, seeded):
    with contextlib.closing(ThrottlingProxy()) as proxy:
        centre = Broker(tmp_path / "centre", {"kafka.advertise": proxy.address})
        proxy.broker_port = centre.kafka_port
        gateway = gateway_of(tmp_path, proxy.address, ["raw"])
        gateway.environment = SHORT_TIMEOUTS

        def send_backlog(megabytes):
            """Returns the end offset."""
            gateway.cli("mirror", "pause", "hq")
            for _ in range(2 * megabytes):
                offset = produce(gateway, "raw", [seeded.randbytes(1000) for _ in range(500)])
            gateway.cli("mirror", "resume", "hq")
            return offset + 500

        with centre, gateway:
            gateway.cli("topic", "create", "raw")
            # The send window grows first, so that several requests are in flight.
            growth = [(0, 0)] * 8
            throttle_seconds = TCP_TIMEOUT_SECONDS * 2
            proxy.pauses += [*growth, (throttle_seconds, throttle_seconds)]
            end = send_backlog(16)
            wait_until(lambda: not proxy.pauses, "the throttle time")
            connection_count = proxy.connection_count
            wait_until(lambda: end_offset(centre, "raw") == end, "the throttled backlog")
            assert proxy.connection_count == connection_count, gateway.log()

            # The request timeout alone would take 35 seconds.
            proxy.pauses += [*growth, (1, 1), *growth, (0, 60)]
            send_backlog(24)
            wait_until(lambda: not proxy.pauses, "the stall")
            connection_count = proxy.connection_count
            wait_until(lambda: proxy.connection_count > connection_count, "a new connection", 25)


@contextlib.contextmanager
def neighbour(centre):
    """librdkafka with a backlog, under the client id of every mirror."""
    settings = {"bootstrap.servers": centre.bootstrap, "client.id": "sluice-mirror"}
    producer = Producer(settings | {"queue.buffering.max.kbytes": 4000, "log_level": 0})
    is_stopped = threading.Event()

    def run():
        while not is_stopped.is_set():
            try:
                producer.produce("neighbour", random.randbytes(10_000))
            except BufferError:
                producer.poll(0.1)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        is_stopped.set()
        thread.join()
        producer.purge()


@pytest.mark.timed
def test_a_site_keeps_up_beside_librdkafka_under_one_quota_of_kafka(tmp_path, seeded):
    centre = KafkaCentre(tmp_path)
    centre.start()
    with contextlib.ExitStack() as stack:
        stack.callback(centre.stop)
        for topic in ("alarms", "raw", "neighbour"):
            create_topic(centre, topic, {}, partitions=1)
        entity = [{"entity_type": "client-id", "entity_name": "sluice-mirror"}]
        quota = [{"key": "producer_byte_rate", "value": 300_000.0, "remove": False}]
        with Connection(centre.bootstrap) as kafka:
            altered = kafka.ask("AlterClientQuotas", 1, entries=[{"entity": entity, "ops": quota}])
        assert altered.entries[0].error_code == 0
        gateway = stack.enter_context(gateway_of(tmp_path, centre.bootstrap, ["alarms", "*"]))
        for topic in ("alarms", "raw"):
            gateway.cli("topic", "create", topic)

        with neighbour(centre):
            started = time.monotonic()
            for number in range(900):
                time.sleep(max(started + number / 10 - time.monotonic(), 0))
                produce(gateway, "raw", [seeded.randbytes(1000)])
            print(f"{end_offset(centre, 'raw')} of 900 readings have arrived with the last one")
            produce(gateway, "alarms", ["alarm"])
            wait_until(lambda: end_offset(centre, "alarms") == 1, "the alarm", 30)
            wait_until(lambda: end_offset(centre, "raw") == 900, "the readings", 40)
        assert "the centre throttles" in gateway.log()

        # After the neighbour's backlog has left the quota's window, the centre is idle.
        time.sleep(20)
        produce(gateway, "raw", [seeded.randbytes(300_000)])
        produce(gateway, "raw", ["reading"])
        wait_until(lambda: end_offset(centre, "raw") == 902, "the reading after a picture", 5)
