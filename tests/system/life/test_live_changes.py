"""Every site setting changes under load. LIFE_VARIANTS limits them, as in `site,rules`."""

import os
import random
import re
from pathlib import Path

import pytest

from life.books import last_offset
from life.events import wait_for_retention
from life.plant import LAYOUTS, METERS, ONE, RETENTION_SECONDS, TOPICS, Plant
from life.settings_events import Detour, change_and_change_back, variants
from life.story import Life
from support.timeline import DAY

SEED = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))
NAMES = [name for name in os.environ.get("LIFE_VARIANTS", "").split(",") if name]


@pytest.mark.default
@pytest.mark.parametrize("table", ["mirror", "mqtt.bridge", "transform"])
def test_every_key_has_a_variant(table):
    page = (Path(__file__).parents[3] / "docs/reference/keys.md").read_text()
    section = page.split(f"## `[[{table}]]`")[1].split("\n## ")[0]
    keys = re.findall(r"(?m)^\| `(.+?)`", section.replace("var.NAME", "var.FIELDS"))
    of_table = [one for one in variants("").values() if one.table and one.table[0] == table]
    assert "name" in keys
    assert not set(keys) - {key for one in of_table for key in one.keys}


@pytest.mark.timeout(2 * 3600)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_variant_accounts_for_every_record(tmp_path, layout):
    print(f"TEST_SEED={SEED}")
    with Plant(tmp_path, layout) as plant:
        life = Life(plant)
        for name in NAMES or variants(""):
            change_and_change_back(life, random.Random(f"{SEED} {layout} {name}"), name)
        life.recover()
        assert {one["reader"] for one in life.losses} <= {"renamed"}
        life.log(f"{len(life.books.readings)} readings")


def test_an_earlier_target_lacks_exactly_the_records_that_are_listed(tmp_path):
    print(f"TEST_SEED={SEED}")
    chance = random.Random(SEED)
    with Plant(tmp_path, ONE) as plant:
        life = Life(plant)
        first_number = life.books.next_number
        detour = Detour(life, variants("")["target"].keys["target"])
        change_and_change_back(life, chance, "target")
        ends = life.ends()
        life.pass_time(RETENTION_SECONDS[METERS] + 7 * DAY)
        wait_for_retention(life, METERS, ends)
        life.step()
        owed = life.books.select(TOPICS, first_number)
        change_and_change_back(life, chance, "target")
        life.retry(detour.read, "the earlier target")
        missing = {
            (reading.topic, reading.partition, reading.offset)
            for reading in owed
            if reading.number not in detour.present
        }
        listed = {
            (loss["topic"], loss["partition"], offset)
            for loss in life.losses
            for offset in range(loss["first_offset"], last_offset(loss) + 1)
        }
        # A kill can leave a batch that has offsets and was never acknowledged.
        readings = life.books.select(TOPICS)
        acknowledged = {(reading.topic, reading.partition, reading.offset) for reading in readings}
        assert missing
        assert missing == listed & acknowledged
        life.recover()
