"""Clusters that an earlier release has stored, and checks that they continue."""

import contextlib
import tarfile
from pathlib import Path

from support import PATIENCE_SECONDS, mqtt_client, stored, wait_until
from support.kafka import EARLIEST, Connection, Record, batch

HERE = Path(__file__).parents[1] / "release"
NEW = Record(b"new", b"after the upgrade", 1_750_000_000_000)
UPLINKS = [("sensors.heat", 0), ("sensors.heat", 1), ("sensors.flow", 0)]


def unpack(path, target):
    with tarfile.open(path) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(target)


def topics_of(cluster):
    return cluster.ask("Metadata", 12, topics=None, allow_auto_topic_creation=False).topics


def wait_for_three_replicas(cluster):
    for topic in topics_of(cluster):
        cluster.wait_for_partitions(
            topic.name, lambda one: one.in_sync == [1, 2, 3], f"three replicas of {topic.name}"
        )
        cluster.wait_until_in_sync(topic.name)


def at_leader(cluster, name, index, step):
    """Repeats a read-only step until no change of the leader interrupts it."""

    def attempt():
        try:
            with Connection(cluster.leader(name, index).bootstrap) as kafka:
                return [step(kafka)]
        except AssertionError:
            return None

    return wait_until(attempt, f"a read of {name}-{index}")[0]


def contents(cluster):
    """As `stored.contents`, from the leaders."""

    def partition(name, index):
        start = at_leader(cluster, name, index, lambda kafka: kafka.offset(name, index, EARLIEST))
        records = at_leader(cluster, name, index, lambda kafka: kafka.read(name, index))
        end = cluster.end_offset(name, index)
        return {"start": start, "end": end, "records": [stored.row(one) for one in records]}

    with Connection(cluster.live()[0].bootstrap) as kafka:
        topics = {
            topic.name: {
                "id": str(topic.topic_id),
                "configs": stored.own_configs(kafka, topic.name),
                "partitions": [partition(topic.name, n) for n in range(len(topic.partitions))],
            }
            for topic in topics_of(cluster)
            if not topic.name.startswith(("__", stored.TRANSFORMED_PREFIX))
        }
    return {"cluster_id": cluster.metadata().cluster_id, "topics": topics}


def committed(cluster, group):
    def attempt():
        with Connection(cluster.coordinator(group).bootstrap) as kafka:
            return stored.is_group_loaded(kafka, group) and [stored.committed(kafka, group)]

    return wait_until(attempt, f"the offsets of {group}")[0]


def assert_clients_continue(cluster, expected):
    """Groups have their offsets, and the resends of producers are recognised."""
    for group, offsets in expected["groups"].items():
        assert committed(cluster, group) == offsets
    for producer in expected["producers"]:
        place = producer["topic"], producer["partition"]
        end = cluster.end_offset(*place)
        for sent in producer["batches"]:
            assert cluster.produce(*place, bytes.fromhex(sent["hex"])) == sent["base_offset"]
        identity = producer["id"], producer["epoch"], producer["next_sequence"]
        assert cluster.produce(*place, batch([NEW], producer=identity)) == end


def receive(client):
    topic, payload, *_ = client.message(PATIENCE_SECONDS)
    return [topic, payload.decode()]


def with_offset(origin, offset):
    """An `_o` header with another offset. Mirrors from before 0.9.0 keep the binary form."""
    if origin.startswith(b"\x01"):
        return origin[:-8] + offset.to_bytes(8, "big")
    return b"%s/%d" % (origin.rpartition(b"/")[0], offset)


def without_origin(records):
    """The records without the header that the mirror adds; a `_gap` header would remain."""
    return [
        record._replace(headers=tuple(header for header in record.headers if header[0] != "_o"))
        for record in records
    ]


def connect(node, client_id, clean=True):
    def attempt():
        with contextlib.suppress(mqtt_client.Closed, AssertionError):
            return stored.mqtt(node, client_id, clean)

    return wait_until(attempt, f"{node} to accept {client_id}")


def read(cluster, topic, index=0):
    return at_leader(cluster, topic, index, lambda kafka: kafka.read(topic, index))


def assert_mirror_continues(cluster, central):
    def is_at_end(name, index):
        lanes = stored.mirror_status(cluster.live()[0], "headquarters").get("lanes", [])
        cursors = {(one["topic"], one["partition"]): one["cursor"] for one in lanes}
        return cursors.get((name, index)) == cluster.end_offset(name, index)

    with Connection(central.bootstrap) as remote:
        for name, index in UPLINKS:
            cluster.produce(name, index, batch([NEW]))
            wait_until(lambda place=(name, index): is_at_end(*place), f"the end of {name}-{index}")
            arrived = remote.read(f"plant-7.{name}", index)
            assert without_origin(arrived) == read(cluster, name, index)
        origins = [dict(one.headers)["_o"] for one in remote.read("plant-7.sensors.heat")]
        assert origins == [with_offset(origins[0], offset) for offset in range(len(origins))]

        remote.produce("commands", 0, batch([NEW]))
        wait_until(lambda: read(cluster, "central.commands")[-1].value == NEW.value, "the command")
        assert without_origin(read(cluster, "central.commands")) == remote.read("commands")
    status = stored.mirror_status(cluster.live()[0], "headquarters")
    for counter in ("gaps", "missing_records", "possible_duplicate_batches", "conflicts"):
        assert status[counter] == 0, counter
    assert stored.mirror_status(cluster.live()[0], "archive")["link"] == "paused"


def assert_mqtt_continues(cluster, expected):
    one, other = cluster.live()
    for client_id, pending in expected["sessions"].items():
        client = connect(one, client_id, clean=False)
        assert client.session_present
        # A new message marks the end: anything extra would arrive before it.
        marker = [pending[-1][0], "in the cluster"]
        stored.publish(other, *marker)
        assert [receive(client) for _ in range(len(pending) + 1)] == [*pending, marker]
        client.disconnect()

    client = connect(other, "reader")
    assert client.subscribe(1, ("status/#", 1)) == [1]
    assert dict(receive(client) for _ in expected["retained"]) == expected["retained"]
    assert one.admin_json("/mqtt")["retained_messages"] == len(expected["retained"])

    unreleased = expected["unreleased"]
    topic, payload, packet_id = (unreleased[key] for key in ("topic", "payload", "packet_id"))
    client = connect(other, unreleased["client"], clean=False)
    for text, is_resend in ((payload, True), ("same packet id, new message", False)):
        client.publish(topic, text, qos=2, packet_id=packet_id, dup=is_resend)
        client.expect(mqtt_client.PUBREC, packet_id)
        client.release(packet_id)
        client.expect(mqtt_client.PUBCOMP, packet_id)
    values = [one.value.decode() for one in read(cluster, "mqtt") if one.key == topic.encode()]
    assert values == [payload, "same packet id, new message"]
