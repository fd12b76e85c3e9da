"""Topics that can be joined by partition at the gateway can be joined at the centre."""

import contextlib
import json

import pytest

from support import Broker, wait_until
from support.kafka import Connection, Record, batch
from support.old_releases import RELEASE_0_3_0, old_binary

TOPICS = ("devices", "readings")


def gateway_of(directory, centre, site="plant-1", target="{site}.{topic}"):
    keys = f'site = "{site}"\ntarget = "{target}"\nbootstrap = "{centre.bootstrap}"\n'
    return Broker(directory / site, tables=f'[[mirror]]\nname = "hq"\nlinger.ms = 0\n{keys}')


def fill(gateway, count):
    """Writes each partition's number into it."""
    with Connection(gateway.bootstrap) as kafka:
        for topic in TOPICS:
            for partition in range(count):
                record = Record(None, b"%d" % partition, -1)
                kafka.produce(topic, partition, batch([record]))


def places(centre, topic, target_count, records):
    """The pairs of source and target partition, once so many records have arrived."""

    def arrived():
        with contextlib.suppress(AssertionError), Connection(centre.bootstrap) as kafka:
            found = [
                (int(record.value), target)
                for target in range(target_count)
                for record in kafka.read(topic, target)
            ]
            return set(found) if len(found) >= records else None

    return wait_until(arrived, f"the records of {topic}")


def join_warning(gateway):
    result = gateway.cli("doctor", "-c", gateway.config_file, "--output", "json", check=False)
    checks = json.loads(result.stdout)["checks"]
    return next((check for check in checks if check["name"] == "joins hq"), None)


@pytest.mark.default
def test_a_partition_keeps_its_number_also_in_a_topic_that_grew_before_its_first_record(tmp_path):
    with Broker(tmp_path / "centre") as centre, gateway_of(tmp_path, centre) as gateway:
        gateway.cli("topic", "create", "devices", "--partitions=7")
        gateway.cli("topic", "create", "readings", "--partitions=1")
        wait_until(lambda: gateway.log().count("mirroring partition") == 8, "the mirror")
        gateway.cli("topic", "alter", "readings", "--partitions=7")
        fill(gateway, 7)
        for topic in TOPICS:
            assert places(centre, f"plant-1.{topic}", 7, 7) == {(n, n) for n in range(7)}


def test_sites_spread_over_larger_targets_and_their_topics_stay_together(tmp_path):
    first_partitions = set()
    with Broker(tmp_path / "centre") as centre:
        for site in ("plant-1", "plant-2", "plant-3"):
            targets = [f"{site}.{topic}" for topic in TOPICS]
            centre.cli("topic", "create", *targets, "--partitions=12")
            with gateway_of(tmp_path, centre, site) as gateway:
                gateway.cli("topic", "create", *TOPICS, "--partitions=2")
                fill(gateway, 2)
                devices, readings = (places(centre, target, 12, 2) for target in targets)
                assert devices == readings and join_warning(gateway) is None
                first_partitions.add(dict(devices)[0])
    assert len(first_partitions) > 1


def test_partitions_of_0_3_0_stay_and_the_advice_of_the_doctor_makes_them_joinable(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        gateway = gateway_of(tmp_path, centre)
        gateway.program = old_binary(RELEASE_0_3_0)
        with gateway:
            gateway.cli("topic", "create", *TOPICS, "--partitions=4")
            fill(gateway, 4)
            before = [places(centre, f"plant-1.{topic}", 4, 4) for topic in TOPICS]
            assert before[0] != before[1]
            gateway.stop()
            gateway.program = None
            gateway.start()
            fill(gateway, 4)
            assert [places(centre, f"plant-1.{topic}", 4, 8) for topic in TOPICS] == before

            warning = join_warning(gateway)
            assert "devices, readings" in warning["detail"]
            target = warning["advice"].split('"')[1]
            assert target == "{site}.{topic}.v2"
            gateway.stop()
            gateway.tables = gateway.tables.replace("{site}.{topic}", target)
            gateway.start()
            for topic in TOPICS:
                moved = places(centre, target.format(site="plant-1", topic=topic), 4, 8)
                assert moved == {(n, n) for n in range(4)}
            assert join_warning(gateway) is None
