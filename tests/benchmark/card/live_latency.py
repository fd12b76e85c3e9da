#!/usr/bin/env python3
"""The time from a publisher to a subscriber on the emulated card, beside Mosquitto.

Called by ./tests/bench live; needs root. 100 devices send each broker one reading a second each.
The brokers run at the same time and get their commands in turn, so they meet the same noise.

Then commands are timed while a mirror drains day-old JSON. There, BASELINE alternates with SLUICE.
"""

import argparse
import contextlib
import os
import random
import signal
import statistics
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import Card, Timing, mounted_card  # noqa: E402
from sensor_wear import spread  # noqa: E402

from support import Broker, sensors  # noqa: E402
from support.backlog import store_readings  # noqa: E402
from support.mosquitto import Mosquitto  # noqa: E402
from support.mqtt_client import PUBACK, Client  # noqa: E402

CARD = Timing(5000, 2000, 10_000_000)
# Commands come from many switches, none of which sends before its last one is acknowledged.
SWITCHES = 20
WARM_UP_SECONDS = 3
BACKLOG_READINGS = 300_000

# The figures of each round, by the first two columns.
Results = dict[tuple[str, str], list[tuple[float, ...]]]


def start_brokers(stack: contextlib.ExitStack, directory: Path) -> dict[str, tuple[int, Card]]:
    """The MQTT port and the card of each."""
    card = stack.enter_context(mounted_card(directory / "mosquitto"))
    mosquitto = Mosquitto(card.mount / "data", "set_tcp_nodelay true")
    stack.callback(mosquitto.stop)
    mosquitto.start()
    brokers = {"Mosquitto": (mosquitto.port, card)}
    for name, is_live in (("Sluice", True), ("Sluice without live delivery", False)):
        card = stack.enter_context(mounted_card(directory / f"card-{is_live}"))
        settings = sensors.SETTINGS | {
            "data.dir": str(card.mount / "data"),
            "storage.flash": "on",
            "mqtt.live.delivery": is_live,
        }
        broker = stack.enter_context(Broker(directory / f"broker-{is_live}", settings))
        brokers[name] = (broker.mqtt_port, card)
    return brokers


def send_readings(ports: list[int], seconds: float) -> None:
    with contextlib.ExitStack() as stack:
        for port in ports:
            stack.enter_context(sensors.Sensors([port], 1, False))
        time.sleep(seconds)


class Lamp:
    """A subscriber and its switches. With QoS 1 it has a persistent session."""

    def __init__(self, port: int, qos: int) -> None:
        self.qos = qos
        self.topic = f"lamp/{qos}"
        self.client = Client(port, self.topic, clean=qos == 0, keep_alive=0)
        self.client.subscribe(1, (self.topic, qos))
        self.switches = [Client(port, keep_alive=0) for _ in range(SWITCHES)]
        self.latencies_ms: list[float] = []

    def switch(self) -> None:
        switch = self.switches[len(self.latencies_ms) % SWITCHES]
        if self.qos and len(self.latencies_ms) >= SWITCHES:
            switch.expect(PUBACK, 1)
        start = time.perf_counter()
        switch.publish(self.topic, "ON", self.qos, 1)
        self.client.message()
        self.latencies_ms.append((time.perf_counter() - start) * 1000)


def measure(
    brokers: dict[str, tuple[int, Card]], qos: int, seconds: float, results: Results
) -> None:
    lamps = {name: Lamp(port, qos) for name, (port, _) in brokers.items()}
    flushes = {name: card.flushes() for name, (_, card) in brokers.items()}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for lamp in random.sample(list(lamps.values()), len(lamps)):
            time.sleep(random.uniform(0.005, 0.03))
            lamp.switch()
    for name, (_, card) in brokers.items():
        percentiles = statistics.quantiles(lamps[name].latencies_ms[SWITCHES:], n=100)
        figures = (percentiles[49], percentiles[98], (card.flushes() - flushes[name]) / seconds)
        subscriber = "QoS 1, persistent" if qos else "QoS 0"
        results.setdefault((subscriber, name), []).append(figures)


def measure_drain(directory: Path, program: Path | None) -> tuple[float, ...]:
    """The median, the 99th percentile and the longest wait of commands with QoS 0."""
    with Broker(directory / "centre") as centre:
        gateway = Broker(directory / "gateway", {"storage.flash": "on", "mqtt.live.delivery": True})
        gateway.tables = sensors.mirror_table(centre)
        gateway.program = program
        with gateway:
            gateway.cli("mirror", "pause", "hq")
            gateway.cli("topic", "create", sensors.TOPIC)
            store_readings(gateway.bootstrap, sensors.TOPIC, BACKLOG_READINGS)
            lamp = Lamp(gateway.mqtt_port, 0)
            lamp.switch()
            gateway.cli("mirror", "resume", "hq")
            while sensors.mirrored(centre) < BACKLOG_READINGS:
                for _ in range(SWITCHES):
                    time.sleep(0.003)
                    lamp.switch()
    waits = lamp.latencies_ms[1:]
    percentiles = statistics.quantiles(waits, n=100, method="inclusive")
    return percentiles[49], percentiles[98], max(waits)


def measure_drains(work: Path, rounds: int) -> Results:
    programs: dict[str, Path | None] = {"Sluice": None}
    if baseline := os.environ.get("BASELINE"):
        programs["Baseline"] = Path(baseline)
    results: Results = {}
    for name in [*programs] * rounds:
        with tempfile.TemporaryDirectory(dir=work) as directory:
            figures = measure_drain(Path(directory), programs[name])
        results.setdefault(("QoS 0, during a drain", name), []).append(figures)
    return results


def print_table(last_title: str, results: Results) -> None:
    rows = [[*row, *map(spread, zip(*rounds, strict=True))] for row, rounds in results.items()]
    print(report.table(["Subscriber", "Broker", "p50, ms", "p99, ms", last_title], rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--seconds", type=float, default=40, help="of each QoS")
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians")
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir=options.work.resolve()))
        brokers = start_brokers(stack, Path(directory))
        for _, card in brokers.values():
            card.slow_down(CARD)
        # In this process, their threads would delay the measurement.
        pool = stack.enter_context(ProcessPoolExecutor(1))
        ports = [port for port, _ in brokers.values()]
        seconds = 2 * (options.rounds * options.seconds + WARM_UP_SECONDS)
        readings = pool.submit(send_readings, ports, seconds)
        time.sleep(WARM_UP_SECONDS)
        results: Results = {}
        for qos in (0, 1) * options.rounds:
            measure(brokers, qos, options.seconds, results)
        readings.result()
    drains = measure_drains(options.work.resolve(), options.rounds)
    print_table("Flushes/s", results)
    print_table("Longest, ms", drains)


if __name__ == "__main__":
    main()
