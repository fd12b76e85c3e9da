"""The mirror after a gateway or the centre was restored or copied, and after a topic's deletion."""

import contextlib
import shutil
import time

import pytest

from support.command import run_sluice
from support.downlink import KEYS, has_topic, lanes
from support.flag_broker import broker_with_flags
from support.kafka import Connection, Record, batch
from support.mirror import create_topic, delete_topic, status, wait_for

KINDS = ["kafka", "sluice"]


def send(broker, stem, count, topic="events"):
    """Appends records one by one, and returns their values."""
    sent = [f"{stem}-{number}".encode() for number in range(count)]
    with Connection(broker.bootstrap) as kafka:
        for value in sent:
            records = batch([Record(None, value, int(time.time() * 1000))])
            wait_for(lambda one=records: not kafka.try_produce(topic, 0, one).error_code)
    return sent


def arrived(broker, last, topic="events"):
    """The values of a partition, once `last` is among them."""
    found = []

    def has_last():
        with contextlib.suppress(AssertionError), Connection(broker.bootstrap) as kafka:
            found[:] = [record.value for record in kafka.read(topic)]
        return last in found

    wait_for(lambda: has_topic(broker, topic) and has_last(), 60)
    return found


def started(mirrored, kind):
    pair = mirrored(kind, relay=True)
    create_topic(pair.gateway, "events", {}, 1)
    first = send(pair.gateway, "first", 3)
    arrived(pair.centre, first[-1])
    return pair, first


def replace(directory, image):
    shutil.rmtree(directory)
    shutil.copytree(image, directory)


@pytest.mark.parametrize("kind", ["kafka", pytest.param("sluice", marks=pytest.mark.default)])
def test_a_restored_gateway_that_restarts_offline_forwards_each_record_once(
    mirrored, kind, tmp_path
):
    pair, expected = started(mirrored, kind)
    gateway, relay = pair.gateway, pair.relay
    # The image has an intent without a response, and a backlog after it.
    relay.arm("hold")
    expected += send(gateway, "in-flight", 1)
    assert relay.answered.wait(30)
    relay.cut()
    expected += send(gateway, "backlog", 5)
    gateway.kill()
    shutil.copytree(gateway.data_dir, tmp_path / "image")
    gateway.start()
    relay.mend()
    expected += send(gateway, "after-backup", 30)
    arrived(pair.centre, expected[-1])
    gateway.kill()
    relay.cut()
    replace(gateway.data_dir, tmp_path / "image")
    for start in range(3):
        gateway.start()
        expected += send(gateway, f"restored-{start}", 7)
        gateway.kill()
    relay.mend()
    gateway.start()
    assert arrived(pair.centre, expected[-1]) == expected
    assert status(gateway)["conflicts"] == 1
    assert "another copy of this data directory" in gateway.log()


@pytest.mark.parametrize("kind", KINDS)
def test_gateways_from_one_image_forward_their_own_records_and_the_backlog_once(
    mirrored, kind, tmp_path
):
    pair, common = started(mirrored, kind)
    pair.relay.cut()
    common += send(pair.gateway, "backlog", 20)
    pair.gateway.stop()
    with contextlib.ExitStack() as stack:
        copies = {
            name: broker_with_flags(tmp_path / name, tmp_path / f"{name}.out", pair.flags)
            for name in "abc"
        }
        for copy in copies.values():
            shutil.copytree(pair.gateway.data_dir, copy.data_dir)
            copy.start()
            stack.callback(copy.kill)
        pair.relay.mend()
        own = {name: [] for name in copies}
        # In step, so that their batches would have the same sequence numbers.
        for turn in range(5):
            for name, copy in copies.items():
                own[name] += send(copy, f"{name}{turn}", 1)
            for sent in own.values():
                found = arrived(pair.centre, sent[-1])
        assert found[: len(common)] == common
        assert sorted(found[len(common) :]) == [value for sent in own.values() for value in sent]


@pytest.mark.parametrize("kind", KINDS)
def test_the_downlink_copies_what_a_restored_centre_has_written_since(mirrored, kind, tmp_path):
    pair = mirrored(kind, relay=True, **KEYS)
    gateway, centre = pair.gateway, pair.centre
    directory = centre.directory if kind == "kafka" else centre.data_dir
    create_topic(centre, "commands", {}, 1)
    expected = send(centre, "before-backup", 5, "commands")
    arrived(gateway, expected[-1], "commands")
    centre.stop()
    shutil.copytree(directory, tmp_path / "backup")
    centre.start()
    expected += send(centre, "after-backup", 5, "commands")
    arrived(gateway, expected[-1], "commands")
    # The centre grows past the cursor while the gateway is off, then falls short of it.
    for gaps, (count, restarts) in enumerate([(8, True), (2, False)], start=1):
        pair.relay.cut()
        if restarts:
            gateway.stop()
        centre.stop()
        replace(directory, tmp_path / "backup")
        centre.start()
        expected += send(centre, f"restored-{gaps}", count, "commands")
        pair.relay.mend()
        if restarts:
            gateway.start()
        assert arrived(gateway, expected[-1], "commands") == expected
        assert lanes(gateway)[0][0]["gaps"] == gaps
    assert "restored or truncated at the centre" in gateway.log()


@pytest.mark.default
def test_the_backlog_of_a_deleted_topic_is_counted_logged_and_shown(mirrored):
    pair, first = started(mirrored, "sluice")
    gateway = pair.gateway
    wait_for(lambda: status(gateway)["lag_records"] == 0)
    pair.relay.cut()
    send(gateway, "dropped", 40)
    delete_topic(gateway, "events")
    create_topic(gateway, "events", {}, 1)
    new = send(gateway, "new", 1)
    pair.relay.mend()
    assert arrived(pair.centre, new[0]) == first + new
    assert status(gateway)["missing_records"] == 40
    assert 'records=40 reader=mirror hq cause="topic_deleted"' in gateway.log()
    variables = {
        "SLUICE_BROKERS": gateway.bootstrap,
        "SLUICE_ADMIN": f"127.0.0.1:{gateway.admin_port}",
    }

    def verdict():
        return run_sluice("status", "--output", "json", variables=variables, check=False)

    assert "40 missing records" in verdict().stdout and verdict().returncode == 1
    gateway.kill()
    gateway.start()
    wait_for(lambda: "lost 40 records" in verdict().stdout)


@pytest.mark.default
@pytest.mark.parametrize("direction", ["up", "down"])
def test_no_wildcard_matches_the_topic_of_a_schema_registry(mirrored, direction):
    keys = {"topics": ["*"]} if direction == "up" else {**KEYS, "downlink.topics": ["*"]}
    pair = mirrored("sluice", **keys)
    source, target = (pair.gateway, pair.centre)[:: 1 if direction == "up" else -1]
    for topic in ("_schemas", "_schemas-2"):
        create_topic(source, topic, {}, 1)
        sent = send(source, "schema", 1, topic)
    assert arrived(target, sent[0], "_schemas-2") == sent
    assert not has_topic(target, "_schemas")
