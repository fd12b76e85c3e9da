"""Later releases judge a start by the stored baseline of the routes (format 1.32).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, free_port, stored, wait_until
from support.producers import publish
from support.rules import findings
from support.secure import table
from support.transforms import deploy_builtin

ARCHIVE = Path(__file__).parent / "routes.tar.xz"
RULES = {"mqtt.rules": "plant/# -> plant untransformed=true"}


def mirrors(*names):
    keys = {"bootstrap": f"127.0.0.1:{free_port()}", "topics": ["mqtt"]}
    return "".join(table("mirror", {"name": name} | keys) for name in names)


def record(directory):
    """Mirror old is older than the redaction, and neither mirror gets the topic plant."""
    with Broker(directory, stored.KEEP_FOREVER, mirrors("hq", "old")) as gateway:
        publish(gateway.mqtt_port, [("door", b'{"ssn":1}')])
        deploy_builtin(gateway, "pii", "redact", "-i mqtt --on mirror --mirror hq --var FIELDS=ssn")
        gateway.stop()
        gateway.settings |= RULES
        gateway.start()
        publish(gateway.mqtt_port, [("plant/1", b"1")])
        wait_until(lambda: findings(gateway, "routes"), "the warning")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_protections_and_gaps_are_known(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER | RULES, mirrors("hq", "old", "new")) as gateway:
        assert not findings(gateway, "transform pii")
        routes = gateway.cli("site", "routes", "mqtt").stdout
        for name in ("old", "new"):
            assert f"to mirror {name}: without the field ssn" in routes
        assert len(findings(gateway, "routes")) == 2
