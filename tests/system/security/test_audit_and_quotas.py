"""The audit trail, and quotas."""

import json
import time

import pytest

from support import Broker, wait_until
from support.kafka import Connection, OwnerConnection, Record, batch
from support.mqtt_client import PUBACK
from support.secure import AUDIT, SecureConnection, SecureMqtt, Site, set_quota, table

pytestmark = pytest.mark.default

INVALID_TOPIC, INVALID_CONFIG = 17, 40


def test_logins_denials_and_changes_are_recorded_and_names_stay_text(site):
    name = 'x"}\n{"event":"login"}\x1b[2J'
    with SecureConnection(site.address("sasl"), site.context()) as client:
        assert client.plain(name, "wrong") != 0
    site.allow("ada", "create", "--topic", "mine")
    with site.kafka("ada") as ada:
        topics = [
            {"name": one, "num_partitions": 1, "replication_factor": 1} for one in ("mine", name)
        ]
        ada.ask("CreateTopics", 4, topics=topics)
    site.cli("acl", "delete", "--user", "ada")
    # The last records are stored by the stop at the latest.
    site.stop()
    site.start()
    rule = "Acl:Allow User:ada Create on Topic Literal mine from *"
    records = site.audit()
    for fields in [
        {"event": "login_failed", "user": name, "listener": "sasl", "address": "127.0.0.1"},
        {"event": "login", "user": "ada", "mechanism": "SCRAM-SHA-256"},
        {"event": "denied", "user": "ada", "operation": "Create", "resource": f"Topic:{name}"},
        {"event": "change", "user": "ada", "resource": "Topic:mine", "result": "NONE"},
        {"event": "change", "user": "ANONYMOUS", "resource": "User:ada", "result": "NONE"},
        {"event": "change", "request": "CreateAcls", "resource": rule, "result": "NONE"},
        {"event": "change", "request": "DeleteAcls", "resource": rule, "detail": ""},
    ]:
        assert any(fields.items() <= one.items() for one in records), fields
    assert "\x1b" not in site.log()
    assert '\n{"event"' not in site.log()


def test_not_even_the_operator_writes_deletes_or_trims_the_trail(site):
    site.audited(event="change")
    with OwnerConnection(site.bootstrap) as operator:
        forged = batch([Record(b"k", b"{}", 1_700_000_000_000)])
        assert operator.try_produce(AUDIT, 0, forged).error_code == INVALID_TOPIC
        deleted = operator.ask("DeleteTopics", 4, topic_names=[AUDIT], timeout_ms=30000)
        assert deleted.responses[0].error_code == INVALID_TOPIC
        topics = [{"name": AUDIT, "partitions": [{"partition_index": 0, "offset": -1}]}]
        trimmed = operator.ask("DeleteRecords", 2, topics=topics, timeout_ms=30000)
        assert trimmed.topics[0].partitions[0].error_code == INVALID_TOPIC
        for name, value, code in [
            ("retention.ms", "1", INVALID_CONFIG),
            ("retention.bytes", "1000", INVALID_CONFIG),
            ("cleanup.policy", "compact", INVALID_CONFIG),
            ("retention.bytes", str(1 << 30), 0),
        ]:
            change = {"name": name, "config_operation": 0, "value": value}
            resources = [{"resource_type": 2, "resource_name": AUDIT, "configs": [change]}]
            altered = operator.ask("IncrementalAlterConfigs", 1, resources=resources)
            assert altered.responses[0].error_code == code, name
    site.audited(request="DeleteTopics", result="INVALID_TOPIC_EXCEPTION")


def test_reading_the_trail_needs_a_rule_that_names_it(site):
    site.audited(event="change")
    site.allow("ada", "all", "--topic", "*")
    partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]
    fetch = {"replica_id": -1, "topics": [{"topic": AUDIT, "partitions": partitions}]}
    with site.kafka("ada") as ada:
        assert ada.ask("Fetch", 12, **fetch).responses[0].partitions[0].error_code == 29
        site.allow("ada", "read", "--topic", AUDIT)
        assert ada.read(AUDIT)


def test_a_flood_of_denials_is_bounded_and_counted(site):
    with site.kafka("ada") as ada:
        for request in range(120):
            names = [{"name": f"topic-{request}-{number}"} for number in range(40)]
            ada.ask("Metadata", 4, topics=names, allow_auto_topic_creation=False)
    site.cli("topic", "create", "after")
    site.stop()
    site.start()
    records = site.audit()
    recorded = sum(one["event"] == "denied" for one in records)
    dropped = sum(one["dropped"]["denied"] for one in records if one["event"] == "omitted")
    assert recorded < 120 * 32
    assert recorded + dropped == 120 * 40
    assert any(one.get("resource") == "Topic:after" for one in records)


def test_a_flood_of_topic_changes_hides_no_change_of_users(site):
    site.allow("ada", "create,write", "--topic", "*")
    with site.kafka("ada") as ada:
        for request in range(60):
            names = [{"name": f"{request} {number}".ljust(1000, "x")} for number in range(60)]
            ada.ask("Metadata", 4, topics=names, allow_auto_topic_creation=True)
    site.add_user("phantom")
    site.stop()
    site.start()
    records = site.audit()
    assert any(one["dropped"]["topic_change"] for one in records if one["event"] == "omitted")
    assert sum(one.get("resource") == "User:phantom" for one in records) == 2


def test_a_mirror_forwards_the_trail_only_if_it_names_it(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        mirrors = "".join(
            table(
                "mirror",
                {
                    "name": name,
                    "bootstrap": centre.bootstrap,
                    "topics": [pattern],
                    "target": name + ".{topic}",
                    "linger.ms": 0,
                },
            )
            for name, pattern in (("all", "*"), ("named", AUDIT))
        )
        with Site(tmp_path / "site", tables=mirrors) as site:
            site.add_user("ada")
            site.cli("produce", "t", stdin="one\n")

            def topics():
                return {
                    one["name"]
                    for one in json.loads(centre.cli("topic", "list", "--output", "json").stdout)
                }

            wait_until(lambda: topics() == {"all.t", f"named.{AUDIT}"}, "the two target topics")
            with Connection(centre.bootstrap) as reader:
                records = wait_until(lambda: reader.read(f"named.{AUDIT}"), "the records")
            assert json.loads(records[0].value) == site.audit()[0]


def test_the_most_specific_quota_throttles_its_client(site):
    site.allow("ada", "all", "--topic", "t")
    site.cli("topic", "create", "t")
    data = [
        {
            "name": "t",
            "partition_data": [
                {"index": 0, "records": batch([Record(None, bytes(100_000), 1_700_000_000_000)])}
            ],
        }
    ]

    def throttle_ms():
        with site.kafka("ada") as ada:
            return ada.ask(
                "Produce", 9, transactional_id=None, acks=1, timeout_ms=30000, topic_data=data
            ).throttle_time_ms

    assert throttle_ms() == 0
    # Each takes precedence over the one before, and halves the rate.
    entities = [
        {"client_id": None},
        {"client_id": "wire"},
        {"user": None},
        {"user": "ada"},
        {"user": "ada", "client_id": "wire"},
    ]
    for step, entity in enumerate(entities):
        set_quota(site, "producer_byte_rate", 128 >> step, **entity)
        assert throttle_ms() == pytest.approx(100_000_000 / (128 >> step), rel=0.2), entity
    with OwnerConnection(site.bootstrap) as operator:
        named = [{"entity_type": "user", "match_type": 0, "match": "ada"}]
        for strict, count in ((False, 2), (True, 1)):
            assert (
                len(
                    operator.ask("DescribeClientQuotas", 1, components=named, strict=strict).entries
                )
                == count
            )
    for entity in entities:
        set_quota(site, "producer_byte_rate", None, **entity)
    assert throttle_ms() == 0


def test_a_client_that_ignores_the_throttle_time_is_slowed_down(site):
    site.allow("ada", "all", "--topic", "t", "--mqtt", "#")
    site.cli("topic", "create", "t")
    for key in ("producer_byte_rate", "consumer_byte_rate"):
        set_quota(site, key, 200_000, user="ada")
    records = batch([Record(None, bytes(400_000), 1_700_000_000_000)])
    sensor = SecureMqtt(site, "ada")

    def publish():
        sensor.publish("a", bytes(500_000), qos=1, packet_id=1)
        assert sensor.acknowledged(PUBACK, 1) == 0

    with site.kafka("ada") as ada:
        # Two seconds' worth each, of which one is the burst.
        for transfer in (lambda: ada.produce("t", 0, records), lambda: ada.read("t"), publish):
            start = time.monotonic()
            transfer()
            ada.ask("ApiVersions", 0)
            assert time.monotonic() - start >= 0.95
