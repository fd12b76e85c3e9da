"""The owner changes and questions the site from the centre, by signed orders."""

import time
from concurrent.futures import ThreadPoolExecutor

from life.deck import event
from life.plant import ALARMS, TOPICS
from life.settings_events import OF_MIRROR, load, record_target, site_file
from support.orders import Operator
from support.timeline import MINUTE, WEEK

SITE = "plant"

# Other keys of the mirror that keep records from the centre.
MISTAKES = [
    {"topics": [ALARMS], "windows": ["03:00-03:01"]},
    {"target": "other.{topic}"},
    {"site": "annex", "target": "annex.{topic}"},
]


def order_settings(life, chance, operator, text):
    """A node may be killed while the order runs. The site must take it without a second one."""
    plant, victim = life.plant, chance.choice(life.plant.living())
    with load(life), ThreadPoolExecutor(1) as pool:
        # Each event ends with a local return to the files.
        applying = pool.submit(operator.apply, SITE, text, "--overwrite")
        time.sleep(chance.uniform(0, 1.5))
        if chance.random() < 0.6:
            life.log(f"  {victim} is killed")
            victim.kill()
            plant.start()
        state, details = applying.result()
        assert state in ("applied", "retrying"), details

    def is_in_force():
        last = [one for one in operator.records(SITE) if one.key == b"settings.result"][-1]
        assert b'"status":200' in last.value, last

    life.retry(is_in_force, "the order")


@event(alone=True)
def orders(life, chance):
    """An order breaks the mirror, weeks pass, and further orders repair, pause and resume it."""
    plant, operator = life.plant, Operator(life.plant.directory, life.plant.centre)
    usual_tables, usual_text = plant.tables, site_file(plant)
    plant.settings = plant.settings | {"fleet.keys": operator.public_keys, "fleet.interval": 1}
    plant.restart()
    mistake = chance.choice(MISTAKES)
    plant.tables = usual_tables | {OF_MIRROR: usual_tables[OF_MIRROR] | mistake}
    mistaken_text, plant.tables = site_file(plant), usual_tables
    with life.blocked(life.centre, TOPICS, is_reported=False):
        order_settings(life, chance, operator, mistaken_text)
        record_target(life, mistake)
        life.step()
        seconds = chance.choice([5 * MINUTE, 4 * WEEK])
        if "target" in mistake and seconds > WEEK:
            # Retention keeps nothing for the usual target once the other target has it.
            life.permit("retention", [life.centre], life.ends())
        life.pass_time(seconds)
        life.step()
    order_settings(life, chance, operator, usual_text)
    life.step()
    life.retry(lambda: operator.run("pause", SITE, life.centre.name), "the ordered pause")
    with life.blocked(life.centre):
        life.step()
        assert "paused" in operator.run("get", "status", SITE).stdout
    life.retry(lambda: operator.run("resume", SITE, life.centre.name), "the ordered resume")
    life.retry(lambda: plant.cli("site", "rollback", "--to-files"), "the return to the files")
    # Other events replace the mirror in the files, which orders need.
    plant.settings = plant.settings | {"fleet.keys": "off"}
    plant.restart()
    life.pass_time(5 * MINUTE)
