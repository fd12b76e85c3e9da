"""`consumer_byte_rate` and read rights on the way to MQTT subscribers."""

import time

import pytest

from support.mqtt_client import PUBACK, Client, packet, string
from support.producers import publish_in_turn
from support.secure import SecureMqtt, set_quota

SESSION = {"clean": False, "session_expiry": 600}


def publish(site, topics, payload, retain=False):
    publish_in_turn(Client(site.mqtt_port), topics, payload, retain)


@pytest.mark.parametrize(
    "way", [pytest.param("live", marks=pytest.mark.default), "retained", "shared", "reconnecting"]
)
def test_a_subscriber_gets_no_more_than_its_rate(site, way):
    site.allow("ada", "read", "--mqtt", "#")
    set_quota(site, "consumer_byte_rate", 100_000, user="ada")
    topics, payload = [f"a/{number}" for number in range(5)], bytes(50_000)
    if way == "retained":
        publish(site, topics, payload, retain=True)
    start = time.monotonic()
    ada = SecureMqtt(site, "ada")
    if way == "reconnecting":
        publish(site, ["a"], payload, retain=True)
        for _ in topics:
            ada = SecureMqtt(site, "ada")
            assert ada.subscribe(1, ("a", 0)) == [0]
            assert ada.message().payload == payload
            ada.disconnect()
    else:
        assert ada.subscribe(1, ("$share/g/a/#" if way == "shared" else "a/#", 1)) == [1]
        if way != "retained":
            publish(site, topics, payload)
        assert [ada.message().topic for _ in topics] == topics
    # The first four are two seconds' worth, of which one is the burst.
    assert time.monotonic() - start >= 0.95


def test_messages_that_wait_are_not_sent_after_the_right_is_removed(site):
    site.allow("ada", "read", "--mqtt", "secret", "--mqtt", "open")
    set_quota(site, "consumer_byte_rate", 1, user="ada")
    ada = SecureMqtt(site, "ada", **SESSION)
    assert ada.subscribe(1, ("secret", 1), ("open", 1)) == [1, 1]
    publish(site, ["secret"] * 3 + ["open"], bytes(1000))
    assert ada.message().topic == "secret"
    site.cli("acl", "delete", "--mqtt", "secret")
    set_quota(site, "consumer_byte_rate", None, user="ada")
    assert ada.message().topic == "open"


def test_a_throttled_packet_is_not_stalled_and_goes_on_when_the_quota_is_removed(site):
    site.allow("ada", "write", "--mqtt", "#")
    ada = SecureMqtt(site, "ada")
    # QoS 1, with the identifier 1 and no properties. The broker needs several reads for it.
    image = packet(0x32, string("image") + b"\0\1\0" + bytes(300_000))
    ada.send(image[:1000])
    time.sleep(1)
    set_quota(site, "producer_byte_rate", 1, user="ada")
    ada.send(image[1000:])
    # Two checks of the packet's progress.
    with pytest.raises(TimeoutError):
        ada.receive(timeout=65)
    set_quota(site, "producer_byte_rate", None, user="ada")
    assert ada.receive(timeout=10)[0] == PUBACK
