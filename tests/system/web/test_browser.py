"""The page in a real browser."""

import contextlib
import http.server
import threading

import pytest
from playwright.sync_api import expect

from support import wait_until
from support.mqtt_client import PUBACK, Client
from support.page import SECTIONS, commit
from support.producers import produce
from support.secure import PASSWORD, Site
from support.transforms import read, texts

MARKUP = '"><img id=planted src=x onerror=alert(1)><script>alert(2)</script>'


@pytest.mark.default
def test_a_technician_follows_records_and_markup_stays_text(broker, page):
    base, loaded = f"http://{broker.admin_address}/", []
    page.on("request", lambda request: loaded.append(request.url))
    broker.cli("topic", "create", "boiler")
    produce(broker, "boiler", ['{"celsius": 21.5}', MARKUP], key=MARKUP.encode())
    page.goto(f"{base}ui/records?topic=boiler")
    records = page.locator("#records")
    expect(records.locator("td.value").first).to_have_text(MARKUP)
    expect(records.locator("td.key").first).to_have_text(MARKUP)

    produce(broker, "boiler", ['{"celsius": 23}'])
    expect(records).to_contain_text('{"celsius": 23}')
    page.get_by_text("Produce a test record").click()
    page.get_by_label("Value").fill("from the page")
    page.get_by_role("button", name="Produce").click()
    expect(records).to_contain_text("from the page")
    assert texts(read(broker, "boiler"))[-1] == "from the page"
    assert page.locator("#planted").count() == 0

    page.goto(base)
    expect(page.locator(".plot svg")).to_have_count(6)
    assert all(url.startswith(base) for url in loaded), loaded


def test_markup_in_names_stays_text_and_every_page_fits_a_phone(broker, page):
    base, level = f"http://{broker.admin_address}", MARKUP.replace("/", "")
    broker.cli("topic", "create", "boiler")
    produce(broker, "boiler", [f'{{"{level[1:]}": 1}}'], key=MARKUP.encode())
    commit(broker.bootstrap, MARKUP, "boiler", 0)
    page.set_viewport_size({"width": 360, "height": 700})
    with contextlib.closing(Client(broker.mqtt_port, MARKUP)) as client:
        client.publish(f"plant/{level}", MARKUP.encode(), qos=1, packet_id=1, retain=True)
        client.expect(PUBACK, 1)
        shown = {
            "/ui/mqtt": [MARKUP, f"plant/{level}"],
            "/ui/mqtt/topics": [MARKUP, level],
            f"/ui/mqtt/client?id={MARKUP}": [MARKUP],
            "/ui/groups": [MARKUP],
            f"/ui/group?group={MARKUP}": [MARKUP],
            f"/ui/records?topic={MARKUP}": [MARKUP],
            f"/ui/records?topic=boiler&field={level[1:]}&key={MARKUP}": [MARKUP, "in 1 record"],
            "/ui/record?topic=mqtt&partition=0&offset=0": [MARKUP],
            "/ui/topic?topic=boiler": ["retention.ms"],
        }
        for path in [*SECTIONS, *shown]:
            page.goto(base + path)
            for text in shown.get(path, []):
                expect(page.locator("main")).to_contain_text(text)
            assert page.locator("#planted, main script").count() == 0, path
            assert page.evaluate("document.documentElement.scrollWidth") <= 360, path
            is_scrolled = "tables => tables.some(one => one.scrollWidth > one.clientWidth)"
            assert not page.locator(".table").evaluate_all(is_scrolled), path


def test_the_keyboard_keeps_its_place_and_a_lost_gateway_is_shown(broker, page):
    broker.cli("topic", "create", "boiler")
    page.goto(f"http://{broker.admin_address}/ui/topics")
    link = page.get_by_role("link", name="boiler")
    for _ in range(20):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.textContent") == "boiler":
            break
    broker.cli("topic", "create", "another")
    expect(page.locator("#topics")).to_contain_text("another")
    expect(link).to_be_focused()
    broker.stop()
    expect(page.get_by_role("alert")).to_contain_text("does not respond")
    broker.start()
    expect(page.get_by_role("alert")).to_be_hidden()


def test_another_site_can_neither_post_nor_read(broker, page):
    broker.cli("topic", "create", "boiler")
    action = f"http://{broker.admin_address}/ui/actions/produce?topic=boiler"

    class OtherSite(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(f'<form method=post action="{action}"><button>Go</button>'.encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), OtherSite) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        page.get_by_role("button").click()
        wait_until(lambda: page.wait_for_timeout(50) or page.url == action, "the response")
        server.shutdown()
    expect(page.locator("body")).to_contain_text("other web sites are refused")
    assert read(broker, "boiler") == []
    assert page.goto(f"http://rebound.example:{broker.admin_port}/ui/topics").status == 403


def test_a_user_logs_in_over_tls_and_acts(tmp_path, page):
    with Site(tmp_path) as site:
        site.add_user("root")
        site.cli("topic", "create", "boiler")
        login = {"username": "root", "password": PASSWORD}
        tab = page.context.browser.new_page(http_credentials=login, ignore_https_errors=True)
        tab.goto(f"https://{site.address('admin')}/ui/records?topic=boiler")
        tab.get_by_text("Produce a test record").click()
        tab.get_by_label("Value").fill("with a login")
        tab.get_by_role("button", name="Produce").click()
        expect(tab.locator("#records")).to_contain_text("with a login")
