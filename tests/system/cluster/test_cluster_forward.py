"""A forwarding bridge on three nodes: failovers, retention on other nodes, and a single uplink."""

import time

import pytest

from support import Broker, wait_until
from support.forwarding import (
    LimitedBroker,
    bridge_table,
    numbered,
    retained_values,
    wait_for_counts,
)
from support.kafka import EARLIEST, Connection
from support.mqtt_client import Client
from support.producers import publish
from support.relay import Relay


@pytest.fixture
def cloud():
    with LimitedBroker() as broker:
        yield broker


def start_site(make_cluster, tables, **configs):
    site = make_cluster(start=False)
    for node, table in zip(site.nodes, tables, strict=True):
        node.tables = table
    site.start()
    site.create_topic("mqtt", 3, configs=configs)
    return site


def home(site):
    return site.node(wait_until(lambda: site.live()[0].admin_json("/mqtt")["home_node"], "a home"))


def spread(first, end, size=0):
    return [(f"plant/{n % 7}", b"%d " % n + bytes(size)) for n in range(first, end)]


def assert_all_in_order(cloud, messages):
    wait_until(lambda: len(cloud.first_copies()) == len(messages), "all messages")
    firsts = list(dict.fromkeys((one.topic, one.payload) for one in cloud.arrivals))
    assert sorted(firsts, key=lambda one: one[0]) == sorted(messages, key=lambda one: one[0])


def test_every_message_arrives_in_order_when_each_node_is_killed(make_cluster, cloud):
    table = bridge_table(cloud.port, **{"forward.rate.messages.per.second": 200})
    site = start_site(make_cluster, [table] * 3)
    for turn, node in enumerate(site.nodes):
        publish(home(site).mqtt_port, spread(turn * 600, (turn + 1) * 600))
        wait_until(lambda at=turn: len(cloud.first_copies()) > at * 600 + 300, "a part")
        node.kill()
        assert_all_in_order(cloud, spread(0, (turn + 1) * 600))
        site.heal()
    assert len(cloud.arrivals) < 2 * 1800


def test_leaders_on_other_nodes_keep_what_the_home_has_not_forwarded(make_cluster, cloud):
    cloud.is_up = False
    table = bridge_table(cloud.port, **{"forward.keep.ms": 0})
    settings = '"log.retention.check.interval.ms" = 200\n'
    configs = {"retention.ms": 500, "segment.bytes": 65536}
    site = start_site(make_cluster, [settings + table] * 3, **configs)
    messages, first = spread(0, 400, 10_000), home(site)
    publish(first.mqtt_port, messages)
    for node in site.nodes:
        wait_for_counts(node, lag_records=400)
    time.sleep(15)
    assert home(site) is first
    first.kill()
    time.sleep(5)
    cloud.is_up = True
    assert_all_in_order(cloud, messages)

    # By offsets, because retention would delete records under a read.
    def log_start(partition):
        with Connection(site.leader("mqtt", partition).bootstrap) as kafka:
            return kafka.offset("mqtt", partition, EARLIEST)

    wait_until(lambda: sum(map(log_start, range(3))) > 300, "retention")


def test_the_home_moves_to_the_only_node_that_reaches_the_broker(make_cluster, cloud):
    with LimitedBroker() as second, LimitedBroker() as third:
        # Each stands for the broker as one node sees it.
        views = [cloud, second, third]
        for view in views:
            view.is_up = False
        site = start_site(make_cluster, [bridge_table(view.port) for view in views])
        first = home(site)
        publish(first.mqtt_port, numbered(0, 100))
        with_modem = site.others(first)[-1]
        views[with_modem.index].is_up = True
        assert_all_in_order(views[with_modem.index], numbered(0, 100))
        assert home(site) is with_modem


def test_a_denied_topic_survives_a_failover_and_any_node_takes_a_replay(make_cluster, cloud):
    cloud.speaks_5, cloud.is_allowed = True, lambda topic: topic != "plant/0"
    site = start_site(make_cluster, [bridge_table(cloud.port)] * 3)
    first = home(site)
    publish(first.mqtt_port, spread(0, 700))
    wait_for_counts(first, messages=600, denied_topics=1)
    first.kill()
    cloud.is_allowed = lambda _topic: True
    assert_all_in_order(cloud, spread(0, 700))
    site.heal()
    wait_for_counts(home(site), lag_records=0)
    cloud.arrivals.clear()
    site.others(home(site))[0].cli("mqtt", "replay", "cloud", "--from=-1h", "--wait")
    assert_all_in_order(cloud, spread(0, 700))


def test_a_bridge_that_only_subscribes_moves_too(make_cluster, tmp_path, request):
    with Broker(tmp_path / "centre") as centre:
        links = [Relay(f"127.0.0.1:{centre.mqtt_port}") for _ in range(3)]
        for link in links:
            request.addfinalizer(link.close)
            link.cut()
        publish(centre.mqtt_port, [("commands/valve", b"open")], retain=True)
        tables = [bridge_table(link.port, forward=[], filters=["commands/#"]) for link in links]
        site = start_site(make_cluster, tables)
        with_modem = site.others(home(site))[-1]
        links[with_modem.index].mend()
        wait_until(lambda: home(site) is with_modem, "the move")
        device = Client(with_modem.mqtt_port, "device")
        device.subscribe(1, ("commands/#", 1))
        assert device.message()[1] == b"open"


@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_retained_values_return_after_an_outage_in_which_all_nodes_have_checked_the_broker(
    make_cluster, make_mosquitto, version
):
    mosquitto = make_mosquitto()
    table = bridge_table(mosquitto.port, **{"protocol.version": version})
    site, states = start_site(make_cluster, [table] * 3), spread(0, 7)
    publish(home(site).mqtt_port, states, retain=True)
    wait_for_counts(home(site), messages=7, lag_records=0)
    mosquitto.stop()
    home(site).kill()
    time.sleep(20)
    mosquitto.start()
    wait_until(lambda: retained_values(mosquitto.port) == dict(states), "the retained values")
