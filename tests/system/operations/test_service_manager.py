"""The broker under a service manager: notifications, the watchdog and reloads."""

import contextlib
import ctypes
import os
import shutil
import signal
import socket
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support import PATIENCE_SECONDS, Broker, run_sluice, wait_until
from support.kafka import Connection, Record, batch
from support.mqtt_client import Client
from support.sasl_proxy import SaslProxy
from support.service_manager import ServiceManager

pytestmark = pytest.mark.default

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_ALL = 0x40000000


@pytest.fixture
def manager():
    with ServiceManager() as manager:
        yield manager


@contextlib.contextmanager
def managed(broker, manager):
    try:
        broker.start(variables=manager.variables)
        manager.wait_for("READY=1")
        yield broker
    finally:
        broker.__exit__()


def reload(broker, manager):
    """Returns the status line with which the reload ended."""
    before = len(manager.lines) - 1
    broker.process.send_signal(signal.SIGHUP)
    begun = manager.wait_for("RELOADING=1", before)
    ready = manager.wait_for("READY=1", manager.wait_for("MONOTONIC_USEC=", begun))
    return manager.lines[manager.wait_for("STATUS=", ready)]


@contextlib.contextmanager
def suspended_thread(process, name):
    """Stops one thread of the process and lets the others run."""
    tasks = Path(f"/proc/{process.pid}/task").iterdir()
    (thread,) = [int(task.name) for task in tasks if (task / "comm").read_text() == name + "\n"]
    libc = ctypes.CDLL(None, use_errno=True)

    def trace(request):
        assert libc.ptrace(request, thread, None, None) == 0, os.strerror(ctypes.get_errno())

    trace(PTRACE_SEIZE)
    trace(PTRACE_INTERRUPT)
    os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        trace(PTRACE_DETACH)


def assert_unfed_until_serving(manager, stalled):
    """The first feed after the stall belongs to the round that reports its end."""
    serving = manager.wait_for("STATUS=Serving", stalled)
    between = manager.lines[stalled + 1 : serving]
    assert [line for line in between if not line.startswith("STATUS=Stalled")] == ["WATCHDOG=1"]
    manager.wait_for("WATCHDOG=1", serving)


def test_start_and_stop_are_reported(tmp_path, manager):
    with managed(Broker(tmp_path), manager) as broker:
        ready = manager.wait_for("READY=1")
        assert manager.wait_for("EXTEND_TIMEOUT_USEC=") < ready
        assert broker.admin("GET", "/readyz") == (200, "ok\n")
        assert broker.bootstrap in manager.lines[manager.wait_for("STATUS=Serving", ready)]
        manager.wait_for("WATCHDOG=1", manager.wait_for("WATCHDOG=1", ready))
        broker.stop()
        manager.wait_for("STOPPING=1", ready)


@contextlib.contextmanager
def notify_socket(path):
    """A socket that nobody reads unless the test does."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(path)
        listener.settimeout(PATIENCE_SECONDS)
        yield listener


def receive_until_ready(listener):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while b"READY=1" not in listener.recv(4096):
        assert time.monotonic() < deadline, "no READY=1"


def fill_queue(address):
    """Sends messages until the kernel accepts no more from anyone."""
    with contextlib.suppress(BlockingIOError):
        while True:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
                sender.sendto(b"STATUS=Another service", address)


def test_a_socket_in_the_abstract_namespace_is_notified(tmp_path):
    name, broker = f"sluice-test-{uuid.uuid4()}", Broker(tmp_path)
    with notify_socket("\0" + name) as listener, contextlib.ExitStack() as stack:
        stack.push(broker).start(variables={"NOTIFY_SOCKET": "@" + name})
        receive_until_ready(listener)


def test_a_manager_that_does_not_read_blocks_nothing_and_gets_readiness_later(tmp_path):
    broker = Broker(tmp_path)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        path = f"{directory}/notify"
        listener = stack.enter_context(notify_socket(path))
        fill_queue(path)
        stack.push(broker).start(variables={"NOTIFY_SOCKET": path, "WATCHDOG_USEC": "400000"})
        wait_until(lambda: broker.admin("GET", "/readyz")[0] == 200, "readiness")
        receive_until_ready(listener)
        fill_queue(path)
        broker.stop()
    assert broker.log().count("cannot notify the service manager") == 1


def test_the_watchdog_is_not_fed_while_one_shard_is_stuck(tmp_path, manager):
    with managed(Broker(tmp_path, {"shards": 2}), manager) as broker:
        with suspended_thread(broker.process, "shard-1"):
            stalled = manager.wait_for("STATUS=Stalled: timeout waiting for shard 1")
        assert_unfed_until_serving(manager, stalled)


def test_the_watchdog_is_not_fed_while_a_commit_hangs(tmp_path, manager, fault_disk):
    disk = fault_disk()
    # With io_uring a write to FUSE blocks the shard's thread; with epoll only the commit hangs.
    manager.variables["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
    with managed(Broker(tmp_path / "broker", {"data.dir": str(disk.mount / "d")}), manager) as b:
        b.cli("topic", "create", "readings")
        connection = Connection(b.bootstrap)
        before = len(manager.lines)
        disk.tell("hold write once ring-0000")
        with ThreadPoolExecutor() as pool:
            try:
                sent = pool.submit(
                    connection.produce, "readings", 0, batch([Record(None, b"1", 0)])
                )
                stalled = manager.wait_for("STATUS=Stalled: shard 0 is waiting for the", before)
                assert b.admin("GET", "/healthz")[0] == 200
            finally:
                disk.tell("release")
        assert sent.result() == 0
        assert_unfed_until_serving(manager, stalled)


def test_sighup_stops_a_broker_that_has_no_service_manager(tmp_path):
    with Broker(tmp_path) as broker:
        assert broker.send_signal(signal.SIGHUP) == 0


def test_a_reload_changes_the_log_level_and_survives_a_bad_file(tmp_path, manager):
    with managed(Broker(tmp_path, {"log.level": "warn"}), manager) as broker:
        assert "failed" not in reload(broker, manager)
        assert "reloaded" not in broker.log()

        broker.settings |= {"log.level": "info", "num.partitions": 7}
        broker.write_config()
        assert "failed" not in reload(broker, manager)
        assert broker.log().count("reloaded") == 1
        warning = next(line for line in broker.log().splitlines() if "need a restart" in line)
        assert 'keys="num.partitions"' in warning

        broker.config_file.write_text("log.levle = 'error'\n")
        assert "reload failed: unknown key `log.levle`" in reload(broker, manager)
        broker.stop()
        assert "stopped" in broker.log(), "the level is still info"


def test_a_reload_takes_new_mqtt_passwords_and_keeps_them_if_the_file_is_bad(tmp_path, manager):
    file = tmp_path / "passwords"

    def set_password(password):
        run_sluice("mqtt", "password", file, "boiler", "--iterations", 1, stdin=password)

    def accepts(password):
        client = Client(broker.mqtt_port, "boiler", user="boiler", password=password)
        client.close()
        return client.code == 0

    set_password("first")
    with managed(Broker(tmp_path, {"mqtt.password.file": str(file)}), manager) as broker:
        set_password("second")
        assert "failed" not in reload(broker, manager)
        # No client has connected yet, so only the reload can have read the second password.
        file.write_text("not an entry\n")
        assert f"mqtt.password.file: {file}: line 1" in reload(broker, manager)
        assert accepts("second")
        assert not accepts("first")


def test_a_reload_gives_a_mirror_a_new_certificate_and_password(tmp_path, manager):
    authority, password = tmp_path / "authority.pem", tmp_path / "password"
    password.touch(0o600)
    password.write_text("expired")
    with (
        SaslProxy(tmp_path / "proxy", "current") as proxy,
        Broker(tmp_path / "centre", {"kafka.advertise": proxy.address}) as centre,
    ):
        proxy.broker_port = centre.kafka_port
        shutil.copy(proxy.directory / "other.pem", authority)
        gateway = Broker(tmp_path / "gateway", tables=proxy.mirror_table(authority, password))

        def mirror():
            return next(iter(gateway.admin_json("/mirrors")["mirrors"]), {})

        with managed(gateway, manager):
            gateway.cli("produce", "readings", stdin="21.5\n")
            wait_until(lambda: "TLS" in str(mirror().get("link_fault")), "a TLS error")

            shutil.copy(proxy.directory / "authority.pem", authority)
            assert "failed" not in reload(gateway, manager)
            authority.write_text("truncated")
            assert f"ssl.ca.location {authority}: the file has no PEM" in reload(gateway, manager)
            wait_until(lambda: "SASL" in str(mirror()["link_fault"]), "a login over TLS")

            shutil.copy(proxy.directory / "authority.pem", authority)
            password.write_text("current")
            assert "failed" not in reload(gateway, manager)
            wait_until(lambda: mirror()["records"] == 1, "the record at the remote cluster")


def test_a_reload_gives_a_bridge_a_new_password(tmp_path, manager):
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("expired")
    with socket.create_server(("127.0.0.1", 0)) as remote:
        remote.settimeout(PATIENCE_SECONDS)

        def next_connect_packet():
            connection, _ = remote.accept()
            with connection:
                return connection.recv(1024)

        table = (
            f'[[mqtt.bridge]]\nname = "plant"\nfilters = "#"\nusername = "gateway"\n'
            f'address = "mqtt://127.0.0.1:{remote.getsockname()[1]}"\n'
            f'password.file = "{password}"\n'
        )
        with managed(Broker(tmp_path, tables=table), manager) as broker:
            assert next_connect_packet().endswith(b"expired")
            password.write_text("current")
            assert "failed" not in reload(broker, manager)
            wait_until(lambda: next_connect_packet().endswith(b"current"), "the new password")
