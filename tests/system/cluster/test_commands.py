"""The command line against a cluster, and the demo of a failover."""

import json
import subprocess

import pytest

from support import PATIENCE_SECONDS, binary, environment, run_sluice, wait_until


def as_json(cluster, *arguments, check=True):
    return json.loads(cluster.cli(*arguments, "--output", "json", check=check).stdout)


def is_healthy(cluster):
    return cluster.cli("cluster", "health", check=False).returncode == 0


@pytest.mark.default
def test_members_and_health_report_a_dead_node_and_the_other_commands_work(make_cluster):
    cluster = make_cluster()
    cluster.cli("topic", "create", "orders", "-p", 3)
    cluster.cli("produce", "orders", "-p", 0, stdin="one\ntwo\n")
    wait_until(lambda: is_healthy(cluster), "a healthy cluster")
    members = as_json(cluster, "cluster", "members")
    expected = [(node.node_id, node.bootstrap, node.rpc_address, True) for node in cluster.nodes]
    assert [(one["id"], one["kafka"], one["rpc"], one["up"]) for one in members] == expected
    dead = cluster.leader("orders")
    dead.kill()
    cluster.cli("produce", "orders", "-p", 0, stdin="three\n")
    consumed = cluster.cli(
        "consume", "orders", "-g", "billing", "-o", "start", "-n", 3, "-f", "%v\n"
    ).stdout
    assert consumed.split() == ["one", "two", "three"]
    assert [one["group"] for one in as_json(cluster, "group", "list")] == ["billing"]
    cluster.wait_until_in_sync("orders")
    first = as_json(cluster, "topic", "describe", "orders")[0]["partitions"][0]
    assert (first["end"], len(first["replicas"]), len(first["in_sync"])) == (3, 3, 2)
    assert not is_healthy(cluster)
    health = as_json(cluster, "cluster", "health", check=False)
    assert (health["nodes_down"], health["has_quorum"]) == ([dead.node_id], True)
    assert "orders-0" in health["under_replicated_partitions"]
    members = as_json(cluster, "cluster", "members")
    assert [one["id"] for one in members if not one["up"]] == [dead.node_id]
    cluster.heal()
    wait_until(lambda: is_healthy(cluster), "a healthy cluster")


def test_produce_and_consume_continue_through_failovers_without_duplicates(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.create_topic("orders")
    lines = [f"{number}\n" for number in range(60_000)]
    options = {"env": environment({"SLUICE_BROKERS": cluster.bootstrap}), "text": True}
    consume = [binary(), "consume", "orders", "-o", "start", "-n", str(len(lines)), "-f", "%v\n"]
    with (tmp_path / "consumed").open("w") as output:
        consumer = subprocess.Popen(consume, stdout=output, **options)
    producer = subprocess.Popen(
        [binary(), "produce", "orders", "-q"], stdin=subprocess.PIPE, **options
    )
    try:
        for first in range(0, len(lines), 20_000):
            leader = cluster.leader("orders")
            producer.stdin.writelines(lines[first : first + 20_000])
            producer.stdin.flush()
            leader.kill()
            wait_until(lambda end=first + 20_000: cluster.end_offset("orders") >= end, "records")
            cluster.heal()
            cluster.wait_until_in_sync("orders")
        producer.stdin.close()
        assert (producer.wait(PATIENCE_SECONDS), consumer.wait(PATIENCE_SECONDS)) == (0, 0)
    finally:
        producer.kill()
        consumer.kill()
    assert (tmp_path / "consumed").read_text() == "".join(lines)
    assert cluster.end_offset("orders") == len(lines)


def test_the_demo_shows_a_failover_and_leaves_nothing_behind(tmp_path):
    arguments = ("demo", "--nodes", 3, "--seconds", 14, "--output", "json")
    output = run_sluice(*arguments, variables={"TMPDIR": str(tmp_path)}).stdout
    *lines, verdict = map(json.loads, output.splitlines())
    events = [line["event"] for line in lines if "event" in line]
    rows = [line for line in lines if "event" not in line]
    assert events[::2] == [f"node {node} is killed with SIGKILL" for node in (1, 2, 3)]
    assert events[1::2] == [f"node {node} is back and catches up" for node in (1, 2, 3)]
    outage = [row for row in rows if row["nodes_up"] == 2]
    assert len({row["leader"] for row in outage} - {None}) > 1
    assert outage[-1]["acknowledged"] > outage[-1]["by_mqtt"] > outage[0]["by_mqtt"]
    assert verdict["kept"] and rows[-1]["consumed"] == rows[-1]["acknowledged"]
    assert list(tmp_path.iterdir()) == []
    assert "expected 1, 3 or 5" in run_sluice("demo", "--nodes", 2, check=False).stderr
