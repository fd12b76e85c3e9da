"""What every site meets. Each event is a function of an `OrdinaryLife` and a `Random`."""

import contextlib
import time

from life import setpoints
from life.field import PUMP, READINGS, STATES, Field
from life.ordinary import EXPIRY_SECONDS, SCHEDULED, URGENT, VENTS
from life.plant import MIRROR, ONE, warnings
from life.settings_events import site_file
from support import PATIENCE_SECONDS, binary, free_port, run_sluice
from support.secure import PASSWORD
from support.site_settings import reload
from support.timeline import HOUR, MINUTE

# Compaction checks the logs every 15 seconds.
COMPACTION_SECONDS = 20


def commissioning(life, _chance):
    """The owner creates the first topics of commands, and restarts the gateways."""
    life.plant.add_partition(URGENT)
    life.plant.add_partition(SCHEDULED)
    restart_in_turn(life)


def first_setpoint(life, _chance):
    """The owner adds desired state, which release 0.5.0 does not have."""
    plant = life.plant
    plant.centre.cli("topic", "create", setpoints.TOPIC, "-c", "cleanup.policy=compact")
    life.thermostat = setpoints.Thermostat(plant)
    life.thermostat.change()
    plant.settings["mqtt.publish.rules"] += f"; {setpoints.RULE}"
    plant.tables["mirror", MIRROR]["downlink.topics"].append(setpoints.TOPIC)
    restart_in_turn(life)


def first_login(life, _chance):
    """The owner adds a compacted topic, and a pump that already sends before it has its ACL."""
    plant = life.plant
    for topic in (READINGS, STATES):
        plant.centre.cli("topic", "create", topic, "--partitions=1")
    compacted = ["-c", "cleanup.policy=compact", "-c", "segment.bytes=65536"]
    plant.cli("topic", "create", STATES, "--partitions=1", *compacted)
    mirror = plant.tables["mirror", MIRROR]
    mirror["topics"] = [*mirror["topics"], READINGS, STATES]
    plant.login_ports = {node: free_port() for node in plant.gateways}
    restart_in_turn(life)
    variables = plant.live()[0].client_variables()
    run_sluice("user", "create", PUMP, stdin=PASSWORD + "\n", variables=variables)
    life.field = Field(plant, life.books, life.retry)
    life.field.write()
    assert life.field.kept
    allow_pump(life, "pump/#")
    life.field.write()
    plant.skip(HOUR)


def allow_pump(life, topic_filter, command="create"):
    life.plant.cli("acl", command, "--user", PUMP, "--allow", "write", "--mqtt", topic_filter)


def mistyped_acl(life, _chance):
    allow_pump(life, "pmup/#")
    allow_pump(life, "pump/#", "delete")
    for _ in range(3):
        life.field.denied_count += len(life.field.kept) + 1
        life.field.write()
    allow_pump(life, "pump/#")
    allow_pump(life, "pmup/#", "delete")
    life.plant.skip(MINUTE)
    life.check()

    def has_warned():
        assert [line for node in life.plant.live() for line in warnings(node) if PUMP in line]

    life.retry(has_warned, "no warning names the pump", "verdict")
    # A dropped message is a warning for a day.
    life.plant.skip(25 * HOUR)


def compacted_backlog(life, _chance):
    """Valves change often during an outage, for longer than compaction waits between checks."""
    life.plant.uplink.cut()
    life.field.write(change_count=300)
    restart_in_turn(life)
    life.plant.skip(5 * MINUTE)
    time.sleep(COMPACTION_SECONDS)
    life.wake_devices()
    life.plant.uplink.mend()


def restart_in_turn(life, while_stopped=lambda _node: None):
    for node in life.plant.nodes:
        node.stop()
        while_stopped(node)
        life.plant.start(node)
        if life.plant.layout != ONE:
            life.retry(lambda: check_in_sync(life.plant), "the cluster after a restart")


def check_in_sync(plant):
    for node in plant.gateways:
        assert not node.admin_json("/cluster")["health"]["restart_blockers"]


def leave_commands_waiting(life):
    """They reach the site, where those of the sleeper wait."""
    life.send_commands()
    life.deliver(life.valve)


@contextlib.contextmanager
def without_power(life, seconds, *, is_planned):
    """The gateways resume at their saved time. The devices are back before the uplink."""
    plant = life.plant
    leave_commands_waiting(life)
    for node in plant.nodes:
        (node.stop if is_planned else node.kill)()
    life.send_commands()
    plant.skip(seconds)
    yield
    plant.uplink.cut()
    life.send_commands()
    for node in plant.nodes:
        node.clock.boot(node.clock.shift - seconds)
    plant.start()
    life.wake_devices()
    life.write()
    plant.uplink.mend()
    life.deliver(life.valve)
    plant.synchronize()


def power_cut(life, chance):
    with without_power(life, chance.choice([2 * MINUTE, 30 * MINUTE, 3 * HOUR]), is_planned=False):
        pass


def weekend(life, _chance):
    with without_power(life, 60 * HOUR, is_planned=True):
        pass


def reboot(life, _chance):
    leave_commands_waiting(life)
    restart_in_turn(life, lambda node: node.clock.boot(node.clock.shift - 20))
    life.wake_devices()
    life.plant.synchronize()


def planned_stop(life, _chance):
    leave_commands_waiting(life)
    restart_in_turn(life, lambda _node: life.send_commands())


def drift(life, chance):
    """Clocks without a time service are off by more than an urgent command lasts."""
    seconds = chance.choice([55, -55])
    if not life.plant.has_ntp:
        for node in life.plant.nodes:
            node.clock.set(seconds)


def outage(life, chance):
    life.plant.uplink.cut()
    life.send_commands()
    life.write()
    life.plant.skip(chance.choice([2 * MINUTE, 20 * MINUTE]))
    life.wake_devices()
    life.send_commands()
    life.plant.uplink.mend()


@contextlib.contextmanager
def while_unconfirmed(life):
    """The link fails after readings have gone up and commands have come down, and before the
    centre has confirmed either. Meanwhile the owner changes a setting of the mirror."""
    plant = life.plant
    life.write()
    life.check()
    plant.uplink.arm("hold")
    life.write()
    assert plant.uplink.answered.wait(PATIENCE_SECONDS)
    # The first position still reaches the centre, and the second waits for its response.
    leave_commands_waiting(life)
    leave_commands_waiting(life)
    plant.uplink.cut()
    life.send_commands()
    plant.tables["mirror", MIRROR]["linger.ms"] += 1
    yield
    plant.uplink.mend()


def reload_in_outage(life, _chance):
    with while_unconfirmed(life):
        for node in life.plant.nodes:
            life.plant.configure(node)
            assert reload(node) is None


def apply_in_outage(life, _chance):
    with while_unconfirmed(life):
        file = life.plant.directory / "site.toml"
        file.write_text(site_file(life.plant))
        life.plant.cli("site", "apply", file)
    life.check()
    for node in life.plant.nodes:
        life.plant.configure(node)
    life.retry(lambda: life.plant.cli("site", "rollback", "--to-files"), "the return to the files")


def added_topic_in_outage(life, _chance):
    """The owner adds a topic to the downlink. The gateways restart before they have seen it."""
    plant = life.plant
    if VENTS in plant.partition_counts:
        return
    plant.add_partition(VENTS)
    plant.uplink.cut()
    plant.tables["mirror", MIRROR]["downlink.topics"].append(VENTS)
    restart_in_turn(life)
    plant.skip(MINUTE)
    life.send_commands()
    restart_in_turn(life)
    life.wake_devices()
    plant.uplink.mend()


def long_sleep(life, _chance):
    leave_commands_waiting(life)
    life.plant.skip(2 * HOUR)


def add_topic_and_partition(plant):
    plant.add_partition(SCHEDULED)
    for topic in sorted(EXPIRY_SECONDS.keys() - plant.partition_counts.keys() - {VENTS})[:1]:
        plant.add_partition(topic)


def new_topic(life, _chance):
    add_topic_and_partition(life.plant)
    life.send_commands()
    life.plant.skip(5 * MINUTE)


def new_topic_while_off(life, _chance):
    with without_power(life, 10 * MINUTE, is_planned=True):
        add_topic_and_partition(life.plant)


def upgrade(life, _chance):
    def install(node):
        node.program = binary()

    leave_commands_waiting(life)
    restart_in_turn(life, install)


EVENTS = [
    added_topic_in_outage,
    apply_in_outage,
    compacted_backlog,
    drift,
    long_sleep,
    mistyped_acl,
    new_topic,
    new_topic_while_off,
    outage,
    planned_stop,
    power_cut,
    reboot,
    reload_in_outage,
    weekend,
]
