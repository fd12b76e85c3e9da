"""KIP-848 groups, request by request. Apache Kafka runs the cases with `site` as the reference."""

import itertools

import pytest

from support import Broker, page, wait_until
from support.classic_group import UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION, join_classic, start_group
from support.cluster import Cluster
from support.consumer_group import RETRIABLE, Member, converge, describe
from support.kafka import Connection
from support.kafka_cluster import KafkaCluster

INVALID_REQUEST, NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, GROUP_MAX_SIZE_REACHED = 42, 68, 69, 81
FENCED_INSTANCE_ID, GROUP_SUBSCRIBED_TO_TOPIC, FENCED_MEMBER_EPOCH = 82, 86, 110
UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR, STALE_MEMBER_EPOCH = 111, 112, 113
INVALID_REGULAR_EXPRESSION = 128
_numbers = itertools.count()


@pytest.fixture(scope="module", params=["kafka", pytest.param("sluice", marks=pytest.mark.default)])
def site(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "kafka":
        site = KafkaCluster(directory, 1, {"group.consumer.assignment.interval.ms": 0})
    else:
        site = Cluster(directory, 1, {"shards": 2})
        site.nodes[0].seeds = []
    with site:
        site.coordinator("any")
        yield site


@pytest.fixture
def kafka(site):
    with Connection(site.bootstrap) as connection:
        yield connection


@pytest.fixture
def name(site):
    """A new topic with four partitions. The group has the same name."""
    name = f"case-{next(_numbers)}"
    site.create_topic(name, 4)
    return name


def commit(member, index, epoch, version=9, member_id=None):
    partition = {"partition_index": index, "committed_offset": 7}
    response = member.connection.ask(
        "OffsetCommit",
        version,
        group_id=member.group,
        member_id=member.id if member_id is None else member_id,
        generation_id_or_member_epoch=epoch,
        topics=[{"name": member.group, "partitions": [partition]}],
    )
    return response.topics[0].partitions[0].error_code


def fetch(kafka, group, member_id=None, epoch=-1):
    wanted = {"group_id": group, "member_id": member_id, "member_epoch": epoch, "topics": None}
    (found,) = kafka.ask("OffsetFetch", 9, groups=[wanted]).groups
    return found.error_code, [one.committed_offset for t in found.topics for one in t.partitions]


def listed(kafka, group, **filters):
    def attempt():
        response = kafka.ask("ListGroups", 5, **{"states_filter": [], "types_filter": []} | filters)
        return response.error_code not in RETRIABLE and response

    groups = wait_until(attempt, "the list").groups
    found = [one for one in groups if one.group_id == group]
    return [(one.group_type, one.protocol_type, one.group_state) for one in found]


def test_a_partition_is_assigned_only_after_it_was_revoked(kafka, name):
    first, second = (Member(kafka, name, topics=[name]) for _ in range(2))
    converge(4, first)
    everything, epoch = first.assigned, first.epoch
    assert second.heartbeat() == 0 and second.epoch == epoch + 1 and not second.assigned
    for _ in range(2):
        assert first.heartbeat(owned=everything) == 0
        assert (first.epoch, len(first.assigned)) == (epoch, 2)
        assert second.heartbeat() == 0 and not second.assigned
    assert describe(kafka, name).state == "Reconciling"
    assert first.heartbeat() == second.heartbeat() == 0
    assert second.assigned == everything - first.assigned
    members = {one.id: (epoch + 1, one.assigned, one.assigned) for one in (first, second)}
    assert describe(kafka, name) == (0, "Stable", epoch + 1, "uniform", members)
    assert first.heartbeat(epoch=-1) == 0 and first.epoch == -1
    assert describe(kafka, name).state == "Assigning"
    converge(4, second)


def test_epochs_fence_heartbeats_commits_and_fetches(kafka, name):
    first, second = (Member(kafka, name, topics=[name]) for _ in range(2))
    converge(4, first)
    everything, old = first.assigned, first.epoch
    converge(4, second, first)
    assert first.heartbeat(epoch=old) == 0 and first.epoch == old + 1
    assert first.heartbeat(epoch=old, owned=everything) == FENCED_MEMBER_EPOCH
    assert first.heartbeat(epoch=old + 2) == FENCED_MEMBER_EPOCH
    assert Member(kafka, name).heartbeat(epoch=old) == UNKNOWN_MEMBER_ID
    kept, lost = first.indexes()[0], second.indexes()[0]
    assert commit(first, kept, old) == commit(first, kept, old + 1) == 0
    assert commit(first, lost, old) == commit(first, kept, old + 2) == STALE_MEMBER_EPOCH
    assert commit(second, lost, old) == STALE_MEMBER_EPOCH
    assert commit(first, kept, old + 1, version=8) == UNSUPPORTED_VERSION
    assert commit(first, kept, -1, member_id="") == UNKNOWN_MEMBER_ID
    assert fetch(kafka, name) == fetch(kafka, name, first.id, old + 1) == (0, [7])
    assert fetch(kafka, name, first.id, old) == (STALE_MEMBER_EPOCH, [])
    assert fetch(kafka, name, "other", old) == (UNKNOWN_MEMBER_ID, [])


def test_invalid_heartbeats_are_refused_and_create_nothing(kafka, name):
    cases = [
        ({"topics": None}, INVALID_REQUEST),
        ({"rebalance_ms": -1}, INVALID_REQUEST),
        ({"owned": None}, INVALID_REQUEST),
        ({"owned": {(bytes(16), 0)}}, INVALID_REQUEST),
        ({"instance": ""}, INVALID_REQUEST),
        ({"epoch": -2}, INVALID_REQUEST),
        ({"epoch": -3}, INVALID_REQUEST),
        ({"epoch": 1}, GROUP_ID_NOT_FOUND),
        ({"assignor": "sticky"}, UNSUPPORTED_ASSIGNOR),
        ({"regex": "(a"}, INVALID_REGULAR_EXPRESSION),
        ({"regex": r"(a)\1"}, INVALID_REGULAR_EXPRESSION),
    ]
    member = Member(kafka, name, topics=[name])
    assert [(fields, member.heartbeat(**fields)) for fields, _ in cases] == cases
    assert describe(kafka, name).code == GROUP_ID_NOT_FOUND
    member.id = ""
    assert member.heartbeat() == INVALID_REQUEST
    assert member.heartbeat(version=0) == 0 and member.id


def test_assignments_follow_topics_and_regular_expressions(site, kafka, name):
    members = [Member(kafka, name, regex=rf"\Q{name}\E(-\d)?", assignor="range") for _ in range(2)]
    site.create_topic(f"{name}-other", 1)
    converge(4, *members)
    site.create_topic(f"{name}-2", 4)
    converge(8, *members)
    assert sorted(one.indexes() for one in members) == [[0, 0, 1, 1], [2, 2, 3, 3]]
    assert describe(kafka, name).assignor == "range"
    grown = [{"name": name, "count": 5, "assignments": None}]
    kafka.ask("CreatePartitions", 2, topics=grown, timeout_ms=30_000)
    converge(9, *members)
    kafka.ask("DeleteTopics", 4, topic_names=[f"{name}-2"], timeout_ms=30_000)
    converge(5, *members)


def test_a_static_member_keeps_its_partitions_for_its_successor(kafka, name):
    old, new = (Member(kafka, name, topics=[name], instance="pump") for _ in range(2))
    other = Member(kafka, name, topics=[name], instance="valve")
    converge(4, old, other)
    before = old.epoch, old.assigned
    assert new.heartbeat() == UNRELEASED_INSTANCE_ID
    assert old.heartbeat(epoch=-2) == 0 and old.epoch == -2
    assert other.heartbeat() == 0 and len(other.assigned) == 2
    assert new.heartbeat() == 0 and (new.epoch, new.assigned) == before
    assert old.heartbeat(epoch=before[0]) == FENCED_INSTANCE_ID
    leaving = [{"member_id": "", "group_instance_id": "pump"}]
    assert kafka.ask("LeaveGroup", 4, group_id=name, members=leaving).members[0].error_code == 0
    converge(4, other)


def test_a_member_that_does_not_revoke_is_removed(kafka, name):
    slow = Member(kafka, name, topics=[name], rebalance_ms=300)
    converge(4, slow)
    everything, other = slow.assigned, Member(kafka, name, topics=[name])
    assert other.heartbeat() == 0
    wait_until(lambda: slow.heartbeat(owned=everything) == UNKNOWN_MEMBER_ID, "the removal")
    converge(4, other)


def test_an_empty_group_changes_its_protocol_and_keeps_its_offsets(kafka, name):
    member = Member(kafka, name, topics=[name])
    wait_until(lambda: commit(member, 0, -1, member_id="") == 0, "a commit")
    converge(4, member)
    assert listed(kafka, name, types_filter=["Consumer"]) == [("consumer", "consumer", "Stable")]
    assert listed(kafka, name, types_filter=["classic"]) == []
    assert kafka.ask("DescribeGroups", 5, groups=[name]).groups[0].group_state == "Dead"
    deleted = kafka.ask("DeleteGroups", 2, groups_names=[name])
    assert deleted.results[0].error_code == NON_EMPTY_GROUP
    topics = [{"name": name, "partitions": [{"partition_index": 0}]}]
    deleted = kafka.ask("OffsetDelete", 0, group_id=name, topics=topics)
    assert deleted.topics[0].partitions[0].error_code == GROUP_SUBSCRIBED_TO_TOPIC
    assert member.heartbeat(epoch=-1) == 0
    assert listed(kafka, name) == [("consumer", "consumer", "Empty")]
    assert join_classic(kafka, name).error_code == 0
    assert [one[0] for one in listed(kafka, name)] == ["classic"]
    assert describe(kafka, name).code == GROUP_ID_NOT_FOUND
    assert fetch(kafka, name) == (0, [7])


def test_a_group_with_a_custom_assignor_keeps_its_protocol(tmp_path):
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        kafka.ask("FindCoordinator", 2, key="old", key_type=0)
        joined = wait_until(
            lambda: (one := join_classic(kafka, "old", "stream")).error_code == 0 and one,
            "a member",
        )
        sender = {"member_id": joined.member_id, "generation_id": joined.generation_id}
        tasks = {"member_id": joined.member_id, "assignment": bytes(9) + b"\5tasks"}
        assert not kafka.ask(
            "SyncGroup", 2, group_id="old", assignments=[tasks], **sender
        ).error_code
        member = Member(kafka, "old", topics=["billing"])
        assert member.heartbeat() == GROUP_ID_NOT_FOUND
        assert "custom assignor" in member.message


@pytest.mark.default
def test_commands_the_page_and_metrics_show_the_group(tmp_path):
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        first, second = start_group(broker, kafka)
        index = first.indexes()[0]
        broker.cli("produce", "billing", "--partition", str(index), stdin="x\n" * 10)
        assert commit(first, index, first.epoch) == 0
        assert "billing Stable consumer" in " ".join(broker.cli("group", "list").stdout.split())
        shown = " ".join(broker.cli("group", "describe", "billing").stdout.split())
        assert "STATE Stable BALANCER uniform MEMBER-COUNT 2 TOTAL-LAG 3" in shown
        assert f"billing {index} 7 0 10 3 {first.id}" in shown
        assert broker.metrics().total("sluice_group_lag_records") == 3
        (row,) = page.get(broker, "/ui/groups").rows
        assert row[:4] == ["billing", "3", "Stable", "2"]
        refused = broker.cli("group", "seek", "billing", "--to", "start", check=False)
        assert "stop its members first (2)" in refused.stderr
        assert first.heartbeat(epoch=-1) == second.heartbeat(epoch=-1) == 0
        broker.cli("group", "seek", "billing", "--to", "start")
        broker.cli("group", "delete", "billing")
        assert describe(kafka, "billing").code == GROUP_ID_NOT_FOUND


def test_members_beyond_the_memory_are_refused_and_the_others_go_on(tmp_path):
    with Broker(tmp_path) as broker, Connection(broker.bootstrap) as kafka:
        members = start_group(broker, kafka)
        names = [f"{number:0200}" for number in range(500)]
        codes = [Member(kafka, f"big-{number}", topics=names).heartbeat() for number in range(90)]
        assert codes[0] == 0 and codes[-1] == GROUP_MAX_SIZE_REACHED
        assert "the memory for groups is exhausted" in broker.log()
        assert members[1].heartbeat(epoch=-1) == 0
        converge(4, members[0])


def test_a_rebalance_continues_at_the_next_coordinator(make_cluster):
    cluster = make_cluster(settings={"shards": 2})
    cluster.create_topic("g", 4)
    old = cluster.coordinator("g")
    cluster.wait_until_in_sync("__consumer_offsets")
    with Connection(old.bootstrap) as kafka:
        first, second = Member(kafka, "g", regex="g"), Member(kafka, "g", topics=["g"])
        converge(4, first)
        everything = first.assigned
        assert second.heartbeat() == first.heartbeat() == 0
        before = describe(kafka, "g")
        old.pause()
        survivor = cluster.others(old)[0]
        wait_until(lambda: cluster.coordinator("g", survivor) is not old, "another coordinator")
        with Connection(cluster.coordinator("g", survivor).bootstrap) as successor:
            first.connection = second.connection = successor
            assert second.heartbeat() == 0 and not second.assigned
            assert describe(successor, "g") == before
            converge(4, first, second)
            assert first.epoch == before.epoch
        # The deposed coordinator still has the member in its old epoch.
        old.resume()
        first.connection = kafka
        assert first.send(epoch=before.members[first.id][0], owned=everything) in RETRIABLE
