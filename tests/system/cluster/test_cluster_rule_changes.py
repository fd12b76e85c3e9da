"""The home's MQTT rules apply, so a failover between nodes that differ is a change of rules."""

import contextlib

from support import wait_until
from support.cluster import Cluster
from support.mqtt_client import Closed
from support.producers import publish
from support.rules import by_topic, change, findings, hang_up, receive, session, valves
from support.site_settings import reloadable

SESSIONS = "__mqtt_sessions"


class Site(Cluster):
    def make_node(self, *arguments):
        return reloadable(super().make_node(*arguments))


def wait_for_home(cluster, node):
    def is_served():
        with contextlib.suppress(Closed):
            publish(node.mqtt_port, [("probe", b"")])
            return True

    wait_until(is_served, "a home")
    return cluster.leader(SESSIONS)


def test_one_node_first_and_then_a_failover(tmp_path):
    with Site(tmp_path, 3, {"num.partitions": 3, "mqtt.rules": "plant/# -> old"}) as cluster:
        home, sent = wait_for_home(cluster, cluster.nodes[0]), valves(0, 400)
        other = cluster.others(home)[0]
        session(other, "away", "plant/#").disconnect()
        online = session(other, "online", "plant/#")
        publish(other.mqtt_port, sent[:100])
        change(home, {"mqtt.rules": "plant/# -> new"})
        publish(other.mqtt_port, sent[100:200])
        assert by_topic(receive(online, 200)) == by_topic(sent[:200])
        cluster.wait_until_in_sync("new")
        home.kill()
        home = wait_for_home(cluster, other)
        publish(other.mqtt_port, sent[200:300])
        change(home, {"mqtt.rules": "plant/# -> new key={client}"})
        publish(other.mqtt_port, sent[300:])
        assert by_topic(receive(session(other, "away"), 400)) == by_topic(sent)
        assert sum(cluster.end_offset("old", one) for one in range(3)) == 200


def test_a_change_waits_for_a_partition_and_intake_continues(tmp_path):
    with Site(tmp_path, 3) as cluster:
        home, sent = wait_for_home(cluster, cluster.nodes[0]), valves(0, 20)
        cluster.cli("topic", "create", "single", "--partitions", 3, "--replicas", 1)
        online = session(home, "online", "plant/#")
        next(one for n in range(3) if (one := cluster.leader("single", n)) != home).kill()
        home.settings["mqtt.rules"] = "plant/# -> single"
        hang_up(home)
        [warning] = wait_until(lambda: findings(home, "mqtt rules"), "the warning")
        assert "of topic single is unavailable" in warning
        publish(home.mqtt_port, sent[:10])
        cluster.start()
        wait_until(lambda: not findings(home, "mqtt rules"), "the change")
        publish(home.mqtt_port, sent[10:])
        assert by_topic(receive(online, 20)) == by_topic(sent)
        assert sum(cluster.end_offset("single", one) for one in range(3)) == 10
