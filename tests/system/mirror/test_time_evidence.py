"""A reading's time is confirmed by evidence, or marked (docs/features/readings/time.md)."""

import contextlib
import os
import socket
import subprocess
import time

import pytest

from support import Broker, free_port, wait_until
from support.kafka import Connection, Record, batch
from support.producers import produce_at, publish
from support.secure import table
from support.true_time import DAY, HOUR, BridgeTarget, Uplink, clocked_gateway, is_marked
from support.wall_clock import WallClock


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


def marked_check(gateway):
    checks = gateway.admin_json("/status")["checks"]
    return [(check["status"], check["detail"]) for check in checks if check["name"] == "timestamps"]


@pytest.mark.default
def test_neither_a_pause_nor_a_wrong_step_moves_a_confirmed_time(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    clock.set(-3 * HOUR, is_synchronized=True)
    stack.enter_context(gateway)
    uplink.publish(gateway, b"before the pause")
    uplink.written_at[b"before the pause"] -= 3 * HOUR
    clock.synchronize()
    uplink.publish(gateway, b"after the pause")
    clock.set(-5 * HOUR)
    uplink.publish(gateway, b"local time")
    gateway.stop()
    clock.boot(0)
    gateway.start()
    uplink.mend(gateway)
    records = uplink.received(3)
    assert [error[1:] for error in uplink.errors(records)] == [(0, None), (0, None), (0, -5)]
    assert not any(is_marked(record) for record in records)
    assert marked_check(gateway) == []


@pytest.mark.parametrize("keys", [{"status.interval": "1s"}, {}])
def test_a_hub_with_a_wrong_clock_gives_its_gateways_the_true_time(stack, tmp_path, keys):
    uplink = Uplink(stack, tmp_path, shows_clock=True)
    uplink.link.mend()
    hub, _ = clocked_gateway(tmp_path, uplink, -3 * HOUR)
    stack.enter_context(hub)
    uplink.publish(hub, b"hub")
    assert not is_marked(uplink.received(1)[0])
    mirror = {"name": "hub", "site": "edge", "bootstrap": hub.bootstrap, "target": "edge"}
    edge = Broker(tmp_path / "edge", {}, table("mirror", mirror | keys))
    (tmp_path / "edge-clock").mkdir()
    edge_clock = WallClock(tmp_path / "edge-clock")
    edge_clock.boot(0)
    edge.environment |= edge_clock.environment
    uplink.publish(stack.enter_context(edge), b"edge")
    assert uplink.errors(uplink.received(1, "edge")) == [(b"edge", 0, None)]


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("source", ["status", "request"])
def test_a_reconnect_after_a_pause_reads_the_centres_clock_first(stack, tmp_path, source, shards):
    keys = {"status.interval": "1h"} if source == "status" else {}
    uplink = Uplink(stack, tmp_path, shows_clock=source == "request", keys=keys)
    (tmp_path / "centre-clock").mkdir()
    centre_clock = WallClock(tmp_path / "centre-clock")
    centre_clock.set(-3 * HOUR, is_synchronized=True)
    uplink.centre.stop()
    uplink.centre.environment |= centre_clock.environment
    uplink.centre.start()
    uplink.link.mend()
    gateway, _ = clocked_gateway(tmp_path, uplink, -3 * HOUR, {"shards": shards})
    stack.enter_context(gateway)
    uplink.publish(gateway, b"before the pause")
    assert not is_marked(uplink.received(1)[0])

    # For a paused gateway, the rest of the world has jumped ahead.
    uplink.link.cut()
    centre_clock.synchronize()
    uplink.publish(gateway, b"after the pause")
    uplink.link.mend()
    record = uplink.received(2)[1]
    assert is_marked(record) or uplink.errors([record])[0][1] == 0


@pytest.mark.parametrize("is_set", [True, False])
def test_a_backlog_waits_a_while_for_the_time_service(stack, tmp_path, is_set):
    uplink = Uplink(stack, tmp_path)
    target = BridgeTarget(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, settings={"shards": 2})
    gateway.tables += target.table
    clock.synchronize()
    stack.enter_context(gateway)
    uplink.publish(gateway, b"confirmed")
    gateway.stop()
    clock.boot(-3 * HOUR)
    gateway.start()
    uplink.publish(gateway, b"slow")
    uplink.mend(gateway)
    target.link.mend()
    assert target.next_reading(uplink) == (0, False)
    assert len(uplink.received(1)) == 1
    if is_set:
        clock.synchronize()
    else:
        time.sleep(60)
    expected = (0, False) if is_set else (-3, True)
    record = uplink.received(2)[1]
    assert (uplink.errors([record])[0][1], is_marked(record)) == expected
    assert target.next_reading(uplink) == expected


def test_a_producers_time_from_an_unset_clock_is_marked(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink, HOUR - time.time())
    stack.enter_context(gateway)
    gateway.cli("topic", "create", "mqtt")
    produce_at(gateway, "mqtt", b"own", clock.now_ms())
    uplink.mend(gateway)
    assert is_marked(uplink.received(1)[0])


def test_the_advice_names_a_denied_status_topic(stack, tmp_path):
    uplink = Uplink(stack, tmp_path, keys={"status.interval": "5m"})
    uplink.centre.cli("acl", "create", "--user=plant", "--deny=all", "--topic=sluice-fleet")
    gateway, _ = clocked_gateway(tmp_path, uplink)
    uplink.link.mend()
    stack.enter_context(gateway)
    uplink.publish(gateway, b"a")
    advice = "write to the centre's topic sluice-fleet"
    wait_until(lambda: advice in gateway.status_text(), "the advice")


def test_the_status_counts_marked_readings_across_restarts(stack, tmp_path):
    uplink = Uplink(stack, tmp_path)
    target = BridgeTarget(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    gateway.tables += target.table
    uplink.link.mend()
    target.link.mend()
    stack.enter_context(gateway)
    uplink.publish(gateway, b"a", b"b")
    detail = "4 readings forwarded with a time that is marked as unverified"
    warning = ("warning", f"on {socket.gethostname()}, the clock is not confirmed: {detail}")
    wait_until(lambda: marked_check(gateway) == [warning], "the count")
    clock.synchronize()
    assert marked_check(gateway) == [("ok", detail)]
    gateway.stop()
    gateway.start()
    assert marked_check(gateway) == [("ok", detail)]


@pytest.mark.parametrize(
    "pattern",
    [pytest.param([-2] * 30 + [-50] + [-3] * 39, marks=pytest.mark.default), [-50, -2, 3] * 300],
    ids=["one", "many"],
)
def test_a_refused_timestamp_costs_only_its_own_record_its_time(stack, tmp_path, pattern):
    uplink = Uplink(stack, tmp_path)
    gateway, clock = clocked_gateway(tmp_path, uplink)
    stack.enter_context(gateway)
    limits = ["-c", f"message.timestamp.before.max.ms={DAY * 1000}"]
    limits += ["-c", f"message.timestamp.after.max.ms={HOUR * 1000}"]
    uplink.centre.cli("topic", "create", "mqtt", *limits)
    gateway.cli("topic", "create", "mqtt")
    now_ms = clock.now_ms()
    times = [now_ms + hours * HOUR * 1000 + index for index, hours in enumerate(pattern)]
    with Connection(gateway.bootstrap) as kafka:
        kafka.produce("mqtt", 0, batch([Record(None, b"21.5", time_ms) for time_ms in times]))
    uplink.mend(gateway)
    for record, hours, time_ms in zip(uplink.received(len(times)), pattern, times, strict=True):
        is_refused = hours in (-50, 3)
        assert is_marked(record) == is_refused
        if is_refused:
            assert now_ms <= record.timestamp <= clock.now_ms()
        else:
            assert record.timestamp == time_ms


class CertifiedCentre(Broker):
    """A centre with a TLS listener, whose certificates are valid from the day of their issue."""

    def __init__(self, directory):
        super().__init__(directory)
        self.files = directory
        self.issuer_clock = WallClock(directory)
        self.secure_address = f"127.0.0.1:{free_port()}"
        keys = {"name": "sites", "protocol": "kafka", "listen": self.secure_address}
        keys |= {"tls.certificate": directory / "centre.pem", "tls.key": directory / "centre.key"}
        self.tables += table("listener", keys | {"authentication": "none"})
        self._issue("ca", -60, 90, "")
        self.renew(-60, 90)

    def renew(self, first_day, days):
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        self._issue("centre", first_day, days, f"-CA ca.pem -CAkey ca.key {extensions}")

    def renew_below_expired_intermediate(self):
        self._issue("middle", -5, 2, "-CA ca.pem -CAkey ca.key")
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        self._issue("centre", -4, 90, f"-CA middle.pem -CAkey middle.key {extensions}")
        with (self.files / "centre.pem").open("a") as chain:
            chain.write((self.files / "middle.pem").read_text())

    def _issue(self, name, first_day, days, flags):
        self.issuer_clock.set(first_day * DAY)
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        command += f" -days {days} -subj /CN={name} -keyout {name}.key -out {name}.pem {flags}"
        environment = os.environ | self.issuer_clock.environment
        subprocess.run(command.split(), cwd=self.files, env=environment, check=True)

    def has(self, value):
        with contextlib.suppress(AssertionError), Connection(self.bootstrap) as kafka:
            return any(record.value == value for record in kafka.read("mqtt"))
        return False


@pytest.mark.parametrize(
    ("is_authenticated", "validity", "refusal"),
    [
        (True, (-1, 90), None),
        # It may have been issued while the gateway had no power.
        (True, (200, 90), None),
        (True, (-1, 5), None),
        (True, (-5, 2), "has expired"),
        (False, (-1, 90), None),
        # The gateway learns that only from the server that shows it.
        (False, (-5, 2), "has expired"),
    ],
)
def test_a_slow_clock_takes_a_renewed_certificate_unless_it_is_known_to_have_expired(
    stack, tmp_path, is_authenticated, validity, refusal
):
    centre = stack.enter_context(CertifiedCentre(tmp_path / "centre"))
    plain = {"name": "hq", "bootstrap": centre.bootstrap}
    secure = plain | {"bootstrap": centre.secure_address, "security.protocol": "SSL"}
    secure["ssl.ca.location"] = centre.files / "ca.pem"
    gateway = Broker(
        tmp_path / "gateway", {}, table("mirror", secure if is_authenticated else plain)
    )
    clock = WallClock(tmp_path)
    clock.boot(-10 * DAY)
    gateway.environment |= clock.environment
    stack.enter_context(gateway)
    publish(gateway.mqtt_port, [("boiler", b"first")])
    wait_until(lambda: centre.has(b"first"), "the first reading")
    gateway.stop()
    centre.stop()
    centre.renew(*validity)
    centre.start()
    clock.boot(-11 * DAY)
    gateway.tables = table("mirror", secure)
    gateway.start()
    publish(gateway.mqtt_port, [("boiler", b"second")])
    if refusal:
        wait_until(lambda: refusal in gateway.log(), "the refusal")
        assert not centre.has(b"second")
    else:
        wait_until(lambda: centre.has(b"second"), "the second reading")


@pytest.mark.parametrize("expired", ["leaf", "intermediate"])
def test_an_expired_chain_gets_no_backlog_after_a_restart(stack, tmp_path, expired):
    centre = CertifiedCentre(tmp_path / "centre")
    if expired == "leaf":
        centre.renew(-5, 2)
    else:
        centre.renew_below_expired_intermediate()
    stack.enter_context(centre)
    keys = {"name": "hq", "bootstrap": centre.secure_address, "security.protocol": "SSL"}
    keys |= {"ssl.ca.location": centre.files / "ca.pem", "status.interval": "5m"}
    gateway = Broker(tmp_path / "gateway", {}, table("mirror", keys))
    clock = WallClock(tmp_path)
    clock.boot(-10 * DAY)
    gateway.environment |= clock.environment
    stack.enter_context(gateway)
    publish(gateway.mqtt_port, [("boiler", b"backlog")])
    wait_until(lambda: "has expired" in gateway.log(), "the refusal", 30)
    gateway.stop()
    gateway.log_file.write_text("")
    gateway.start()
    wait_until(lambda: "has expired" in gateway.log(), "the second refusal")
    assert not centre.has(b"backlog")
