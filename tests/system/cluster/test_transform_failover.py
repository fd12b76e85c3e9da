"""Transforms on three nodes: they move with the leaders, and each output stands once."""

import itertools
import os
import time

import pytest
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, Broker, wait_until
from support.cluster_mirror import make_site, mirror_table, single_centre, wait_until_mirrored
from support.cluster_mqtt import connect, home, publish
from support.kafka import Connection, batch
from support.leadership import lead_from_preferred
from support.network import CLIENTS
from support.producers import records_of
from support.transforms import deploy, is_stored, listed, read, texts

PARTITIONS = 3
SECRET = '{"ssn":"secret-value"}'


@pytest.mark.default
def test_outputs_stand_once_and_in_order_over_failovers(make_cluster, seeded):
    cluster = make_cluster()
    cluster.create_topic("raw", PARTITIONS)
    cluster.create_topic("merged")
    deploy(cluster, "redact", "redact", "-i raw --on ingest")
    deploy(cluster, "copy", "probe", "-i raw -o split,merged --var SUFFIX=!")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    expected, numbers = [[] for _ in range(PARTITIONS)], itertools.count()

    def send(count):
        for partition in seeded.choices(range(PARTITIONS), k=count):
            value = f'{{"partition":{partition},"n":{next(numbers)},"ssn":"secret-value"}}'
            producer.produce("raw", value, partition=partition)
            expected[partition].append(value.replace('"secret-value"', "null") + "!")
        assert producer.flush(PATIENCE_SECONDS) == 0

    roles = ["raw", "merged", "__sluice_transforms"]
    rounds = 12 if os.environ.get("TEST_SUITE") == "long" else 2
    for topic in itertools.islice(itertools.cycle(roles), rounds):
        victim = cluster.leader(topic)
        send(200)
        victim.kill()
        send(100)
        cluster.start(victim)
        cluster.wait_until_in_sync("raw")
    send(30)
    total = sum(map(len, expected))
    wait_until(lambda: cluster.end_offset("merged") >= total, "all outputs")
    wait_until(lambda: listed(cluster)["copy"]["lag_records"] == 0, "the transform")
    merged = texts(cluster.read("merged"))
    for partition, values in enumerate(expected):
        wait_until(lambda p=partition, v=values: cluster.end_offset("split", p) >= len(v), "split")
        assert texts(cluster.read("split", partition)) == values
        assert [one for one in merged if f'"partition":{partition}' in one] == values
    assert not any(is_stored(node, "secret-value") for node in cluster.nodes)


def make_stale_leader(cluster, flags, value=None):
    """Deploys `redact` while a node is cut off, and makes that node lead its input and one more."""
    controller = cluster.node(cluster.metadata().controller_id)
    helper, stale = cluster.others(controller)
    topics = [f"raw{number}" for number in range(10)]
    for topic in topics:
        cluster.create_topic(topic, replicas=[stale.node_id, helper.node_id, controller.node_id])
        if value:
            cluster.produce(topic, 0, batch(records_of([value])))

    def fail_over():
        cluster.network.heal()
        for topic in topics:
            cluster.wait_until_in_sync(topic)
            lead_from_preferred(cluster, topic)
        cluster.isolate(stale)
        leaders = {topic: cluster.leader(topic, among=[helper, controller]) for topic in topics}
        found = [topic for topic, leader in leaders.items() if leader is helper]
        return found[:2] if len(found) > 1 else None

    raw, plain = wait_until(fail_over, "two topics that the controller's node does not lead")
    deploy(helper, "redact", "redact", f"-i {raw} {flags}")
    # The node reaches the leader of these topics again, but not the controller.
    cluster.network.heal()
    cluster.drop([stale], [controller])
    cluster.drop([controller], [stale])

    def leads_both():
        # The node itself may still believe in its old leadership.
        wanted = [{"topic": one, "partitions": [0]} for one in (raw, plain)]
        cluster.ask("ElectLeaders", 2, helper, election_type=0, topic_partitions=wanted)
        return all(
            cluster.partitions(one, helper)[0].leader == stale.node_id for one in (raw, plain)
        )

    wait_until(leads_both, f"{stale} to lead")
    for topic in (raw, plain):
        cluster.leader(topic, among=[stale])
    return stale, raw, plain


def test_a_leader_that_missed_the_deployment_mirrors_nothing_untransformed(make_cluster, tmp_path):
    cluster = make_cluster(start=False, namespaces=True)
    host = cluster.network.address(CLIENTS)
    centre = Broker(tmp_path / "centre", {"mqtt.anonymous": True}, host=host)
    for node in cluster.nodes:
        node.tables = mirror_table(centre, topics=["raw*"])
    cluster.start()
    # The node must reach the mirror's state, though not the controller.
    cluster.wait_until_in_sync("__sluice_mirror")
    helper = cluster.others(cluster.node(cluster.metadata().controller_id))[0]
    cluster.cli("cluster", "transfer", "__sluice_mirror", "--to", helper.node_id)
    # The centre is down until the node leads, so this record still waits for the mirror.
    _, raw, _ = make_stale_leader(cluster, "--on mirror --mirror hq", SECRET)
    with centre:
        time.sleep(5)
        cluster.heal()
        assert texts(wait_until(lambda: read(centre, raw), "the record")) == ['{"ssn":null}']


def test_a_leader_that_missed_the_deployment_stores_nothing_untransformed(make_cluster):
    cluster = make_cluster(namespaces=True)
    stale, raw, plain = make_stale_leader(cluster, "--on ingest")
    record = batch(records_of([SECRET]))
    with Connection(stale.bootstrap) as connection:
        assert connection.produce(plain, 0, batch(records_of(["goes on"]))) == 0
        assert "redact" not in listed(stale)
        # It waits until the controller has moved to a node within reach, or is refused.
        accepted = int(connection.try_produce(raw, 0, record).error_code == 0)
    cluster.heal()
    wait_until(lambda: listed(stale).get("redact", {}).get("state") == "running", "the catalog")
    cluster.produce(raw, 0, record)
    assert texts(cluster.read(raw)) == ['{"ssn":null}'] * (1 + accepted)
    assert not any(is_stored(node, "secret-value") for node in cluster.nodes)


def test_a_deployment_is_refused_while_a_partition_cannot_learn_of_it(make_cluster):
    cluster = make_cluster()
    alone = cluster.nodes[2]
    cluster.create_topic("raw", replicas=[alone.node_id])
    deploy(cluster, "other", "redact", "-i other --on ingest")
    alone.kill()
    cluster.wait_until_in_sync("__sluice_transforms")
    refused = deploy(cluster, "redact", "redact", "-i raw --on ingest", check=False)
    assert "partition raw-0" in refused.stderr and "nothing was deployed" in refused.stderr
    assert "redact" not in listed(cluster)


def test_mqtt_messages_are_transformed_through_every_node_and_after_failovers(make_cluster):
    cluster = make_cluster(settings={"mqtt.rules": "people/# -> people"})
    cluster.create_topic("people")
    deploy(cluster, "redact", "redact", "-i people --on ingest")
    sent, numbers = [], itertools.count()

    def publish_everywhere():
        for node in cluster.live():
            value = f'{{"n":{next(numbers)},"ssn":"secret-value"}}'
            publish(node, "people/a", value, retain=True)
            sent.append(value.replace('"secret-value"', "null"))

    publish_everywhere()
    for find in (lambda: cluster.leader("people"), lambda: home(cluster)):
        find().kill()
        cluster.wait_until_in_sync("people")
        home(cluster)
        publish_everywhere()
        cluster.heal()
        cluster.wait_until_in_sync("people")
    assert texts(cluster.read("people")) == sent
    for node in cluster.nodes:
        subscriber = connect(node)
        subscriber.subscribe(1, ("people/#", 0))
        assert subscriber.message()[1].decode() == sent[-1]
    assert not any(is_stored(node, "secret-value") for node in cluster.nodes)


def test_a_mirror_transform_delivers_once_over_replacements_and_failovers(make_cluster, seeded):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre)
    flags, sent = "-i events --on mirror --mirror hq --var SUFFIX=!", []
    deploy(site, "thin", "probe", f"{flags} --var DROP=1")
    for cycle, victim in enumerate(site.nodes):
        # Batches are sent and not acknowledged while the module changes and their node dies.
        centre.nodes[0].pause()
        for partition in range(PARTITIONS):
            values = [f"{partition}/{cycle}/{one}" for one in range(seeded.randrange(10, 30))]
            site.produce("events", partition, batch(records_of(values)))
            sent += values
        deploy(site, "thin", "probe", f"{flags} --var DROP={('12', '1')[cycle % 2]}")
        victim.kill()
        site.wait_until_in_sync("events")
        centre.nodes[0].resume()
        wait_until_mirrored(site)
        site.heal()
        site.wait_until_in_sync("events")
    targets = range(len(centre.partitions("events")))
    arrived = [value for target in targets for value in texts(centre.read("events", target))]
    assert all(value.endswith("!") and not value.endswith("1!") for value in arrived)
    for partition in range(PARTITIONS):
        own = [value[:-1] for value in arrived if value.startswith(f"{partition}/")]
        stored = texts(site.read("events", partition))
        assert own == [value for value in stored if value in own]
        assert {value[-1] for value in set(stored) - set(own)} <= set("12")
    assert sum(len(site.read("events", one)) for one in range(PARTITIONS)) == len(sent)


def test_every_node_refuses_replicas_that_need_the_memory_of_a_transform(make_cluster):
    cluster = make_cluster(settings={"memory": "80M", "shards": 1})

    def fits():
        topic = {"name": "wide", "num_partitions": 7000, "replication_factor": 3}
        fields = {"topics": [topic], "timeout_ms": 30_000, "validate_only": True}
        return cluster.ask("CreateTopics", 5, **fields).topics[0].error_code == 0

    assert fits()
    deploy(cluster, "large", "probe", "-i raw --on ingest --memory 18M")
    wait_until(lambda: not fits(), "the lower limit")
    cluster.cli("transform", "delete", "large")
    wait_until(fits, "the planned limit")
