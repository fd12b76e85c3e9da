"""A gateway whose transform runs on its mirror."""

import contextlib

from support import Broker
from support.mirror_tables import completed
from support.relay import Relay

ON_MIRROR = "-i raw --on mirror --mirror hq"


@contextlib.contextmanager
def mirrored(directory, keys=""):
    """A gateway that mirrors every topic, the relay on its link, and the centre."""
    centre = Broker(directory / "centre")
    with contextlib.closing(Relay(centre.bootstrap)) as relay:
        centre.settings["kafka.advertise"] = relay.bootstrap
        table = f'[[mirror]]\nname = "hq"\nbootstrap = "{relay.bootstrap}"\nlinger.ms = 0\n'
        table = completed(table + keys)
        with centre, Broker(directory / "gateway", tables=table) as gateway:
            gateway.cli("topic", "create", "raw")
            yield gateway, relay, centre
