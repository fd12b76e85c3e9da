"""A gateway that publishes the centre's topic `to.plant` to a valve."""

import json
import shutil
from pathlib import Path

from .broker import Broker
from .kafka import Connection
from .mqtt_client import PINGRESP, Client
from .producers import produce
from .secure import table
from .waiting import wait_until

TOPIC = "to.plant"
GROUP = "plant.sluice-downlink.hq"
RULE = f"{TOPIC} -> cmd/{{key}}"


def mirror_table(bootstrap: str, **keys: object) -> str:
    """The mirror `hq` of the site `plant`."""
    names = {"name": "hq", "site": "plant", "target": "{site}.{topic}"}
    return table("mirror", names | {"bootstrap": bootstrap, "downlink.topics": [TOPIC]} | keys)


def send(centre: Broker, *commands: str) -> None:
    """Produces commands for the valve."""
    produce(centre, TOPIC, commands, key=b"valve")


def wait_until_copied(gateway: Broker, count: int) -> None:
    """Waits until the local topic has this many records."""

    def copied_count() -> int:
        return len(gateway.cli("consume", TOPIC, "-e", "-f", "x", check=False).stdout)

    wait_until(lambda: copied_count() >= count, f"{count} commands at the gateway")


def wait_for_position(centre: Broker, offset: int) -> None:
    """Waits until the centre keeps this position for the site."""

    def position() -> int | None:
        with Connection(centre.bootstrap) as kafka:
            topics = [{"name": TOPIC, "partition_indexes": [0]}]
            response = kafka.ask("OffsetFetch", 3, group_id=GROUP, topics=topics)
        return response.topics[0].partitions[0].committed_offset if response.topics else None

    wait_until(lambda: position() == offset, f"the position {offset} at the centre")


def commands_until(valve: Client, last: str) -> list[str]:
    """The payloads up to `last`. The broker has their acknowledgements afterwards."""
    payloads: list[str] = []
    while last not in payloads:
        payloads.append(valve.message()[1].decode())
    valve.ping()
    assert valve.receive()[0] == PINGRESP
    return payloads


def held_count(gateway: Broker, *flags: str) -> int:
    """The commands that `sluice mirror commands` lists."""
    output = gateway.cli("mirror", "commands", "hq", "--output", "json", *flags).stdout
    return sum(row["commands"] for row in json.loads(output))


def back_up(gateway: Broker) -> Path:
    """Copies the data directory of a stopped gateway."""
    return shutil.copytree(gateway.data_dir, gateway.data_dir.with_name("backup"))


def restore(gateway: Broker, backup: Path, is_image: bool = False) -> None:
    """A disk image also keeps the inode by which a gateway recognises its directory."""
    replaced = gateway.data_dir.rename(gateway.data_dir.with_name("replaced"))
    shutil.copytree(backup, gateway.data_dir)
    if is_image:
        (replaced / "sluice.lock").replace(gateway.data_dir / "sluice.lock")
