"""The lag of consumer groups in /metrics."""

import base64
import http.client
import time

import pytest

from support import Broker, Metrics, wait_until
from support.kafka import Connection, Record, batch
from support.secure import PASSWORD, Site

SERIES_MAX = 1000
ODD_NAME = 'line "a"\\b\nKöln'


def records(count):
    return batch([Record(None, b"v", int(time.time() * 1000))] * count)


def commit(broker, group, topic, offsets):
    rows = [{"partition_index": n, "committed_offset": offset} for n, offset in offsets.items()]
    topics = [{"name": topic, "partitions": rows}]

    def is_accepted():
        kafka.ask("FindCoordinator", 2, key=group, key_type=0)
        response = kafka.ask("OffsetCommit", 7, group_id=group, member_id="", topics=topics)
        return not any(one.error_code for one in response.topics[0].partitions)

    with Connection(broker.bootstrap) as kafka:
        wait_until(is_accepted, f"a commit of {group}")


def lags(*scrapes):
    return sorted(
        (labels["group"], labels["topic"], value)
        for scrape in scrapes
        for name, labels, value in scrape.samples
        if name == "sluice_group_lag_records"
    )


@pytest.mark.default
def test_each_lag_stands_once_in_a_cluster_and_is_absent_without_a_leader(make_cluster):
    cluster = make_cluster(settings={"shards": 2})
    coordinator = cluster.coordinator("billing")
    other = cluster.others(coordinator)[0]
    cluster.create_topic("spread", 3)
    cluster.create_topic("remote", replicas=[other.node_id])
    for topic, partition in (("spread", 0), ("spread", 1), ("spread", 2), ("remote", 0)):
        cluster.produce(topic, partition, records(10))
    cluster.wait_until_in_sync("__consumer_offsets")
    commit(coordinator, "billing", "spread", {0: 3, 1: 9, 2: 99})
    commit(coordinator, "billing", "remote", {0: 4})
    expected = [("billing", "remote", 6), ("billing", "spread", 8)]

    def shown():
        return lags(*(node.metrics() for node in cluster.live()))

    assert shown() == lags(coordinator.metrics()) == expected
    coordinator.kill()
    wait_until(lambda: shown() == expected, "the next coordinator's lags")
    cluster.start(coordinator)
    other.kill()
    wait_until(lambda: shown() == expected[1:], "only the complete lag")
    assert sum(node.metrics().total("sluice_group_lags_omitted") for node in cluster.live()) == 1


def test_the_number_of_series_is_bounded_and_names_are_escaped(tmp_path):
    with Broker(tmp_path, {"shards": 2}) as broker:
        broker.cli("produce", "t", stdin="a\nb\n")
        commit(broker, ODD_NAME, "t", {0: 1})
        line = r'sluice_group_lag_records{group="line \"a\"\\b\nKöln",topic="t"} 1'
        assert line in broker.admin("GET", "/metrics")[1].splitlines()
        broker.cli("group", "delete", ODD_NAME)
        for number in range(SERIES_MAX + 5):
            commit(broker, f"group-{number}", "t", {0: 0})
        scrape = broker.metrics()
    assert [lag for _, _, lag in lags(scrape)] == [2] * SERIES_MAX
    assert scrape.total("sluice_group_lags_omitted") == 5


def test_a_user_sees_only_the_groups_and_topics_that_it_may_describe(tmp_path):
    with Site(tmp_path) as site:
        site.add_user("ada")
        site.allow("ada", "describe", "--cluster", "--group", "open", "--topic", "open")
        for topic in ("open", "secret"):
            site.cli("produce", topic, stdin="a\n")
            for group in ("open", "secret"):
                commit(site, group, topic, {0: 0})
        assert len(lags(site.metrics())) == 4
        https = http.client.HTTPSConnection(site.host, site.ports["admin"], context=site.context())
        login = base64.b64encode(f"ada:{PASSWORD}".encode()).decode()
        https.request("GET", "/metrics", headers={"Authorization": f"Basic {login}"})
        assert lags(Metrics(https.getresponse().read().decode())) == [("open", "open", 1)]
        https.close()
