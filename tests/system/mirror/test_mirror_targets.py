"""Where mirrored records go: the right cluster, topic names and settings, replies, and retries."""

import json
import random
import re

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from support.downlink import KEYS, TOPIC, has_topic, wait_until_brought
from support.mirror import (
    create_topic,
    delete_topic,
    mirror_command,
    read_messages,
    status,
    wait_for,
    write_config,
)
from support.producers import deliver

BOTH = ["kafka", pytest.param("sluice", marks=pytest.mark.default)]


def produce(broker, topic, value, partition=0, **fields):
    settings = {"message.max.bytes": 4_000_000, "enable.idempotence": True}
    deliver(broker, topic, [value], settings, partition=partition, **fields)


def admin_of(broker):
    return AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})


def settings_of(broker, topic):
    admin = admin_of(broker)
    (future,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name: entry.value for name, entry in future.result(30).items()}


def set_config(broker, topic, name, value):
    admin = admin_of(broker)
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", topic, incremental_configs=[entry])
    admin.incremental_alter_configs([resource])[resource].result(30)
    wait_for(lambda: settings_of(broker, topic)[name] == value)


def placed(broker, topic):
    return sorted((one.partition(), one.value()) for one in read_messages(broker.bootstrap, topic))


def counter(gateway, name):
    """A field of the status; 0 in the moment before the mirror has started."""
    mirrors = json.loads(mirror_command(gateway, "status", "--output", "json"))["mirrors"]
    return mirrors[0][name] if mirrors else 0


@pytest.mark.default
def test_a_centre_that_advertises_the_gateways_address_is_reported(start_broker, tmp_path):
    gateway = start_broker.without_start(tmp_path / "gateway")
    centre = start_broker.without_start(tmp_path / "centre")
    centre.flags = ["--shards", "1", "--advertise", gateway.bootstrap]
    centre.start()
    gateway.flags = ["--config", str(write_config(tmp_path, centre.bootstrap)), "--shards", "1"]
    gateway.start()
    produce(gateway, "events", b"once")
    wait_for(lambda: f"{gateway.bootstrap}: the broker is this gateway itself" in gateway.log())
    assert status(gateway)["lag_records"] == 1
    assert placed(gateway, "events") == [(0, b"once")]


@pytest.mark.default
def test_replies_that_hand_on_headers_arrive_in_both_directions(mirrored):
    pair = mirrored("sluice", shards=2, **KEYS)
    gateway, centre = pair.gateway, pair.centre
    create_topic(centre, TOPIC, {}, partitions=1)
    create_topic(gateway, "events", {}, partitions=1)
    produce(centre, TOPIC, b"open the valve", headers=[("trace", b"7")])
    (command,) = wait_until_brought(gateway, 1)
    produce(gateway, "events", b"how far?", headers=command.headers())
    wait_for(lambda: counter(gateway, "records") == 1)
    (question,) = read_messages(centre.bootstrap, "events")
    assert [key for key, _ in question.headers()] == ["trace", "_o"]
    produce(centre, TOPIC, question.value(), headers=question.headers())
    produce(centre, TOPIC, b"half", headers=question.headers())
    brought = [one.value() for one in wait_until_brought(gateway, 2)]
    assert brought == [b"open the valve", b"half"]
    assert "to prevent a loop" in gateway.log()


@pytest.mark.default
def test_a_reply_arrives_after_its_original_is_deleted(mirrored):
    pair = mirrored("sluice", **KEYS)
    gateway, centre = pair.gateway, pair.centre
    create_topic(centre, TOPIC, {}, partitions=1)
    produce(gateway, "events", b"how far?")
    wait_for(lambda: counter(gateway, "records") == 1)
    (question,) = read_messages(centre.bootstrap, "events")
    delete_topic(gateway, "events")
    produce(centre, TOPIC, b"half", headers=question.headers())
    assert [one.value() for one in wait_until_brought(gateway, 1, seconds=20)] == [b"half"]


@pytest.mark.default
@pytest.mark.parametrize("is_deleted", [False, True])
def test_in_a_target_topic_only_the_copy_is_skipped(mirrored, is_deleted):
    pair = mirrored("sluice", **KEYS, target="commands.{topic}")
    gateway, centre, target = pair.gateway, pair.centre, "commands.events"
    produce(gateway, "events", b"order", headers=[("status", b"new")])
    wait_for(lambda: "they are copies of records that site gateway-1 sent" in gateway.log())
    (copy,) = read_messages(centre.bootstrap, target)
    if is_deleted:
        delete_topic(gateway, "events")
    produce(centre, target, b"order", headers=copy.headers())
    produce(centre, target, b"order", headers=[*copy.headers(), ("status", b"approved")])
    (reply,) = wait_until_brought(gateway, 1, target, seconds=20)
    assert ("status", b"approved") in reply.headers()


@pytest.mark.default
def test_a_retry_of_a_compacted_topic_needs_force(mirrored):
    pair = mirrored("sluice", shards=2)
    gateway, centre = pair.gateway, pair.centre
    old = random.Random(1).randbytes(5000)
    create_topic(centre, "events", {"max.message.bytes": "1000"}, partitions=1)
    create_topic(gateway, "events", {"cleanup.policy": "compact"}, partitions=1)
    produce(gateway, "events", old, key=b"dev")
    produce(gateway, "events", b"new", key=b"dev")
    wait_for(lambda: (counter(gateway, "dead_letters"), counter(gateway, "records")) == (1, 1))
    set_config(centre, "events", "max.message.bytes", "100000")
    with pytest.raises(AssertionError, match="overwrite newer values of their keys: events;"):
        mirror_command(gateway, "retry", "hq")
    assert placed(centre, "events") == [(0, b"new")]
    rows = json.loads(mirror_command(gateway, "retry", "hq", "--force", "--output", "json"))
    assert [row["queued"] for row in rows] == [1]
    wait_for(lambda: counter(gateway, "records") == 2)
    assert [one.value() for one in read_messages(centre.bootstrap, "events")] == [b"new", old]


@pytest.mark.default
def test_retention_keeps_queued_dead_letters_until_they_are_sent(mirrored):
    flags = ["--log-retention-check-interval-ms", "100"]
    pair = mirrored("sluice", topics=["events"], flags=flags)
    gateway, centre, letters = pair.gateway, pair.centre, "events.dead-letter"
    large = random.Random(1).randbytes(5000)
    create_topic(centre, "events", {"max.message.bytes": "1000"}, partitions=1)
    create_topic(gateway, "events", {}, partitions=1)
    produce(gateway, "events", large)
    wait_for(lambda: counter(gateway, "dead_letters") == 1)
    set_config(centre, "events", "max.message.bytes", "100000")
    mirror_command(gateway, "pause", "hq")
    mirror_command(gateway, "retry", "hq")
    set_config(gateway, letters, "retention.ms", "1")

    def expires(topic):
        """Waits until retention has deleted a new record, and all before it."""
        produce(gateway, topic, b"expires")
        consumer = Consumer({"bootstrap.servers": gateway.bootstrap, "group.id": "-"})
        wait_for(lambda: len(set(consumer.get_watermark_offsets(TopicPartition(topic, 0)))) == 1)
        consumer.close()

    create_topic(gateway, "witness", {"retention.ms": "1"}, partitions=1)
    expires("witness")
    gateway.stop()
    gateway.start()
    expires("witness")
    assert placed(gateway, letters) == [(0, large)]
    mirror_command(gateway, "resume", "hq")
    wait_for(lambda: placed(centre, "events") == [(0, large)])
    expires(letters)


@pytest.mark.parametrize("kind", BOTH)
def test_a_created_target_keeps_the_data_of_its_source_whole(mirrored, kind):
    pair = mirrored(kind)
    gateway, centre = pair.gateway, pair.centre
    create_topic(gateway, "events.state", {"cleanup.policy": "compact"}, partitions=1)
    create_topic(gateway, "events.short", {"retention.ms": "60000"}, partitions=1)
    create_topic(gateway, "events.large", {"retention.ms": "-1"}, partitions=1)
    set_config(gateway, "events.large", "max.message.bytes", "3000000")
    produce(gateway, "events.state", b"open", key=b"valve")
    produce(gateway, "events.short", b"21.5")
    produce(gateway, "events.large", random.Random(1).randbytes(2_000_000))
    wait_for(lambda: counter(gateway, "records") == 3, 90)
    assert settings_of(centre, "events.state")["cleanup.policy"] == "compact"
    assert settings_of(centre, "events.short")["retention.ms"] == "604800000"
    assert settings_of(centre, "events.large")["retention.ms"] == "-1"


@pytest.mark.parametrize("kind", BOTH)
def test_a_retry_sends_each_dead_letter_once_to_its_partition(mirrored, kind):
    pair = mirrored(kind, shards=2, topics=["*"], partitions="preserve")
    gateway, centre = pair.gateway, pair.centre
    create_topic(centre, "events", {"max.message.bytes": "1000"}, partitions=3)
    create_topic(gateway, "events", {}, partitions=3)
    large = [(partition, random.Random(partition).randbytes(5000)) for partition in (1, 2)]
    for partition, value in large:
        produce(gateway, "events", value, partition, headers=[("own", b"1")])
    wait_for(lambda: counter(gateway, "dead_letters") == 2, 90)

    def retry(*options):
        rows = json.loads(mirror_command(gateway, "retry", "hq", "--output", "json", *options))
        return [(row["topic"], row["queued"]) for row in rows]

    # Too early: they are rejected again and wait for the next request.
    assert retry() == [("events.dead-letter", 2)]
    wait_for(lambda: counter(gateway, "dead_letters") == 4, 90)
    set_config(centre, "events", "max.message.bytes", "100000")
    wait_for(lambda: counter(gateway, "lag_records") == 0)
    gateway.stop()
    gateway.start()
    wait_for(lambda: counter(gateway, "dead_letters") == 4)
    mirror_command(gateway, "pause", "hq")
    assert retry("--topic", "events") == [("events.dead-letter", 2)]
    gateway.kill()
    gateway.start()
    wait_for(lambda: counter(gateway, "link") == "paused")
    mirror_command(gateway, "resume", "hq")
    wait_for(lambda: counter(gateway, "records") == 2, 90)
    assert retry() == []
    assert placed(centre, "events") == large
    for record in read_messages(centre.bootstrap, "events"):
        assert [key for key, _ in record.headers()] == ["own", "_o", "_o"]
    assert not has_topic(centre, "events.dead-letter")


@pytest.mark.default
def test_a_site_that_is_not_ascii_keeps_its_own_label_over_restarts(mirrored):
    pair = mirrored("sluice", site="Завод", target="{site}.{topic}", topics=[".*", "Other"])
    gateway = pair.gateway
    for count in (1, 2):
        produce(gateway, "other", b"%d" % count)
        wait_for(lambda: counter(gateway, "records") > 0 and counter(gateway, "lag_records") == 0)
        wait_for(lambda: "pattern `Other` matches no topic" in gateway.log())
        gateway.stop()
        gateway.start()
    (name,) = [one for one in admin_of(pair.centre).list_topics(timeout=20).topics if "." in one]
    assert re.fullmatch(r"_____-[0-9a-f]{8}\.other", name)
    wait_for(lambda: [value for _, value in placed(pair.centre, name)] == [b"1", b"2"])


@pytest.mark.parametrize("mapping", ["sticky", "key"])
def test_idle_partitions_follow_a_target_that_returns_smaller(mirrored, mapping):
    pair = mirrored("sluice", partitions=mapping)
    gateway, centre = pair.gateway, pair.centre

    def deliver(partitions, total):
        for partition in partitions:
            produce(gateway, "events", b"1", partition, key=b"%d" % partition)
        wait_for(lambda: len(read_messages(centre.bootstrap, "events")) == total, 30)

    for broker in (centre, gateway):
        create_topic(broker, "events", {}, partitions=4)
    deliver(range(4), 4)
    delete_topic(centre, "events")
    create_topic(centre, "events", {}, partitions=1)
    # The others learn of the change from this one's metadata, and get no error themselves.
    deliver([0], 1)
    deliver([1, 2, 3], 4)
    wait_for(lambda: "cannot deliver" not in gateway.status_text(), 30)
