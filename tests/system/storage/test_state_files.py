"""Damage to any one small file of a data directory costs no record and no identity.

The files are the rows of `STATE_FILES`, as the manual's generated table lists them.
"""

import re
from pathlib import Path

import pytest

from support import Broker, free_port, wait_until
from support.producers import deliver
from support.transforms import read, texts

PAGE = Path(__file__).parents[3] / "docs/formats/second-copies.md"


def table():
    """For each row, the name of the file and that of its copy, if it has one."""
    text = PAGE.read_text().split("generated: files -->")[1].replace("shard-NNN", "shard-000")
    return [re.findall("`(.*?)`", line) for line in text.splitlines() if "`" in line]


def content_of(file):
    return file.read_bytes() if file.exists() else None


def wait_until_rewritten(file, damaged):
    wait_until(lambda: content_of(file) not in (damaged, None), f"a new {file.name}")


def remove(file):
    file.unlink()


def empty(file):
    file.write_bytes(b"")


def zero(file):
    file.write_bytes(bytes(file.stat().st_size))


def flip_bit(file):
    content = bytearray(file.read_bytes())
    if content:
        content[len(content.rstrip(b"\0")) // 2] ^= 1
    file.write_bytes(content)


@pytest.mark.parametrize("damage", [remove, empty, zero, flip_bit])
@pytest.mark.parametrize("is_member", [False, True])
def test_each_file_may_be_damaged_and_each_pair_is_restored(tmp_path, is_member, damage):
    address = f"127.0.0.1:{free_port()}"
    settings = {"cluster.seeds": address, "rpc.listen": address} if is_member else {}
    with Broker(tmp_path, settings) as broker:
        data = broker.data_dir
        broker.cli("topic", "create", "t")
        sent = ["first"]
        deliver(broker, "t", sent)
        broker.stop()
        marker = (data / "sluice.meta").read_text()
        listed = {name for row in table() for name in row}
        assert {file.name for file in data.iterdir() if file.is_file()} <= listed

        for row in table():
            present = [name for name in row if (data / name).exists()]
            for name in present:
                damage(data / name)
                damaged = content_of(data / name)
                assert broker.try_start() is None, f"{name}: {broker.log()}"
                sent.append(name)
                deliver(broker, "t", [name])
                wait_until(lambda: texts(read(broker, "t")) == sent, f"the records after {name}")
                if len(present) == 2:
                    wait_until_rewritten(data / name, damaged)
                broker.stop()
                assert (data / "sluice.meta").read_text() == marker, name
        assert ("sluice.progress.copy" if is_member else "sluice.catalog") in sent
