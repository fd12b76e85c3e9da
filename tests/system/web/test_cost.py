"""What the page costs a gateway of 130 MB that is full of partitions. `-s` prints figures."""

import concurrent.futures
import os
import re
import statistics
import time
from pathlib import Path

import pytest

from support import Broker, free_port
from support.mirror_tables import completed
from support.page import SECTIONS, get
from support.producers import produce


@pytest.mark.timed
@pytest.mark.parametrize(("thousands", "is_mirrored"), [(10, False), (7, True)])
def test_ten_pages_on_a_full_gateway(tmp_path, thousands, is_mirrored):
    mirror = completed(f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:{free_port()}"\n')
    with Broker(tmp_path, tables=mirror if is_mirrored else "") as broker:
        for number in range(thousands):
            broker.cli("topic", "create", f"t{number}", "-p", 1000)
        for _ in range(30):
            produce(broker, "t0", ["x" * 1_000_000])

        def status_kilobytes(name):
            status = Path(f"/proc/{broker.process.pid}/status").read_text()
            return int(re.search(rf"{name}:\s*(\d+)", status)[1])

        def load(path):
            start = time.monotonic()
            return len(get(broker, path).body.encode()), time.monotonic() - start

        before = status_kilobytes("VmRSS")
        overview = [load("/") for _ in range(11)]
        size = overview[-1][0] + sum(
            load(f"/ui/{name}")[0] for name in ("style.css", "live.js", "icon.svg")
        )
        seconds = statistics.median(seconds for _, seconds in overview)
        paths = [*SECTIONS, "/ui/records?topic=t0", "/ui/records?topic=t0&partition=0&key=none"]
        with concurrent.futures.ThreadPoolExecutor(10) as pages:
            list(pages.map(load, paths * 5))
        peak = status_kilobytes("VmHWM")
        print(f"overview: {seconds * 1000:.0f} ms, {size} bytes; kB resident: {before} to {peak}")
        assert size < 150_000
        assert peak * 1024 < 130_000_000
        assert seconds < 0.2 or not os.environ.get("TEST_TIMING")
