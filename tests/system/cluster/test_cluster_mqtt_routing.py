"""MQTT delivery from a partition that loses its leader."""

from support.cluster_mqtt import SETTINGS, connect, home, publish
from support.mqtt_client import PUBACK


def test_a_session_that_resumes_without_a_leader_gets_qos_0_once_there_is_one(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    publish(cluster.nodes[0], "first", b"x")
    node = home(cluster)
    holder = cluster.others(node)[0]
    cluster.create_topic("events", 1, replicas=[holder.node_id])
    reader = connect(node, "reader", clean=False)
    assert reader.subscribe(1, ("events/#", 1)) == [1]
    reader.disconnect()
    holder.kill()
    reader = connect(node, "reader", clean=False)
    # The response follows the resume, which waits five seconds for a leader.
    assert reader.subscribe(2, ("$share/g/other", 1)) == [1]
    cluster.start(holder)
    publish(node, "events/1", b"back")
    assert reader.message()[1] == b"back"
    meter = connect(node)
    meter.publish("events/1", b"QoS 0")
    meter.publish("events/1", b"QoS 1", 1, 1)
    meter.expect(PUBACK, 1)
    assert reader.message()[1] == b"QoS 0"
