"""Clients cannot write under the producer ids that carry a transform's progress."""

import struct

import pytest

from support.kafka import Connection, batch
from support.producers import produce, records_of
from support.transforms import deploy, read, read_until

FIRST_RESERVED_ID, INVALID_RECORD = 1 << 61, 87
PRODUCER_ID_POSITION = 43


def send(broker, topic, producer_id, sequence=0):
    with Connection(broker.bootstrap) as kafka:
        sent = batch(records_of(["client"]), producer=(producer_id, 0, sequence))
        return kafka.try_produce(topic, 0, sent)


@pytest.mark.default
def test_a_client_that_repeats_a_transforms_producer_id_makes_it_skip_nothing(broker):
    deploy(broker, "copy", "identity", "-i raw -o out")
    produce(broker, "raw", ["a"])
    read_until(broker, "out", "a")
    with Connection(broker.bootstrap) as kafka:
        stored = kafka.fetch("out", 0, 0)
    (producer_id,) = struct.unpack_from(">q", stored, PRODUCER_ID_POSITION)
    assert producer_id >= FIRST_RESERVED_ID
    # As a watermark, this says that the inputs below offset 3 are done.
    response = send(broker, "out", producer_id, 3)
    produce(broker, "raw", ["b", "c", "d"])
    assert read_until(broker, "out", "d") == ["a", "b", "c", "d"]
    assert response.error_code == INVALID_RECORD
    assert "2^61" in response.error_message


@pytest.mark.parametrize("is_transformed", [False, True])
def test_reserved_ids_are_refused_with_and_without_a_transform_on_ingest(broker, is_transformed):
    if is_transformed:
        deploy(broker, "copy", "identity", "--on ingest -i raw")
    for producer_id in (FIRST_RESERVED_ID, (1 << 63) - 1):
        assert send(broker, "raw", producer_id).error_code == INVALID_RECORD
    assert send(broker, "raw", FIRST_RESERVED_ID - 1).error_code == 0
    assert len(read(broker, "raw")) == 1
