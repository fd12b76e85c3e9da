"""Clients of a loopback kafka.listen reach the nodes on other machines."""

import json
import subprocess

import pytest

from support import PATIENCE_SECONDS, binary, environment, wait_until

LISTENER = """
[[listener]]
name = "plant"
listen = "{host}:9093"
authentication = "sasl"
"""


def on(node, *command, stdin=""):
    result = subprocess.run(
        [*node.prefix, *map(str, command)],
        input=stdin,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        check=False,
    )
    assert result.returncode == 0, f"{command}: {result.stderr}"
    return result.stdout


def is_healthy(node, count):
    return node.is_ready() and (
        len(node.admin_json("/cluster")["members"]) == count
        and node.cli("cluster", "health", check=False).returncode == 0
    )


@pytest.fixture
def secured(make_cluster):
    cluster = make_cluster(3, {"shards": 2}, namespaces=True, start=False)
    for node in cluster.nodes:
        node.settings["kafka.listen"] = "127.0.0.1:9092"
        node.tables = LISTENER.format(host=node.host)
        node.spawn()
    for node in cluster.nodes:
        wait_until(lambda one=node: is_healthy(one, 3), "three nodes")
    on(cluster.nodes[0], binary(), "topic", "create", "t", "-p", 3)
    wait_until(lambda: is_healthy(cluster.nodes[0], 3), "the replicas")
    return cluster


@pytest.mark.default
def test_commands_work_on_every_node_and_after_a_failover(secured):
    first, second, third = secured.nodes
    large = "x" * 500_000
    for node in secured.nodes:
        for partition in range(3):
            on(node, binary(), "produce", "t", "-p", partition, stdin=f"{large}\n")
    for node in secured.nodes:
        on(node, binary(), "topic", "describe", "t")
        assert on(node, binary(), "consume", "t", "-o", "start:end").count(large) == 9
    third.kill()
    for partition in range(3):
        on(first, binary(), "produce", "t", "-p", partition, stdin="later\n")
    assert on(second, binary(), "consume", "t", "-o", "start:end").count("later") == 3
    first.stop()


def test_every_node_gives_a_client_the_addresses_of_its_own_machine(secured):
    def brokers(node, address):
        listed = json.loads(on(node, "kcat", "-b", address, "-L", "-J"))["brokers"]
        return {one["id"]: one["name"] for one in listed}

    for node in secured.nodes:
        local = brokers(node, "127.0.0.1:9092")
        assert local[node.node_id] == "127.0.0.1:9092" and len(set(local.values())) == 3
        assert [brokers(node, address) for address in local.values()] == [local] * 3
        listening = on(node, "ss", "--no-header", "--listening", "--tcp", "--numeric")
        assert all(f" {address} " in listening for address in local.values())
    first = secured.nodes[0]
    for partition in range(3):
        on(first, "kcat", "-b", "127.0.0.1", "-P", "-t", "t", "-p", partition, stdin="value\n")
    group = ("-G", "readers", "-X", "auto.offset.reset=earliest", "-c", 3, "t")
    assert on(first, "kcat", "-b", "127.0.0.1", *group).split() == ["value"] * 3
