"""Packets as such: embedded clients that resend, hostile bytes, take-over, keep-alive."""

import socket
import struct
import time

import pytest
from confluent_kafka.admin import AdminClient

from conftest import eventually, fresh
from support.mqtt5_client import Client5, properties
from support.mqtt_client import (
    PINGRESP, PROMPT, PUBACK, PUBCOMP, PUBLISH, PUBREC, Client, Closed, connect_packet, packet,
    publish_packet, string,
)


def test_a_repetition_on_the_same_connection_is_one_record(port, records):
    """esp-mqtt sends an unacknowledged publish again on the same connection, with DUP."""
    topic = fresh("esp")
    one = Client(port, fresh("esp"))
    first = publish_packet(topic, "a", 1, 7)
    again = publish_packet(topic, "a", 1, 7, dup=True)
    one.send(first + again + again)
    one.expect(PUBACK, 7)
    # The acknowledgement has crossed a repetition.
    one.send(again)
    one.expect(PUBACK, 7)
    one.publish(topic, "b", 1, 7)
    one.expect(PUBACK, 7)
    values = [value for value, _ in records("mqtt", topic)]
    assert values == [b"a", b"b"]
    one.disconnect()


def test_acknowledgements_come_in_order(port):
    topic = fresh("order")
    one = Client(port, fresh("c"))
    identifiers = [9, 3, 60000, 1, 44] * 1 + list(range(100, 140))
    one.send(b"".join(publish_packet(topic, str(i), 1, i) for i in identifiers))
    for identifier in identifiers:
        one.expect(PUBACK, identifier)
    one.disconnect()


@pytest.mark.parametrize("kind", [Client, Client5])
def test_a_client_may_send_more_than_the_window(port, records, kind):
    topic = fresh("window")
    one = kind(port, fresh("c"))
    for number in range(1, 1001):
        one.publish(topic, str(number), 1, number)
    for identifier in range(1, 1001):
        one.expect(PUBACK, identifier)
    assert len(records("mqtt", topic)) == 1000
    one.disconnect()


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("size", [1, 20_000])
def test_everything_in_one_segment_is_served(port, records, size, clean):
    """Some clients send CONNECT, PUBLISH and DISCONNECT without waiting."""
    topic = fresh("burst")
    one = Client(port, connect=False)
    one.send(connect_packet(fresh("c"), clean) + publish_packet(topic, bytes(size)) + packet(0xE0, b""))
    one.socket.close()
    eventually(lambda: records("mqtt", topic))


def test_disconnect_counts_behind_a_packet_that_takes_time(port):
    name, topic = fresh("polite"), fresh("polite/t")
    session = {"clean": False, "session_expiry": 60}
    watcher = Client(port, fresh("w"))
    watcher.subscribe(1, (topic, 1))
    one = Client5(port, name, will=(topic, "lost", 1, {}), **session)
    one.subscribe(1, ("other/#", 1))
    unsubscribe = struct.pack(">H", 2) + properties() + string("other/#")
    one.send(packet(0xA2, unsubscribe) + packet(0xE0, b""))
    one.socket.shutdown(socket.SHUT_WR)
    one.ends()
    # The next connection is let in when the will, if there is one, is stored.
    one = Client5(port, name, **session)
    assert one.session_present
    one.publish(topic, "back", 1, 1)
    assert watcher.message()[1] == b"back"
    assert one.acknowledged(PUBACK, 1) == 0
    assert one.unsubscribe(3, "other/#") == [0x11], "the filter is gone"
    one.disconnect(session_expiry=0)
    watcher.disconnect()


def test_the_same_client_identifier_takes_over(port):
    name = fresh("taken")
    first = Client(port, name)
    second = Client(port, name)
    first.ends()
    second.ping()
    assert second.receive()[0] == PINGRESP
    second.disconnect()


def test_many_take_overs_leave_one(port):
    name = fresh("taken")
    clients = [Client(port, connect=False) for _ in range(20)]
    for one in clients:
        one.send(connect_packet(name))
    open_ones = []
    for one in clients:
        try:
            one.receive()
            one.ping()
            one.receive()
            open_ones.append(one)
        except Closed:
            pass
    last = Client(port, name)
    for one in open_ones:
        one.ends()
    last.disconnect()


def test_a_silent_client_is_disconnected_after_one_and_a_half_times(port):
    one = Client(port, fresh("silent"), keep_alive=1)
    begun = time.monotonic()
    one.ends(10)
    assert time.monotonic() - begun > 1.4
    lively = Client(port, fresh("lively"), keep_alive=1)
    for _ in range(4):
        time.sleep(0.6)
        lively.ping()
        assert lively.receive()[0] == PINGRESP
    lively.disconnect()


@pytest.mark.parametrize("first", [
    b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", packet(0xC0, b""), packet(0x20, b"\0\0"),
    publish_packet("a", "b"), b"\x10\xff\xff\xff\xff\x7f", b"\x10\xff\xff\xff\x7f",
    packet(0x10, string("MQTT") + b"\4\3\0\0" + string("x")), bytes(64), b"\x10\x00",
])
def test_what_is_no_connect_is_closed_without_a_word(port, first):
    one = Client(port, connect=False)
    one.send(first)
    assert one.ends() == []


@pytest.mark.parametrize("level", [0x85, 0x83, 6, 0])
def test_an_unknown_level_is_told_so(port, level):
    one = Client(port, connect=False)
    one.send(packet(0x10, string("MQTT") + bytes([level, 2, 0, 60]) + string("later")))
    assert one.ends() == [(2, 0, b"\0\1")]


@pytest.mark.parametrize("bad", [
    packet(0x36, string("a") + b"\0\1x"), packet(0x32, string("a") + b"\0\0x"),
    packet(0x30, string("") + b"x"), packet(0x30, string("a/#") + b"x"),
    packet(0x30, b"\0\x09a"), packet(0x38, string("a") + b"x"), packet(0x60, b"\0\1"),
    packet(0x82, b"\0\1"), packet(0x82, b"\0\1" + string("a#") + b"\1"), packet(0xF0, b""),
    packet(0x00, b""), packet(0xC0, b"x"),
    packet(0x10, string("MQTT") + b"\4\2\0\0" + string("x")), b"\x30\xff\xff\xff\x7f",
])
def test_a_packet_that_breaks_a_rule_ends_the_connection(port, bad):
    one = Client(port, fresh("bad"))
    one.send(bad)
    one.ends()


@pytest.mark.parametrize("qualities", [(1, 2), (2, 0), (0, 1, 2), (2, 2, 1)])
@pytest.mark.parametrize("clean", [False, True])
def test_all_qualities_of_a_client_are_in_order(port, records, qualities, clean):
    topic, count = fresh("mixed"), 12
    one = Client(port, fresh("c"), clean=clean)
    qos = [qualities[number % len(qualities)] for number in range(count)]
    one.send(b"".join(publish_packet(topic, str(number), one_qos, number + 1 if one_qos else 0,
                                     retain=True) for number, one_qos in enumerate(qos)))
    waiting = {(PUBACK, n + 1) for n in range(count) if qos[n] == 1}
    waiting |= {(PUBCOMP, n + 1) for n in range(count) if qos[n] == 2}
    while waiting:
        kind, _, body = one.receive()
        packet_id = struct.unpack(">H", body[:2])[0]
        if kind == PUBREC:
            one.release(packet_id)
        else:
            waiting.remove((kind, packet_id))
    values = [int(value) for value, _ in records("mqtt", topic)]
    assert values == list(range(count))
    late = Client(port, fresh("late"))
    late.subscribe(1, (topic, 1))
    assert late.message()[1] == b"%d" % (count - 1), "what is retained is the last one"
    late.disconnect()
    one.disconnect()


def test_a_backlog_with_qos_2_takes_two_connections(port, records):
    """Paho's clients send all that an outage has left before they release any of it."""
    topic, name, connections = fresh("backlog"), fresh("c"), 0
    unsent, unreleased = dict.fromkeys(range(1, 1501)), set()
    while unsent or unreleased:
        one, connections = Client(port, name, clean=False, timeout=PROMPT), connections + 1
        for number in unreleased:
            one.release(number)
        one.send(b"".join(publish_packet(topic, str(number), 2, number) for number in unsent))
        try:
            while unsent or unreleased:
                kind, _, body = one.receive()
                number = struct.unpack(">H", body)[0]
                if kind == PUBREC:
                    del unsent[number]
                    unreleased.add(number)
                    one.release(number)
                else:
                    assert kind == PUBCOMP
                    unreleased.remove(number)
        except Closed:
            pass
    assert connections == 2
    one.disconnect()
    assert [int(value) for value, _ in records("mqtt", topic)] == list(range(1, 1501))


def test_a_filter_that_is_too_long_is_refused_alone(port):
    deep, long = "/".join("abcdefgh" * 26), "t" * 1025
    filters = [(long, 1), (deep, 1), ("$share/g/" + long, 1), ("fine/+", 1)]
    one = Client(port, fresh("long"))
    assert one.subscribe(7, *filters) == [0x80, 0x80, 0x80, 1]
    one.ping()
    one.disconnect()
    two = Client5(port, fresh("long"))
    assert two.subscribe(7, *filters) == [0x8F, 0x8F, 0x8F, 1]
    assert two.unsubscribe(8, long, "fine/+") == [0x11, 0]
    two.disconnect()


def test_a_client_may_have_thousands_of_subscriptions(port):
    """Home Assistant has one or more for each entity, and sends 500 filters in a packet."""
    name, granted = fresh("home"), 0
    home = Client(port, name)
    for packet_id in range(1, 12):
        filters = [(f"{name}/{packet_id}/{number}", 1) for number in range(1_000)]
        codes = home.subscribe(packet_id, *filters)
        assert len(codes) == 1_000 and codes == sorted(codes)
        granted += codes.count(1)
    assert granted == 10_100 and codes[-1] == 0x80
    home.publish(f"{name}/10/999", "on", 1, 1)
    assert {home.receive()[0], home.receive()[0]} == {PUBACK, PUBLISH}
    # Others have some all the same, and more when these are gone, or at once on another shard.
    other, many = Client(port, name + "-2"), [(f"{name}/x/{number}", 1) for number in range(500)]
    assert other.subscribe(1, *many)[:100] == [1] * 100
    home.disconnect()
    eventually(lambda: other.subscribe(1, *many) == [1] * 500)
    other.disconnect()


def test_another_message_under_an_identifier_in_use_is_stored_too(port, records):
    topic = fresh("twice")
    one = Client(port, fresh("c"))
    one.send(publish_packet(topic, "first", 1, 5) + publish_packet(topic, "second", 1, 5))
    one.expect(PUBACK, 5)
    one.expect(PUBACK, 5)
    assert [value for value, _ in records("mqtt", topic)] == [b"first", b"second"]
    one.disconnect()


def test_a_client_without_a_name_needs_a_clean_session(port):
    one = Client(port, "", clean=False)
    assert one.code == 2
    two = Client(port, "", clean=True)
    assert two.code == 0
    two.disconnect()


def test_a_slow_packet_is_put_together(port, records):
    topic = fresh("slow")
    one = Client(port, fresh("c"))
    for byte in publish_packet(topic, "abc", 1, 1):
        one.send(bytes([byte]))
    one.expect(PUBACK, 1)
    large = publish_packet(topic, b"z" * 100_000, 1, 2)
    for start in range(0, len(large), 7000):
        one.send(large[start:start + 7000])
    one.expect(PUBACK, 2)
    assert [len(value) for value, _ in records("mqtt", topic)] == [3, 100_000]
    one.disconnect()


def test_other_connections_live_beside_hostile_ones(port):
    good = Client(port, fresh("good"))
    hostile = [Client(port, connect=False) for _ in range(50)]
    for number, one in enumerate(hostile):
        one.send(b"\x10" + bytes([0xF0, 0x3F]) + struct.pack(">I", number))
    good.publish(fresh("good"), "x", 1, 1)
    good.expect(PUBACK, 1)
    for one in hostile:
        one.close()
    good.disconnect()


def test_many_clients_at_once_make_one_topic(port, bootstrap, records):
    """Nobody is disconnected because the topic of the first message is being made."""
    topic = fresh("crowd")
    clients = [Client(port, fresh("c")) for _ in range(300)]
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for done in admin.delete_topics(["mqtt"]).values():
        try:
            done.result(10)
        except Exception as error:  # No message has made it yet.
            assert "UNKNOWN_TOPIC" in str(error), error
    for number, one in enumerate(clients):
        one.publish(topic, str(number), 1, 1)
    for one in clients:
        one.expect(PUBACK, 1)
        one.disconnect()
    assert len(records("mqtt", topic)) == 300
