#!/usr/bin/env python3
"""Figures of the mirror, and MirrorMaker 2 between the same two clusters. Called by ./tests/bench mirror.

    mirror.py [--cells wan,idle,drain,lag,kill] [--rounds 3] [--systems sluice,mirror-maker]

The gateway is Sluice (one shard, 130 MB), the centre Apache Kafka. Bytes on the wire are those of a
network device between network namespaces, with the headers of Ethernet, IP and TCP; needs root.
A table on standard output for each cell. In `drain`, BASELINE alternates with SLUICE.
"""

import argparse
import contextlib
import json
import os
import pathlib
import random
import shutil
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

HERE = pathlib.Path(__file__).resolve().parent
TESTS = HERE.parent.parent
sys.path.insert(0, str(TESTS))

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition  # noqa: E402

from support.backlog import store_readings  # noqa: E402
from support.mirror import (Mirrored, create_topic, mirror_command, read_messages, status,  # noqa: E402
                    wait_for)
from support.router import Router  # noqa: E402
from support.workload import PARTITIONS  # noqa: E402

TOPIC = "events"
MIRROR_MAKER = TESTS / ".cache/mirror-maker"
# The link of `drain`: 20 Mbit/s, with these round trips.
RATE = 2_500_000
ROUND_TRIPS_MS = (100, 600)
# The send window opens in about so many round trips.
WARM_UP_ROUND_TRIPS = 12
# What MirrorMaker shows of its sources, at their target.
PREFIXED = "gateway." + TOPIC


class Sensors:
    """JSON telemetry as gateways see it: some dozen devices with slowly moving values."""

    def __init__(self, seed=1, devices=50):
        self.random = random.Random(seed)
        self.values = [[20 + self.random.random() * 60, 1 + self.random.random() * 5, 0.0]
                       for _ in range(devices)]
        self.number = 0

    def next(self):
        device = self.number % len(self.values)
        value = self.values[device]
        value[0] += self.random.gauss(0, 0.2)
        value[1] += self.random.gauss(0, 0.01)
        value[2] = abs(self.random.gauss(0, 1.5))
        self.number += 1
        text = json.dumps({
            "device": f"pump-{device:03d}", "site": "plant-7", "sequence": self.number,
            "time": time.time_ns() // 1_000_000,
            "temperature": round(value[0], 2), "pressure": round(value[1], 3),
            "vibration": {"rms": round(value[2], 3), "peak": round(value[2] * 1.41, 3)},
            "state": "running" if self.random.random() < 0.97 else "idle", "firmware": "2.14.1",
        })
        return f"pump-{device:03d}".encode(), text.encode()


def produce(bootstrap, count, rate, make):
    """Sends `count` records, `rate` a second (None: as fast as it goes); returns payload bytes."""
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "linger.ms": 2,
                         "enable.idempotence": True, "queue.buffering.max.messages": 50_000})
    size, started = 0, time.monotonic()
    for number in range(count):
        key, value = make()
        size += len(key or b"") + len(value)
        while True:
            try:
                producer.produce(TOPIC, value, key, number % PARTITIONS)
                break
            except BufferError:
                producer.poll(0.05)
        producer.poll(0)
        if rate:
            pause = started + (number + 1) / rate - time.monotonic()
            if pause > 0:
                time.sleep(pause)
    assert producer.flush(60) == 0
    return size


def resident(pid, field="VmHWM"):
    """Resident megabytes of a process, the present (VmRSS) or the greatest so far."""
    for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(field + ":"):
            return int(line.split()[1]) * 1024 / 1e6
    raise AssertionError(f"no {field}")


class MirrorMaker:
    """MirrorMaker 2 from the gateway to the centre, beside the gateway, with gzip on the link."""

    def __init__(self, directory, gateway, centre, **settings):
        self.config = directory / "mirror-maker.properties"
        values = {
            "clusters": "gateway, centre",
            "gateway.bootstrap.servers": gateway.bootstrap,
            "centre.bootstrap.servers": centre.bootstrap,
            "gateway->centre.enabled": "true", "gateway->centre.topics": TOPIC,
            "centre->gateway.enabled": "false",
            # What only costs bytes here.
            "gateway->centre.emit.heartbeats.enabled": "false",
            "gateway->centre.emit.checkpoints.enabled": "false",
            "gateway->centre.sync.topic.acls.enabled": "false",
            "emit.heartbeats.enabled": "false", "emit.checkpoints.enabled": "false",
            "replication.factor": 1, "offset-syncs.topic.replication.factor": 1,
            "config.storage.replication.factor": 1, "offset.storage.replication.factor": 1,
            "status.storage.replication.factor": 1, "tasks.max": 1,
            "refresh.topics.interval.seconds": 5,
            "gateway->centre.consumer.auto.offset.reset": "earliest",
            "centre.producer.compression.type": "gzip",
            "gateway->centre.producer.override.compression.type": "gzip",
            "centre.producer.linger.ms": 500, "centre.producer.batch.size": 1_000_000,
            "offset.flush.interval.ms": 10_000, **settings,
        }
        self.config.write_text("".join(f"{key} = {value}\n" for key, value in values.items()))
        self.log = open(directory / "mirror-maker.out", "ab")
        self.process = None

    def start(self):
        self.process = subprocess.Popen(
            ["java", "-Xms256M", "-Xmx2G", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp",
             f"{MIRROR_MAKER}/*", "org.apache.kafka.connect.mirror.MirrorMaker", self.config],
            stdout=self.log, stderr=self.log)

    def kill(self):
        self.process.kill()
        self.process.wait()


def count_at(bootstrap, topic):
    """Records in a topic by its offsets; 0 while they are not known."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "counter", "log_level": 0})
    try:
        found = consumer.list_topics(topic, 10).topics[topic].partitions
        ends = [consumer.get_watermark_offsets(TopicPartition(topic, one), 10) for one in found]
        return sum(high - low for low, high in ends)
    except KafkaException:
        # It is being created, or its leader is.
        return 0
    finally:
        consumer.close()


@contextlib.contextmanager
def pair(kind="kafka", program=None, **options):
    directory = pathlib.Path(tempfile.mkdtemp(prefix="bench-mirror-"))
    made = Mirrored(directory, kind, **options)
    made.gateway.program = program
    try:
        made.start()
        made.directory = directory
        yield made
    finally:
        made.end()
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def routed(**options):
    router = Router()
    try:
        with pair(router=router, **options) as made:
            made.router = router
            yield made
    finally:
        router.close()


def difference(router, before):
    return [after - start for after, start in zip(router.wire_bytes(), before, strict=True)]


def caught_up(gateway):
    found = status(gateway)
    return found["lag_records"] == 0 and found["records"] > 0


def table(title, rows):
    print(f"\n### {title}\n\n| | |\n|---|---|")
    for name, value in rows:
        print(f"| {name} | {value} |")
    sys.stdout.flush()


def wan_sluice(rate, count, linger_ms, codec="gzip"):
    with routed(headers="text", compression=codec, **{"linger.ms": linger_ms}) as made:
        create_topic(made.gateway, TOPIC, {})
        warm = produce(made.gateway.bootstrap, 400, None, Sensors(seed=2).next)
        wait_for(lambda: caught_up(made.gateway))
        before = made.router.wire_bytes()
        size = produce(made.gateway.bootstrap, count, rate, Sensors().next)
        wait_for(lambda: caught_up(made.gateway), 60)
        out, back = difference(made.router, before)
        assert warm > 0 and count_at(made.centre.bootstrap, TOPIC) == count + 400
        return size, out, back


def wan_mirror_maker(rate, count, linger_ms):
    with routed(topics=["nothing"]) as made:
        create_topic(made.gateway, TOPIC, {})
        produce(made.gateway.bootstrap, 400, None, Sensors(seed=2).next)
        peer = MirrorMaker(made.directory, made.gateway, made.centre,
                           **{"centre.producer.linger.ms": linger_ms})
        peer.start()
        try:
            wait_for(lambda: count_at(made.centre.bootstrap, PREFIXED) == 400, 90)
            # Questions of this script travel the same way: none while it is counted.
            before = made.router.wire_bytes()
            size = produce(made.gateway.bootstrap, count, rate, Sensors().next)
            time.sleep(linger_ms / 1000 + 3)
            out, back = difference(made.router, before)
            assert count_at(made.centre.bootstrap, PREFIXED) == count + 400
            return size, out, back, resident(peer.process.pid)
        finally:
            peer.kill()


def median_round(rounds: int, measure: Callable[..., tuple], *arguments: object) -> tuple:
    """The round with the median of wire bytes per payload byte."""
    results = [measure(*arguments) for _ in range(rounds)]
    return sorted(results, key=lambda result: (result[1] + result[2]) / result[0])[rounds // 2]


def wan(options):
    for rate, linger_ms in options.loads:
        rows, count = [], rate * min(options.seconds, 20)
        size, out, back = median_round(options.rounds, wan_sluice, rate, count, linger_ms)
        rows += [("payload bytes", size),
                 ("Sluice: wire bytes out and back per payload byte",
                  f"{out / size:.3f} + {back / size:.3f} = {(out + back) / size:.3f}")]
        size, out, back = median_round(options.rounds, wan_sluice, rate, count, linger_ms, "zstd")
        rows.append(("Sluice with zstd: the same", f"{(out + back) / size:.3f}"))
        if "mirror-maker" in options.systems:
            size, out, back, memory = median_round(options.rounds, wan_mirror_maker, rate, count, linger_ms)
            rows += [("MirrorMaker 2: the same",
                      f"{out / size:.3f} + {back / size:.3f} = {(out + back) / size:.3f}"),
                     ("MirrorMaker 2: greatest resident memory, MB", f"{memory:.0f}")]
        table(f"WAN bytes, JSON telemetry, {rate} records/s, linger {linger_ms} ms", rows)


def idle(options):
    seconds, rows = 120, []
    with routed() as made:
        create_topic(made.gateway, TOPIC, {})
        produce(made.gateway.bootstrap, 400, None, Sensors().next)
        wait_for(lambda: caught_up(made.gateway))
        time.sleep(8)
        before = made.router.wire_bytes()
        time.sleep(seconds)
        total = sum(difference(made.router, before))
        rows.append((f"Sluice: wire bytes in {seconds} s, for a day",
                     f"{total}, {total * 86_400 // seconds}"))
    if "mirror-maker" in options.systems:
        with routed(topics=["nothing"]) as made:
            create_topic(made.gateway, TOPIC, {})
            produce(made.gateway.bootstrap, 400, None, Sensors().next)
            peer = MirrorMaker(made.directory, made.gateway, made.centre)
            peer.start()
            try:
                wait_for(lambda: count_at(made.centre.bootstrap, PREFIXED) == 400, 90)
                time.sleep(8)
                before = made.router.wire_bytes()
                time.sleep(seconds)
                total = sum(difference(made.router, before))
                rows.append((f"MirrorMaker 2: wire bytes in {seconds} s, for a day",
                             f"{total}, {total * 86_400 // seconds}"))
            finally:
                peer.kill()
    table("Idle link", rows)


def drain_round(made: Mirrored, round_trip_ms: int, seconds: float) -> tuple[float, float]:
    """Mbit/s on the link once the window has opened, and the gateway's peak resident MB."""
    gateway = made.gateway
    made.relay.delay = round_trip_ms / 2000

    def next_acknowledgement() -> tuple[float, float]:
        before = metric(gateway, "sluice_mirror_batch_bytes_total")
        wait_for(lambda: metric(gateway, "sluice_mirror_batch_bytes_total") > before, 60)
        return time.monotonic(), metric(gateway, "sluice_mirror_batch_bytes_total")

    mirror_command(gateway, "resume", "hq")
    next_acknowledgement()
    time.sleep(WARM_UP_ROUND_TRIPS * round_trip_ms / 1000)
    start, bytes_before = next_acknowledgement()
    time.sleep(seconds)
    end, bytes_after = next_acknowledgement()
    mirror_command(gateway, "pause", "hq")
    assert status(gateway)["lag_records"] > 0, "the backlog has ended; raise --readings"
    return (bytes_after - bytes_before) * 8e-6 / (end - start), resident(gateway.process.pid)


def drain(options: argparse.Namespace) -> None:
    """Day-old JSON readings in one partition, with the settings of a new site."""
    programs = {"Sluice": None}
    if baseline := os.environ.get("BASELINE"):
        programs["baseline"] = pathlib.Path(baseline)
    results: dict[tuple[str, int], list[tuple[float, float]]] = {}
    with contextlib.ExitStack() as stack:
        sites = {}
        for name, program in programs.items():
            made = sites[name] = stack.enter_context(pair(program=program, relay=True, headers="text"))
            made.relay.rate = RATE
            made.relay.queue_chunks = 256
            create_topic(made.gateway, TOPIC, {}, 1)
            mirror_command(made.gateway, "pause", "hq")
        for round_trip_ms in ROUND_TRIPS_MS * options.rounds:
            for name, made in sites.items():
                missing = options.readings - status(made.gateway)["lag_records"]
                store_readings(made.gateway.bootstrap, TOPIC, missing)
                figures = drain_round(made, round_trip_ms, options.seconds / 6)
                results.setdefault((name, round_trip_ms), []).append(figures)
    rows = []
    for (name, round_trip_ms), rounds in results.items():
        rates = sorted(rate for rate, _ in rounds)
        rate = f"{statistics.median(rates):.1f} ({rates[0]:.1f}–{rates[-1]:.1f})"
        rows.append((f"{name}, {round_trip_ms} ms: Mbit/s; peak MB", f"{rate}; {rounds[-1][1]:.1f}"))
    table("Drain of day-old JSON over 20 Mbit/s", rows)


def metric(gateway, name):
    return sum(float(line.rsplit(" ", 1)[1]) for line in gateway.metrics().text.splitlines()
               if line.startswith(name))


def lag(options):
    """From the moment of the send at the gateway to the moment of the append at the centre."""
    for linger_ms, round_trip in ((500, 0.02), (20, 0.02)):
        with pair(relay=True, **{"linger.ms": linger_ms}) as made:
            create_topic(made.gateway, TOPIC, {})
            create_topic(made.centre, TOPIC, {"message.timestamp.type": "LogAppendTime"})
            made.relay.delay = round_trip / 2
            produce(made.gateway.bootstrap, 400, 200, Sensors(seed=2).next)
            produce(made.gateway.bootstrap, options.seconds * 200, 200, Sensors().next)
            wait_for(lambda: caught_up(made.gateway))
            made.relay.delay = 0
            lags = []
            for message in read_messages(made.centre.bootstrap, TOPIC):
                # Until then clients and link found their way.
                if message.offset() < 200:
                    continue
                sent = json.loads(message.value())["time"]
                lags.append(message.timestamp()[1] - sent)
        lags.sort()
        bound = linger_ms + round_trip * 1000 + 50
        table(f"Lag, 200 records/s, linger {linger_ms} ms, round trip {round_trip * 1000:.0f} ms", [
            ("records", len(lags)), ("median ms", statistics.median(lags)),
            ("p99 ms", lags[len(lags) * 99 // 100]), ("greatest ms", lags[-1]),
            ("goal: p99 below linger + round trip + 50 ms", f"{bound:.0f}")])


def kill(options):
    """kill -9 of what mirrors, five times under load; a record is known by its number."""
    rows = []
    for system in options.systems:
        settings = {} if system == "sluice" else {"topics": ["nothing"]}
        with pair(relay=True, **settings) as made:
            create_topic(made.gateway, TOPIC, {})
            peer = MirrorMaker(made.directory, made.gateway, made.centre)
            topic = TOPIC if system == "sluice" else PREFIXED
            if system == "mirror-maker":
                peer.start()
            numbers = iter(range(1 << 30))
            make = lambda: (None, struct.pack(">q", next(numbers)) + bytes(200))  # noqa: E731
            produce(made.gateway.bootstrap, 400, None, make)
            wait_for(lambda: count_at(made.centre.bootstrap, topic) > 0, 90)
            for _ in range(5):
                produce(made.gateway.bootstrap, 4_000, 2_000, make)
                if system == "sluice":
                    made.gateway.kill()
                    made.gateway.start()
                else:
                    peer.kill()
                    peer.start()
            produce(made.gateway.bootstrap, 400, None, make)
            total = next(numbers)
            wait_for(lambda: count_at(made.centre.bootstrap, topic) >= total, 120)
            time.sleep(3)
            values = [struct.unpack(">q", message.value()[:8])[0]
                      for message in read_messages(made.centre.bootstrap, topic)]
            lost = total - len(set(values))
            rows.append((f"{system}: records, duplicates, lost",
                         f"{total}, {len(values) - len(set(values))}, {lost}"))
            if system == "mirror-maker":
                rows.append(("mirror-maker: greatest resident MB",
                             f"{resident(peer.process.pid):.0f}"))
                peer.kill()
    table("Five times kill -9 under load", rows)


CELLS = {"wan": wan, "idle": idle, "drain": drain, "lag": lag, "kill": kill}


def loads(text: str) -> list[tuple[int, int]]:
    pairs = (one.split(":") for one in text.split(","))
    return [(int(rate), int(linger_ms)) for rate, linger_ms in pairs]


def main():
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cells", default=",".join(CELLS))
    parser.add_argument("--systems", default="sluice,mirror-maker")
    parser.add_argument("--readings", type=int, default=1_200_000, help="of the backlog of drain")
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians")
    parser.add_argument("--seconds", type=int, default=30,
                        help="of lag, up to 20 of wan, and a sixth of each drain")
    parser.add_argument("--loads", type=loads, default="100:500,100:5000,2000:500",
                        help="of wan, each as records/s:linger.ms; default: %(default)s")
    options = parser.parse_args()
    options.systems = options.systems.split(",")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for name in options.cells.split(","):
        if name not in CELLS:
            sys.exit(f"no cell is called {name}: {', '.join(CELLS)}")
        CELLS[name](options)


if __name__ == "__main__":
    main()
