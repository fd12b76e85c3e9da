"""A node whose replica of the mirror's or MQTT's state is corrupt does not serve that state."""

import pytest

from support import wait_until
from support.cluster import BATCH_PREFIX
from support.cluster_mirror import (
    assert_once_and_in_order,
    fill,
    make_site,
    single_centre,
    wait_until_mirrored,
)
from support.cluster_mqtt import SETTINGS, connect, publish

# In the key of a batch's first record.
KEY_POSITION = 69


def corrupt_and_elect(cluster, topic):
    """Changes a byte in each batch of the preferred leader, makes it lead, and returns it."""
    cluster.wait_for_partitions(topic, lambda one: len(one.in_sync) == 3, "three replicas")
    victim = cluster.node(cluster.partitions(topic)[0].replicas[0])
    victim.stop()
    (segment,) = victim.data_dir.glob(f"logs/{topic}-0~*/*.log")
    stored, position = bytearray(segment.read_bytes()), 0
    while position < len(stored) and (length := BATCH_PREFIX.unpack_from(stored, position)[1]):
        stored[position + KEY_POSITION] ^= 1
        position += BATCH_PREFIX.size + length
    assert position > 0
    segment.write_bytes(stored)
    cluster.leader(topic)
    cluster.start(victim)
    cluster.wait_until_in_sync(topic)
    epoch = cluster.partitions(topic)[0].epoch

    def has_led():
        wanted = [{"topic": topic, "partitions": [0]}]
        cluster.ask("ElectLeaders", 2, election_type=0, topic_partitions=wanted)
        state = cluster.partitions(topic)[0]
        return state.epoch > epoch or state.leader == victim.node_id

    wait_until(has_led, "the election")
    return victim


def test_the_mirror_sends_nothing_again(make_cluster):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre)
    fill(site, "events", 20)
    wait_until_mirrored(site)
    victim = corrupt_and_elect(site, "__sluice_mirror")
    # The next leaders of its partitions ask for the progress.
    next(node for node in site.others(victim) if leads_events(site, node)).kill()
    fill(site, "events", 20)
    assert_once_and_in_order(site, centre)


def leads_events(site, node):
    return any(one.leader == node.node_id for one in site.partitions("events"))


@pytest.mark.parametrize("topic", ["__mqtt_sessions", "__mqtt_retained"])
def test_sessions_and_retained_messages_are_still_there(make_cluster, topic):
    cluster = make_cluster(settings=SETTINGS)
    away = connect(cluster.nodes[0], "away", clean=False)
    away.subscribe(1, ("events/#", 1))
    away.disconnect()
    publish(cluster.nodes[0], "state", "kept", retain=True)
    victim = corrupt_and_elect(cluster, topic)
    if (home := cluster.leader("__mqtt_sessions")) != victim:
        home.kill()
    back = connect(victim, "away", clean=False)
    assert back.session_present
    back.subscribe(1, ("state", 0))
    assert back.message()[:4] == ("state", b"kept", 0, True)
