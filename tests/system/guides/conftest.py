"""The machines on which the guides of the manual run. They reach only each other."""

import contextlib
import json
import shutil

import pytest

from support import router
from support.guide_start import ALLOW, CREATE_USER, INIT, JOIN, PUBLISH, with_given_login
from support.installed import require
from support.machine import Machine
from support.network import Network

CENTRE = "kafka.example.com"
NEW_CENTRE = "kafka.example.net"
NAMES = ["gw1", "gw2", "gw3", "gw4", CENTRE]
HUBS = [f"hub{number}.example.com" for number in range(1, 5)]
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"


def flow_warnings(booted):
    """Empty if its broker does not respond."""
    output = booted.attempt("sluice status --flows --output json").stdout
    rows = json.loads(output or "{}").get("flows", [])
    return [row for row in rows if row["state"] == "warning"]


@pytest.fixture
def machine(tmp_path, request):
    """Boots a new machine with one of NAMES."""
    names = [*NAMES, NEW_CENTRE] if "new_centre" in request.fixturenames else NAMES
    if "hubs" in request.fixturenames:
        names = [*HUBS, "gw1", CENTRE]
    if reason := router.why_not():
        pytest.skip(reason)
    require("curl", "kcat", "mosquitto_pub", "mosquitto_sub", "openssl")
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(len(names))))
        hosts = {name: network.address(index) for index, name in enumerate(names)}
        hosts["mqtt.example.com"] = hosts[CENTRE]

        def boot(name):
            directory = tmp_path / f"{len(list(tmp_path.iterdir()))}-{name}"
            booted = Machine(directory, name, network.prefix(names.index(name)), hosts)
            machines.append(booted)
            return stack.enter_context(contextlib.closing(booted))

        machines = []
        yield boot
        for booted in machines:
            if booted.is_on():
                assert not flow_warnings(booted), f"the guide leaves {booted.name} with a warning"


@pytest.fixture
def gateway(machine):
    """`gw1` just after the package was installed."""
    booted = machine("gw1")
    booted.run("systemctl start sluice")
    return booted


@pytest.fixture
def hubs(machine):
    """Four servers just after the package was installed."""
    servers = [machine(name) for name in HUBS]
    for server in servers:
        server.run("systemctl start sluice")
    return servers


def start_centre(booted):
    booted.run(f"""
        cd /etc/sluice
        sluice tls init /etc/sluice/tls --host {booted.name} --host mqtt.example.com \
          --listeners conf.d/tls.toml
        printf 'super.users = "User:admin"\\nmqtt.listen = "off"\\n' > conf.d/admin.toml
        cp tls/ca.pem {AUTHORITIES}
        systemctl start sluice
    """)
    return booted


def prepare_centre(booted):
    booted.run("sluice user create admin; echo PASSWORD > admin.password")
    booted.follow(
        "read-at-the-centre", "Connect as an administrator", replace={CENTRE: booted.name}
    )
    for heading in ("Once for the fleet", "For each site"):
        booted.follow("prepare-the-centre", heading, replace={CENTRE: booted.name})
    return booted


@pytest.fixture
def empty_centre(machine):
    """A Sluice with TLS and logins on 9093 and 8883, and the super user `admin`."""
    return start_centre(machine(CENTRE))


@pytest.fixture
def centre(empty_centre):
    """Prepared for the site `plant-7`."""
    return prepare_centre(empty_centre)


@pytest.fixture
def new_centre(machine):
    """A second centre, whose profile is `new-centre.toml`."""
    booted = prepare_centre(start_centre(machine(NEW_CENTRE)))
    booted.run("cp centre.toml new-centre.toml; echo PASSWORD > new-centre.password")
    return booted


@pytest.fixture
def new_gateway(machine, centre, request):
    """As `machine`. It trusts the centres' authorities, and has their administrators' profiles."""
    centres = [centre]
    if "new_centre" in request.fixturenames:
        centres.insert(0, request.getfixturevalue("new_centre"))

    def boot(name):
        booted = machine(name)
        booted.path(AUTHORITIES).write_text(
            "".join(c.path(AUTHORITIES).read_text() for c in centres)
        )
        for source in centres:
            for file in [*source.home.glob("*centre.toml"), *source.home.glob("*.password")]:
                shutil.copy(file, booted.home)
        return booted

    return boot


@pytest.fixture
def make_site(new_gateway):
    """Follows docs/start/site.md. Every gateway sees the site's directory, as if it were copied."""

    def make(*names):
        first, *others = gateways = [new_gateway(name) for name in names]
        nodes = {"gw1=10.0.0.1": ",".join(names)} if others else {}
        first.step(with_given_login(INIT).replaced(nodes))
        for other in others:
            (other.home / "plant-7").symlink_to(first.home / "plant-7")
        for one in gateways:
            one.step(JOIN.replaced({"gw1": one.name}))
        first.run("sluice doctor --ready --wait 1m")
        first.step(CREATE_USER)
        first.step(ALLOW)
        first.step(PUBLISH.replaced({"gw1": first.name}))
        return gateways

    return make


@pytest.fixture
def site(make_site):
    """The only gateway of `plant-7`. Its sensor `boiler` has published 21.5."""
    return make_site("gw1")[0]
