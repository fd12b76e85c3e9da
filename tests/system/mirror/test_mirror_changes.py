"""Mirrors and downlinks whose settings change while the broker runs, and what they cost."""

import json
import os
import re
import time
from pathlib import Path

import pytest

from support import Broker, site_settings, wait_until
from support.cluster import Cluster
from support.kafka import Connection, Record, batch
from support.mirror_tables import completed


def mirror(centre, **keys):
    keys = {"name": "hq", "bootstrap": centre.bootstrap, "site": "plant", "linger.ms": 0} | keys
    lines = [f"{key.replace('_', '.')} = {json.dumps(value)}\n" for key, value in keys.items()]
    return completed("[[mirror]]\n" + "".join(lines))


def reload(gateway, tables):
    gateway.tables = tables
    assert site_settings.reload(gateway) is None


def write(broker, topic, *numbers):
    records = [Record(None, b"%d" % one, int(time.time() * 1000)) for one in numbers]
    with Connection(broker.bootstrap) as kafka:
        kafka.produce(topic, 0, batch(records))


def expect(broker, topic, numbers):
    def read():
        with Connection(broker.bootstrap) as kafka:
            return [int(record.value) for record in kafka.read(topic)]

    wait_until(lambda: topic in broker.cli("topic", "list").stdout.split(), f"topic {topic}")
    wait_until(lambda: numbers[-1] in read(), f"record {numbers[-1]} in {topic}")
    assert read() == list(numbers)


@pytest.fixture
def pair(tmp_path):
    gateway = site_settings.reloadable(Broker(tmp_path / "gateway"))
    with Broker(tmp_path / "centre") as centre, gateway:
        gateway.cli("topic", "create", "up", "--partitions=1")
        centre.cli("topic", "create", "down", "--partitions=1")
        yield gateway, centre


@pytest.mark.default
def test_each_target_of_either_direction_gets_each_record_once(pair):
    gateway, centre = pair
    for number, prefix in enumerate("ababa"):
        target = prefix + ".{topic}"
        reload(
            gateway, mirror(centre, target=target, downlink_topics="down", downlink_target=target)
        )
        if number == 3:
            gateway.kill()
            gateway.start()
        write(gateway, "up", number)
        write(centre, "down", number)
        expect(centre, f"{prefix}.up", range(number + 1))
        expect(gateway, f"{prefix}.down", range(number + 1))
    assert ".down" not in centre.cli("topic", "list").stdout
    for notice in ("all stored records are sent again", "copied again"):
        assert notice in gateway.log()


def test_a_centre_that_returns_continues_in_both_directions(pair, tmp_path):
    gateway, centre = pair
    with Broker(tmp_path / "other") as other:
        other.cli("topic", "create", "down", "--partitions=1")
        for number, (one, first) in enumerate([(centre, 0), (other, 1), (centre, 0), (other, 1)]):
            gateway.stop()
            gateway.tables = mirror(one, downlink_topics="down")
            gateway.start()
            write(gateway, "up", number)
            write(one, "down", number)
            expect(one, "up", range(first, number + 1))
            expect(gateway, "down", range(number + 1))
            assert ("mirror replay hq" in gateway.status_text()) == (one is other)


def orphans(broker):
    readers = broker.admin_json("/readers")["readers"]
    return [reader["name"] for reader in readers if reader["orphaned_topics"]]


@pytest.mark.default
@pytest.mark.parametrize("shards", [1, 2])
def test_a_renamed_mirror_continues_where_it_was(tmp_path, shards):
    gateway = site_settings.reloadable(Broker(tmp_path / "gateway", {"shards": shards}))
    with Broker(tmp_path / "centre") as centre, gateway:
        gateway.cli("topic", "create", "up", "idle", "--partitions=1")
        for number, name in enumerate(["hq", "second", "third", "hq"]):
            if number == 2:
                # By a restart, during an outage, and with another spelling of the address.
                centre.stop()
                gateway.kill()
                gateway.tables = mirror(centre, name=name).replace("127.0.0.1", "localhost")
                gateway.start()
                centre.start()
            else:
                reload(gateway, mirror(centre, name=name))
            write(gateway, "up", number)
            expect(centre, "up", range(number + 1))
            wait_until(lambda: not orphans(gateway), "the end of the orphan")
        # Beside its later name, an earlier one is another mirror.
        reload(gateway, mirror(centre) + mirror(centre, name="second", target="copy.{topic}"))
        write(gateway, "up", 4)
        for topic in ("up", "copy.up"):
            expect(centre, topic, range(5))


@pytest.mark.default
def test_a_mirror_that_is_renamed_during_an_outage_does_not_wait_for_the_centre(pair):
    gateway, centre = pair
    reload(gateway, mirror(centre))
    write(gateway, "up", 0)
    expect(centre, "up", [0])
    centre.stop()
    reload(gateway, mirror(centre, name="renamed"))
    wait_until(lambda: "continuing a removed mirror" in gateway.log(), "the decision")
    wait_until(lambda: not orphans(gateway), "the end of the orphan")
    write(gateway, "up", 1)
    centre.start()
    expect(centre, "up", [0, 1])


@pytest.mark.default
def test_a_new_name_for_another_centre_or_after_forget_gets_the_history(pair, tmp_path):
    gateway, centre = pair
    write(gateway, "up", 0)
    reload(gateway, mirror(centre))
    expect(centre, "up", [0])
    with Broker(tmp_path / "other") as other:
        reload(gateway, mirror(other, name="elsewhere"))
        expect(other, "up", [0])
        assert orphans(gateway) == ["hq"]
    gateway.cli("mirror", "forget", "hq")
    reload(gateway, mirror(centre, name="again"))
    write(gateway, "up", 1)
    expect(centre, "up", [0, 0, 1])


@pytest.mark.default
def test_a_renamed_mirror_retries_the_dead_letters_of_its_old_name(pair):
    gateway, centre = pair
    centre.cli("topic", "create", "up", "-c", "max.message.bytes=500")
    reload(gateway, mirror(centre, compression="none"))
    large = 10**999
    write(gateway, "up", large, 1)
    expect(centre, "up", [1])
    centre.cli("topic", "alter", "up", "--set", "max.message.bytes=9000")
    reload(gateway, mirror(centre, name="renamed"))
    write(gateway, "up", 2)
    expect(centre, "up", [1, 2])
    gateway.cli("mirror", "retry", "renamed")
    expect(centre, "up", [1, 2, large])


def test_a_cluster_whose_nodes_are_renamed_in_turn_repeats_nothing(tmp_path):
    cluster = Cluster(tmp_path / "site")
    with Broker(tmp_path / "centre") as centre:
        for node in cluster.nodes:
            node.tables = mirror(centre)
        with cluster:
            nodes = cluster.live()
            nodes[0].cli("topic", "create", "up", "--partitions=1")
            nodes[0].cli("produce", "up", stdin="0\n")
            expect(centre, "up", [0])
            for number, node in enumerate(nodes, 1):
                node.stop()
                node.tables = mirror(centre, name="renamed")
                node.start()
                node.cli("produce", "up", stdin=f"{number}\n")
                expect(centre, "up", range(number + 1))
            wait_until(lambda: not orphans(nodes[0]), "the end of the orphan")


def kilobytes(broker, field):
    status = Path(f"/proc/{broker.process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s+(\d+)", status)[1])


def test_reloads_under_load_repeat_nothing_leak_nothing_and_disturb_no_other_mirror(pair):
    gateway, centre = pair
    steady, usage = mirror(centre, name="steady", topics="up", target="steady"), []
    for number in range(300):
        write(gateway, "up", number)
        write(centre, "down", number)
        keys = {"batch_bytes": 10_000 + number, "downlink_topics": "down", "status_interval": "1s"}
        reload(gateway, steady + mirror(centre, **keys))
        if number in (99, 299):
            for broker, topic in [(centre, "up"), (centre, "steady"), (gateway, "down")]:
                expect(broker, topic, range(number + 1))
            descriptors = list(Path(f"/proc/{gateway.process.pid}/fd").iterdir())
            usage.append((kilobytes(gateway, "RssAnon"), len(descriptors)))
    print(usage)
    # Under this load, the resident memory rises and falls by 2 MB.
    wait_until(lambda: kilobytes(gateway, "RssAnon") < usage[0][0] + 2000, "the memory to return")
    assert usage[1][1] < usage[0][1] + 10
    assert gateway.metrics().total("sluice_mirror_records_total", mirror="steady") == 300


def test_an_idle_poll_of_many_partitions_is_small_and_misses_nothing(pair):
    gateway, centre = pair
    centre.cli("topic", "create", "wide", "--partitions=100")
    reload(gateway, mirror(centre, downlink_topics="wide", downlink_fetch_max_wait_ms=100))

    def bytes_in_a_second():
        before = gateway.metrics().total("sluice_mirror_sent_bytes_total")
        time.sleep(1)
        return gateway.metrics().total("sluice_mirror_sent_bytes_total") - before

    for number in range(3):
        write(centre, "wide", number)
        expect(gateway, "wide", range(number + 1))
        wait_until(lambda: 0 < bytes_in_a_second() < 1000, "small polls")


def cost_of_starting(directory, count, is_downlink):
    """The gateway's CPU seconds and peak kilobytes for the first record of each partition."""
    with Broker(directory / "centre") as centre, Broker(directory / "gateway") as gateway:
        for broker in (centre, gateway):
            broker.cli("topic", "create", "many", "--partitions", count)
        lines = "".join(f'{{"partition":{number},"value":"1"}}\n' for number in range(count))
        (centre if is_downlink else gateway).cli("produce", "many", "-f", "json", stdin=lines)
        gateway.stop()
        gateway.tables = mirror(centre, downlink_topics="many" if is_downlink else "none")
        gateway.start()
        metric = f"sluice_mirror_{'downlink_' * is_downlink}records_total"

        def is_done():
            time.sleep(0.5 + count / 2000)
            return (
                sum(one.value for one in gateway.metrics().samples if one.name == metric) >= count
            )

        wait_until(is_done, "all partitions", 300)
        fields = Path(f"/proc/{gateway.process.pid}/stat").read_text().rsplit(")")[-1].split()
        seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        # A test build maps several times the code of a release.
        peak = kilobytes(gateway, "VmHWM") - max(0, kilobytes(gateway, "RssFile") - 20_000)
        print(f"{count} partitions: {seconds} s, {peak} kB")
        return seconds, peak


@pytest.mark.parametrize("is_downlink", [False, True], ids=["uplink", "downlink"])
def test_all_partitions_that_fit_are_copied_at_a_linear_cost(tmp_path, is_downlink):
    few, _ = cost_of_starting(tmp_path / "few", 257, is_downlink)
    many, peak = cost_of_starting(tmp_path / "many", 7500, is_downlink)
    assert many <= 45 * few and peak * 1024 < 130_000_000
