"""Sites that fill the pool, in a cgroup with the limit of the packaged service.

`MIXTURES` sets how many random sites are tried.
"""

import contextlib
import os
import resource

import pytest

from support import Broker, memory_cgroup, pool, wait_until
from support.crowds import anonymous_bytes
from support.desired_state import TOPIC, write_table
from support.forwarding import LimitedBroker, bridge_table
from support.mqtt_client import PUBACK, Client

# `MemoryMax=130M` in systemd/sluice.service.
LIMIT_BYTES = 130 << 20
SITE = {
    "mqtt.topics.max": 50_000,
    "mqtt.rules": ["plant/+/# -> device.{1}"],
    "mqtt.publish.rules": [f"{TOPIC} -> setpoint/{{key}} retain=true"],
}


@pytest.fixture
def cgroup():
    if reason := memory_cgroup.why_not():
        pytest.skip(reason)
    made = memory_cgroup.MemoryCgroup(f"sluice-pool-{os.getpid()}", LIMIT_BYTES)
    made.count_sockets()
    with pool.many_files():
        yield made
    made.remove()


class Site:
    """Each `add_` method adds about a megabyte, and returns whether all of it was accepted."""

    def __init__(self, broker):
        self.broker, self.serial = broker, 0
        self.topics, self.devices, self.programs = [], {}, []
        self.retained_count = 0
        broker.cli("topic", "create", TOPIC, "-c", "cleanup.policy=compact")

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

    def add_traffic(self):
        """Readings to every partition, a stream of large messages, and commands to all devices."""
        pool.produce_to_all(self.broker, self.topics, 5)
        server = Client(self.broker.mqtt_port, "server")
        for number in range(1, 201):
            server.publish("image", os.urandom(100_000), 1, number)
            server.expect(PUBACK, number)
        for number in range(1, 4):
            server.publish("cmd/all", str(number) * 200, 1, number)
            server.expect(PUBACK, number)
        for device in self.devices.values():
            while device.message()[1][:1] != b"3":
                pass
        self.broker.status_text()
        server.close()

    def reconnect(self):
        pool.close_all([*self.devices.values(), *self.programs])
        names = list(self.devices)
        self.devices = pool.connect_devices(self.broker, names, [], clean=False)
        assert len(self.devices) == len(names)
        self.programs = pool.connect_programs(self.broker, max(0, len(self.programs) - 10))


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mixture", range(int(os.environ.get("MIXTURES", "8"))))
def test_a_site_that_was_accepted_is_never_killed(tmp_path, seeded, cgroup, mixture):
    seeded.seed(f"{seeded.random()} {mixture}")
    with contextlib.ExitStack() as stack:
        broker = Broker(tmp_path / "gateway", SITE | {"shards": seeded.choice([1, 1, 2])})
        if seeded.random() < 0.5:
            centre = stack.enter_context(Broker(tmp_path / "centre", {"memory": "1G"}))
            broker.tables += f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\n'
            broker.tables += 'topics = "device.*"\n'
        for number in range(seeded.randrange(3)):
            cloud = stack.enter_context(LimitedBroker())
            broker.tables += bridge_table(cloud.port, name=f"cloud{number}")
        broker.prefix = cgroup.prefix()
        site = Site(stack.enter_context(broker))
        kinds = [getattr(site, name) for name in dir(site) if name.startswith("add_")]
        kinds.remove(site.add_traffic)
        weights = [seeded.random() ** 2 for _ in kinds]
        while seeded.choices(kinds, weights)[0]():
            pass
        # The test's own requests need these.
        pool.close_all(site.programs[-10:])
        print(f"\n{broker.settings['shards']} shards; {pool.finding(broker)}")
        assert pool.free(broker) < 3_000_000
        for end in (broker.kill, broker.stop):
            site.add_traffic()
            print(f"{anonymous_bytes(broker)} anonymous, {cgroup.socket_peak_bytes()} in sockets")
            # Version 1 of cgroups keeps the buffers of sockets outside its limit.
            sockets = (len(site.devices) + len(site.programs)) * 4_000 + cgroup.socket_peak_bytes()
            assert anonymous_bytes(broker) + sockets < LIMIT_BYTES
            end()
            broker.start()
            site.reconnect()
            count = "sluice_mqtt_retained_messages"
            wait_until(lambda c=count: broker.metrics().total(c) == site.retained_count, "the load")
            assert "does not fit" not in pool.finding(broker)
        assert cgroup.oom_kills() == 0


def test_the_documented_number_of_mqtt_connections_fits(tmp_path, cgroup):
    # Connections may use half of the descriptors.
    count = min(10_000, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 2 - 10)
    broker = Broker(tmp_path, {"mqtt.connections.max": 10_000})
    broker.prefix = cgroup.prefix()
    with broker:
        names = [f"device-{number}" for number in range(count - 1)]
        devices = pool.connect_devices(broker, names[::2], ["cmd/all"], clean=False)
        devices |= pool.connect_devices(broker, names[1::2], [])
        assert len(devices) == len(names)
        server = Client(broker.mqtt_port, "server")
        server.publish("cmd/all", "on", 1, 1)
        assert all(devices[name].message()[1] == b"on" for name in names[::2])
        print(pool.finding(broker))
        assert cgroup.oom_kills() == 0
