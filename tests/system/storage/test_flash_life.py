"""The owner sees how long the flash lasts: in the verdict, the page, the metrics and the fleet."""

import json
import os
import time

import pytest
from confluent_kafka import Producer

from support import PATIENCE_SECONDS, Broker, wait_until
from support.loop_disk import UNSHARE_MOUNTS
from support.mirror_tables import completed
from support.producers import produce

FAST_CLOCK = {"SLUICE_TEST_TIMEOUT_DIVISOR": "10"}
PAGE_BYTES = 16384
CAPACITY_BYTES = 10**9


def finding(broker):
    checks = broker.admin_json("/status")["checks"]
    return next((one for one in checks if one["name"] == "flash"), None)


def put_on_encrypted_emmc(broker):
    """Gives the broker a /sys/dev/block of its own; returns the directory of the registers."""
    if os.geteuid() != 0:
        pytest.skip("a mount namespace needs root")
    root = broker.data_dir.parent
    device, card = root.stat().st_dev, root / "mmcblk0"
    slaves = root / f"block/{os.major(device)}:{os.minor(device)}/slaves"
    for directory in slaves, card / "device", card / "mmcblk0p2/partition":
        directory.mkdir(parents=True)
    (slaves / "mmcblk0p2").symlink_to(card / "mmcblk0p2")
    (card / "size").write_text(f"{CAPACITY_BYTES // 512}\n")
    for name, text in {"type": "MMC", "life_time": "0x01 0x03", "pre_eol_info": "0x01"}.items():
        (card / "device" / name).write_text(f"{text}\n")
    mount = 'mount --bind "$0" /sys/dev/block && exec "$@"'
    broker.prefix = [*UNSHARE_MOUNTS, "sh", "-c", mount, str(root / "block")]
    return card / "device"


def waiting_producer(broker):
    """A function that sends records, each after the acknowledgement of the last."""
    broker.cli("topic", "create", "t")
    producer = Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 0})

    def send(count):
        for _ in range(count):
            producer.produce("t", b"21.5")
            assert producer.flush(PATIENCE_SECONDS) == 0

    return send


def send_until(send, holds, seconds):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline
        send(200)
        time.sleep(0.5)


@pytest.mark.default
def test_each_flush_counts_as_a_page_and_a_burst_is_no_warning(tmp_path):
    with Broker(tmp_path, {"storage.flash": "on"}) as broker:
        send = waiting_producer(broker)
        before = broker.metrics().total("sluice_disk_programmed_bytes_total")
        send(50)
        after = broker.metrics().total("sluice_disk_programmed_bytes_total")
        assert after - before >= 50 * PAGE_BYTES and after % PAGE_BYTES == 0
        assert finding(broker)["status"] == "ok"


@pytest.mark.parametrize(("value", "effective"), [("auto", "on"), ("off", "off")])
def test_emmc_is_recognised_and_its_registers_warn(tmp_path, value, effective):
    broker = Broker(tmp_path, {"storage.flash": value})
    registers = put_on_encrypted_emmc(broker)
    with broker:
        settings = {one["key"]: one for one in broker.admin_json("/config")["settings"]}
        assert (settings["storage.flash"]["effective"] or value) == effective
        assert "20 to 30 % of its life used" in broker.status_text()
        assert finding(broker)["status"] == "ok"
        assert broker.metrics().total("sluice_disk_emmc_life_time", type="b") == 3
        (registers / "pre_eol_info").write_text("0x02\n")
        assert finding(broker)["status"] == "warning"
        assert broker.metrics().total("sluice_disk_emmc_pre_eol_info") == 2


def test_the_estimate_reaches_the_page_the_metrics_and_the_fleet(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nstatus.interval = 1\n'
        )
        broker = Broker(tmp_path / "gateway", tables=mirror + "topics = []\n")
        put_on_encrypted_emmc(broker)
        with broker:
            broker.stop()
            broker.start(variables=FAST_CLOCK)
            send = waiting_producer(broker)
            send_until(send, lambda: "lasts" in finding(broker)["detail"], 60)
            assert "assuming 900 cycles (the rating of High Endurance" in broker.status_text()
            assert "Flash lasts" in broker.admin("GET", "/")[1]
            assert broker.metrics().total("sluice_disk_flash_life_seconds", cycles="900") > 0

            def reported():
                rows = json.loads(centre.cli("fleet", "status", "--output", "json").stdout)
                return next((one["flash"] for one in rows if "estimate" in one["flash"]), None)

            flash = wait_until(reported, "the estimate at the centre")
            assert flash["card"]["life_time"] == [1, 3]
            days = 0.75 * CAPACITY_BYTES * 900 / flash["estimate"]["bytes_per_day"]
            assert flash["estimate"]["life_seconds"] == pytest.approx(days * 86400, abs=1)
            send_until(send, lambda: "each acknowledgement" in finding(broker)["detail"], 10)
            assert finding(broker)["status"] == "ok"
            assert "mainly Kafka producer 'rdkafka at 127." in finding(broker)["detail"]


def test_the_estimate_counts_what_other_programs_write_to_the_device(tmp_path):
    broker = Broker(tmp_path)
    statistics = put_on_encrypted_emmc(broker).parent / "stat"
    with broker:
        broker.stop()
        broker.start(variables=FAST_CLOCK)

        def is_named():
            statistics.write_text(f"1 0 8 0 1 0 {int(time.monotonic() * 10_000)} 0 0 0 0\n")
            return "other programs" in finding(broker)["detail"]

        wait_until(is_named, "the other programs in the verdict")
        assert broker.admin_json("/status")["flash"]["estimate"]["bytes_per_day"] > 10**10


@pytest.mark.default
def test_idle_partitions_do_not_add_to_the_wear(tmp_path):
    """The journal head lists all logs. Each commit overwrites it, but only in the page cache."""

    def programmed_bytes():
        before = broker.metrics().total("sluice_disk_programmed_bytes_total")
        for number in range(10):
            produce(broker, "t", [str(number)])
            time.sleep(0.1)
        return broker.metrics().total("sluice_disk_programmed_bytes_total") - before

    with Broker(tmp_path, {"storage.flash": "on"}) as broker:
        broker.cli("topic", "create", "t")
        usual_bytes = min(programmed_bytes(), programmed_bytes())
        broker.cli("topic", "create", "idle", "--partitions", 1000)
        wait_until(lambda: programmed_bytes() <= usual_bytes, "a second without other writes")
