"""Status records at a centre, and `sluice fleet status --serve`."""

import contextlib
import json
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from confluent_kafka import Producer

from support import PATIENCE_SECONDS, free_port, wait_until
from support.command import binary, environment
from support.metrics import Metrics

TOPIC = "sluice-fleet"


def simulate(centre: Any, gateways: Iterable[tuple[str, dict[str, Any] | None]]) -> None:
    """Writes status records as docs/formats/fleet-status.md describes them; None deletes."""
    producer = Producer({"bootstrap.servers": centre.bootstrap, "partitioner": "murmur2"})
    for site, fields in gateways:
        value: dict[str, Any] = {
            "v": 1,
            "version": "0.1.0",
            "health": "ok",
            "ttl": 3600,
            "lag": 0,
            "lag_age": 0,
        }
        value |= {"uptime": 86400, "written": 86400 * 1000, "disk": 1000, "free": 900}
        value |= {"lost": 0, "month": 1, **(fields or {})}
        clock_ms = time.time_ns() // 10**6 + value.pop("offset_ms", 0)
        text = None if fields is None else json.dumps(value)
        producer.produce(TOPIC, text, f"{site}/1", headers={"clock": str(clock_ms)})
        producer.poll(0)
    assert producer.flush(PATIENCE_SECONDS) == 0


@contextlib.contextmanager
def exporter(centre: Any, port: int | None = None) -> Iterator[Callable[[], Any]]:
    """Runs `--serve`, and yields a function that scrapes it."""
    address = f"127.0.0.1:{port or free_port()}"
    command = [binary(), "fleet", "status", "--brokers", centre.bootstrap, "--serve", address]

    def scrape() -> Metrics | None:
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://{address}/metrics") as page,
        ):
            return Metrics(page.read().decode())
        return None

    process = subprocess.Popen(command, env=environment())
    try:
        wait_until(scrape, "the exporter")
        yield scrape
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)
