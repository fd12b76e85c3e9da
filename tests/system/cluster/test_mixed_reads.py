"""Reads and waits at a leader that runs another release than the reader's node."""

import pytest

from support import wait_until
from support.forwarding import LimitedBroker, bridge_table, numbered
from support.http_ingest import EVENTS, Http, events, listen
from support.mqtt_client import Client
from support.old_releases import HELD_BACK, old_binary
from support.producers import publish


@pytest.mark.parametrize("old_ids", [(1,), (2, 3)])
def test_http_subscribers_and_bridges_read_from_every_node(make_cluster, old_ids):
    rules = [f"plant/{owner} -> t{owner}" for owner in (1, 2, 3)]
    site = make_cluster(3, {"mqtt.rules": rules} | HELD_BACK, start=False)
    with LimitedBroker() as cloud:
        for node_id, node in enumerate(site.nodes, 1):
            listen(node)
            node.tables = bridge_table(cloud.port)
            node.program = old_binary() if node_id in old_ids else None
        site.start()
        for owner in (1, 2, 3):
            site.create_topic(f"t{owner}", replicas=[owner])
        wait_until(lambda: cloud.connections, "the bridge")
        port = site.nodes[0].mqtt_port
        subscriber = Client(port, "subscriber")
        subscriber.subscribe(1, ("plant/#", 1))
        for owner in (1, 2, 3):
            path = f"/topics/t{owner}/partitions/0/records?offset=0"
            streams = [events(Http(listen(node)).open(path, EVENTS)) for node in site.nodes]
            for value in (2 * owner, 2 * owner + 1):
                publish(port, numbered(value, value + 1, f"plant/{owner}"))
                assert [next(one)["data"]["value"] for one in streams] == [value] * 3
                payload = subscriber.message()[1]
                assert payload == b"%d" % value
                wait_until(lambda sent=payload: sent in cloud.first_copies(), "the forwarded copy")
