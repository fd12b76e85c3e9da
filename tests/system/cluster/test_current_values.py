"""After an outage, a compacted topic with priority brings current values before the backlog."""

import json
import random
import time

import pytest

from support import wait_until
from support.cluster_mirror import mirror_table, single_centre
from support.guide import blocks
from support.kafka import Record, batch

GUIDE = "docs/features/slow-links/current-values.md"
SENSORS, ROUNDS = 20, 600
REDACTION = """
[[transform]]
name = "redact-{0}"
builtin = "redact"
on = "mirror"
mirror = "hq"
input.topic = "{0}"
var.FIELDS = "operator"
"""


def fill_backlog(site):
    """Readings of each sensor, ten seconds apart. The first sensor is deleted in the middle."""
    generator, start = random.Random(1), time.time_ns() // 10**6 - ROUNDS * 10_000
    for number in range(ROUNDS):
        reading = {"round": number, "operator": "Ada"}
        values = [reading | {"noise": generator.randbytes(40).hex()} for _ in range(SENSORS)]
        records = [
            Record(b"%d" % sensor, json.dumps(value).encode(), start + number * 10_000)
            for sensor, value in enumerate(values)
        ]
        if number == ROUNDS // 2:
            records[0] = Record(b"0", None, start + number * 10_000)
        site.produce("mqtt", 0, batch(records[number > ROUNDS // 2 :]))


@pytest.mark.parametrize(
    ("nodes", "event"), [(1, "none"), (3, "none"), (3, "failover"), (3, "redaction")]
)
def test_current_values_arrive_before_a_tenth_of_the_backlog(make_cluster, nodes, event):
    centre, site = single_centre(make_cluster), make_cluster(nodes, start=False)
    settings = "".join(block.text for block in blocks(GUIDE, "toml"))
    if event == "redaction":
        settings += REDACTION.format("mqtt") + REDACTION.format("now")
    table = mirror_table(centre, **{"rate.bytes.per.second": "12K"})
    for node in site.nodes:
        node.tables = table.replace('topics = ["events"]\n', "") + settings
        node.seeds = node.seeds if nodes > 1 else []
    site.start()
    site.cli(*blocks(GUIDE, "sh")[0].text.replace("\\", "").split()[2:])
    site.create_topic("mqtt", 1)
    wait_until(lambda: site.nodes[0].admin("POST", "/mirrors/hq/pause")[0] == 200, "the pause")
    fill_backlog(site)
    count = site.end_offset("mqtt")
    wait_until(lambda: site.end_offset("now") >= count, "the copies")
    if event == "failover":
        site.leader("now").kill()
        site.heal()

    def is_compacted():
        try:
            sizes = [
                sum(file.stat().st_size for file in node.data_dir.glob("logs/now-0~*/*.log"))
                for node in site.live()
            ]
        except FileNotFoundError:
            # Compaction has just removed a segment.
            return False
        return all(0 < size < 3 * 65536 for size in sizes)

    wait_until(is_compacted, "the compaction of the backlog", 120)
    # The files lack the records that are only in the journal.
    wait_until(lambda: len(site.read("now")) < count // 20, "the compaction of the last segments")
    assert site.nodes[0].admin("POST", "/mirrors/hq/resume")[0] == 200
    if event == "failover":
        wait_until(lambda: centre.partitions("now"), "the mirror")
        site.leader("now").kill()

    def arrived(topic):
        return centre.read(topic) if centre.partitions(topic) else []

    def is_current():
        last = {record.key: record.value for record in arrived("now")}
        rounds = [value and json.loads(value)["round"] for _, value in sorted(last.items())]
        return rounds == [None] + [ROUNDS - 1] * (SENSORS - 1)

    wait_until(is_current, "the current values")
    assert event == "failover" or len(arrived("mqtt")) < count // 10
    wait_until(lambda: centre.partitions("mqtt") and centre.end_offset("mqtt") >= count, "all", 240)
    stored, copies = site.read("mqtt"), arrived("mqtt")
    assert [(r.key, r.timestamp) for r in copies] == [(r.key, r.timestamp) for r in stored]
    has_names = any(b"Ada" in (record.value or b"") for record in copies + arrived("now"))
    assert has_names == (event != "redaction")
    assert all(node.admin_json("/losses")["losses"] == [] for node in site.live())
