"""Bridges and mirrors after a restore, and after tiering is turned off."""

import shutil

from support import Broker, losses, tiered, wait_until
from support.kafka import Connection
from support.tier_steps import tier


def arrived(centre, topic, last):
    """The centre's records, once they include this value."""
    wait_until(lambda: topic in centre.cli("topic", "list").stdout.split(), "the centre's topic")
    with Connection(centre.bootstrap) as kafka:
        wait_until(lambda: last in [one.value for one in kafka.read(topic)], "the last record")
        return kafka.read(topic)


def bridged(tmp_path, bucket, centre):
    address = f"mqtt://127.0.0.1:{centre.mqtt_port}"
    table = f'[[mqtt.bridge]]\nname = "cloud"\naddress = "{address}"\nforward = ["p/#"]\n'
    return Broker(tmp_path / "site", bucket.settings | {"mqtt.publish.rules": "t -> p/old"}, table)


def replace_hardware(broker):
    broker.cli("tier", "flush")
    broker.kill()
    shutil.rmtree(broker.data_dir)
    tier(broker, "restore")
    broker.start()


def test_a_restored_bridge_does_not_send_the_history_again(tmp_path, bucket):
    with Broker(tmp_path / "centre") as centre, bridged(tmp_path, bucket, centre) as broker:
        tiered.create(broker, "t")
        broker.cli("produce", "t", stdin="1\n2\n")
        arrived(centre, "mqtt", b"2")
        replace_hardware(broker)
        broker.cli("produce", "t", stdin="3\n")
        assert [one.value for one in arrived(centre, "mqtt", b"3")] == [b"1", b"2", b"3"]


def test_offsets_that_are_used_again_are_forwarded_by_the_present_rule(tmp_path, bucket):
    with Broker(tmp_path / "centre") as centre, bridged(tmp_path, bucket, centre) as broker:
        broker.cli("produce", "t", stdin="1\n2\n")
        arrived(centre, "mqtt", b"2")
        broker.stop()
        broker.settings["mqtt.publish.rules"] = "t -> p/new"
        broker.start()
        replace_hardware(broker)
        broker.cli("produce", "t", stdin="3\n4\n5\n")
        topics = [one.key for one in arrived(centre, "mqtt", b"5")]
        assert topics[-4:] == [b"p/old", *[b"p/new"] * 3]


def test_a_lagging_mirror_continues_on_the_disk_when_tiering_is_turned_off(tmp_path, bucket):
    centre = Broker(tmp_path / "centre")
    with Broker(tmp_path / "site", bucket.settings, losses.mirror_table(centre.bootstrap)) as site:
        tiered.create(site, "t")
        tiered.fill(site, "t", range(1000))
        wait_until(lambda: tiered.wait_until_evicted(site, "t") > 880, "the last eviction")
        configs = ("-c", "remote.storage.enable=false", "-c", "remote.log.delete.on.disable=true")
        site.cli("topic", "alter", "t", *configs)
        with centre:
            missing = 1000 - len(arrived(centre, "t", tiered.value(999)))
        wait_until(lambda: site.admin_json("/losses")["lost_records"] == missing > 0, "the loss")
