"""A gateway whose clock a test sets, and a centre that shows it its own clock or hides it."""

import contextlib
import time

from . import Broker, wait_until
from .forwarding import bridge_table
from .kafka import Connection
from .mqtt5_client import Client5
from .producers import publish
from .relay import Relay
from .secure import Site, table
from .wall_clock import WallClock

HOUR, DAY, YEAR = 3600, 86_400, 365 * 86_400
# Far below every error that a test gives a clock.
TOLERANCE_SECONDS = 120


class Uplink:
    """A centre behind a link that starts cut. `mirror` is the table of a gateway that uses it.

    Unless `shows_clock`, the gateway may not describe the cluster, as in the manual's set-up.
    """

    def __init__(self, stack, directory, shows_clock=False, settings=None, keys=None):
        self.centre = centre = Site(directory / "centre", settings)
        self.link = stack.enter_context(contextlib.closing(Relay(centre.address("scram"))))
        name = 'name = "scram"\n'
        centre.tables = centre.tables.replace(name, f'{name}advertise = "{self.link.bootstrap}"\n')
        stack.enter_context(centre)
        centre.add_user("plant")
        centre.allow("plant", "create,write,read", "--topic", "*")
        centre.allow("plant", "write", "--mqtt", "#")
        if shows_clock:
            centre.allow("plant", "describe", "--cluster")
            centre.allow("plant", "describe_configs", "--topic", "*")
        self.link.cut()
        mirror = {"name": "hq", "bootstrap": self.link.bootstrap, "linger.ms": 0}
        mirror |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
        mirror |= {"sasl.username": "plant", "sasl.password.file": centre.password_file}
        self.mirror = table("mirror", mirror | (keys or {}))
        # By value: the true time at which a reading was written.
        self.written_at = {}

    def publish(self, gateway, *values):
        for value in values:
            self.written_at[value] = time.time()
            publish(gateway.mqtt_port, [("plant/boiler", value)])

    def mend(self, gateway):
        self.link.mend()
        # Resuming ends the pause between the attempts to connect.
        gateway.cli("mirror", "pause", "hq")
        gateway.cli("mirror", "resume", "hq")

    def received(self, count, topic="mqtt"):
        """The records of a topic at the centre, once there are this many."""

        def read():
            with contextlib.suppress(AssertionError), Connection(self.centre.bootstrap) as kafka:
                records = kafka.read(topic)
                return len(records) >= count and records
            return None

        return wait_until(read, f"{count} records of {topic} at the centre")

    def errors(self, records):
        """For each record: its value, the error of its time, and that of its `_ots` or None."""

        def hours(record, time_ms):
            error = time_ms / 1000 - self.written_at[record.value]
            rounded = round(error / HOUR)
            return rounded if abs(error - rounded * HOUR) < TOLERANCE_SECONDS else error / HOUR

        def original(record):
            header = dict(record.headers).get("_ots")
            # A mirror that an older release has begun keeps its binary headers.
            is_binary = header and header.startswith(b"\0")
            return header and hours(record, int.from_bytes(header) if is_binary else int(header))

        return [(one.value, hours(one, one.timestamp), original(one)) for one in records]


class BridgeTarget:
    """A remote MQTT broker behind a link that starts cut. `table` is a bridge to it."""

    def __init__(self, stack, directory):
        remote = stack.enter_context(Broker(directory / "remote"))
        self.reader = Client5(remote.mqtt_port, "reader")
        self.reader.subscribe(1, ("#", 1))
        self.link = stack.enter_context(contextlib.closing(Relay(f"127.0.0.1:{remote.mqtt_port}")))
        self.link.cut()
        self.table = bridge_table(self.link.port, **{"forward.time.property": "time"})

    def next_reading(self, uplink):
        """The error of the next message's time in hours, and whether the message is marked."""
        message = self.reader.message()
        properties = dict(message.properties["user_property"])
        error = int(properties[b"time"]) / 1000 - uplink.written_at[message.payload]
        return round(error / HOUR), b"_clock" in properties


def clocked_gateway(directory, uplink, shift_seconds=0, settings=None):
    """A gateway that is not started yet, and its clock."""
    gateway = Broker(directory / "gateway", settings, uplink.mirror)
    clock = WallClock(directory)
    clock.boot(shift_seconds)
    gateway.environment |= clock.environment
    return gateway, clock


def is_marked(record):
    return dict(record.headers).get("_clock") == b"unverified"
