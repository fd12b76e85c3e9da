"""A cluster that mirrors to one centre."""

import json
import time

from support import wait_until
from support.kafka import Record, batch
from support.mirror_tables import completed
from support.origins import source_position

PARTITIONS = 3


def mirror_table(centre, **keys):
    values = {
        "name": "hq",
        "bootstrap": centre.bootstrap,
        "topics": ["events"],
        "linger.ms": 10,
        **keys,
    }
    return completed(
        "[[mirror]]\n" + "".join(f"{key} = {json.dumps(one)}\n" for key, one in values.items())
    )


def single_centre(make_cluster):
    centre = make_cluster(1, start=False)
    centre.nodes[0].seeds = []
    centre.start()
    return centre


def make_site(make_cluster, centre, namespaces=False, **keys):
    site = make_cluster(start=False, namespaces=namespaces)
    for node in site.nodes:
        node.tables = mirror_table(centre, **keys)
    site.start()
    site.create_topic("events", PARTITIONS)
    return site


def status(site):
    return site.live()[0].admin_json("/mirrors")["mirrors"][0]


def cursors(site):
    mirrors = site.live()[0].admin_json("/mirrors")["mirrors"]
    lanes = mirrors[0]["lanes"] if mirrors else []
    return {lane["partition"]: lane["cursor"] for lane in lanes}


def wait_until_mirrored(site):
    ends = {partition: site.end_offset("events", partition) for partition in range(PARTITIONS)}

    def has_reached():
        found = cursors(site)
        return all(found.get(partition, -1) >= end for partition, end in ends.items())

    wait_until(has_reached, f"the mirror to reach {ends}")


def assert_once_and_in_order(site, centre):
    """The centre has exactly the records of the site, each partition in its order."""
    wait_until_mirrored(site)
    arrived = {partition: [] for partition in range(PARTITIONS)}
    for target in range(len(centre.partitions("events"))):
        for record in centre.read("events", target):
            partition, offset = source_position(dict(record.headers)["_o"])
            arrived[partition].append((offset, record.value))
    for partition, records in arrived.items():
        stored = [(one.offset, one.value) for one in site.read("events", partition)]
        assert stored
        assert [offset for offset, _ in records] == [offset for offset, _ in stored]
        assert records == stored


def fill(cluster, topic, count, size=100):
    for partition in range(PARTITIONS):
        for number in range(count):
            value = (b"%d " % number).ljust(size, b".")
            cluster.produce(topic, partition, batch([Record(None, value, time.time_ns() // 10**6)]))
