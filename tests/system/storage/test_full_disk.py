"""A full disk: errors for what does not fit, nothing lost, and work goes on when room is made."""

import collections
import itertools
import os
import select
import subprocess
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import support
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client
from wire import Wire, batch
from support.workload import PARTITIONS, Workload, judge, read_all
from support.full_disk import GATEWAY, fill
from support.mirror_tables import completed


def wait_until_refused(broker, workload):
    """Waits until nothing has been acknowledged for three seconds; returns how much was before."""
    stalled_since, last = time.monotonic(), len(workload.acknowledged)
    deadline = time.monotonic() + 60
    while time.monotonic() - stalled_since < 3:
        assert broker.is_running(), "the broker died of a full disk"
        assert time.monotonic() < deadline, "the disk is full and everything is still acknowledged"
        if len(workload.acknowledged) != last:
            stalled_since, last = time.monotonic(), len(workload.acknowledged)
        time.sleep(0.05)
    return last


def wait_until_healthy(broker, seconds=30):
    deadline = time.monotonic() + seconds
    while (health := broker.admin("GET", "/readyz"))[0] != 200:
        assert time.monotonic() < deadline, health
        time.sleep(0.1)


def committed(consumer, topic):
    """What the group has committed, by partition."""
    partitions = [TopicPartition(topic, number) for number in range(PARTITIONS)]
    return {one.partition: one.offset for one in consumer.committed(partitions, timeout=20)}


# With small segments there are closed ones, which nobody may take for room that is missing.
@pytest.mark.parametrize("segment_bytes", [16 << 20, pytest.param(256 << 10, marks=pytest.mark.default)])
def test_disk_full_at_a_random_moment_recovers_by_itself_when_room_is_made(
        seeded, start_broker, loop_disk, segment_bytes):
    disk = loop_disk(megabytes=256)
    flags = [*GATEWAY, "--log-segment-bytes", str(segment_bytes)]
    broker = start_broker(data=disk.mount / "data", flags=flags)
    workload = Workload(broker.bootstrap, "full", sizes=(120, 900, 70_000))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(seeded.randrange(50, 500))
    ballast = disk.mount / "ballast"
    fill(ballast, leave_bytes=seeded.randrange(0, 2_000_000))
    last = wait_until_refused(broker, workload)
    status, text = broker.admin("GET", "/readyz")
    assert status == 503 and "disk" in text, f"/readyz says {status} {text}"
    ballast.unlink()
    workload.wait_for_acknowledged(last + 200, seconds=60)
    workload.finish()
    figures = judge(workload, read_all(broker.bootstrap, "full"))
    print(f"full disk: {figures}")
    assert broker.admin("GET", "/readyz")[0] == 200
    broker.stop()


def test_consumers_go_on_committing_out_of_the_reserve_while_producers_are_refused(
        start_broker, loop_disk):
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=GATEWAY)
    workload = Workload(broker.bootstrap, "reserve", sizes=(120, 900))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(500)
    # Half of the reserve of 64 MiB: nothing is left for data.
    ballast = disk.mount / "ballast"
    fill(ballast, leave_bytes=32 << 20)
    last = wait_until_refused(broker, workload)
    assert broker.admin("GET", "/readyz")[0] == 503
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": "readers",
                "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(settings)
    consumer.subscribe(["reserve"])
    # More than a ring of the journal: 16 MiB, and each commit of offsets takes a block of 4 KiB.
    record = consumer.poll(20)
    assert record is not None and record.error() is None, record
    for _ in range(5_000):
        record = consumer.poll(0) or record
        consumer.commit(record, asynchronous=False)
    wanted = committed(consumer, "reserve")
    assert wanted[record.partition()] == record.offset() + 1
    # Topics are what an operator removes to make room.
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic("short-lived", 1, 1)])["short-lived"].result(20)
    admin.delete_topics(["short-lived"])["short-lived"].result(20)
    assert broker.admin("GET", "/readyz")[0] == 503, "producers are still refused"
    broker.kill()
    broker.start()
    assert committed(consumer, "reserve") == wanted
    consumer.close()
    ballast.unlink()
    workload.wait_for_acknowledged(last + 200, seconds=60)
    workload.finish()
    judge(workload, read_all(broker.bootstrap, "reserve"))
    wait_until_healthy(broker)
    broker.stop()


@pytest.mark.parametrize("leave_bytes", [0, 32 << 20])
def test_a_disk_that_is_full_at_the_start_is_read_and_recovers_by_itself(
        start_broker, loop_disk, leave_bytes):
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=GATEWAY)
    workload = Workload(broker.bootstrap, "start", sizes=(120, 900, 70_000))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(500)
    ballast = disk.mount / "ballast"
    fill(ballast, leave_bytes)
    last = wait_until_refused(broker, workload)
    broker.kill()
    broker.start()
    # The producer tries again at once, so it is known soon.
    deadline = time.monotonic() + 30
    while broker.admin("GET", "/readyz")[0] == 200:
        assert time.monotonic() < deadline, "nobody says that the disk is full"
        time.sleep(0.1)
    assert "disk is full" in broker.admin("GET", "/readyz")[1]
    found = read_all(broker.bootstrap, "start")
    assert sum(len(records) for records in found.values()) >= last
    broker.stop()  # A full disk is no reason to fail at the stop.
    broker.start()
    ballast.unlink()
    workload.wait_for_acknowledged(last + 200, seconds=60)
    workload.finish()
    judge(workload, read_all(broker.bootstrap, "start"))
    wait_until_healthy(broker)
    broker.stop()


def test_bulk_producers_are_answered_while_the_disk_is_full(start_broker, loop_disk):
    """Large batches skip the journal and wait for their segment: without an answer in the time that
    the client gives they would fill the memory for requests, and nobody else would be served.
    """
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=GATEWAY)
    failed, delivered = collections.Counter(), set()

    def handle(error, message):
        if error is not None:
            failed[error.code()] += 1
        else:
            delivered.add(message.value()[:8])

    producer = Producer({
        "bootstrap.servers": broker.bootstrap, "linger.ms": 5, "batch.num.messages": 100_000,
        "request.timeout.ms": 2_000, "message.timeout.ms": 20_000, "enable.idempotence": True,
    })
    sent, ending = 0, time.monotonic() + support.PATIENCE_SECONDS
    while time.monotonic() < ending and len(failed) == 0:
        try:
            # Random, or packing would keep the disk from filling up.
            producer.produce("bulk", b"%08d" % sent + os.urandom(1_000), on_delivery=handle)
            sent += 1
            producer.poll(0)
        except BufferError:
            producer.poll(0.05)
    assert failed, "the disk never became full"
    assert broker.is_running() and broker.admin("GET", "/readyz")[0] == 503
    # Somebody else is served meanwhile: what is stored can be read, small requests are answered.
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "bulk",
                         "enable.auto.commit": False})
    consumer.assign([TopicPartition("bulk", 0, 0)])
    (first,) = consumer.consume(1, timeout=10)
    assert first.error() is None and first.value().startswith(b"00000000")
    consumer.close()
    producer.purge()
    producer.flush(30)
    for name in os.listdir(disk.mount):
        assert name in ("data", "lost+found"), name
    broker.stop_seconds = 20
    broker.stop()
    print(f"{len(delivered)} delivered, failed by code: {dict(failed)}")


def test_on_a_full_disk_mqtt_publishers_are_disconnected_and_subscribers_served(start_broker, loop_disk):
    """Without live delivery, which would keep their messages until there is space."""
    disk = loop_disk(megabytes=256)
    broker = start_broker(data=disk.mount / "data", flags=[*GATEWAY, "--mqtt-live-delivery=false"])
    port = broker.mqtt_port
    publisher = Client5(port, "publisher")
    publisher.publish("plant/1", "x", 1, 1, retain=True)
    assert publisher.acknowledged(PUBACK, 1) == 0
    # A start looks at once how much room there is.
    broker.stop()
    fill(disk.mount / "ballast", leave_bytes=0)
    broker.start()
    # A last will and what is to be retained keep nobody waiting.
    lost = Client(port, "sensor", clean=False, will=("sensor/state", "lost", 1, True))
    lost.publish("plant/2", "x", 2, 1)
    lost.close()
    back = Client(port, "sensor", clean=False)
    assert back.code == 0 and back.session_present
    publisher = Client5(port, "publisher")
    publisher.publish("plant/1", "x", 1, 1, retain=True)
    assert back.subscribe(1, ("#", 1)) == [1]
    # After a reason code or a DISCONNECT, a library would not send the message again.
    assert publisher.ends(60) == []
    assert back.message()[:2] == ("plant/1", b"x")
    back.publish("plant/1", "x", 1, 1)
    assert back.ends() == []
    broker.stop()


def publish_until_one_waits(broker, publisher, topic, packet_ids):
    """The broker measures the disk now and then; returns the identifier of the message that waits."""
    deadline = time.monotonic() + 60
    for packet_id in packet_ids:
        publisher.publish(topic, "x", 1, packet_id)
        while not publisher.buffer and not select.select([publisher.socket], [], [], 1)[0]:
            # A disk that is only slow keeps a message waiting as well.
            if broker.admin("GET", "/readyz")[0] == 503:
                return packet_id
            assert time.monotonic() < deadline, "a message waits, and not for room"
        assert publisher.acknowledged(PUBACK, packet_id) == 0


def test_a_message_waits_for_room_in_each_shortage(start_broker, loop_disk):
    """Also when messages had waited in vain in an earlier one, and none came to their topic since."""
    disk = loop_disk(megabytes=256)
    flags = [*GATEWAY, "--mqtt-rules", "quiet/# -> quiet", "--mqtt-live-delivery=false",
             # The disk is measured as often.
             "--log-retention-check-interval-ms", "1000"]
    broker = start_broker(data=disk.mount / "data", flags=flags)
    publisher, packet_ids = Client5(broker.mqtt_port, "publisher", timeout=20), itertools.count(1)
    ballast = disk.mount / "ballast"
    fill(ballast, leave_bytes=0)
    publish_until_one_waits(broker, publisher, "quiet/1", packet_ids)
    assert publisher.ends(60) == []
    ballast.unlink()
    wait_until_healthy(broker)
    publisher = Client5(broker.mqtt_port, "publisher", timeout=20)
    fill(ballast, leave_bytes=0)
    waiting = publish_until_one_waits(broker, publisher, "busy/1", packet_ids)
    publisher.publish("quiet/1", "x", 1, waiting + 1)
    ballast.unlink()
    assert publisher.acknowledged(PUBACK, waiting) == 0
    assert publisher.acknowledged(PUBACK, waiting + 1) == 0
    broker.stop()


def test_status_reports_a_full_disk_for_as_long_as_a_large_publish_waits(tmp_path):
    """A large batch skips the journal, so only its own write meets storage.bytes.max."""
    mirror = completed(f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:{support.free_port()}"\n')
    settings = {"storage.bytes.max": "64M", "storage.pack": "off",
                "log.retention.check.interval.ms": 1000}
    with support.Broker(tmp_path, settings, mirror + 'when.full = "reject"\n') as broker:
        publisher, payload = Client5(broker.mqtt_port, "camera"), os.urandom(500_000)

        def is_answered():
            return publisher.buffer or select.select([publisher.socket], [], [], 1)[0]

        def is_full():
            return broker.metrics().total("sluice_disk_full") == 1

        for packet_id in range(1, 200):
            publisher.publish("camera/1", payload, 1, packet_id)
            support.wait_until(lambda: is_answered() or is_full(), "a PUBACK or a full disk", 30)
            if not is_answered():
                break
            assert publisher.acknowledged(PUBACK, packet_id) == 0
        # Housekeeping starts write-back once a second, and the write is retried twice as often.
        for _ in range(50):
            status, text = broker.admin("GET", "/readyz")
            assert status == 503 and "storage.bytes.max reached" in text, text
            time.sleep(0.1)
        assert "storage.bytes.max reached" in broker.status_text()
        broker.cli("topic", "delete", "mqtt")
        support.wait_until(lambda: not is_full(), "the end of the shortage")


def test_a_limit_of_file_sizes_is_a_full_disk_until_it_is_lifted(start_broker):
    """Beyond `ulimit -f` the kernel sends SIGXFSZ, which would end the broker, and then EFBIG."""
    # The ring of the journal stays below the limit, the segment does not.
    broker = start_broker(flags=[*GATEWAY, "--log-segment-bytes", str(64 << 20)])
    workload = Workload(broker.bootstrap, "limited", sizes=(70_000,))
    workload.create_topic()
    workload.start()
    workload.wait_for_acknowledged(20)
    subprocess.run(["prlimit", f"--fsize={8 << 20}:", f"--pid={broker.process.pid}"], check=True)
    last = wait_until_refused(broker, workload)
    status, text = broker.admin("GET", "/readyz")
    assert status == 503 and "ulimit -f" in text, f"/readyz says {status} {text}"
    told = broker.log_file.read_text().count("appends are refused")
    assert told == 1, f"told {told} times"
    subprocess.run(["prlimit", "--fsize=unlimited:", f"--pid={broker.process.pid}"], check=True)
    workload.wait_for_acknowledged(last + 200, seconds=60)
    workload.finish()
    judge(workload, read_all(broker.bootstrap, "limited"))
    wait_until_healthy(broker)
    broker.stop()


def test_what_clients_send_again_does_not_pile_up_on_a_full_disk(start_broker):
    """Each request is told that its time is over, and the client sends it again."""
    # What every client sends again: not all do after KAFKA_STORAGE_ERROR.
    timed_out, not_stored = 7, 19
    # A compacted topic loses nothing to make room.
    flags = ("--memory", "64M", "--shards", "1", "--storage-bytes-max", "64M")
    broker = start_broker(flags=flags)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    config = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(10**15)}
    topic = NewTopic("compacted", 1, 1, config=config)
    for future in admin.create_topics([topic]).values():
        future.result()
    # One batch for all requests: its checksum takes Python a third of a second.
    records, errors = batch(os.urandom(1_000_000)), collections.Counter()
    with Wire(broker.bootstrap, seconds=60) as wire:
        for number in range(200):
            part = {"index": 0, "records": records}
            # The first ones have room, and the time that a slow disk takes.
            timeout_ms = 30_000 if number <= 20 else 100
            answer = wire.ask("Produce", 8, transactional_id=None, acks=-1, timeout_ms=timeout_ms,
                              topic_data=[{"name": "compacted", "partition_data": [part]}])
            errors[answer.responses[0].partition_responses[0].error_code] += 1
            if errors[not_stored] > 10:
                break
    assert errors[0] > 20 and errors[timed_out] > 3 and errors[not_stored] > 10, errors
    rows = [row.split() for row in broker.metrics().text.splitlines()]
    resident = next(float(row[1]) for row in rows if row[0] == "sluice_resident_memory_bytes")
    assert resident < 64_000_000
    broker.stop()
