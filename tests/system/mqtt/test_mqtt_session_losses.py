"""What a persistent session or a shared subscription does not get is in the loss list."""

import pytest

from support import Broker, wait_until
from support.forwarding import numbered
from support.losses import entries
from support.mqtt5_client import Client5
from support.mqtt_client import Client
from support.producers import publish
from support.timeline import DAY, Timeline

GROUP = "$share/workers/plant/a"


def subscriber(broker, client_id, topic_filter):
    client = Client(broker.mqtt_port, client_id, clean=False)
    client.subscribe(1, (topic_filter, 1))
    return client


def wait_for_losses(broker, cause, *readers):
    """Waits until exactly these readers have lost the offsets 1 to 5, certainly or possibly."""
    expected = {("mqtt", 1, 5, "mqtt_session", reader, cause) for reader in readers}
    wait_until(lambda: {one[:-1] for one in entries(broker)} == expected, f"the losses {expected}")


def test_the_backlog_of_an_evicted_session_is_listed(tmp_path):
    broker, timeline = Broker(tmp_path, {"shards": 1}), Timeline(tmp_path)
    broker.environment |= timeline.environment()
    with broker:
        broker.cli("topic", "create", "mqtt", "-c", "retention.ms=-1")
        publish(broker.mqtt_port, numbered(0, 1))
        old = {"valve": "plant/a", "worker": GROUP, "pump": "plant/b"}
        for client_id, topic_filter in old.items():
            subscriber(broker, client_id, topic_filter).disconnect()
        publish(broker.mqtt_port, numbered(1, 6))
        # Long filters fill the session state sooner than 10,000 clients do.
        for number in range(1000):
            client = Client5(broker.mqtt_port, f"filler-{number}", session_expiry=2**32 - 1)
            if client.code:
                break
            codes = client.subscribe(1, *((f"{one:0500}", 0) for one in range(100)))
            client.disconnect()
            if any(codes):
                break
        timeline.skip(8 * DAY)
        for client_id in old:
            Client(broker.mqtt_port, f"new-{client_id}", clean=False).disconnect()
        assert not Client(broker.mqtt_port, "pump", clean=False).session_present
        wait_for_losses(broker, "session_limit", "valve", GROUP)


def test_a_group_is_listed_although_no_member_returns_after_a_restart(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker:
        publish(broker.mqtt_port, numbered(0, 1))
        subscriber(broker, "worker", GROUP).disconnect()
        broker.stop()
        broker.start()
        publish(broker.mqtt_port, numbered(1, 6))
        broker.cli("topic", "trim", "mqtt", "--offset", 6)
        wait_for_losses(broker, "trim", GROUP)


def test_messages_that_a_lost_member_had_not_acknowledged_are_listed(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker:
        publish(broker.mqtt_port, numbered(0, 1))
        worker = subscriber(broker, "worker", GROUP)
        publish(broker.mqtt_port, numbered(1, 6))
        for _ in range(5):
            worker.receive()
        worker.disconnect()
        wait_until(
            lambda: broker.admin_json("/mqtt")["shared_subscriptions"][0]["returned"] == 5,
            "the return of the messages",
        )
        broker.cli("topic", "delete", "mqtt")
        wait_for_losses(broker, "topic_deleted", GROUP)


@pytest.mark.parametrize("topic_filter", ["plant/a", GROUP])
def test_a_message_above_the_packet_size_of_a_session_is_listed(tmp_path, topic_filter):
    with Broker(tmp_path) as broker:
        valve = Client5(broker.mqtt_port, "valve", session_expiry=600, maximum_packet_size=200)
        valve.subscribe(1, (topic_filter, 1))
        publish(broker.mqtt_port, [("plant/a", bytes(500)), ("plant/a", b"small")])
        assert valve.message().payload == b"small"
        assert entries(broker) == {("mqtt", 0, 0, "mqtt_session", "valve", "refused", "lost")}
