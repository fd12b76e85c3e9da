"""An ordinary life: a site with readings and commands, to which nothing rare happens.

Only a wrong ACL justifies a loss. No event justifies a decision of the owner, or a warning that
outlasts it by a minute.
"""

import time

from life import destinations
from life.books import Books, Command, Violation, describe
from life.clients import Sensors
from life.devices import Device
from life.field import PUMP
from life.plant import ALARMS, MIRROR, ONE, PARTITIONS, TOPICS, Plant, losses, places, warnings
from life.story import Story
from support import PATIENCE_SECONDS
from support.device_commands import held_count
from support.kafka import Connection, Record, batch
from support.secure import table
from support.timeline import HOUR, MINUTE

# The centre's topics of commands. The last three are created later, and one is configured later.
URGENT = "to.urgent"
SCHEDULED = "to.scheduled"
VENTS = "to.vents"
EXPIRY_SECONDS = {
    URGENT: 50,
    SCHEDULED: 12 * HOUR,
    "to.lights": HOUR,
    "to.doors": HOUR,
    VENTS: HOUR,
}
EXPIRED_WARNING = "a command that has expired"
EXPIRED_WARNING_SECONDS = 10 * MINUTE
CLOCK_WARNING_SECONDS = 7 * 24 * HOUR
# The broker stores a session's cursors a second after they have changed.
CURSOR_SAVE_SECONDS = 2


class OrdinaryPlant(Plant):
    """It has a mirror with a downlink, and no other uplink."""

    def __init__(self, directory, layout, *, has_ntp, sends_status, shards=1):
        super().__init__(directory, layout)
        self.has_ntp = has_ntp
        # Of the centre's topics of commands.
        self.partition_counts = {}
        # By gateway: the port of its MQTT listener with a login.
        self.login_ports = {}
        rules = (f"{topic} -> cmd/{{key}} expiry={time}s" for topic, time in EXPIRY_SECONDS.items())
        self.settings = {
            "memory": self.settings["memory"],
            "mqtt.rules": f"plant/{ALARMS} -> {ALARMS}",
            "mqtt.publish.rules": "; ".join(rules),
        }
        if shards > 1:
            self.settings |= {"shards": shards, "mqtt.events.topic": "presence"}
        topics = [topic for topic in EXPIRY_SECONDS if topic != VENTS]
        mirror = self.tables["mirror", MIRROR] | {"downlink.topics": topics}
        if sends_status:
            mirror["status.interval"] = "5m"
        self.tables = {("mirror", MIRROR): mirror}
        self.centre.clock.synchronize()
        for node in self.nodes:
            node.clock.boot(0)
        self.synchronize()

    def _create_topics(self):
        if self.layout != ONE:
            self.wait_until_whole()
        for topic in TOPICS:
            self.cli("topic", "create", topic, "--partitions", PARTITIONS[topic])

    def configure(self, node):
        super().configure(node)
        if port := self.login_ports.get(node):
            keys = {"name": "field", "protocol": "mqtt", "authentication": "sasl"}
            node.tables += table("listener", keys | {"listen": f"127.0.0.1:{port}"})
        return node.write_config()

    def add_partition(self, topic):
        """At the centre. The first one creates the topic."""
        count = self.partition_counts.get(topic, 0) + 1
        self.centre.cli("topic", "alter" if count > 1 else "create", topic, "--partitions", count)
        self.partition_counts[topic] = count

    def synchronize(self):
        """The time server responds, if the site has one."""
        for node in self.nodes if self.has_ntp else []:
            node.clock.synchronize()


class OrdinaryLife(Story):
    def __init__(self, plant, patience_seconds=PATIENCE_SECONDS):
        super().__init__(plant, patience_seconds)
        self.books = Books()
        self.centre = destinations.Centre(plant, self.books)
        self.valve = Device(plant, self.books, "valve")
        # It is connected only during a check.
        self.sleeper = Device(plant, self.books, "sleeper")
        # From the event `first_setpoint` on.
        self.thermostat = None
        # From the event `first_login` on.
        self.field = None
        self._sensors = Sensors(plant, self.books, self.retry)
        self._expired_at = 0
        plant.stack.callback(self.valve.sleep)
        self.wake_devices()
        self.sleeper.sleep()

    def run(self, event, chance):
        self.log(event.__name__)
        event(self, chance)
        self.write()
        self.check()
        self.send_commands()
        self.check()
        self._wait_until_well()

    def write(self):
        for place in places():
            self._sensors.write(*place)
        if self.field:
            self.field.write()

    def send_commands(self):
        """One for each device in each partition."""
        with Connection(self.plant.centre.bootstrap) as kafka:
            for topic, count in self.plant.partition_counts.items():
                for partition in range(count):
                    self._send(kafka, topic, partition, self.valve.name)
                    self._send(kafka, topic, partition, self.sleeper.name)
        if self.thermostat:
            self.thermostat.change()

    def _send(self, kafka, topic, partition, device):
        [number] = self.books.take_numbers(1)
        now = self.now()
        record = Record(device.encode(), b"%d" % number, int(now * 1000))
        kafka.produce(topic, partition, batch([record]))
        self.books.commands.acknowledge(Command(number, topic, device, now + EXPIRY_SECONDS[topic]))

    def wake_devices(self):
        for device in (self.valve, self.sleeper):
            self.retry(device.poll, f"the connection of {device.name}")
        if self.thermostat:
            self.retry(self.thermostat.restart, "the thermostat has no setpoint", "unaccounted")

    def deliver(self, device):
        """The way to a device is open, so it has to get all that has not expired."""
        commands = self.books.commands
        if commands.handle_reachable(device.name, self.now()):
            self._expired_at = self.now()

        def attempt():
            device.poll()
            assert not commands.missing(device.name), commands.missing(device.name)

        self.retry(attempt, f"{device.name} lacks commands", "unaccounted")

    def check(self):
        self.deliver(self.valve)
        self.deliver(self.sleeper)
        self.sleeper.sleep()
        if self.thermostat:
            self.retry(self.thermostat.check, "the thermostat has an old setpoint", "unaccounted")
        self.retry(self._check_readings, "the centre lacks readings", "unaccounted")
        if count := self.retry(lambda: held_count(self.plant), "the list of held commands"):
            raise Violation(f"held: {count} commands await the owner")
        gateway = self.plant.live()[0]
        if self.field:
            self.retry(lambda: self.field.check(losses(gateway)), "not listed", "unaccounted")
        self.books.check_justified(row for row in losses(gateway) if row["reader"] != PUMP)

    def _check_readings(self):
        for topic in TOPICS:
            self.centre.poll(topic)
        assert not self.books.missing(self.centre), describe(self.books.missing(self.centre))

    def _wait_until_well(self):
        """An expired command, a missing topic and a clock that has lost a week may warn."""
        excuses = [
            f"topic {topic} " for topic in EXPIRY_SECONDS.keys() - self.plant.partition_counts
        ]
        if self.now() < self._expired_at + EXPIRED_WARNING_SECONDS:
            excuses.append(EXPIRED_WARNING)
        if any(node.clock.shift < -CLOCK_WARNING_SECONDS for node in self.plant.nodes):
            excuses.append("behind the centre's")

        def attempt():
            found = [warning for node in self.plant.live() for warning in warnings(node)]
            found = [warning for warning in found if not any(it in warning for it in excuses)]
            assert not found, found

        if self.plant.layout != ONE:
            # To a cluster, skipped time is a freeze. Its failover would forget the valve's last
            # acknowledgements, and later warn that those commands have expired.
            time.sleep(CURSOR_SAVE_SECONDS)
        self.plant.skip(MINUTE)
        self.retry(attempt, "a warning outlasts its cause", "verdict")
