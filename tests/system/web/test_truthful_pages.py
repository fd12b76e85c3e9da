"""In a real browser, no page shows stale or incomplete readings without saying so."""

import calendar
import contextlib
import csv
import json
import re
import time

import pytest
from playwright.sync_api import expect

from support import Broker, free_port, wait_until
from support.activity import sensor, values
from support.fleet_status import TOPIC, exporter, simulate
from support.kafka import Connection, Record, batch
from support.mirror_tables import completed
from support.mqtt_client import Client
from support.producers import produce

DAY = 86_400


def store(broker, readings, partition=0, topic="mqtt"):
    """Each reading is an MQTT topic, which is also its key, a payload and an age in seconds."""
    now = time.time()
    records = [
        Record(key.encode(), text.encode(), int((now - age) * 1000), [("mqtt.topic", key.encode())])
        for key, text, age in readings
    ]
    with Connection(broker.bootstrap) as connection:
        connection.produce(topic, partition, batch(records))


def open_plot(page, broker, topic):
    wait_until(lambda: topic in values(broker), "the topic")
    page.goto(f"http://{broker.admin_address}/ui/mqtt/topics?filter={topic}")
    page.get_by_role("link", name="Plot").click()


def download(page):
    page.get_by_text("Download as CSV").click()
    with page.expect_download() as started:
        page.get_by_role("button", name="Download").click()
    with started.value.path().open(encoding="utf-8-sig", newline="") as file:
        return [row["value"] for row in csv.DictReader(file)]


def mirror_to(port, keys=""):
    return completed(
        f'[[mirror]]\nname = "hq"\nbootstrap = "127.0.0.1:{port}"\nlinger.ms = 0\n{keys}'
    )


@pytest.mark.default
def test_the_plot_from_the_tree_has_all_partitions_all_numbers_and_new_readings(broker, page):
    broker.cli("topic", "create", "mqtt", "-p", 4)
    for index, text in enumerate(["21.0", "+21.5", "ERR", "-2.5", "05.5", "+35.0"]):
        store(broker, [("tank", text, 100 - index)], index % 4)
    open_plot(page, broker, "tank")
    expect(page.locator(".extremes b")).to_have_text(["35", "-2.5"])
    expect(page.locator("td.value")).to_have_count(6)
    expect(page.locator(".skipped")).to_contain_text("skips 1 record ")
    store(broker, [("tank", "40", 0)], 2)
    expect(page.locator(".extremes b")).to_have_text(["40", "-2.5"])
    page.get_by_role("link", name="Hour").click()
    expect(page.locator("figcaption")).to_contain_text("in 6 records")
    expect(page.locator(".skipped")).to_contain_text("skips 1 record ")


def test_a_quiet_sensor_behind_a_long_log_has_its_old_and_its_new_readings(broker, page):
    broker.cli("topic", "create", "mqtt", "-p", 40)
    store(broker, [("tank", "1", 300), ("tank", "2", 200)], 39)
    for _ in range(30):
        store(broker, [("camera", "x" * 700_000, 100)], 39)
    open_plot(page, broker, "tank")
    expect(page.locator(".extremes b")).to_have_text(["2", "1"])
    expect(page.locator("#records")).to_contain_text("are not searched")
    store(broker, [("tank", "3", 0)], 39)
    expect(page.locator(".extremes b")).to_have_text(["3", "1"])


def test_latest_leaves_an_older_page_of_the_table(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, [("tank", str(number), 9 - number) for number in range(5)])
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&field=.&partition=0&before=2")
    expect(page.locator(".range [aria-current]")).to_have_count(0)
    page.get_by_role("link", name="Latest").click()
    expect(page.locator(".extremes b")).to_have_text(["4", "0"])


@pytest.mark.default
def test_the_download_has_the_rows_that_are_shown(broker, page):
    broker.cli("topic", "create", "mqtt", "-p", 2)
    store(broker, [("tank-1", "21.5;-3.2", 3 * DAY), ("pump", "2", 2 * DAY), ("tank-2", "=A1", 9)])
    store(broker, [("tank-3", "4", 5)], 1)
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt")
    page.get_by_label("Key contains").fill("tank")
    page.get_by_label("Partition", exact=True).fill("0")
    page.get_by_role("button", name="Search").click()
    expect(page.locator("td.value")).to_have_count(2)
    store(broker, [("tank-4", "5", 5 * DAY)])
    expect(page.locator("td.value")).to_have_count(3)
    assert download(page) == ["21.5;-3.2", "'=A1", "5"]
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&partition=0&before=2")
    assert download(page) == ["21.5;-3.2", "2"]


def test_the_download_has_rows_of_the_repeated_hour_and_rows_without_a_time(broker, page):
    zone = {"timezoneId": "Europe/Berlin"}
    page.context.new_cdp_session(page).send("Emulation.setTimezoneOverride", zone)
    second_half_past_two_ms = calendar.timegm((2026, 10, 25, 1, 30, 0)) * 1000
    for topic, time_ms in [("autumn", second_half_past_two_ms), ("timeless", -1)]:
        broker.cli("topic", "create", topic)
        with Connection(broker.bootstrap) as connection:
            connection.produce(topic, 0, batch([Record(None, b"1", time_ms)]))
        page.goto(f"http://{broker.admin_address}/ui/records?topic={topic}&partition=0&before=1")
        expect(page.locator(".zone").first).to_have_text("Europe/Berlin")
        assert download(page) == ["1"]


def test_a_plot_says_that_selected_text_holds_it(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, [("tank", "ERR", 9)])
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&field=.")
    expect(page.locator("#records")).to_contain_text("has a number in its value")
    page.locator("td.value").select_text()
    store(broker, [("tank", "1", 2), ("tank", "2", 1)])
    page.get_by_role("button", name="Paused: text is selected").click()
    expect(page.locator(".extremes b")).to_have_text(["2", "1"])
    expect(page.locator("#live")).to_have_text("Live")


def test_the_download_of_a_plot_has_the_key_of_its_line(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, [("tank-1", "1", 9), ("tank-10", "10", 8)])
    for key, expected in [("tank-1", ["1"]), ("tank", ["1", "10"])]:
        page.goto(
            f"http://{broker.admin_address}/ui/records?topic=mqtt&field=.&range=hour&key={key}"
        )
        expect(page.locator(".legend i")).to_have_count(len(expected))
        expect(page.locator(".skipped")).to_have_count(2 - len(expected))
        assert download(page) == expected


def test_the_doctor_is_not_older_than_the_outage_and_the_mirror_names_its_next_attempt(
    tmp_path, page
):
    centre = Broker(tmp_path / "centre")
    with centre, Broker(tmp_path / "gateway", tables=mirror_to(centre.kafka_port)) as gateway:
        base, mirror = f"http://{gateway.admin_address}", page.locator("li", has_text="mirror hq")
        gateway.cli("topic", "create", "raw")
        page.goto(f"{base}/ui/doctor")
        expect(mirror.locator(".badge.ok").first).to_be_visible()
        centre.stop()
        produce(gateway, "raw", ["x"])
        page.goto(base)
        expect(page.locator(".verdict")).to_contain_text("next attempt")
        page.locator(".verdict").get_by_role("link", name="Doctor").click()
        page.wait_for_url("**/ui/doctor")
        assert "ok" not in mirror.locator(".badge").all_inner_texts()[:1]
        expect(mirror.first).to_contain_text("refused")
        page.goto(f"{base}/ui/mirrors")
        expect(page.locator("#mirrors")).to_contain_text(re.compile(r"next attempt in \d"))


def test_a_mirror_outside_its_window_says_when_that_opens(tmp_path, page):
    hour = (time.gmtime().tm_hour + 6) % 24
    window = f'windows = "{hour:02}:00-{hour:02}:30"\n'
    with Broker(tmp_path, tables=mirror_to(free_port(), window)) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["x"])
        page.goto(f"http://{gateway.admin_address}/ui/mirrors")
        expect(page.locator("#mirrors")).to_contain_text(re.compile(r"next attempt in [4-6] h"))


def test_the_fleet_gets_no_report_of_an_outage_that_has_ended(tmp_path, page):
    centre, port = Broker(tmp_path / "centre"), free_port()
    keys = 'site = "plant-7"\nstatus.interval = "5m"\n'
    with Broker(tmp_path / "gateway", tables=mirror_to(centre.kafka_port, keys)) as gateway:
        gateway.cli("topic", "create", "raw")
        produce(gateway, "raw", ["x"])
        # The first status record after a start is made during the outage, and has its backlog.
        gateway.stop()
        gateway.start()
        time.sleep(3)
        assert "cannot reach the centre" in gateway.status_text()
        with centre, exporter(centre, port):
            page.goto(f"http://127.0.0.1:{port}/site?name=plant-7")
            expect(page.locator("h1")).to_have_text("All is well at plant-7.", timeout=30_000)
            reports = centre.cli("consume", TOPIC, "-e", "-f", "%v\n").stdout.splitlines()
            assert "cannot reach" not in "".join(reports)
            assert json.loads(reports[-1]).get("overdue") is None


def test_a_double_click_acts_once_and_a_client_that_has_left_keeps_its_page(broker, page):
    posts = []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    with contextlib.closing(Client(broker.mqtt_port, "valve")):
        page.goto(f"http://{broker.admin_address}/ui/mqtt/client?id=valve")
        page.get_by_role("button", name="Disconnect").dblclick()
        expect(page.locator("#client .badge")).to_have_text("offline")
    expect(page.locator("#result")).to_have_class("ok")
    assert len(posts) == 1

    sensor(broker, "", [("door", "open")]).disconnect()
    wait_until(lambda: values(broker), "the topic")
    page.goto(f"http://{broker.admin_address}/ui/mqtt/topics")
    page.locator("#tree [data-title=Client] a").click()
    expect(page.locator("#client .badge")).to_have_text("offline")


def test_back_shows_the_search_of_the_page(broker, page):
    broker.cli("topic", "create", "mqtt")
    for path, name in [("topics?", "filter"), ("mqtt?", "client"), ("records?topic=mqtt&", "key")]:
        page.goto(f"http://{broker.admin_address}/ui/{path}{name}=first")
        box = page.locator(f"[role=search] [name={name}]")
        box.fill("second")
        box.press("Enter")
        page.wait_for_url("**=second**")
        page.go_back()
        page.wait_for_timeout(300)
        assert box.input_value() == "first", path


def test_one_reading_is_a_dot_and_a_range_without_a_start_keeps_its_form(broker, page):
    broker.cli("topic", "create", "mqtt")
    store(broker, [("tank", "21", 0)])
    open_plot(page, broker, "tank")
    dot = page.locator("polyline")
    expect(dot).to_have_css("stroke-width", "8px")
    expect(dot).to_have_attribute("points", re.compile(r"^500.0,500 "))
    page.get_by_label("To (").fill("2099-01-01T00:00")
    page.get_by_role("button", name="Show range").click()
    expect(page.locator("main")).to_contain_text("The range needs a start")
    page.get_by_label("From (").fill("2020-01-01T00:00")
    page.get_by_role("button", name="Show range").click()
    expect(page.locator("figcaption")).to_contain_text("in 1 record")


def test_a_fleet_says_how_to_add_a_gateway_and_how_to_remove_a_silent_one(broker, page):
    port = free_port()
    with exporter(broker, port):
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator(".empty")).to_contain_text("sluice site init")
        broker.cli("topic", "create", TOPIC)
        simulate(broker, [("plant-7", {"ttl": 0})])
        page.goto(f"http://127.0.0.1:{port}/site?name=plant-7")
        record, command = page.locator(".findings code").inner_text().split(" | sluice ")
        broker.cli(*command.split(), stdin=record.split("'")[1] + "\n")
        expect(page.locator("main")).to_contain_text("No such site")
