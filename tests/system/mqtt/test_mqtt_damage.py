"""MQTT sessions on a partition that cannot be read for a while: where they are in it is kept."""

import os
import signal
import time

import pytest
from confluent_kafka import Consumer, TopicPartition

from support.mqtt_client import PUBACK, Client
from support.bridges import until
from support.stored_files import fetch

SEGMENT_BYTES = 64 * 1024
# Place of the magic byte in a batch.
MAGIC = 16
# And of the byte of its last offset delta that counts 256.
LAST_OFFSET_DELTA = 25
MESSAGES = 30
FLAGS = ["--shards", "1", "--log-segment-bytes", str(SEGMENT_BYTES)]
FLAGS += ["--storage-on-corruption", "halt"]


def publish(port, first, count):
    publisher = Client(port, "publisher")
    for number in range(first, first + count):
        publisher.publish("damage/a", f"{number} ".ljust(8000, "x"), 1, 1)
        publisher.expect(PUBACK, 1)
    publisher.disconnect()


def numbers(client, count):
    return [int(client.message()[1].split()[0]) for _ in range(count)]


def halt(gateway):
    """Reads the damaged record: then the log stops."""
    consumer = Consumer({"bootstrap.servers": gateway.bootstrap, "group.id": "reader"})
    consumer.assign([TopicPartition("mqtt", 0, 0)])
    deadline = time.monotonic() + 20
    while "partition halted topic=mqtt" not in gateway.log():
        assert time.monotonic() < deadline, "the damage is not found"
        consumer.poll(0.2)
    consumer.close()


def test_a_session_keeps_its_place_while_the_partition_cannot_be_read(start_broker):
    gateway = start_broker(flags=FLAGS)
    port = gateway.mqtt_port
    client = Client(port, "watcher", clean=False)
    client.subscribe(1, ("damage/#", 1))
    publish(port, 0, MESSAGES)
    assert numbers(client, MESSAGES) == list(range(MESSAGES))
    # Answered behind the last acknowledgement.
    client.ping()
    client.receive()
    client.disconnect()
    gateway.stop()

    logs = sorted((gateway.data_dir / "logs").glob("mqtt-0~*/*.log"))
    assert len(logs) >= 2, logs
    whole = logs[0].read_bytes()
    logs[0].write_bytes(whole[:MAGIC] + b"\x09" + whole[MAGIC + 1:])
    gateway.start()
    halt(gateway)
    for _ in range(2):
        client = Client(port, "watcher", clean=False)
        assert client.session_present
        client.ping()
        client.receive()
        assert client.is_quiet(0.5)
        client.disconnect()
    # A halted log may end the stop with another code than 0.
    gateway.stop()

    logs[0].write_bytes(whole)
    gateway.start()
    publish(port, MESSAGES, 1)
    client = Client(port, "watcher", clean=False)
    assert client.session_present
    assert numbers(client, 1) == [MESSAGES], "what it has came again"
    assert client.is_quiet()
    client.disconnect()
    gateway.stop()


def change(gateway, topic, old, new):
    assert gateway.send_signal(signal.SIGTERM) in (0, 1)
    (log,) = (gateway.data_dir / "logs").glob(f"{topic}-0~*/*.log")
    assert old in log.read_bytes()
    log.write_bytes(log.read_bytes().replace(old, new))
    gateway.start()


def overwrite(log, position, new):
    """Changes a file under the running broker."""
    with open(log, "r+b", buffering=0) as file:
        file.seek(position)
        file.write(new)
        os.fsync(file.fileno())


def first_log(gateway, topic):
    return min((gateway.data_dir / "logs").glob(f"{topic}-0~*/*.log"))


def second_batch(log):
    """Its position: behind offset, length, and as many bytes as that says."""
    return 12 + int.from_bytes(log.read_bytes()[8:12], "big")


def with_absent_watcher(start_broker):
    gateway = start_broker(flags=FLAGS)
    client = Client(gateway.mqtt_port, "watcher", clean=False)
    client.subscribe(1, ("damage/#", 1))
    client.disconnect()
    return gateway


def test_a_changed_payload_is_not_delivered_and_what_lies_before_it_is(start_broker):
    gateway = with_absent_watcher(start_broker)
    publish(gateway.mqtt_port, 1, 1)
    publish(gateway.mqtt_port, 4711, 1)
    change(gateway, "mqtt", b"4711 ", b"4710 ")
    client = Client(gateway.mqtt_port, "watcher", clean=False)
    assert numbers(client, 1) == [1]
    until(lambda: "scrub found corrupt records" in gateway.log())
    assert client.is_quiet()
    gateway.kill()
    gateway.start()
    assert gateway.metrics().total("sluice_partitions_stopped") == 1
    change(gateway, "mqtt", b"4710 ", b"4711 ")
    client = Client(gateway.mqtt_port, "watcher", clean=False)
    # The kill may have taken the acknowledgement of the first one.
    assert numbers(client, 1) == [4711] or numbers(client, 1) == [4711]


@pytest.mark.parametrize("segment", [0, 1])
def test_a_damaged_header_that_a_subscriber_meets_is_known_to_the_next_start(start_broker, segment):
    gateway = with_absent_watcher(start_broker)
    publish(gateway.mqtt_port, 0, MESSAGES)
    gateway.stop()
    log = sorted((gateway.data_dir / "logs").glob("mqtt-0~*/*.log"))[segment]
    overwrite(log, MAGIC + (0 if segment else second_batch(log)), b"\x09")
    gateway.start()
    client = Client(gateway.mqtt_port, "watcher", clean=False)
    until(lambda: "scrub found corrupt records" in gateway.log())
    client.close()
    gateway.kill()
    gateway.start()
    assert gateway.metrics().total("sluice_partitions_stopped") == 1


def test_what_was_read_wrongly_once_is_read_again(start_broker):
    gateway = with_absent_watcher(start_broker)
    publish(gateway.mqtt_port, 4711, 1)
    change(gateway, "mqtt", b"4711 ", b"4710 ")
    assert b"4710 " in fetch(gateway, 0, "mqtt").records
    log = first_log(gateway, "mqtt")
    overwrite(log, log.read_bytes().index(b"4710 "), b"4711 ")
    client = Client(gateway.mqtt_port, "watcher", clean=False)
    assert client.message(timeout=30)[1].startswith(b"4711 ")
    assert "checksum mismatch in cached records" in gateway.log()
    assert gateway.metrics().total("sluice_partitions_stopped") == 0


def test_a_group_keeps_a_message_that_comes_back_while_it_cannot_be_read(start_broker):
    gateway = start_broker(flags=[*FLAGS, "--memory", "130M", "--storage-scrub-interval-ms", "1000"])
    port, share = gateway.mqtt_port, ("$share/group/damage/#", 1)
    leaving = Client(port, "leaving")
    leaving.subscribe(1, share)
    publish(port, 4711, 1)
    leaving.message(acknowledge=False)
    # Until the first message is in a closed segment only, and in nobody's memory.
    for number in range(120):
        publish(port, number, 1)
        assert numbers(leaving, 1) == [number]
    staying = Client(port, "staying", clean=False)
    staying.subscribe(1, share)
    until(lambda: len(list((gateway.data_dir / "logs").glob("mqtt-0~*/*.log"))) > 8)
    log = first_log(gateway, "mqtt")
    position = log.read_bytes().index(b"4711 ")
    overwrite(log, position, b"4710 ")
    until(lambda: "scrub found corrupt records" in gateway.log())
    leaving.disconnect()
    assert staying.is_quiet(1)
    assert gateway.send_signal(signal.SIGTERM) in (0, 1)
    overwrite(log, position, b"4711 ")
    gateway.start()
    assert numbers(Client(port, "staying", clean=False), 1) == [4711]


def test_a_batch_that_claims_the_offsets_of_later_retained_messages_halts_their_log(start_broker):
    gateway = start_broker(flags=FLAGS)
    client = Client(gateway.mqtt_port, "valve")
    for number in range(MESSAGES):
        client.publish(f"damage/{number}", f"{number} bar", 1, 1, retain=True)
        client.expect(PUBACK, 1)
    gateway.stop()
    log = first_log(gateway, "__mqtt_retained")
    overwrite(log, second_batch(log) + LAST_OFFSET_DELTA, b"\x01")
    gateway.start()
    until(lambda: gateway.metrics().total("sluice_partitions_stopped") == 1)


def test_a_changed_retained_message_is_left_out_and_the_others_stay(start_broker):
    gateway = start_broker(flags=[*FLAGS, "--storage-scrub-interval-ms", "1000"])
    client = Client(gateway.mqtt_port, "valve")
    for number in (4711, 5):
        client.publish(f"damage/{number}", f"{number} bar", 1, 1, retain=True)
        client.expect(PUBACK, 1)
    change(gateway, "__mqtt_retained", b"4711 bar", b"4710 bar")
    client = Client(gateway.mqtt_port, "watcher")
    client.subscribe(1, ("damage/#", 1))
    assert numbers(client, 1) == [5] and client.is_quiet()
    assert "retained messages are corrupt" in gateway.log()
    until(lambda: "scrub found corrupt records" in gateway.log())
    client.publish("other", "goes on", 1, 2, retain=True)
    client.expect(PUBACK, 2)
