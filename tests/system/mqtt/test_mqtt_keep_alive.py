"""TCP probes the clients with a keep-alive of 0, and no others."""

from pathlib import Path

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.cluster_mqtt import connect

ESTABLISHED = "01"
KEEP_ALIVE_TIMER = "02"


def seconds_until_probe(client):
    """Of the broker's socket for this client. None if no probe is scheduled."""
    ports = [f"{end[1]:04X}" for end in (client.socket.getpeername(), client.socket.getsockname())]

    def timers():
        """While other sockets come and go, the kernel's list can repeat or omit a row."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        established = [row for row in rows if row[3] == ESTABLISHED]
        return [row[5] for row in established if [row[1][-4:], row[2][-4:]] == ports]

    kind, hundredths = wait_until(timers, "the socket")[0].split(":")
    return int(hundredths, 16) / 100 if kind == KEEP_ALIVE_TIMER else None


def check_probes(node):
    pinging, silent = connect(node, keep_alive=600), connect(node, keep_alive=0)
    assert 15 * 60 < wait_until(lambda: seconds_until_probe(silent), "the timer") <= 20 * 60
    assert seconds_until_probe(pinging) is None


@pytest.mark.default
def test_a_single_node_probes(tmp_path):
    with Broker(tmp_path) as broker:
        check_probes(broker)


@pytest.mark.default
def test_the_home_and_the_nodes_that_relay_probe(tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        for node in cluster.nodes:
            check_probes(node)
