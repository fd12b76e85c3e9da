"""The links between nodes: who is refused, who counts as down, and what an idle cluster costs."""

import contextlib
import socket
import time
from pathlib import Path

import pytest

from support import PATIENCE_SECONDS, wait_until
from support.kafka import Record, batch

RUBBISH = [
    b"GET /metrics HTTP/1.1\r\n\r\n",
    b"hi\n",
    b"\x16\x03\x01\x02\x00" + bytes(512),
    b"SLNK\x09\x00\x00\x00",
    b"SLNK\x01\x00\xff\xff" + b"\xff" * 100_000,
    b"SLNK\x01\x01\x00\x00" + bytes(range(256)),
]


def refusals(node, limit):
    return node.metrics().total("sluice_limit_reached_total", limit=limit)


def lines(node, text):
    return [line for line in node.log().splitlines() if text in line]


def health(node):
    return node.admin_json("/cluster")["health"]


def wait_until_healthy(cluster):
    def is_healthy(node):
        report = node.admin_json("/cluster")
        voters = [member for member in report["members"] if member["voter"]]
        return report["health"]["healthy"] and len(voters) == len(cluster.nodes)

    wait_until(lambda: all(map(is_healthy, cluster.nodes)), "a healthy cluster")


def send(node, data):
    """Sends bytes to the RPC port and waits until the node closes the connection."""
    host, port = node.rpc_address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), PATIENCE_SECONDS) as connection:
        try:
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(4096):
                pass
        except TimeoutError:
            raise
        except OSError:
            return


@pytest.mark.default
def test_rubbish_a_wrong_secret_and_a_foreign_cluster_get_one_line_each(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t")
    wait_until_healthy(cluster)
    node = cluster.nodes[0]

    send(node, b"")
    for data in RUBBISH:
        send(node, data)
    wait_until(lambda: refusals(node, "peer_protocol") == len(RUBBISH), "all rubbish to be counted")
    [line] = lines(node, "peer_protocol")
    assert "not a Sluice node" in line
    assert "GET /met" in line

    # A cluster of its own, which is then pointed at the other one.
    stranger = make_cluster(1).nodes[0]
    stranger.stop()
    stranger.seeds = [stranger.rpc_address, node.rpc_address]
    stranger.spawn()
    for one in (node, stranger):
        wait_until(lambda one=one: lines(one, "peer_secret"), "the secret to be refused")
    stranger.kill()
    stranger.secret_file = cluster.secret_file
    stranger.spawn()
    wait_until(lambda: "different cluster" in stranger.log(), "the cluster to be refused")
    wait_until(lambda: lines(node, "peer_cluster"), "the cluster to be refused")

    assert len(lines(node, "peer_secret")) == len(lines(node, "peer_cluster")) == 1
    assert cluster.brokers(node) == {1, 2, 3}
    assert cluster.produce("t", 0, batch([Record(None, b"a", -1)])) == 0


@pytest.mark.default
def test_a_minority_is_not_ready_and_says_why(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t", 3)
    wait_until_healthy(cluster)
    first, second, third = cluster.nodes
    assert first.metrics().total("sluice_cluster_peers_up") == 2

    def are_hosts_known():
        return all(member.get("host") for member in first.admin_json("/cluster")["members"])

    wait_until(are_hosts_known, "each node to store its host name")
    third.kill()
    wait_until(lambda: health(first)["under_replicated"] == 3, "three partitions without node 3")
    assert health(first)["nodes_down"] == [3]
    assert first.is_ready()
    status = first.cli("status", check=False)
    assert status.returncode == 1
    assert "(node 3)" in first.status_text()

    second.pause()
    wait_until(lambda: not first.is_ready(), "the minority to be noticed")
    code, reason = first.admin("GET", "/readyz")
    assert code == 503
    assert "minority" in reason
    assert "node 2, node 3" in reason
    addresses = [member["rpc"] for member in first.admin_json("/cluster")["members"][1:]]
    assert all(address in reason for address in addresses)
    assert f"nothing responds at {', '.join(addresses)}" in first.admin("GET", "/status")[1]
    wait_until(lambda: first.metrics().total("sluice_partitions_leaderless") == 3, "no leaders")
    assert first.metrics().total("sluice_cluster_quorum") == 0

    cluster.heal()
    wait_until_healthy(cluster)


@pytest.mark.parametrize("shards", [(1, 1, 1), (1, 2, 3)])
def test_a_paused_leader_returns_with_the_leaders_that_the_others_have(make_cluster, shards):
    cluster = make_cluster(start=False)
    for node, count in zip(cluster.nodes, shards, strict=True):
        node.settings |= {"shards": count, "memory": "512M"}
    cluster.start()
    cluster.create_topic("t", 6)
    for offset, node in enumerate(cluster.nodes):
        node.pause()
        cluster.wait_until_in_sync("t")
        for partition in range(6):
            assert (
                cluster.produce("t", partition, batch([Record(None, bytes(200_000), -1)])) == offset
            )
        node.resume()
        wait_until_healthy(cluster)
        wait_until(
            lambda: len({repr(cluster.partitions("t", one)) for one in cluster.nodes}) == 1,
            "all nodes to report the same leaders",
        )
    cluster.assert_replicas_identical("t")


def test_a_stopping_node_hands_over_before_it_closes_its_links(make_cluster):
    cluster = make_cluster()
    cluster.create_topic("t", 12)
    wait_until_healthy(cluster)
    node = cluster.leader("t")
    node.stop()
    [line] = lines(node, "handed over leaderships")
    assert "remaining=0" in line
    for other in cluster.others(node):
        wait_until(lambda one=other: lines(one, "node has shut down"), "the shutdown to be seen")


def test_nodes_find_each_other_after_all_have_new_rpc_addresses(make_cluster):
    cluster, spare = make_cluster(), make_cluster(start=False)
    cluster.create_topic("t")
    wait_until_healthy(cluster)
    for node, other in zip(cluster.nodes, spare.nodes, strict=True):
        node.kill()
        node.rpc_address, node.seeds = other.rpc_address, other.seeds
    cluster.start()
    assert cluster.produce("t", 0, batch([Record(None, b"a", -1)])) == 0


def cpu_seconds(node):
    total = 0
    for task in Path(f"/proc/{node.process.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError):
            total += int((task / "schedstat").read_text().split()[0])
    return total / 1e9


def test_a_thousand_idle_partitions_sleep(make_cluster):
    """CPU time depends on the build and the machine, so it is only printed."""
    cluster = make_cluster(settings={"memory": "130M", "shards": 1}, namespaces=True)
    cluster.create_topic("idle", 1000)
    wait_until_healthy(cluster)
    nodes = cluster.nodes

    def awake():
        return sum(node.metrics().total("sluice_cluster_replicas_awake") for node in nodes)

    def sample():
        return [(cluster.network.sent_bytes(node.index), cpu_seconds(node)) for node in nodes]

    wait_until(lambda: awake() == 0, "all groups to sleep")
    before, started = sample(), time.monotonic()
    time.sleep(20)
    after, elapsed = sample(), time.monotonic() - started
    for node, (sent, cpu), (sent_after, cpu_after) in zip(nodes, before, after, strict=True):
        rate, share = (sent_after - sent) / elapsed, (cpu_after - cpu) / elapsed
        print(f"{node}: sends {rate:.0f} B/s, uses {share:.2%} of a core")
        assert 0 < rate < 2000
