"""The Markdown tables of the card benchmark, and its targets."""

import math
import operator
from collections.abc import Iterable, Iterator, Sequence

from cells import HEADLINE, PEERS, SHARD_COUNTS, Results

TITLES = {
    "once": "Limit: bare writer, each batch once",
    "twice": "Limit: bare writer, each batch twice",
    "auto": "Sluice",
    "auto short": "Sluice, short windows",
    "json": "Sluice, JSON telemetry",
    "mqtt": "Sluice, MQTT",
    "cluster": "Sluice, three nodes",
    "mqtt cluster": "Sluice, three nodes, MQTT",
    "twice pauses": "Card with pauses: bare writer, each batch twice",
    "pauses": "Card with pauses: Sluice",
    "kafka": "Apache Kafka, `flush.messages=1`",
    "nats": "NATS JetStream, `sync_interval: always`",
}
WEAR_TITLES = {
    "wear": TITLES["auto"],
    "wear json": TITLES["json"],
    "wear mqtt": TITLES["mqtt"],
    **{peer: TITLES[peer] for peer in PEERS},
}
PACED_TITLES = {
    "tail": "Sluice at half its top rate, with compaction",
    "paced pauses": "Card with pauses: Sluice at half its top rate",
    "paced": "Sluice at 3/4 of Kafka's top rate",
    "kafka paced": "Kafka with flush at the same rate",
}
FAST_TITLES = {"fast": "Sluice", "fast baseline": "The baseline binary"}
THROTTLE_TITLES = {"throttle auto": "Sluice", "throttle 5": "Sluice, fixed interval of 5 ms"}
VERSUS_TITLES = {"versus": "Sluice", "versus baseline": "The baseline binary"}
VERSUS_COLUMNS = {
    "random": "Random, records/s",
    "json": "JSON, records/s",
    "throttle": "Throttle / fixed 5 ms",
    "p99.9": "p99.9 at half the rate, ms",
}
HEADLINE_SERIES = ("auto", *PEERS)
COMPARISONS = {"≥": operator.ge, "≤": operator.le}
# The share of the offered rate that counts as sustaining it.
SUSTAINED = 0.9


def figure(results: Results, series: str, name: str, producers: int = HEADLINE) -> float:
    """NaN if it was not measured, and so is every ratio with it."""
    return results.get(series, {}).get(producers, {}).get(name, math.nan)


def number(value: float) -> str:
    """Three significant digits."""
    if math.isnan(value):
        return ""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Without the rows that have no figure; empty if none is left."""
    lines = [f"| {' | '.join(row)} |" for row in rows if any(row[1:])]
    head = [f"| {' | '.join(header)} |", "|" + "---|" * len(header)]
    return "\n".join(head + lines) if lines else ""


def fixed_series(results: Results) -> list[str]:
    names = (name for name in results if name.startswith("fixed "))
    return sorted(names, key=lambda name: int(name.split()[1]))


def producer_counts(results: Results) -> list[int]:
    return sorted(
        {count for name in [*TITLES, *fixed_series(results)] for count in results.get(name, {})}
    )


def ratio(one: float, other: float) -> float:
    return one / other if other else math.nan


def targets(results: Results) -> Iterator[tuple[str, float, str, float]]:
    """What is compared, the measured ratio, and the bound that it should keep."""

    def between(one: str, other: str, name: str, producers: int = HEADLINE) -> float:
        return ratio(figure(results, one, name, producers), figure(results, other, name, producers))

    for count in sorted(results.get("auto", {})):
        rates = [
            results[name][count]["rate"] for name in fixed_series(results) if count in results[name]
        ]
        measured = ratio(figure(results, "auto short", "rate", count), max(rates, default=math.nan))
        yield f"Default / best fixed interval, producers: {count:,}", measured, "≥", 0.9
    yield "Default / limit for writing twice", between("auto", "twice", "rate"), "≥", 0.8
    yield "The same with JSON", between("json", "twice", "rate"), "≥", 1
    yield "The same on the card with pauses", between("pauses", "twice pauses", "rate"), "≥", 0.85
    measured = figure(results, "throttle", "worst")
    yield "Throttle: default / fixed 5 ms, worst round", measured, "≥", 0.95
    measured = ratio(figure(results, "auto", "p99", 2000), figure(results, "auto", "p50", 2000))
    yield "2,000 producers, p99 / p50", measured, "≤", 4
    yield "Default / Kafka with flush", between("auto", "kafka", "rate"), "≥", 200
    measured = ratio(figure(results, "tail", "p99.9"), figure(results, "flush", "p50", 1))
    yield "p99.9 at half the top rate, with compaction / one flush", measured, "≤", 5
    measured = ratio(figure(results, "paced", "p99.9"), figure(results, "flush", "p50", 1))
    yield "p99.9 at a rate that Kafka sustains / one flush", measured, "≤", 2.2
    kept = ratio(figure(results, "kafka paced", "rate"), figure(results, "kafka paced", "offered"))
    measured = between("kafka paced", "paced", "p99.9") if kept >= SUSTAINED else math.nan
    yield "Kafka's p99.9 / Sluice's, at a rate that Kafka sustains", measured, "≥", 34
    yield "Three nodes / one node", between("cluster", "auto", "rate"), "≥", 0.7
    yield "Three nodes / one node, MQTT", between("mqtt cluster", "mqtt", "rate"), "≥", 0.9
    yield (
        "Fast disk, a lone producer's p50 / baseline",
        between("fast", "fast baseline", "p50", 1),
        "≤",
        1,
    )
    yield (
        "Fast disk, bulk throughput / baseline",
        between("fast", "fast baseline", "MB/s", 1),
        "≥",
        1,
    )
    for count, bound in ((16, 1.2), (64, 2)):
        measured = between(f"shards {count}", "shards 1", "cpu", 64)
        yield f"CPU per record, {count} shards / one shard", measured, "≤", bound


def target_rows(results: Results) -> Iterator[list[str]]:
    for what, measured, comparison, bound in targets(results):
        verdict = "met" if COMPARISONS[comparison](measured, bound) else "missed"
        verdict = "not measured" if math.isnan(measured) else verdict
        yield [what, f"{comparison} {bound:g}", number(measured), verdict]


def with_range(results: Results, series: str, name: str, producers: int) -> str:
    value, low, high = (
        number(figure(results, series, name + end, producers)) for end in ("", " min", " max")
    )
    return f"{value} ({low}–{high})" if low != high else value


def by_producers(results: Results, corner: str, *names: str) -> str:
    titles = list(TITLES.items())
    titles[4:4] = [
        (name, f"Sluice, fixed interval of {name.split()[1]} ms") for name in fixed_series(results)
    ]
    counts = producer_counts(results)

    def cell(series: str, count: int) -> str:
        if len(names) == 1:
            return with_range(results, series, names[0], count)
        texts = [number(figure(results, series, name, count)) for name in names]
        return " / ".join(texts) if all(texts) else ""

    header = [f"{corner}, by producers", *(f"{count:,}" for count in counts)]
    return table(header, ([title, *(cell(name, n) for n in counts)] for name, title in titles))


def by_series(
    results: Results,
    corner: str,
    titles: dict[str, str],
    columns: dict[str, str],
    producers: int = HEADLINE,
) -> str:
    """A row for each series and a column for each figure, with its range if it has one."""

    def cell(series: str, name: str) -> str:
        return with_range(results, series, name, producers)

    rows = ([title, *(cell(series, name) for name in columns)] for series, title in titles.items())
    return table([corner, *columns.values()], rows)


def tables(results: Results, is_brief: bool = False) -> str:
    """Brief tables omit the targets, and short windows that are compared with nothing."""
    if is_brief and not fixed_series(results):
        results = {series: one for series, one in results.items() if series != "auto short"}
    verdicts = () if is_brief else target_rows(results)
    flush = number(figure(results, "flush", "p50", 1))
    wear = {"written": "Device bytes per payload byte"}
    paced = {"offered": "Offered/s", "rate": "Records/s", "samples": "Samples"}
    paced |= {name: f"{name}, ms" for name in ("p50", "p99", "p99.9")}
    fast = {"p50": "A lone producer's p50, ms", "MB/s": "Bulk, MB/s"}
    shards = {f"shards {count}": str(count) for count in SHARD_COUNTS}
    parts = [
        flush and f"One flush, a durable 4 KiB write by the bare writer, took {flush} ms.",
        by_producers(results, "Records/s", "rate"),
        by_producers(results, "Latency p50 / p99 in ms", "p50", "p99"),
        by_series(results, f"{HEADLINE} producers", WEAR_TITLES, wear),
        by_series(results, "At a fixed rate", PACED_TITLES, paced),
        by_series(results, "blkio throttle", THROTTLE_TITLES, {"rate": "Records/s"}),
        by_series(results, "Five alternating rounds", VERSUS_TITLES, VERSUS_COLUMNS),
        by_series(results, "Fast disk", FAST_TITLES, fast, 1),
        by_series(results, "Shards", shards, {"cpu": "CPU, µs/record", "rate": "Records/s"}, 64),
        table(["Ratio", "Target", "Measured", "Result"], verdicts),
    ]
    return "\n\n".join(filter(None, parts))
