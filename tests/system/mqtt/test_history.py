"""One order of effects explains what concurrent MQTT clients see on a disk with slow flushes.

A failed case leaves all events in `history.txt` in its temporary directory.
"""

import collections
import contextlib
from typing import NamedTuple

import pytest

from support import Broker, fault_disk
from support.cluster import Cluster
from support.mqtt_history import targets
from support.mqtt_history.checker import check
from support.mqtt_history.faults import full_disk, planned_stop, stalled_disk
from support.mqtt_history.workload import Workload


class Scenario(NamedTuple):
    live: bool = True
    shards: int = 1
    nodes: int = 1
    flash: bool = False
    faults: tuple = ()

    def __str__(self):
        words = ["live" if self.live else "committed", f"{self.nodes}x{self.shards}"]
        words += ["flash"] if self.flash else []
        return "-".join([*words, *dict.fromkeys(fault.__name__ for fault in self.faults)])

    def settings(self):
        return targets.SETTINGS | {
            "mqtt.live.delivery": self.live,
            "shards": self.shards,
            "memory": f"{130 * self.shards}M",
            "storage.flash": "on" if self.flash else "off",
        }


@pytest.fixture
def start_sluice(tmp_path, loop_disk):
    """Starts the nodes of a scenario, each on a slow disk."""
    if reason := fault_disk.why_not():
        pytest.skip(reason)

    def start(scenario):
        settings = scenario.settings()
        settings["mqtt.publish.rules"] += f"; {targets.DESIRED_RULE}"
        cluster = Cluster(tmp_path, scenario.nodes, settings) if scenario.nodes > 1 else None
        nodes = cluster.nodes if cluster else [Broker(tmp_path, settings)]
        for node in nodes:
            directory = node.config_file.parent
            if full_disk in scenario.faults:
                directory = loop_disk(400 * scenario.shards, directory=directory).mount
            node.disk = fault_disk.FaultDisk(directory)
            stack.callback(node.disk.detach)
            node.settings["data.dir"] = str(node.disk.mount / "data")
            # On FUSE, io_uring itself would wait for a slow write.
            node.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
        stack.enter_context(cluster or nodes[0])
        return targets.sluice_target(nodes, [node.disk for node in nodes], cluster)

    with contextlib.ExitStack() as stack:
        yield start


@pytest.fixture
def find_violations(tmp_path, seeded):
    """Runs the workload. Prints examples of each kind of violation, and returns the kinds."""

    def run(target, rounds, faults=()):
        workload = Workload(target, seeded.getrandbits(32))
        try:
            history = workload.run(rounds, faults)
        finally:
            (tmp_path / "history.txt").write_text(workload.history.timeline())
        print(f"{len(history.messages)} messages, {len(history.subscriptions)} subscriptions")
        by_kind = collections.defaultdict(list)
        for violation in check(history, target.guarantees):
            by_kind[violation.kind].append(violation.detail)
        for kind, details in by_kind.items():
            print(f"{len(details)} x {kind.name}: {kind.value}", *details[:3], sep="\n    ")
        return set(by_kind)

    return run


@pytest.fixture
def rounds(request):
    return request.config.getoption("--cycles") or 20


@pytest.mark.default
def test_mosquitto_passes(make_mosquitto, find_violations, rounds):
    target = targets.mosquitto_target(make_mosquitto(*targets.MOSQUITTO_SETTINGS))
    assert find_violations(target, rounds) == set()


def scenarios():
    short = [Scenario(), Scenario(live=False), Scenario(shards=3, faults=(stalled_disk,))]
    every = []
    for live in (True, False):
        for shards in (1, 3):
            every += [Scenario(live, shards), Scenario(live, shards, flash=True)]
            for fault in (stalled_disk, full_disk, planned_stop):
                every.append(Scenario(live, shards, faults=(fault,)))
        for shards in (1, 2):
            every.append(Scenario(live, shards, nodes=3, faults=(planned_stop,) * 2))
    return [pytest.param(one, marks=[pytest.mark.default] if one in short else []) for one in every]


@pytest.mark.parametrize("scenario", scenarios(), ids=str)
def test_sluice_passes(start_sluice, find_violations, rounds, scenario):
    rounds = max(1, rounds // 4) if scenario.faults else rounds
    found = find_violations(start_sluice(scenario), rounds, scenario.faults)
    assert found == set()
