"""The routes remember a mirror's transform after its removal (format 1.77).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.secure import table
from support.site_settings import reload, reloadable

ARCHIVE = Path(__file__).parent / "transformed-topics.tar.xz"
KEYS = {"name": "hq", "bootstrap": "127.0.0.1:1", "topics": ["*"], "site": "s", "target": "{topic}"}
MIRROR = table("mirror", KEYS)


def transform(topic):
    keys = {"name": topic, "builtin": "deadband", "var.DEADBAND": "2", "input.topic": topic}
    return table("transform", keys | {"on": "mirror", "mirror": "hq"})


def wait_for_routes(gateway, *topics):
    pairs = ",".join(f'["hq","{topic}"]' for topic in topics)
    member = f'"transformed_topics":[{pairs}]'.encode()
    catalog = gateway.data_dir / "sluice.catalog"
    wait_until(lambda: member in catalog.read_bytes(), "the stored routes")


def record(directory):
    with reloadable(Broker(directory, stored.KEEP_FOREVER, MIRROR + transform("a"))) as gateway:
        gateway.cli("topic", "create", "a", "b")
        wait_for_routes(gateway, "a")
        gateway.tables = MIRROR
        assert reload(gateway) is None
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_a_new_transform_adds_to_the_stored_topics(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path, stored.KEEP_FOREVER, MIRROR + transform("b")) as gateway:
        wait_for_routes(gateway, "a", "b")
