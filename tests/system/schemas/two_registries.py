"""A gateway and its centre, each with a schema registry."""

import contextlib
from pathlib import Path
from typing import Any

from support import Broker, wait_until
from support.kafka import Connection
from support.registry import listen
from support.relay import Relay


class Centre(Broker):
    """A centre and its registry, which a gateway reaches through two relays."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.registry = listen(self)
        self.relays = [Relay(self.bootstrap), Relay(self.registry.address)]
        self.settings["kafka.advertise"] = self.relays[0].bootstrap

    def __exit__(self, *arguments: object) -> None:
        for relay in self.relays:
            relay.close()
        super().__exit__(*arguments)

    def mirror(self, keys: str = "") -> str:
        kafka, registry = (relay.bootstrap for relay in self.relays)
        table = f'[[mirror]]\nname = "hq"\nsite = "plant"\nbootstrap = "{kafka}"\nlinger.ms = 0\n'
        return table + f'target = "{{site}}.{{topic}}"\nschemas.url = "http://{registry}"\n' + keys

    def set_online(self, is_online: bool) -> None:
        for relay in self.relays:
            relay.mend() if is_online else relay.cut()

    def records(self, topic: str, count: int) -> Any:
        def arrived() -> Any:
            with contextlib.suppress(AssertionError), Connection(self.bootstrap) as kafka:
                records = kafka.read(topic)
                return records if len(records) >= count else None

        return wait_until(arrived, f"{count} records of {topic}")


def gateway_of(centre: Centre, directory: Path, keys: str = "") -> Broker:
    gateway = Broker(directory / "gateway", tables=centre.mirror(keys))
    gateway.registry = listen(gateway)
    return gateway
