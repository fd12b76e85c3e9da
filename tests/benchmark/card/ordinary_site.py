#!/usr/bin/env python3
"""Flushes of a site in its steady state, with all clients at one address.

100 MQTT devices each send a reading, wait for its acknowledgement, and sleep for about a second. A
flow republishes the readings, a dashboard shows them, a Kafka consumer commits them,
and a mirror forwards them.

Called by ./tests/bench site; needs root. The kernel counts the flushes and bytes of each node's
emulated card; the table has the busiest. BASELINE alternates with SLUICE in each round.
"""

import argparse
import contextlib
import io
import itertools
import math
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import UNLIMITED, Card, Timing, mounted_card  # noqa: E402
from sensor_wear import grow_journal, spread  # noqa: E402

from support import Broker, sensors, wait_until  # noqa: E402
from support.cluster import Cluster  # noqa: E402
from support.site_programs import Commits, CommittingConsumer, Dashboard, Flow  # noqa: E402

WARM_UP_SECONDS = 10
READINGS_PER_SECOND = 100


class Load(NamedTuple):
    """How a row differs from the first."""

    title: str
    commits: Commits = "poll"
    is_early: bool = False
    is_live: bool = True
    qos: int = 1
    sensor_count: int = 100
    has_timers: bool = False
    retain: bool = False
    timing: Timing = Timing(5000, 2000, 10_000_000)


LOADS = {
    "site": Load("The site"),
    "few": Load("20 sensors that sleep for 0.2 s", sensor_count=20),
    "timers": Load("Sensors on timers", has_timers=True),
    "fast": Load("On a fast card", timing=UNLIMITED),
    "upgraded": Load("Without live delivery", is_live=False),
    "qos0": Load("Sensors with QoS 0", qos=0, has_timers=True),
    "retained": Load("Retained readings", retain=True),
    "record": Load("A commit for each record", commits="record"),
    "early": Load("The same with `offsets.commit.early`", commits="record", is_early=True),
}


def devices_of(ports: list[int], load: Load) -> sensors.Sensors:
    if load.has_timers:
        return sensors.Sensors(ports, load.qos, load.retain, load.sensor_count)
    devices = sensors.SleepingSensors(ports, load.qos, load.retain, load.sensor_count)
    devices.sleep_seconds = load.sensor_count / READINGS_PER_SECOND
    return devices


def run_site(
    cluster: Cluster, cards: list[Card], load: Load, seconds: float
) -> tuple[list[float], int]:
    """The figures of a row, and the number of all readings."""
    ports = [node.mqtt_port for node in cluster.nodes]
    with (
        devices_of(ports, load) as devices,
        Flow(ports[0]) as flow,
        Dashboard(ports[-1]) as dashboard,
        CommittingConsumer(cluster.bootstrap, "historian", load.commits) as consumer,
    ):
        time.sleep(WARM_UP_SECONDS)
        before = [(card, card.flushes(), card.written_bytes()) for card in cards]
        counts = {program: program.count for program in (flow, dashboard, consumer)}
        devices.latencies.clear()
        time.sleep(seconds)
        flushes = max(card.flushes() - count for card, count, _ in before)
        written = max(card.written_bytes() - count for card, _, count in before)
        slowest = min(program.count - count for program, count in counts.items())
        p99 = statistics.quantiles(devices.latencies, n=100)[-1] if load.qos else math.nan
    gigabytes_per_day = written / seconds * 86_400 / 1e9
    return [flushes / seconds, gigabytes_per_day, p99 * 1000, slowest / seconds], devices.sent


def measure(nodes: int, program: str | None, load: Load, seconds: float) -> list[float]:
    settings = sensors.SETTINGS | {"storage.flash": "on"}
    if load.is_early:
        settings["offsets.commit.early"] = "true"
    if not load.is_live:
        settings["mqtt.live.delivery"] = "false"
    with contextlib.ExitStack() as stack:
        stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        centre = stack.enter_context(Broker(directory / "centre"))
        cluster, cards = Cluster(directory, nodes, settings), []
        for node in cluster.nodes:
            cards.append(stack.enter_context(mounted_card(directory / f"card-{node.node_id}")))
            node.settings["data.dir"] = str(cards[-1].mount / "data")
            node.tables = sensors.mirror_table(centre)
            node.program = Path(program) if program else None
            node.seeds = node.seeds if nodes > 1 else []
        stack.enter_context(cluster).create_topic(sensors.TOPIC, 3, nodes)
        grow_journal(cluster.nodes[0])
        for card in cards:
            card.slow_down(load.timing)
        figures, sent = run_site(cluster, cards, load, seconds)
        wait_until(lambda: sensors.mirrored(centre) == sent, f"{sent} readings at the centre")
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--seconds", type=float, default=60, help="of each load")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    programs = dict.fromkeys([None, os.environ.get("BASELINE")])
    results: dict[tuple[str, str], list[list[float]]] = {}
    for _, name, nodes, program in itertools.product(
        range(options.rounds), options.loads, options.nodes, programs
    ):
        load = LOADS[name]
        # The baseline may lack the key.
        if not (program and load.is_early):
            row = load.title + (", baseline" if program else ""), str(nodes)
            results.setdefault(row, []).append(measure(nodes, program, load, options.seconds))
    rows = [[*row, *map(spread, zip(*rounds, strict=True))] for row, rounds in results.items()]
    titles = ["Load", "Nodes", "Flushes/s", "GB a day", "p99, ms", "Slowest program, readings/s"]
    print(report.table(titles, rows))


if __name__ == "__main__":
    main()
