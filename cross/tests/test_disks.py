"""The broker on each file system, under a real kernel that boots once for all tests."""

import json
import random

import pytest
from disk_machine import DRIVER_VARIABLES, MKFS, DiskMachine, missing_programs
from machine import REMOTE_ADDRESS

from support import Broker, wait_until
from support.mqtt_client import PUBACK, Client
from support.producers import deliver, produce, publish
from support.transforms import read, texts

MIRROR = f"""
[[mirror]]
name = "centre"
site = "plant"
target = "{{topic}}"
bootstrap = ["{REMOTE_ADDRESS}"]
topics = ["mqtt"]
"""
FILE_SYSTEMS = ("ext4", "f2fs", "btrfs", "xfs")
READING_COUNT = 40
# A batch of this size goes directly to its segment.
LARGE_BATCH_BYTES = 100_000


@pytest.fixture(scope="module")
def booted(tmp_path_factory):
    if missing := missing_programs():
        pytest.skip(f"needs {', '.join(missing)}; `cross/test disks` installs them on Debian")
    with DiskMachine(tmp_path_factory.mktemp("disks")) as machine:
        yield machine


@pytest.fixture
def machine(booted):
    booted.configure()
    booted.run(": >/log")
    yield booted
    booted.kill_broker()
    booted.unmount()
    log = booted.run("cat /log")
    print(log)
    assert "panicked" not in log


def count_flushes(machine, write, count):
    """For each call of `write`, the flushes between its request and its acknowledgement."""
    flushes = []
    for _ in range(count):
        before = machine.device_counters()["flush_operations"]
        write()
        flushes.append(machine.device_counters()["flush_operations"] - before)
    return flushes


def connect_sensor(machine):
    """A function that publishes one reading and waits for its acknowledgement."""
    sensor = Client(machine.mqtt_port, "sensor", keep_alive=0)

    def send_reading():
        sensor.publish("line/1", "21.5", qos=1, packet_id=1)
        sensor.expect(PUBACK, 1)

    send_reading()
    # The flushes of a new topic and a new journal could hide a missing one.
    wait_until(lambda: is_disk_idle(machine), "the disk to be idle")
    return send_reading


def is_disk_idle(machine):
    before = machine.device_counters()["wr_bytes"]
    machine.run("sleep 1")
    return machine.device_counters()["wr_bytes"] == before


@pytest.mark.parametrize("driver", DRIVER_VARIABLES)
@pytest.mark.parametrize("stack", [*MKFS, "overlay-on-f2fs"])
def test_each_lone_acknowledgement_follows_a_device_flush(machine, stack, driver):
    machine.format(stack.removeprefix("overlay-on-"))
    if stack.startswith("overlay-on-"):
        machine.cover_with_overlay()
    large_value = random.Random(1).randbytes(LARGE_BATCH_BYTES)
    for directory in ("new", "existing"):
        machine.start_broker(driver)
        readings = count_flushes(machine, connect_sensor(machine), READING_COUNT)
        batches = count_flushes(machine, lambda: produce(machine, "mqtt", [large_value]), 10)
        print(f"flushes in the {directory} directory: {readings=} {batches=}")
        assert min(readings) > 0
        assert min(batches) > 0
        machine.kill_broker()


@pytest.mark.parametrize("driver", DRIVER_VARIABLES)
@pytest.mark.parametrize("file_system", [*FILE_SYSTEMS, "btrfs-existing"])
def test_the_broker_restarts_and_forwards_on_a_full_disk(machine, tmp_path, file_system, driver):
    readings = [f"{number}.{'0' * 5000}" for number in range(100)]
    machine.format(file_system.removesuffix("-existing"))
    machine.configure(MIRROR)
    machine.start_broker(driver)
    publish(machine.mqtt_port, [("line/1", reading) for reading in readings])
    if file_system.endswith("-existing"):
        # The copy has copy-on-write files, as a directory of release 0.4.0 has.
        machine.kill_broker()
        machine.run("mv /data/sluice /data/old && cp -a /data/old /data/sluice && rm -r /data/old")
        machine.start_broker(driver)
    machine.run("fill_disk")
    assert machine.is_broker_running()
    machine.kill_broker()
    machine.run("fill_disk")
    address = f"127.0.0.1:{machine.remote_port}"
    settings = {"kafka.listen": address, "kafka.advertise": REMOTE_ADDRESS}
    centre = Broker(tmp_path, settings)
    centre.kafka_port = machine.remote_port
    centre.bootstrap = address

    def has_forwarded(values):
        assert machine.is_broker_running()
        return texts(read(centre, "mqtt")) == values

    with centre:
        machine.start_broker(driver)
        wait_until(lambda: has_forwarded(readings), "the stored readings at the centre")
        machine.run("rm /data/ballast; sync")
        deliver(machine, "mqtt", ["later"])
        wait_until(lambda: has_forwarded([*readings, "later"]), "a new reading at the centre")


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_the_wear_model_covers_what_the_device_writes(machine, file_system):
    metric = "sluice_disk_programmed_bytes_total"
    machine.format(file_system)
    machine.start_broker()
    send_reading = connect_sensor(machine)
    machine.run("sync")
    modelled_before = machine.disk_metrics().total(metric)
    written_before = machine.device_counters()["wr_bytes"]
    for _ in range(READING_COUNT):
        send_reading()
    written = (machine.device_counters()["wr_bytes"] - written_before) / READING_COUNT
    modelled = (machine.disk_metrics().total(metric) - modelled_before) / READING_COUNT
    print(f"bytes for each reading: {written=} {modelled=}")
    # The model rounds up to flash pages.
    assert written <= modelled <= written + (32 << 10)


@pytest.mark.parametrize(
    "file_system, options, status",
    [
        *[(file_system, "noatime", "ok") for file_system in FILE_SYSTEMS],
        ("ext4", "nobarrier", "warning"),
        ("btrfs", "nobarrier", "warning"),
        ("f2fs", "fsync_mode=nobarrier", "warning"),
    ],
)
def test_doctor_counts_the_flushes_of_its_trial_writes(machine, file_system, options, status):
    machine.format(file_system, options)
    check = machine.doctor()["device flushes"]
    print(check)
    assert check["status"] == status


def test_ubifs_is_flash(machine):
    machine.run("ubimkvol /dev/ubi0 -N data -s 200MiB && mount -t ubifs ubi0:data /data")
    machine.start_broker()
    publish(machine.mqtt_port, [("line/1", "21.5")])
    card = json.loads(machine.get("/status"))["flash"]["card"]
    assert card["kind"] == "raw flash"
    # Wear is spread over the whole UBI device, not only over the volume.
    assert 240 << 20 < card["capacity_bytes"] <= 256 << 20
    assert machine.doctor()["device flushes"]["status"] == "skipped"
