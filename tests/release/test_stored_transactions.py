"""Stored transactions keep their outcome in every later release (format 3.1).

`record` made the archive. It is not run again: the point is that the bytes are old. One aborted and
one open transaction are in the checkpoint, and one of each only in the journal.
"""

import tarfile
from pathlib import Path

import pytest

from support import Broker, stored
from support.transactions import Transactor, values

ARCHIVE = Path(__file__).parent / "transactions.tar.xz"
SETTINGS = stored.KEEP_FOREVER | {"shards": 1}
PLACES = ["checkpoint", "journal"]


def record(directory):
    broker = Broker(directory, SETTINGS)
    for place, end in zip(PLACES, [broker.stop, broker.kill], strict=True):
        broker.start()
        broker.cli("topic", "create", place)
        with Transactor(broker.bootstrap, place, 1 if place == "journal" else 2) as producer:
            for value in ("committed", "aborted"):
                producer.write(place, [value])
                producer.end(commit=value == "committed")
            producer.wait_until_stable(place)
            producer.write(place, ["open"])
        end()
    with tarfile.open(ARCHIVE, "w:xz") as archive:
        archive.add(broker.data_dir, "data")


@pytest.mark.default
def test_stored_transactions_keep_their_outcome(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    with Broker(tmp_path, SETTINGS) as broker:
        for place in PLACES:
            with Transactor(broker.bootstrap, place) as successor:
                assert successor.end_offset(place) == 4
                assert values(broker.bootstrap, place) == ["committed"]
                # The coordinator's stored state lets it abort what its predecessor left open.
                successor.write(place, ["later"])
                successor.commit()
                successor.wait_until_stable(place)
            assert values(broker.bootstrap, place) == ["committed", "later"]
            everything = values(broker.bootstrap, place, committed=False)
            assert everything == ["committed", "aborted", "open", "later"]
