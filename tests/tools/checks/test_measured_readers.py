"""Each file of the daemon that reads a log has a load in `./tests/bench reads`, or a reason."""

import importlib
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# The methods of `Partition` that return batches. Its `read` is the one with an isolation.
READ = re.compile(
    r"\.(try_read|try_read_stable|read_stable|read_parts)\(|\.read\([^;]*\bIsolation::"
)


def test_a_new_reader_joins_the_benchmark(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "tests/benchmark/reads")
    reads = importlib.import_module("reads")
    daemon = ROOT / "daemon"
    sources = {str(path.relative_to(daemon)): path.read_text() for path in daemon.rglob("*.rs")}
    found = {name for name, text in sources.items() if READ.search(text)}
    measured = {reader.source for reader in reads.READERS.values()}
    assert measured <= found
    unlisted = {name for name in found - measured if not name.startswith("node/")}
    assert unlisted <= set(reads.UNMEASURED), "list them in tests/benchmark/reads/reads.py"
