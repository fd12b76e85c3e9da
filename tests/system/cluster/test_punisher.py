"""All features at once, in 130 MB, under one random fatal fault after another.

PUNISHER_SECONDS is how long faults are injected; PUNISHER_FAULTS limits their kinds, as in
`kill,wipe`. The run has rounds, each with its own topics, so that the history and the disks stay
small.
"""

import collections
import os
import time

import pytest

from support import full_site
from support.full_workload import PARTITIONS, FullWorkload
from support.punisher import Punisher

SECONDS = int(os.environ.get("PUNISHER_SECONDS", 300))
ROUND_SECONDS = 600


def punish(site, punisher, chance, workload, seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        # The other faults may hit while the devices are still reconnecting.
        if chance.random() < 0.3:
            workload.wait_for_all_devices()
        topic = chance.choice(list(workload.topics.values()))
        leader = site.leader(topic, chance.randrange(PARTITIONS))
        punisher.strike(chance.choice([leader, chance.choice(site.nodes)]))
        # Some faults end before anybody has noticed them, others in the middle of an election.
        time.sleep(chance.uniform(0, 3))
        if len(site.live()) >= 2 and chance.random() < 0.5:
            workload.wait_for_progress()
        punisher.heal()
        workload.wait_for_progress()


@pytest.mark.timeout(SECONDS + 1800)
def test_a_cluster_survives_a_fault_every_few_seconds(make_cluster, seeded, tmp_path):
    if reason := full_site.why_not():
        pytest.skip(reason)
    site = make_cluster(kind=full_site.FullSite, namespaces=True, disks=True)
    names = [name for name in os.environ.get("PUNISHER_FAULTS", "").split(",") if name]
    punisher, totals = Punisher(site, seeded, names), collections.Counter()
    previous, rounds = None, -(-SECONDS // ROUND_SECONDS)
    for number in range(rounds):
        with FullWorkload(site, number, seeded.random()) as workload:
            punish(site, punisher, seeded, workload, SECONDS / rounds)
            totals.update(workload.judge(tmp_path))
        workload.delete_transforms()
        if previous:
            # Its records have been through this round's wipes and repairs.
            previous.assert_unchanged()
            previous.delete_topics()
        previous = workload
        print(f"round {number + 1} of {rounds}: {dict(punisher.counts)}, {dict(totals)}")
        site.assert_within_memory()
    site.wait_until_healthy()
    site.assert_replicas_identical(workload.topics["copies"])
