"""Real programs count sensor readings while they are killed and the gateways lose power in turn."""

import collections
import contextlib
import signal
import time

import pytest
from exactly_once import Connect, Flink, Streams

from support import Broker, wait_until
from support.transactions import Client, mirror_table, values

PARTITIONS = 3
SENSORS = [f"sensor-{number}" for number in range(6)]


def counts_in(bootstrap, *, committed):
    """The counts of each sensor, in the order of the log."""
    found = collections.defaultdict(list)
    for partition in range(PARTITIONS):
        for line in values(bootstrap, "counts", partition, committed=committed):
            sensor, count = line.split()
            found[sensor].append(int(count))
    return dict(found)


class Run:
    """Feeds a program for as long as the test waits for it."""

    def __init__(self, program, client, bootstrap):
        self.program, self.client, self.bootstrap = program, client, bootstrap
        self.fed = 0

    def feed_until(self, condition, what):
        def step():
            self.program.check()
            self.fed += 1
            for sensor in SENSORS:
                self.program.feed(sensor, self.fed)
            time.sleep(0.1)
            return condition()

        wait_until(step, what, 300)

    def has_counted(self, count):
        self.program.check()
        counts = counts_in(self.bootstrap, committed=True)
        return all(counts.get(sensor, [0])[-1] >= count for sensor in SENSORS)

    def is_in_transaction(self):
        return any(self.client.has_open_transaction("counts", one) for one in range(PARTITIONS))

    def wait_for_progress(self):
        goal = self.fed + 1
        self.feed_until(lambda: self.has_counted(goal), f"the count {goal}")
        self.feed_until(self.is_in_transaction, "an open transaction")

    def kill_inside_a_transaction(self):
        def is_frozen_inside():
            self.program.send_signal(signal.SIGSTOP)
            # A commit that is under way completes meanwhile.
            time.sleep(0.5)
            is_inside = self.is_in_transaction()
            self.program.send_signal(signal.SIGKILL if is_inside else signal.SIGCONT)
            return is_inside

        self.feed_until(is_frozen_inside, "the program to stop inside a transaction")
        self.program.start()

    def has_aborted_records(self):
        """Whether some count was written twice. Flink may commit all that a kill left open."""
        written = counts_in(self.bootstrap, committed=False).values()
        return any(len(counts) > len(set(counts)) for counts in written)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("deployment", ["kafka", "single", "cluster"])
@pytest.mark.parametrize("kind", [Streams, Connect, Flink])
def test_every_reading_is_counted_once(make_site, tmp_path, kind, deployment):
    # Apache Kafka does not flush, so it keeps its power. It has no mirror.
    is_sluice = deployment != "kafka"
    site = make_site(deployment, disks=is_sluice)
    with contextlib.ExitStack() as stack:
        centre = stack.enter_context(Broker(tmp_path / "centre"))
        centre.cli("topic", "create", "counts", "--partitions", PARTITIONS)
        for node in site.nodes:
            node.tables = mirror_table(centre, "counts")
        site.start()
        for topic in ("readings", "counts"):
            site.create_topic(topic, PARTITIONS)
        program = kind(tmp_path / "program", site.bootstrap)
        stack.callback(program.close)
        run = Run(program, stack.enter_context(Client(site.bootstrap)), site.bootstrap)
        program.start()
        run.wait_for_progress()
        for node in site.nodes if is_sluice else []:
            site.cut_power(node)
            if site.live():
                run.wait_for_progress()
            site.heal()
            run.wait_for_progress()
        while True:
            run.kill_inside_a_transaction()
            run.wait_for_progress()
            if run.has_aborted_records():
                break

        wait_until(lambda: run.has_counted(run.fed), "the last count")
        expected = {sensor: list(range(1, run.fed + 1)) for sensor in SENSORS}
        assert counts_in(site.bootstrap, committed=True) == expected
        if is_sluice:

            def complete_counts():
                counts = counts_in(centre.bootstrap, committed=False)
                return all(run.fed in counts.get(one, []) for one in SENSORS) and counts

            assert wait_until(complete_counts, "the last count at the centre") == expected
        print(f"{run.fed * len(SENSORS)} readings")
