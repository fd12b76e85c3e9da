"""The broker in an emulated x86-64 machine with two NUMA nodes, which boots once for all tests.

CPUs 0 and 1 are on node 0, and CPUs 2 and 3 on node 1. `numa-init` runs the broker.
"""

import json
import re
import shutil
from pathlib import Path

import pytest
from artifacts import run
from machine import PATIENCE_SECONDS, Board, boot_files, install_program, pack_initrd

from support import binary

BOARD = Board("x86-64", "amd64", "linux-image-cloud-amd64", 4, "qemu-system-x86_64 -cpu max")
NODE_MIB = (3072, 512)
RECORDS = {"spread": 1600, "seccomp": 1600, "memlock": 20, "cpuset": 20, "gateway": 20}
PAGES_PER_MIB = 256


def write_initrd(directory, files):
    tree, here = directory / "tree", Path(__file__).parent
    for name in ("bin", "data", "dev", "proc", "sys"):
        (tree / name).mkdir(parents=True)
    shutil.copy(files / "busybox", tree / "bin")
    shutil.copy(here / "numa-init", tree / "init")
    install_program(binary(), tree, "sluice")
    run("cc", "-static", "-o", tree / "bin/refuse-mbind", here / "refuse-mbind.c")
    pack_initrd(tree, directory / "initrd")


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    """What the guest has printed, by the name of the run and of the section."""
    directory = tmp_path_factory.mktemp("numa")
    files = boot_files(BOARD, directory / "apt")
    write_initrd(directory, files)
    command = [
        *BOARD.qemu.split(),
        *("-smp", "4,sockets=2", "-m", sum(NODE_MIB), "-no-reboot", "-nic", "none"),
        *("-display", "none", "-monitor", "none", "-serial", "file:console"),
        *("-kernel", files / "vmlinuz", "-initrd", "initrd"),
        *("-append", "console=ttyS0 loglevel=1 panic=-1"),
    ]
    for node, size in enumerate(NODE_MIB):
        command += ["-object", f"memory-backend-ram,id=ram{node},size={size}M"]
        command += ["-numa", f"node,memdev=ram{node},cpus={2 * node}-{2 * node + 1}"]
    run(*command, cwd=directory, timeout=PATIENCE_SECONDS)
    console = (directory / "console").read_text(errors="replace")
    print(console)
    parts = re.split(r"^@@ (\w+) (\w+)\n", console, flags=re.MULTILINE)[1:]
    return {tuple(parts[at : at + 2]): parts[at + 2] for at in range(0, len(parts), 3)}


def shard_cpus(guest, name):
    threads = re.findall(r"shard-(\d+)\nCpus_allowed_list:\s+(\S+)", guest[name, "threads"])
    return [cpus for _, cpus in sorted(threads)]


def anonymous_mappings(guest, name):
    """The policy and the pages on each node, in the order of addresses."""
    lines = [line for line in guest[name, "numa_maps"].splitlines() if " file=" not in line]
    pages = [{int(a): int(b) for a, b in re.findall(r" N(\d)=(\d+)", line)} for line in lines]
    return [(line.split()[1], by_node) for line, by_node in zip(lines, pages, strict=True)]


def doctor(guest, name):
    return {check["name"]: check for check in json.loads(guest[name, "doctor"])["checks"]}


@pytest.mark.parametrize("name", RECORDS)
def test_every_record_is_read_back(guest, name):
    assert int(guest[name, "records"]) == RECORDS[name]
    assert "panicked" not in guest[name, "log"]


def test_shards_alternate_between_the_nodes_and_their_memory_is_local(guest):
    assert shard_cpus(guest, "spread") == ["0", "2", "1", "3"]
    # Huge page advice splits a heap into several mappings.
    heaps, other_pages = [], 0
    for policy, pages in anonymous_mappings(guest, "spread"):
        if policy == "default":
            other_pages += sum(pages.values())
            continue
        node = int(policy.removeprefix("prefer:"))
        assert set(pages) <= {node}
        if not heaps or heaps[-1][0] != node:
            heaps.append([node, 0])
        heaps[-1][1] += pages.get(node, 0)
    assert [node for node, _ in heaps] == [0, 1, 0, 1]
    assert all(pages > 2 * PAGES_PER_MIB for _, pages in heaps)
    assert sum(pages for _, pages in heaps) > 2 * other_pages
    layout = doctor(guest, "spread")["layout"]
    assert layout["status"] == "ok"
    assert "shards 0, 2 on CPUs 0, 1 of node 0; shards 1, 3 on CPUs 2, 3 of node 1" in str(layout)


def test_memory_lock_covers_the_heaps(guest):
    sizes = dict(re.findall(r"(Vm\w+):\s+(\d+) kB", guest["spread", "status"]))
    # All but the kernel's own mappings, such as the rings.
    assert int(sizes["VmSize"]) - int(sizes["VmLck"]) < 10_000
    assert int(sizes["VmRSS"]) < 500_000
    assert doctor(guest, "spread")["memory lock"]["status"] == "ok"


def test_a_limit_of_locked_memory_below_memory_is_reported(guest):
    assert doctor(guest, "memlock")["memory lock"]["status"] == "warning"
    assert "may be swapped out" in guest["memlock", "log"]
    assert "may be swapped out" not in guest["spread", "log"]


def test_a_refused_mbind_leaves_the_placement_to_first_use(guest):
    assert shard_cpus(guest, "seccomp") == ["0", "2"]
    mappings = anonymous_mappings(guest, "seccomp")
    assert {policy for policy, _ in mappings} == {"default"}
    for node in (0, 1):
        assert sum(pages.get(node, 0) for _, pages in mappings) > 4 * PAGES_PER_MIB
    assert "mbind: Operation not permitted" in doctor(guest, "seccomp")["layout"]["detail"]


def test_a_cpuset_limits_cpus_nodes_and_the_automatic_memory(guest):
    assert shard_cpus(guest, "cpuset") == ["2", "3", "1"]
    assert {node for _, pages in anonymous_mappings(guest, "cpuset") for node in pages} == {1}
    checks = doctor(guest, "cpuset")
    assert checks["layout"]["status"] == "warning" and "cpuset.mems" in checks["layout"]["advice"]
    # A quarter of the machine would be more than node 1 has.
    assert int(re.search(r"memory_bytes=(\d+)", guest["cpuset", "log"])[1]) < NODE_MIB[1] << 20


def test_a_gateway_is_not_pinned_and_reserves_no_heap(guest):
    assert shard_cpus(guest, "gateway") == ["0-3"]
    assert {policy for policy, _ in anonymous_mappings(guest, "gateway")} == {"default"}
    assert int(re.search(r"VmSize:\s+(\d+)", guest["gateway", "status"])[1]) < 200_000
