"""Applied settings with `local.topics`, and the watermark of a request (format 1.78).

`record` made the archive. It is not run again: the point is that the bytes are old.
"""

import tarfile
from pathlib import Path

from support import Broker, stored
from support.producers import produce_at
from support.secure import table
from support.site_settings import apply, export
from support.transforms import read, texts

ARCHIVE = Path(__file__).parent / "requested-records.tar.xz"
KEYS = {"name": "hq", "bootstrap": "127.0.0.1:1", "topics": ["*"]}
TIME_MS = 1_795_428_000_000
REQUEST = ["mirror", "request", "hq", "--topic=raw", f"--from=@{TIME_MS}", f"--to=@{TIME_MS + 9}"]


def required_features(gateway):
    return (gateway.data_dir / "sluice.meta").read_text().splitlines()[1].split("+")[1:]


def record(directory):
    with Broker(directory, stored.KEEP_FOREVER) as gateway:
        apply(gateway, table("mirror", KEYS | {"local.topics": ["raw"]}), "--force")
        gateway.cli("topic", "create", "raw")
        produce_at(gateway, "raw", b"first", TIME_MS)
        gateway.cli(*REQUEST)
        gateway.stop()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def test_a_request_continues_and_the_feature_is_required_only_while_it_is_used(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="tar")
    with Broker(tmp_path, stored.KEEP_FOREVER) as gateway:
        settings = export(gateway)
        assert 'local.topics = ["raw"]' in settings
        assert required_features(gateway) == ["extended-rules", "local-topics"]
        produce_at(gateway, "raw", b"second", TIME_MS + 1)
        gateway.cli(*REQUEST)
        assert texts(read(gateway, "raw.requested")) == ["first", "second"]
        apply(gateway, table("mirror", KEYS))
        assert required_features(gateway) == ["extended-rules"]
        apply(gateway, settings)
        assert required_features(gateway) == ["extended-rules", "local-topics"]
