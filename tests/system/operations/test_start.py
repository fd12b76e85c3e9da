"""What keeps a start from happening: whose files they are, whether the disk has room."""

import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from support import binary
from support import wait_until
from support.producers import deliver

NOBODY = 65534
# Nothing that other tests of this machine could want.
LISTENERS = ("--kafka-listen", "127.0.0.1:0", "--admin-listen", "off", "--mqtt-listen", "off")


@pytest.fixture
def place():
    """A directory that everybody may enter, which pytest's own are not."""
    if os.geteuid() != 0:
        pytest.skip("another user's files need root")
    directory = pathlib.Path(tempfile.mkdtemp(prefix="sluice-start-"))
    directory.chmod(0o755)
    yield directory
    shutil.rmtree(directory)


def start(data, *prefix, program=None):
    """Starts a broker that is expected to refuse, or is ended after a while; code and lines."""
    command = [*prefix, "timeout", "5", program or binary(), "start", "--data-dir", data,
               *LISTENERS, "--log-level", "error"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    return ended.returncode, ended.stderr.splitlines()


def test_files_of_another_user_are_one_line_and_code_2(place):
    program = shutil.copy2(binary(), place / "sluice")
    data = place / "data"
    assert start(data) == (124, [])
    for path in (data, *data.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    as_nobody = ("setpriv", f"--reuid={NOBODY}", "--clear-groups")
    assert start(data, *as_nobody, program=program) == (124, [])
    # As a start by root leaves it.
    os.chown(data / "journal/shard-000/checkpoint", 0, 0)
    code, lines = start(data, *as_nobody, program=program)
    assert code == 2, lines
    (line,) = lines
    assert "checkpoint: Permission denied" in line


def test_a_disk_without_room_for_a_new_directory_is_code_1(loop_disk):
    disk = loop_disk(64)
    with open(disk.mount / "fill", "wb") as fill, pytest.raises(OSError):
        while True:
            fill.write(bytes(1 << 20))
    code, lines = start(disk.mount / "data")
    assert code == 1, lines
    (line,) = lines
    assert "no space left on the device" in line or "No space left on device" in line
    os.remove(disk.mount / "fill")
    assert start(disk.mount / "data") == (124, [])


def test_a_disk_of_its_own_without_room_for_the_journal_is_code_1(place, loop_disk):
    """Goal: what mkfs leaves for root alone is not taken for files of another user."""
    disk = loop_disk(64, directory=place)
    program = shutil.copy2(binary(), place / "sluice")
    os.chown(disk.mount, NOBODY, NOBODY)
    room = os.statvfs(disk.mount)
    with open(disk.mount / "lost+found" / "fill", "wb") as fill:
        os.posix_fallocate(fill.fileno(), 0, room.f_bavail * room.f_frsize - (256 << 10))
    as_nobody = ("setpriv", f"--reuid={NOBODY}", "--clear-groups")
    code, lines = start(disk.mount, *as_nobody, program=program)
    assert code == 1, lines
    (line,) = lines
    assert "no space left on the device" in line
    (disk.mount / "lost+found" / "fill").unlink()
    assert start(disk.mount, *as_nobody, program=program) == (124, [])


def test_a_disk_that_is_too_small_is_code_2_and_stays_as_it_was(loop_disk):
    disk = loop_disk(20)
    code, lines = start(disk.mount / "sub" / "data")
    assert code == 2, lines
    (line,) = lines
    assert "at least 32 MiB are needed" in line
    assert [path.name for path in disk.mount.iterdir()] == ["lost+found"]


def contents(directory):
    """Names and bytes of all files but the lock."""
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_topic_with_the_longest_name_is_stored_and_comes_back(start_broker):
    """Kafka takes 249 bytes; with partition and id its directory would have more than 255."""
    broker = start_broker()
    name = "n" * 249
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(name, 11, 1)])[name].result(20)
    producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.size": 1_000_000})
    sent = [b"small", bytes(200_000)]
    for value in sent:
        producer.produce(name, value, partition=10)
        assert producer.flush(30) == 0
    broker.kill()
    broker.start()
    assert values(broker, name, 10) == sent
    broker.stop()
    broker.start()
    assert values(broker, name, 10) == sent
    (directory,) = (broker.data_dir / "logs").glob("nnn*-10~*")
    assert len(directory.name) == 255 and list(directory.glob("*.log"))
    admin.delete_topics([name])[name].result(20)
    wait_until(lambda: not directory.exists(), "the directory to be removed")
    broker.stop()


def values(broker, topic, partition):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "none",
                         "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, 0)])
    found = []
    while (message := consumer.poll(20)) is not None and message.error() is None:
        found.append(message.value())
    consumer.close()
    return found


@pytest.mark.default
def test_records_whose_journal_is_gone_are_one_line_and_code_2(start_broker, tmp_path):
    broker = start_broker(flags=["--shards", "2"])
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for number in range(1_000):
        producer.produce("kept", b"%d" % number * 100)
    assert producer.flush(30) == 0
    broker.stop()
    journal = broker.data_dir / "journal"
    for gone in (journal, journal / "shard-001"):
        away = gone.rename(tmp_path / "away")
        (broker.data_dir / "sluice.clean").unlink(missing_ok=True)
        before = contents(broker.data_dir)
        code, lines = start(broker.data_dir)
        assert code == 2, lines
        (line,) = lines
        named = str(gone.relative_to(broker.data_dir))
        assert f"data directory {broker.data_dir}: {named} is missing" in line
        assert "restore" in line and "logs/" in line
        assert contents(broker.data_dir) == before
        shutil.rmtree(gone, ignore_errors=True)
        away.rename(gone)
    broker.start()
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "none"})
    assert consumer.get_watermark_offsets(TopicPartition("kept", 0), timeout=20) == (0, 1_000)
    consumer.close()


def test_a_disk_that_is_mounted_late_keeps_its_records(start_broker, loop_disk):
    """Goal: a broker that began on the empty mount point does not touch the disk mounted over it, and
    ends so that the next start serves it. Method: the orderly stop at the end writes a checkpoint."""
    disk = loop_disk(64)
    broker = start_broker(disk.mount / "data", ["--log-retention-check-interval-ms", "300"])
    sent = [b"%d" % number for number in range(100)]
    deliver(broker, "kept", sent, partition=0)
    broker.kill()
    disk.detach()
    broker.start()
    deliver(broker, "kept", [b"below the mount"], partition=0)
    disk.attach()
    before = contents(disk.mount)
    assert broker.process.wait(30) == 1
    assert contents(disk.mount) == before
    assert f"data directory {broker.data_dir}: replaced or removed" in broker.log()
    broker.start()
    assert values(broker, "kept", 0) == sent


def test_a_name_of_ours_that_is_a_fifo_is_one_line_and_code_2(tmp_path):
    data = tmp_path / "data"
    assert start(data) == (124, [])
    for name in ("sluice.lock", "sluice.meta"):
        file = (data / name).rename(tmp_path / "kept")
        os.mkfifo(data / name)
        code, lines = start(data)
        assert code == 2, lines
        (line,) = lines
        assert f"`{name}` is a FIFO" in line
        (data / name).unlink()
        file.rename(data / name)
    assert start(data) == (124, [])


def test_a_limit_of_file_sizes_is_one_line_at_the_start(tmp_path):
    # 64 KiB: the journal does not fit, and the kernel's signal for that ends nobody.
    code, lines = start(tmp_path / "data", "prlimit", "--fsize=65536")
    assert code == 2, lines
    (line,) = lines
    assert "file size limit reached (ulimit -f)" in line and "journal/" in line
    assert start(tmp_path / "data") == (124, [])
