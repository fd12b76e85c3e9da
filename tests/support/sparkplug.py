"""Sparkplug B messages from PySparkplug, which encodes them with Google's Protobuf."""

import json
import time
from collections.abc import Mapping
from typing import Any

from pysparkplug import DataType, Metric, NBirth, NData

from .kafka import Record


def birth(names: Mapping[int, str]) -> bytes:
    """A birth that declares a metric of type Int16 for each alias."""
    metrics = [Metric(1, name, DataType.INT16, value=0, alias=one) for one, name in names.items()]
    return bytes(NBirth(1, 0, tuple(metrics)).encode(include_dtypes=True))


def data(alias: int, value: int) -> bytes:
    """A reading with neither name nor type."""
    return bytes(NData(2, 1, (Metric(2, None, DataType.INT16, value=value, alias=alias),)).encode())


def message(path: str, payload: bytes) -> Record:
    """A record for the topic `spBv1.0/plant/PATH`."""
    return Record(f"spBv1.0/plant/{path}".encode(), payload, int(time.time() * 1000))


def readings(records: list[Record]) -> list[tuple[Any, Any]]:
    """The name and the value of each reading in the output of the transform."""
    payloads = [json.loads(record.value or b"") for record in records]
    metrics = [one["metrics"][0] for one in payloads if one["type"].endswith("DATA")]
    return [(metric.get("name"), metric["value"]) for metric in metrics]
