"""The README's tour, and the steps of docs/start/site.md."""

import shutil
from dataclasses import replace

from .guide import ROOT, Block, blocks
from .guide_output import compare
from .machine import Machine

AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
PAGE = "docs/start/site.md"
STEPS = blocks(PAGE, "sh", "One gateway")
INSTALL, INIT, JOIN, CREATE_USER, ALLOW, PUBLISH, READ = STEPS
# tests/install has put the tutorial's two packages here.
_PACKAGES = ROOT / "tests/.cache/venv-mqtt"
TUTORIAL_VENV = f"""test "$*" = "-m venv venv" && mkdir -p venv/bin && ln -s /bin/true venv/bin/pip
printf '#!/bin/sh\\nexec {_PACKAGES}/bin/python "$@"\\n' > venv/bin/python
chmod +x venv/bin/python"""


def with_given_login(init: Block, username: str = "plant-7") -> Block:
    """A `site init` as the page describes it for a centre that already has the site's user."""
    command = init.replaced({"--centre-admin admin": f"--centre-username {username}"})
    return replace(command, output=None)


def take_the_tour(gateway: Machine, brokers: str = "kafka.example.com:9092") -> None:
    """Follows the README on a machine without the package."""
    words = {"kafka.example.com:9092": brokers}
    tour = blocks("README.md", "sh", "A short tour")
    start, publish, read = (block.replaced(words) for block in tour)
    gateway.run(
        f"rm -r /etc/sluice; {start.text.strip()} > started 2> tour.log & echo $! > tour.pid"
    )
    gateway.wait_for("cat started tour.log", "he centre at .* answer")
    compare(start.text, start.output or "", gateway.run("cat started"))
    gateway.step(publish)
    gateway.step(read)


def install(gateway: Machine, centre: Machine) -> None:
    """Step 1, on a machine whose system trusts the centre's authority."""
    shutil.copy(centre.path(AUTHORITIES), gateway.path(AUTHORITIES))
    gateway.provide("apt", "systemctl start sluice")
    gateway.step(INSTALL)


def set_up_one_gateway(gateway: Machine, centre: Machine) -> None:
    """All steps, with a centre that has only its administrator. The rights must suffice."""
    centre.run("sluice user create admin")
    install(gateway, centre)
    gateway.step(INIT)
    gateway.step(JOIN)
    # On a loaded machine, `join` may return before the broker serves.
    gateway.run("sluice doctor --ready --wait 1m")
    for step in (CREATE_USER, ALLOW, PUBLISH, READ):
        gateway.step(step)
    gateway.run("sluice doctor; sluice mirror verify headquarters")
    centre.wait_for("sluice fleet status", "plant-7 +1 ")
