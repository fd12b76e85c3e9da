"""A timeline and tagged batches (formats 1.35 and 1.46) give the same times in later releases.

The `record` functions made the archives. They are not run again: the bytes must be old.
"""

import csv
import tarfile
import time
from pathlib import Path

import pytest

from support.clocks import ClockedBroker
from support.producers import publish

ARCHIVE = Path(__file__).parent / "clock-timeline.tar.xz"
EVIDENCE_ARCHIVE = Path(__file__).parent / "clock-evidence.tar.xz"
# 2027-01-15T08:00:00Z
RECORDED_AT = 1_800_000_000


def record(directory, path=ARCHIVE):
    """One reading was stamped three hours early, and one after the clock was set."""
    gateway = ClockedBroker(directory)
    gateway.clock.boot(RECORDED_AT + 60 - 3 * 3600 - time.time())
    with gateway:
        publish(gateway.mqtt_port, [("boiler", b"early")])
        gateway.clock.set(gateway.clock.shift + 3 * 3600)
        publish(gateway.mqtt_port, [("boiler", b"right")])
        gateway.stop()
    with tarfile.open(path, "w:xz") as archive:
        archive.add(gateway.data_dir, "data")


def record_evidence(directory):
    """The same. Only a step has set the clock, so the section for 0.4.0 lacks the correction."""
    record(directory, EVIDENCE_ARCHIVE)


@pytest.mark.default
@pytest.mark.parametrize("path", [ARCHIVE, EVIDENCE_ARCHIVE], ids=["1.35", "1.46"])
def test_stored_readings_keep_their_correction(tmp_path, path):
    with tarfile.open(path) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    gateway = ClockedBroker(tmp_path)
    gateway.clock.boot(RECORDED_AT + 86_400 - time.time())
    with gateway:
        rows = csv.DictReader(gateway.cli("consume", "mqtt", "--output", "csv").stdout.splitlines())
        hours = [(row["value"], row["time_utc"][11:13]) for row in rows]
    assert hours == [("early", "08"), ("right", "08")]
