"""The page plots the output of the built-in `summary`."""

import json
import time

from support import Broker, wait_until
from support.page import get
from support.producers import publish
from support.secure import table
from support.transforms import read


def test_the_figures_of_summaries_are_suggested_and_plotted(tmp_path):
    keys = {"name": "statistics", "builtin": "summary", "var.INTERVAL": "1s", "var.FIELDS": "bar"}
    tables = table("transform", keys | {"input.topic": "raw", "output.topics": ["summaries"]})
    with Broker(tmp_path, {"mqtt.rules": ["# -> raw time={json:ts}"]}, tables) as broker:
        start_ms = (int(time.time()) - 60) * 1000
        readings = {0: 6.5, 1: 9.25, 2000: 3.5, 2001: 7.5}
        payloads = (json.dumps({"ts": start_ms + ms, "bar": bar}) for ms, bar in readings.items())
        publish(broker.mqtt_port, [("pump", payload.encode()) for payload in payloads])
        wait_until(
            lambda: any(b"7.5" in one.value for one in read(broker, "summaries")), "the last"
        )
        page = get(broker, "/ui/records", topic="summaries")
        assert page.link("bar.mean") and page.link("bar.max") and not page.link("bar.skipped")
        for time_range in "", "hour":
            page = get(broker, "/ui/records", topic="summaries", field="bar.max", range=time_range)
            assert "Highest 9.25" in page.text and "The plot skips" not in page.text
