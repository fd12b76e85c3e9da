"""The page in a real browser, together with TLS and with a bucket."""

import time

from playwright.sync_api import expect

from support import PATIENCE_SECONDS, Broker, tiered
from support.activity import sensor
from support.kafka import Connection, Record, batch
from support.s3 import Bucket, error
from support.secure import PASSWORD, Site

HOUR_MS = 3_600_000


def test_a_login_over_tls_watches_downloads_and_acts(tmp_path, page):
    with Site(tmp_path) as site:
        site.add_user("root")
        base = f"https://{site.address('admin')}"
        # The browser lacks the authority. `test_every_link.py` verifies the same certificate.
        options = {"ignore_https_errors": True}
        stranger = page.context.browser.new_context(**options)
        assert stranger.request.get(base).status == 401
        login = {"username": "root", "password": PASSWORD}
        tab = page.context.browser.new_context(http_credentials=login, **options).new_page()
        tab.set_default_timeout(PATIENCE_SECONDS * 1000)

        sensor(site, "tank", [("tank", "1")]).disconnect()
        assert tab.goto(base).security_details()["protocol"].startswith("TLS")
        tab.get_by_role("link", name="MQTT", exact=True).click()
        tab.get_by_role("link", name="Plot").click()
        sensor(site, "tank", [("tank", "2")]).disconnect()
        expect(tab.locator(".extremes b")).to_have_text(["2", "1"])

        tab.get_by_text("Produce a test record").click()
        tab.locator("textarea").fill("3")
        tab.get_by_role("button", name="Produce").click()
        expect(tab.locator(".extremes b")).to_have_text(["3", "1"])
        site.audited(event="change", user="root", request="POST /ui/actions/produce", result="200")

        tab.get_by_text("Download as CSV").click()
        with tab.expect_download() as started:
            tab.get_by_role("button", name="Download").click()
        rows = started.value.path().read_text().splitlines()[1:]
        assert [row.rsplit(",", 1)[1] for row in rows] == ["1", "2", "3"]


def test_a_plot_waits_for_its_bucket_and_has_the_peaks_that_are_only_there(tmp_path, page):
    count, peaks = 2000, {100: 99, 700: -7}
    start_ms = int(time.time() * 1000) - 10 * HOUR_MS
    records = [
        Record(
            b"tank",
            b'{"level":%d,"raw":"%s"}' % (peaks.get(number, 20), b"x" * 480),
            start_ms + number * 10_000,
        )
        for number in range(count)
    ]
    with Bucket(tmp_path) as bucket, Broker(tmp_path / "gateway", bucket.settings) as broker:
        tiered.create(broker, "levels")
        with Connection(broker.bootstrap) as connection:
            for first in range(0, count, 20):
                connection.produce("levels", 0, batch(records[first : first + 20]))
        assert tiered.wait_until_evicted(broker, "levels") > max(peaks)

        bucket.fail_all(error(500, "InternalError"))
        page.goto(f"http://{broker.admin_address}/ui/records?topic=levels&field=level&range=day")
        expect(page.locator("#records .banner.warning").first).to_contain_text("Partition 0")
        expect(page.locator("#records")).not_to_contain_text("No record in this range")
        bucket.fail_all(None)
        expect(page.locator("figcaption")).to_contain_text("in 2,000 records")
        expect(page.locator(".extremes b")).to_have_text(["99", "-7"])
        expect(page.locator("#records .banner")).to_have_count(0)
