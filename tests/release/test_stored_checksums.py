"""The same settings have the same checksums (format 1.72) in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from record_directories import without_owner

from support import stored, wait_until
from support.cluster import Cluster
from support.rebuilds import write_checked
from support.site_settings import reload, reloadable
from support.stored_cluster import unpack
from support.two_gateways import health, wait_for_health

ARCHIVE = Path(__file__).parent / "settings-checksums.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {
    "mqtt.rules": "plant/+ -> readings key={1}",
    "mqtt.publish.rules": "commands -> cmd/{key} topic=rule expiry=30s",
}
TABLES = """
[[mirror]]
name = "hq"
site = "plant"
bootstrap = "127.0.0.1:1"
topics = ["readings"]
target = "{site}.{topic}"
headers = "text"

[[mqtt.bridge]]
name = "cloud"
address = "127.0.0.1:1"
client.id = "plant"
forward = ["plant/#"]

[[transform]]
name = "hide"
builtin = "redact"
on = "ingest"
input.topic = "private"
var.FIELDS = "operator"
"""


def cluster_in(directory):
    cluster = Cluster(directory, settings=SETTINGS)
    for node in cluster.nodes:
        node.tables += TABLES
    return cluster


def differences(node):
    return [text for text in health(node)["problems"] if "settings differ" in text]


def record(directory):
    with cluster_in(directory) as cluster:
        for node in cluster.nodes:
            wait_for_health(node, healthy=True)
        for node in cluster.nodes:
            node.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        for node in cluster.nodes[:2]:
            # Without the identity of these files, the unpacked directory does not count as a copy.
            for progress in node.data_dir.glob("sluice.progress*"):
                lines = progress.read_text().splitlines(keepends=True)[:-1]
                write_checked(progress, "".join(line for line in lines if "file=" not in line))
            archive.add(node.data_dir, f"node-{node.node_id}/data", filter=without_owner)


def test_running_nodes_agree_with_the_stored_checksums_of_the_third(tmp_path):
    unpack(ARCHIVE, tmp_path)
    cluster = cluster_in(tmp_path)
    first, second, _ = cluster.nodes
    with reloadable(first), second:
        # Once this difference shows, the node has registered all its checksums anew.
        first.settings["mqtt.rules"] = "door/# -> doors"
        assert reload(first) is None
        [difference] = wait_until(lambda: differences(first), "the difference")
        assert "the MQTT settings differ (node 1 against node 2, node 3)" in difference
