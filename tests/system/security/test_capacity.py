"""Many TLS clients within the memory of a gateway."""

import contextlib
import resource
from pathlib import Path

from support.kafka import Record, batch
from support.secure import Site

CLIENTS = 1000


def test_a_thousand_tls_clients_produce_within_130_megabytes(tmp_path):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    records = batch([Record(None, bytes(20_000), 1_700_000_000_000)])
    with Site(tmp_path, {"memory": "130M"}) as site, contextlib.ExitStack() as stack:
        site.add_user("ada")
        site.cli("topic", "create", "t")
        site.allow("ada", "write", "--topic", "t")
        clients = [stack.enter_context(site.kafka("ada")) for _ in range(CLIENTS)]
        offsets = [client.produce("t", 0, records) for client in clients]
        assert offsets == list(range(CLIENTS))
        status = Path(f"/proc/{site.process.pid}/status").read_text()
        peak_bytes = int(status.split("VmHWM:")[1].split()[0]) * 1024
        print(f"peak resident memory: {peak_bytes / 1e6:.0f} MB")
        assert peak_bytes < 130e6
