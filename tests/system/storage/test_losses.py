"""Whatever deletes or skips acknowledged records on one node, the loss list names them."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, free_port, page, wait_until
from support.damage import used_bytes
from support.forwarding import LimitedBroker, bridge_table, numbered, wait_for_counts
from support.kafka import Connection, Record, batch
from support.losses import entries, mirror_table, wait_for_entries
from support.mqtt_client import Client
from support.producers import publish

NOW_MS = int(time.time() * 1000)


def produce(broker, numbers, topic="t", padding=0):
    with Connection(broker.bootstrap) as connection:
        for number in numbers:
            record = Record(b"%d" % number, os.urandom(padding), NOW_MS + number)
            connection.produce(topic, 0, batch([record]))


def mirror(broker):
    return broker.admin_json("/mirrors")["mirrors"][0]


@pytest.mark.default
def test_a_loss_outlives_its_topic_a_kill_and_a_change_of_shards(tmp_path):
    with Broker(tmp_path, {"shards": 2}, mirror_table(f"127.0.0.1:{free_port()}")) as gateway:
        for topic in ("t", "unread"):
            gateway.cli("topic", "create", topic)
            produce(gateway, range(10), topic)
        gateway.cli("topic", "delete", "unread")
        assert gateway.cli("losses").stdout == "No losses are recorded.\n"
        gateway.cli("topic", "trim", "t", "--offset", 4)
        gateway.cli("topic", "delete", "t")
        gateway.kill()
        gateway.settings["shards"] = 1
        gateway.start()
        assert entries(gateway) == {
            ("t", 0, 3, "mirror", "hq", "trim", "lost"),
            ("t", 4, 9, "mirror", "hq", "topic_deleted", "lost"),
        }
        report = json.loads(gateway.cli("losses", "--output", "json").stdout)
        times = {(row["first_timestamp_ms"], row["last_timestamp_ms"]) for row in report["losses"]}
        assert times == {(NOW_MS, NOW_MS + 3), (NOW_MS + 4, NOW_MS + 9)}
        assert report["lost_records"] == gateway.metrics().total("sluice_lost_records") == 10
        assert "4-9" in gateway.cli("losses").stdout
        assert "4-9" in page.get(gateway, "/ui/losses").text
        assert "sluice losses" in gateway.status_text()
        missing = "sluice_mirror_missing_records_total"
        wait_until(lambda: gateway.metrics().total(missing) == 10, "the mirror's count")


@pytest.mark.parametrize("is_killed", [False, True])
def test_after_a_full_disk_the_list_has_exactly_what_the_centre_lacks(tmp_path, is_killed):
    settings = {"storage.bytes.max": "16M", "shards": 2}
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", settings, mirror_table(centre.bootstrap)) as gateway,
    ):
        gateway.cli("topic", "create", "t")
        produce(gateway, range(5))
        wait_until(lambda: mirror(gateway)["records"] == 5, "the first records")
        centre.stop()
        produce(gateway, range(5, 300), padding=100_000)
        assert {one[3:] for one in entries(gateway)} == {("mirror", "hq", "disk_full", "lost")}
        if is_killed:
            gateway.kill()
            gateway.start()
        centre.start()
        with Connection(centre.bootstrap) as reader:
            wait_until(lambda: reader.read("t")[-1].key == b"299", "the backlog")
            absent = set(range(300)) - {int(one.key) for one in reader.read("t")}
        lost = ("t", min(absent), max(absent), "mirror", "hq", "disk_full", "lost")
        wait_for_entries(gateway, lost)
        assert mirror(gateway)["missing_records"] == len(absent)


def test_what_a_bridge_had_queued_leaves_the_list_when_it_arrives(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        cloud.is_up = False
        publish(gateway.mqtt_port, [("plant/a", b"%50000d" % number) for number in range(100)])
        wait_for_counts(gateway, lag_records=100)
        gateway.cli("topic", "trim", "mqtt", "--offset", 90)
        assert entries(gateway) == {("mqtt", 0, 89, "bridge", "cloud", "trim", "lost")}
        cloud.is_up = True
        wait_for_counts(gateway, lag_records=0)
        queued = len(cloud.first_copies()) - 10
        assert queued > 0
        wait_for_entries(gateway, ("mqtt", queued, 89, "bridge", "cloud", "trim", "lost"))
        gateway.stop()
        gateway.start()
        wait_for_counts(gateway, missing_records=90 - queued)


def leave_session(broker, client_id, topic_filter):
    client = Client(broker.mqtt_port, client_id, clean=False)
    client.subscribe(1, (topic_filter, 1))
    client.disconnect()


@pytest.mark.parametrize("ending", ["trim", "topic_deleted"])
def test_only_the_session_whose_messages_were_deleted_is_listed(tmp_path, ending):
    with Broker(tmp_path) as broker:
        publish(broker.mqtt_port, numbered(0, 1))
        leave_session(broker, "valve", "plant/a")
        leave_session(broker, "pump", "plant/b")
        watcher = Client(broker.mqtt_port, "watcher")
        watcher.subscribe(1, ("plant/a", 1))
        for message in numbered(1, 21):
            publish(broker.mqtt_port, [message])
            watcher.message()
        command = ("trim", "mqtt", "--offset", 21) if ending == "trim" else ("delete", "mqtt")
        broker.cli("topic", *command)
        wait_for_entries(broker, ("mqtt", 1, 20, "mqtt_session", "valve", ending, "lost"))


@pytest.mark.default
def test_a_session_that_resumes_below_the_log_start_may_have_missed_messages(tmp_path):
    with Broker(tmp_path) as broker:
        publish(broker.mqtt_port, numbered(0, 1))
        leave_session(broker, "valve", "plant/a")
        publish(broker.mqtt_port, numbered(1, 21))
        broker.stop()
        broker.start("--mqtt-listen=off")
        broker.cli("topic", "trim", "mqtt", "--offset", 15)
        broker.kill()
        broker.start()
        assert Client(broker.mqtt_port, "valve", clean=False).message()[1] == b"15"
        assert entries(broker) == {("mqtt", 1, 14, "mqtt_session", "valve", "trim", "possible")}
        assert broker.metrics().total("sluice_recent_losses") == 0


def test_dead_letters_that_expire_are_a_loss_and_other_records_are_not(tmp_path):
    settings = {"log.retention.ms": 500, "log.retention.check.interval.ms": 200}
    with Broker(tmp_path, settings) as broker:
        for topic in ("t", "t.dead-letter"):
            broker.cli("topic", "create", topic)
            produce(broker, range(3), topic)
        wait_for_entries(broker, ("t.dead-letter", 0, 2, "dead_letters", "", "retention", "lost"))


def test_offsets_that_are_skipped_after_a_lost_journal_are_only_possible_losses(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", "t")
        broker.stop()
        broker.start()
        produce(broker, range(10))
        broker.kill()
        for file in broker.data_dir.glob("journal/*/*"):
            if "checkpoint" not in file.name:
                file.unlink()
        broker.start()
        wait_until(lambda: entries(broker), "the loss")
        report = broker.admin_json("/losses")
        assert report["lost_records"] <= 10 < report["possibly_lost_records"]


def test_a_zeroed_block_at_the_end_of_the_journal_is_reported_as_a_few_records(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        gateway = Broker(tmp_path / "gateway")
        with gateway:
            gateway.cli("topic", "create", "t")
            gateway.cli("topic", "create", "idle", "--partitions", 20)
            produce(gateway, range(40), padding=3000)
            # The journal head follows within 10 ms.
            time.sleep(1)
        ring = gateway.data_dir / "journal/shard-000/ring-0000.journal"
        with ring.open("r+b") as file:
            os.pwrite(file.fileno(), bytes(4096), (used_bytes(ring) - 1) // 4096 * 4096)
        gateway.tables = mirror_table(centre.bootstrap)
        with gateway:
            produce(gateway, [40])
            wait_until(lambda: "hq" in {row[4] for row in entries(gateway)}, "the mirror's loss")
            report = gateway.admin_json("/losses")
            assert 1 <= report["lost_records"] <= 2
            assert 1 <= report["possibly_lost_records"] <= 32
            assert max(row["records"] for row in report["losses"]) <= 32
            (count,) = re.findall(r"up to ([\d,]+) records", gateway.status_text())[:1]
            assert int(count.replace(",", "")) <= 34


def test_a_kill_during_the_deletion_of_a_topic_leaves_its_backlog_listed(tmp_path, fault_disk):
    disk = fault_disk()
    settings = {"data.dir": str(disk.mount / "data"), "shards": 1}
    tables = mirror_table(f"127.0.0.1:{free_port()}")
    with Broker(tmp_path, settings, tables) as gateway, ThreadPoolExecutor() as pool:
        gateway.cli("topic", "create", "t")
        produce(gateway, range(10))
        time.sleep(6)
        # The deletion is written, and the broker waits for its flush.
        disk.tell("slow 4000000 0 0")
        deleting = pool.submit(gateway.cli, "topic", "delete", "t", check=False)
        time.sleep(2)
        gateway.kill()
        disk.tell("slow 0 0 0")
        gateway.start()
        deleting.result()
        assert {one[:6] for one in entries(gateway)} == {
            ("t", 0, 9, "mirror", "hq", "topic_deleted")
        }


def test_a_session_that_stays_offline_after_a_restart_is_listed(tmp_path):
    with Broker(tmp_path) as broker:
        leave_session(broker, "valve", "plant/a")
        publish(broker.mqtt_port, numbered(0, 20))
        broker.stop()
        broker.start()
        # The scan of the backlogs shows nowhere.
        time.sleep(8)
        broker.cli("topic", "delete", "mqtt")
        wait_for_entries(broker, ("mqtt", 0, 19, "mqtt_session", "valve", "topic_deleted", "lost"))


def test_the_deletion_of_more_partitions_than_the_list_holds_counts_each_once(tmp_path):
    with Broker(tmp_path, tables=mirror_table(f"127.0.0.1:{free_port()}")) as gateway:
        gateway.cli("topic", "create", "t", "--partitions=1030")
        lines = "".join(f'{{"partition":{index},"value":"1"}}\n' for index in range(1030))
        gateway.cli("produce", "t", "-f", "json", stdin=lines)
        gateway.cli("topic", "delete", "t")
        assert gateway.admin_json("/losses")["lost_records"] == 1030
