"""Gateways that each have their own way to the centre, and replays through any of them."""

import contextlib
import json
import time

import pytest

from support import wait_until
from support.cluster_mirror import (
    PARTITIONS,
    assert_once_and_in_order,
    cursors,
    fill,
    make_site,
    mirror_table,
    single_centre,
    status,
    wait_until_mirrored,
)
from support.origins import source_position
from support.relay import Relay


@pytest.fixture
def make_linked(make_cluster):
    """Each node has a relay as its bootstrap address, and a node without one learns no other."""
    with contextlib.ExitStack() as stack:

        def make(cut, **keys):
            centre, site = single_centre(make_cluster), make_cluster(start=False)
            links = [Relay(centre.bootstrap) for _ in site.nodes]
            for node, link in zip(site.nodes, links, strict=True):
                stack.callback(link.close)
                node.tables = mirror_table(centre, bootstrap=link.bootstrap, **keys)
            for index in cut:
                links[index].cut()
            site.start()
            site.create_topic("events", PARTITIONS)
            return site, centre, links

        yield make


def leaders(site, topic="events"):
    return [site.leader(topic, partition).node_id for partition in range(PARTITIONS)]


def handovers(site):
    return sum(node.metrics().total("sluice_mirror_handovers_total") for node in site.live())


def test_the_only_node_with_an_uplink_gets_all_partitions(make_linked):
    site, centre, _ = make_linked(cut=(0, 1))
    site.create_topic("local", PARTITIONS)
    before = leaders(site, "local")
    fill(site, "events", 20)
    assert_once_and_in_order(site, centre)
    assert (leaders(site), leaders(site, "local")) == ([3] * PARTITIONS, before)
    assert handovers(site) >= 2
    assert (status(site)["link"], status(site)["link_fault"]) == ("up", None)


def test_nothing_moves_while_no_node_has_an_uplink_nor_when_it_returns(make_linked):
    site, centre, links = make_linked(cut=(0, 1, 2))
    fill(site, "events", 20)
    time.sleep(30)
    assert status(site)["link"] == "down"
    for link in links:
        link.mend()
    assert_once_and_in_order(site, centre)
    assert handovers(site) == 0


def test_the_partitions_of_a_downlink_move_too(make_linked):
    site, centre, _ = make_linked(cut=(0, 1), **{"downlink.topics": ["commands"]})
    site.create_topic("commands", PARTITIONS)
    centre.create_topic("commands", PARTITIONS)
    fill(centre, "commands", 5)
    site.nodes[2].stop()
    site.start()
    wait_until(
        lambda: all(site.end_offset("commands", one) == 5 for one in range(PARTITIONS)),
        "the commands",
    )


def offsets_at(centre):
    arrived = {partition: [] for partition in range(PARTITIONS)}
    for target in range(PARTITIONS):
        for record in centre.read("events", target):
            partition, offset = source_position(dict(record.headers)["_o"])
            arrived[partition].append(offset)
    return arrived


def replay(node, *flags):
    done = node.cli("mirror", "replay", "hq", "--topic", "events", "--output", "json", *flags)
    return [(one["first_offset"], one["records"]) for one in json.loads(done.stdout)]


def test_a_replay_outlasts_its_leaders_and_arrives_once(make_cluster):
    centre = single_centre(make_cluster)
    site = make_site(make_cluster, centre, **{"batch.bytes": 1024})
    fill(site, "events", 60)
    wait_until_mirrored(site)
    site.cli("mirror", "pause", "hq")
    assert replay(site.nodes[1], "--from", "20") == [(20, 40)] * PARTITIONS
    site.nodes[0].kill()
    # A new leader sets its cursor back only after a tail check, which the pause prevents.
    wait_until(lambda: len(cursors(site)) == PARTITIONS, "the new leader")
    shown = json.loads(site.cli("mirror", "status", "--output", "json").stdout)
    assert [one["remaining"] for one in shown["replays"]] == [40] * PARTITIONS
    site.heal()
    site.cli("mirror", "resume", "hq")
    site.nodes[1].kill()
    fill(site, "events", 5)
    wait_until_mirrored(site)
    assert offsets_at(centre) == dict.fromkeys(range(PARTITIONS), [*range(60), *range(20, 65)])
    assert status(site)["conflicts"] == 0
