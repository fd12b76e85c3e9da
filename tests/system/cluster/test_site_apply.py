"""`sluice site apply` changes all nodes of a cluster through any of them."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.mqtt_client import Client, Closed
from support.secure import table
from support.site_settings import apply, export, refusal, reload, reloadable
from support.transforms import read, read_until
from support.two_gateways import WitnessedCluster

PUBACK = 4


def settings(centre, topic):
    mirror = {"name": "hq", "bootstrap": centre.bootstrap, "linger.ms": 5, "topics": ["t*"]}
    redact = {"name": "private", "builtin": "redact", "on": "ingest", "var.FIELDS": "ssn"}
    tables = table("mirror", mirror) + table("transform", redact | {"input.topic": topic})
    return f'mqtt.rules = "plant/# -> {topic}"\n{tables}'


def connect(node):
    def attempt():
        try:
            client = Client(node.mqtt_port, f"sensor-{node.index}")
        except Closed:
            return None
        return client if client.code == 0 else None

    return wait_until(attempt, f"a connection to {node}")


def assert_flow(sensors, centre, topic):
    for number, sensor in enumerate(sensors):
        sensor.publish("plant/1", b'{"n":%d,"ssn":1}' % number, qos=1, packet_id=1)
        sensor.expect(PUBACK, 1)
    expected = [f'{{"n":{number},"ssn":null}}' for number in range(len(sensors))]
    assert read_until(centre, topic, expected[-1]) == expected


def problems(node):
    return str(node.admin_json("/cluster")["health"])


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        yield centre


@pytest.mark.parametrize("kind", [Cluster, WitnessedCluster])
def test_any_node_changes_all_and_no_client_is_disconnected(tmp_path, centre, kind):
    with kind(tmp_path / "site") as site:
        for node in site.nodes:
            site.create_topic(f"t{node.index}")
        sensors = [connect(node) for node in site.live()]
        for node in site.nodes:
            began, topic = time.monotonic(), f"t{node.index}"
            assert apply(node, settings(centre, topic))["nodes_in_force"] == [1, 2, 3]
            print(f"through {node}: {time.monotonic() - began:.2f} s")
            assert_flow(sensors, centre, topic)
            assert len({export(one) for one in site.nodes}) == 1
        site.nodes[2].cli("site", "rollback")
        assert all("-> t1" in export(node) for node in site.nodes)


@pytest.mark.default
def test_a_node_that_was_away_has_the_settings_when_it_serves(tmp_path, centre):
    with Cluster(tmp_path / "site") as site:
        first, _, away = site.nodes
        site.create_topic("t")
        away.stop()
        wait_until(lambda: site.brokers(first) == {1, 2}, "the node to count as down")
        assert apply(first, settings(centre, "t"))["nodes_away"] == [3]
        assert "differ" not in problems(first)
        site.start(away)
        assert away.admin_json("/config")["site_revision"] == 1
        assert_flow([connect(away)], centre, "t")


@pytest.mark.parametrize("shards", [1, 2])
def test_no_message_of_a_busy_client_passes_a_redaction_that_moves(tmp_path, centre, shards):
    def publish(sensor):
        sent = []
        while not is_over.wait(0.005):
            sent.append(f"{id(sensor)}-{len(sent)}")
            sensor.publish("plant/1", b'{"n":"%s","ssn":1}' % sent[-1].encode(), 1, packet_id=1)
            sensor.expect(PUBACK, 1)
        return sent

    def arrived():
        return [json.loads(one.value) for topic in ["t0", "t1"] for one in read(centre, topic)]

    is_over = threading.Event()
    with Cluster(tmp_path / "site", 3, {"shards": shards}) as site, ThreadPoolExecutor(3) as pool:
        for topic in ["t0", "t1"]:
            site.create_topic(topic)
        apply(site.nodes[0], settings(centre, "t0"))
        tasks = [pool.submit(publish, one) for one in [connect(node) for node in site.nodes]]
        try:
            for number in range(1, 21):
                fields = ",".join(["ssn", *(f"f{index}" for index in range(number))])
                text = settings(centre, f"t{number % 3 % 2}").replace("ssn", fields)
                apply(site.nodes[number % 3], text)
        finally:
            is_over.set()
        sent = sorted(one for task in tasks for one in task.result())
        wait_until(lambda: len(arrived()) >= len(sent), "the mirror")
        assert sorted(one["n"] for one in arrived()) == sent
        assert not [one for one in arrived() if one["ssn"]]


def test_a_minority_keeps_its_settings_and_changes_nothing(tmp_path, centre):
    with Cluster(tmp_path / "site") as site:
        apply(site.nodes[0], settings(centre, "t"))
        for node in site.nodes:
            node.kill()
        node.start()
        assert "revision 1" in export(node)
        assert "majority" in refusal(node, settings(centre, "t2"))


def test_a_partition_that_is_out_of_reach_is_named(tmp_path, centre):
    with Cluster(tmp_path / "site") as site:
        first, _, away = site.nodes
        site.create_topic("t", replicas=[3])
        connect(first)
        apply(first, 'mqtt.rules = "plant/# -> t"')
        away.stop()
        wait_until(lambda: site.brokers(first) == {1, 2}, "the node to count as down")
        connect(first)
        allowed = {
            topic: settings(centre, topic).replace("[[mirror]]", '[[mirror]]\nunredacted = ["t"]')
            for topic in ("t", "u")
        }
        assert "partition t-0" in refusal(first, allowed["t"])
        assert "partition t-0" in str(apply(first, allowed["t"], "--force")["warnings"])
        result = first.cli("site", "apply", "-", stdin=allowed["u"], check=False)
        assert result.returncode == 1
        assert "rules are not in force" in result.stderr


def test_one_node_refuses_for_all(tmp_path):
    with Cluster(tmp_path) as site:
        keys = {"name": "b", "address": f"127.0.0.1:{site.nodes[1].mqtt_port}", "filters": "#"}
        error = refusal(site.nodes[0], table("mqtt.bridge", keys), "--force")
        assert "node 2: mqtt.bridge.address" in error


def test_concurrent_changes_get_a_revision_each_or_are_refused(tmp_path):
    def attempt(number):
        body = json.dumps({"text": f'mqtt.rules = "a -> t{number}"'}).encode()
        status, text = site.nodes[number % 3].admin("POST", "/site/apply", body)
        assert status == 200 or "meanwhile" in text, text
        return (json.loads(text)["revision"], number) if status == 200 else None

    with Cluster(tmp_path) as site, ThreadPoolExecutor(3) as pool:
        accepted = sorted(filter(None, pool.map(attempt, range(18))))
        assert [revision for revision, _ in accepted] == list(range(1, len(accepted) + 1))
        assert all(f'-> t{accepted[-1][1]}"' in export(node) for node in site.nodes)


def test_nodes_reload_one_after_the_other(tmp_path, centre):
    site = Cluster(tmp_path / "site")
    for node in site.nodes:
        reloadable(node)
    with site:
        site.create_topic("t")
        sensors = [connect(node) for node in site.nodes]
        for node in site.nodes:
            node.tables = settings(centre, "t")
            assert reload(node) is None
            wait_until(lambda it=node: ("differ" in problems(it)) == (it.index < 2), "the health")
        assert_flow(sensors, centre, "t")
