"""A minority is dead for good. The others serve after torn writes, or say what would help."""

import itertools
import re
import shutil
import time

import pytest

from support.damage import damage
from support.kafka import Record, batch
from support.rebuilds import wait_until_whole
from support.torn_writes import RING, tear, wait_for_contacts
from support.waiting import wait_until


class Site:
    """A topic on all nodes, of which the last are the minority."""

    def __init__(self, cluster, replicas=None):
        self.cluster, self.values = cluster, []
        count = len(cluster.nodes)
        self.living, self.dead = cluster.nodes[: count // 2 + 1], cluster.nodes[count // 2 + 1 :]
        cluster.create_topic("t", replicas=replicas or [node.node_id for node in cluster.nodes])
        wait_until_whole(cluster)
        self.assert_serves()

    def assert_serves(self):
        self.values.append(b"%d" % len(self.values))
        self.cluster.produce("t", 0, batch([Record(None, self.values[-1], -1)]))
        assert [one.value for one in self.cluster.read("t")] == self.values


def kill(*nodes):
    """No node sees another one go down."""
    for node in nodes:
        node.pause()
    for node in nodes:
        node.kill()


def lose_progress(node):
    for name in ("sluice.progress", "sluice.progress.copy"):
        (node.data_dir / name).unlink()


def advised_command(node, dead):
    ids = " ".join(str(one.node_id) for one in dead)

    def find():
        status = node.cli("status", check=False)
        text = " ".join((status.stdout + status.stderr).split())
        return re.search(f"`sluice (cluster abandon {ids} --force)`", text)

    return wait_until(find, "the status to name a command")[1].split()


@pytest.mark.parametrize("count", [pytest.param(3, marks=pytest.mark.default), 5])
def test_the_power_fails_again_and_again_on_all_survivors(make_cluster, count):
    site = Site(make_cluster(count))
    kill(*site.dead)
    wait_for_contacts(site.living)
    for _ in range(2):
        kill(*site.living)
        for node in site.living:
            tear(node)
        site.cluster.start(*site.living)
        site.assert_serves()
    site.cluster.create_topic("later", replicas=[1, 2])


@pytest.mark.parametrize("count", [3, 5])
def test_a_minority_dies_in_the_power_cut_that_interrupts_the_others(make_cluster, count):
    site = Site(make_cluster(count))
    kill(*site.cluster.nodes)
    for node in site.living:
        tear(node, has_gap=True)
    site.cluster.start(*site.living)
    site.assert_serves()


@pytest.mark.parametrize(("pattern", "size"), [(RING, 10), ("logs/t-0*/*.log", 70_000)])
def test_a_bare_majority_survives_a_flipped_bit_in_its_newest_record(make_cluster, pattern, size):
    site = Site(make_cluster(3))
    kill(*site.dead)
    wait_for_contacts(site.living)
    site.values.append(b"newest".ljust(size, b"."))
    site.cluster.produce("t", 0, batch([Record(None, site.values[-1], -1)]))
    # The head follows within 10 ms, and nothing outside the broker shows when it has.
    time.sleep(1)
    kill(*site.living)
    (path,) = site.living[0].data_dir.glob(pattern)
    damage(path, "flipped", path.read_bytes().index(b"newest"))
    site.cluster.start(*site.living)
    site.assert_serves()


def test_a_bare_majority_survives_a_flipped_bit_in_its_small_files(make_cluster):
    site = Site(make_cluster(3))
    kill(*site.cluster.nodes)
    for node, name in zip(site.living, ["sluice.meta", "sluice.progress"], strict=True):
        damage(node.data_dir / name, "flipped", 40)
    site.cluster.start(*site.living)
    site.assert_serves()


@pytest.mark.parametrize("stop", ["stop", "kill"])
def test_a_bare_majority_survives_the_loss_of_any_small_file(make_cluster, stop):
    site = Site(make_cluster(3))
    node = site.living[1]
    kill(*site.dead)
    wait_for_contacts(site.living)
    names = ["sluice.meta", "sluice.progress", "heads/shard-000", "journal/layout"]
    for name, is_missing in itertools.product(names, [True, False]):
        getattr(node, stop)()
        path = node.data_dir / name
        if is_missing:
            path.unlink()
        else:
            path.write_bytes(bytes(path.stat().st_size))
        site.cluster.start(node)
        site.assert_serves()


def test_three_intact_nodes_of_five_make_up_for_any_loss(make_cluster):
    site = Site(make_cluster(5))
    suspect, dead = site.dead
    kill(suspect, dead)
    lose_progress(suspect)
    site.cluster.start(suspect)
    wait_until(lambda: not suspect.admin_json("/cluster")["repair"]["suspect"], "it to vote")
    kill(site.living[0])
    site.assert_serves()


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("fault", ["commit", "progress"])
@pytest.mark.parametrize("remedy", ["return", "replace", "corrupt", "abandon", "recover"])
def test_every_remedy_ends_the_wait(make_cluster, count, fault, remedy):
    site = Site(make_cluster(count))
    intact, suspect = site.living[:2]
    kill(suspect, *site.dead)
    if fault == "commit":
        tear(suspect)
    else:
        lose_progress(suspect)
    suspect.spawn()
    command = advised_command(suspect, site.dead)
    if remedy == "abandon":
        assert "is up" in intact.cli("cluster", "abandon", 1, "--force", check=False).stderr
        assert "not a member" in intact.cli("cluster", "abandon", 9, check=False).stderr
        assert "nothing was changed" in intact.cli(*command[:-1], check=False).stderr
        (suspect if fault == "commit" else intact).cli(*command)
    elif remedy == "recover":
        kill(*site.living[1:])
        wait_until(lambda: intact.admin("GET", "/cluster/recovery")[0] == 200, "it to be alone")
        intact.cli("cluster", "recover", "--force")
    else:
        for node in site.dead:
            if remedy == "replace":
                site.cluster.wipe(node)
            elif remedy == "corrupt":
                damage(node.data_dir / RING, "empty")
            node.spawn()
        wait_until_whole(site.cluster)
    site.assert_serves()


@pytest.mark.parametrize("count", [3, 5])
def test_a_rebuild_without_a_majority_names_a_command_that_works(make_cluster, count):
    site = Site(make_cluster(count))
    intact, corrupt = site.living[:2]
    wait_until_whole(site.cluster)
    kill(*site.dead)
    site.assert_serves()
    kill(corrupt)
    damage(corrupt.data_dir / RING, "empty")
    corrupt.spawn()

    def is_named():
        status = corrupt.cli("status", "--output", "json", check=False)
        return "`sluice cluster recover --force`" in status.stdout

    wait_until(is_named, "the status to name a command")
    kill(*site.living[1:])
    wait_until(lambda: intact.admin("GET", "/cluster/recovery")[0] == 200, "it to be alone")
    intact.cli("cluster", "recover", "--force")
    site.cluster.wipe(corrupt)
    site.cluster.start(corrupt)
    site.assert_serves()


def test_the_removal_of_a_dead_node_ends_the_wait(make_cluster):
    site = Site(make_cluster(5), replicas=[1, 4, 5])
    suspect, dead = site.dead
    kill(suspect, dead)
    for name in ("heads", "head-copies"):
        shutil.rmtree(suspect.data_dir / name)
    suspect.spawn()
    advised_command(suspect, [dead])
    site.living[0].cli("cluster", "remove", dead.node_id)
    site.assert_serves()
