"""Pairs of Avro schemas, of which one is the other after a few changes."""

import copy
import itertools
import random
from collections.abc import Iterator
from typing import Any

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
LOGICAL = [
    {"type": "int", "logicalType": "date"},
    {"type": "long", "logicalType": "timestamp-millis"},
    {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2},
]


def generate(generator: random.Random, names: Iterator[str], depth: int, outer: list[str]) -> Any:
    """A type that may name the records around it."""
    kind = generator.choice(["primitive", "enum", "fixed"] + depth * ["record", "union", "array"])
    if kind == "primitive":
        return copy.copy(generator.choice(PRIMITIVES + LOGICAL + outer))
    if kind == "enum":
        return {"type": kind, "name": next(names), "symbols": generator.sample("ABCD", 3)}
    if kind == "fixed":
        return {"type": kind, "name": next(names), "size": generator.choice([2, 4])}
    if kind == "record":
        name = next(names)
        types = [generate(generator, names, depth - 1, [*outer, name]) for _ in range(3)]
        fields = [{"name": field, "type": one} for field, one in zip("abc", types, strict=True)]
        return {"type": kind, "name": name, "fields": fields}
    inner = generate(generator, names, depth - 1, outer)
    if kind == "union":
        return [*generator.sample(PRIMITIVES, 2), inner]
    return generator.choice([{"type": "array", "items": inner}, {"type": "map", "values": inner}])


def change_record(generator: random.Random, record: dict[str, Any]) -> None:
    """Adds, removes, renames or changes a field."""
    fields = record["fields"]
    field = generator.choice(fields) if fields else None
    step = generator.randrange(8)
    if field is None or step == 0:
        default = generator.choice([{}, {"default": 0}])
        fields.append({"name": f"n{generator.randrange(99)}", "type": "int", **default})
    elif step == 1:
        fields.remove(field)
    elif step == 2:
        field["aliases"] = generator.choice([[field["name"]], []])
        field["name"] += "x"
    else:
        field["type"] = change(generator, field["type"])
        field.pop("default", None)


def change(generator: random.Random, schema: Any) -> Any:
    """The schema with one change somewhere inside."""
    if isinstance(schema, list):
        index = generator.randrange(len(schema))
        replacement = generator.choice([[], [change(generator, schema[index])]])
        return schema[:index] + replacement + schema[index + 1 :] or schema[index]
    if isinstance(schema, str) or "logicalType" in schema:
        return generator.choice([*PRIMITIVES[2:], [schema], ["null", schema]])
    if "name" in schema and generator.random() < 0.15:
        schema["aliases"] = generator.choice([[schema["name"]], []])
        schema["name"] = generator.choice(["other.", "x"]) + schema["name"]
    elif schema["type"] == "record":
        change_record(generator, schema)
    elif schema["type"] == "enum":
        schema["symbols"] = generator.sample("ABCD", generator.choice([2, 4]))
        schema.pop("default", None)
        schema |= generator.choice([{}, {"default": schema["symbols"][0]}])
    elif schema["type"] == "fixed":
        schema["size"] = generator.choice([2, 4])
    else:
        member = "items" if "items" in schema else "values"
        schema[member] = change(generator, schema[member])
    return schema


def pair(generator: random.Random) -> list[Any]:
    """A reader's schema and a writer's. Either may be invalid."""
    first = generate(generator, (f"T{number}" for number in itertools.count()), 3, [])
    second = copy.deepcopy(first)
    for _ in range(generator.choice([1, 1, 2])):
        second = change(generator, second)
    return generator.sample([first, second], 2)
