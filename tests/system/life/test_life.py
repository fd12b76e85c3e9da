"""A site's life on the real binary (docs/internals/testing.md#months-of-operation).

TEST_SEED repeats the events. LIFE_SECONDS is how long they are drawn, LIFE_DAYS the least time that
passes meanwhile on the brokers' clocks, and LIFE_EVENTS limits their kinds, as in `crash,visit`.
"""

import os
import random
import time

import pytest

from life import (  # noqa: F401 (they fill the deck)
    bridge_events,
    bucket_events,
    events,
    mirror_events,
    order_events,
    outbound_events,
    rule_events,
    schema_events,
    settings_events,
)
from life.books import ALL, Violation
from life.deck import EVENTS, episodes
from life.growth import Growth
from life.plant import HISTORY, LAYOUTS, ONE, Plant
from life.story import Life
from support.old_releases import RELEASE_0_2_0, old_binary
from support.timeline import DAY, WEEK

SEED = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))
SECONDS = int(os.environ.get("LIFE_SECONDS", 600))
DAYS = int(os.environ.get("LIFE_DAYS", 365))
MEMORY_BYTES = 130_000_000
NAMES = [name for name in os.environ.get("LIFE_EVENTS", "").split(",") if name]


def play(life, seed, *script):
    """Each text names the events of one episode."""
    chance = random.Random(seed)
    for names in script:
        life.run_episode([EVENTS[name] for name in names.split()], chance)
        life.recover()


@pytest.mark.default
def test_a_short_life_accounts_for_every_record(tmp_path):
    with Plant(tmp_path, ONE) as plant:
        life = Life(plant)
        play(life, 1, "mistyped-mirror weeks-pass crash trimmed-topic", "restored-centre")
        assert life.counts["lost by trim"] > 0


@pytest.mark.parametrize(
    "names",
    [
        pytest.param("mistyped-transform weeks-pass", id="repeated outputs"),
        pytest.param("lost-claim-and-state", id="fenced by a lost claim"),
        pytest.param("damaged-local-object", id="evicted without a copy"),
        pytest.param("saved-clock", id="readings that are hours early"),
        pytest.param("trimmed-topic crash", id="delivered records listed as lost"),
    ],
)
def test_an_episode_that_has_found_a_fault(tmp_path, names):
    with Plant(tmp_path, ONE) as plant:
        life = Life(plant)
        # The transforms store their first checkpoints.
        life.recover()
        play(life, 1, names)
        assert not [one for one in life.losses if one["reader_kind"] == "transform"]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_orders_account_for_every_record(tmp_path, layout):
    with Plant(tmp_path, layout) as plant:
        play(Life(plant), 1, "orders", "orders")


def test_records_that_were_never_uploaded_are_not_lost_again_with_an_object(tmp_path):
    with Plant(tmp_path, ONE) as plant:
        life = Life(plant)
        play(life, 3, "bucket-outage disk-limit")
        assert "upload" in {one["reader_kind"] for one in life.losses}
        life.step(12)
        for key, offsets in life.objects.contents().items():
            life.books.permit("object_lost", ALL, HISTORY, 0, offsets)
            del plant.bucket.objects[key]
        bucket_events.read_without_cache(life)
        life.step()
        assert life.counts["lost by object_lost"] > 0


@pytest.mark.timeout(SECONDS + 3600)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_long_life_accounts_for_every_record(tmp_path, layout):
    print(f"TEST_SEED={SEED}")
    chance, began = random.Random(f"{SEED} {layout}"), time.monotonic()
    with Plant(tmp_path, layout, MEMORY_BYTES) as plant:
        life, growth = Life(plant), Growth(plant)
        plant.stack.callback(life.log, growth)
        for episode in episodes(plant, chance, NAMES):
            life.run_episode(episode, chance)
            life.recover()
            progress = min(1, (time.monotonic() - began) / SECONDS)
            while plant.timeline.skipped_seconds < progress * DAYS * DAY:
                life.pass_time(WEEK)
                life.step()
            growth.sample()
            if progress == 1:
                break
        assert life.counts, f"none of {NAMES} can happen to this site"
        life.log(f"{len(life.books.readings)} readings, {dict(life.counts)}")
        # In a shorter run, most events happen for the first time.
        if SECONDS >= 1200:
            growth.check()


@pytest.mark.timeout(SECONDS + 3600)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_two_years_without_a_restart_level_off(tmp_path, layout):
    """The restarts of an eventful life would hide a leak."""
    with Plant(tmp_path, layout, MEMORY_BYTES) as plant:
        life, growth = Life(plant), Growth(plant)
        for _ in range(104):
            life.pass_time(WEEK)
            life.step()
            # Periodic tasks need real time.
            time.sleep(1.5)
            growth.sample()
        life.recover()
        life.log(growth)
        growth.check()


@pytest.mark.parametrize(
    ("names", "fault"),
    [
        ("mistyped-mirror weeks-pass", "(?s)records wait for mirror.*all is well"),
        ("mistyped-bridge weeks-pass", "(?s)records wait for bridge.*all is well"),
        ("subscriber-away", "mqtt_session panel lacks .*history"),
        ("damaged-local-object", "lacks history"),
        ("undeletable-object", "upload lacks history"),
        ("renamed-clone", "upload lacks history"),
    ],
)
def test_it_finds_the_faults_of_release_0_2_0(tmp_path, monkeypatch, names, fault):
    """No event permits the loss of these records, so a list of losses would not have helped."""
    monkeypatch.setenv("SLUICE", str(old_binary(RELEASE_0_2_0)))
    with Plant(tmp_path, ONE) as plant:
        life = Life(plant, patience_seconds=30)
        play(life, 1, "centre-outage crash")
        with pytest.raises(Violation, match=fault):
            play(life, 1, names)
