"""All features at once, on three nodes that each have a memory cgroup of 130 MB.

EVERYTHING_SECONDS is how long the load runs at least.
"""

import os
import time

import pytest

from support import full_site
from support.full_workload import FullWorkload

SECONDS = int(os.environ.get("EVERYTHING_SECONDS", 180))


def test_everything_at_once_fits_130_mb(make_cluster, seeded, tmp_path):
    if reason := full_site.why_not():
        pytest.skip(reason)
    site = make_cluster(kind=full_site.FullSite, namespaces=True)
    with FullWorkload(site, 0, seeded.random()) as workload:
        workload.wait_for_all_devices()
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            workload.wait_for_progress()
        print(workload.judge(tmp_path))
    site.wait_until_healthy()
    site.assert_within_memory()
    assert all(node.is_running() for node in site.nodes)
    site.assert_replicas_identical(workload.topics["copies"])
