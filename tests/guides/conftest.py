"""The machines on which the guides of the manual run. They reach only each other."""

import contextlib
import shutil

import pytest

from support import router
from support.guide import blocks
from support.machine import Machine
from support.network import Network

CENTRE = "kafka.example.com"
NAMES = ["gw1", "gw2", "gw3", "gw4", CENTRE]


@pytest.fixture
def machine(tmp_path):
    """Boots a new machine with one of NAMES."""
    if reason := router.why_not():
        pytest.skip(reason)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(len(NAMES))))
        hosts = {name: network.address(index) for index, name in enumerate(NAMES)}
        hosts["mqtt.example.com"] = hosts[CENTRE]

        def boot(name):
            directory = tmp_path / f"{len(list(tmp_path.iterdir()))}-{name}"
            booted = Machine(directory, name, network.prefix(NAMES.index(name)), hosts)
            return stack.enter_context(contextlib.closing(booted))

        yield boot


@pytest.fixture
def gateway(machine):
    """`gw1` just after the package was installed."""
    booted = machine("gw1")
    booted.run("systemctl start sluice")
    return booted


@pytest.fixture
def empty_centre(machine):
    """A Sluice with TLS and logins on 9093 and 8883, and the super user `admin`."""
    booted = machine(CENTRE)
    booted.run("""
        cd /etc/sluice
        sluice tls init /etc/sluice/tls --host mqtt.example.com --listeners conf.d/tls.toml
        echo 'super.users = "User:admin"' > conf.d/admin.toml
        cp tls/ca.pem /etc/ssl/certs/ca-certificates.crt
        systemctl start sluice
    """)
    return booted


@pytest.fixture
def centre(empty_centre):
    """Prepared for the site `plant-7`."""
    empty_centre.run("sluice user create admin; umask 077; echo PASSWORD > admin.password")
    for heading in ("Connect as an administrator", "Once for the fleet", "For each site"):
        empty_centre.follow("prepare-the-centre", heading)
    return empty_centre


@pytest.fixture
def new_gateway(machine, centre):
    """As `machine`, with the centre's authority as that of the system."""

    def boot(name):
        booted = machine(name)
        authorities = "/etc/ssl/certs/ca-certificates.crt"
        shutil.copy(centre.path(authorities), booted.path(authorities))
        return booted

    return boot


@pytest.fixture
def make_site(new_gateway):
    """Follows docs/start/site.md. Every gateway sees the site's directory, as if it were copied."""

    def make(*names):
        steps = blocks("docs/start/site.md", "sh", "Three gateways")
        _, init, join, let_in, publish = (block.text for block in steps)
        first, *others = gateways = [new_gateway(name) for name in names]
        first.run(init.replace("gw1,gw2,gw3", ",".join(names)))
        for other in others:
            (other.home / "plant-7").symlink_to(first.home / "plant-7")
        for one in gateways:
            one.run(join.replace("gw1", one.name))
        first.run("sluice doctor --ready --wait 1m")
        first.run(let_in + publish.replace("gw2", first.name))
        return gateways

    return make


@pytest.fixture
def site(make_site):
    """The only gateway of `plant-7`. Its sensor `boiler` has published 21.5."""
    return make_site("gw1")[0]
