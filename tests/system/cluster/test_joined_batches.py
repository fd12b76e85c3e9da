"""Readings that wait for the same commit are stored as one batch."""

import contextlib
import itertools
import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from support import http_ingest, sensors, wait_until
from support.cluster import Cluster
from support.mqtt_client import PUBACK, Client
from support.sensors import TOPIC, Sensors

REDACTION = f"""[[transform]]
name = "redact"
builtin = "redact"
on = "ingest"
input.topic = "{TOPIC}"
var.FIELDS = "celsius"
"""


@contextlib.contextmanager
def site_of(directory, nodes, settings=None, tables="", configs=None):
    cluster = Cluster(directory, nodes, sensors.SETTINGS | (settings or {"storage.flash": "on"}))
    for node in cluster.nodes:
        node.tables, node.seeds = tables, node.seeds if nodes > 1 else []
        http_ingest.listen(node)
    with cluster:
        cluster.create_topic(TOPIC, 1, nodes, configs)
        yield cluster


def commits(site, kind="commits"):
    name = f"sluice_storage_journal_{kind}_total"
    return max(node.metrics().total(name) for node in site.nodes)


def batch_count(site, topic=TOPIC, start=0):
    """The batches that begin at or above an offset."""
    sizes = sensors.batch_sizes(site.leader(topic), topic)
    return sum(offset >= start for offset in itertools.accumulate([0, *sizes[:-1]]))


class Steady(NamedTuple):
    """What a site has stored after the warm-up."""

    readings: int
    batches: dict[str, int]
    batches_max: float


def run_sensors(site, qos=1, retain=False, warm_up_seconds=1, seconds=2):
    """300 devices send a reading a second. The flush budget serves many first ones at once."""
    topics = [TOPIC, "__mqtt_retained"] if retain else [TOPIC]
    ports = [node.mqtt_port for node in site.nodes]
    with Sensors(ports, qos, retain, count=300, own_addresses=True) as load:
        wait_until(lambda: site.end_offset(TOPIC) > 300 * warm_up_seconds, "the first readings")
        before = commits(site), commits(site, "prompt_commits")
        starts = {topic: site.end_offset(topic) for topic in topics}
        wait_until(lambda: load.sent > starts[TOPIC] + 300 * seconds, "the readings")
    wait_until(lambda: site.end_offset(TOPIC) == load.sent, "all readings in the log")
    # A reading that is served at once ends the wait, and follows the joined batch.
    batches_max = (commits(site) - before[0]) * BATCHES_PER_COMMIT[len(site.nodes)]
    batches_max += commits(site, "prompt_commits") - before[1]
    batches = {topic: batch_count(site, topic, start) for topic, start in starts.items()}
    return Steady(load.sent - starts[TOPIC], batches, batches_max)


def post_all(site, paths):
    """One request every 4 ms, through all nodes. Returns the number, time and reply of each."""

    def post(number):
        client = http_ingest.Http(http_ingest.listen(site.nodes[number % len(site.nodes)]))
        time.sleep(max(0, start + number * 0.004 - time.time()))
        sent_ms = int(time.time() * 1000)
        return number, sent_ms, client.post(paths[number], str(number))

    start = time.time() + 0.2
    with ThreadPoolExecutor(100) as pool:
        return list(pool.map(post, range(len(paths))))


# In a cluster, readings of a commit's last six milliseconds travel on their own.
BATCHES_PER_COMMIT = {1: 1, 3: 4}


@pytest.mark.default
@pytest.mark.parametrize("nodes", [1, 3])
def test_retained_readings_form_one_batch_for_each_commit(tmp_path, nodes):
    with site_of(tmp_path, nodes) as site:
        # Retained values have smaller batches, and a commit that is late holds more of them.
        steady = run_sensors(site, retain=True)
        assert steady.batches[TOPIC] <= steady.batches_max + 10
        assert steady.batches["__mqtt_retained"] <= steady.batches_max + 30
        assert len({record.key for record in site.read("__mqtt_retained")}) == 300


@pytest.mark.timed
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("qos", [0, 1])
def test_a_batch_has_the_readings_of_a_flush_interval(tmp_path, nodes, qos):
    with site_of(tmp_path, nodes) as site:
        # New devices get their first trials within four seconds.
        steady = run_sensors(site, qos, warm_up_seconds=4, seconds=6)
        records = site.read(TOPIC)
        assert steady.readings / steady.batches[TOPIC] >= 8
        delays = [one.timestamp - json.loads(one.value)["time"] * 1000 for one in records[1:]]
        assert sorted(map(abs, delays))[len(delays) * 9 // 10] < 20, "each has its own time"


@pytest.mark.parametrize("nodes", [1, 3])
def test_readings_are_joined_after_a_transform_on_ingest(tmp_path, nodes):
    with site_of(tmp_path, nodes, tables=REDACTION) as site:
        steady = run_sensors(site)
        assert steady.batches[TOPIC] <= steady.batches_max
        values = [json.loads(record.value).get("celsius") for record in site.read(TOPIC)]
        assert not any(isinstance(value, float) for value in values)


def test_readings_are_joined_within_a_fixed_commit_interval(tmp_path):
    with site_of(tmp_path, 1, {"storage.commit.interval.ms": 50}) as site:
        steady = run_sensors(site)
        assert steady.batches[TOPIC] <= steady.batches_max


@pytest.mark.parametrize("nodes", [1, 3])
def test_each_http_request_gets_its_own_offset_time_and_refusal(tmp_path, nodes):
    with site_of(tmp_path, nodes, configs={"cleanup.policy": "compact"}) as site:
        # A compacted topic refuses a record without a key.
        queries = ["" if number % 100 == 50 else f"?key={number}" for number in range(300)]
        before, prompt_before = commits(site), commits(site, "prompt_commits")
        results = post_all(site, [f"/topics/{TOPIC}{query}" for query in queries])
        # Each node stamps its requests by its own clock.
        batches_max = (commits(site) - before) * (BATCHES_PER_COMMIT[nodes] + nodes - 1)
        batches_max += commits(site, "prompt_commits") - prompt_before
        records = site.read(TOPIC)
        for number, sent_ms, reply in results:
            assert (reply.status == 200) == bool(queries[number]), reply
            if reply.status == 200:
                record = records[reply.json["offset"]]
                assert record.value == str(number).encode()
                assert record.timestamp >= sent_ms
        assert len(records) == 297
        assert batch_count(site) <= batches_max + 3


def test_a_topic_with_append_times_stamps_each_reading_on_arrival(tmp_path):
    with site_of(tmp_path, 1, configs={"message.timestamp.type": "LogAppendTime"}) as site:
        steady = run_sensors(site)
        assert steady.batches[TOPIC] > steady.batches_max * 3


def test_a_stop_stores_the_readings_that_wait_for_their_commit(tmp_path):
    with site_of(tmp_path, 1, {"storage.commit.interval.ms": 1000}) as site:
        client = Client(site.nodes[0].mqtt_port, "device")
        client.publish("site/a", "0", 1, 1)
        client.expect(PUBACK, 1)
        for number in range(1, 20):
            client.publish("site/a", str(number))
            client.ping()
        site.nodes[0].stop()
        site.start(site.nodes[0])
        assert [int(record.value) for record in site.read(TOPIC)] == list(range(20))


@pytest.mark.timed
def test_followers_with_fast_disks_are_not_held_up_by_a_leader_on_flash(tmp_path):
    cluster = Cluster(tmp_path, 3, sensors.SETTINGS | {"storage.flash": "off"})
    cluster.nodes[0].settings["storage.flash"] = "on"
    with cluster:
        cluster.create_topic(TOPIC, replicas=[1, 2, 3])
        wait_until(lambda: cluster.leader(TOPIC).node_id == 1, "the preferred leader")
        with Sensors([cluster.nodes[0].mqtt_port], 1) as load:
            time.sleep(3)
        assert sorted(load.latencies)[len(load.latencies) // 2] < 0.02
