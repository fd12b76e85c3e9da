"""Keys from the payload reach the partitions where Kafka's producers put them."""

import json

import pytest

from support import Broker, wait_until
from support.keyed_topic import (
    METER_COUNT,
    RULE,
    TOPIC,
    as_by_java,
    mirror_to,
    placed,
    publish_round,
)
from support.producers import deliver, produce, publish
from support.rules import findings

CHECK = "key placement hq"


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as started:
        yield started


def doctor(gateway):
    output = gateway.cli("doctor", "--output", "json", check=False).stdout
    return [check["status"] for check in json.loads(output)["checks"] if check["name"] == CHECK]


def restart(gateway, tables):
    gateway.stop()
    gateway.tables = tables
    gateway.start()


@pytest.mark.default
def test_a_missing_field_gives_the_default_key_and_is_counted(tmp_path):
    with Broker(tmp_path, {"mqtt.rules": f"{RULE} header.unit=k{{json:$.a.unit}}"}) as broker:
        payloads = ['{"id":7,"a":{"unit":"Wh"}}', '{"id":"x"}', '{"a":{"unit":"W"}}', "offline"]
        publish(broker.mqtt_port, [("uplink", payload) for payload in payloads])
        lines = broker.cli("consume", TOPIC, "-e", "-f", "%k %h\n").stdout.splitlines()
        found = [(line.split()[0], line.partition("unit=")[2]) for line in lines]
        assert found == [("7", "kWh"), ("x", ""), ("uplink", "kW"), ("uplink", "")]
        assert broker.metrics().total("sluice_mqtt_payload_field_missing_total") == 3


@pytest.mark.default
def test_the_doctors_advice_changes_to_keys_and_sends_nothing_again(tmp_path, centre):
    centre.cli("topic", "create", TOPIC, "--partitions", 12)
    with Broker(tmp_path, {"mqtt.rules": RULE}, mirror_to(centre)) as gateway:
        publish_round(gateway, 1)
        assert placed(centre, 1) != as_by_java(12)
        assert doctor(gateway) == ["ok"]
        produce(centre, TOPIC, ["from another producer"], key=b"m-1")
        assert doctor(gateway) == ["warning"]

        restart(gateway, mirror_to(centre, partitions="key"))
        publish_round(gateway, 2)
        assert placed(centre, 2) != as_by_java(12)
        wait_until(lambda: findings(gateway, CHECK), "the advice to set rekey")

        restart(gateway, mirror_to(centre, partitions="key", rekey=True))
        publish_round(gateway, 3)
        assert placed(centre, 3) == as_by_java(12)
        assert len(placed(centre, 1)) == len(placed(centre, 2)) == METER_COUNT
        assert doctor(gateway) == []
        gateway.cli("mirror", "verify", "hq")


@pytest.mark.parametrize(("partition_count", "is_misplaced"), [(6, True), (3, True), (2, False)])
def test_a_target_with_another_number_of_partitions_is_a_finding(
    tmp_path, centre, partition_count, is_misplaced
):
    centre.cli("topic", "create", TOPIC, "--partitions", 4)
    tables = mirror_to(centre, partitions="key")
    with Broker(tmp_path, {"mqtt.rules": RULE}, tables) as gateway:
        publish_round(gateway, 1)
        assert placed(centre, 1) == as_by_java(4) and not findings(gateway, CHECK)
        gateway.stop()
        if partition_count > 4:
            centre.cli("topic", "alter", TOPIC, "--partitions", partition_count)
        else:
            centre.cli("topic", "delete", TOPIC)
            centre.cli("topic", "create", TOPIC, "--partitions", partition_count)
        gateway.start()
        publish_round(gateway, 2)
        assert (placed(centre, 2) != as_by_java(partition_count)) == is_misplaced
        assert bool(findings(gateway, CHECK)) == is_misplaced

        restart(gateway, "")
        wait_until(lambda: not gateway.cli("mirror", "forget", "hq", check=False).returncode, "it")
        restart(gateway, mirror_to(centre, partitions="key", name="hq2"))
        publish_round(gateway, 3)
        assert placed(centre, 3) == as_by_java(partition_count)
        assert not findings(gateway, "key placement hq2")


@pytest.mark.parametrize(
    ("partitioner", "expected"), [("consistent_random", ["warning"]), ("murmur2_random", [])]
)
def test_the_doctor_finds_another_partitioner(tmp_path, centre, partitioner, expected):
    centre.cli("topic", "create", TOPIC, "--partitions", 12)
    for meter in range(20):
        deliver(centre, TOPIC, ["other"], {"partitioner": partitioner}, key=f"m-{meter}")
    with Broker(tmp_path, {"mqtt.rules": RULE}, mirror_to(centre, partitions="key")) as gateway:
        publish_round(gateway, 1)
        placed(centre, 1)
        assert doctor(gateway) == expected


def test_keys_use_more_than_64_partitions_also_after_a_crash(tmp_path, centre):
    centre.cli("topic", "create", TOPIC, "--partitions", 100)
    with Broker(tmp_path, {"mqtt.rules": RULE}, mirror_to(centre, partitions="key")) as gateway:
        for number in range(3):
            publish_round(gateway, number)
            gateway.kill()
            gateway.start()
            assert placed(centre, number) == as_by_java(100)
        assert not findings(gateway, CHECK)
