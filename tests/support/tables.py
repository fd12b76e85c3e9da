"""Fills the tables that are charged to the pool: groups, producers and transactional ids."""

from collections.abc import Iterable, Sequence

from support.broker import Broker
from support.classic_group import join_classic
from support.kafka import Connection, Record, batch
from support.waiting import wait_until

GROUP, TRANSACTION = 0, 1
COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR = 14, 16
IN_FLIGHT = 100


def pipelined(kafka: Connection, api: str, version: int, requests: Iterable[dict]) -> list:
    """The responses to these requests, of which several are in flight at once."""
    requests, responses = list(requests), []
    for first in range(0, len(requests), IN_FLIGHT):
        some = requests[first : first + IN_FLIGHT]
        for fields in some:
            kafka.send(api, version, **fields)
        responses += [kafka.receive(api, version)[0] for _ in some]
    return responses


def coordinator(nodes: Sequence[Broker], group: str) -> Broker:
    """Waits until one of these nodes coordinates the group."""

    def find():
        with Connection(nodes[0].bootstrap) as kafka:
            port = kafka.ask("FindCoordinator", 1, key=group, key_type=GROUP).port
        return next((node for node in nodes if node.kafka_port == port), None)

    return wait_until(find, "a coordinator")


def _on_coordinators(broker: Broker, key_type: int, ask) -> list[int]:
    """The error codes that `ask` returns once all coordinators have loaded."""
    codes: list[int] = []
    with Connection(broker.bootstrap) as kafka:

        def is_loaded():
            found = kafka.ask("FindCoordinator", 1, key="any", key_type=key_type)
            codes[:] = [NOT_COORDINATOR] if found.error_code else ask(kafka)
            return not {COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR} & set(codes)

        wait_until(is_loaded, "the coordinators")
    return codes


def commit(
    broker: Broker, groups: Iterable[str], topics: Sequence[str], partitions: int = 1
) -> list[int]:
    """Each group commits an offset for all these partitions. Returns its highest error code."""
    offsets = [{"partition_index": index, "committed_offset": 1} for index in range(partitions)]
    fields = {
        "member_id": "",
        "generation_id_or_member_epoch": -1,
        "topics": [{"name": name, "partitions": offsets} for name in topics],
    }
    requests = [{"group_id": group, **fields} for group in groups]

    def ask(kafka):
        # Large commits would exceed the limit on appends in flight.
        step = max(1, IN_FLIGHT // (len(topics) * partitions))
        parts = (requests[first : first + step] for first in range(0, len(requests), step))
        return [
            max(result.error_code for topic in response.topics for result in topic.partitions)
            for part in parts
            for response in pipelined(kafka, "OffsetCommit", 8, part)
        ]

    return _on_coordinators(broker, GROUP, ask)


def join(broker: Broker, groups: Iterable[str]) -> list[int]:
    """A member joins each group. Returns the error codes."""
    groups = list(groups)

    def ask(kafka):
        return [join_classic(kafka, group).error_code for group in groups]

    return _on_coordinators(broker, GROUP, ask)


def init_transactional(broker: Broker, ids: Iterable[str]) -> list[int]:
    """A producer initialises each transactional id. Returns the error codes."""
    requests = [{"transactional_id": name, "transaction_timeout_ms": 60_000} for name in ids]

    def ask(kafka):
        return [r.error_code for r in pipelined(kafka, "InitProducerId", 1, requests)]

    return _on_coordinators(broker, TRANSACTION, ask)


def produce_idempotently(broker: Broker, topic: str, producer_ids: Iterable[int]) -> None:
    """Each producer writes one record to partition 0."""

    def request(producer_id):
        records = batch([Record(None, b"", 1)], producer=(producer_id, 0, 0))
        topics = [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]
        return {"transactional_id": None, "acks": -1, "timeout_ms": 60_000, "topic_data": topics}

    with Connection(broker.bootstrap) as kafka:
        responses = pipelined(kafka, "Produce", 9, map(request, producer_ids))
    codes = {response.responses[0].partition_responses[0].error_code for response in responses}
    if codes != {0}:
        raise AssertionError(f"unexpected errors: {codes}")
