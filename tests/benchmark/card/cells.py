"""The cells of the card benchmark. Each yields its measurements as soon as it has them."""

import math
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from disk import (
    BLOCK_BYTES,
    UNLIMITED,
    Pauses,
    Timing,
    bare_file,
    durable_write_seconds,
    mounted_card,
    throttled,
    write_durably,
)
from systems import PARTITIONS, PAYLOAD_BYTES, TOPIC, Figures, System, broker, kafka, nats

# A record batch with one payload of 200 B.
BATCH_BYTES = 270
# The number of producers at which systems are compared.
HEADLINE = 200
# More than the journal's ring at 130 MB of memory.
FILL_MEGABYTES = 40
# As many records as fill the append buffers at 130 MB: write-back cannot defer more.
DEFERRED_RECORDS = (16 << 20) // BATCH_BYTES
SHARD_COUNTS = (1, 16, 64)
PEERS = ("kafka", "nats")
# The second model of the card. At its top rate, the pauses take about a seventh of the time.
PAUSES = Pauses(every_bytes=16 << 20, shortest_ms=100, longest_ms=500)
# Writes and bytes per second of the blkio throttle.
THROTTLE = (200, 10_000_000)
# For latency at a fixed rate, which the flush budget would set otherwise.
NO_BUDGET = {"storage.flash": "off"}
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": 1 << 20}
KEYS = 100

# The name of a series, its number of producers, and what was measured.
Measurements = Iterator[tuple[str, int, Figures]]
Results = dict[str, dict[int, Figures]]


@dataclass
class Plan:
    """What the command line chose, and the results so far."""

    timing: Timing
    producers: list[int]
    intervals: list[int]
    scale: float
    results: Results


def closed_loop(
    name: str, system: System, plan: Plan, counts: list[int], **flags: float
) -> Measurements:
    system.slow_down(plan.timing)
    for count in counts:
        seconds = 6 if count >= HEADLINE else 2
        if name in PEERS:
            # Their queues can be longer than the window, and NATS acknowledges in bursts.
            figures = system.load(count, seconds * plan.scale)
            figures["rate"] = figures["records"] / figures["elapsed"]
        else:
            figures = system.load(count, seconds * plan.scale, warm_up=0.5, **flags)
        yield name, count, figures


def sustained(system: System, plan: Plan, count: int, seconds: float, sent: float = 0) -> Figures:
    """A window that pays for write-back. `sent` records have already gone to the slow card."""
    missing = DEFERRED_RECORDS * min(plan.scale, 1) - sent
    if missing > 0:
        system.load(count, 20, requests=math.ceil(missing / count))
    return system.load(count, seconds * plan.scale, warm_up=1)


def limit(plan: Plan) -> Measurements:
    """One durable write for a record of each producer, and the second copy in 4 MiB writes."""
    with (
        tempfile.TemporaryDirectory() as name,
        mounted_card(Path(name)) as card,
        bare_file(card, plan.timing) as file,
    ):
        yield "flush", 1, {"p50": durable_write_seconds(file, BLOCK_BYTES, 0.5) * 1000}
        byte_seconds = durable_write_seconds(file, 4 << 20, 1) / (4 << 20)
        for count in plan.producers:
            commit = durable_write_seconds(file, count * BATCH_BYTES, 0.5)
            yield "once", count, {"rate": count / commit}
            yield "twice", count, {"rate": count / (commit + count * BATCH_BYTES * byte_seconds)}


def auto(plan: Plan) -> Measurements:
    """The short windows are for the comparison with fixed intervals, which have the same."""
    with broker() as system:
        system.fill(FILL_MEGABYTES)
        filled = system.acknowledged
        for name, count, figures in closed_loop("auto short", system, plan, plan.producers):
            yield name, count, figures
            if count < HEADLINE:
                yield "auto", count, figures
        for count in (count for count in plan.producers if count >= HEADLINE):
            seconds, sent = 30 if count == HEADLINE else 12, system.acknowledged - filled
            yield "auto", count, sustained(system, plan, count, seconds, sent)


def fixed(plan: Plan) -> Measurements:
    for interval in plan.intervals:
        with broker({"storage.commit.interval.ms": interval}) as system:
            system.fill(FILL_MEGABYTES)
            yield from closed_loop(f"fixed {interval}", system, plan, plan.producers)


def pauses(plan: Plan) -> Measurements:
    """The card that collects garbage: the bare writer, the top rate, and half of it."""
    with (
        tempfile.TemporaryDirectory() as name,
        mounted_card(Path(name)) as card,
        bare_file(card, plan.timing) as file,
    ):
        card.set_pauses(PAUSES)
        yield "twice pauses", HEADLINE, {"rate": bare_rate(file, 8 * plan.scale)}
    with broker() as system:
        system.fill(FILL_MEGABYTES)
        system.slow_down(plan.timing, PAUSES)
        figures = sustained(system, plan, HEADLINE, 20)
        yield "pauses", HEADLINE, figures
        rate = figures["rate"] / 2
        figures = system.load(HEADLINE, 15 * plan.scale, rate=rate, warm_up=1)
        yield "paced pauses", HEADLINE, figures | {"offered": rate}


def bare_rate(file: int, seconds: float) -> float:
    """Records/s when each is written twice. It is a mean, since a median would hide the pauses."""
    commit_bytes, copy_bytes = HEADLINE * BATCH_BYTES, 4 << 20
    commits = copy_bytes // commit_bytes
    started, records = time.perf_counter(), 0
    while time.perf_counter() - started < seconds:
        write_durably(file, commit_bytes, commits)
        write_durably(file, copy_bytes, 1)
        records += commits * HEADLINE
    return records / (time.perf_counter() - started)


def throttle(plan: Plan) -> Measurements:
    """A fast disk under a blkio throttle of 200 writes/s and 10 MB/s.

    `auto` and a fixed 5 ms take turns, in three rounds of 5 s each.
    """
    rates: dict[str, list[float]] = {"auto": [], "5": []}
    for _ in range(3):
        for interval, measured in rates.items():
            with broker({"storage.commit.interval.ms": interval}) as system:
                assert system.cluster and (process := system.cluster.nodes[0].process)
                system.fill(FILL_MEGABYTES)
                with throttled(system.cards[0], process.pid, *THROTTLE):
                    measured.append(system.load(HEADLINE, 5 * plan.scale, warm_up=2)["rate"])
    for interval, measured in rates.items():
        yield f"throttle {interval}", HEADLINE, spread("rate", measured)
    ratios = [one / other for one, other in zip(*rates.values(), strict=True)]
    yield "throttle", HEADLINE, {"worst": min(ratios)}


def baseline(plan: Plan) -> Measurements:
    """This binary and BASELINE take turns, in five rounds of short windows.

    The loads are random bytes, JSON, the throttle and compaction.
    """
    if "BASELINE" not in os.environ:
        return
    rounds: dict[str, list[Figures]] = {"versus": [], "versus baseline": []}
    for _ in range(5):
        with broker({"storage.commit.interval.ms": 5}) as system:
            prime(system)
            fixed_rate = throttled_rate(system, plan)
        for name, measured in rounds.items():
            measured.append(figures := short_round(plan, is_baseline=name != "versus"))
            figures["throttle"] /= fixed_rate
            print(name, figures, file=sys.stderr)
    for name, measured in rounds.items():
        spreads = (spread(figure, [one[figure] for one in measured]) for figure in measured[0])
        yield name, HEADLINE, {key: value for one in spreads for key, value in one.items()}


def prime(system: System) -> None:
    """Write-back then starts within the first second of a load."""
    system.fill(FILL_MEGABYTES)
    system.load(HEADLINE, 20, requests=100)


def throttled_rate(system: System, plan: Plan) -> float:
    assert system.cluster and (process := system.cluster.nodes[0].process)
    with throttled(system.cards[0], process.pid, *THROTTLE):
        return system.load(HEADLINE, 4 * plan.scale, warm_up=0.5)["rate"]


def short_round(plan: Plan, is_baseline: bool) -> Figures:
    with broker(NO_BUDGET, configs=COMPACTED, is_baseline=is_baseline) as compacting:
        assert compacting.cluster
        node, compacts_at = compacting.cluster.nodes[0], time.monotonic() + 15
        compacting.fill(PARTITIONS * 3 // 2, keys=KEYS)
        # Its first compaction becomes due meanwhile.
        node.pause()
        with broker(is_baseline=is_baseline) as system:
            prime(system)
            figures = {"throttle": throttled_rate(system, plan)}
            system.slow_down(plan.timing)
            for name in ("random", "json"):
                load = system.load(HEADLINE, 6 * plan.scale, warm_up=0.3, json=name == "json")
                figures[name] = load["rate"]
            system.slow_down(UNLIMITED)
        time.sleep(max(0, compacts_at - time.monotonic()))
        compacting.slow_down(plan.timing)
        node.resume()
        load = compacting.load(HEADLINE, 5, rate=figures["random"] / 2, warm_up=1, keys=KEYS)
        if " compacted" not in node.log():
            raise RuntimeError("no compaction finished during the measurement")
        return figures | {"p99.9": load["p99.9"]}


def spread(name: str, values: list[float]) -> Figures:
    return {name: statistics.median(values), f"{name} min": min(values), f"{name} max": max(values)}


def telemetry(plan: Plan) -> Measurements:
    with broker() as system:
        system.fill(FILL_MEGABYTES)
        system.load(HEADLINE, 20, requests=100, json=1)
        system.slow_down(plan.timing)
        yield "json", HEADLINE, system.load(HEADLINE, 20 * plan.scale, warm_up=1, json=1)


def mqtt(plan: Plan) -> Measurements:
    for name, nodes in (("mqtt", 1), ("mqtt cluster", 3)):
        with broker({"mqtt.rules": f"# -> {TOPIC}"}, nodes=nodes, protocol="mqtt") as system:
            system.fill(FILL_MEGABYTES)
            yield from closed_loop(name, system, plan, [1, HEADLINE])


def cluster(plan: Plan) -> Measurements:
    with broker(nodes=3) as system:
        system.fill(FILL_MEGABYTES)
        yield from closed_loop("cluster", system, plan, [1])
        yield "cluster", HEADLINE, sustained(system, plan, HEADLINE, 18)


def wear(plan: Plan) -> Measurements:
    """From one clean stop to the next, so that deferred write-back is counted."""
    with broker({"mqtt.rules": f"# -> {TOPIC}"}) as system:
        assert system.cluster
        node, card = system.cluster.nodes[0], system.cards[0]
        system.fill(FILL_MEGABYTES)
        node.stop()
        for name in ("wear", "wear json", "wear mqtt"):
            if name == "wear mqtt":
                system.protocol, system.leaders = "mqtt", [f"{node.host}:{node.mqtt_port}"]
            system.cluster.start()
            card.slow_down(plan.timing)
            before = card.written_bytes()
            figures = system.load(HEADLINE, 60, requests=200, json=name == "wear json")
            card.set_timing(UNLIMITED)
            node.stop()
            card.sync()
            written = (card.written_bytes() - before) / (figures["records"] * PAYLOAD_BYTES)
            yield name, HEADLINE, {"written": written}
        system.cluster.start()


def open_loop(system: System, plan: Plan, rate: float, seconds: float) -> Figures:
    system.slow_down(plan.timing)
    return system.load(HEADLINE, seconds, rate=rate, warm_up=1) | {"offered": rate}


def top_rate(plan: Plan, series: str) -> float:
    if HEADLINE not in plan.results.get(series, {}):
        raise RuntimeError(f"this needs the cell {series} with {HEADLINE} producers")
    return plan.results[series][HEADLINE]["rate"]


def tail(plan: Plan) -> Measurements:
    """Half the top rate, to a compacted topic with a closed segment in each partition."""
    rate, keys = top_rate(plan, "auto") / 2, KEYS
    with broker(NO_BUDGET, configs=COMPACTED) as system:
        assert system.cluster
        node = system.cluster.nodes[0]
        system.fill(PARTITIONS * 3 // 2, keys=keys)
        system.slow_down(plan.timing)
        before = node.log().count(" compacted")
        # Not scaled: compaction first runs 15 s after the start.
        figures = system.load(HEADLINE, 24, rate=rate, warm_up=1, keys=keys)
        compactions = node.log().count(" compacted") - before
        if compactions == 0:
            raise RuntimeError("no compaction finished during the measurement")
        yield "tail", HEADLINE, figures | {"offered": rate, "compactions": compactions}


def kafka_with_flush(plan: Plan) -> Measurements:
    """Also Kafka and Sluice at three quarters of Kafka's top rate."""
    with kafka() as system:
        # For the JIT compiler, while the disk is still fast.
        system.load(HEADLINE, 10 * plan.scale)
        yield from closed_loop("kafka", system, plan, plan.producers)
        rate, seconds = top_rate(plan, "kafka") * 0.75, 12 * plan.scale
        yield "kafka paced", HEADLINE, open_loop(system, plan, rate, seconds)
    with broker(NO_BUDGET) as system:
        system.fill(FILL_MEGABYTES)
        yield "paced", HEADLINE, open_loop(system, plan, rate, seconds)


def jetstream(plan: Plan) -> Measurements:
    with nats() as system:
        system.load(PARTITIONS, 1)
        yield from closed_loop("nats", system, plan, plan.producers)


def fast(plan: Plan) -> Measurements:
    """This binary and the baseline take turns on the work directory's own disk."""
    binaries = {"fast": os.environ["SLUICE"]}
    if "BASELINE" in os.environ:
        binaries["fast baseline"] = os.environ["BASELINE"]
    rounds: dict[str, list[Figures]] = {name: [] for name in binaries}
    for _ in range(3):
        for name, binary in binaries.items():
            with (
                mock.patch.dict(os.environ, SLUICE=binary),
                broker(on_card=False, partitions=8) as system,
            ):
                lone = system.load(1, plan.scale, size=1024, warm_up=0.3)
                bulk = system.load(16, plan.scale, size=1024, batch=512, warm_up=0.3)
            rounds[name].append({"p50": lone["p50"], "MB/s": bulk["rate"] * 1024 / 1e6})
    for name, measured in rounds.items():
        figures: Figures = {}
        for figure in ("p50", "MB/s"):
            figures |= spread(figure, [one[figure] for one in measured])
        yield name, 1, figures


def shards(plan: Plan) -> Measurements:
    """The CPU for a 1 KiB record with 1, 16 and 64 shards, without a card."""
    for count in SHARD_COUNTS:
        with broker({"shards": count, "memory": "2G"}, on_card=False, partitions=64) as system:
            system.load(64, 1, size=1024, batch=128)
            before = system.cpu_seconds()
            figures = system.load(64, 3 * plan.scale, size=1024, batch=128)
            figures["cpu"] = (system.cpu_seconds() - before) / figures["records"] * 1e6
            yield f"shards {count}", 64, figures


CELLS: dict[str, Callable[[Plan], Measurements]] = {
    "limit": limit,
    "auto": auto,
    "fixed": fixed,
    "pauses": pauses,
    "throttle": throttle,
    "baseline": baseline,
    "json": telemetry,
    "wear": wear,
    "tail": tail,
    "cluster": cluster,
    "mqtt": mqtt,
    "kafka": kafka_with_flush,
    "nats": jetstream,
    "fast": fast,
    "shards": shards,
}
