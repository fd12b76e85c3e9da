"""Quiet sensors, values and retained messages on the page."""

import contextlib
import time

import pytest
from playwright.sync_api import expect

from support import wait_until
from support.activity import report, sensor, values
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.mqtt_client import PUBACK, Client
from support.page import get, request


def store(broker, topic, ages_in_seconds):
    now_ms = int(time.time() * 1000)
    headers = [("mqtt.topic", topic.encode())]
    records = [Record(None, b"1", now_ms - age * 1000, headers) for age in ages_in_seconds]
    with Connection(broker.bootstrap) as connection:
        connection.produce("mqtt", 0, batch(records))


def retain(broker, *topics):
    with contextlib.closing(Client(broker.mqtt_port, "sensor")) as client:
        for topic in topics:
            client.publish(topic, b"open", qos=1, packet_id=1, retain=True)
            client.expect(PUBACK, 1)


def retained_topics(broker):
    return [row[0] for row in get(broker, "/ui/mqtt").rows if row[-1] == "Delete"]


@pytest.mark.default
def test_quiet_sensors_are_counted_until_they_return(broker):
    broker.cli("topic", "create", "mqtt")
    for topic in ("a", "b"):
        store(broker, topic, [9200, 8600, 8000])
    store(broker, "c", [1200, 600, 0])
    wait_until(lambda: "2 quiet of 3 MQTT topics" in broker.status_text(), "the count")
    wait_until(lambda: "Quiet sensors 2 of 3 MQTT topics" in get(broker, "/").text, "the figure")
    for topic in ("a", "b"):
        store(broker, topic, [0])
    assert "quiet of" not in broker.status_text()


def test_a_hall_shows_its_values_in_the_order_of_their_numbers(broker):
    topics = [f"hall/boiler-{number}/temperature" for number in range(120)]
    sensor(broker, "all", [(topic, "21.5\0") for topic in topics]).disconnect()
    assert list(values(broker)) == topics
    first = get(broker, "/ui/mqtt/topics")
    rows = first.rows + get(broker, first.link("Next page")).rows
    assert ["hall/" + row[0] for row in rows if row[1] == "21.5"] == topics
    plot = get(broker, first.link("Plot"))
    assert f"<h1>{topics[0]}</h1>" in plot.body and "Highest 21.5" in plot.text
    assert get(broker, "/ui/records.csv", topic="mqtt").body.endswith(",21.5\r\n")


def test_a_retained_message_is_deleted_after_a_confirmation_and_stays_deleted(broker, page):
    retain(broker, "door-10", "door-2 & <ä>")
    page.goto(f"http://{broker.admin_address}/ui/mqtt")
    with contextlib.closing(Client(broker.mqtt_port, "dashboard")) as subscriber:
        subscriber.subscribe(1, ("#", 1))
        assert [subscriber.message()[1] for _ in range(2)] == [b"open", b"open"]
        page.once("dialog", lambda dialog: dialog.dismiss())
        page.get_by_role("button", name="Delete").last.click()
        page.once("dialog", lambda dialog: dialog.accept())
        page.get_by_role("button", name="Delete").first.click()
        expect(page.locator("#retained td:first-child")).to_have_text(["door-10"])
        assert subscriber.message()[:2] == ("door-2 & <ä>", b"")
    for name in ("", "%23", "other"):
        action = f"/ui/actions/delete-retained?name={name}"
        assert request(broker.admin_port, action, {}).status == 404
    broker.kill()
    broker.start()
    assert retained_topics(broker) == ["door-10"]


def test_every_node_deletes_retained_messages(tmp_path):
    with Cluster(tmp_path, settings={"shards": 2}) as cluster:
        retain(cluster.nodes[0], "0", "1", "2", "kept")
        for number, node in enumerate(cluster.nodes):
            response = request(node.admin_port, f"/ui/actions/delete-retained?name={number}", {})
            assert "is deleted" in response.body
        assert retained_topics(cluster.nodes[0]) == ["kept"]
        assert [row["interval_ms"] for row in report(cluster.nodes[0])["topics"]] == [None] * 4
