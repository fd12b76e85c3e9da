"""A new owner follows the pages that the manual's first page lists, in order and on one site."""

import re
import shutil

from support.guide import ROOT, basic_pages, blocks
from support.guide_site import give_analyst_tools, publish
from support.guide_start import AUTHORITIES, TUTORIAL_VENV
from support.installed import require

TUTORIAL, SITE = "docs/start/tutorial.md", "docs/start/site.md"
# Sections that build Sluice, need a laptop or a fault, or replace or reverse the other steps.
SKIPPED = {
    "Install",
    "Get the package",
    "The web page",
    "Dead letters",
    "A centre without logins",
    "Undo it",
}
READINGS_OF_THE_PAGES = [
    ("plant/boiler/temperature", "21.5"),
    ("plant/pump/pressure", '{"bar":2.4}'),
    ("plant/pump/pressure", '{"bar":2.5}'),
    ("plant/boiler/pressure", "1.8"),
]


def take_the_tutorial(gateway):
    require("python-mqtt")
    gateway.provide("python3", TUTORIAL_VENV)
    names = re.findall(r"Save this as `(.+?)`", (ROOT / TUTORIAL).read_text())
    for block in blocks(TUTORIAL):
        if block.language == "sh":
            # A machine runs each block in its home directory.
            gateway.step(block.replaced({" && cd sluice-tutorial": ""}))
        elif block.language != "text":
            (gateway.home / names.pop(0)).write_text(block.text)
    gateway.wait_for("ss -Hltn", r"\A\Z")


def send_reading_and_alarm(gateway, number):
    """The alarm is not JSON. Returns each message's MQTT topic and value."""
    publish(gateway, f"20.{number}")
    publish(gateway, f"OVERHEAT-{number}", kind="alarm")
    return [
        ("plant/boiler/temperature", f"20.{number}"),
        ("plant/boiler/alarm", f"OVERHEAT-{number}"),
    ]


def test_every_reading_and_alarm_reaches_the_table_at_the_centre(machine, empty_centre):
    empty_centre.run("sluice user create admin")
    gateway = machine("gw1")
    shutil.copy(empty_centre.path(AUTHORITIES), gateway.path(AUTHORITIES))
    gateway.provide("apt", "systemctl restart sluice")
    gateway.run("echo PASSWORD > admin.password")
    sent, pages = list(READINGS_OF_THE_PAGES), basic_pages()
    for number, page in enumerate(pages):
        if page == TUTORIAL:
            take_the_tutorial(gateway)
            give_analyst_tools(gateway)
        elif "```sh" in (ROOT / page).read_text():
            gateway.follow_blocks(one for one in blocks(page) if one.heading not in SKIPPED)
        if number >= pages.index(SITE):
            sent += send_reading_and_alarm(gateway, number)
            # A record that waits during a backup may arrive twice.
            gateway.wait_for("sluice mirror status", r"headquarters +up +0 ")

    gateway.run("python3 readings.py")
    rows = gateway.run("sqlite3 readings.db 'SELECT site, sensor, value FROM readings'")
    assert sorted(rows.splitlines()) == sorted(f"plant-7|{name}|{value}" for name, value in sent)
    # No page has removed the rule of an earlier one.
    for topic, (_, value) in zip(("temperatures", "alarms"), sent[-2:], strict=True):
        assert empty_centre.run(f"sluice consume plant-7.{topic} -o -1 -e -f %v") == value
