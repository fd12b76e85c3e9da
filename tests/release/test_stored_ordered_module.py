"""Later releases run a module that has come with an order (format 1.66).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import re
import tarfile
from pathlib import Path

from support import Broker, stored, wait_until
from support.ordered_modules import declaration, provide, running_hash, variant
from support.orders import MEMORY, Operator
from support.site_settings import export
from support.transforms import read, texts

ARCHIVE = Path(__file__).parent / "ordered-module.tar.xz"
SITE = "plant-7"


def record(directory):
    """The order has a module on ingest and no mirror. The gateway has no file of the module."""
    with Broker(directory / "centre") as centre:
        operator = Operator(directory, centre)
        # The messages of panics name the directory in which the module was built.
        paths = re.compile(rb"/[\w./-]*/registry/src/[\w.-]+")
        provide(directory, paths.sub(lambda path: b"." * len(path[0]), variant(1)))
        with operator.gateway(SITE) as gateway:
            assert operator.apply(SITE, declaration(on="ingest"))[0] == "applied"
            gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_the_stored_module_runs(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER | {"memory": MEMORY}) as gateway:
        assert wait_until(lambda: running_hash(gateway), "the module") in export(gateway)
        gateway.cli("produce", "raw", stdin='{"ssn":1}\n')
        assert texts(read(gateway, "raw")) == ['{"ssn":null}']
