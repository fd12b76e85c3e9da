"""The Prometheus text format of /metrics."""

import re
from typing import NamedTuple

SAMPLE = re.compile(r"([\w:]+)(?:\{(.*)\})? (\S+)")
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
ESCAPE = re.compile(r"\\(.)")


class Sample(NamedTuple):
    """One line of a scrape."""

    name: str
    labels: dict[str, str]
    value: float


class Metrics:
    """One scrape: its samples, and the type of each metric family."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.samples: list[Sample] = []
        self.types: dict[str, str] = {}
        for line in text.split("\n"):
            if line.startswith("# TYPE "):
                name, kind = line.split()[2:]
                self.types[name] = kind
            elif line and not line.startswith("#"):
                self.samples.append(_parse_sample(line))

    def total(self, name: str, /, **labels: str) -> float:
        """The sum of the samples with these labels. No such sample is a KeyError, not 0."""
        values = [
            sample.value
            for sample in self.samples
            if sample.name == name and labels.items() <= sample.labels.items()
        ]
        if not values:
            raise KeyError(f"no sample of {name} with the labels {labels}")
        return sum(values)


def _parse_sample(line: str) -> Sample:
    match = SAMPLE.fullmatch(line)
    if match is None:
        raise ValueError(f"not a Prometheus sample: {line!r}")
    labels = {
        name: ESCAPE.sub(lambda escape: "\n" if escape[1] == "n" else escape[1], text)
        for name, text in LABEL.findall(match[2] or "")
    }
    return Sample(match[1], labels, float(match[3]))
