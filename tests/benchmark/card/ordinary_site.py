#!/usr/bin/env python3
"""Flushes of an ordinary site: 100 MQTT devices with one reading a second each, and a mirror.

Called by ./tests/bench site; needs root. The kernel counts the flushes and bytes of each node's
emulated card; the table has the busiest. BASELINE adds a release without `storage.flash`.
"""

import argparse
import contextlib
import io
import math
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path[1:1] = [str(ROOT / "tests"), str(ROOT / "tests/clients/python")]

import report  # noqa: E402
from disk import UNLIMITED, Timing, mounted_card  # noqa: E402

from support import Broker, sensors, wait_until  # noqa: E402
from support.cluster import Cluster  # noqa: E402

# The title, the QoS, the retain flag and the card's timing.
LOADS = (
    ("QoS 1", 1, False, UNLIMITED),
    ("QoS 1, 5 ms per flush", 1, False, Timing(5000, 2000, 10_000_000)),
    ("QoS 0", 0, False, UNLIMITED),
    ("QoS 1, retained", 1, True, UNLIMITED),
)


def measure(nodes: int, baseline: str | None, seconds: float) -> list[list[str]]:
    settings = sensors.SETTINGS | ({} if baseline else {"storage.flash": "on"})
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        centre = stack.enter_context(Broker(directory / "centre"))
        cluster, cards = Cluster(directory, nodes, settings), []
        for node in cluster.nodes:
            cards.append(stack.enter_context(mounted_card(directory / f"card-{node.node_id}")))
            node.settings["data.dir"] = str(cards[-1].mount / "data")
            node.tables = sensors.mirror_table(centre)
            node.program = Path(baseline) if baseline else None
            node.seeds = node.seeds if nodes > 1 else []
        stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        stack.enter_context(cluster).create_topic(sensors.TOPIC, 3, nodes)
        rows, sent = [], 0
        for title, qos, retain, timing in LOADS:
            for card in cards:
                card.slow_down(timing)
            with sensors.Sensors([node.mqtt_port for node in cluster.nodes], qos, retain) as load:
                time.sleep(2)
                before = [(card, card.flushes(), card.written_bytes()) for card in cards]
                load.latencies.clear()
                time.sleep(seconds)
                flushes = max(card.flushes() - count for card, count, _ in before)
                written = max(card.written_bytes() - count for card, _, count in before)
            sent += load.sent
            p99 = statistics.quantiles(load.latencies, n=100)[-1] if qos else math.nan
            figures = (flushes / seconds, written / seconds * 86_400 / 1e9, p99 * 1000)
            name = f"{title}{', baseline' if baseline else ''}"
            rows.append([name, str(nodes), *map(report.number, figures)])
        wait_until(lambda: sensors.mirrored(centre) == sent, f"{sent} readings at the centre")
        return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, required=True, help="a directory on a fast disk")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--seconds", type=float, default=60, help="of each load")
    options = parser.parse_args()
    # Unwinds like Ctrl-C, so that the cards are unmounted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tempfile.tempdir = str(options.work.resolve())
    rows = []
    for nodes in options.nodes:
        for baseline in dict.fromkeys([None, os.environ.get("BASELINE")]):
            rows += measure(nodes, baseline, options.seconds)
    print(report.table(["Load", "Nodes", "Flushes/s", "GB a day", "p99, ms"], rows))


if __name__ == "__main__":
    main()
