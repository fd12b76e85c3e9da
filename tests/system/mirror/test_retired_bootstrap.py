"""A site finds its centre after a restart, although the broker in `bootstrap` has been retired."""

import pytest

from support import wait_until
from support.cluster_mirror import mirror_table
from support.orders import Operator
from support.producers import produce
from support.transforms import read_until

SITE = "plant-7"


def retire(centre, node, topics):
    node.stop()
    for topic in topics:
        centre.leader(topic, among=centre.others(node))
    centre.bootstrap = ",".join(other.bootstrap for other in centre.others(node))


def values(cluster, topic):
    return [record.value for record in cluster.read(topic)]


@pytest.mark.default
def test_readings_commands_and_orders_use_the_stored_brokers(tmp_path, make_cluster):
    centre = make_cluster()
    retired = centre.nodes[0]
    topics = [f"{SITE}.raw", "commands"]
    for topic in topics:
        centre.create_topic(topic)
    operator = Operator(tmp_path, centre)
    keys = {"bootstrap": retired.bootstrap, "downlink_topics": ["commands"]}
    with operator.gateway(SITE, **keys) as gateway:
        gateway.cli("topic", "create", "raw", "--partitions=1")
        produce(gateway, "raw", ["before"])
        wait_until(lambda: values(centre, f"{SITE}.raw"), "the first reading")
        settings = operator.run("get", "site", SITE).stdout
        gateway.stop()
        retire(centre, retired, [*topics, f"{SITE}.sluice-orders"])
        gateway.start()

        produce(gateway, "raw", ["after"])
        wait_until(lambda: values(centre, f"{SITE}.raw") == [b"before", b"after"], "the reading")
        produce(centre.leader("commands"), "commands", ["open"])
        assert read_until(gateway, "commands", "open") == ["open"]
        assert operator.run("get", "site", SITE).stdout == settings


def test_a_node_that_takes_over_uses_the_brokers_that_another_has_found(make_cluster):
    centre = make_cluster()
    retired = centre.nodes[0]
    centre.create_topic("events")
    site = make_cluster(start=False)
    for node in site.nodes:
        node.tables = mirror_table(retired)
    site.start()
    site.create_topic("events")
    produce(site.leader("events"), "events", ["before"])
    wait_until(lambda: values(centre, "events"), "the first reading")

    retire(centre, retired, ["events"])
    first = site.leader("events")
    first.stop()
    produce(site.leader("events", among=site.others(first)), "events", ["after"])
    wait_until(lambda: values(centre, "events") == [b"before", b"after"], "the reading")
