"""A bridge forwards stored messages: to Mosquitto, and to a broker with a cloud's limits."""

import json
import time

import pytest
from confluent_kafka import Producer

from support import Broker, wait_until
from support.forwarding import (
    AWS_IOT,
    EVENT_GRID,
    LimitedBroker,
    bridge_table,
    forwarding,
    numbered,
    wait_for_counts,
)
from support.kafka import Connection
from support.mqtt_client import Client
from support.producers import publish

SMALL_SEGMENTS = {"log.segment.bytes": 65536, "log.retention.check.interval.ms": 200}


def payloads(messages):
    return [payload for _, payload in messages]


def records(broker, topic):
    with Connection(broker.bootstrap) as kafka:
        return kafka.read(topic)


def log_start(broker):
    first = broker.cli("consume", "mqtt", "-o", ":end", "-n", 1, "-f", "%o").stdout
    return int(first or 1 << 30)


@pytest.mark.default
def test_a_backlog_reaches_mosquitto_after_a_crash_in_order_and_with_retain_flags(
    tmp_path, make_mosquitto
):
    mosquitto = make_mosquitto("persistence true")
    reader = Client(mosquitto.port, "reader", clean=False)
    reader.subscribe(1, ("#", 1))
    reader.disconnect()
    mosquitto.stop()
    tables = bridge_table(mosquitto.port, **{"forward.prefix": "north/"})
    with Broker(tmp_path, {"shards": 2}, tables) as gateway:
        publish(gateway.mqtt_port, [*numbered(0, 300), ("office/a", b"local")])
        publish(gateway.mqtt_port, [("plant/state", b"on"), ("plant/gone", b"x")], retain=True)
        publish(gateway.mqtt_port, [("plant/gone", b"")], retain=True)
        wait_for_counts(gateway, lag_records=304)
        assert gateway.metrics().total("sluice_mqtt_bridge_forward_lag_records") == 304
        assert "bridge cloud forwards nothing" in gateway.status_text()
        assert "lag 304 records" in gateway.status_text()
        gateway.kill()
        mosquitto.start()
        gateway.start()
        wait_for_counts(gateway, messages=303, lag_records=0)
        reader = Client(mosquitto.port, "reader", clean=False)
        assert [reader.message()[:2] for _ in range(300)] == numbered(0, 300, "north/plant/a")
        late = Client(mosquitto.port, "late")
        late.subscribe(1, ("#", 1))
        assert late.message()[:4] == ("north/plant/state", b"on", 1, True)
        assert late.is_quiet(0.1)
        # A clean stop repeats nothing.
        gateway.stop()
        gateway.start()
        publish(gateway.mqtt_port, [("plant/a", b"next")])
        assert late.message()[1] == b"next"
        shown = json.loads(gateway.cli("mqtt", "status", "--output", "json").stdout)
        assert shown["forwarding"][0]["bridge"] == "cloud"


def test_nothing_is_lost_when_the_gateway_is_killed_again_and_again(tmp_path, seeded):
    with LimitedBroker() as cloud:
        tables = bridge_table(cloud.port, **{"forward.rate.messages.per.second": 500})
        with Broker(tmp_path, tables=tables) as gateway:
            for turn in range(8):
                publish(gateway.mqtt_port, numbered(turn * 500, (turn + 1) * 500))
                time.sleep(seeded.uniform(0, 1.5))
                gateway.kill()
                gateway.start()
            wait_until(lambda: len(cloud.first_copies()) == 4000, "all messages")
    assert cloud.first_copies() == payloads(numbered(0, 4000))


@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_a_two_way_bridge_neither_loops_nor_stores_its_echo(tmp_path, make_mosquitto, version):
    mosquitto = make_mosquitto()
    reader = Client(mosquitto.port, "reader")
    reader.subscribe(1, ("#", 1))
    tables = bridge_table(mosquitto.port, filters=["plant/#"], **{"protocol.version": version})
    with Broker(tmp_path, tables=tables) as gateway:
        wait_until(lambda: "running" in gateway.status_text(), "the subscription")
        publish(gateway.mqtt_port, numbered(0, 500))
        wait_for_counts(gateway, messages=500)
        publish(mosquitto.port, numbered(500, 510))
        wait_for_counts(gateway, messages=500, loops=10, lag_records=0)
        assert [reader.message()[:2] for _ in range(510)] == numbered(0, 510)
        assert reader.is_quiet(1)
        assert [one.value for one in records(gateway, "mqtt")] == payloads(numbered(0, 510))


def test_a_packet_that_mosquitto_never_takes_becomes_a_dead_letter(tmp_path, make_mosquitto):
    mosquitto = make_mosquitto("max_packet_size 1000")
    reader = Client(mosquitto.port, "reader")
    reader.subscribe(1, ("#", 1))
    # The rule matches the dead-letter topic too.
    rules = {"mqtt.publish.rules": "mqtt.* -> plant/{key}"}
    with Broker(tmp_path, rules, bridge_table(mosquitto.port)) as gateway:
        large = ("plant/a", bytes(5000))
        publish(gateway.mqtt_port, [large, *numbered(0, 5), large, *numbered(5, 10)])
        wait_for_counts(gateway, messages=10, dead_letters=2, lag_records=0)
        arrived = []
        while b"9" not in arrived:
            arrived.append(reader.message()[1])
        assert list(dict.fromkeys(arrived)) == payloads(numbered(0, 10))
        letters = records(gateway, "mqtt.dead-letter")
        assert [(one.key, one.value) for one in letters] == [(b"plant/a", large[1])] * 2
        assert [dict(one.headers)["_bridge"] for one in letters] == [b"cloud/0/0", b"cloud/0/6"]
        wait_until(lambda: "could not forward 2 messages" in gateway.status_text(), "the warning")


def test_a_forbidden_subtree_does_not_block_the_other_topics(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        cloud.is_allowed = lambda topic: topic == "plant/a"
        for turn in range(50):
            forbidden = [(f"plant/secret/{number}", bytes(50 - turn)) for number in range(12)]
            publish(gateway.mqtt_port, [*numbered(turn, turn + 1), *forbidden])
        wait_for_counts(gateway, messages=50, dead_letters=0, denied_topics=12)
        assert cloud.first_copies() == payloads(numbered(0, 50))
        assert cloud.connections <= 12 * 7
        cloud.is_allowed = lambda _topic: True
        gateway.cli("mqtt", "retry", "cloud")
        wait_for_counts(gateway, dead_letters=0, denied_topics=0, lag_records=0)
        assert len(set(cloud.arrivals)) == 650


def test_a_missing_right_to_publish_makes_no_dead_letters(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        cloud.is_allowed = lambda _topic: False
        publish(gateway.mqtt_port, numbered(0, 20))
        wait_until(lambda: "right to publish" in gateway.status_text(), "the warning")
        wait_until(lambda: cloud.connections >= 6, "more attempts")
        cloud.is_allowed = lambda _topic: True
        wait_for_counts(gateway, messages=20, dead_letters=0, fault=None)
        assert [one.payload for one in cloud.arrivals] == payloads(numbered(0, 20))


def test_the_limits_of_aws_iot_with_the_settings_of_the_manual(tmp_path):
    keys = {
        "forward.rate.messages.per.second": 90,
        "forward.rate.bytes.per.second": "380K",
        "forward.message.max.bytes": "128KiB",
    }
    largest = [("plant/a", b"%d" % number + bytes(131_070)) for number in range(10, 40)]
    refused = [
        ("plant/a", bytes(131_073)),
        ("plant" + "/x" * 8, b"-"),
        ("plant/" + "x" * 251, b"-"),
    ]
    accepted = [*numbered(0, 600), *largest, *numbered(600, 610)]
    with (
        LimitedBroker(AWS_IOT) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port, **keys)) as gateway,
    ):
        publish(gateway.mqtt_port, [*accepted[:-5], *refused, *accepted[-5:]])
        wait_for_counts(gateway, messages=len(accepted), dead_letters=1, denied_topics=2)
        assert (cloud.first_copies(), cloud.throttled) == (payloads(accepted), 0)
        reasons = [dict(one.headers)["_error"] for one in records(gateway, "mqtt.dead-letter")]
        assert b"forward.message.max.bytes" in reasons[0]


def test_messages_that_aws_iot_drops_above_its_rate_are_sent_again(tmp_path):
    with (
        LimitedBroker(AWS_IOT) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway,
    ):
        publish(gateway.mqtt_port, numbered(0, 700))
        wait_for_counts(gateway, messages=700, dead_letters=0)
        assert cloud.throttled > 0
        assert sorted(cloud.first_copies()) == sorted(payloads(numbered(0, 700)))


def test_the_limits_of_event_grid_with_the_settings_of_the_manual(tmp_path):
    keys = {"forward.rate.messages.per.second": 900, "forward.retain": False}
    with (
        LimitedBroker(EVENT_GRID) as cloud,
        Broker(tmp_path, tables=bridge_table(cloud.port, **keys)) as gateway,
    ):
        publish(gateway.mqtt_port, numbered(0, 10), retain=True)
        publish(gateway.mqtt_port, [("plant/a", bytes(600_000)), *numbered(10, 6000)])
        wait_for_counts(gateway, messages=6000, dead_letters=1, lag_records=0)
        assert (cloud.first_copies(), cloud.throttled) == (payloads(numbered(0, 6000)), 0)


def test_retention_keeps_what_is_not_forwarded_and_then_takes_it(tmp_path):
    settings = SMALL_SEGMENTS | {"log.retention.ms": 500}
    messages = [("plant/a", b"%d" % number + bytes(10_000)) for number in range(200)]
    with LimitedBroker() as cloud:
        cloud.is_up = False
        tables = bridge_table(cloud.port, **{"forward.keep.ms": 0})
        with Broker(tmp_path, settings, tables) as gateway:
            publish(gateway.mqtt_port, messages)
            time.sleep(3)
            gateway.kill()
            gateway.start()
            time.sleep(3)
            assert log_start(gateway) == 0
            cloud.is_up = True
            wait_for_counts(gateway, messages=200, missing_records=0)
            wait_until(lambda: log_start(gateway) > 100, "retention")


def test_records_that_are_deleted_before_they_are_read_are_counted(tmp_path):
    with LimitedBroker() as cloud, Broker(tmp_path, tables=bridge_table(cloud.port)) as gateway:
        cloud.is_up = False
        publish(gateway.mqtt_port, [("plant/a", bytes(50_000))] * 100)
        wait_for_counts(gateway, lag_records=100)
        gateway.cli("topic", "trim", "mqtt", "--offset", 90)
        cloud.is_up = True
        wait_for_counts(gateway, lag_records=0)
        missing = 100 - forwarding(gateway)["messages"]
        assert missing > 0
        wait_for_counts(gateway, missing_records=missing)
        wait_until(lambda: "that it had not forwarded" in gateway.status_text(), "the warning")
        gateway.cli("topic", "delete", "mqtt")
        publish(gateway.mqtt_port, [("plant/a", b"new")])
        wait_until(lambda: cloud.arrivals[-1].payload == b"new", "the new topic")


def test_only_committed_records_of_a_kafka_producer_leave(tmp_path):
    rules = {"mqtt.publish.rules": "orders -> plant/{key}"}
    with LimitedBroker() as cloud, Broker(tmp_path, rules, bridge_table(cloud.port)) as gateway:
        gateway.cli("topic", "create", "orders", "--partitions=1")
        producer = Producer({"bootstrap.servers": gateway.bootstrap, "transactional.id": "t"})
        producer.init_transactions(60)
        for value, end in ((b"aborted", "abort"), (b"committed", "commit")):
            producer.begin_transaction()
            producer.produce("orders", value, b"press")
            assert producer.flush(60) == 0
            time.sleep(1)
            assert cloud.arrivals == []
            getattr(producer, f"{end}_transaction")(60)
        wait_for_counts(gateway, messages=1, lag_records=0)
        assert cloud.arrivals == [("plant/press", b"committed", False)]


@pytest.mark.default
def test_a_bridge_holds_only_the_topics_whose_publish_rules_can_match(tmp_path):
    rules = "commands -> device/{key}; orders -> plant/{key}; named -> other/{key} topic=header"
    with LimitedBroker() as cloud:
        tables = bridge_table(cloud.port)
    with Broker(tmp_path, {"mqtt.publish.rules": rules}, tables) as gateway:
        for topic, count in (("commands", 4), ("orders", 2), ("named", 1)):
            gateway.cli("topic", "create", topic, "--partitions=1")
            gateway.cli("produce", topic, "--header=mqtt.topic=plant/a", stdin="on\n" * count)
        wait_for_counts(gateway, lag_records=3)
