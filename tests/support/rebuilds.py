"""For tests that copy, restore or corrupt the data directory of a member."""

import re
import shutil
from pathlib import Path

from kafka.record.util import calc_crc32c

from .broker import Broker
from .cluster import Cluster, Node
from .waiting import wait_until


def wait_for_line(node: Node, text: str) -> None:
    """Waits until the node's log has this text."""
    wait_until(lambda: text in node.log(), f"{node} to log {text!r}")


def last_line(node: Node) -> str:
    """Of a node that has exited, the reason."""
    return node.log().splitlines()[-1]


def marker(node: Node) -> dict[str, str]:
    """The fields of sluice.meta."""
    lines = (node.data_dir / "sluice.meta").read_text().splitlines()
    return dict(line.split("=") for line in lines[1:])


def write_checked(file: Path, body: str) -> None:
    """Writes sluice.meta or sluice.progress with a valid checksum."""
    file.write_text(f"{body}crc32c={calc_crc32c(body.encode()):08x}\n")


def set_features(broker: Broker, features: str) -> None:
    """Makes the marker and its copy require these features, which `+` separates."""
    for name in ("sluice.meta", "sluice.identity"):
        body = (broker.data_dir / name).read_text().split("crc32c=")[0]
        write_checked(broker.data_dir / name, re.sub(r"(format=\d).*", rf"\1+{features}", body))


def restore(node: Node, image: Path) -> None:
    """Replaces the data directory of a stopped node by a copy of `image`."""
    shutil.rmtree(node.data_dir)
    shutil.copytree(image, node.data_dir)


def wait_until_whole(cluster: Cluster) -> None:
    """Waits until all nodes are members and report no problem, and notes their present ids."""

    def is_whole(node: Node) -> bool:
        try:
            report = node.admin_json("/cluster")
        except OSError, AssertionError:
            return False
        return len(report["members"]) == len(cluster.nodes) and not report["health"]["problems"]

    wait_until(lambda: all(map(is_whole, cluster.nodes)), "the cluster to be whole")
    for node in cluster.nodes:
        node.node_id = node.admin_json("/cluster")["node_id"]
