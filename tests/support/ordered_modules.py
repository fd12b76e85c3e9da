"""Modules that an operator sends with orders, and gateways that have no copy of them."""

import hashlib
import random
from pathlib import Path

from .broker import Broker
from .orders import Operator
from .secure import table
from .transforms import listed, module

NAME = "private"
FILE = "/etc/sluice/site-files/private.wasm"
# A transform whose module neither the operator nor a site has.
MISSING_MODULE = """[[transform]]
name = "missing"
file = "/etc/sluice/site-files/missing.wasm"
input.topic = "raw"
on = "ingest"
"""


def variant(seed: int, padding_bytes: int = 16) -> bytes:
    """The example `redact`, with a custom section that does not compress."""
    section = b"\x01x" + random.Random(seed).randbytes(padding_bytes)
    size = bytes((len(section) >> shift) & 0x7F | 0x80 for shift in (0, 7, 14, 21)) + b"\0"
    return Path(module("redact")).read_bytes() + b"\0" + size + section


def provide(directory: Path, contents: bytes) -> str:
    """Puts a module into `site-files` of a directory, and returns its hash."""
    (directory / "site-files").mkdir(exist_ok=True)
    (directory / "site-files/private.wasm").write_bytes(contents)
    return hashlib.sha256(contents).hexdigest()


def declaration(**keys: object) -> str:
    """The table of that module, by default on the mirror. `_` in a key stands for a dot."""
    usual: dict[str, object] = {"name": NAME, "file": FILE, "input.topic": "raw"}
    place = {} if "on" in keys else {"on": "mirror", "mirror": "hq"}
    own = {key.replace("_", "."): value for key, value in keys.items()}
    return str(table("transform", usual | place | own))


def running_hash(gateway: Broker) -> str | None:
    """The hash that `transform list` shows, once the transform runs."""
    row = listed(gateway).get(NAME)
    return str(row["module_sha256"]) if row and row["state"] == "running" else None


def received_bytes(gateway: Broker) -> float:
    """What the connections for orders and modules have received in this run."""
    return float(gateway.metrics().total("sluice_orders_link_bytes_total", direction="received"))


def leave_order(operator: Operator, site: str, text: str, *flags: str) -> str:
    """Sends a file without waiting for the site, and returns the command's notices."""
    file = operator.write(site, text)
    return operator.run("apply", file, "--timeout=0s", *flags, check=False).stderr
