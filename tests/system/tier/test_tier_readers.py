"""Every reader gets evicted records, and none delays another topic while it waits for them."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, page, tiered, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table
from support.http_ingest import Http, listen
from support.kafka import Connection, Record, batch
from support.mqtt_client import PUBREC, Client
from support.producers import publish
from support.tier_steps import hanging, mirror_table, mirrored
from support.transforms import deploy_builtin

RULES = {"mqtt.rules": ["plant/alarm -> alarms", "plant/# -> t"]}
SENT = [b'{"n":"<%d>","pad":"%s"}' % (n, tiered.value(n)[:240].hex().encode()) for n in range(600)]
SESSIONS = {"historian": "plant/#", "worker": "$share/workers/plant/#"}


def leave_sessions(broker, sessions=SESSIONS):
    for name, pattern in sessions.items():
        client = resume(broker, name)
        assert client.subscribe(1, (pattern, 1)) == [1]
        client.disconnect()


def resume(broker, name):
    def connect():
        client = Client(broker.mqtt_port, name, clean=False)
        return client.code == 0 and client

    return wait_until(connect, f"the session {name}")


def publish_history(broker):
    for first in range(0, len(SENT), 20):
        publish(broker.mqtt_port, (("plant/boiler", one) for one in SENT[first : first + 20]))


def receive(client, count):
    return [client.message()[1] for _ in range(count)]


def read_http(broker, topic="t"):
    return Http(listen(broker)).get(f"/topics/{topic}/partitions/0/records")


def assert_clients_get_the_history(broker):
    assert read_http(broker).json[0]["value"]["n"] == "<0>"
    for start in ({"offset": 0}, {"time": 1}, {"before": 5}):
        wait_until(
            lambda at=start: "<0>" in page.get(broker, "/ui/records", topic="t", **at).text,
            f"the first record on the page with {start}",
        )


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.default), 3])
def test_every_reader_gets_the_evicted_records(tmp_path, bucket, shards):
    broker = Broker(tmp_path, bucket.settings | RULES | {"shards": shards, "memory": "400M"})
    listen(broker)
    with broker, LimitedBroker() as cloud:
        tiered.create(broker, "t")
        leave_sessions(broker)
        publish_history(broker)
        tiered.wait_until_evicted(broker, "t")
        broker.stop()
        broker.tables = bridge_table(cloud.port)
        broker.start()
        for name in SESSIONS:
            assert receive(resume(broker, name), len(SENT)) == SENT
        assert_clients_get_the_history(broker)
        wait_until(lambda: cloud.first_copies() == SENT, "the bridge")
        broker.cli("topic", "create", "out")
        deploy_builtin(broker, "r", "redact", "-i t -o out --var FIELDS=pad --from-offset @-1h")
        wait_until(lambda: tiered.offset(broker, "out", -1) == len(SENT), "the transform")


def test_evicted_records_are_read_through_any_node_after_a_failover(tmp_path, bucket):
    cluster = Cluster(tmp_path, 3, bucket.settings | RULES)
    for node in cluster.nodes:
        listen(node)
    with cluster:
        wait_until(lambda: node.admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(cluster, "t", "--replication-factor", 3)
        cluster.wait_until_in_sync("t")
        leave_sessions(node)
        publish_history(node)
        leader = cluster.leader("t")
        tiered.wait_until_evicted(leader, "t")
        leader.kill()
        tiered.wait_until_evicted(cluster.leader("t", among=cluster.others(leader)), "t")
        for node, name in zip(cluster.others(leader), SESSIONS, strict=True):
            assert receive(resume(node, name), len(SENT)) == SENT
            assert_clients_get_the_history(node)


@pytest.mark.parametrize("is_reachable", [True, False])
def test_an_evicted_message_with_qos_2_is_not_stored_again(tmp_path, bucket, is_reachable):
    def send(client):
        client.publish("plant/meter", "once", 2, 1, dup=True)
        client.expect(PUBREC, 1)

    with Broker(tmp_path, bucket.settings | RULES) as broker:
        tiered.create(broker, "t")
        send(resume(broker, "meter"))
        publish_history(broker)
        assert tiered.wait_until_evicted(broker, "t") > 0
        broker.kill()
        bucket.fault = lambda *_: None if is_reachable else "down"
        broker.start()
        if not is_reachable:
            assert Client(broker.mqtt_port, "meter", clean=False, timeout=60).code != 0
            is_reachable = True
        send(resume(broker, "meter"))
        assert tiered.offset(broker, "t", -1) == 1 + len(SENT)


def test_evicted_dead_letters_are_retried(tmp_path, bucket):
    large = [tiered.value(number) * 40 for number in range(20)]
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", "t", "-c", "max.message.bytes=5000")
        table = mirror_table(centre, 'topics = ["t"]\ncompression = "none"\n')
        with Broker(tmp_path / "gateway", bucket.settings, table) as broker:
            tiered.create(broker, "t.dead-letter")
            broker.cli("topic", "create", "t")
            with Connection(broker.bootstrap) as kafka:
                kafka.produce("t", 0, batch(Record(None, one, tiered.BEGAN_MS) for one in large))
            wait_until(lambda: tiered.offset(broker, "t.dead-letter", -1) == 20, "dead letters")
            wait_until(lambda: tiered.offset(broker, "t.dead-letter", -4) > 10, "the eviction")
            centre.cli("topic", "alter", "t", "-c", "max.message.bytes=1000000")
            broker.cli("mirror", "retry", "hq")
            assert mirrored(centre, 20) == large


@pytest.mark.timed
def test_hanging_objects_delay_no_other_topic(tmp_path, bucket):
    broker = Broker(tmp_path / "gateway", bucket.settings | RULES)
    listen(broker)
    with broker, Broker(tmp_path / "centre") as centre, LimitedBroker() as cloud:
        for one in (broker, centre):
            one.cli("topic", "create", "alarms")
        tiered.create(broker, "t", "--partitions", 8)
        leave_sessions(broker)
        publish_history(broker)
        for partition in range(8):
            tiered.fill(broker, "t", range(400), partition)
        for partition in range(8):
            tiered.wait_until_evicted(broker, "t", partition)
        keys = set(bucket.log_keys())
        tiered.create(broker, "other")
        tiered.fill(broker, "other", range(600))
        tiered.wait_until_evicted(broker, "other")
        broker.stop()
        broker.tables = mirror_table(centre) + bridge_table(cloud.port)
        with ThreadPoolExecutor(32) as pool, hanging(bucket, keys) as asked:
            broker.start()
            clients = [resume(broker, name) for name in SESSIONS]
            for number in range(16):
                pool.submit(tiered.list_offset, broker, "t", number, number % 8)
                pool.submit(read_http, broker)
            wait_until(lambda: len(asked) >= 4, "hanging requests")
            began = time.monotonic()
            publish(broker.mqtt_port, [("plant/alarm", b"fire")])
            assert [receive(one, 1) for one in clients] == [[b"fire"]] * 2
            wait_until(lambda: cloud.first_copies() == [b"fire"], "the bridge")
            wait_until(lambda: tiered.offset(centre, "alarms", -1) == 1, "the mirror")
            assert read_http(broker, "alarms").json[0]["value"] == "fire"
            assert tiered.offset(broker, "alarms", 1) == 0
            assert tiered.offset(broker, "other", tiered.BEGAN_MS + 7) == 7
            tiered.assert_whole(broker, "other", 600)
            # Below each timeout of a wait for the bucket.
            assert time.monotonic() - began < 7
        assert [receive(one, len(SENT)) for one in clients] == [SENT] * 2
        wait_until(lambda: cloud.first_copies() == [b"fire", *SENT], "the bridge")


def test_a_session_on_the_disk_does_not_wait_for_one_in_the_bucket(tmp_path, bucket):
    with Broker(tmp_path, bucket.settings | RULES) as broker:
        tiered.create(broker, "t")
        leave_sessions(broker)
        publish_history(broker)
        tiered.wait_until_evicted(broker, "t")
        leave_sessions(broker, {"recent": "plant/#"})
        publish(broker.mqtt_port, [("plant/boiler", b"newest")])
        broker.stop()
        with hanging(bucket, set(bucket.log_keys())):
            broker.start()
            historian = resume(broker, "historian")
            assert receive(resume(broker, "recent"), 1) == [b"newest"]
            assert "newest" in page.get(broker, "/ui/records", topic="t").text
        assert receive(historian, len(SENT) + 1) == [*SENT, b"newest"]
