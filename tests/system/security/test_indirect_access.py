"""No right or quota can be bypassed through a fetch session, a record or another connection."""

import contextlib
import time

import pytest

from support.kafka import OwnerConnection, Record, batch
from support.mqtt_client import PUBACK
from support.secure import SecureMqtt, Site, set_quota

TOPIC_AUTHORIZATION_FAILED, FETCH_SESSION_ID_NOT_FOUND = 29, 70
NOW_MS = 1_700_000_000_000
GZIP = 1


def fetch_fields(topic, session_id=0, session_epoch=-1):
    wanted = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    return {
        "replica_id": -1,
        "max_wait_ms": 0,
        "min_bytes": 1,
        "max_bytes": 1 << 20,
        "session_id": session_id,
        "session_epoch": session_epoch,
        "topics": [{"topic": topic, "partitions": [wanted]}] if topic else [],
        "forgotten_topics_data": [],
    }


@pytest.mark.default
def test_a_fetch_session_belongs_to_its_user(tmp_path):
    with Site(tmp_path) as site:
        site.cli("topic", "create", "t")
        site.add_user("root")
        site.add_user("guest")
        with site.kafka("root") as root:
            session = root.ask("Fetch", 11, **fetch_fields("t", 0, 0)).session_id
        with site.kafka("guest") as guest:
            response = guest.ask("Fetch", 11, **fetch_fields(None, session, 1))
            assert (response.error_code, response.responses) == (FETCH_SESSION_ID_NOT_FOUND, [])
            for closing in (0, -1):
                guest.ask("Fetch", 11, **fetch_fields(None, session, closing))
        with site.kafka("root") as root:
            response = root.ask("Fetch", 11, **fetch_fields(None, session, 1))
            assert (response.error_code, response.session_id) == (0, session)


@pytest.mark.default
def test_a_record_reaches_no_mqtt_topic_that_its_producer_is_denied(tmp_path):
    settings = {"mqtt.publish.rules": "notes -> notes/{key}", "mqtt.rules": "plant/# -> plant"}
    with Site(tmp_path, settings) as site:
        site.add_user("ada")
        for topic in ("notes", "plant", "mqtt", "other"):
            site.cli("topic", "create", topic)
        site.allow("ada", "write", "--topic", "*", "--mqtt", "own/%u", "--mqtt", "id/%c")
        site.cli("acl", "create", "--user", "ada", "--deny", "write", "--mqtt", "notes/boss/#")
        with site.kafka("ada") as ada:
            for topic, key, chosen, is_allowed in [
                ("notes", b"a", [], True),
                ("notes", b"a", [b"notes/a"], True),
                ("notes", b"a", [b"own/ada"], True),
                ("other", b"a", [b"plant/valve"], True),
                ("mqtt", b"a", [], True),
                ("notes", b"boss/x", [], False),
                ("notes", b"boss/x", [b"no/+/topic"], False),
                ("notes", b"a", [b"own/ada", b"plant/valve"], False),
                ("notes", b"a", [b"id/wire"], False),
                ("plant", b"a", [b"plant/valve"], False),
                ("mqtt", b"a", [b"plant/valve"], False),
            ]:
                headers = [("mqtt.topic", one) for one in chosen]
                records = [Record(b"a", bytes(999), NOW_MS), Record(key, b"", NOW_MS, headers)]
                for codec in (0, GZIP):
                    code = ada.try_produce(topic, 0, batch(records, codec)).error_code
                    assert code == (0 if is_allowed else TOPIC_AUTHORIZATION_FAILED), (key, chosen)
        site.audited(event="denied", user="ada", request="Produce", resource="Mqtt:notes/boss/x")


@pytest.mark.default
def test_many_connections_share_one_consumer_quota(site):
    site.allow("ada", "read", "--topic", "t")
    site.cli("topic", "create", "t")
    with OwnerConnection(site.bootstrap) as operator:
        operator.produce("t", 0, batch([Record(None, bytes(500_000), NOW_MS)]))
    set_quota(site, "consumer_byte_rate", 1000, user="ada")
    with contextlib.ExitStack() as stack:
        opened = [stack.enter_context(site.kafka("ada")) for _ in range(6)]
        responses = [one.ask("Fetch", 11, **fetch_fields("t")) for one in opened]
    served = [bool(one.responses[0].partitions[0].records) for one in responses]
    assert served == [True] + [False] * 5
    assert all(one.throttle_time_ms > 100_000 for one in responses)


@pytest.mark.parametrize("protocol", ["kafka", "mqtt"])
def test_a_producer_quota_holds_across_reconnects(site, protocol):
    site.allow("ada", "write", "--topic", "t", "--mqtt", "#")
    site.cli("topic", "create", "t")
    set_quota(site, "producer_byte_rate", 200, user="ada")
    start = time.monotonic()
    for _ in range(8):
        if protocol == "kafka":
            with site.kafka("ada") as ada:
                ada.produce("t", 0, batch([Record(None, b"x" * 30, NOW_MS)]))
        else:
            sensor = SecureMqtt(site, "ada")
            sensor.publish("a", bytes(150), qos=1, packet_id=1)
            assert sensor.acknowledged(PUBACK, 1) == 0
            sensor.socket.close()
    # Seven requests of over 120 bytes are paid for before the last, less one second of burst.
    assert time.monotonic() - start >= 7 * 120 / 200 - 1


def test_a_connected_producer_gets_its_response_before_it_pauses_for_a_neighbour(site):
    site.allow("ada", "write", "--topic", "t")
    site.cli("topic", "create", "t")
    set_quota(site, "producer_byte_rate", 10_000, user="ada")

    def throttle_ms(connection, size):
        partition = {"index": 0, "records": batch([Record(None, bytes(size), NOW_MS)])}
        fields = {"transactional_id": None, "acks": 1, "timeout_ms": 30000}
        data = [{"name": "t", "partition_data": [partition]}]
        return connection.ask("Produce", 9, topic_data=data, **fields).throttle_time_ms

    with site.kafka("ada") as quiet, site.kafka("ada") as neighbour:
        assert throttle_ms(quiet, 10) == 0
        assert throttle_ms(neighbour, 200_000) > 10_000
        assert throttle_ms(quiet, 10) > 10_000


def test_no_secret_of_a_refused_config_is_in_the_audit_trail(site):
    configs = [
        {"name": "ssl.keystore.password", "value": "canary-1"},
        {"name": "sasl.jaas.config", "value": 'PlainLoginModule required password="canary-2";'},
        {"name": "retention.ms", "value": "canary-3"},
        {"name": "segment.ms", "value": "60000"},
    ]
    resource = {"resource_type": 4, "resource_name": "", "configs": configs}
    topic = {"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs}
    with OwnerConnection(site.bootstrap) as operator:
        operator.ask("AlterConfigs", 1, resources=[resource], validate_only=False)
        operator.ask("CreateTopics", 5, topics=[topic | {"assignments": []}], timeout_ms=1000)
    for request in ("AlterConfigs", "CreateTopics"):
        detail = site.audited(event="change", request=request)["detail"]
        assert "ssl.keystore.password=(hidden)" in detail and "segment.ms=60000" in detail
    assert "canary" not in str(site.audit()) + site.log()
