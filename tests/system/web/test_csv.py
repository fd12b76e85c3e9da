"""CSV from `sluice consume` and from the page."""

import csv
import http.client
import io
import json
import time

import pytest
from confluent_kafka import Producer

from support.kafka import Connection, Record, batch
from support.page import get, request
from support.producers import produce


def rows_of(text):
    return list(csv.DictReader(io.StringIO(text, newline="")))


def export(broker, flags, **parameters):
    """The rows of the topic `t`, which must be the same from both."""
    rows = rows_of(broker.cli("consume", "t", "--output", "csv", *flags).stdout)
    body = get(broker, "/ui/records.csv", topic="t", **parameters).body
    assert body[0] == "\ufeff" and rows_of(body[1:]) == rows
    return rows


@pytest.mark.default
def test_one_key_between_two_times_with_an_empty_partition(broker):
    broker.cli("topic", "create", "t", "-p", "3")
    start = int(time.time() * 1000) - 100_000
    readings = [
        ("a", -1, '{"early":1}'),
        ("a", 0, '{"celsius":-1.50,"note":"=1+1"}'),
        ("ab", 1, '{"other":1}'),
        ("a", 10, '{"late":1}'),
        ("a", 9, '{"motor":{"rpm":9007199254740993},"note":"5 °C, \\"dry\\"\\nok"}'),
    ]
    records = [Record(key.encode(), text.encode(), start + ms) for key, ms, text in readings]
    with Connection(broker.bootstrap) as connection:
        connection.produce("t", 1, batch(records))
    flags = ["--key", "a", "-o", f"@{start}:@{start + 10}"]
    rows = export(broker, flags, key="a", start=start, end=start + 10)
    assert [dict(list(row.items())[5:]) for row in rows] == [
        {"celsius": "-1.50", "note": "'=1+1", "motor.rpm": ""},
        {"celsius": "", "note": '5 °C, "dry"\nok', "motor.rpm": "9007199254740993"},
    ]
    assert broker.cli("consume", "t", "-o", "1:4", "-k", "a", "-f", "%o").stdout == "13"
    assert broker.cli("consume", "t", "-o", "3:99", "-f", "%o").stdout == "34"
    assert len(rows_of(broker.cli("consume", "t", "-n", "2", "--output", "csv").stdout)) == 2
    for query, status in [("t&start=9&end=1", 400), ("t&end=x", 400), ("missing", 404)]:
        assert request(broker.admin_port, f"/ui/records.csv?topic={query}").status == status


def test_many_steps_a_large_value_a_late_column_and_transactions(broker):
    broker.cli("topic", "create", "t", "-p", "40")
    for partition in (0, 39):
        produce(broker, "t", [json.dumps({"n": number}) for number in range(4500)], partition)
    produce(broker, "t", [json.dumps({"last": "x" * 100_000})], 39)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "x"})
    producer.init_transactions()
    for end in (producer.abort_transaction, producer.flush):
        producer.begin_transaction()
        producer.produce("t", b'{"n":-1}', partition=0)
        producer.flush()
        end()
    rows = export(broker, [])
    assert [row["n"] for row in rows[:-1]] == [str(number) for number in range(4500)] * 2
    assert len(rows[-1]["last"]) == 100_000


def test_a_slow_download_is_complete_and_one_that_loses_records_fails(broker):
    def begin():
        connection = http.client.HTTPConnection("127.0.0.1", broker.admin_port, timeout=60)
        connection.request("GET", "/ui/records.csv?topic=t")
        return connection.getresponse()

    broker.cli("topic", "create", "t")
    for _ in range(150):
        produce(broker, "t", ["x" * 10_000] * 10)
    slow, cut = begin(), begin()
    assert begin().status == 503
    time.sleep(22)
    assert len(slow.read().splitlines()) == 1501
    broker.cli("topic", "trim", "t", "--offset", "end")
    with pytest.raises(http.client.IncompleteRead):
        cut.read()
