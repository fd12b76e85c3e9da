"""Release 0.2.0 never misreads compressed journal commits."""

import tarfile
from pathlib import Path

from support import Broker
from support.kafka import Connection
from support.old_releases import old_binary

ARCHIVE = Path(__file__).parents[2] / "release/compressed-commits.tar.xz"


def test_the_last_release_refuses_compressed_commits_until_a_clean_stop(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    broker = Broker(tmp_path, {"log.retention.ms": -1, "offsets.retention.minutes": 2**31 - 1})
    broker.program = old_binary("42fb9c4d")
    code = broker.try_start()
    broker.kill()
    assert code == 2 and "unknown kind of entry" in broker.log(), broker.log()
    for broker.program in (None, old_binary("42fb9c4d")):
        with broker:
            with Connection(broker.bootstrap) as reader:
                values = [one.value for one in reader.read("t")]
            assert values == [b"reading %d;" % number * 2000 for number in range(5)]
            broker.stop()
