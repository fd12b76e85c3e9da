"""io_uring may complete a file operation with EAGAIN, as on Linux 5.10."""

import subprocess
from pathlib import Path

import pytest

from support import Broker
from support.losses import entries
from support.producers import produce
from support.transforms import read, texts

READINGS = [f"{number}.{'0' * 5000}" for number in range(1, 41)]


def test_reads_writes_and_flushes_that_end_with_eagain_are_repeated(tmp_path):
    library, report = tmp_path / "busy_ring.so", tmp_path / "replaced"
    flags = ["-O1", "-Wall", "-Werror", "-shared", "-fPIC"]
    source = Path(__file__).parent / "busy_ring.c"
    subprocess.run(["cc", *flags, "-o", library, source, "-ldl"], check=True)
    broker = Broker(tmp_path)
    broker.environment = {"LD_PRELOAD": str(library), "BUSY_RING": str(report)}
    with broker:
        if "io_uring" not in broker.log():
            pytest.skip("the broker does not use io_uring here")
        broker.cli("topic", "create", "t")
        for end, values in ((broker.kill, READINGS[:20]), (broker.stop, READINGS[20:])):
            produce(broker, "t", values)
            end()
            broker.start()
        assert texts(read(broker, "t")) == READINGS
        assert entries(broker) == set()
    assert set(report.read_text()) == set("rwf")
    assert "os error 11" not in broker.log()
