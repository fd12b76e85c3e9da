"""The sensor and the centre of the site that the guides describe."""

import re
import shutil

from .guide import blocks
from .machine import Machine


def publish(gateway: Machine, value: str, password: str = "PASSWORD") -> None:
    """Sends a reading of the sensor `boiler`."""
    gateway.run(f"""
        mosquitto_pub -h {gateway.name} -p 8883 --cafile /etc/sluice/site/ca.pem \
          -u boiler -P {password} -q 1 -t plant/boiler/temperature -m {value}
    """)


def arrives(machine: Machine, *values: str, topic: str = "plant-7.mqtt") -> None:
    """Waits until the topic has exactly these values."""
    lines = re.escape("".join(f"{value}\n" for value in values))
    machine.wait_for(rf"sluice consume {topic} -e -f '%v\n'", rf"\A{lines}\Z")


def change_by_orders(site: Machine, centre: Machine) -> None:
    """Follows the guide to orders, with intervals of seconds in place of minutes."""
    guide = "change-a-fleet"
    arrives(centre, "21.5")
    centre.follow(guide, "Make the keys")
    for name in ("fleet.pub", "spare.pub"):
        shutil.copy(centre.home / name, site.home / name)
    site.run("""
        echo 'fleet.interval = "1s"' >> plant-7/settings.toml
        sed -i 's/^status.interval = .*/status.interval = "3s"/' plant-7/mirror.toml
    """)
    site.follow(guide, "Let a site take orders")
    assert "LAG-RECORDS" in centre.follow(guide, "Ask a site")
    assert '+ compression = "gzip"' in centre.follow(guide, "Change the settings")
    assert "gzip" not in site.run("sluice site export")
    (rollout,) = blocks(f"docs/guides/{guide}.md", "sh", "Roll the change out")
    assert "plant-7: applied" in centre.run(rollout.text.replace("10m", "3s"))
    assert "gzip" in site.run("sluice site export")
    centre.wait_for("sluice fleet status --profile centre.toml", r"order \d+")
    centre.follow(guide, "Send records again")
    arrives(centre, "21.5", "21.5")
    assert "plant-7: applied" in centre.follow(guide, "If a key is stolen")
    centre.attempt(
        "sluice fleet get site plant-7 --key fleet.key --profile centre.toml --timeout 0"
    )
    site.wait_for("sluice status", "retired")
