"""A centre, gateways that take orders from it, and the operator's commands."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

from support.broker import Broker
from support.command import run_sluice
from support.kafka import Record
from support.producers import produce
from support.transforms import read
from support.waiting import wait_until

# With less, the code of a build without optimisation alone causes a warning.
MEMORY = "400M"


def make_key(file: Path) -> str:
    """Creates a private key, and returns the public one."""
    return run_sluice("fleet", "key", file).stdout.split()[-1]


def sign(key: Path, site: str, slot: str, serial: int, call: str, body: str = "") -> bytes:
    """An order as docs/formats/fleet-orders.md describes it, signed by OpenSSL."""
    method, path = call.split()
    fields = {"site": site, "key": slot, "serial": serial, "method": method, "path": path}
    payload = json.dumps(fields | {"body": body}).encode()
    signed = key.with_suffix(".signed")
    signed.write_bytes(b"sluice order 1\0" + payload)
    command = ["openssl", "pkeyutl", "-sign", "-rawin", "-inkey", str(key), "-in", str(signed)]
    return b"\x01" + subprocess.check_output(command) + payload


def rejected(gateway: Broker) -> dict[str, int]:
    """The reasons for which a gateway has rejected records, with their counts."""
    name = "sluice_orders_rejected_total"
    # The task that takes orders starts a moment after the gateway is ready.
    wait_until(lambda: name in gateway.metrics().types, "the metrics of orders")
    metrics = gateway.metrics()
    reasons = ["oversized", "malformed", "signature", "foreign", "old", "retired", "forbidden"]
    counts = {reason: int(metrics.total(name, reason=reason)) for reason in reasons}
    return {reason: count for reason, count in counts.items() if count}


class Operator:
    """Has a key and a spare, and the files of the sites, in `directory`."""

    def __init__(self, directory: Path, centre: Any) -> None:
        self.directory, self.centre = directory, centre
        self.key, self.spare = directory / "fleet.key", directory / "spare.key"
        self.public_keys = [make_key(self.key), make_key(self.spare)]

    def node_settings(self) -> dict[str, object]:
        """The keys that make a node take orders every second."""
        return {"fleet.keys": self.public_keys, "fleet.interval": "1s", "memory": MEMORY}

    def mirror(self, site: str, /, **keys: object) -> str:
        """The usual mirror of a site, with other keys. `_` in their names stands for a dot."""
        usual = {"name": "hq", "bootstrap": self.centre.bootstrap, "site": site, "linger_ms": 10}
        usual |= {"topics": ["raw"], "target": "{site}.{topic}", "status_interval": "2s"}
        pairs = (usual | keys).items()
        lines = (f"{key.replace('_', '.')} = {json.dumps(value)}\n" for key, value in pairs)
        return "[[mirror]]\n" + "".join(lines)

    def gateway(self, site: str, **keys: object) -> Broker:
        """A gateway with such a mirror in its own file. It is not started."""
        return Broker(self.directory / site, self.node_settings(), self.mirror(site, **keys))

    def write(self, site: str, text: str) -> Path:
        """Writes the file of a site."""
        file = self.directory / f"{site}.toml"
        file.write_text(text)
        return file

    def flags(self, key: Path | None = None) -> list[str]:
        """The flags with which a command reaches the centre and signs."""
        return ["--brokers", self.centre.bootstrap, "--key", str(key or self.key)]

    def run(
        self, *arguments: object, key: Path | None = None, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs `sluice fleet ARGUMENTS`."""
        return run_sluice("fleet", *arguments, *self.flags(key), check=check)

    def apply(self, site: str, text: str, *flags: str, key: Path | None = None) -> tuple[str, str]:
        """Applies a text at one site, and returns the site's state with its details."""
        file = self.write(site, text)
        result = self.run("apply", file, "--output=json", *flags, key=key, check=False)
        if not result.stdout:
            raise AssertionError(result.stderr)
        (row,) = json.loads(result.stdout)
        if (result.returncode == 0) != (row["state"] in ("applied", "checked", "unchanged")):
            raise AssertionError(f"the exit code contradicts the state: {result}")
        return row["state"], "\n".join(row["details"])

    def records(self, site: str) -> list[Record]:
        """The records of a site's topic of orders."""
        return list(read(self.centre, f"{site}.sluice-orders"))

    def inject(self, site: str, slot: str, value: bytes) -> None:
        """Writes any bytes to a site's topic of orders."""
        produce(self.centre, f"{site}.sluice-orders", [value], key=slot.encode())

    def result(self, site: str, slot: str, serial: int) -> Any:
        """Waits for the result of an order."""

        def find() -> Any:
            records = (one for one in self.records(site) if one.key == f"{slot}.result".encode())
            results = (json.loads(record.value or b"") for record in records)
            return next((result for result in results if result["serial"] == serial), None)

        return wait_until(find, f"the result of order {serial}")

    def status(self) -> list[Any]:
        """The rows of `sluice fleet status`."""
        flags = ["--brokers", self.centre.bootstrap, "--output=json"]
        return list(json.loads(run_sluice("fleet", "status", *flags).stdout))


def now_ms() -> int:
    """The serial that the command would choose."""
    return time.time_ns() // 10**6
