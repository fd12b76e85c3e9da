"""What MQTT subscribers cost in reads of the log and writes of sessions, and what they get."""

import time

import pytest

from support import wait_until
from support.kafka import Connection
from support.mqtt_client import PINGRESP, PUBACK, Client
from support.producers import publish as publish_messages

READS = "sluice_mqtt_subscriber_reads_total"
DEVICES = 30
PAYLOAD = bytes(1000)


def publish(broker, topics, payload=PAYLOAD):
    publish_messages(broker.mqtt_port, ((topic, payload) for topic in topics))


def device(broker, number):
    return Client(broker.mqtt_port, f"device-{number}", clean=False)


def subscribed(broker, number, pattern="cmd/{}/#"):
    client = device(broker, number)
    assert client.subscribe(1, (pattern.format(number), 1)) == [1]
    return client


def round_trip(client):
    """The broker has handled all that the client sent, and has sent it nothing else."""
    client.ping()
    assert client.receive()[0] == PINGRESP


def leave(broker, clients):
    for client in clients:
        client.disconnect()
    wait_until(
        lambda: broker.metrics().total("sluice_mqtt_connections") == 0, "all connections to end"
    )


def session_records(broker, key):
    with Connection(broker.bootstrap) as connection:
        return sum(record.key == key for record in connection.read("__mqtt_sessions"))


@pytest.mark.default
def test_only_the_session_that_got_a_message_is_stored_again(start_broker):
    broker = start_broker(flags=["--shards", "1"])
    publish(broker, ["first"])
    idle, busy = subscribed(broker, 0), subscribed(broker, 1)
    before = [session_records(broker, key) for key in (b"Sdevice-0", b"Sdevice-1")]
    publish(broker, ["other"] * 100 + ["cmd/1"])
    assert busy.message()[0] == "cmd/1"
    wait_until(lambda: session_records(broker, b"Sdevice-1") > before[1], "the cursor's save")
    round_trip(idle)
    assert session_records(broker, b"Sdevice-0") == before[0]


@pytest.mark.parametrize("pattern", ["cmd/{}", "$share/g/cmd/{}"])
@pytest.mark.parametrize("retain", [False, True])
def test_what_was_acknowledged_long_before_a_crash_does_not_come_again(
    start_broker, pattern, retain
):
    broker = start_broker()
    publisher = Client(broker.mqtt_port)
    publisher.publish("cmd/0", "state", 1, 1, retain=retain)
    publisher.expect(PUBACK, 1)
    client = subscribed(broker, 0, pattern)
    if retain and pattern == "cmd/{}":
        assert client.message()[1] == b"state"
    else:
        publish(broker, ["cmd/0"], b"toggle")
        assert client.message()[1] == b"toggle"
    time.sleep(3)
    broker.kill()
    broker.start()
    client = device(broker, 0)
    publish(broker, ["cmd/0"], b"next")
    assert client.message()[1] == b"next"


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.default), 2])
@pytest.mark.parametrize("restarts", [False, True])
def test_devices_that_return_do_not_each_read_the_log(start_broker, shards, restarts):
    broker = start_broker(flags=["--shards", str(shards)])
    leave(broker, [subscribed(broker, number) for number in range(DEVICES)])
    # About 13 of the router's reads, and 50 of a subscriber's own.
    publish(broker, ["other"] * 1500 + ["cmd/7/waiting"] + ["other"] * 1500)
    if restarts:
        broker.kill()
        broker.start()
    before, clients = broker.metrics().total(READS), []
    for number in range(DEVICES):
        clients.append(device(broker, number))
        publish(broker, [f"cmd/{number}/live"], b"")
        expected = ["cmd/7/waiting"] * (number == 7) + [f"cmd/{number}/live"]
        assert [clients[-1].message()[0] for _ in expected] == expected
    # A live message, and a hand-over between shards, cost a read on each shard.
    passes = 2 * shards - 1 if restarts else 0
    assert broker.metrics().total(READS) - before <= 15 * passes + (2 * shards - 1) * DEVICES + 5


@pytest.mark.parametrize("shards", [1, pytest.param(2, marks=pytest.mark.default)])
def test_subscribers_that_lag_get_everything_in_order_and_rejoin(start_broker, seeded, shards):
    broker = start_broker(flags=["--shards", str(shards)])
    clients = [subscribed(broker, number) for number in range(4)]
    clients[3].disconnect()
    owners = [seeded.randrange(20) for _ in range(4000)]
    topics = [f"cmd/{owner}/{number}" for number, owner in enumerate(owners)]
    publish(broker, topics, b"x")
    clients[3] = device(broker, 3)
    for number, client in enumerate(clients):
        expected = [topic for topic in topics if topic.startswith(f"cmd/{number}/")]
        assert [client.message()[0] for _ in expected] == expected
        publish(broker, [f"cmd/{number}/live"])
        assert client.message()[0] == f"cmd/{number}/live"
        round_trip(client)


def test_subscriptions_are_refused_before_they_take_all_memory(start_broker):
    broker = start_broker(flags=["--memory", "130M", "--shards", "1"])
    clients, codes = [], [1]
    while 0x80 not in codes and len(clients) < 1000:
        filters = [(f"{len(clients)}/{number}/".ljust(500, "x"), 1) for number in range(100)]
        clients.append(Client(broker.mqtt_port))
        codes = clients[-1].subscribe(1, *filters)
    assert codes[-1] == 0x80 and len(clients) > 500
    assert "mqtt_subscriptions" in broker.log()
    leave(broker, clients)
    assert Client(broker.mqtt_port).subscribe(1, ("a", 1)) == [1]
