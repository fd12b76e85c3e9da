"""No guard harms an ordinary day (docs/internals/testing.md#ordinary-operation)."""

import os
import random

import pytest

from life import ordinary_events as events
from life.ordinary import OrdinaryLife, OrdinaryPlant
from life.plant import LAYOUTS, ONE, THREE
from support.old_releases import old_binary

SEED = int(os.environ.get("TEST_SEED") or random.SystemRandom().randrange(1 << 32))


@pytest.mark.default
def test_a_short_ordinary_life(tmp_path):
    with OrdinaryPlant(tmp_path, ONE, has_ntp=False, sends_status=True) as plant:
        life = OrdinaryLife(plant)
        for event in (
            events.commissioning,
            events.first_setpoint,
            events.reload_in_outage,
            events.drift,
            events.new_topic_while_off,
        ):
            life.run(event, random.Random(1))
        assert life.books.commands.delivered and life.books.commands.expired


@pytest.mark.parametrize("layout", [ONE, THREE])
def test_denied_readings_and_compacted_changes_are_accounted_for(tmp_path, layout):
    with OrdinaryPlant(tmp_path, layout, has_ntp=True, sends_status=False) as plant:
        life = OrdinaryLife(plant)
        for event in (
            events.commissioning,
            events.first_login,
            events.mistyped_acl,
            events.compacted_backlog,
        ):
            life.run(event, random.Random(1))
        assert life.field.denied_count and not life.field.kept


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("has_ntp", [False, True], ids=["no NTP", "NTP"])
@pytest.mark.parametrize(("layout", "shards"), [*((layout, 1) for layout in LAYOUTS), (THREE, 2)])
def test_an_ordinary_life_after_an_upgrade(tmp_path, layout, shards, has_ntp):
    print(f"TEST_SEED={SEED}")
    chance = random.Random(f"{SEED} {layout} {has_ntp}")
    sends_status = chance.random() < 0.5
    plant = OrdinaryPlant(
        tmp_path, layout, has_ntp=has_ntp, sends_status=sends_status, shards=shards
    )
    for node in plant.nodes:
        node.program = old_binary()
    drawn = events.EVENTS + chance.choices(events.EVENTS, k=3)
    chance.shuffle(drawn)
    with plant:
        life = OrdinaryLife(plant)
        events.commissioning(life, chance)
        for event in [events.upgrade, events.first_setpoint, events.first_login, *drawn]:
            life.run(event, chance)
        commands = life.books.commands
        life.log(f"{len(commands.delivered)} of {len(commands.sent)} commands were in time")
        assert commands.delivered and commands.expired
