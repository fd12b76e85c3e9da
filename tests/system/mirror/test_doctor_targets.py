"""The doctor reports a centre or a target that harms the data, and its advice ends that."""

import contextlib
import json
import re
import time

import pytest

from support import Broker, stored, wait_until
from support.kafka import Connection, Record, batch


@pytest.fixture
def centre(tmp_path):
    with Broker(tmp_path / "centre") as broker:
        yield broker


@pytest.fixture
def start_site(tmp_path, centre):
    def start(site, target, keys=""):
        tables = f"""[[mirror]]
name = "hq"
site = "{site}"
target = "{target}"
bootstrap = "{centre.bootstrap}"
linger.ms = 0
{keys}"""
        return stack.enter_context(Broker(tmp_path / site, tables=tables))

    with contextlib.ExitStack() as stack:
        yield start


def finding(gateway, name):
    result = gateway.cli("doctor", "-c", gateway.config_file, "--output", "json", check=False)
    checks = json.loads(result.stdout)["checks"]
    return next((check for check in checks if check["name"].startswith(f"{name} hq")), None)


def wait_for_records(gateway, count):
    def has_sent():
        return any(row["records"] == count for row in gateway.admin_json("/mirrors")["mirrors"])

    wait_until(has_sent, f"{count} forwarded records")


def send(gateway, keys, partition=0):
    before = stored.mirror_status(gateway, "hq").get("records", 0)
    with Connection(gateway.bootstrap) as kafka:
        kafka.produce("t", partition, batch(Record(b"%d" % key, b"on", -1) for key in keys))
    wait_for_records(gateway, before + len(keys))


def follow(gateway, warning, record_count):
    """Sets the keys that the advice names, and waits until the records are sent again."""
    assert warning["status"] == "warning"
    gateway.stop()
    for line, key in re.findall(r'((\w+) = "[^"]+")', warning["advice"]):
        gateway.tables = re.sub(f"(?m)^{key} = .*", line, gateway.tables)
    gateway.start()
    wait_for_records(gateway, record_count)


def counts(centre, topic, partitions):
    with Connection(centre.bootstrap) as kafka:
        return [len(kafka.read(topic, partition)) for partition in range(partitions)]


def test_a_source_that_has_outgrown_its_target(centre, start_site):
    gateway = start_site("plant-1", "{site}.{topic}")
    gateway.cli("topic", "create", "t", "--partitions=2")
    send(gateway, [1])
    assert finding(gateway, "joins") is None
    gateway.cli("topic", "alter", "t", "--partitions=4")
    send(gateway, [2, 3], partition=3)
    warning = finding(gateway, "joins")
    assert "t (4 partitions here, 2 there)" in warning["detail"]
    follow(gateway, warning, 3)
    assert counts(centre, "plant-1.t.v2", 4) == [1, 0, 0, 2]
    assert finding(gateway, "joins") is None


@pytest.mark.parametrize(("mapping", "initial", "used"), [("sticky", 1, 2), ("key", 2, 12)])
def test_sites_that_stay_in_the_first_partitions_of_a_grown_target(
    centre, start_site, mapping, initial, used
):
    centre.cli("topic", "create", "all", f"--partitions={initial}")
    gateways = [start_site(f"plant-{n}", "all", f'partitions = "{mapping}"') for n in (1, 2)]
    for gateway in gateways:
        gateway.cli("topic", "create", "t")
        send(gateway, range(100))
    assert finding(gateways[0], "partitions") is None
    centre.cli("topic", "alter", "all", "--partitions=12")
    centre.cli("topic", "create", "all.v2", "--partitions=12")
    for gateway in gateways:
        warning = finding(gateway, "partitions")
        assert "all (12 partitions)" in warning["detail"]
        follow(gateway, warning, 100)
        for command in re.findall("`sluice ([^`]+)`", warning["advice"]):
            gateway.cli(*command.split())
        assert finding(gateway, "partitions") is None
    assert sum(count > 0 for count in counts(centre, "all.v2", 12)) == used


def test_a_target_that_has_grown_from_one_partition_needs_only_rekey(centre, start_site):
    gateway = start_site("plant-1", "all", 'partitions = "key"')
    gateway.cli("topic", "create", "t")
    send(gateway, range(100))
    centre.cli("topic", "alter", "all", "--partitions=12")
    assert "rekey = true" in finding(gateway, "partitions")["advice"]
    gateway.stop()
    gateway.tables += "\nrekey = true"
    gateway.start()
    send(gateway, range(100))
    assert finding(gateway, "partitions") is None
    record_counts = counts(centre, "all", 12)
    assert min(record_counts) > 0
    assert sum(record_counts) == 200


def test_two_sites_with_the_same_keys_in_a_compacted_target(centre, start_site):
    first = start_site("plant-1", "{topic}", 'headers = "binary"')
    second = start_site("plant-2", "{topic}")
    for gateway, keys in ((first, range(2000)), (second, range(2000, 4000))):
        gateway.cli("topic", "create", "t", "-c", "cleanup.policy=compact")
        send(gateway, keys)
    assert finding(first, "keys")["status"] == "skipped"
    send(second, [0])
    warning = finding(first, "keys")
    assert "the sites plant-2 and plant-1 write the same keys to t," in warning["detail"]
    assert "SITE.t with cleanup.policy=compact" in warning["advice"]
    centre.cli("topic", "create", "plant-1.t", "-c", "cleanup.policy=compact")
    follow(first, warning, 2000)
    assert counts(centre, "plant-1.t", 1) == [2000]
    assert finding(first, "keys") is None
    centre.cli("topic", "alter", "t", "--set", "cleanup.policy=delete")
    assert finding(second, "keys") is None

    assert 'headers = "text"' in finding(first, "headers")["detail"]
    assert finding(second, "headers") is None


def test_a_target_that_replaces_the_time_of_a_reading(centre, start_site):
    centre.cli("topic", "create", "t", "-c", "message.timestamp.type=LogAppendTime")
    gateway = start_site("plant-1", "{topic}")
    gateway.cli("topic", "create", "t")
    with Connection(gateway.bootstrap) as kafka:
        kafka.produce("t", 0, batch([Record(None, b"fresh", int(time.time()) * 1000)]))
        wait_for_records(gateway, 1)
        assert "time of delayed readings" not in gateway.status_text()
        kafka.produce("t", 0, batch([Record(None, b"late", int(time.time() - 3600) * 1000)]))
    wait_until(lambda: "time of delayed readings" in gateway.status_text(), "the warning")
    assert "message.timestamp.type=CreateTime" in gateway.status_text()


def test_neither_the_gateway_nor_a_third_cluster_passes_for_the_centre(centre, start_site):
    gateway = start_site("plant-1", "{site}.{topic}", 'topics = ["t"]')
    third = start_site("plant-2", "{topic}")
    assert finding(gateway, "mirror")["status"] == "ok"
    for broker, reason in ((gateway, "this gateway itself"), (third, "not to the centre's")):
        centre.stop()
        centre.settings["kafka.advertise"] = broker.bootstrap
        centre.start()
        failure = finding(gateway, "mirror")
        assert failure["status"] == "failed"
        assert reason in failure["detail"] and "advertised.listeners" in failure["advice"]

    gateway.tables = gateway.tables.replace(centre.bootstrap, gateway.bootstrap)
    gateway.write_config()
    failure = finding(gateway, "mirror")
    assert "this gateway itself" in failure["detail"] and "bootstrap" in failure["advice"]
