"""io_uring may complete a write with EAGAIN, as on Linux 5.10."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.producers import produce
from support.transforms import read, texts


def test_a_write_that_ends_with_eagain_is_repeated(tmp_path, fault_disk):
    disk = fault_disk()
    with Broker(tmp_path, {"data.dir": str(disk.mount / "data")}) as broker:
        if "io_uring" not in broker.log():
            pytest.skip("the broker does not use io_uring here")
        broker.cli("topic", "create", "t")
        disk.tell("busy write always .journal")
        with ThreadPoolExecutor() as pool:
            produced = pool.submit(produce, broker, "t", ["kept"])
            wait_until(lambda: disk.figures()["failed_writes"] > 20 or produced.done(), "retries")
            disk.tell("heal")
            assert produced.result() == 0
        assert disk.figures()["failed_writes"] > 20
        assert texts(read(broker, "t")) == ["kept"]
