"""The built-ins `summary` and `alarm` over failovers, and beside a node of the last release."""

import itertools
import os
import time

from support import wait_until
from support.kafka import batch
from support.leadership import wait_for_version
from support.old_releases import old_binary
from support.producers import records_of
from support.site_settings import refusal
from support.summaries import (
    changes_of_alarms,
    changes_of_readings,
    declared,
    totals_of_readings,
    totals_of_summaries,
)
from support.transforms import deploy_builtin

SUMMARY = "-i raw -o summaries --var INTERVAL=1s"


def test_each_reading_and_each_change_counts_once_over_failovers(make_cluster, seeded):
    def send():
        for _ in range(seeded.randrange(10, 30)):
            values = [str(seeded.randrange(100)) for _ in range(3)]
            cluster.produce("raw", 0, batch(records_of(values, seeded.choice([b"a", b"b"]))))
            time.sleep(0.04)

    cluster = make_cluster()
    wait_for_version(cluster, 4)
    for topic in ("raw", "summaries", "alarms"):
        cluster.create_topic(topic)
    deploy_builtin(cluster, "statistics", "summary", SUMMARY)
    deploy_builtin(cluster, "high", "alarm", "-i raw -o alarms --var WHERE=>50")
    roles = itertools.cycle(["raw", "__sluice_transforms", "summaries"])
    for topic in itertools.islice(roles, 9 if os.environ.get("TEST_SUITE") == "long" else 2):
        victim = cluster.leader(topic)
        send()
        victim.kill()
        send()
        cluster.start(victim)
        cluster.wait_until_in_sync("raw")
    readings = cluster.read("raw")
    totals, changes = totals_of_readings(readings), changes_of_readings(readings, 50)
    wait_until(lambda: totals_of_summaries(cluster.read("summaries")) == totals, "the summaries")
    wait_until(lambda: changes_of_alarms(cluster.read("alarms")) == changes, "the alarms")


def test_both_are_refused_until_the_last_node_is_upgraded(make_cluster):
    cluster = make_cluster(start=False)
    for node in cluster.nodes:
        node.program = old_binary()
    cluster.start()
    cluster.create_topic("raw")
    first = cluster.nodes[0]
    for node in cluster.nodes:
        if node is cluster.nodes[-1]:
            result = deploy_builtin(first, "statistics", "summary", SUMMARY, check=False)
            assert result.returncode != 0 and "upgrade all nodes" in result.stderr
            assert "upgrade all nodes" in refusal(first, declared("alarm", "out", WHERE="> 8"))
        node.stop()
        node.program = None
        cluster.start(node)
    wait_for_version(cluster, 4)
    deploy_builtin(first, "statistics", "summary", SUMMARY)
