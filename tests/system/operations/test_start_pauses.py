"""A shard that is busy or paused during the last steps of a start does not end the broker."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

import pytest

from support import Broker, wait_until
from support.timeline import Timeline

# Above the timeout of a call to a shard.
PAUSE_SECONDS = 6


@pytest.mark.default
def test_a_start_waits_for_slow_shards(tmp_path):
    timeline = Timeline(tmp_path)

    def has_started_or_exited():
        # This listener is the last to start.
        with contextlib.suppress(OSError, HTTPException):
            return not broker.is_running() or broker.admin("GET", "/no-such-route")

    with Broker(tmp_path, {"shards": 4, "memory": "400M"}) as broker, ThreadPoolExecutor() as pool:
        for _ in range(5):
            broker.stop()
            banners = broker.log().count("Try:")
            broker.spawn(variables=timeline.environment())
            start = pool.submit(wait_until, has_started_or_exited, "the end of the start")
            while broker.log().count("Try:") == banners and not start.done():
                pass
            deadline = time.monotonic() + 0.2
            while time.monotonic() < deadline and not start.done():
                timeline.skip(PAUSE_SECONDS)
                time.sleep(0.000_05)
            start.result()
            assert broker.is_running(), broker.log()
