"""Two gateways that mirror all topics to each other: each has every record once, and no topic without end."""

from confluent_kafka.admin import AdminClient

from support.downlink import send
from support.mirror import create_topic, partitions, read_messages, wait_for, write_config


def start_both(tmp_path, start_broker, **keys):
    """Gateways A and B, each the centre of the other one."""
    both = [start_broker.without_start(tmp_path / site) for site in "AB"]
    for site, gateway, other in zip("AB", both, reversed(both), strict=True):
        directory = tmp_path / f"of-{site}"
        directory.mkdir()
        config = write_config(directory, other.bootstrap, site=site, topics=["*"], **keys)
        gateway.flags = ["--config", str(config), "--memory", "130M", "--shards", "1"]
        gateway.start()
    return both


def topics(gateway):
    """The topics that an application sees."""
    admin = AdminClient({"bootstrap.servers": gateway.bootstrap, "log_level": 0})
    return {name for name in admin.list_topics(timeout=20).topics if not name.startswith("__")}


def lanes(gateway):
    """Cursor by topic, where the mirror has looked at everything."""
    found = [one for one in partitions(gateway) if one["cursor"] == one["high_watermark"]]
    return {one["topic"]: int(one["cursor"]) for one in found}


def values(gateway, topic):
    return sorted(message.value() for message in read_messages(gateway.bootstrap, topic))


def test_one_topic_of_both_has_each_record_once(tmp_path, start_broker):
    a, b = start_both(tmp_path, start_broker, target="{topic}")
    create_topic(a, "events", {}, partitions=1)
    send(a, [b"a1", b"a2"], "events")
    wait_for(lambda: lanes(b).get("events") == 2)
    send(b, [b"b1"], "events")
    for gateway in (a, b):
        wait_for(lambda: lanes(gateway).get("events") == 3)
        assert values(gateway, "events") == [b"a1", b"a2", b"b1"]


def test_topics_of_each_other_make_no_topics(tmp_path, start_broker):
    a, b = start_both(tmp_path, start_broker, target="{site}.{topic}")
    for gateway, value in ((a, b"a1"), (b, b"b1")):
        create_topic(gateway, "events", {}, partitions=1)
        send(gateway, [value], "events")
    wait_for(lambda: lanes(a) == {"events": 1, "B.events": 1})
    wait_for(lambda: lanes(b) == {"events": 1, "A.events": 1})
    # What is produced now passes whatever the mirrors had left to do before.
    send(a, [b"a2"], "events")
    wait_for(lambda: lanes(b).get("A.events") == 2)
    assert (topics(a), topics(b)) == ({"events", "B.events"}, {"events", "A.events"})
    assert values(b, "A.events") == [b"a1", b"a2"]
