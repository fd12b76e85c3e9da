"""A stored message keeps its meaning and its order across changes of the MQTT rules."""

import itertools
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import wait_until
from support.forwarding import LimitedBroker, bridge_table, numbered
from support.old_releases import RELEASE_0_2_0, old_binary
from support.producers import produce, publish
from support.rules import Gateway, by_topic, change, hang_up, receive, session, valves
from support.transforms import deploy_builtin, read_until

RULES = [
    "plant/# -> first",
    "plant/# -> second",
    "plant/# -> second key={client}",
    "plant/1 -> first; plant/+ -> valve.{1}",
    "plant/# -> first key=x{1}",
    "auto",
]
SETTINGS = {"num.partitions": 2, "shards": 2}
BOTH_WAYS = ["restart", pytest.param("reload", marks=pytest.mark.default)]


def forwarded(cloud, count):
    wait_until(lambda: len(cloud.first_copies()) >= count, f"{count} forwarded messages")
    return list(dict.fromkeys(one[:2] for one in cloud.arrivals))


@pytest.mark.parametrize("how", BOTH_WAYS)
def test_sessions_groups_and_bridges_get_their_backlog_in_order(tmp_path, how):
    with LimitedBroker() as cloud, Gateway(tmp_path, SETTINGS, bridge_table(cloud.port)) as broker:
        cloud.is_up = False
        session(broker, "panel", "plant/#").disconnect()
        session(broker, "worker", "$share/crew/plant/+").disconnect()
        publish(broker.mqtt_port, sent := valves(0, 60))
        for rules in RULES:
            change(broker, {"mqtt.rules": rules}, how)
            publish(broker.mqtt_port, more := valves(len(sent), 60))
            sent += more
        broker.kill()
        cloud.is_up = True
        broker.start()
        clients = {name: session(broker, name) for name in ("panel", "worker")}
        for name, client in clients.items():
            assert by_topic(receive(client, len(sent))) == by_topic(sent), name
        assert by_topic(forwarded(cloud, len(sent))) == by_topic(sent)


@pytest.mark.parametrize("how", BOTH_WAYS)
def test_a_topic_that_returns_repeats_nothing(tmp_path, how):
    with Gateway(tmp_path, {"mqtt.rules": RULES[0]}) as broker:
        publish(broker.mqtt_port, numbered(0, 3))
        change(broker, {"mqtt.rules": RULES[1]}, how)
        session(broker, "late", "plant/#").disconnect()
        for number, rules in enumerate(RULES[:2] * 2, 3):
            change(broker, {"mqtt.rules": rules}, how)
            publish(broker.mqtt_port, numbered(number, number + 1))
        assert receive(session(broker, "late"), 4) == numbered(3, 7)


@pytest.mark.parametrize("how", ["restart", "reload"])
def test_a_record_keeps_the_publish_rule_that_it_was_stored_with(tmp_path, how):
    with LimitedBroker() as cloud, Gateway(tmp_path, {}, bridge_table(cloud.port)) as broker:
        cloud.is_up = False
        broker.cli("topic", "create", "orders")
        session(broker, "panel", "plant/#").disconnect()
        session(broker, "away", "plant/#").disconnect()
        produce(broker, "orders", ["before"])
        for name in ("a", "b"):
            change(broker, {"mqtt.publish.rules": f"orders -> plant/{name}"}, how)
            produce(broker, "orders", [name])
        change(broker, {"mqtt.publish.rules": "oders -> plant/b"}, how)
        produce(broker, "orders", ["mistyped"])
        wait_until(lambda: "mqtt forget" not in broker.status_text(), "no orphan", seconds=10)
        broker.stop()
        cloud.is_up = True
        broker.start()
        backlog = [("plant/a", b"a"), ("plant/b", b"b")]
        assert receive(panel := session(broker, "panel"), 2) == backlog
        assert panel.is_quiet()
        assert forwarded(cloud, 3) == [("plant/a", b"before"), *backlog]
        wait_until(lambda: "mqtt forget cloud" in broker.status_text(), "the orphan's warning")
        change(broker, {"mqtt.publish.rules": "orders -> plant/c"}, how)
        assert forwarded(cloud, 4)[3:] == [("plant/c", b"mistyped")]
        produce(broker, "orders", ["c"])
        assert receive(session(broker, "away"), 3) == [*backlog, ("plant/c", b"c")]


@pytest.mark.default
@pytest.mark.parametrize("bridge_existed", [True, False])
def test_a_bridge_without_a_cursor_owes_only_the_rules_of_its_time(tmp_path, bridge_existed):
    settings = {"mqtt.publish.rules": "orders -> plant/a"}
    with LimitedBroker() as cloud:
        table = bridge_table(cloud.port)
        with Gateway(tmp_path, settings, table if bridge_existed else "") as broker:
            publish(broker.mqtt_port, [("plant/a", b"first")])
            forwarded(cloud, int(bridge_existed))
            broker.cli("topic", "create", "orders")
            produce(broker, "orders", ["command"])
            broker.kill()
            broker.settings["mqtt.publish.rules"] = "off"
            broker.start()
            produce(broker, "orders", ["private"])
            broker.stop()
            broker.tables = table
            broker.start()
            publish(broker.mqtt_port, [("plant/a", b"last")])
            expected = {b"first", b"last"} | ({b"command"} if bridge_existed else set())

            def arrived():
                return {arrival.payload for arrival in cloud.arrivals}

            wait_until(lambda: arrived() >= expected, "the messages")
        assert arrived() == expected


def test_a_bridge_can_forget_a_topic_that_lost_its_publish_rule(tmp_path):
    settings = {"mqtt.publish.rules": "orders -> plant/a"}
    with LimitedBroker() as cloud, Gateway(tmp_path, settings, bridge_table(cloud.port)) as broker:
        broker.cli("topic", "create", "orders")
        produce(broker, "orders", ["sent"])
        forwarded(cloud, 1)
        change(broker, {"mqtt.publish.rules": "off"})
        produce(broker, "orders", ["private"])
        time.sleep(3)
        broker.cli("mqtt", "forget", "cloud")
        time.sleep(6)
        assert "mqtt forget" not in broker.status_text()
        broker.stop()
        broker.start()
        publish(broker.mqtt_port, [("plant/a", b"last")])
        forwarded(cloud, 2)
        assert [one.payload for one in cloud.arrivals] == [b"sent", b"last"]


@pytest.mark.default
def test_a_transforms_output_is_delivered_only_by_a_publish_rule(tmp_path):
    rules = {"mqtt.rules": "plant/+ -> plant.{1}", "mqtt.publish.rules": "plant.hot -> hot/{key}"}
    with Gateway(tmp_path, rules) as broker:
        session(broker, "panel", "#").disconnect()
        for name in ("copy", "hot"):
            deploy_builtin(broker, name, "filter", f"-i plant.a -o plant.{name} --var WHERE=>0")
        publish(broker.mqtt_port, [("plant/a", b"1")])
        for name in ("copy", "hot"):
            read_until(broker, f"plant.{name}", "1")
            broker.cli("transform", "delete", name)
        publish(broker.mqtt_port, [("plant/copy", b"2")])
        expected = [("hot/plant/a", b"1"), ("plant/a", b"1"), ("plant/copy", b"2")]
        assert sorted(receive(panel := session(broker, "panel"), 3)) == expected
        assert panel.is_quiet()


def test_connected_clients_notice_no_change(tmp_path):
    with LimitedBroker() as cloud, Gateway(tmp_path, SETTINGS, bridge_table(cloud.port)) as broker:
        fast, slow = (session(broker, name, "plant/#") for name in ("fast", "slow"))
        worker, sent = session(broker, "worker", "$share/crew/plant/#"), valves(0, 10_000)
        publish(broker.mqtt_port, sent[:1])
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(receive, one, len(sent)) for one in (fast, worker)]
            sensor, changes = pool.submit(publish, broker.mqtt_port, sent[1:]), 0
            while not sensor.done():
                change(broker, {"mqtt.rules": RULES[changes % len(RULES)]})
                changes += 1
            sensor.result()
        print(f"{changes} changes")
        for received in [*(one.result() for one in readers), receive(slow, len(sent))]:
            assert by_topic(received) == by_topic(sent)
        assert by_topic(forwarded(cloud, len(sent))) == by_topic(sent)


def test_a_kill_during_a_change_loses_no_order(tmp_path):
    chance, sent = random.Random(os.environ.get("TEST_SEED")), []
    with Gateway(tmp_path, SETTINGS) as broker:
        session(broker, "panel", "plant/#").disconnect()
        for _ in range(20):
            publish(broker.mqtt_port, more := valves(len(sent), 20))
            sent += more
            broker.settings["mqtt.rules"] = chance.choice(RULES)
            hang_up(broker)
            time.sleep(chance.uniform(0, 0.03))
            broker.kill()
            broker.settings["mqtt.rules"] = chance.choice(RULES)
            broker.start()
        assert by_topic(receive(session(broker, "panel"), len(sent))) == by_topic(sent)


def test_a_session_sleeps_through_a_thousand_changes(tmp_path):
    with Gateway(tmp_path) as broker:
        session(broker, "panel", "plant/#").disconnect()
        for message, rules in zip(numbered(0, 1000), itertools.cycle(RULES[:2])):
            publish(broker.mqtt_port, [message])
            change(broker, {"mqtt.rules": rules})
        assert receive(session(broker, "panel"), 1000) == numbered(0, 1000)


def test_rules_change_together_with_an_upgrade(tmp_path):
    broker = Gateway(tmp_path, {"mqtt.rules": RULES[0]})
    broker.program = old_binary(RELEASE_0_2_0)
    with broker:
        broker.cli("topic", "create", "first")
        session(broker, "panel", "plant/#").disconnect()
        publish(broker.mqtt_port, numbered(0, 100))
        broker.program = None
        change(broker, {"mqtt.rules": RULES[1]}, "restart")
        publish(broker.mqtt_port, numbered(100, 110))
        assert receive(session(broker, "panel"), 110) == numbered(0, 110)
