"""The table of flows on several nodes."""

from support.flows import wait_for_flow
from support.kafka import batch
from support.leadership import wait_for_version
from support.mqtt_client import Client
from support.producers import records_of
from support.transforms import deploy_builtin


def test_each_node_shows_the_sum_and_the_lost_members_of_all(make_cluster):
    cluster = make_cluster()
    wait_for_version(cluster, 4)
    cluster.create_topic("readings", partitions=3)
    assert len({cluster.leader("readings", index).node_id for index in range(3)}) > 1
    deploy_builtin(cluster.nodes[0], "hot", "filter", "-i readings -o alarms --var WHERE=t>80")
    for index in range(3):
        cluster.produce("readings", index, batch(records_of(['{"t":95}'] * 100)))
    for node in cluster.nodes:
        wait_for_flow(node, "transform", "hot", passed=300, waiting=0, state="ok")
    cluster.produce("readings", 0, batch(records_of(['{"celsius":95}'] * 1000)))
    for node in cluster.nodes:
        wait_for_flow(node, "transform", "hot", missed=1000, state="warning")


def test_each_node_knows_whether_a_publish_rule_has_a_subscriber(make_cluster):
    cluster = make_cluster(settings={"mqtt.publish.rules": "orders -> cmd/{key}"})
    wait_for_version(cluster, 4)
    cluster.create_topic("orders", partitions=1)
    cluster.produce("orders", 0, batch(records_of(["purge"], b"boiler")))
    remark = "no bridge or allowed subscription matches cmd/boiler"
    for node in cluster.nodes:
        wait_for_flow(node, "publish", "orders", detail=remark)
    boiler = Client(cluster.nodes[1].mqtt_port, "boiler")
    boiler.subscribe(1, ("cmd/+", 1))
    for node in cluster.nodes:
        wait_for_flow(node, "publish", "orders", detail=None)
    boiler.close()
