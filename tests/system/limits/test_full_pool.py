"""Sites that fill the pool, in a cgroup with the limit of the packaged service.

`MIXTURES` sets how many random sites are tried.
"""

import contextlib
import os
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, bursts, cluster_mqtt, memory_cgroup, pool, wait_until
from support.cluster import Cluster
from support.desired_state import TOPIC, write_table
from support.forwarding import LimitedBroker, bridge_table
from support.kafka import LATEST, Connection, Record, batch
from support.mirror_tables import completed
from support.mqtt_client import PUBACK, Client, Closed, packet
from support.secure import SecureMqtt
from support.secure import Site as SecureSite

# `MemoryMax=130M` in systemd/sluice.service.
LIMIT_BYTES = 130 << 20
PROGRAM_COUNT = 8
# A full pool leaves no memory for receive queues beyond their 8 kB each.
BACKLOG_DEVICES_MAX = 1_000
SITE = {
    "max.connections": 20_000,
    "mqtt.topics.max": 50_000,
    "mqtt.rules": ["plant/+/# -> device.{1}"],
    "mqtt.publish.rules": [f"{TOPIC} -> setpoint/{{key}} retain=true"],
}


@contextlib.contextmanager
def limited(name):
    if reason := memory_cgroup.why_not():
        pytest.skip(reason)
    made = memory_cgroup.MemoryCgroup(f"sluice-{name}-{os.getpid()}", LIMIT_BYTES)
    made.count_sockets()
    try:
        with pool.many_files():
            yield made
    finally:
        made.remove()


@pytest.fixture
def cgroup():
    with limited("pool") as made:
        yield made


class Site:
    """Each `add_` method adds about a megabyte, and returns whether all of it was accepted."""

    def __init__(self, broker):
        self.broker, self.serial = broker, 0
        self.topics, self.devices, self.programs = [], {}, []
        self.retained_count = 0
        broker.cli("topic", "create", TOPIC, "-c", "cleanup.policy=compact")
        broker.cli("topic", "create", "images")

    def names(self, count, pattern):
        self.serial += count
        return [pattern.format(number) for number in range(self.serial - count, self.serial)]

    def add_topics(self):
        created = pool.create_topics(self.broker, self.names(20, "device.{}"), 5)
        pool.produce_to_all(self.broker, created, 5)
        self.topics += created
        return len(created) == 20

    def add_devices(self):
        added = pool.connect_devices(self.broker, self.names(100, "d{}"), ["cmd/all"], clean=False)
        self.devices |= added
        return len(added) == 100

    def add_sessions(self):
        added = pool.connect_devices(self.broker, self.names(300, "s{}"), clean=False)
        pool.close_all(added.values())
        return len(added) == 300

    def add_programs(self):
        added = pool.connect_programs(self.broker, 100)
        self.programs += added
        return len(added) == 100

    def add_retained(self):
        count = pool.retain(self.broker, self.names(2_000, "state/{}/".ljust(400, "x")))
        self.retained_count += count
        return count == 2_000

    def add_desired(self):
        write_table(self.broker, dict.fromkeys(self.names(2_000, "limit/{}"), b'{"value":1}'), 500)
        pool.close_all(pool.connect_devices(self.broker, ["panel"], ["setpoint/none"]).values())
        return not self.broker.metrics().total("sluice_limit_reached_total", limit="mqtt_desired")

    @contextlib.contextmanager
    def until_kafka_is_refused(self):
        """Ends its block at a Kafka connection that the broker has closed for a counted limit."""
        try:
            yield
        except AssertionError as error:
            if "the connection was closed" not in str(error):
                raise
            metrics = self.broker.metrics()
            assert metrics.total("sluice_limit_reached_total", limit="max_connections")

    def wait_for_connections(self):
        """Sessions grow while they have unacknowledged messages. Kafka's clients would retry."""

        def are_accepted():
            programs = pool.connect_programs(self.broker, PROGRAM_COUNT + 1)
            pool.close_all(programs)
            if len(programs) <= PROGRAM_COUNT and self.programs:
                # The reserve of the devices takes what is freed first.
                pool.close_all([self.programs.pop()])
            return len(programs) > PROGRAM_COUNT

        wait_until(are_accepted, "memory for the test's own connections")

    def connect_server(self):
        """A full pool refuses newcomers, so devices leave until it fits."""

        def connect():
            accepted = pool.connect_devices(self.broker, ["server"], [])
            if not accepted and self.devices:
                self.devices.popitem()[1].close()
            return accepted

        return wait_until(connect, "memory for the server's connection")["server"]

    def store_readings(self):
        pool.produce_to_all(self.broker, self.topics, 5)
        for name, device in self.devices.items():
            device.publish(f"reading/{name}", "x" * 200, 1, 1)
        for device in self.devices.values():
            # After a crash, the last commands come again.
            while (received := device.receive())[0] != PUBACK:
                device.send(packet(PUBACK << 4, received[2][2 + len("cmd/all") :][:2]))

    def store_backlogs(self):
        bursts.send_readings(list(self.devices.values())[:BACKLOG_DEVICES_MAX], 20, 4_000)

    def store_long_messages(self):
        bursts.send_readings(list(self.devices.values())[:BACKLOG_DEVICES_MAX], 1, 100_000)

    def store_images(self):
        """Over MQTT, and from Kafka programs that also read them back."""
        server = self.connect_server()
        for number in range(1, 201):
            server.publish("image", os.urandom(100_000), 1, number)
            server.expect(PUBACK, number)
        server.close()

        def copy(_):
            with Connection(self.broker.bootstrap, 120) as program:
                records = batch([Record(None, os.urandom(900_000), int(time.time() * 1000))])
                for offset in [program.produce("images", 0, records) for _ in range(8)]:
                    assert program.fetch("images", 0, offset)

        with ThreadPoolExecutor(PROGRAM_COUNT) as threads:
            list(threads.map(copy, range(PROGRAM_COUNT)))

    def send_commands(self):
        """More than a send window of them, before any device reads."""
        server = self.connect_server()
        commands = [os.urandom(200) for _ in range(25)]
        for number, command in enumerate(commands, 1):
            server.publish("cmd/all", command, 1, number)
            server.expect(PUBACK, number)
        server.close()
        self.broker.status_text()
        for device in self.devices.values():
            while device.message()[1] != commands[-1]:
                pass

    def survive_outage(self):
        """All clients lose their connections at once, and return at once."""
        pool.close_all([*self.devices.values(), *self.programs])
        count = "sluice_mqtt_connections"
        wait_until(lambda: self.broker.metrics().total(count) == 0, "the clients' ends")
        names = list(self.devices)
        self.devices = pool.connect_devices(self.broker, names, ["cmd/all"], 2_000, clean=False)
        assert len(self.devices) == len(names)
        self.programs = pool.connect_programs(self.broker, len(self.programs))
        self.make_way()

    def make_way(self):
        """Closes some connections, whose memory the test's own requests need."""
        pool.close_all(self.programs[-20:])
        del self.programs[-20:]
        pool.close_all([self.devices.pop(name) for name in list(self.devices)[-3:]])

    def wait_until_loaded(self):
        count = "sluice_mqtt_retained_messages"
        wait_until(lambda: self.broker.metrics().total(count) == self.retained_count, "the load")
        assert "does not fit" not in pool.finding(self.broker)


@contextlib.contextmanager
def within_limit(cgroup, title):
    """Version 1 of cgroups keeps the buffers of sockets outside its limit, so this samples them."""
    done, samples = threading.Event(), [cgroup.held_bytes()]

    def sample():
        while not done.wait(0.01):
            samples.append(cgroup.held_bytes())

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield
    finally:
        done.set()
        sampler.join()
        print(f"{title}: {samples[0] / 1e6:.1f} MB before, at most {max(samples) / 1e6:.1f} MB")
    assert max(samples) < LIMIT_BYTES
    assert cgroup.oom_kills() == 0


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mixture", range(int(os.environ.get("MIXTURES", "8"))))
def test_a_site_that_was_accepted_is_never_killed(tmp_path, seeded, cgroup, mixture):
    seeded.seed(f"{seeded.random()} {mixture}")
    with contextlib.ExitStack() as stack:
        broker = Broker(tmp_path / "gateway", SITE | {"shards": seeded.choice([1, 1, 2])})
        if seeded.random() < 0.5:
            centre = stack.enter_context(Broker(tmp_path / "centre", {"memory": "1G"}))
            broker.tables += completed(
                f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\n'
            )
            broker.tables += 'topics = "device.*"\n'
        for number in range(seeded.randrange(3)):
            cloud = stack.enter_context(LimitedBroker())
            broker.tables += bridge_table(cloud.port, name=f"cloud{number}")
        broker.prefix = cgroup.prefix()
        site = Site(stack.enter_context(broker))
        kinds = [getattr(site, name) for name in dir(site) if name.startswith("add_")]
        weights = [seeded.random() ** 2 for _ in kinds]
        # Devices vary most under traffic, so the first site has little else.
        weights[kinds.index(site.add_devices)] += 100 * (mixture == 0)
        # A full pool also refuses the connection that was to add something.
        with contextlib.suppress(Closed), site.until_kafka_is_refused():
            while kinds:
                [chosen] = seeded.choices(range(len(kinds)), weights)
                # Some kinds are refused before the pool is full.
                if not kinds[chosen]():
                    del kinds[chosen], weights[chosen]
        site.make_way()
        print(f"\n{broker.settings['shards']} shards; {pool.finding(broker)}")
        assert pool.free(broker) < 3_000_000
        traffic = [site.store_readings, site.store_images, site.send_commands, site.survive_outage]
        traffic += [site.store_backlogs, site.store_long_messages]
        for end in (broker.kill, broker.stop):
            for step in seeded.sample(traffic, len(traffic)):
                site.wait_for_connections()
                with within_limit(cgroup, step.__name__):
                    step()
            end()
            with within_limit(cgroup, "start"):
                broker.start()
                site.survive_outage()
                site.wait_until_loaded()


def test_the_documented_number_of_mqtt_connections_fits(tmp_path, cgroup):
    # Connections may use half of the descriptors.
    count = min(10_000, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2 - 10)
    broker = Broker(tmp_path, {"mqtt.connections.max": 10_000})
    broker.prefix = cgroup.prefix()
    with broker:
        names = [f"device-{number}" for number in range(count - 1)]
        subscribers, publishers = names[:4_000], names[4_000:]
        devices = pool.connect_devices(broker, subscribers, ["cmd/all"], clean=False)
        devices |= pool.connect_devices(broker, publishers, [])
        assert len(devices) == len(names)
        print(pool.finding(broker))
        with within_limit(cgroup, "a command"):
            server = Client(broker.mqtt_port, "server")
            server.publish("cmd/all", "on", 1, 1)
            assert all(devices[name].message()[1] == b"on" for name in subscribers)


def device_names(count):
    return [f"device-{number}" for number in range(count)]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize(
    ("device_count", "count", "size"),
    [(2_000, 100, 1_000), (1_000, 20, 8_000), (5_000, 1, 12_000), (1_000, 1, 200_000)],
)
def test_all_devices_send_at_once(tmp_path, cgroup, shards, device_count, count, size):
    broker = Broker(tmp_path, {"shards": shards})
    broker.prefix = cgroup.prefix()
    with broker:
        devices = list(pool.connect_devices(broker, device_names(device_count), []).values())
        assert len(devices) == device_count
        with within_limit(cgroup, "backlogs"):
            bursts.send_readings(devices, count, size, broker)
        pool.close_all(devices)


@pytest.mark.timeout(1800)
def test_long_backlogs_arrive_in_the_segments_of_ethernet(tmp_path, cgroup):
    """Unlike the segments of loopback, these fill each queue, and lasting senders borrow more."""
    broker = Broker(tmp_path, {"shards": 1})
    broker.prefix = cgroup.prefix()
    with broker:
        devices = [
            Client(broker.mqtt_port, name, segment_bytes=1_460, keep_alive=0)
            for name in device_names(2_000)
        ]
        with within_limit(cgroup, "backlogs"):
            bursts.send_readings(devices, 100, 4_000)
        pool.close_all(devices)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("shards", [1, 2])
def test_tls_devices_send_their_backlogs_at_once(tmp_path, cgroup, shards):
    broker = SecureSite(tmp_path, {"shards": shards})
    broker.prefix = cgroup.prefix()
    with broker:
        devices = [
            SecureMqtt(broker, "root", name, certified=True, keep_alive=0)
            for name in device_names(1_000)
        ]
        with within_limit(cgroup, "backlogs"):
            bursts.send_readings(devices, 40, 2_000, broker)
        pool.close_all(devices)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("producer_count", "count", "size"), [(2_000, 5, 16_000), (60, 8, 900_000), (80, 8, 900_000)]
)
def test_all_kafka_producers_send_at_once(tmp_path, cgroup, producer_count, count, size):
    broker = Broker(tmp_path)
    broker.prefix = cgroup.prefix()
    with broker:
        broker.cli("topic", "create", "readings")
        programs = pool.connect_programs(broker, producer_count)
        assert len(programs) == producer_count
        with within_limit(cgroup, "backlogs"):
            bursts.send_at_once(programs, bursts.produce_requests("readings", count, size), broker)
            for program in programs:
                bursts.read_responses(program, count)
        with Connection(broker.bootstrap) as reader:
            assert reader.offset("readings", 0, LATEST) == count * len(programs)
        pool.close_all(programs)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("count", "size"), [(40, 2_000), (1, 100_000)])
def test_the_devices_of_a_cluster_send_at_once(tmp_path, count, size):
    """A third is at the MQTT home, and the others are relayed to it."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path)
        cgroups = [stack.enter_context(limited(f"node{node.index}")) for node in cluster.nodes]
        for node, cgroup in zip(cluster.nodes, cgroups, strict=True):
            node.prefix = cgroup.prefix()
        stack.enter_context(cluster)
        cluster_mqtt.publish(cluster.nodes[0], "backlog", "first")
        devices = [
            cluster_mqtt.connect(cluster.nodes[number % 3], name, keep_alive=0)
            for number, name in enumerate(device_names(1_200))
        ]
        for node, cgroup in zip(cluster.nodes, cgroups, strict=True):
            stack.enter_context(within_limit(cgroup, str(node)))
        bursts.send_readings(devices, count, size)
        pool.close_all(devices)
