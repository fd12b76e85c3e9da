"""Messages go to their leader without waiting for earlier commits, and keep their order."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import wait_until
from support.cluster_mqtt import SETTINGS, connect, home, stored
from support.mqtt_client import PUBACK, Closed
from support.old_releases import HELD_BACK, old_binary

WINDOW = 20


def place_events(cluster, choose):
    """Creates `events` on `choose(home, second, third)`, and returns those three nodes."""
    connect(cluster.nodes[0]).disconnect()
    nodes = [home(cluster), *cluster.others(home(cluster))]
    cluster.create_topic("events", replicas=[node.node_id for node in choose(*nodes)])
    return nodes


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_leader_gets_messages_while_earlier_ones_are_uncommitted(make_cluster, is_remote):
    cluster = make_cluster(settings=SETTINGS)
    nodes = place_events(cluster, lambda *nodes: [nodes[is_remote], nodes[2]])
    leader, client = cluster.leader("events", among=[nodes[is_remote]]), connect(nodes[0])
    client.publish("events/a", "0", 1, 9)
    client.expect(PUBACK, 9)
    nodes[2].pause()
    for number in (1, 2, 3):
        client.publish("events/a", str(number), 1, number)
        time.sleep(0.05)
    wait_until(
        lambda: leader.metrics().total("sluice_produced_records_total") == 4, "four appends", 10
    )


def test_a_failed_connection_takes_only_its_own_messages_out_of_a_batch(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    first, second, _ = place_events(cluster, lambda _, second, __: [second])
    failing, other = connect(first), connect(first)
    other.publish("events/other", "0", 1, 9)
    other.expect(PUBACK, 9)
    second.pause()
    cluster.wait_for_partitions("events", lambda one: one.leader == -1, "no leader", via=first)
    failing.publish("events/failing", "1", 1, 1)
    # A message waits five seconds for a leader.
    time.sleep(4.3)
    # The home reads both in one round.
    first.pause()
    failing.publish("events/failing", "2", 1, 2)
    other.publish("events/other", "1", 1, 1)
    first.resume()
    assert failing.ends() == []
    second.resume()
    other.expect(PUBACK, 1)
    assert stored(cluster) == {"events/other": [b"0", b"1"]}


def stream(node, names, acknowledged, is_over):
    """Each connection counts up in a topic of its own, and resends nothing."""
    while not is_over.is_set():
        client, topic = connect(node), f"events/{next(names)}"
        with contextlib.closing(client), contextlib.suppress(Closed, OSError):
            for number in itertools.takewhile(lambda _: not is_over.is_set(), range(60_000)):
                client.publish(topic, str(number), 1, number + 1)
                time.sleep(0.004)
                if number >= WINDOW:
                    client.expect(PUBACK, number + 1 - WINDOW)
                    acknowledged[topic] = number + 1 - WINDOW


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("older", [(), (0,), (1, 2)], ids=["new", "one old", "two old"])
def test_no_message_overtakes_a_lost_or_refused_one(make_cluster, older):
    cluster = make_cluster(settings=SETTINGS | {"shards": 2} | HELD_BACK, start=False)
    for index in older:
        cluster.nodes[index].program = old_binary()
    cluster.start()
    cluster.create_topic("events", 3)
    names, acknowledged, is_over = itertools.count(), {}, threading.Event()

    def wait_for_progress():
        goal = sum(acknowledged.copy().values()) + 600
        wait_until(lambda: sum(acknowledged.copy().values()) > goal, "acknowledgements")

    with ThreadPoolExecutor(6) as pool, contextlib.ExitStack() as stack:
        stack.callback(is_over.set)
        streams = [
            pool.submit(stream, one, names, acknowledged, is_over) for one in cluster.nodes * 2
        ]
        for partition, fault in enumerate(["stop", "kill", "pause"] * 2):
            wait_for_progress()
            getattr(cluster.leader("events", partition % 3), fault)()
            cluster.wait_until_in_sync("events")
            cluster.heal()
            cluster.wait_until_in_sync("events")
        wait_for_progress()
    assert [one.exception() for one in streams] == [None] * 6
    found = stored(cluster)
    for topic, values in found.items():
        assert [int(value) for value in values] == list(range(len(values))), topic
    assert all(len(found[topic]) >= count for topic, count in acknowledged.items())
