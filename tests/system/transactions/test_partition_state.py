"""What a partition knows of transactions outlasts kills, retention, compaction and copies."""

import itertools

import pytest

from support import wait_until
from support.kafka import EARLIEST, Connection, Record, batch
from support.transactions import Transactor, values

# More than a partition remembers, so that the older ones are found in the log.
ABORTS = 300
LARGE = "." * 600_000


def restart(site):
    for node in site.nodes:
        node.kill()
    site.start()


def write_history(site, topic):
    """Many aborted transactions inside a long aborted one. Returns the committed values."""
    committed = []
    with Transactor(site.bootstrap, "long") as long, Transactor(site.bootstrap, "short") as short:
        long.write(topic, ["long"])
        for number in range(ABORTS):
            short.write(topic, [f"aborted {number}"])
            short.abort()
            if number == 20:
                long.abort()
            if number % 10 == 0:
                committed.append(f"committed {number}")
                short.write(topic, committed[-1:])
                short.commit()
        short.wait_until_stable(topic)
    return committed


def test_old_aborts_stay_hidden_after_a_kill_and_a_stop(make_site):
    site = make_site("single")
    site.start()
    site.create_topic("t")
    (node,) = site.nodes
    committed = write_history(site, "t")
    assert values(site.bootstrap, "t") == committed
    for end in (node.kill, node.stop):
        end()
        site.start()
        assert values(site.bootstrap, "t") == committed


def test_a_replica_that_gets_a_copy_hides_the_same_records(make_site):
    site = make_site("cluster")
    site.start()
    site.create_topic("t")
    site.wait_until_in_sync("t")
    site.produce("t", 0, batch([Record(None, b"deleted", 1)]))
    leader = site.leader("t")
    absent, _ = site.others(leader)
    absent.kill()
    site.produce("t", 0, batch([Record(None, b"deleted", 1)]))
    committed = write_history(site, "t")
    with Transactor(site.bootstrap, "open") as producer:
        producer.write("t", ["open"])
        deleted = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
        site.ask("DeleteRecords", 1, via=site.leader("t"), topics=deleted, timeout_ms=30_000)
        site.start(absent)
        site.wait_until_in_sync("t")

        def is_led_by_the_copy():
            if (present := site.leader("t")) is not absent:
                present.stop()
                site.leader("t", among=site.others(present))
                site.start(present)
                site.wait_until_in_sync("t")
            return present is absent

        wait_until(is_led_by_the_copy, "the copy to lead")
        assert values(site.bootstrap, "t") == committed
        producer.commit()
        producer.wait_until_stable("t")
    assert values(site.bootstrap, "t") == [*committed, "open"]


@pytest.mark.parametrize("deployment", ["single", "cluster"])
def test_compaction_keeps_the_last_committed_value(make_site, deployment):
    site = make_site(deployment)
    site.start()
    configs = {"cleanup.policy": "compact", "segment.bytes": 1 << 20}
    site.create_topic("t", configs=configs | {"min.cleanable.dirty.ratio": 0.01})
    with Transactor(site.bootstrap, "a") as producer:
        for value, is_commit in [("old", True), ("new", True), ("aborted", False)]:
            producer.write("t", [value], key=b"k")
            assert producer.end(commit=is_commit) == 0
        for key in (b"a", b"b", b"c"):
            site.produce("t", 0, batch([Record(key, LARGE.encode(), 1)]))
        producer.write("t", ["open"], key=b"k")
        for key in (b"d", b"e", b"f"):
            site.produce("t", 0, batch([Record(key, LARGE.encode(), 1)]))

        def small_values():
            return [one for one in values(site.bootstrap, "t", committed=False) if one != LARGE]

        wait_until(lambda: "old" not in small_values(), "a compaction")
        assert small_values() == ["new", "open"]
        restart(site)
        producer.abort()
        producer.wait_until_stable("t")
        # Each replica compacts by itself, and another one may lead now.
        wait_until(lambda: "old" not in small_values(), "a compaction on the new leader")
    assert [one for one in values(site.bootstrap, "t") if one != LARGE] == ["new"]


@pytest.mark.parametrize("deployment", ["single", "cluster"])
def test_a_transaction_ends_although_the_disk_limit_is_reached(make_site, deployment):
    site = make_site(deployment)
    for node in site.nodes:
        node.settings |= {"storage.bytes.max": "12M", "storage.pack": "off"}
    site.start()
    # Nothing of a compacted topic is deleted for space.
    site.create_topic("t", configs={"cleanup.policy": "compact"})
    with Transactor(site.bootstrap, "a") as producer:
        producer.write("t", ["open"], key=b"k")
        keys = (b"%d" % number for number in itertools.count())

        def is_refused():
            data = {"index": 0, "records": batch([Record(next(keys), LARGE.encode(), 1)])}
            request = {"acks": -1, "timeout_ms": 3000, "transactional_id": None}
            request["topic_data"] = [{"name": "t", "partition_data": [data]}]
            with Connection(site.leader("t").bootstrap) as connection:
                response = connection.ask("Produce", 9, **request)
            return response.responses[0].partition_responses[0].error_code != 0

        wait_until(lambda: is_refused() and is_refused() and is_refused(), "a full disk")
        producer.commit()
        # A full leader hands over to a node that has refused nothing yet. Full followers take the
        # marker only once that one is full too.
        wait_until(lambda: is_refused() and not producer.has_open_transaction("t"), "the marker")
        assert is_refused()
    assert values(site.bootstrap, "t")[0] == "open"


def test_retention_waits_for_an_open_transaction(make_site):
    site = make_site("single")
    site.nodes[0].settings["log.retention.check.interval.ms"] = 1000
    site.start()
    for topic in ("t", "plain"):
        site.create_topic(topic, configs={"retention.bytes": 1, "segment.bytes": 1 << 20})
    with Transactor(site.bootstrap, "a") as producer, Connection(site.bootstrap) as connection:
        for number in range(6):
            if number == 2:
                producer.write("t", ["open"])
            connection.produce("t", 0, batch([Record(None, LARGE.encode(), 1)]))

        def log_start(topic):
            return connection.offset(topic, 0, EARLIEST)

        # Two passes, so that a whole one has followed the last write.
        for _ in range(2):
            before = log_start("plain")
            for _ in range(3):
                connection.produce("plain", 0, batch([Record(None, LARGE.encode(), 1)]))
            wait_until(lambda before=before: log_start("plain") > before, "retention")
        assert 0 < log_start("t") <= producer.end_offset("t") == 2
        producer.commit()
        wait_until(lambda: log_start("t") > 2, "retention after the commit")
