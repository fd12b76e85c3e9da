"""What crashes or exhausts a parser costs one request, and holds up no other topic."""

import contextlib
import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import wait_until
from support.kafka import Connection
from support.registry import avro, batch_of

INVALID_RECORD = 87
CRASH = """package google.protobuf; option java_package = 1;
message FileOptions { optional int32 java_package = 1; }"""
# Backtracking takes exponential time on the value.
SLOW_PATTERN, SLOW_VALUE = {"pattern": r"^(?=a)(a|aa)+\1$"}, b'"' + b"a" * 80 + b'!"'


def validated(broker, topic, schema):
    broker.registry.register(topic, {"schemaType": "JSON", "schema": json.dumps(schema)})
    broker.cli("topic", "create", topic, "-c", f"sluice.value.schema.subject={topic}")


def refusal(broker, topic, *values):
    with Connection(broker.bootstrap) as kafka:
        response = kafka.try_produce(topic, 0, batch_of(*values))
    assert response.error_code == INVALID_RECORD, response
    return response.record_errors[0].batch_index, response.error_message


def children(broker):
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_text().rsplit(")")[-1].split()[1]) == broker.process.pid:
                found.append(int(stat.parent.name))
    return found


@pytest.mark.default
def test_a_crash_or_too_much_memory_fails_one_request(broker):
    body = {"schemaType": "PROTOBUF", "schema": CRASH}
    status, error = broker.registry.send("POST", "/subjects/s/versions", body)
    assert status == 422 and "crashes the parser" in error["message"]
    validated(broker, "t", {"type": "array"})

    def objects(count):
        return b"[" + b'{"":0},' * count + b"0]"

    # The second value is too large only for the fast lane.
    index, reason = refusal(broker, "t", b"[]", objects(15_000), objects(100_000), b"7")
    assert index == 2 and "bytes of memory" in reason
    assert refusal(broker, "t", *[b"[]"] * 3000, b"7", b"8")[0] == 3000
    wait_until(lambda: "schema parser" in broker.status_text(), "the verdict")


@pytest.mark.timed
def test_a_record_that_takes_for_ever_holds_up_no_other_topic(broker):
    validated(broker, "slow", SLOW_PATTERN)
    validated(broker, "fast", {"type": "number"})
    waits = []
    with ThreadPoolExecutor() as pool, Connection(broker.bootstrap) as kafka:
        slow = pool.submit(refusal, broker, "slow", b'"aa"', SLOW_VALUE)
        while not slow.done():
            start = time.monotonic()
            kafka.produce("fast", 0, batch_of(b"21"))
            time.sleep(0.02)
            waits.append(time.monotonic() - start)
        kafka.produce("slow", 0, batch_of(b'"aa"'))
    assert slow.result()[0] == 1 and "of CPU time" in slow.result()[1]
    assert max(waits) < sum(waits) / 3


def test_parsers_start_on_demand_hold_no_socket_and_are_replaced(broker):
    assert not children(broker)
    with Connection(broker.bootstrap) as kafka:
        validated(broker, "t", {"type": "number"})
        kafka.produce("t", 0, batch_of(b"1"))
        assert len(children(broker)) == 2
        for child in children(broker):
            assert len(list(Path(f"/proc/{child}/fd").iterdir())) == 4
            os.kill(child, signal.SIGKILL)
        kafka.produce("t", 0, batch_of(b"2"))
        [stopped] = [one for one in children(broker) if Path(f"/proc/{one}/exe").exists()]
        os.kill(stopped, signal.SIGSTOP)
        kafka.produce("t", 0, batch_of(b"3"))
    broker.registry.register("a", avro("a"))
    wait_until(lambda: not children(broker), "idle parsers to end")
    broker.registry.register("b", avro("b"))
    [child] = children(broker)
    broker.kill()
    wait_until(lambda: not Path(f"/proc/{child}/exe").exists(), "the parser to end")


def test_the_largest_schemas_fit_the_parsers_memory(broker):
    def texts(count):
        names = [f"f{number}" for number in range(count)]
        properties = {name: {"type": "number"} for name in names}
        fields = "".join(f"int32 {name} = {number};" for number, name in enumerate(names, 1))
        yield "JSON", json.dumps({"properties": properties, "additionalProperties": False})
        yield "PROTOBUF", f'syntax = "proto3"; message M {{ {fields} }}'
        yield "AVRO", avro(*names[: count - 1150])["schema"]

    for kind, text in [*texts(3950), *texts(3951)]:
        broker.registry.register(kind, {"schemaType": kind, "schema": text})
