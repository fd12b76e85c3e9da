"""Later releases know which orders a site has accepted (format 1.42).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import json
import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.orders import Operator, rejected, sign
from support.site_settings import export

ARCHIVE = Path(__file__).parent / "fleet-orders.tar.xz"
SITE = "plant-7"
# The PKCS #8 form of an Ed25519 key, without the 32 bytes of its seed.
KEY_PREFIX = "MC4CAQAwBQYDK2VwBCIEI"


def operator_with_fixed_keys(directory, centre):
    for name, seed in (("fleet.key", "A" * 43), ("spare.key", "A" * 42 + "B")):
        (directory / name).touch(0o600)
        label = "PRIVATE KEY-----"
        (directory / name).write_text(f"-----BEGIN {label}\n{KEY_PREFIX}{seed}\n-----END {label}\n")
    centre.cli("topic", "create", f"{SITE}.sluice-orders")
    return Operator(directory, centre)


def send(operator, key, serial, level):
    body = json.dumps({"text": f'mqtt.rules = "{level}/# -> plant"\n'})
    operator.inject(SITE, "settings", sign(key, SITE, "settings", serial, "POST /site/apply", body))


def record(directory):
    """The spare key has applied settings with the serial 1000."""
    with Broker(directory / "centre") as centre:
        operator = operator_with_fixed_keys(directory, centre)
        send(operator, operator.spare, 1000, "stored")
        with operator.gateway(SITE) as gateway:
            assert operator.result(SITE, "settings", 1000)["status"] == 200
            gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_serial_the_key_and_the_revision_are_known(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path / SITE)
    with Broker(tmp_path / "centre") as centre:
        operator = operator_with_fixed_keys(tmp_path, centre)
        gateway = operator.gateway(SITE)
        gateway.settings |= stored.KEEP_FOREVER
        with gateway:
            send(operator, operator.key, 2000, "retired")
            wait_until(lambda: rejected(gateway) == {"retired": 1}, "the first key to be retired")
            send(operator, operator.spare, 999, "old")
            wait_until(lambda: rejected(gateway).get("old"), "the serial to be old")
            assert "stored/#" in export(gateway)
            send(operator, operator.spare, 1001, "new")
            assert operator.result(SITE, "settings", 1001)["status"] == 200
