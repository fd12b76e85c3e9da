"""What Debezium and Kafka Streams write at a gateway can be used at the centre, with the mirror's
default settings."""

import collections
import contextlib

import pytest
from change_capture import PASSWORD, Debezium, Postgres, StreamsJoin
from exactly_once import Streams

from support import Broker, wait_until
from support.mirror_tables import completed
from support.transactions import values

DEVICES = 100
TABLES = f"""
create table devices (device int primary key, name text);
create table readings (id serial primary key, device int not null, celsius real);
insert into devices select n, 'sensor-' || n from generate_series(1, {DEVICES}) n;
"""
READINGS = (
    f"insert into readings (device, celsius) select n, 21 from generate_series(1, {DEVICES}) n"
)
PRIVATE_TOPICS = {
    "connect-config": "Kafka Connect configs",
    "connect-offset": "Kafka Connect offsets",
    "connect-status": "Kafka Connect status",
    "count-counts-changelog": "Kafka Streams changelog",
    "count-counts-repartition": "Kafka Streams repartition",
}


def topics(broker):
    return set(broker.cli("topic", "list").stdout.split())


def wait_for_records(broker, topic, partitions, count, program):
    """The committed values of a topic, once there are `count` of them."""

    def arrived():
        program.check()
        if topic not in topics(broker):
            return None
        lists = (values(broker.bootstrap, topic, one, committed=True) for one in range(partitions))
        found = [value for partition in lists for value in partition]
        return found if len(found) >= count else None

    return wait_until(arrived, f"{count} records of {topic}", 300)


@pytest.mark.timeout(1800)
def test_captured_tables_join_at_the_centre_and_private_topics_stay(tmp_path):
    with contextlib.ExitStack() as stack:

        def started(program):
            stack.callback(program.close)
            program.start()
            return program

        centre = stack.enter_context(Broker(tmp_path / "centre"))
        mirror = completed(
            f'[[mirror]]\nname = "hq"\nsite = "plant-1"\nbootstrap = "{centre.bootstrap}"\n'
        )
        gateway = stack.enter_context(Broker(tmp_path / "gateway", tables=mirror))
        database = stack.enter_context(contextlib.closing(Postgres()))
        database.wait_until_ready()
        database.execute(TABLES)

        # The devices come from Debezium's snapshot, and the readings from the database's log.
        with contextlib.closing(Debezium(tmp_path / "cdc", gateway.bootstrap, database)) as capture:
            capture.start()
            assert (
                len(wait_for_records(centre, "plant.public.devices", 4, DEVICES, capture))
                == DEVICES
            )
            for _ in range(3):
                database.execute(READINGS)
            readings = wait_for_records(centre, "plant.public.readings", 4, 3 * DEVICES, capture)
        assert len(readings) == len(set(readings)) == 3 * DEVICES
        configs = values(gateway.bootstrap, "connect-config", 0, committed=True)
        assert any(PASSWORD in config for config in configs)

        gateway.cli("topic", "create", "readings", "counts", "--partitions=3")
        counter = started(Streams(tmp_path / "count", gateway.bootstrap))
        for count in range(1, DEVICES + 1):
            counter.feed("boiler", count)
        counts = wait_for_records(centre, "counts", 3, DEVICES, counter)
        assert counts == [f"boiler {count}" for count in range(1, DEVICES + 1)]

        arrived = topics(centre)
        centre.cli("topic", "create", "joined", "--partitions=1")
        join = started(StreamsJoin(tmp_path / "join", centre.bootstrap))
        results = wait_for_records(centre, "joined", 1, 3 * DEVICES, join)
        assert collections.Counter(results) == {"matched": 3 * DEVICES}

        assert not arrived & set(PRIVATE_TOPICS)
        [status] = gateway.admin_json("/mirrors")["mirrors"]
        assert {row["topic"]: row["reason"] for row in status["left_out"]} == PRIVATE_TOPICS
        assert gateway.admin_json("/losses")["losses"] == []
        gateway.cli("mirror", "verify", "hq")
