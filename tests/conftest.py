"""Options and fixtures of all process tests."""

import contextlib
import os
import random
import re
import signal

import pytest

from support import installed, network
from support.broker import Broker
from support.cluster import Cluster
from support.flag_broker import broker_with_flags
from support import fault_disk as faulty
from support.mirror import Mirrored
from support.loop_disk import LoopDisk, why_not
from support.mosquitto import Mosquitto, table
from support.wall_clock import WallClock

CLOCKS = ("synchronised", "unsynchronised")

installed.install_on_first_use()

# `nohup` and a shell's `&` ignore these signals, and a broker would inherit that. It does not inherit a
# handler.
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
    if signal.getsignal(number) == signal.SIG_IGN:
        signal.signal(number, lambda *_: None)


@pytest.fixture(autouse=True)
def without_inherited_settings(monkeypatch):
    """The binary would take the caller's SLUICE_* variables as settings, or warn of them."""
    for name in [name for name in os.environ if name.startswith("SLUICE_")]:
        monkeypatch.delenv(name)


def pytest_generate_tests(metafunc):
    """The long suite runs the cases of the mirror and of the bridge with both kinds of clock."""
    path = metafunc.definition.path
    has_uplink = path.parent.name == "mirror" or re.search("mirror|bridge|forward", path.name)
    if os.environ.get("TEST_SUITE") == "long" and (has_uplink or "bridged" in metafunc.fixturenames):
        metafunc.parametrize("kernel_clock", CLOCKS, indirect=True)


@pytest.fixture(autouse=True)
def kernel_clock(request, monkeypatch, tmp_path_factory):
    """The clock of the brokers whose test does not set one; by default that of the machine."""
    if kind := getattr(request, "param", os.environ.get("TEST_CLOCK")):
        assert kind in CLOCKS, f"TEST_CLOCK must be one of {CLOCKS}"
        clock = WallClock(tmp_path_factory.mktemp("clock"))
        clock.set(0, is_synchronized=kind == "synchronised")
        monkeypatch.setattr(Broker, "clock_environment", clock.environment)


@pytest.fixture
def seeded(request):
    """The randomness of one test; its seed is in the report of a failure."""
    chosen = request.config.getoption("--seed") or os.environ.get("TEST_SEED")
    seed = int(chosen or random.SystemRandom().randrange(1 << 32))
    print(f"TEST_SEED={seed}")
    return random.Random(seed)


def pytest_addoption(parser):
    parser.addoption("--seed", help="seed of the random moments, printed by each failing test")
    parser.addoption("--cycles", type=int, help="cycles of kill, cut or outage, not the test's own number")
    parser.addoption("--kills", type=int, help="kills of the mirroring gateway instead of 100")
    parser.addoption("--frames", type=int, help="mutated frames of each key and version, not 300")


@pytest.fixture
def start_broker(tmp_path):
    """Makes brokers and kills those that are left when the test ends."""
    made = []

    def prepare(data=None, flags=()):
        broker = broker_with_flags(data or tmp_path / "data", tmp_path / f"broker-{len(made)}.log", flags)
        made.append(broker)
        return broker

    def make(data=None, flags=(), environment=None):
        broker = prepare(data, flags)
        broker.environment.update(environment or {})
        broker.start()
        return broker

    def end():
        for broker in made:
            if broker.process is not None and broker.is_running():
                broker.kill()

    # Disks end the brokers before they are unmounted.
    make.end = end
    make.without_start = prepare
    yield make
    end()
    for broker in made:
        print(broker.log()[-8000:])
        broker.assert_no_panic()


@pytest.fixture
def loop_disk(tmp_path, start_broker):
    """Makes small disks and unmounts them after the brokers that the test started are gone."""
    made = []

    def make(megabytes, has_journal=True, directory=tmp_path):
        reason = why_not()
        if reason:
            pytest.skip(reason)
        disk = LoopDisk(directory, megabytes, has_journal)
        made.append(disk)
        return disk

    yield make
    start_broker.end()
    for disk in made:
        disk.remove()


@pytest.fixture
def fault_disk(tmp_path, start_broker):
    """Mounts a disk that fails when told to, and unmounts it after the brokers are gone."""
    made = []

    def make():
        reason = faulty.why_not()
        if reason:
            pytest.skip(reason)
        disk = faulty.FaultDisk(tmp_path)
        made.append(disk)
        return disk

    yield make
    for disk in made:
        # A killed broker does not go before its writes.
        disk.tell("release")
    start_broker.end()
    for disk in made:
        disk.detach()


@pytest.fixture
def mirrored(tmp_path):
    """Makes gateways with their centre and the link between them; all end with the test."""
    made = []

    def make(kind, **options):
        made.append(Mirrored(tmp_path, kind, **options))
        made[-1].start()
        return made[-1]

    yield make
    for one in made:
        one.end()
        print(one.gateway.log()[-8000:])
    for one in made:
        one.gateway.assert_no_panic()


@pytest.fixture
def make_mosquitto(tmp_path):
    """Makes and starts a Mosquitto; all end with the test."""
    made = []

    def make(*settings, **options):
        one = Mosquitto(tmp_path / f"mosquitto-{len(made)}", *settings, **options)
        made.append(one)
        one.start()
        return one

    yield make
    for one in made:
        one.stop()


@pytest.fixture
def bridged(tmp_path, start_broker):
    """bridged(address, *lines, rules=, flags=): a gateway with one bridge."""
    def make(address, *lines, rules="", flags=(), **options):
        config = tmp_path / "sluice.toml"
        config.write_text(table(address, *lines, rules=rules))
        return start_broker(flags=["--config", str(config), *flags], **options)
    return make


@pytest.fixture
def make_cluster(tmp_path):
    """Takes the arguments of `Cluster` after its directory. All nodes end with the test."""
    made = []

    def make(*arguments, start=True, kind=Cluster, **options):
        for option, obstacle in (("namespaces", network.why_not), ("disks", why_not)):
            if options.get(option) and (reason := obstacle()):
                pytest.skip(reason)
        cluster = kind(tmp_path / f"cluster-{len(made)}", *arguments, **options)
        made.append(cluster)
        stack.callback(cluster.close)
        if start:
            cluster.start()
        return cluster

    with contextlib.ExitStack() as stack:
        yield make


@pytest.fixture
def on_faulty_disk(tmp_path):
    """Gives a broker a disk that `stalled` can stop."""
    if reason := faulty.why_not():
        pytest.skip(reason)
    with contextlib.ExitStack() as stack:

        def move(broker):
            broker.disk = faulty.FaultDisk(broker.config_file.parent)
            stack.callback(broker.disk.detach)
            broker.settings["data.dir"] = str(broker.disk.mount / "data")
            # On FUSE, io_uring itself would wait for a stuck write.
            broker.environment["MONOIO_FORCE_LEGACY_DRIVER"] = "1"
            return broker

        yield move
