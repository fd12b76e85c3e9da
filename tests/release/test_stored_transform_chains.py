"""The order of a chain, and an id that a table has taken (format 1.34), hold in later releases.

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.producers import produce
from support.transforms import deploy_builtin, listed, read_until

ARCHIVE = Path(__file__).parent / "transform-chains.tar.xz"
TABLE = """[[transform]]
name = "copy"
builtin = "keep"
var.FIELDS = "n,who"
input.topic = "raw"
output.topics = ["out"]
"""


def reading(number, who='"Ada"'):
    return f'{{"n":{number},"who":{who}}}'


def record(directory):
    """The table continues a deployed transform, which is then deleted."""
    with Broker(directory, stored.KEEP_FOREVER) as broker:
        broker.cli("topic", "create", "raw")
        deploy_builtin(broker, "only", "filter", "-i raw --on ingest --var WHERE=who==Ada")
        deploy_builtin(broker, "hide", "redact", "-i raw --on ingest --var FIELDS=who")
        deploy_builtin(broker, "copy", "keep", "-i raw -o out --var FIELDS=n,who")
        broker.stop()
        broker.tables = TABLE
        broker.start()
        produce(broker, "raw", [reading(1)])
        read_until(broker, "out", reading(1, "null"))
        broker.cli("transform", "delete", "copy")
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


def test_a_stored_chain_keeps_its_order_and_a_table_its_position(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, stored.KEEP_FOREVER, TABLE) as broker:
        assert listed(broker).keys() == {"only", "hide", "copy"}
        produce(broker, "raw", [reading(2, '"Bob"'), reading(3)])
        expected = [reading(1, "null"), reading(3, "null")]
        assert read_until(broker, "out", expected[-1]) == expected
