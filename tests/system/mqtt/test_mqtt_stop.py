"""A clean stop refuses no message: a client resends only what has got no response."""

import contextlib
import signal
import subprocess

from support import PATIENCE_SECONDS, Broker
from support.live import payloads, publisher, store
from support.mqtt5_client import Client5
from support.mqtt_client import PINGRESP, PUBACK, PUBREC, Client, Closed


def test_a_shard_that_has_closed_its_logs_causes_no_reason_code(tmp_path):
    with Broker(tmp_path, {"shards": 8, "memory": "1G", "num.partitions": 8}) as broker:
        for round_number in range(6):
            names = [f"sensor-{round_number}-{number}" for number in range(3)]
            clients = [Client5(broker.mqtt_port, name, session_expiry=60) for name in names]
            for number in range(1, 60):
                for client in clients:
                    client.publish(f"plant/{number}", "1", 1 + number % 2, number)
            packets = [client.receive() for client in clients]
            broker.process.send_signal(signal.SIGTERM)
            for client in clients:
                with contextlib.suppress(Closed):
                    while True:
                        packets.append(client.receive())
            assert {body[2:] for kind, _, body in packets if kind in (PUBACK, PUBREC)} == {b""}
            assert broker.process.wait(PATIENCE_SECONDS) == 0
            broker.start()


def test_an_idle_shard_stores_the_sessions_of_the_others_before_it_closes(tmp_path):
    with Broker(tmp_path, {"shards": 8, "memory": "1G"}) as broker:
        for number in range(12):
            name = f"valve-{number}"
            valve = Client(broker.mqtt_port, name, clean=False)
            valve.subscribe(1, (name, 1))
            sender = publisher(broker)
            store(sender, name, "open")
            sender.close()
            assert payloads(valve, 1) == ["open"]
            valve.ping()
            assert valve.receive()[0] == PINGRESP
            broker.stop()
            broker.start()
            valve = Client(broker.mqtt_port, name, clean=False)
            store(publisher(broker), name, "close")
            assert payloads(valve, 1) == ["close"]


def test_libmosquitto_reconnects_after_a_stop(tmp_path):
    def retain(topic):
        client = Client5(broker.mqtt_port, "sensor")
        client.publish(topic, topic, 1, 1, retain=True)
        assert client.acknowledged(PUBACK, 1) == 0

    with Broker(tmp_path) as broker:
        retain("plant/before")
        command = ["mosquitto_sub", "-V", "5", "-p", str(broker.mqtt_port), "-t", "plant/#"]
        command += ["-W", str(int(PATIENCE_SECONDS))]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as subscriber:
            try:
                assert subscriber.stdout.readline() == b"plant/before\n"
                broker.stop()
                broker.start()
                retain("plant/after")
                assert b"plant/after\n" in subscriber.stdout
            finally:
                subscriber.kill()
