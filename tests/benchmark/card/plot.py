"""The README's plot: records per second by number of producers, on logarithmic axes."""

import math

from cells import Results
from report import number

WIDTH, HEIGHT = 820, 420
LEFT, RIGHT, TOP, BOTTOM = 80, 570, 80, 360
LABEL_HEIGHT = 18
GREY = "#57606a"
# The series, its label, its colour and its dashes.
LINES = [
    ("twice", "Limit: bare writer, two copies", GREY, "5 4"),
    ("auto", "Sluice", "#0969da", "none"),
    ("kafka", "Apache Kafka, flush.messages=1", "#bc4c00", "none"),
    ("nats", "NATS JetStream, sync always", "#1a7f37", "none"),
]


def text(
    x: float, y: float, content: str, anchor: str = "start", colour: str = GREY, size: int = 13
) -> str:
    place = f'x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"'
    return f'<text {place} fill="{colour}" font-size="{size}">{content}</text>'


def svg(results: Results) -> str:
    rates = {
        series: {
            n: one["rate"] for n, one in sorted(results.get(series, {}).items()) if one["rate"]
        }
        for series, *_ in LINES
    }
    counts = sorted({count for points in rates.values() for count in points}) or [1]
    values = [rate for points in rates.values() for rate in points.values()] or [1]
    low, high = math.floor(math.log10(min(values))), math.floor(math.log10(max(values))) + 1

    def x(count: int) -> float:
        share = math.log(count / counts[0]) / (math.log(counts[-1] / counts[0]) or 1)
        return LEFT + 20 + share * (RIGHT - LEFT - 40)

    def y(rate: float) -> float:
        return BOTTOM - (math.log10(rate) - low) / (high - low) * (BOTTOM - TOP)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" '
        f'viewBox="0 0 {WIDTH} {HEIGHT}" font-family="Helvetica, Arial, sans-serif">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#ffffff"/>',
        text(20, 30, "Records per second on an emulated SD card", colour="#1f2328", size=18),
        text(20, 52, "200 B records, each flushed before its acknowledgement. Logarithmic axes."),
        text(
            (LEFT + RIGHT) / 2, BOTTOM + 44, "Producers, with one record in flight each", "middle"
        ),
        *(text(x(count), BOTTOM + 20, f"{count:,}", "middle") for count in counts),
    ]
    for rate in (10**power for power in range(low, high + 1)):
        parts.append(f'<path d="M{LEFT} {y(rate):.0f}H{RIGHT}" stroke="#d8dee4"/>')
        parts.append(text(LEFT - 8, y(rate) + 4, number(rate), "end"))
    labels = []
    for series, label, colour, dashes in LINES:
        points = [(x(count), y(rate)) for count, rate in rates[series].items()]
        if not points:
            continue
        path = " ".join(f"{across:.1f},{down:.1f}" for across, down in points)
        stroke = f'stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dashes}"'
        parts.append(f'<polyline points="{path}" fill="none" {stroke}/>')
        parts += [f'<circle cx="{a:.1f}" cy="{d:.1f}" r="3.5" fill="{colour}"/>' for a, d in points]
        labels.append((points[-1][1] + 4, label, colour))
        if series != "twice":
            # Kafka's and NATS's lines are close: the higher one has its figure above it.
            rival = rates["nats" if series == "kafka" else "kafka"]
            for count, rate in list(rates[series].items())[1:]:
                is_above = series != "auto" and rate > rival.get(count, 0)
                parts.append(
                    text(
                        x(count), y(rate) + (-9 if is_above else 19), number(rate), "middle", colour
                    )
                )
    free = 0.0
    for wanted, label, colour in sorted(labels):
        parts.append(text(RIGHT + 8, max(wanted, free), label, colour=colour))
        free = max(wanted, free) + LABEL_HEIGHT
    return "\n".join([*parts, "</svg>\n"])
