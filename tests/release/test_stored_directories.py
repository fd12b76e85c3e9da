"""Data directories that earlier releases wrote open whole, and work continues on them."""

import tarfile
from pathlib import Path

import json_file
import pytest
import stored_services

from support import mqtt_client, stored, wait_until
from support.kafka import Connection, Record, batch
from support.stored_cluster import receive, without_origin

HERE = Path(__file__).parent
FORMATS = sorted({"format-1", "format-1.2", *(path.name for path in HERE.glob("format-*"))})
RECORDINGS = [f"{number}/{name}" for number in FORMATS for name in ("stopped", "killed")]
if stored.IS_DEFAULT_SUITE:
    RECORDINGS = ["format-1/stopped", "format-1/killed", "format-1.2/killed", "format-1.12/killed"]
# The first release had no transforms and no users.
WITH_SERVICES = [name for name in RECORDINGS if not name.startswith("format-1/")]
NEW = Record(b"new", b"after the upgrade", 1_750_000_000_000)
OUT_OF_ORDER_SEQUENCE_NUMBER = 45


@pytest.fixture(params=RECORDINGS)
def expected(request, tmp_path):
    """Unpacks a recording and returns its expected contents."""
    with tarfile.open(HERE / f"{request.param}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path)
    return json_file.read(HERE / f"{request.param}.json")


@pytest.fixture
def central(expected, tmp_path):
    """The central broker, not started: the mirror's link is down."""
    broker = stored.central_broker(tmp_path)
    yield broker
    broker.kill()


@pytest.fixture
def gateway(expected, central, tmp_path):
    with stored.gateway_broker(tmp_path, expected["shards"], central.bootstrap) as broker:
        yield broker


def test_topics_are_whole_and_take_records(gateway, expected):
    contents = expected["gateway"]
    assert stored.contents(gateway) == contents
    with Connection(gateway.bootstrap) as kafka:
        for name, topic in contents["topics"].items():
            for index, partition in enumerate(topic["partitions"]):
                if name in ("orders", "state", "trimmed") and partition["records"]:
                    offset, timestamp, *_ = partition["records"][len(partition["records"]) // 2]
                    assert kafka.offset(name, index, timestamp) == offset
                assert kafka.produce(name, index, batch([NEW])) == partition["end"]
                partition["records"].append(stored.row(NEW._replace(offset=partition["end"])))
                partition["end"] += 1
    gateway.kill()
    gateway.start()
    assert stored.contents(gateway) == contents
    assert gateway.metrics().total("sluice_partitions_stopped") == 0

    gateway.stop()
    gateway.settings["shards"] = 2 if expected["shards"] == 1 else 1
    gateway.start()
    assert stored.contents(gateway) == contents


def test_producers_and_groups_continue(gateway, expected):
    with Connection(gateway.bootstrap) as kafka:
        for producer in expected["producers"]:
            place = producer["topic"], producer["partition"]
            before = kafka.read(*place)
            for sent in producer["batches"]:
                assert kafka.produce(*place, bytes.fromhex(sent["hex"])) == sent["base_offset"]
            assert kafka.read(*place) == before
            identity, sequence = (producer["id"], producer["epoch"]), producer["next_sequence"]
            skipping = kafka.try_produce(*place, batch([NEW], producer=(*identity, sequence + 1)))
            assert skipping.error_code == OUT_OF_ORDER_SEQUENCE_NUMBER
            assert kafka.produce(*place, batch([NEW], producer=(*identity, sequence))) == len(
                before
            )
        assert stored.new_producer(kafka)[0] not in [one["id"] for one in expected["producers"]]

        for group, offsets in expected["groups"].items():
            wait_until(lambda group=group: stored.is_group_loaded(kafka, group), group)
            assert stored.committed(kafka, group) == offsets

        partitions = expected["gateway"]["topics"]["orders"]["partitions"]
        positions = {index: offset for _, index, offset, _ in expected["groups"]["billing"]}
        unread = [
            f"{index} {offset}"
            for index, partition in enumerate(partitions)
            for offset in range(positions.get(index, 0), partition["end"])
        ]
        consumed = gateway.cli("consume", "orders", "-g", "billing", "-e", "-f", r"%p %o\n")
        assert sorted(consumed.stdout.splitlines()) == sorted(unread)
        ends = [partition["end"] for partition in partitions]
        assert [offset for _, _, offset, _ in stored.committed(kafka, "billing")] == ends


def test_mqtt_sessions_and_retained_messages_continue(gateway, expected):
    for client_id, pending in expected["mqtt"]["sessions"].items():
        client = stored.mqtt(gateway, client_id, clean=False)
        assert client.session_present
        # A new message marks the end: anything extra would arrive before it.
        marker = [pending[-1][0], "after the upgrade"]
        stored.publish(gateway, *marker)
        assert [receive(client) for _ in range(len(pending) + 1)] == [*pending, marker]
        client.disconnect()

    retained = expected["mqtt"]["retained"]
    client = stored.mqtt(gateway, "reader")
    assert client.subscribe(1, ("status/#", 1)) == [1]
    assert dict(receive(client) for _ in retained) == retained
    assert gateway.admin_json("/mqtt")["retained_messages"] == len(retained)
    client.disconnect()

    unreleased = expected["mqtt"]["unreleased"]
    topic, payload, packet_id = (unreleased[key] for key in ("topic", "payload", "packet_id"))
    client = stored.mqtt(gateway, unreleased["client"], clean=False)
    assert client.session_present
    for text, is_resend in ((payload, True), ("same packet id, new message", False)):
        client.publish(topic, text, qos=2, packet_id=packet_id, dup=is_resend)
        client.expect(mqtt_client.PUBREC, packet_id)
        client.release(packet_id)
        client.expect(mqtt_client.PUBCOMP, packet_id)
    client.disconnect()
    with Connection(gateway.bootstrap) as kafka:
        values = [one.value.decode() for one in kafka.read("mqtt") if one.key == topic.encode()]
    assert values == [payload, "same packet id, new message"]


def forwarded_topics(gateway):
    lanes = stored.mirror_status(gateway, "headquarters").get("lanes", [])
    return {lane["topic"] for lane in lanes if lane["mirrored_records"]}


def test_mirror_continues_without_gap_or_duplicate(gateway, central, expected):
    central.start()
    uplinks = [("sensors.heat", 0), ("sensors.heat", 1), ("sensors.flow", 0)]
    with Connection(gateway.bootstrap) as local, Connection(central.bootstrap) as remote:
        # The last record of each partition is new: when it has arrived, so has any duplicate.
        copies = [(local, name, remote, f"plant-7.{name}", index) for name, index in uplinks]
        copies.append((remote, "commands", local, "central.commands", 0))
        for source, name, _, _, index in copies:
            source.produce(name, index, batch([NEW]))
        wait_until(lambda: "sensors.flow" in forwarded_topics(gateway), "the new target topic")
        for source, name, target, target_name, index in copies:

            def has_arrived(target=target, place=(target_name, index)):
                return NEW.value in [record.value for record in target.read(*place)]

            wait_until(has_arrived, f"the last record of {target_name}-{index}")
            assert without_origin(target.read(target_name, index)) == source.read(name, index)

        # The origin header is the same up to its last field, the offset, in old and new records.
        origins = [dict(one.headers)["_o"] for one in remote.read("plant-7.sensors.heat")]
        assert origins == [origins[0][:-8] + n.to_bytes(8, "big") for n in range(len(origins))]

    before, after = expected["central"], stored.contents(central)
    assert after["cluster_id"] == before["cluster_id"]
    assert set(after["topics"]) == {*before["topics"], "plant-7.sensors.flow"}
    for name, topic in before["topics"].items():
        for old, new in zip(topic["partitions"], after["topics"][name]["partitions"], strict=True):
            assert new["records"][: len(old["records"])] == old["records"]
    status = stored.mirror_status(gateway, "headquarters")
    for counter in ("gaps", "missing_records", "possible_duplicate_batches", "conflicts"):
        assert status[counter] == 0, counter
    wait_until(
        lambda: stored.mirror_status(gateway, "archive").get("link") == "paused", "the pause"
    )


@pytest.mark.parametrize("expected", WITH_SERVICES, indirect=True)
def test_transforms_and_access_rules_are_in_force(central, expected, tmp_path):
    gateway = stored.gateway_broker(tmp_path, expected["shards"], central.bootstrap)
    listener = stored_services.add_listener(gateway)
    with gateway:
        stored_services.assert_in_force(gateway, listener)
