"""During an outage, a downlink tries more often if its commands expire and its link has no cap."""

import time

import pytest

from support import Broker, wait_until
from support.device_commands import RULE, mirror_table
from support.relay import Relay
from support.timeline import Timeline

STEP_COUNT = 30


@pytest.mark.timed
@pytest.mark.parametrize(
    ("rules", "keys", "is_urgent"),
    [
        (f"{RULE} expiry=30s", {}, True),
        ("to.* -> cmd/{key} expiry=30s", {}, True),
        (f"{RULE} expiry=30s", {"downlink.topics": ["to.*"]}, True),
        (f"{RULE} expiry=30s", {"month.bytes.max": "1G"}, False),
        (f"{RULE}; local -> cmd/local expiry=30s", {}, False),
    ],
)
def test_the_pauses_between_attempts(tmp_path, rules, keys, is_urgent):
    timeline = Timeline(tmp_path)
    link = Relay("127.0.0.1:1")
    link.cut()
    tables = mirror_table(link.bootstrap, topics=[], **keys)
    gateway = Broker(tmp_path, {"mqtt.publish.rules": rules}, tables)
    gateway.environment = timeline.environment()
    with gateway:
        wait_until(lambda: link.refused, "the first attempt")
        for _ in range(STEP_COUNT):
            timeline.skip(15)
            # The broker notices the skip when it next wakes.
            gateway.admin_json("/mqtt")
            time.sleep(0.2)
    link.close()
    assert (link.refused >= STEP_COUNT - 3) == is_urgent, link.refused
