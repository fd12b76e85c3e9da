"""The page of a large site: in a browser, and what it costs the other clients.

The browser tests leave screenshots in their directories; `-o tmp_path_retention_policy=all` keeps
them.
"""

import concurrent.futures
import contextlib
import datetime
import re
import resource
import time
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect

from support import Broker, free_port, wait_until
from support.activity import report, sensor, values
from support.kafka import Connection, Record, batch
from support.mqtt_client import Client, packet
from support.page import SECTIONS, get
from support.secure import PASSWORD, SecureMqtt, Site, table

SENSORS = 3000
# Both zones are off by half an hour, and the test does not run across midnight in the chosen one.
ZONE = ZoneInfo("Asia/Kolkata" if time.gmtime().tm_hour < 12 else "Pacific/Marquesas")
SCREENS = {"desktop": {"width": 1280, "height": 900}, "phone": {"width": 360, "height": 740}}
PINGREQ = 0xC0


def topic_of(number):
    return f"plant/hall-{number // 500}/line-{number // 50 % 10}/pump-{number:04}/pressure"


def store(broker, messages):
    """Stores MQTT messages, each a topic, a time in seconds and a number."""
    records = [
        Record(name.encode(), b'{"bar":%r}' % bar, int(at * 1000), [("mqtt.topic", name.encode())])
        for name, at, bar in messages
    ]
    with Connection(broker.bootstrap) as connection:
        for first in range(0, len(records), 300):
            connection.produce("mqtt", 0, batch(records[first : first + 300]))


def last_night(zone):
    midnight = datetime.datetime.now(zone).replace(hour=0, minute=0, second=0, microsecond=0)
    return midnight - datetime.timedelta(hours=6)


@contextlib.contextmanager
def new_tab(page, screen, zone, **options):
    """A tab in which an error of a script fails the test."""
    tab = page.context.browser.new_page(viewport=SCREENS[screen], timezone_id=zone, **options)
    errors = []
    tab.on("pageerror", lambda error: errors.append(str(error)))
    tab.on("console", lambda line: "Security Policy" in line.text and errors.append(line.text))
    yield tab
    tab.close()
    assert not errors


def find_the_quiet_sensor(tab, base, check, number):
    tab.goto(f"{base}/ui/mqtt/topics")
    names = tab.locator("#tree td:first-child")
    expect(names).to_have_text(["plant", *(f"hall-{hall}" for hall in range(6))])
    check("tree-folded")
    for level in topic_of(1234).split("/")[1:-2]:
        branch = tab.locator("#tree tr", has=tab.get_by_role("link", name=level, exact=True))
        expect(branch).to_contain_text("1 quiet")
        branch.get_by_role("link", name=level).click()
    row = tab.locator("#tree tr", has_text="pump-1234/pressure")
    expect(row).to_contain_text("quiet")
    expect(names).to_have_count(7 + 10 + 50)
    check("tree-open")

    row.get_by_role("link", name="Plot").click()
    check("plot-latest")
    tab.get_by_role("link", name="Last night").click()
    peak = last_night(ZONE) + datetime.timedelta(seconds=5000)
    expect(tab.locator(".extremes")).to_contain_text(f"Highest 9.75 at {peak:%Y-%m-%d %H:%M:%S}")
    expect(tab.locator(".reading")).to_have_count(0)
    ticks = [" 18:00", " 21:00", " 00:00", " 03:00", " 06:00"]
    expect(tab.locator(".chart time")).to_contain_text(ticks)
    check("plot-night")

    tab.goto(f"{base}/ui/mqtt")
    check("clients")
    tab.get_by_label("Client id, user or address").fill(f"pump-{number}")
    tab.get_by_role("button", name="Search").click()
    expect(tab.locator("#clients tbody tr")).to_have_count(1)
    tab.get_by_role("link", name=f"pump-{number}").click()
    expect(tab.locator("#client")).to_contain_text(f"commands/pump-{number}/#")
    check("client")
    tab.get_by_role("button", name="Disconnect").click()
    expect(tab.locator("#client")).to_contain_text("disconnected by an operator")


def test_a_technician_finds_one_of_3000_sensors_on_a_desktop_and_on_a_phone(tmp_path, page):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    mirror = table("mirror", {"name": "hq", "bootstrap": f"127.0.0.1:{free_port()}"})
    with Site(tmp_path, tables=mirror) as site, contextlib.ExitStack() as connections:
        site.cli("topic", "create", "mqtt")
        start = last_night(ZONE).timestamp()
        seconds = [*range(0, 9000, 10), *range(11_000, 18_000, 10)]
        readings = {second: 2 + second % 3000 / 4000 for second in seconds} | {5000: 9.75}
        store(site, [(topic_of(1234), start + second, bar) for second, bar in readings.items()])
        for number in range(SENSORS):
            client = Client(site.mqtt_port, f"pump-{number:04}", keep_alive=0)
            connections.callback(client.close)
            client.subscribe(1, (f"commands/pump-{number:04}/#", 1))
            if number != 1234:
                client.publish(topic_of(number), b'{"bar":2.5}')
        site.add_user("boiler")
        site.allow("boiler", "write", "--mqtt", "plant/%u/#", "--topic", "readings")
        SecureMqtt(site, "boiler", "boiler-7", password="old").close()
        wait_until(lambda: len(values(site)) == SENSORS, "all topics")

        # The page's actions need a login.
        site.add_user("root")
        base = f"https://{site.address('admin')}"
        login = {"username": "root", "password": PASSWORD}
        options = {"http_credentials": login, "ignore_https_errors": True}
        for number, screen in enumerate(SCREENS, 2000):
            with new_tab(page, screen, ZONE.key, **options) as tab:

                def check(name, tab=tab, screen=screen):
                    tab.screenshot(path=tmp_path / f"{screen}-{name}.png", full_page=True)
                    width = tab.evaluate("document.documentElement.scrollWidth")
                    assert width <= SCREENS[screen]["width"], name

                find_the_quiet_sensor(tab, base, check, number)
                others = ["/ui/acls", "/ui/refused-logins", "/ui/topic?topic=mqtt"]
                for path in [*SECTIONS, *others]:
                    tab.goto(base + path)
                    check(re.sub(r"\W+", "-", path).strip("-") or "overview")
                    assert "`" not in tab.inner_text("main"), path
                    assert "os error" not in tab.inner_text("main"), path
                tab.goto(base)
                expect(tab.locator("h1")).to_have_text(re.compile(r"^Needs attention: [a-z ]+\.$"))


def test_a_range_is_entered_and_shown_in_local_time_across_a_change_of_the_clocks(broker, page):
    broker.cli("topic", "create", "mqtt", "-c", "retention.ms=-1")
    # This night had 13 hours in Berlin.
    start = datetime.datetime(2024, 10, 26, 16, tzinfo=datetime.UTC).timestamp()
    peaks = {-1: 50, 60: 7, 12 * 60: -3, 13 * 60: 60}
    minutes = range(-100, 900)
    store(broker, [("tank", start + 60 * minute, peaks.get(minute, 1)) for minute in minutes])
    with new_tab(page, "desktop", "Europe/Berlin") as tab:
        tab.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&field=bar")
        expect(tab.locator("td.time").first).to_have_text("2024-10-27 07:59:00.000")
        tab.get_by_label("From (Europe/Berlin)").fill("2024-10-26T18:00")
        tab.get_by_label("To (Europe/Berlin)").fill("2024-10-27T06:00")
        tab.get_by_role("button", name="Show range").click()
        expect(tab.locator("figcaption")).to_contain_text("bar in 780 records")
        extremes = ["Highest 7 at 2024-10-26 19:00:00", "Lowest -3 at 2024-10-27 05:00:00"]
        expect(tab.locator(".extremes span")).to_have_text(extremes)
        expect(tab.get_by_label("To (Europe/Berlin)")).to_have_value("2024-10-27T06:00")
        tab.get_by_text("Download as CSV").click()
        with tab.expect_download() as download:
            tab.get_by_role("button", name="Download").click()
        assert len(download.value.path().read_text().splitlines()) == 781


def test_another_key_is_plotted_in_the_same_range(broker, page):
    broker.cli("topic", "create", "mqtt")
    start = int(time.time()) - 7200
    store(broker, [(key, start + second, second) for key in ("a", "b") for second in range(100)])
    times = f"start={start * 1000}&end={(start + 10) * 1000}"
    page.goto(f"http://{broker.admin_address}/ui/records?topic=mqtt&field=bar&key=a&{times}")
    page.get_by_text("Change the search").click()
    page.get_by_label("Key contains").fill("b")
    page.get_by_role("button", name="Search").click()
    expect(page.locator(".legend")).to_have_text("b")
    assert "bar in 10 records" in page.inner_text("figcaption")


def test_the_axis_tells_the_readings_of_a_large_counter_apart(broker):
    broker.cli("topic", "create", "mqtt")
    store(broker, [("meter", time.time(), 1_234_567_000 + step) for step in (0, 1000)])
    plot = get(broker, "/ui/records", topic="mqtt", field="bar")
    assert "1234568000 1234567500 1234567000" in plot.text


def longest_pause(broker, work):
    """The result of `work`, and the longest time in seconds that a client waited meanwhile."""
    longest = 0.0
    with (
        contextlib.closing(Client(broker.mqtt_port, "probe")) as probe,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        running = pool.submit(work)
        while not running.done():
            sent = time.monotonic()
            probe.send(packet(PINGREQ, b""))
            probe.receive()
            longest = max(longest, time.monotonic() - sent)
            time.sleep(0.005)
    print(f"longest pause: {longest * 1000:.0f} ms")
    return running.result(), longest


@pytest.mark.timed
def test_10000_topics_and_1000_acls_stall_no_client(tmp_path):
    with Site(tmp_path, {"shards": 1}) as site:
        site.add_user("ada")
        site.allow("ada", "describe", "--cluster")
        filters = [f"plant/{number}/#" for number in range(0, 2000, 2)]
        site.allow("ada", "read", *(word for one in filters for word in ("--mqtt", one)))
        names = [f"plant/{number // 5}/{number % 5}" for number in range(10_000)]
        sensor(site, "all", [(name, "1") for name in names]).close()
        wait_until(lambda: report(site)["unread_records"] == 0, "the backlog")
        login = ["--admin", site.address("admin"), "--tls-ca", site.authority]
        login += ["--username", "ada", "--password-file", site.password_file]

        def list_topics():
            assert site.https("GET", "/ui/mqtt/topics", "ada", PASSWORD) == 200
            return values(site, *login)

        listed, pause = longest_pause(site, list_topics)
        readable = [name for name in names if int(name.split("/")[1]) % 2 == 0]
        assert list(listed) == readable
        assert pause < 0.2


@pytest.mark.timed
def test_the_plot_of_a_busy_night_keeps_its_peaks_and_delays_no_client(tmp_path):
    with Broker(tmp_path, {"shards": 1}) as broker:
        broker.cli("topic", "create", "mqtt")
        start, rounds = int(time.time()) - 13 * 3600, 120
        for index in range(rounds):
            at, bar = start + 360 * index, {7: 99, 113: -5}.get(index, 2)
            store(broker, [(topic_of(number), at, bar + number) for number in range(SENSORS)])
        times = {"start": start * 1000, "end": (start + 12 * 3600) * 1000}

        def read_plot(**search):
            def finished():
                plot = get(broker, "/ui/records", topic="mqtt", field="bar", **times, **search)
                return "Reading the range" not in plot.text and plot

            return wait_until(finished, "the whole range")

        plot, pause = longest_pause(broker, lambda: read_plot(mqtt=topic_of(0)))
        assert f"bar in {rounds} records" in plot.text
        assert "Highest 99 at" in plot.text and "Lowest -5 at" in plot.text
        assert pause < 0.2
        plot, pause = longest_pause(broker, read_plot)
        assert "bar in 360,000 records" in plot.text and "Highest 3098 at" in plot.text
        assert pause < 0.2 and len(plot.body) < 50_000
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        assert int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 < 130_000_000
