"""The commands wait for what passes by itself at a centre, and for nothing else."""

import json
import time

import pytest

from support import Broker
from support.command import run_sluice
from support.ordered_modules import declaration, provide, variant
from support.orders import Operator
from support.scripted_broker import ScriptedBroker, response_to
from support.transforms import read

pytestmark = pytest.mark.default

UNKNOWN, TIMED_OUT, DENIED, POLICY_VIOLATION, THROTTLED = 3, 7, 29, 44, 89
THROTTLE_MS = 700
RESULT_FIELDS = {"CreateTopics": "topics", "CreatePartitions": "results"}


@pytest.fixture
def proxy():
    with ScriptedBroker() as scripted:
        yield scripted


@pytest.fixture
def operator(tmp_path, proxy):
    with Broker(tmp_path / "centre", {"kafka.advertise": proxy.address}) as centre:
        proxy.broker_port = centre.kafka_port
        provide(tmp_path, variant(1, 40_000))
        yield Operator(tmp_path, centre)


def run(proxy, *arguments, **options):
    return run_sluice(*arguments, "--brokers", proxy.address, check=False, **options)


def apply(operator, proxy, *sites):
    """Sends a module to sites that are offline, and returns the result with its rows."""
    files = [operator.write(site, operator.mirror(site) + declaration()) for site in sites]
    flags = ["--key", operator.key, "--timeout=0s", "--output=json"]
    result = run(proxy, "fleet", "apply", *files, *flags)
    assert result.stdout, result.stderr
    return result, {row["site"]: row for row in json.loads(result.stdout)}


def keys(operator, site, partition=0):
    return [record.key for record in read(operator.centre, f"{site}.sluice-orders", partition)]


def refusal(request, code):
    """The response of the controller that refuses every topic of a request."""
    field = RESULT_FIELDS[type(request).name.removesuffix("Request")]
    results = [{"name": topic.name, "error_code": code} for topic in request.topics]
    throttle_time_ms = THROTTLE_MS if code == THROTTLED else 0
    return response_to(request, throttle_time_ms=throttle_time_ms, **{field: results})


def refuse_first(proxy, api, codes):
    """Refuses the first requests with these codes. Returns the times of all requests."""
    times = []

    def handle(request, forward):
        times.append(time.monotonic())
        return forward() if len(times) > len(codes) else refusal(request, codes[len(times) - 1])

    proxy.handlers[api] = handle
    return times


def test_an_apply_waits_for_quotas_and_for_brokers_that_learn_late(operator, proxy):
    creations = refuse_first(proxy, "CreateTopics", [THROTTLED])
    additions = refuse_first(proxy, "CreatePartitions", [UNKNOWN, THROTTLED])
    known_partitions = set()

    def produce(request, forward):
        [topic] = request.topic_data
        [partition] = topic.partition_data
        if partition.index in known_partitions:
            return forward()
        known_partitions.add(partition.index)
        results = [{"index": partition.index, "error_code": UNKNOWN}]
        return response_to(
            request, responses=[{"name": topic.name, "partition_responses": results}]
        )

    proxy.handlers["Produce"] = produce
    _, rows = apply(operator, proxy, "plant-7")
    assert rows["plant-7"]["state"] == "no result"
    assert keys(operator, "plant-7")[1:] == [b"settings"]
    pieces = keys(operator, "plant-7", 1)
    assert len(set(pieces)) == len(pieces) > 2
    for times in (creations, additions):
        assert times[-1] - times[-2] >= THROTTLE_MS / 1000


@pytest.mark.parametrize("code", [DENIED, POLICY_VIOLATION])
def test_only_the_site_whose_module_cannot_be_written_gets_no_order(operator, proxy, code):
    refuse_first(proxy, "CreatePartitions", [code])
    result, rows = apply(operator, proxy, "plant-1", "plant-2")
    assert result.returncode == 1
    assert [row["state"] for row in rows.values()] == ["failed", "no result"]
    [reason] = rows["plant-1"]["details"]
    assert "second partition" in reason and ("the right to alter" in reason) == (code == DENIED)
    assert keys(operator, "plant-1") == [] and b"settings" in keys(operator, "plant-2")
    apply(operator, proxy, "plant-1", "plant-2")
    assert [keys(operator, site).count(b"settings") for site in rows] == [1, 1]


def test_only_the_topics_that_a_quota_has_refused_are_created_again(operator, proxy):
    def create_one(request, forward):
        refused = refusal(request, THROTTLED)
        del request.topics[1:]
        refused.topics[0] = forward().topics[0]
        return refused

    proxy.handlers["CreateTopics"] = create_one
    result = run(proxy, "topic", "create", "a", "b", "c", "--output=json")
    assert result.returncode == 0, result.stderr
    assert [(row["topic"], row["status"]) for row in json.loads(result.stdout)] == [
        (name, "created") for name in "abc"
    ]


@pytest.mark.parametrize(
    ("api", "command"),
    [
        ("DeleteTopics", ["topic", "delete", "mistyped"]),
        ("CreatePartitions", ["topic", "alter", "mistyped", "--partitions=2"]),
        ("Metadata", ["topic", "trim", "mistyped", "--offset=0"]),
    ],
)
def test_a_mistyped_topic_is_asked_for_once(operator, proxy, api, command):
    requests = []
    proxy.handlers[api] = lambda request, forward: requests.append(request) or forward()
    result = run(proxy, *command)
    assert result.returncode == 1 and "UNKNOWN_TOPIC_OR_PARTITION" in result.stderr
    assert len(requests) == 1


def test_a_write_that_may_be_stored_is_not_repeated_with_a_refused_one(operator, proxy):
    assert run(proxy, "topic", "create", "pairs", "--partitions=2").returncode == 0
    counts = []

    def produce(_request, forward):
        response = forward()
        results = response.responses[0].partition_responses
        counts.append(len(results))
        if len(counts) == 1:
            results[0].error_code, results[1].error_code = UNKNOWN, TIMED_OUT
        return response

    proxy.handlers["Produce"] = produce
    lines = "".join(json.dumps({"partition": index, "value": "v"}) + "\n" for index in (0, 1))
    result = run(proxy, "produce", "pairs", "--format=json", stdin=lines)
    assert result.returncode == 1 and "REQUEST_TIMED_OUT" in result.stderr
    assert counts == [2]
