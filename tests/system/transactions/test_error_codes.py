"""Single requests and their exact responses. Apache Kafka runs the same cases as the reference."""

import contextlib
import copy
import time

import pytest

from support import wait_until
from support.kafka import Record, batch
from support.transactions import READ_UNCOMMITTED, Client, Transactor, values

UNKNOWN_TOPIC_OR_PARTITION, ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID = 3, 22, 25
INVALID_REQUEST, OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH = 42, 45, 47
INVALID_TXN_STATE, INVALID_PRODUCER_ID_MAPPING, INVALID_TRANSACTION_TIMEOUT = 48, 49, 50
OPERATION_NOT_ATTEMPTED, UNSTABLE_OFFSET_COMMIT, PRODUCER_FENCED = 55, 88, 90
TRANSACTIONAL_ID_NOT_FOUND = 105
RECORDS = [Record(None, b"late", time.time_ns() // 10**6)]

both_versions = pytest.mark.parametrize("version", [1, 2])


@pytest.fixture
def start(site, topic):
    """Makes an initialised producer. By default all of a test have the same transactional id."""

    def make(version, name=topic, **options):
        producer = stack.enter_context(Transactor(site.bootstrap, name, version))
        assert producer.init(**options) == 0
        return producer

    with contextlib.ExitStack() as stack:
        yield make


def committed(site, topic, partition=0):
    with Client(site.bootstrap) as client:
        client.wait_until_stable(topic, partition)
    return values(site.bootstrap, topic, partition)


def describe(producer):
    def code_of(response):
        return response.transaction_states[0].error_code

    fields = {"transactional_ids": [producer.name]}
    producer.call(producer.coordinator, "DescribeTransactions", 0, code_of, **fields)
    return producer.response.transaction_states[0]


def active_producers(client, topic):
    def code_of(response):
        return response.topics[0].partitions[0].error_code

    topics = [{"name": topic, "partition_indexes": [0]}]
    assert client.call((topic, 0), "DescribeProducers", 0, code_of, topics=topics) == 0
    return client.response.topics[0].partitions[0].active_producers


def fetch(client, topic, offset, isolation=1):
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    topics = [{"topic": topic, "partitions": [wanted]}]
    fields = {"replica_id": -1, "max_bytes": 1 << 20, "isolation_level": isolation}
    response = client.connection((topic, 0)).ask(
        "Fetch", 11, topics=topics, forgotten_topics_data=[], **fields
    )
    return response.responses[0].partitions[0]


@both_versions
def test_commits_are_visible_and_aborts_are_not(site, topic, start, version):
    producer = start(version)
    for name, end in (("a", producer.commit), ("b", producer.abort), ("c", producer.commit)):
        epoch = producer.epoch
        producer.write(topic, [f"{name}0"], 0)
        producer.write(topic, [f"{name}1"], 1)
        end()
        assert producer.epoch == epoch + version - 1
    assert [committed(site, topic, index) for index in (0, 1)] == [["a0", "c0"], ["a1", "c1"]]
    assert values(site.bootstrap, topic, committed=False) == ["a0", "b0", "c0"]
    assert producer.end_offset(topic) == 6


@both_versions
def test_fetch_stops_at_an_open_transaction_and_lists_aborted_ones(site, topic, start, version):
    producer = start(version)
    producer.write(topic, ["aborted"])
    site.produce(topic, 0, batch(RECORDS))
    held = fetch(producer, topic, 0)
    assert (held.last_stable_offset, held.high_watermark, held.records or b"") == (0, 2, b"")
    assert fetch(producer, topic, 0, READ_UNCOMMITTED).records
    assert (producer.end_offset(topic), producer.end_offset(topic, 0, READ_UNCOMMITTED)) == (0, 2)
    producer.write(topic, ["aborted too"])
    producer.abort()
    assert committed(site, topic) == ["late"]
    site.produce(topic, 0, batch(RECORDS))
    expected = [(producer.producer_id, 0)]
    for offset in (0, 1, 2):
        aborted = fetch(producer, topic, offset).aborted_transactions
        assert [(one.producer_id, one.first_offset) for one in aborted] == expected
    assert not fetch(producer, topic, 4).aborted_transactions


@pytest.mark.parametrize("timeout_ms", [-1, 0, 900_001])
def test_a_timeout_out_of_range(site, topic, timeout_ms):
    with Transactor(site.bootstrap, topic) as producer:
        assert producer.init(timeout_ms) == INVALID_TRANSACTION_TIMEOUT


def test_an_empty_transactional_id(site):
    response = site.ask("InitProducerId", 4, transactional_id="", transaction_timeout_ms=1000)
    assert response.error_code == INVALID_REQUEST


@both_versions
def test_a_successor_aborts_and_fences(site, topic, start, version):
    old = start(version)
    old.write(topic, ["old"])
    assert old.send_offset(topic, topic, 5) == 0
    new = start(version)
    assert new.producer_id == old.producer_id and new.epoch > old.epoch
    assert committed(site, topic) == []
    assert old.produce(topic, 0, RECORDS) == INVALID_PRODUCER_EPOCH
    assert old.produce(topic, 1, RECORDS) == INVALID_PRODUCER_EPOCH
    assert old.add_partitions(topic, 1) == PRODUCER_FENCED
    assert old.add_group(topic) == PRODUCER_FENCED
    assert old.commit_offset(topic, topic, 6) == INVALID_PRODUCER_EPOCH
    assert old.end(commit=True) == PRODUCER_FENCED
    assert old.init(resume=True) == PRODUCER_FENCED
    new.write(topic, ["new"])
    new.commit()
    assert [committed(site, topic, index) for index in (0, 1)] == [["new"], []]
    assert new.stable_offset(topic, topic) == -1


def test_old_versions_get_the_older_code_for_fencing(topic, start):
    old, _ = start(1), start(1)
    response = old.connection(old.coordinator).ask("EndTxn", 1, committed=True, **old.identity())
    assert response.error_code == INVALID_PRODUCER_EPOCH


def test_a_producer_raises_its_own_epoch_and_may_retry(start):
    producer = start(1)
    retry = copy.copy(producer)
    assert producer.init(resume=True) == 0
    assert producer.epoch == retry.epoch + 1
    assert retry.init(resume=True) == 0
    assert retry.epoch == producer.epoch


@both_versions
def test_a_wrong_producer_id_or_unknown_transactional_id(topic, start, version):
    producer = start(version)
    stranger = copy.copy(producer)
    stranger.name += "-unknown"
    stranger.coordinator = (stranger.coordinator[0], stranger.name)
    producer.producer_id += 1_000_000
    for one in (producer, stranger):
        assert one.add_partitions(topic, 0) == INVALID_PRODUCER_ID_MAPPING
        assert one.add_group(topic) == INVALID_PRODUCER_ID_MAPPING
        assert one.end(commit=True) == INVALID_PRODUCER_ID_MAPPING
        assert one.produce(topic, 0, RECORDS) == INVALID_PRODUCER_ID_MAPPING


def test_one_unknown_partition_fails_the_whole_addition(topic, start):
    producer = start(1)
    producer.add_partitions(topic, 0, 7)
    results = producer.response.results_by_topic_v3_and_below[0].results_by_partition
    codes = {one.partition_index: one.partition_error_code for one in results}
    assert codes == {0: OPERATION_NOT_ATTEMPTED, 7: UNKNOWN_TOPIC_OR_PARTITION}
    assert describe(producer).transaction_state == "Empty"


def test_version_1_writes_only_to_what_was_added(site, topic, start):
    producer = start(1)
    assert producer.produce(topic, 0, RECORDS) == INVALID_TXN_STATE
    producer.write(topic, ["added"])
    assert producer.produce(topic, 1, RECORDS) == INVALID_TXN_STATE
    assert producer.commit_offset(topic, topic, 1) == INVALID_TXN_STATE
    producer.commit()
    assert committed(site, topic) == ["added"]
    assert producer.produce(topic, 0, RECORDS) == INVALID_TXN_STATE
    assert not producer.has_open_transaction(topic)


def test_version_2_refuses_a_late_batch_and_starts_each_epoch_at_sequence_0(site, topic, start):
    producer = start(2)
    producer.write(topic, ["first"])
    late = copy.copy(producer)
    producer.commit()
    assert committed(site, topic) == ["first"]
    assert late.produce(topic, 0, RECORDS) == INVALID_PRODUCER_EPOCH
    producer.sequences = {(topic, 0): 1, (topic, 1): 1}
    assert producer.produce(topic, 0, RECORDS) == OUT_OF_ORDER_SEQUENCE_NUMBER
    assert producer.produce(topic, 1, RECORDS) == OUT_OF_ORDER_SEQUENCE_NUMBER


@both_versions
def test_a_resent_batch_is_stored_once(site, topic, start, version):
    producer = start(version)
    for _ in range(2):
        producer.sequences = {}
        assert producer.send(topic, 0, RECORDS) == 0
        assert producer.response.responses[0].partition_responses[0].base_offset == 0
    producer.commit()
    assert committed(site, topic) == ["late"]


@both_versions
def test_a_plain_batch_inside_a_transaction(topic, start, version):
    producer = start(version)
    producer.write(topic, ["open"])
    plain = batch(RECORDS, producer=(producer.producer_id, producer.epoch, 1))
    result = producer.connection((topic, 0)).try_produce(topic, 0, plain)
    assert result.error_code == INVALID_TXN_STATE


@both_versions
@pytest.mark.parametrize("commit", [True, False])
def test_an_end_may_be_repeated_but_not_reversed(site, topic, start, version, commit):
    producer = start(version)
    producer.write(topic, ["one"])
    retry, reversal = copy.copy(producer), copy.copy(producer)
    assert producer.end(commit=commit) == 0
    assert retry.end(commit=commit) == 0
    assert retry.epoch == producer.epoch
    assert reversal.end(commit=not commit) == INVALID_TXN_STATE
    assert committed(site, topic) == ["one"] * commit


@both_versions
def test_an_end_without_a_transaction(start, version):
    producer = start(version)
    epoch = producer.epoch
    assert producer.end(commit=True) == INVALID_TXN_STATE
    assert producer.end(commit=False) == (0 if version == 2 else INVALID_TXN_STATE)
    assert producer.epoch == epoch + version - 1


@both_versions
def test_a_transaction_times_out(site, topic, start, version):
    producer = start(version, timeout_ms=1000)
    producer.write(topic, ["slow"])
    assert committed(site, topic) == []
    assert producer.produce(topic, 0, RECORDS) == INVALID_PRODUCER_EPOCH
    assert producer.end(commit=True) == (INVALID_TXN_STATE if version == 2 else PRODUCER_FENCED)
    assert producer.init(resume=True) == 0
    producer.write(topic, ["again"])
    producer.commit()
    assert committed(site, topic) == ["again"]


@both_versions
def test_offsets_take_effect_with_the_commit(topic, start, version):
    producer = start(version)
    assert producer.send_offset(topic, topic, 5) == 0
    assert producer.fetch_offset(topic, topic) == (UNSTABLE_OFFSET_COMMIT, -1)
    assert producer.fetch_offset(topic, topic, stable=False) == (0, -1)
    producer.commit()
    assert producer.stable_offset(topic, topic) == 5
    assert producer.send_offset(topic, topic, 9) == 0
    assert producer.fetch_offset(topic, topic, stable=False) == (0, 5)
    producer.abort()
    assert producer.stable_offset(topic, topic) == 5


@both_versions
def test_offsets_of_a_member_that_is_not_current(topic, start, version):
    producer = start(version)
    join = {"group_id": topic, "session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000}
    join |= {"protocol_type": "test", "protocols": [{"name": "any", "metadata": b""}]}
    code = producer.call((0, topic), "JoinGroup", 3, lambda one: one.error_code, **join)
    assert code == 0
    member = {name: getattr(producer.response, name) for name in ("member_id", "generation_id")}
    for change, expected in (
        ({"member_id": "nobody"}, UNKNOWN_MEMBER_ID),
        ({"generation_id": member["generation_id"] + 1}, ILLEGAL_GENERATION),
        ({}, 0),
    ):
        assert producer.send_offset(topic, topic, 1, **member | change) == expected


@both_versions
def test_descriptions_follow_a_transaction(site, topic, start, version):
    with Transactor(site.bootstrap, topic) as unknown:
        assert describe(unknown).error_code == TRANSACTIONAL_ID_NOT_FOUND
    producer = start(version)
    site.produce(topic, 0, batch(RECORDS))
    producer.write(topic, ["open"])
    state = describe(producer)
    assert (state.transaction_state, state.transaction_timeout_ms) == ("Ongoing", 600_000)
    assert (state.producer_id, state.producer_epoch) == (producer.producer_id, producer.epoch)
    assert [(one.topic, list(one.partitions)) for one in state.topics] == [(topic, [0])]
    assert [one.current_txn_start_offset for one in active_producers(producer, topic)] == [1]
    for wanted, expected in (("Ongoing", [topic]), ("CompleteAbort", [])):
        filters = {"state_filters": [wanted, "Odd"], "producer_id_filters": [producer.producer_id]}
        listed = producer.connection(producer.coordinator).ask("ListTransactions", 0, **filters)
        assert [one.transactional_id for one in listed.transaction_states] == expected
        assert list(listed.unknown_state_filters) == ["Odd"]
    producer.commit()
    wait_until(lambda: describe(producer).transaction_state == "CompleteCommit", "the completion")
    assert not describe(producer).topics
    assert [one.current_txn_start_offset for one in active_producers(producer, topic)] == [-1]


def test_an_operator_aborts_an_open_transaction(site, topic, start):
    producer = start(1)
    producer.write(topic, ["hanging"])
    (active,) = active_producers(producer, topic)
    marker = {
        "producer_id": active.producer_id,
        "producer_epoch": active.producer_epoch,
        "transaction_result": False,
        "topics": [{"name": topic, "partition_indexes": [0]}],
        "coordinator_epoch": max(0, active.coordinator_epoch),
    }
    response = producer.connection((topic, 0)).ask("WriteTxnMarkers", 1, markers=[marker])
    assert response.markers[0].topics[0].partitions[0].error_code == 0
    assert committed(site, topic) == []


@both_versions
def test_a_transaction_ends_although_one_of_its_topics_was_deleted(site, topic, start, version):
    producer, deleted = start(version), f"{topic}-deleted"
    site.create_topic(deleted)
    producer.write(deleted, ["gone"])
    producer.write(topic, ["kept"])
    response = site.ask("DeleteTopics", 4, topic_names=[deleted], timeout_ms=60_000)
    assert response.responses[0].error_code == 0
    producer.commit()
    producer.write(topic, ["next"])
    producer.commit()
    assert committed(site, topic) == ["kept", "next"]


def test_version_1_cannot_abort_a_transaction_whose_first_addition_was_lost(topic, start):
    """librdkafka sends this abort after a fault, and takes the response as fatal."""
    producer = start(1)
    producer.write(topic, ["earlier"])
    producer.commit()
    producer.wait_until_stable(topic)
    assert producer.end(commit=False) == INVALID_TXN_STATE
