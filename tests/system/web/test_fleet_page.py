"""The page of `sluice fleet status --serve` in a real browser."""

from playwright.sync_api import expect

from support import Broker, free_port
from support.fleet_status import TOPIC, exporter, simulate

MARKUP = '"><td><img id=planted src=x onerror=alert(1)><script>alert(2)</script>'
CARD = {"kind": "SD", "capacity_bytes": 1 << 35, "cycles": 1000, "page_bytes": 16384}
ESTIMATE = {"life_seconds": 3 * 365 * 86400, "bytes_per_day": 1, "basis_seconds": 600}


def search(page, words):
    page.get_by_role("searchbox").fill(words)
    page.get_by_role("button", name="Search").click()


def test_ten_thousand_gateways_are_listed_worst_first_and_searched(tmp_path, page):
    full = {"health": "error", "problem": "the disk is full", "lag": 12345, "lag_age": 7200}
    odd = {
        "plant-17": {"ttl": 0},
        "plant-9000": full | {"revision": 3, "flash": {"card": CARD, "estimate": ESTIMATE}},
        "plant-5": {"health": "warning", "serial": 1798000000000, "changed": True},
        "plant-77": {"lag": 5, "lag_age": 30},
    }
    usual = {f"plant-{number}": {"host": f"gw{number}x", "revision": 0} for number in range(10_000)}
    port, rows = free_port(), page.locator("tbody tr")
    with Broker(tmp_path) as centre:
        centre.cli("topic", "create", TOPIC)
        simulate(centre, [(site, fields | odd.get(site, {})) for site, fields in usual.items()])
        with exporter(centre, port):
            page.goto(f"http://127.0.0.1:{port}/")
            states = ["10,000 in all", "1 silent", "1 error", "1 warning", "9,997 ok"]
            expect(page.locator(".chips a")).to_have_text(states)
            first_page = rows.locator("td:first-child").all_inner_texts()
            assert (first_page[:4], len(first_page)) == (list(odd), 100)
            assert first_page[4:7] == ["plant-0", "plant-1", "plant-2"]
            cells = ["plant-9000", "gw9000x", "error", "the disk is full", "12,345", "0.1.0"]
            expect(rows.nth(1).locator("td")).to_contain_text([*cells, "years", "revision 3"])
            expect(rows.nth(2)).to_contain_text("changed since order 1798000000000")

            page.get_by_role("link", name="Next page").click()
            expect(page.locator("main")).to_contain_text("Gateways 101 to 200 of 10,000")
            assert not set(first_page) & set(rows.locator("td:first-child").all_inner_texts())
            for words, site in [("GW9999X", "plant-9999"), ("full disk", "plant-9000")]:
                search(page, words)
                expect(rows.locator("td:first-child")).to_have_text([site])
            simulate(centre, [("plant-1", usual["plant-1"] | full | {"lag_age": 9000})])
            expect(rows.locator("td:first-child")).to_have_text(["plant-1", "plant-9000"])
            search(page, "")
            page.get_by_role("link", name="1 silent").click()
            expect(rows.locator("td:first-child")).to_have_text(["plant-17"])
            assert page.locator("form[method=post]").count() == 0


def test_a_gateways_text_stays_text_and_an_outage_is_shown(tmp_path, page):
    port = free_port()
    with Broker(tmp_path) as centre:
        with exporter(centre, port):
            page.set_viewport_size({"width": 360, "height": 700})
            page.goto(f"http://127.0.0.1:{port}/")
            expect(page.locator("main")).to_contain_text("topic sluice-fleet does not exist")
            centre.cli("topic", "create", TOPIC)
            fields = {"host": MARKUP, "problem": f"{MARKUP}\u202e", "version": MARKUP}
            simulate(centre, [(MARKUP, fields | {"lag": 2**64 - 1, "lag_age": 2**64 - 1})])
            cells = page.locator("tbody td")
            expect(cells).to_contain_text([MARKUP, MARKUP, MARKUP + r"\u{202e}", MARKUP])
            search(page, MARKUP)
            expect(page.get_by_role("searchbox")).to_have_value(MARKUP)
            expect(cells).to_have_count(8)
            assert page.locator("#planted, main script").count() == 0
            assert page.evaluate("document.documentElement.scrollWidth") <= 360

            assert page.goto(f"http://rebound.example:{port}/").status == 403
            page.goto(f"http://127.0.0.1:{port}/?after=x")
            expect(page.locator("main")).to_contain_text("must be a whole number")
            centre.stop()
            expect(page.locator("main")).to_contain_text("This is the list of")
            expect(cells).to_have_count(8)
        expect(page.get_by_role("alert")).to_contain_text("server does not respond")
