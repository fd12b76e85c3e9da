"""The forms of the record browser and the fields that it plots, in a real browser."""

import json
import time

from playwright.sync_api import expect

from support import wait_until
from support.activity import sensor, values
from support.kafka import Connection, Record, batch
from support.page import commit, get
from support.producers import produce


def store(broker, topic, payloads, partition=0):
    """The key differs from the MQTT topic, as with a rule that has `key=`."""
    now_ms, headers = int(time.time() * 1000), [("mqtt.topic", topic.encode())]
    records = [Record(b"k-" + topic.encode(), text.encode(), now_ms, headers) for text in payloads]
    with Connection(broker.bootstrap) as connection:
        connection.produce("mqtt", partition, batch(records))


def open_plot(page, broker, topic):
    wait_until(lambda: topic in values(broker), "the topic")
    page.goto(f"http://{broker.admin_address}/ui/mqtt/topics?filter={topic}")
    page.get_by_role("link", name="Plot").click()


def change_search(page, label, text):
    page.get_by_text("Change the search").click()
    page.get_by_role("search").get_by_label(label).fill(text)
    page.get_by_role("button", name="Search").click()


def test_a_change_of_the_form_keeps_the_readings_of_a_quiet_sensor(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, "well", ['{"a":5,"b":50}', '{"a":6,"b":60}'])
    for quiet in ("tank", None):
        for _ in range(30):
            store(broker, "camera", ["x" * 700_000])
        if quiet:
            store(broker, quiet, ['{"a":1,"b":10}', '{"a":2,"b":20}'])
    extremes = page.locator(".extremes b")
    open_plot(page, broker, "tank")
    expect(extremes).to_have_text(["2", "1"])
    change_search(page, "Plot field", "b")
    expect(extremes).to_have_text(["20", "10"])
    change_search(page, "MQTT topic", "well")
    expect(extremes).to_have_text(["60", "50"])


def test_a_change_of_the_field_stays_on_an_older_page(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, "tank", [json.dumps({"a": number, "b": -number}) for number in range(1, 6)])
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&field=a&partition=0&before=2")
    change_search(page, "Plot field", "b")
    expect(page.locator(".extremes b")).to_have_text(["-1", "-2"])
    change_search(page, "Key contains", "TANK")
    expect(page.locator(".extremes b")).to_have_text(["-1", "-5"])


def test_ordinary_payloads_are_plotted(broker, page):
    sixteen = {f"channel{number}": number for number in range(1, 17)}
    cases = [
        ("quoted", '{"id":7,"temp":"23"}', "23", "id", "7"),
        ("array", "[23, 3]", "23", "1", "3"),
        ("wide", json.dumps(sixteen), "1", "channel16", "16"),
        ("long", json.dumps({"note": "x" * 2000} | sixteen), "1", "channel16", "16"),
    ]
    sensor(broker, "all", [case[:2] for case in cases]).disconnect()
    for topic, _, first, field, chosen in cases:
        open_plot(page, broker, topic)
        expect(page.locator(".extremes b").first).to_have_text(first)
        page.locator(".chips").get_by_role("link", name=field, exact=True).click()
        expect(page.locator(".extremes b").first).to_have_text(chosen)


def test_a_test_record_appears_on_the_page_of_its_sensor(broker, page):
    broker.cli("topic", "create", "mqtt", "-p", 3)
    store(broker, "tank", ["1"], partition=2)
    base = f"http://{broker.admin_address}/ui/records?topic=mqtt"
    for value, selection in enumerate(["mqtt=tank", "key=tank", "mqtt=tank&partition=1"], 2):
        page.goto(f"{base}&{selection}&field=.")
        page.get_by_text("Produce a test record").click()
        page.locator("textarea").fill(str(value))
        page.get_by_role("button", name="Produce").click()
        expect(page.locator("td.value").first).to_have_text(str(value))
    rows = get(broker, "/ui/records", topic="mqtt", partition=2).rows
    assert [row[2:] for row in rows] == [["k-tank", value] for value in "321"]


def test_a_bad_partition_or_range_can_be_corrected_in_its_form(broker, page):
    broker.cli("topic", "create", "mqtt", "-p", 2)
    store(broker, "tank", ["1"])
    error, base = page.locator("main .banner"), f"http://{broker.admin_address}/ui/records"
    for view in ("", "&field=.", "&field=.&range=hour"):
        page.goto(f"{base}?topic=mqtt&partition=7{view}")
        expect(error).to_contain_text("no partition 7")
        page.get_by_label("Partition", exact=True).fill("0")
        page.get_by_role("button", name="Search").click()
        expect(page.locator("td.value, figure").first).to_be_visible()

    page.get_by_text("Download as CSV").click()
    page.get_by_label("End (").fill("2020-01-01T00:00")
    page.get_by_role("button", name="Download").click()
    expect(error).to_have_text("The end is before the start.")
    page.get_by_label("End (").fill("")
    page.get_by_label("Partition", exact=True).fill("7")
    page.get_by_role("button", name="Download").click()
    expect(error).to_contain_text("no partition 7")
    page.get_by_label("Partition", exact=True).fill("")
    with page.expect_download() as started:
        page.get_by_role("button", name="Download").click()
    assert "k-tank" in started.value.path().read_text()


def test_every_search_ignores_letter_case(broker):
    broker.cli("topic", "create", "Boilers")
    produce(broker, "Boilers", ["1"], key="Kühler-A".encode())
    commit(broker.bootstrap, "Historian", "Boilers", 0)
    assert get(broker, "/ui/topics", filter="bOILER").rows[0][0] == "Boilers"
    assert get(broker, "/ui/groups", filter="hISTOR").rows[0][0] == "Historian"
    for key in ("kÜhler", "ER-a"):
        assert len(get(broker, "/ui/records", topic="Boilers", key=key).rows) == 1
        assert "Kühler-A" in get(broker, "/ui/records.csv", topic="Boilers", key_part=key).body
    assert get(broker, "/ui/records", topic="Boilers", key="kuhler").rows == []
