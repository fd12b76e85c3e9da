"""Users, ACLs, listeners and the audit trail in a cluster."""

import json

from support import free_port, wait_until
from support.secure import AUDIT, PASSWORD, SecureConnection, table

TOPIC_AUTHORIZATION_FAILED = 29


def test_every_node_knows_the_users_the_rules_and_the_other_listeners(make_cluster):
    cluster = make_cluster(start=False)
    ports = {node.node_id: free_port() for node in cluster.nodes}
    for node in cluster.nodes:
        listen = f"{node.host}:{ports[node.node_id]}"
        node.tables += table("listener", {"name": "a", "listen": listen, "authentication": "sasl"})
    cluster.start()
    cluster.create_topic("t", 1, 3)
    cluster.nodes[0].cli("user", "create", "ada", stdin=PASSWORD + "\n")
    cluster.nodes[1].cli("acl", "create", "--user", "ada", "--allow", "read", "--topic", "t")

    def is_current(node):
        with SecureConnection(f"{node.host}:{ports[node.node_id]}") as ada:
            if ada.scram("ada", PASSWORD) != 0:
                return False
            seen = ada.ask("Metadata", 4, topics=[{"name": "t"}, {"name": "other"}])
        codes = {topic.name: topic.error_code for topic in seen.topics}
        addresses = {one.node_id: one.port for one in seen.brokers}
        assert addresses.items() <= ports.items()
        return (codes, addresses) == ({"t": 0, "other": TOPIC_AUTHORIZATION_FAILED}, ports)

    for node in cluster.nodes:
        wait_until(lambda node=node: is_current(node), f"the rules on {node}")

    def auditing_nodes():
        records = [json.loads(record.value) for record in cluster.read(AUDIT)]
        return {one["node"] for one in records if one["event"] == "denied"}

    wait_until(lambda: auditing_nodes() == set(ports), "a denial from every node")
