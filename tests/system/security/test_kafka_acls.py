"""Every Kafka API, without and with the rule that it needs. Apache Kafka is the reference."""

import contextlib
import hashlib
import subprocess
from pathlib import Path

import pytest

from support import free_port, wait_until
from support.consumer_group import Member, converge, describe
from support.kafka import OwnerConnection, Record, batch, checked
from support.secure import PASSWORD, SecureConnection, Site
from wire import ATTRIBUTES, TRANSACTIONAL, changed, message_class

TOPIC, GROUP, CLUSTER, TRANSACTION = 2, 3, 4, 5
READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE = 3, 4, 5, 6, 7, 8
DESCRIBE_CONFIGS, ALTER_CONFIGS = 10, 11
TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTION_DENIED = 29, 30, 31, 53
DENIALS = {TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTION_DENIED}
# ConsumerGroupHeartbeat and ConsumerGroupDescribe, which have a test of their own.
CONSUMER_PROTOCOL = {68, 69}

# The APIs that need no rule, and what keeps them from revealing anything.
OPEN = {
    17: "SaslHandshake",
    18: "ApiVersions",
    36: "SaslAuthenticate",
    16: "ListGroups: test_lists_show_only_what_may_be_described",
    60: "DescribeCluster: test_lists_show_only_what_may_be_described",
    66: "ListTransactions: test_transactions_show_only_what_may_be_described",
}

RECORDS = batch([Record(None, b"v", 1_700_000_000_000)])
PRODUCER = {"transactional_id": "x", "producer_id": 10**9, "producer_epoch": 0}
FLAGGED = changed(
    batch([Record(None, b"v", 1_700_000_000_000)], producer=(10**9, 0, 0)),
    [(ATTRIBUTES, ">h", TRANSACTIONAL)],
)
IN_TRANSACTION = [{"name": "t", "partition_data": [{"index": 0, "records": FLAGGED}]}]
SALTED = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), b"salt", 4096)


def on_topic(operation, name="t"):
    return TOPIC, name, operation, TOPIC_DENIED


def on_group(operation, name="g"):
    return GROUP, name, operation, GROUP_DENIED


def on_transaction(operation):
    return TRANSACTION, "x", operation, TRANSACTION_DENIED


def on_cluster(operation):
    return CLUSTER, "kafka-cluster", operation, CLUSTER_DENIED


def rule(user, resource_type, name, operation, *, permission=3, pattern=3):
    return {
        "resource_type": resource_type,
        "resource_name": name,
        "resource_pattern_type": pattern,
        "principal": f"User:{user}",
        "host": "*",
        "operation": operation,
        "permission_type": permission,
    }


def credential(user):
    return {
        "name": user,
        "mechanism": 1,
        "iterations": 4096,
        "salt": b"salt",
        "salted_password": SALTED,
    }


def produce(*topics):
    data = [{"name": one, "partition_data": [{"index": 0, "records": RECORDS}]} for one in topics]
    return {"transactional_id": None, "acks": -1, "timeout_ms": 30000, "topic_data": data}


def topics_with(partition, key="name", names=("t",)):
    return [{key: name, "partitions": [partition]} for name in names]


def acl_filter(principal):
    return {
        "resource_type_filter": 1,
        "resource_name_filter": None,
        "pattern_type_filter": 1,
        "principal_filter": principal,
        "host_filter": None,
        "operation": 1,
        "permission_type": 1,
    }


def configs(resource_type, name, **more):
    return {"resources": [{"resource_type": resource_type, "resource_name": name, **more}]}


MEMBER = {"group_id": "g", "member_id": "unknown"}
COMMIT = {"partition_index": 0, "committed_offset": 0}
FETCH = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}
INDEXES = [{"name": "t", "partition_indexes": [0]}]
JOIN = {
    "session_timeout_ms": 10000,
    "rebalance_timeout_ms": 10000,
    "protocol_type": "c",
    "protocols": [{"name": "p", "metadata": b""}],
}
QUOTA = {
    "entity": [{"entity_type": "user", "entity_name": "other"}],
    "ops": [{"key": "producer_byte_rate", "value": 1e9, "remove": False}],
}

# API, versions, fields, and the rules that it needs in the order in which they are checked.
CASES = [
    ("Produce", (3, 9), produce("t"), [on_topic(WRITE)]),
    ("Produce", (9,), produce("absent"), [on_topic(WRITE, "absent")]),
    ("Fetch", (4, 12), {"replica_id": -1, "topics": topics_with(FETCH, "topic")}, [on_topic(READ)]),
    (
        "ListOffsets",
        (1, 7),
        {"replica_id": -1, "topics": topics_with({"partition_index": 0, "timestamp": -1})},
        [on_topic(DESCRIBE)],
    ),
    ("Metadata", (0, 12), {"topics": [{"name": "t"}]}, [on_topic(DESCRIBE)]),
    (
        "Metadata",
        (12,),
        {"topics": [{"name": "auto"}], "allow_auto_topic_creation": True},
        [on_topic(DESCRIBE, "auto"), on_topic(CREATE, "auto")],
    ),
    (
        "OffsetCommit",
        (2, 8),
        {"group_id": "g", "topics": topics_with(COMMIT)},
        [on_group(READ), on_topic(READ)],
    ),
    (
        "OffsetFetch",
        (1, 7),
        {"group_id": "g", "topics": INDEXES},
        [on_group(DESCRIBE), on_topic(DESCRIBE)],
    ),
    (
        "OffsetFetch",
        (8,),
        {"groups": [{"group_id": "g", "topics": INDEXES}]},
        [on_group(DESCRIBE), on_topic(DESCRIBE)],
    ),
    ("FindCoordinator", (0, 3), {"key": "g"}, [on_group(DESCRIBE)]),
    ("FindCoordinator", (4,), {"coordinator_keys": ["g"]}, [on_group(DESCRIBE)]),
    ("JoinGroup", (0, 7), MEMBER | JOIN, [on_group(READ)]),
    ("Heartbeat", (4,), MEMBER, [on_group(READ)]),
    ("LeaveGroup", (2,), MEMBER, [on_group(READ)]),
    ("SyncGroup", (4,), MEMBER | {"assignments": []}, [on_group(READ)]),
    ("DescribeGroups", (5,), {"groups": ["g"]}, [on_group(DESCRIBE)]),
    (
        "CreateTopics",
        (4,),
        {"topics": [{"name": "new", "num_partitions": 1, "replication_factor": 1}]},
        [on_topic(CREATE, "new")],
    ),
    (
        "DeleteTopics",
        (4,),
        {"topic_names": ["doomed"], "timeout_ms": 30000},
        [on_topic(DELETE, "doomed")],
    ),
    (
        "DeleteTopics",
        (6,),
        {"topics": [{"name": "doomed6"}], "timeout_ms": 30000},
        [on_topic(DELETE, "doomed6")],
    ),
    (
        "DeleteRecords",
        (2,),
        {"topics": topics_with({"partition_index": 0, "offset": 0}), "timeout_ms": 30000},
        [on_topic(DELETE)],
    ),
    ("InitProducerId", (4,), {"transactional_id": None}, [(TOPIC, "t", WRITE, CLUSTER_DENIED)]),
    (
        "OffsetForLeaderEpoch",
        (4,),
        {"topics": topics_with({"partition": 0, "leader_epoch": 0}, "topic")},
        [on_topic(DESCRIBE)],
    ),
    ("DescribeAcls", (3,), acl_filter(None), [on_cluster(DESCRIBE)]),
    ("CreateAcls", (3,), {"creations": [rule("other", TOPIC, "t", READ)]}, [on_cluster(ALTER)]),
    ("DeleteAcls", (3,), {"filters": [acl_filter("User:other")]}, [on_cluster(ALTER)]),
    (
        "DescribeConfigs",
        (4,),
        configs(2, "t", configuration_keys=None),
        [on_topic(DESCRIBE_CONFIGS)],
    ),
    (
        "DescribeConfigs",
        (4,),
        configs(4, "", configuration_keys=None),
        [on_cluster(DESCRIBE_CONFIGS)],
    ),
    ("AlterConfigs", (2,), configs(2, "t", configs=[]), [on_topic(ALTER_CONFIGS)]),
    ("IncrementalAlterConfigs", (1,), configs(2, "t", configs=[]), [on_topic(ALTER_CONFIGS)]),
    ("IncrementalAlterConfigs", (1,), configs(4, "", configs=[]), [on_cluster(ALTER_CONFIGS)]),
    ("DescribeLogDirs", (4,), {"topics": None}, [on_cluster(DESCRIBE)]),
    (
        "CreatePartitions",
        (3,),
        {"topics": [{"name": "t", "count": 2, "assignments": None}], "timeout_ms": 30000},
        [on_topic(ALTER)],
    ),
    ("DeleteGroups", (2,), {"groups_names": ["gone"]}, [on_group(DELETE, "gone")]),
    ("ElectLeaders", (2,), {"topic_partitions": topics_with(0, "topic")}, [on_cluster(ALTER)]),
    ("AlterPartitionReassignments", (0,), {"topics": []}, [on_cluster(ALTER)]),
    (
        "AlterReplicaLogDirs",
        (2,),
        {"dirs": [{"path": "/none", "topics": topics_with(0)}]},
        [on_cluster(ALTER)],
    ),
    (
        "DescribeQuorum",
        (0, 2),
        {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]},
        [on_cluster(DESCRIBE)],
    ),
    ("ListPartitionReassignments", (0,), {"topics": None}, [on_cluster(DESCRIBE)]),
    (
        "TxnOffsetCommit",
        (0, 3),
        {"transactional_id": "x", "group_id": "g", "topics": topics_with(COMMIT)},
        [(TRANSACTION, "x", WRITE, TRANSACTION_DENIED), on_group(READ), on_topic(READ)],
    ),
    (
        "OffsetDelete",
        (0,),
        {"group_id": "g", "topics": topics_with({"partition_index": 0})},
        [on_group(DELETE), on_topic(READ)],
    ),
    ("DescribeClientQuotas", (1,), {"components": []}, [on_cluster(DESCRIBE_CONFIGS)]),
    ("AlterClientQuotas", (1,), {"entries": [QUOTA]}, [on_cluster(ALTER_CONFIGS)]),
    ("DescribeUserScramCredentials", (0,), {"users": []}, [on_cluster(DESCRIBE)]),
    (
        "AlterUserScramCredentials",
        (0,),
        {"deletions": [], "upsertions": [credential("other")]},
        [on_cluster(ALTER)],
    ),
    ("FindCoordinator", (3,), {"key": "x", "key_type": 1}, [on_transaction(DESCRIBE)]),
    (
        "FindCoordinator",
        (4,),
        {"coordinator_keys": ["x"], "key_type": 1},
        [on_transaction(DESCRIBE)],
    ),
    (
        "InitProducerId",
        (4,),
        {"transactional_id": "x", "transaction_timeout_ms": 60_000},
        [on_transaction(WRITE)],
    ),
    (
        "Produce",
        (9,),
        produce("t") | {"transactional_id": "x", "topic_data": IN_TRANSACTION},
        [on_transaction(WRITE), on_topic(WRITE)],
    ),
    (
        "AddPartitionsToTxn",
        (0, 3),
        {f"v3_and_below_{name}": value for name, value in PRODUCER.items()}
        | {"v3_and_below_topics": topics_with(0)},
        [on_transaction(WRITE), on_topic(WRITE)],
    ),
    (
        "AddOffsetsToTxn",
        (3,),
        PRODUCER | {"group_id": "g"},
        [on_transaction(WRITE), on_group(READ)],
    ),
    ("EndTxn", (3, 5), PRODUCER | {"committed": True}, [on_transaction(WRITE)]),
    ("WriteTxnMarkers", (1,), {"markers": [{"topics": INDEXES}]}, [on_cluster(ALTER)]),
    ("DescribeProducers", (0,), {"topics": INDEXES}, [on_topic(READ)]),
    (
        "DescribeTransactions",
        (0,),
        {"transactional_ids": ["x"]},
        [(TRANSACTION, "x", DESCRIBE, TRANSACTION_DENIED)],
    ),
    ("ListConfigResources", (1,), {"resource_types": [2]}, [on_cluster(DESCRIBE_CONFIGS)]),
    (
        "DescribeTopicPartitions",
        (0,),
        {"topics": [{"name": "t"}], "cursor": None},
        [on_topic(DESCRIBE)],
    ),
]


class Authorizing:
    """A broker with an open listener for the operator and one with SCRAM."""

    def __init__(self, operator, scram):
        self.operator, self.scram = OwnerConnection(operator), scram
        self.barriers = 0
        self.add_user("barrier")

    def add_user(self, name):
        added = self.operator.ask(
            "AlterUserScramCredentials", 0, deletions=[], upsertions=[credential(name)]
        )
        checked(added.results[0])

    def connect(self, user):
        def attempt():
            connection = SecureConnection(self.scram)
            return connection.scram(user, PASSWORD) == 0 and connection

        return wait_until(attempt, f"the login of {user}")

    def add_rules(self, *rules):
        """Kafka applies rules in order, a moment after its response: waits for one more."""
        self.barriers += 1
        name = f"barrier-{self.barriers}"
        creations = [*rules, rule("barrier", GROUP, name, DESCRIBE)]
        assert not codes(self.operator.ask("CreateAcls", 3, creations=creations))
        with self.connect("barrier") as probe:
            wait_until(lambda: not codes(probe.ask("FindCoordinator", 3, key=name)), "the rules")


@contextlib.contextmanager
def apache_kafka(directory):
    plain, scram, controller = (f"127.0.0.1:{free_port()}" for _ in range(3))
    listeners = f"PLAINTEXT://{plain},SASL_PLAINTEXT://{scram}"
    command = [
        Path(__file__).parents[2] / "kafka-broker",
        *("start", "--port", plain.split(":")[1], "--data-dir", directory),
        f"listeners={listeners},CONTROLLER://{controller}",
        f"advertised.listeners={listeners}",
        f"controller.quorum.voters=1@{controller}",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config="
        "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline().startswith("ready")
            yield plain, scram
        finally:
            process.terminate()


@contextlib.contextmanager
def sluice(directory):
    with Site(directory, {"shards": 2, "memory": "256M"}) as site:
        yield site.bootstrap, site.address("scram")


@pytest.fixture(
    scope="module", params=[pytest.param(sluice, marks=pytest.mark.default), apache_kafka]
)
def broker(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("broker")) as addresses:
        broker = Authorizing(*addresses)
        names = ("t", "u", "hidden", "doomed", "doomed6")
        topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]
        assert not codes(broker.operator.ask("CreateTopics", 4, topics=topics))
        broker.add_rules()
        for group in ("g", "listed", "unlisted"):
            fields = {"group_id": group, "topics": topics_with(COMMIT, names=("t", "hidden"))}
            wait_until(
                lambda f=fields: not codes(broker.operator.ask("OffsetCommit", 8, **f)), "a commit"
            )
        yield broker


def codes(message):
    """All error codes other than 0, at any depth."""
    if hasattr(message, "to_dict"):
        message = message.to_dict()
    if isinstance(message, list):
        return set().union(*map(codes, message))
    if isinstance(message, dict):
        code = message.get("error_code") or message.get("partition_error_code") or 0
        return ({code} | codes(list(message.values()))) - {0}
    return set()


def test_each_api_is_denied_until_its_rules_exist(broker):
    wrong = []
    for number, (api, versions, fields, needs) in enumerate(CASES):
        user = f"user-{number}"
        broker.add_user(user)
        with broker.connect(user) as client:
            for resource_type, name, operation, code in needs:
                for version in versions:
                    found = codes(client.ask(api, version, **fields))
                    if found != {code}:
                        wrong.append((api, version, f"expected {code}", found))
                broker.add_rules(rule(user, resource_type, name, operation))
            for version in versions:
                if found := codes(client.ask(api, version, **fields)) & DENIALS:
                    wrong.append((api, version, "allowed", found))
    assert not wrong


def test_the_consumer_protocol_needs_the_group_and_its_topics(broker):
    topics = [{"name": one, "num_partitions": 1, "replication_factor": 1} for one in ("m", "n")]
    assert not codes(broker.operator.ask("CreateTopics", 4, topics=topics))
    broker.add_user("modern")
    with broker.connect("modern") as client:
        member = Member(client, "modern", topics=["m"], regex="n|hidden")
        assert member.heartbeat() == describe(client, "modern").code == GROUP_DENIED
        broker.add_rules(rule("modern", GROUP, "modern", READ))
        assert member.heartbeat() == TOPIC_DENIED
        broker.add_rules(*(rule("modern", TOPIC, name, DESCRIBE) for name in ("m", "n")))
        converge(2, member)
        assert describe(client, "modern").code == 0
        assert member.heartbeat(epoch=-1) == 0
        converge(1, Member(broker.operator, "modern", topics=["hidden"]))
        assert describe(client, "modern") == (TOPIC_DENIED, "", 0, "", {})


def test_a_regular_expression_follows_the_rights_of_each_member(site):
    for topic in ("open", "secret"):
        site.cli("topic", "create", topic)
    site.add_user("ada")
    site.allow("ada", "read", "--group", "g", "--topic", "open")
    with site.kafka("ada") as client, OwnerConnection(site.bootstrap) as operator:
        operator.ask("FindCoordinator", 2, key="g", key_type=0)
        ada, other = Member(client, "g", regex=".*"), Member(operator, "g", regex=".*")
        converge(2, other)
        converge(2, ada, other)
        assert len(ada.assigned) == 1 and other.heartbeat(epoch=-1) == 0
        converge(1, ada)
        site.allow("ada", "read", "--topic", "secret")
        converge(2, ada)
        site.cli("acl", "create", "--user", "ada", "--deny", "describe", "--topic", "open")
        converge(1, ada)


@pytest.mark.default
def test_no_api_is_missing_from_the_cases(site):
    with OwnerConnection(site.bootstrap) as operator:
        served = {one.api_key for one in operator.ask("ApiVersions", 0).api_keys}
    tested = {message_class(f"{api}Request").API_KEY for api, *_ in CASES}
    assert served == tested | OPEN.keys() | CONSUMER_PROTOCOL


def test_the_command_makes_and_selects_rules_for_transactional_ids(site):
    site.allow("ada", "write", "--transactional-id", "job-", "--prefixed")
    with site.kafka("ada") as ada:
        for key, is_denied in (("job-1", False), ("other", True)):
            found = codes(ada.ask("FindCoordinator", 3, key=key, key_type=1))
            assert (TRANSACTION_DENIED in found) == is_denied
    assert "job-" in site.cli("acl", "list", "--transactional-id", "job-", "--prefixed").stdout
    assert "job-" not in site.cli("acl", "list", "--group", "job-", "--prefixed").stdout


def test_the_allowed_part_of_a_request_is_served_and_a_denial_wins(broker):
    broker.add_user("partial")
    broker.add_rules(
        rule("partial", TOPIC, "*", 2), rule("partial", TOPIC, "hid", 2, permission=2, pattern=4)
    )
    with broker.connect("partial") as client:
        produced = client.ask("Produce", 9, **produce("hidden", "u")).responses
        assert {one.name: codes(one) for one in produced} == {"hidden": {TOPIC_DENIED}, "u": set()}
        wanted = topics_with({"partition_index": 0, "timestamp": -1}, names=("hidden", "u"))
        listed = client.ask("ListOffsets", 7, replica_id=-1, topics=wanted).topics
        assert {one.name: one.partitions[0].offset for one in listed} == {"hidden": -1, "u": 1}
    assert broker.operator.offset("hidden", 0, -1) == 0


def test_a_topic_id_is_no_way_around_its_name(broker):
    topic_id = broker.operator.ask("Metadata", 12, topics=[{"name": "hidden"}]).topics[0].topic_id
    broker.add_user("by-id")
    broker.add_rules(rule("by-id", GROUP, "g", READ))
    with broker.connect("by-id") as client:
        records = [{"topic_id": topic_id, "partition_data": [{"index": 0, "records": RECORDS}]}]
        responses = [
            client.ask("Metadata", 12, topics=[{"topic_id": topic_id, "name": None}]),
            client.ask("Produce", 13, **produce() | {"topic_data": records}),
            client.ask(
                "Fetch", 13, replica_id=-1, topics=[{"topic_id": topic_id, "partitions": [FETCH]}]
            ),
            client.ask(
                "DeleteTopics", 6, topics=[{"topic_id": topic_id, "name": None}], timeout_ms=30000
            ),
        ]
    assert [codes(one) for one in responses] == [{TOPIC_DENIED}] * 4
    assert "hidden" not in str(responses)


def test_transactions_show_only_what_may_be_described(broker):
    operator = broker.operator
    for name in ("seen", "unseen"):
        wait_until(
            lambda key=name: not codes(operator.ask("FindCoordinator", 3, key=key, key_type=1)),
            "the coordinator",
        )
        fields = {"transactional_id": name, "transaction_timeout_ms": 60_000}
        started = wait_until(
            lambda f=fields: not codes(one := operator.ask("InitProducerId", 4, **f)) and [one],
            "a producer id",
        )[0]
        added = operator.ask(
            "AddPartitionsToTxn",
            3,
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=started.producer_id,
            v3_and_below_producer_epoch=started.producer_epoch,
            v3_and_below_topics=topics_with(0, names=("t", "hidden")),
        )
        assert not codes(added)
    broker.add_user("watcher")
    broker.add_rules(rule("watcher", TRANSACTION, "seen", WRITE), rule("watcher", TOPIC, "t", READ))
    with broker.connect("watcher") as client:
        listed = client.ask("ListTransactions", 0, state_filters=[], producer_id_filters=[])
        assert [one.transactional_id for one in listed.transaction_states] == ["seen"]
        described = client.ask("DescribeTransactions", 0, transactional_ids=["seen"])
        assert [one.topic for one in described.transaction_states[0].topics] == ["t"]


def test_lists_show_only_what_may_be_described(broker):
    broker.add_user("lister")
    broker.add_rules(rule("lister", TOPIC, "t", READ), rule("lister", GROUP, "listed", READ))
    with broker.connect("lister") as client:
        metadata = client.ask("Metadata", 12, topics=None, include_topic_authorized_operations=True)
        assert [one.name for one in metadata.topics] == ["t"]
        assert set(metadata.topics[0].authorized_operations) == {READ, DESCRIBE}
        assert [one.name for one in client.ask("Metadata", 0, topics=[]).topics] == ["t"]
        assert [one.name for one in client.ask("Metadata", 0, topics=[{"name": "u"}]).topics] == [
            "u"
        ]
        page = client.ask(
            "DescribeTopicPartitions", 0, topics=[], cursor=None, response_partition_limit=1
        )
        assert page.next_cursor is None or page.next_cursor.topic_name == "t"
        assert {one.name for one in page.topics} <= {"t"}
        assert [one.group_id for one in client.ask("ListGroups", 4).groups] == ["listed"]
        offsets = client.ask("OffsetFetch", 7, group_id="listed", topics=None)
        assert [one.name for one in offsets.topics] == ["t"]
        offsets = client.ask("OffsetFetch", 8, groups=[{"group_id": "listed", "topics": None}])
        assert [one.name for one in offsets.groups[0].topics] == ["t"]
        cluster = client.ask("DescribeCluster", 0, include_cluster_authorized_operations=True)
        assert not cluster.authorized_operations
        assert f"{cluster.brokers[0].host}:{cluster.brokers[0].port}" == broker.scram


def test_a_deleted_rule_ends_the_access_of_an_open_connection(broker):
    broker.add_user("revoked")
    broker.add_rules(rule("revoked", TOPIC, "t", WRITE))
    with broker.connect("revoked") as client:
        assert not codes(client.ask("Produce", 9, **produce("t")))
        deleted = broker.operator.ask("DeleteAcls", 3, filters=[acl_filter("User:revoked")])
        assert [one.resource_name for one in deleted.filter_results[0].matching_acls] == ["t"]
        broker.add_rules()
        assert codes(client.ask("Produce", 9, **produce("t"))) == {TOPIC_DENIED}


def test_invalid_credentials_and_quotas_get_kafkas_codes(broker):
    def alter(deletions=(), upsertions=()):
        return codes(
            broker.operator.ask(
                "AlterUserScramCredentials",
                0,
                deletions=list(deletions),
                upsertions=list(upsertions),
            )
        )

    assert alter(upsertions=[credential("a") | {"iterations": 100}]) == {93}
    assert alter(upsertions=[credential("")]) == {93}
    assert alter(upsertions=[credential("a") | {"mechanism": 0}]) == {33}
    assert alter(upsertions=[credential("a")] * 2) == {92}
    assert alter(deletions=[{"name": "absent", "mechanism": 1}]) == {91}
    assert codes(
        broker.operator.ask("DescribeUserScramCredentials", 0, users=[{"name": "absent"}])
    ) == {91}
    for change in ({"key": "other"}, {"value": -1.0}, {"value": 0.5}):
        entries = [QUOTA | {"ops": [QUOTA["ops"][0] | change]}]
        assert codes(broker.operator.ask("AlterClientQuotas", 1, entries=entries)) == {42}
    assert codes(
        broker.operator.ask("CreateAcls", 3, creations=[rule("a", CLUSTER, "mine", ALTER)])
    ) == {42}
