"""What a mirror adds to records: the codec, and its headers in both forms."""

import re

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection, Record, batch
from support.mirror_tables import completed
from support.mqtt_client import PUBREC
from support.old_releases import old_binary
from support.relay import Relay
from support.site_settings import apply

TEXT, BINARY = 'headers = "text"\n', 'headers = "binary"\n'
DOWNLINK = """downlink.topics = ["mqtt"]
downlink.target = "down.{topic}"
downlink.metadata.max.age.ms = 500
downlink.fetch.max.wait.ms = 500
"""
ATTRIBUTES_BYTE, CODEC_MASK, GZIP = 22, 7, 1


def mirror(site, centre, keys=""):
    address = f'bootstrap = "{centre.bootstrap}"'
    return completed(f'[[mirror]]\nname = "hq"\nsite = "{site}"\n{address}\nlinger.ms = 0\n{keys}')


def records(broker, count, topic="mqtt"):
    """All records of a topic, once it has at least so many."""

    def arrived():
        with Connection(broker.bootstrap) as kafka:
            try:
                found = kafka.read(topic)
            except AssertionError:
                return None
            return len(found) >= count and found

    return wait_until(arrived, f"{count} records in {topic}")


def origins(record):
    """The text origins without their ids. Every other header must be text too."""
    texts = [(key, value.decode("ascii")) for key, value in record.headers]
    assert all(text.isprintable() for _, text in texts)
    return [re.sub(r"/[\w-]{32}/", "/", text) for key, text in texts if key == "_o"]


def codec(broker, offset):
    with Connection(broker.bootstrap) as kafka:
        return kafka.fetch("mqtt", 0, offset)[ATTRIBUTES_BYTE] & CODEC_MASK


def publish_exactly_once(gateway):
    """Its record gets the binary header `mqtt.delivery`."""
    client = stored.mqtt(gateway, "boiler", clean=False)
    client.publish("plant/boiler", "21.5", qos=2, packet_id=1)
    client.expect(PUBREC, 1)
    client.release(1)
    client.disconnect()


@pytest.mark.default
def test_headers_are_text_in_both_directions_and_own_records_do_not_return(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "gateway", tables=mirror("plant", centre, DOWNLINK)) as gateway,
    ):
        publish_exactly_once(gateway)
        [reading] = records(centre, 1)
        assert "mqtt.delivery" in dict(reading.headers)
        assert origins(reading) == ["plant/mqtt/0/0"]
        assert codec(centre, 0) == GZIP

        centre.cli("produce", "mqtt", stdin="command\n")
        [command] = records(gateway, 1, "down.mqtt")
        assert origins(command) == [f"{centre.admin_json('/config')['cluster_id']}/mqtt/0/1"]


def test_a_hub_converts_the_headers_of_a_site_and_neither_sends_records_back(tmp_path):
    with (
        Broker(tmp_path / "centre") as centre,
        Broker(tmp_path / "hub") as hub,
        Broker(tmp_path / "site") as site,
    ):
        site.cli("topic", "create", "mqtt")
        apply(site, mirror("site", hub, BINARY))
        site.cli("produce", "mqtt", stdin="first\n")
        records(hub, 1)
        site.cli("mirror", "pause", "hq")
        with Connection(site.bootstrap) as kafka:
            kafka.produce("mqtt", 0, batch([Record(None, b"1970", 12_345_678)] * 3))
        site.cli("topic", "trim", "mqtt", "--offset=3")
        site.cli("mirror", "resume", "hq")
        apply(hub, mirror("hub", centre, TEXT) + mirror("hub", site, TEXT).replace('"hq"', '"to"'))
        _, second = records(centre, 2)
        assert origins(second) == ["site//0/3", "hub/mqtt/0/1"]
        assert {("_gap", b"1..3"), ("_ots", b"12345678")} <= set(second.headers)
        hub.cli("mirror", "verify", "hq")

        hub.cli("produce", "mqtt", stdin="of the hub\n")
        assert [record.value for record in records(site, 2)] == [b"1970", b"of the hub"]
        site.cli("produce", "mqtt", stdin="last\n")
        assert records(hub, 4)[3].value == b"last"


@pytest.mark.parametrize("action", ["hold", "drop"])
def test_a_batch_in_flight_during_the_upgrade_and_a_change_of_form_arrives_once(tmp_path, action):
    centre = Broker(tmp_path / "centre")
    relay = Relay(centre.bootstrap)
    centre.settings["kafka.advertise"] = relay.bootstrap
    gateway = Broker(tmp_path / "gateway", tables=mirror("plant", relay))
    gateway.program = old_binary()
    with centre, gateway:
        stored.publish(gateway, "t", "0")
        records(centre, 1)
        for number, keys in enumerate([TEXT, BINARY], 1):
            relay.arm(action)
            stored.publish(gateway, "t", str(number))
            assert (relay.answered if action == "hold" else relay.seen).wait(60)
            gateway.kill()
            gateway.program, gateway.tables = None, mirror("plant", relay, keys)
            gateway.start()
            wait_until(lambda: stored.mirror_status(gateway, "hq").get("records"), "the resend")
        stored.publish(gateway, "t", "3")
        assert [record.value for record in records(centre, 4)] == [b"0", b"1", b"2", b"3"]
        gateway.cli("mirror", "verify", "hq")
        assert stored.mirror_status(gateway, "hq")["possible_duplicate_batches"] == 0
    relay.close()
