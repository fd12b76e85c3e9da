"""A command waits until its age is known, and nothing else waits with it."""

import contextlib

import pytest

from support import Broker, wait_until
from support.device_commands import (
    RULE,
    TOPIC,
    commands_until,
    mirror_table,
    send,
    wait_until_copied,
)
from support.mqtt_client import Client
from support.producers import publish
from support.rules import session
from support.wall_clock import WallClock

WAITING = "commands wait until the time is known"


class Site:
    """Its gateway has neither a battery nor a time service."""

    def __init__(self, stack, directory, expiry, *, shows_time=True):
        self.centre = Broker(directory / "centre")
        if not shows_time:
            unset = WallClock(directory / "centre")
            unset.set(-20 * 365 * 86_400)
            self.centre.environment |= unset.environment
        stack.enter_context(self.centre)
        self.centre.cli("topic", "create", TOPIC)
        self.clock = WallClock(directory)
        self.clock.boot(0)
        settings = {"mqtt.publish.rules": f"{RULE} topic=rule expiry={expiry}"}
        self.gateway = Broker(directory / "gateway", settings, mirror_table(self.centre.bootstrap))
        self.gateway.environment |= self.clock.environment
        stack.enter_context(self.gateway)

    def reboot_with_waiting_command(self, topic_filter="cmd/valve", clock_error=0):
        """The uplink stays down. Returns the valve."""
        session(self.gateway, "valve", topic_filter).disconnect()
        send(self.centre, "waiting")
        wait_until_copied(self.gateway, 1)
        self.gateway.stop()
        self.centre.stop()
        self.clock.boot(clock_error)
        self.gateway.start()
        return Client(self.gateway.mqtt_port, "valve", clean=False)

    def is_waiting(self):
        return WAITING in self.gateway.status_text()


@pytest.fixture
def stack():
    with contextlib.ExitStack() as resources:
        yield resources


@pytest.mark.parametrize(
    ("topic_filter", "clock_error"),
    [
        pytest.param("cmd/valve", -600, marks=pytest.mark.default),
        ("cmd/valve", 7200),
        ("$share/valves/cmd/valve", 0),
    ],
)
def test_local_control_goes_on_meanwhile(stack, tmp_path, topic_filter, clock_error):
    site = Site(stack, tmp_path, "1h")
    valve = site.reboot_with_waiting_command(topic_filter, clock_error)
    publish(site.gateway.mqtt_port, [("mode", b"retained")], retain=True)
    valve.subscribe(1, (topic_filter, 1), ("mode", 1))
    publish(site.gateway.mqtt_port, [("cmd/valve", b"local")])
    assert commands_until(valve, "local") == ["retained", "local"]
    wait_until(site.is_waiting, "the warning")
    site.centre.start()
    assert commands_until(valve, "waiting") == ["waiting"]
    assert not site.is_waiting()


@pytest.mark.parametrize(
    ("expiry", "error_after_boot", "is_delivered"),
    [
        pytest.param("60s", -600, False, marks=pytest.mark.default),
        pytest.param("60s", None, True, marks=pytest.mark.default, id="restart"),
        ("60s", -50 * 365 * 86_400, False),
        ("1h", -600, True),
    ],
)
def test_only_a_short_local_command_expires_in_a_power_cut(
    tmp_path, expiry, error_after_boot, is_delivered
):
    """The site never has a time source."""
    clock = WallClock(tmp_path)
    clock.boot(0)
    settings = {"mqtt.publish.rules": f"{RULE} topic=rule expiry={expiry}"}
    gateway = Broker(tmp_path / "gateway", settings)
    gateway.environment |= clock.environment
    with gateway:
        gateway.cli("topic", "create", TOPIC, "-c", "message.timestamp.type=LogAppendTime")
        session(gateway, "valve", "cmd/valve").disconnect()
        send(gateway, "old")
        gateway.stop()
        if error_after_boot is not None:
            clock.boot(error_after_boot)
        gateway.start()
        send(gateway, "new")
        valve = Client(gateway.mqtt_port, "valve", clean=False)
        assert commands_until(valve, "new") == (["old", "new"] if is_delivered else ["new"])


def test_uptime_ends_the_wait(stack, tmp_path):
    site = Site(stack, tmp_path, "5s")
    valve = site.reboot_with_waiting_command(clock_error=-600)
    wait_until(lambda: site.gateway.admin_json("/mqtt")["deliveries_expired"], "the expiry")
    assert valve.is_quiet() and not site.is_waiting()


def test_a_site_that_cannot_learn_the_time_gets_commands_that_fit_its_clock(stack, tmp_path):
    site = Site(stack, tmp_path, "1h", shows_time=False)
    valve = site.reboot_with_waiting_command()
    site.centre.start()
    assert valve.is_quiet(3) and site.is_waiting()
    send(site.centre, "fresh")
    assert commands_until(valve, "fresh") == ["waiting", "fresh"]
    valve.disconnect()
    send(site.centre, "before a restart")
    wait_until_copied(site.gateway, 3)
    site.gateway.stop()
    site.gateway.start()
    assert session(site.gateway, "valve").message()[1] == b"before a restart"
