"""Every site setting changes under load. LIFE_VARIANTS limits them, as in `site,rules`."""

import os
import random
import re
from pathlib import Path

import pytest

from life.plant import LAYOUTS, Plant
from life.settings_events import change_and_change_back, variants
from life.story import Life

SEED = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))
NAMES = [name for name in os.environ.get("LIFE_VARIANTS", "").split(",") if name]
SECOND_NAMES = {"sasl.oauthbearer.ca.location", "schemas.ca.location"}


@pytest.mark.default
@pytest.mark.parametrize("table", ["mirror", "mqtt.bridge", "transform"])
def test_every_key_has_a_variant(table):
    page = (Path(__file__).parents[2] / "docs/reference/keys.md").read_text()
    section = page.split(f"## `[[{table}]]`")[1].split("\n## ")[0]
    keys = re.findall(r"(?m)^\| `(.+?)`", section.replace("var.NAME", "var.FIELDS"))
    of_table = [one for one in variants("").values() if one.table and one.table[0] == table]
    assert "name" in keys
    assert not set(keys) - {key for one in of_table for key in one.keys} - SECOND_NAMES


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
