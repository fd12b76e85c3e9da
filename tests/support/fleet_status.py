"""Status records at a centre, and `sluice fleet status --serve`."""

import contextlib
import json
import random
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
    """Writes status records as docs/formats/fleet-status.md describes them; None deletes.

    The fields `node`, `age_ms` and `offset_ms` set the key, the timestamp and the clock.
    """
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
        key = f"{site}/{value.pop('node', 1)}"
        seen_ms = time.time_ns() // 10**6 - value.pop("age_ms", 0)
        clock_ms = seen_ms + value.pop("offset_ms", 0)
        text = None if fields is None else json.dumps(value)
        producer.produce(TOPIC, text, key, headers={"clock": str(clock_ms)}, timestamp=seen_ms)
        producer.poll(0)
    assert producer.flush(PATIENCE_SECONDS) == 0


def finding(name: str, detail: str, advice: str, status: str = "warning") -> dict[str, str]:
    return {"name": name, "status": status, "detail": detail, "advice": advice}


def reporting(*findings: dict[str, str]) -> dict[str, Any]:
    """The fields of a gateway that has these findings, the worst first."""
    health = "error" if findings[0]["status"] == "failed" else "warning"
    fields = {"health": health, "problem": findings[0]["detail"][:100]}
    return fields | {"problems": len(findings), "findings": list(findings)}


FULL_DISK = finding(
    "storage",
    "the disk is full, so new records are refused",
    "free some space, or set storage.bytes.max",
    "failed",
)
LOW_SPACE = finding("free space", "only 1.1 GB of 31.2 GB are free", "set storage.bytes.max")
DENIED_TOPIC = finding(
    "mirror headquarters",
    "mirror headquarters cannot deliver topic vibration: the centre denies writing to it; "
    "lag 12345, the oldest 2 h old",
    "allow it at the centre; `sluice mirror status` shows each topic",
)
EXPIRING = finding("certificates", "gateway.pem expires in 12 days", "renew it")
WORN = finding("flash", "the card lasts 7 months at this rate", "raise storage.flush.budget")


def ordinary_fleet(site_count: int, seed: int = 1) -> Iterator[tuple[str, dict[str, Any]]]:
    """Sites in the middle of an upgrade and of a rollout. One in thirty has a problem."""
    chance = random.Random(seed)
    now_ms = time.time_ns() // 10**6
    card = {"kind": "SD card", "capacity_bytes": 32 * 10**9, "cycles": 3000, "page_bytes": 16384}
    problems = [
        reporting(FULL_DISK, DENIED_TOPIC) | {"free": 0, "lag": 12345, "lag_age": 7200},
        reporting(DENIED_TOPIC) | {"lag": 12345, "lag_age": 7200},
        reporting(LOW_SPACE) | {"free": 11 * 10**8},
        reporting(EXPIRING) | {"expiry": now_ms // 1000 + 12 * 86400},
        reporting(WORN, LOW_SPACE) | {"free": 11 * 10**8},
    ]
    for number in range(site_count):
        life = {"life_seconds": chance.randint(3, 30) * 365 * 86400}
        fields = {
            "host": f"gw-{number}",
            "version": chance.choices(["0.7.0", "0.6.0", "0.5.0"], [70, 28, 2])[0],
            "serial": now_ms - chance.choices([2, 500, 2000], [60, 35, 5])[0] * 3_600_000,
            "changed": chance.random() < 0.01,
            "renewal": {"state": "proven", "name": f"gw-{number}"},
            "expiry": now_ms // 1000 + 300 * 86400,
            "month": chance.randint(10**7, 10**9),
            "disk": 312 * 10**8,
            "free": chance.randint(10, 28) * 10**9,
            "flash": {"card": card, "estimate": life | {"bytes_per_day": 1, "basis_seconds": 600}},
            "ntp": True,
        }
        if chance.random() < 1 / 30:
            fields |= chance.choices(problems, [1, 8, 6, 12, 3])[0]
        yield f"plant-{number}", fields


@contextlib.contextmanager
def server(centre: Any, address: str, *flags: object) -> Iterator[subprocess.Popen[bytes]]:
    """Runs `--serve`, without waiting for it. `flags` take the place of `--brokers`."""
    flags = flags or ("--brokers", centre.bootstrap)
    command = [binary(), "fleet", "status", *map(str, flags), "--serve", address]
    process = subprocess.Popen(command, env=environment())
    try:
        yield process
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def exporter(centre: Any, port: int | None = None, *flags: object) -> Iterator[Callable[[], Any]]:
    """Runs `--serve`, and yields a function that scrapes it."""
    address = f"127.0.0.1:{port or free_port()}"

    def scrape() -> Metrics | None:
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://{address}/metrics") as page,
        ):
            return Metrics(page.read().decode())
        return None

    with server(centre, address, *flags):
        wait_until(scrape, "the exporter")
        yield scrape
