"""A redaction of all topics, a converted topic and a rejected record are stored (format 1.79).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.secure import table
from support.site_settings import apply
from support.transforms import deploy_builtin, read_until

ARCHIVE = Path(__file__).parent / "redacted-topics.tar.xz"
DECLARED = {"name": "declared", "builtin": "redact", "var.FIELDS": "ssn"}
DECLARED |= {"on": "mirror", "mirror": "hq"}


def mirror(name, bootstrap, topics):
    keys = {"name": name, "bootstrap": bootstrap, "topics": topics, "site": "s"}
    return table("mirror", keys | {"target": f"{name}.{{topic}}", "linger.ms": 10})


def record(directory):
    with (
        Broker(directory / "centre") as centre,
        Broker(directory / "gateway", stored.KEEP_FOREVER) as gateway,
    ):
        apply(gateway, mirror("hq", centre.bootstrap, ["raw"]) + table("transform", DECLARED))
        gateway.cli("topic", "create", "raw")
        deploy_builtin(gateway, "deployed", "redact", "--on mirror --mirror hq --var FIELDS=pin")
        deploy_builtin(gateway, "decode", "sparkplug", "-i raw -o converted")
        deploy_builtin(gateway, "thin", "downsample", "-i raw -o thin --var INTERVAL=1m")
        gateway.cli("produce", "raw", stdin='{"ssn":1,"pin":2}\nssn=1\n1\n')
        read_until(centre, "hq.raw", "1")
        read_until(gateway, "thin", '{"ssn":1,"pin":2}')
        catalog = gateway.data_dir / "sluice.catalog"
        wait_until(lambda: b'"topic":"thin"' in catalog.read_bytes(), "the stored routes")
        for name in ("decode", "thin"):
            gateway.cli("transform", "delete", name)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_both_redactions_the_converted_topic_and_the_rejection_are_known(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path / "centre") as centre, Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        [loss] = gateway.admin_json("/losses")["losses"]
        assert (loss["reader"], loss["first_offset"], loss["cause"]) == ("hq", 1, "rejected")
        site = mirror("hq", centre.bootstrap, ["raw"]) + table("transform", DECLARED)
        converted = site + mirror("new", centre.bootstrap, ["converted"])
        refused = gateway.cli("site", "apply", "-", "--force", stdin=converted, check=False)
        assert "of topic converted" in refused.stderr
        apply(gateway, site + mirror("new", centre.bootstrap, ["thin"]), "--force")
        read_until(centre, "new.thin", '{"ssn":null,"pin":null}')
