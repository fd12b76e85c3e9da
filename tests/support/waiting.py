"""Waiting for a condition instead of sleeping."""

import time
from collections.abc import Callable

# Ends a test that hangs. It is far above what a loaded machine needs and asserts nothing on speed.
PATIENCE_SECONDS = 120
POLL_SECONDS = 0.05


def wait_until[T](condition: Callable[[], T], what: str, seconds: float = PATIENCE_SECONDS) -> T:
    """Calls `condition` until its result is true, and returns that result."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}; last result: {result!r}")
        time.sleep(POLL_SECONDS)
    return result
