"""The sensor and the centre of the site that the guides describe."""

import re
import shutil

from .guide import blocks, guides
from .installed import TESTS, require
from .machine import Machine


def publish(
    gateway: Machine, value: str, password: str = "PASSWORD", kind: str = "temperature"
) -> None:
    """Sends a reading of the sensor `boiler`."""
    gateway.run(f"""
        mosquitto_pub -h {gateway.name} -p 8883 --cafile /etc/sluice/site/ca.pem \
          -u boiler -P {password} -q 1 -t plant/boiler/{kind} -m {value}
    """)


def arrives(machine: Machine, *values: str, topic: str = "plant-7.mqtt") -> None:
    """Waits until the topic has exactly these values."""
    lines = re.escape("".join(f"{value}\n" for value in values))
    machine.wait_for(rf"sluice consume {topic} -e -f '%v\n'", rf"\A{lines}\Z")


def add_pump(gateway: Machine) -> None:
    """Adds the sensor `pump`, which publishes one reading."""
    gateway.follow("add-a-sensor", "Let it in")


def give_bridge_files(gateway: Machine, centre: Machine) -> None:
    """Provides what the guide to forwarding needs. The centre is the other MQTT broker."""
    centre.run("sluice acl create --user plant-7 --allow write --mqtt 'site-7/plant/#'")
    shutil.copy(centre.path("/etc/sluice/tls/ca.pem"), gateway.home / "cloud-ca.pem")
    gateway.run("echo PASSWORD > cloud.password")


def give_analyst_tools(centre: Machine) -> None:
    """Provides what the guide to reading at the centre needs."""
    require("python-plain", "sqlite3")
    # A Python that is not Debian's looks for authorities elsewhere.
    trust = "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt"
    centre.provide("python3", f'{trust} exec {TESTS}/.cache/venv-plain/bin/python "$@"')
    centre.run("echo PASSWORD > analyst.password")


def move_to_a_card(gateway: Machine) -> None:
    """Device-mapper has no namespaces: `open` only tests the key, and both devices are files."""
    require("cryptsetup")
    gateway.run("truncate -s 32M partition; truncate -s 1G opened")
    words = {
        "/dev/sdX1": "partition",
        "/dev/mapper/sluice": str(gateway.home / "opened"),
        "cryptsetup open": "cryptsetup open --test-passphrase",
    }
    for block in blocks("docs/features/hardware/choose-a-card.md", "sh"):
        devices = set(re.findall(r"/dev/(\w+)", block.replaced(words).text))
        assert devices <= {"urandom", "stdin"}, "the guide must not touch a real device"
    gateway.follow("choose-a-card", replace=words)


def change_by_orders(site: Machine, centre: Machine) -> None:
    """Follows the guide to orders up to the rollout, with seconds in place of minutes."""
    guide = "fleet"
    centre.follow(guide, "Make the keys")
    for name in ("fleet.pub", "spare.pub"):
        shutil.copy(centre.home / name, site.home / name)
    site.run("""
        echo 'fleet.interval = "1s"' >> plant-7/settings.toml
        sed -i 's/^status.interval = .*/status.interval = "3s"/' plant-7/mirror.toml
    """)
    site.follow(guide, "Let a site take orders")
    centre.follow(guide, "Ask a site")
    centre.follow(guide, "Change the settings")
    assert "gzip" not in site.run("sluice site export")
    centre.follow(guide, "Roll the change out", replace={"10m": "3s"})
    assert "gzip" in site.run("sluice site export")
    centre.wait_for("sluice fleet status --profile centre.toml", r"order \d+")


def replay_and_retire_the_key(site: Machine, centre: Machine) -> None:
    """Follows the rest of the guide to orders, on a site that has published only 21.5."""
    guide = "fleet"
    arrives(centre, "21.5")
    centre.follow(guide, "Send records again")
    arrives(centre, "21.5", "21.5")
    centre.follow(guide, "If a key is stolen")
    centre.attempt(
        "sluice fleet get site plant-7 --key fleet.key --profile centre.toml --timeout 0"
    )
    site.wait_for("sluice status", "retired")


def renew_by_orders(site: Machine, centre: Machine, *, with_password: bool) -> None:
    """Follows the guide to renewal, on one gateway. tests/system/life follows the rest."""
    guide = "renew-a-site"
    (centre.home / "plant-7").symlink_to(site.home / "plant-7")
    if with_password:
        centre.run("echo RENEWED > new.password")
        make_bundles, change_password = blocks(guides()[guide], "sh", "The password at the centre")
        centre.step(make_bundles)
        assert "gw1: stored" in centre.follow(guide, "Send the bundles")
        centre.step(change_password)
        centre.wait_for("sluice fleet status --profile centre.toml", "plant-7 .* proven")
    centre.follow(guide, "Sensors in the bundle")
    assert "gw1: proven" in centre.follow(guide, "Send the bundles")
