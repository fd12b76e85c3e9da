"""Later releases know a site's order in force, and its early records (format 1.50).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import base64
import json
import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.orders import Operator
from support.secure import table
from support.site_settings import apply
from support.transforms import read, texts

ARCHIVE = Path(__file__).parent / "order-in-force.tar.xz"
SITE = "plant-7"
HIDE = {"name": "hide", "builtin": "redact", "var.FIELDS": "who", "input.topic": "raw"}
REDACTION = table("transform", HIDE | {"on": "ingest"})


def record(directory):
    """A new gateway has stored a reading. Its order has a redaction on ingest, and no mirror."""
    with Broker(directory / "centre") as centre:
        operator = Operator(directory, centre)
        operator.run("apply", operator.write(SITE, REDACTION), "--timeout=0s", check=False)
        centre.stop()
        with operator.gateway(SITE) as gateway:
            gateway.cli("produce", "raw", stdin='{"who":"ada"}\n')
            centre.start()
            for _ in range(2):
                operator.run("get", "status", SITE)
            gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_a_new_centre_gets_the_order_and_the_redacted_reading(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path / SITE)
    with Broker(tmp_path / "centre", stored.KEEP_FOREVER) as centre:
        operator = Operator(tmp_path, centre)
        gateway = operator.gateway(SITE)
        gateway.settings |= stored.KEEP_FOREVER
        with gateway:
            result = wait_until(lambda: operator.records(SITE), "the order in force")[0]
            order = base64.b64decode(json.loads(result.value)["in_force"]["order"])
            assert json.loads(json.loads(order[65:])["body"])["text"] == REDACTION
            apply(gateway, operator.mirror(SITE) + REDACTION)
            readings = wait_until(lambda: read(centre, f"{SITE}.raw"), "the reading")
            assert texts(readings) == ['{"who":null}']
