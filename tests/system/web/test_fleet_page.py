"""The pages of `sluice fleet status --serve` in a real browser."""

import re
from urllib.parse import quote_plus

import pytest
from playwright.sync_api import expect

from support import Broker, free_port, run_sluice
from support.fleet_status import (
    DENIED_TOPIC,
    EXPIRING,
    FULL_DISK,
    TOPIC,
    exporter,
    finding,
    reporting,
    simulate,
)

MARKUP = '"><td><img id=planted src=x onerror=alert(1)><script>alert(2)</script>'
CARD = {"kind": "SD", "capacity_bytes": 1 << 35, "cycles": 1000, "page_bytes": 16384}
ESTIMATE = {"life_seconds": 3 * 365 * 86400, "bytes_per_day": 1, "basis_seconds": 600}
SERIAL, ORDER = 1_798_000_000_000, "order 2026-12-23 04:26:40"
NUMBERS = "revision problems serial run overdue overdue_age expiry uptime lag lag_age lost month"
NUMBERS += " disk free written ttl"
PHONE = {"width": 360, "height": 700}


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path) as broker:
        broker.cli("topic", "create", TOPIC)
        yield broker


def search(page, words):
    page.get_by_role("searchbox").fill(words)
    page.get_by_role("button", name="Search").click()


def group(page, title):
    return page.get_by_role("region", name=title).get_by_role("link")


def sort_by(page, title):
    page.get_by_role("columnheader").get_by_role("link", name=title).click()


def assert_is_harmless(page):
    assert page.locator("#planted, main script, main img").count() == 0, page.url
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], page.url
    is_scrolled = "tables => tables.some(table => table.scrollWidth > table.clientWidth)"
    assert not page.locator(".table").evaluate_all(is_scrolled), page.url


def test_ten_thousand_gateways_are_grouped_sorted_and_searched(centre, page):
    full = reporting(FULL_DISK, DENIED_TOPIC) | {"lag": 12345, "lag_age": 7200, "free": 0}
    odd = {
        "plant-17": reporting(EXPIRING) | {"ttl": 0},
        "plant-9000": full | {"revision": 3, "flash": {"card": CARD, "estimate": ESTIMATE}},
        "plant-5": reporting(DENIED_TOPIC) | {"serial": SERIAL, "changed": True},
        "plant-77": {"lag": 50_000, "lag_age": 30},
    }
    usual = {f"plant-{number}": {"host": f"gw{number}x", "revision": 0} for number in range(10_000)}
    for number in range(100, 400):
        usual[f"plant-{number}"] |= {"version": "0.10.0", "serial": SERIAL + number // 399}
    simulate(centre, [(site, fields | odd.get(site, {})) for site, fields in usual.items()])
    port, rows = free_port(), page.locator("tbody tr")
    sites = rows.locator("td:first-child a")
    with exporter(centre, port):
        page.goto(f"http://127.0.0.1:{port}/")
        states = ["10,000 in all", "1 silent", "1 error", "1 warning", "9,997 ok"]
        expect(page.locator(".chips a")).to_have_text(states)
        expect(page.locator("h1")).to_have_text("Needs attention: 3 of 10,000 sites.")
        first_page = sites.all_inner_texts()
        assert (first_page[:4], len(first_page)) == (list(odd), 100)
        assert first_page[4:7] == ["plant-0", "plant-1", "plant-2"]
        cells = ["gw9000x", "error", "1 more problem", "12,345", "100%", "years", "0.1.0"]
        expect(rows.nth(1).locator("td")).to_contain_text([*cells, "revision 3"])
        expect(rows.nth(2)).to_contain_text(f"changed since {ORDER}")

        problems = ["silent failed 1", "storage failed 1", "mirror headquarters warning 2"]
        expect(group(page, "Problems")).to_have_text(problems)
        expect(group(page, "Versions")).to_have_text(["0.10.0 300", "0.1.0 9,700"])
        orders = [f"{ORDER}.001 1", f"{ORDER}.000 299"]
        others = ["changed since an order 1", "applied at the site 1", "files 9,698"]
        expect(group(page, "Settings")).to_have_text([*orders, *others])
        group(page, "Problems").last.click()
        expect(sites).to_have_text(["plant-9000", "plant-5"])
        expect(group(page, "Versions")).to_have_text(["0.1.0 2"])
        page.get_by_role("link", name="problem: mirror headquarters").click()
        group(page, "Settings").nth(1).click()
        expect(page.locator("main")).to_contain_text("1 to 100 of 299, at 299 sites")
        sort_by(page, "Site")
        sort_by(page, "Site")
        expect(sites.first).to_have_text("plant-398")
        group(page, "Settings").nth(1).click()
        for title, first in [
            ("Backlog", "plant-77"),
            ("Disk", "plant-9000"),
            ("Problem", "plant-5"),
            ("Card life", "plant-9000"),
            ("Version", "plant-0"),
            ("Settings", "plant-399"),
            ("Health", "plant-17"),
        ]:
            sort_by(page, title)
            expect(page.locator("th[aria-sort]")).to_have_text(title)
            expect(sites.first).to_have_text(first)

        page.get_by_role("link", name="Next page").click()
        expect(page.locator("main")).to_contain_text("Gateways 101 to 200 of 10,000")
        assert not set(first_page) & set(sites.all_inner_texts())
        for words, site in [("GW9999X", "plant-9999"), ("full disk", "plant-9000")]:
            search(page, words)
            expect(sites).to_have_text([site])
        simulate(centre, [("plant-1", usual["plant-1"] | full | {"lag_age": 9000})])
        expect(sites).to_have_text(["plant-1", "plant-9000"])
        search(page, "")
        page.get_by_role("link", name="1 silent").click()
        expect(sites).to_have_text(["plant-17"])
        assert page.locator("form[method=post]").count() == 0


def test_a_sites_page_and_the_command_show_the_same(centre, page):
    figures = {"lag": 12345, "lag_age": 7200, "lost": 12, "month": 785 * 10**6, "ntp": False}
    figures |= {"serial": SERIAL, "expiry": 4_102_444_800, "offset_ms": -30_000}
    figures |= {"flash": {"card": CARD, "estimate": ESTIMATE}, "renewal": {"state": "proven"}}
    live = reporting(FULL_DISK, DENIED_TOPIC) | figures | {"host": "gw1"}
    silent = reporting(DENIED_TOPIC) | {"host": "gw2", "node": 2, "age_ms": 3 * 86_400_000}
    simulate(centre, [("plant-7", live), ("plant-7", silent), ("plant-70", {})])
    port = free_port()
    with exporter(centre, port):
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator("h1")).to_have_text("Needs attention: 1 of 2 sites.")
        expect(group(page, "Versions")).to_have_text(["0.1.0 2"])
        page.get_by_role("link", name="plant-7", exact=True).first.click()
        expect(page.locator("h1")).to_contain_text("1 of its 2 gateways is silent")
        shown = page.locator("main").inner_text()
        printed = run_sluice("fleet", "status", "plant-7", "--brokers", centre.bootstrap).stdout
        for text in (shown, printed):
            old, present = " ".join(text.split()).split("gw1, node 1")
            for expected in [
                "no status record has arrived since 20",
                "check its power and its link",
                "is 3 days old",
                "sluice mirror status",
            ]:
                assert expected in old
            for expected in [
                FULL_DISK["detail"],
                FULL_DISK["advice"],
                DENIED_TOPIC["detail"],
                "sluice fleet get mirrors plant-7",
                "Backlog 12,345 records the oldest is 2 h old",
                "Lost 12 records",
                "Disk 10% used",
                "Card life 3.0 years 34.3 GB SD",
                "This month 785 MB",
                "Clock 30 s behind not synchronised",
                "Certificate 2100-01-01",
                "Version 0.1.0 up 24 h",
                f"Settings {ORDER}, serial {SERIAL}",
            ]:
                assert expected in present
            assert "plant-70" not in text and "days old" not in present
        expect(page.locator(".old .figures")).to_have_count(1)

        simulate(centre, [("plant-7", {"host": "gw1"}), ("plant-7", {"host": "gw2", "node": 2})])
        expect(page.locator("h1")).to_have_text("All is well at plant-7.")
        page.goto(f"http://127.0.0.1:{port}/site?name=plant")
        page.get_by_role("link", name="Search for it").click()
        expect(page.locator("tbody tr")).to_have_count(3)


def test_markup_in_every_field_stays_text_and_the_pages_fit_a_phone(centre, page):
    text = f"{MARKUP}`{MARKUP}`\u202e\x1b[2J"
    marked = {name: text for name in ("host", "version", "health", "problem")}
    marked["renewal"] = {"state": "proven", "name": text, "bundle": 2**64 - 1}
    marked["flash"] = {"card": CARD | {"kind": text}, "estimate": ESTIMATE}
    findings = [finding(text, text, f"`sluice status {MARKUP}`", text)]
    findings += [finding(f"{number}" * 300, "x" * 300, "y" * 300) for number in range(8)]
    largest = dict.fromkeys(NUMBERS.split(), 2**64 - 1)
    mistyped = dict.fromkeys([*NUMBERS.split(), "findings", "flash", "renewal", "changed"], text)
    sites = {
        MARKUP: marked | largest | {"findings": findings, "offset_ms": 2**62},
        f"old {MARKUP}": marked | mistyped | {"ttl": 0, "age_ms": 5000},
        "": {"version": "", "findings": [finding("", "", "")]},
    }
    simulate(centre, sites.items())
    port = free_port()
    with exporter(centre, port):
        page.set_viewport_size(PHONE)
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator("tbody tr")).to_have_count(3)
        expect(page.locator("tbody tr").first).to_contain_text(f"old {MARKUP}")
        links = page.locator("main a").evaluate_all("links => links.map(link => link.href)")
        assert len(links) > 20 and all(link.startswith(page.url) for link in links)
        for link in set(links):
            assert page.goto(link).status == 200
            assert_is_harmless(page)
            if "problem=" in link or "version=" in link or "settings=" in link:
                assert page.locator("tbody tr").count() > 0, link

        page.goto(f"http://127.0.0.1:{port}/")
        search(page, MARKUP)
        expect(page.get_by_role("searchbox")).to_have_value(MARKUP)
        page.get_by_role("link", name=MARKUP, exact=True).click()
        assert MARKUP in page.title()
        for part in ("h1", "h2", ".findings b", ".findings code", ".figures"):
            expect(page.locator(part).first).to_contain_text(MARKUP)
        expect(page.locator("h2")).to_contain_text(r"\u{202e}")
        # Such a name must not become part of a command that the operator copies.
        assert "sluice fleet" not in page.locator("main").inner_text()
    for site in sites:
        printed = run_sluice("fleet", "status", site, "--brokers", centre.bootstrap).stdout
        assert site in printed and not {"\x1b", "\u202e"} & set(printed)


def test_an_outage_is_shown_and_other_web_sites_are_refused(tmp_path, page):
    port = free_port()
    with Broker(tmp_path) as centre:
        with exporter(centre, port):
            page.goto(f"http://127.0.0.1:{port}/")
            expect(page.locator(".empty b")).to_have_text("No gateways")
            expect(page.locator("main")).to_contain_text("To add one, run")
            expect(page.locator("main .banner")).to_have_count(0)
            centre.cli("topic", "create", TOPIC)
            simulate(centre, [("plant-7", {})])
            expect(page.locator("h1")).to_have_text("All is well at 1 site.")
            for path in ("/", "/site?name=plant-7"):
                assert page.goto(f"http://rebound.example:{port}{path}").status == 403
            page.goto(f"http://127.0.0.1:{port}/?after=x&sort=x")
            expect(page.locator("main")).to_contain_text("must be a whole number")
            centre.stop()
            expect(page.locator("main")).to_contain_text("This is the list of")
            expect(page.locator("main")).not_to_contain_text("All is well")
            expect(page.locator("tbody td")).to_have_count(8)
        expect(page.get_by_role("alert")).to_contain_text("server does not respond")


def test_a_search_finds_what_a_row_shows_and_modules(centre, page):
    module_hash = "44c0ffee" * 8
    usual = {"serial": SERIAL + 4000, "host": "gw"}
    sites = {f"plant-{number}": usual for number in range(450)}
    sites["plant-7"] = usual | {"modules": {"Anonymise": module_hash[:12]}}
    sites["plant-8"] = usual | reporting(FULL_DISK, EXPIRING) | {"lag": 12345}
    simulate(centre, sites.items())
    port = free_port()
    with exporter(centre, port):
        page.goto(f"http://127.0.0.1:{port}/")
        expect(page.locator("tbody tr").first).to_contain_text("04:26:44")
        for words, found in [
            ("44", [site for site in sites if "44" in site]),
            ("anonymise", ["plant-7"]),
            (module_hash[:8], ["plant-7"]),
            (module_hash, ["plant-7"]),
            ("12,345 error", ["plant-8"]),
            ("gateway.pem", []),
            ("2026-12-23 04:26 plant-449", ["plant-449"]),
        ]:
            search(page, words)
            expect(page).to_have_url(re.compile(re.escape(quote_plus(words)) + "$"))
            expect(page.locator("tbody td:first-child a")).to_have_text(found)


def test_no_verdict_is_shown_that_an_outage_has_made_unknown(centre, page):
    ttl_seconds = 30
    simulate(centre, [("gone", {"age_ms": 7_200_000}), ("slow", {}), ("plant-7", {})])
    port = free_port()
    address, rows = f"http://127.0.0.1:{port}", page.locator("tbody tr")
    with exporter(centre, port) as scrape:
        page.goto(f"{address}/site?name=plant-7")
        simulate(centre, [("plant-7", {"ttl": ttl_seconds, "lag": 777})])
        expect(page.locator("main")).to_contain_text("777 records")
        expect(page.locator("h1")).to_have_text("All is well at plant-7.")
        centre.stop()
        expect(page.locator("h1")).to_have_text("The state of plant-7 is unknown.")
        expect(page.locator("main .ok")).to_have_count(0)
        expect(page.locator("main")).to_contain_text(re.compile(r"last report (3[5-9]|[45]\d) s"))
        page.goto(address)
        states = rows.locator("td:nth-child(2) .badge")
        expect(states).to_have_text(["silent", "unknown", "unknown"])
        expect(page.locator("main")).not_to_contain_text("No problems")

        centre.start()
        expect(page.locator("h1")).to_have_text("Needs attention: 1 of 3 sites.")
        assert states.all_inner_texts() == ["silent", "unknown", "unknown"]
        assert scrape().total("sluice_fleet_gateways", state="unknown") == 2
        simulate(centre, [("slow", {})])
        expect(states).to_have_text(["silent", "silent", "ok"])
        page.goto(f"{address}/site?name=slow")
        expect(page.locator("h1")).to_have_text("All is well at slow.")
    expect(page.get_by_role("alert")).to_be_visible()
    expect(page.locator("h1")).to_be_hidden()
