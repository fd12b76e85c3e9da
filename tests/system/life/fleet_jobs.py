"""The operator's jobs. Each is a function of a `FleetLife` and a `Random`.

A job ends by closing the old way, so that only the new one can explain a working site.
"""

import contextlib
import re
import shutil

from life.books import Violation
from life.fleet import SITE
from support import Broker, free_port, run_sluice
from support.proxy import Tinyproxy
from support.relay import Relay

SECRETS = ("centre.password", "cluster.secret", "gateway.key", "order.secret")
THEFT = "If a gateway is stolen"


@contextlib.contextmanager
def renewal(life, chance, state="proven"):
    """One gateway is switched off until the others have taken what is sent inside."""
    gateway = chance.choice(life.plant.gateways)
    gateway.kill()
    yield
    life.wait_for(state)
    gateway.start()
    life.wait_for(state)


def unused_name(life):
    return f"name-{life.books.next_number}"


def new_password(life, chance):
    heading = "The password at the centre"
    (life.plant.shell.cwd / "new.password").write_text(unused_name(life) + "\n")
    with renewal(life, chance, "stored"):
        life.renew(heading)
    life.follow(heading, 1, {SITE: life.plant.user})
    life.wait_for("proven")


def delete_old_user(life):
    life.follow("Delete the old user", words={SITE: life.plant.user})
    life.plant.user = unused_name(life)


def new_user(life, chance):
    with renewal(life, chance):
        life.renew("The user at the centre", words={"plant-7-b": unused_name(life)})
    delete_old_user(life)


def new_signing_key(life, chance):
    for step in range(2):
        with renewal(life, chance):
            life.renew("The daily key", step)


def new_address(life, chance):
    plant = life.plant
    entrance = Relay(plant.listener)
    plant.callback(entrance.close)
    with renewal(life, chance):
        words = {"kafka.example.com:9093": entrance.bootstrap}
        life.renew("The address or the proxy", words=words)
    plant.entrance.cut()
    plant.entrance = entrance


def new_proxy(life, chance):
    plant = life.plant
    proxy = plant.enter_context(Tinyproxy(plant.shell.cwd / unused_name(life)))
    shutil.copy(proxy.password_file, plant.directory / "proxy.password")
    keys = proxy.keys() | {"proxy.password.file": "/etc/sluice/site/proxy.password"}
    file = plant.directory / "mirror.toml"
    lines = "".join(f'{key} = "{value}"\n' for key, value in keys.items())
    file.write_text(re.sub(r"(?m)^proxy\..*\n", "", file.read_text()) + lines)
    with renewal(life, chance):
        life.renew("The address or the proxy", words={" --centre kafka.example.com:9093": ""})
    assert proxy.tunnels()
    if plant.proxy:
        plant.proxy.__exit__()
    plant.proxy = proxy


def replace_card(life, gateway):
    life.plant.insert_new_card(gateway)
    if len(life.plant.gateways) == 1:
        life.create_topic()


def new_card(life, chance):
    gateway = chance.choice(life.plant.gateways)
    gateway.kill()
    replace_card(life, gateway)


def secrets_in_bundle(life, gateway):
    """Every gateway is `proven`, so its card has these."""
    folder = life.plant.shell.cwd / f"card-{unused_name(life)}"
    (folder / "etc").mkdir(parents=True)
    run_sluice("site", "join", life.plant.bundle(gateway), "--root", folder)
    return folder / "etc/sluice/site"


def logs_in(plant, user, card):
    login = ("--username", user, "--password-file", card / "centre.password")
    centre = ("--brokers", plant.listener, "--tls-ca", plant.authority)
    return run_sluice("topic", "list", *centre, *login, check=False).returncode == 0


def check_cluster_refuses(life, card, node):
    """The visitor accepts the new secret too, so a refusal is that of the member."""
    settings = {
        "cluster.seeds": f"{node.host}:33145",
        "rpc.listen": f"127.0.0.1:{free_port()}",
        "cluster.secret.file": str(card / "cluster.secret"),
        "cluster.secret.accepted.file": str(life.plant.directory / "cluster.secret"),
    }
    visitor = Broker(card / node.name, settings)

    def attempt():
        assert "different cluster secret" in visitor.log()

    visitor.spawn()
    try:
        life.retry(attempt, f"{node.name} admits the stolen card")
    finally:
        visitor.kill()


def theft(life, chance):
    plant = life.plant
    stolen = chance.choice(plant.gateways)
    others = [node for node in plant.gateways + plant.witnesses if node is not stolen]
    card = secrets_in_bundle(life, stolen)
    old_user = plant.user
    assert logs_in(plant, old_user, card)
    stolen.kill()
    life.follow(THEFT, words={"gw2": stolen.name, "plant-7-c": unused_name(life)})
    if others:
        absent = chance.choice(others)
        absent.kill()
        life.follow("Send the bundles")
        absent.spawn()
        life.wait_for("proven")
    delete_old_user(life)
    replace_card(life, stolen)
    life.check()
    if logs_in(plant, old_user, card) or logs_in(plant, plant.user, card):
        raise Violation("theft: the stolen password works at the centre")
    for file in (card / name for name in SECRETS):
        if file.exists() and file.read_text() == (stolen.etc / "site" / file.name).read_text():
            raise Violation(f"theft: the replacement has the stolen {file.name}")
    for node in others:
        check_cluster_refuses(life, card, node)


JOBS = [new_address, new_card, new_password, new_proxy, new_signing_key, new_user, theft]
