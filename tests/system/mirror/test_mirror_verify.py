"""A centre that has lost records, and `sluice mirror verify`."""

import contextlib
import json
import random
import shutil
import time

import pytest

from support import Broker, secure, wait_until
from support.cluster import Cluster
from support.hosted_centre import HostedCentre
from support.kafka import Connection, Record, batch
from support.losses import wait_for_entries
from support.mirror_tables import completed
from support.old_releases import HELD_BACK, old_binary
from support.readers import wait_for_readers
from support.secure import Site
from support.verification import advised_commands, follow_advice, verify


@contextlib.contextmanager
def site(directory, keys="", partitions=1, shards=1):
    with Broker(directory / "centre") as centre:
        table = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\nlinger.ms = 0\n{keys}'
        )
        with Broker(directory / "gateway", {"shards": shards}, table) as gateway:
            gateway.cli("topic", "create", "events", "--partitions", partitions)
            yield gateway, centre


@contextlib.contextmanager
def hosted_site(directory):
    with HostedCentre() as service:
        centre = Broker(directory / "centre")
        centre.flags, service.broker_port = ["--advertise", service.address], centre.kafka_port
        table = completed(
            f'[[mirror]]\nname = "hq"\nbootstrap = "{service.address}"\nlinger.ms = 0\n'
        )
        with centre, Broker(directory / "gateway", tables=table) as gateway:
            gateway.cli("topic", "create", "events", "--partitions=1")
            yield gateway, service


def produce(broker, count, partition=0, topic="events", size=20):
    now = time.time_ns() // 10**6
    records = [Record(b"%d" % key, random.randbytes(size), now) for key in range(count)]
    with Connection(broker.bootstrap) as kafka:
        return kafka.produce(topic, partition, batch(records)) + count


def forward(gateway, count, partition=0, topic="events", size=20):
    end = produce(gateway, count, partition, topic, size)

    def cursors():
        mirrors = gateway.admin_json("/mirrors")["mirrors"]
        lanes = [lane for one in mirrors for lane in one["lanes"] if lane["topic"] == topic]
        return {lane["cursor"] for lane in lanes if lane["partition"] == partition}

    wait_until(lambda: cursors() == {end}, "the mirror")


def copy(centre, source, target):
    centre.stop()
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    centre.start()


@pytest.mark.default
def test_a_restored_and_refilled_centre_gets_exactly_what_it_has_lost(tmp_path):
    with site(tmp_path) as (gateway, centre):
        forward(gateway, 10)
        copy(centre, centre.data_dir, tmp_path / "backup")
        forward(gateway, 20)
        gateway.cli("mirror", "pause", "hq")
        copy(centre, tmp_path / "backup", centre.data_dir)
        produce(centre, 100)
        gateway.cli("mirror", "resume", "hq")
        wait_until(lambda: advised_commands(gateway), "the warning")
        assert verify(gateway) == {"present": 10, "missing": 20}
        forward(gateway, 1)
        gateway.kill()
        gateway.start()
        follow_advice(gateway)
        assert verify(gateway) == {"present": 31}


@pytest.mark.default
def test_topics_that_share_requests_get_their_own_verdicts(tmp_path):
    with site(tmp_path) as (gateway, centre):
        # A broker returns the larger batches only for the first partition of a fetch.
        sizes = {f"topic-{number}": 20_000 if number % 3 else 20 for number in range(9)}
        for count, (topic, size) in enumerate(sizes.items(), 1):
            gateway.cli("topic", "create", topic, "--partitions=1")
            forward(gateway, count, topic=topic, size=size)
        centre.cli("topic", "trim", "topic-6", "--offset", 2)
        assert verify(gateway) == {"present": 43, "expired": 2}


@pytest.mark.default
def test_an_empty_fetch_is_no_loss(tmp_path):
    with hosted_site(tmp_path) as (gateway, service):
        for _ in range(3):
            forward(gateway, 10)
        service.store_ms = 2000
        assert verify(gateway) == {"present": 30}
        for throttle_ms in (0, 100):
            service.throttled_fetches, service.throttle_ms = 5, throttle_ms
            assert verify(gateway) == {"present": 30}
            assert service.throttled_fetches == 0
        assert not advised_commands(gateway)


def test_verify_fails_without_a_verdict_if_every_fetch_is_empty(tmp_path):
    with hosted_site(tmp_path) as (gateway, service):
        forward(gateway, 10)
        service.throttled_fetches = 1 << 30
        done = gateway.cli("mirror", "verify", "hq", check=False)
        assert (done.returncode, done.stdout) == (1, "")
        assert "the centre returns no records for a fetch" in done.stderr
        assert not advised_commands(gateway)


def test_event_hubs_without_producer_ids_gets_no_duplicate_and_raises_no_alarm(tmp_path):
    with hosted_site(tmp_path) as (gateway, service):
        service.hides_producers = True
        for throttled_fetches in (0, 3, 0, 3):
            forward(gateway, 25)
            service.lost_acknowledgements, service.throttled_fetches = 1, throttled_fetches
            forward(gateway, 25)
            assert (service.lost_acknowledgements, service.throttled_fetches) == (0, 0)
        assert verify(gateway) == {"present": 200}
        assert "another copy" not in gateway.log()
        [mirror] = gateway.admin_json("/mirrors")["mirrors"]
        assert mirror["possible_duplicate_batches"] == 0


@pytest.mark.parametrize("keys", ["", 'partitions = "key"\n'], ids=["default", "key"])
def test_offsets_that_a_restored_gateway_reuses_are_judged_by_their_records(tmp_path, keys):
    with site(tmp_path, keys) as (gateway, centre):
        centre.cli("topic", "create", "events", "--partitions=2")
        forward(gateway, 10)
        copy(gateway, gateway.data_dir, tmp_path / "image")
        forward(gateway, 30)
        copy(centre, centre.data_dir, tmp_path / "backup")
        copy(gateway, tmp_path / "image", gateway.data_dir)
        forward(gateway, 20)
        assert verify(gateway) == {"present": 30}
        copy(centre, tmp_path / "backup", centre.data_dir)
        wait_until(lambda: advised_commands(gateway), "the warning")
        assert verify(gateway) == {"present": 10, "missing": 20}
        follow_advice(gateway)
        assert verify(gateway) == {"present": 30}
        gateway.cli("mirror", "replay", "hq", "--topic=events", "--from=25", "--wait")
        assert verify(gateway) == {"present": 30, "duplicated": 5}


def test_what_a_replaced_centre_cannot_get_again_is_listed(tmp_path):
    with site(tmp_path) as (gateway, centre):
        forward(gateway, 30)
        gateway.cli("topic", "trim", "events", "--offset", 4)
        centre.stop()
        shutil.rmtree(centre.data_dir)
        centre.start()

        def listed():
            rows = gateway.admin_json("/losses")["losses"]
            return [(row["first_offset"], row["last_offset"], row["cause"]) for row in rows]

        wait_until(lambda: listed() == [(0, 3, "centre_lost")], "the loss")
        gateway.cli("topic", "trim", "events", "--offset", 9)
        wait_until(lambda: listed() == [(0, 8, "centre_lost")], "the larger loss")
        follow_advice(gateway)
        assert verify(gateway) == {"present": 21}


def test_topics_that_share_a_target_by_key_are_compared_in_one_download(tmp_path):
    keys = 'partitions = "key"\ntarget = "all"\n'
    with site(tmp_path, keys, partitions=3, shards=2) as (gateway, centre):
        gateway.cli("topic", "create", "more", "--partitions=1")
        for partition in range(3):
            forward(gateway, 15_000, partition)
        forward(gateway, 7, topic="more")
        assert verify(gateway) == {"present": 45_007}
        assert verify(gateway, "--topic=more") == {"present": 7}
        done = gateway.cli("mirror", "verify", "hq", "--output=json")
        assert "will download about" in done.stderr.splitlines()[0]
        assert "100% compared" in done.stderr
        report, [mirror] = json.loads(done.stdout), gateway.admin_json("/mirrors")["mirrors"]
        for field in ("estimated_bytes", "downloaded_bytes"):
            assert report[field] == pytest.approx(mirror["batch_bytes"], rel=0.4)
        centre.cli("topic", "delete", "all")
        assert verify(gateway) == {"missing": 45_007}
        follow_advice(gateway)
        assert verify(gateway) == {"present": 45_007}


def test_a_start_time_shortens_the_download(tmp_path):
    with site(tmp_path) as (gateway, _):
        forward(gateway, 100, size=5000)
        since = f"--from=@{time.time_ns() // 10**6 + 1}"
        time.sleep(0.002)
        forward(gateway, 5)
        assert verify(gateway, since) == {"present": 5}
        done = gateway.cli("mirror", "verify", "hq", since, "--output=json")
        assert json.loads(done.stdout)["downloaded_bytes"] < 5000


def test_the_centres_retention_is_named_and_is_no_alarm(tmp_path):
    with site(tmp_path) as (gateway, centre):
        forward(gateway, 30)
        centre.cli("topic", "trim", "events", "--offset", 12)
        assert verify(gateway) == {"present": 18, "expired": 12}
        centre.cli("topic", "trim", "events", "--offset", 30)
        assert verify(gateway) == {"expired": 30}
        assert "All is well" in gateway.status_text()


def test_the_centres_compaction_is_named_and_is_no_alarm(tmp_path):
    with site(tmp_path, 'unchecked.topics = ["events"]') as (gateway, centre):
        centre.cli("topic", "create", "events", "--partitions=1")
        configs = ("cleanup.policy=compact", "segment.bytes=65536", "min.cleanable.dirty.ratio=0")
        centre.cli("topic", "alter", "events", *(f"--set={one}" for one in configs))
        forward(gateway, 30)
        for _ in range(20):
            produce(centre, 20, size=5000)
        wait_until(lambda: verify(gateway) != {"present": 30}, "the compaction")
        assert verify(gateway) == {"present": 10, "compacted": 20}
        assert "All is well" in gateway.status_text()


def test_a_dead_letter_is_named_until_it_is_retried_and_is_retried_again_if_lost(tmp_path):
    with site(tmp_path, 'topics = ["events"]\n') as (gateway, centre):
        centre.cli("topic", "create", "events", "--partitions=1")
        centre.cli("topic", "alter", "events", "--set=max.message.bytes=1000")
        forward(gateway, 1, size=5000)
        forward(gateway, 3)
        assert verify(gateway) == {"present": 3, "dead_letter": 1}
        centre.cli("topic", "alter", "events", "--set=max.message.bytes=100000")
        copy(centre, centre.data_dir, tmp_path / "backup")
        gateway.cli("mirror", "retry", "hq")
        wait_until(lambda: verify(gateway) == {"present": 4}, "the retry")
        copy(centre, tmp_path / "backup", centre.data_dir)
        follow_advice(gateway)
        wait_until(lambda: verify(gateway) == {"present": 4}, "the second retry")


def test_waiting_records_are_not_missing_and_refusals_name_their_cause(tmp_path):
    with site(tmp_path, "create.topics = false\n") as (gateway, centre):
        produce(gateway, 5)
        assert verify(gateway) == {"waiting": 5}

        def refusal(*arguments):
            done = gateway.cli("mirror", "verify", *arguments, check=False)
            assert done.returncode != 0
            return done.stderr

        assert "there is no mirror other" in refusal("other")
        assert "forwards no topic other" in refusal("hq", "--topic=other")
        assert "expected a time" in refusal("hq", "--from=lost")
        assert gateway.admin("GET", "/mirrors/hq/verify/events/0", b'{"begin":1}')[0] == 405
        assert gateway.admin("POST", "/mirrors/hq/verify/events/0", b"{")[0] == 400
        centre.stop()
        assert "cannot reach the centre" in refusal("hq")
        gateway.cli("mirror", "pause", "hq")
        assert "the mirror is paused" in refusal("hq")


@pytest.mark.parametrize("files", ["journal/*/*", "logs/events-0*/*.log"])
def test_a_centre_that_has_lost_files_is_noticed(tmp_path, files):
    with site(tmp_path) as (gateway, centre):
        forward(gateway, 10)
        centre.stop()
        if "journal" in files:
            centre.start()
            forward(gateway, 10)
            centre.kill()
        for file in centre.data_dir.glob(files):
            if "checkpoint" not in file.name:
                file.unlink()
        gateway.cli("mirror", "pause", "hq")
        centre.start()
        centre.cli("consume", "events", "--offset", "start:end")
        wait_until(lambda: centre.admin_json("/losses")["losses"], "the damage")
        gateway.cli("mirror", "resume", "hq")
        follow_advice(gateway)
        assert verify(gateway) == {"present": 20 if "journal" in files else 10}


def test_a_loss_at_the_centre_stays_on_record_when_its_topic_is_forgotten(tmp_path):
    def omitted():
        report = json.loads(gateway.cli("mirror", "verify", "hq", "--output=json").stdout)
        return [(row["topic"], row["records"], row["reason"]) for row in report["not_compared"]]

    with site(tmp_path) as (gateway, centre):
        forward(gateway, 30)
        centre.cli("topic", "delete", "events")
        assert verify(gateway) == {"missing": 30}
        gateway.stop()
        gateway.tables += 'topics = ["other"]\n'
        gateway.start()
        wait_for_readers(gateway, "orphaned_topics", mirror=["events"])
        assert omitted() == [("events", None, "orphaned")]
        gateway.cli("mirror", "forget", "hq")
        wait_for_entries(gateway, ("events", 0, 29, "mirror", "hq", "forgotten", "lost"))
        assert omitted() == [("events", 30, "lost")]


def test_a_downlink_lists_the_same_offsets_of_a_recreated_topic_again(tmp_path):
    def wait_for_copies(count):
        command = ("consume", "orders", "--offset", "start:end", "-f", "x")
        wait_until(lambda: gateway.cli(*command, check=False).stdout.count("x") == count, "copies")

    keys = 'topics = ["orders"]\nmetadata.max.age.ms = 500\nfetch.max.wait.ms = 300\n'
    with site(tmp_path, f"[mirror.downlink]\n{keys}") as (gateway, centre):
        assert "no topic of the centre has matched orders" in gateway.status_text()
        for copied in (0, 6):
            centre.cli("topic", "create", "orders")
            produce(centre, 1, topic="orders")
            wait_for_copies(copied + 1)
            gateway.stop()
            produce(centre, 25, topic="orders")
            centre.cli("topic", "trim", "orders", "--offset", 21)
            gateway.start()
            wait_for_copies(copied + 6)
            centre.cli("topic", "delete", "orders")
        assert gateway.admin_json("/losses")["lost_records"] == 40
        assert "has matched" not in gateway.status_text()


def test_a_centre_that_returns_with_fewer_partitions_gets_all_records(tmp_path):
    with site(tmp_path, partitions=4) as (gateway, centre):
        centre.cli("topic", "create", "events", "--partitions=1")
        copy(centre, centre.data_dir, tmp_path / "backup")
        centre.cli("topic", "alter", "events", "--partitions=4")
        for partition in range(4):
            forward(gateway, 5, partition)
        copy(centre, tmp_path / "backup", centre.data_dir)
        for partition in range(4):
            produce(gateway, 2, partition)
        for partition in range(4):
            forward(gateway, 1, partition)
        assert "has lost partitions at the centre and now has 1" in gateway.log()
        assert verify(gateway) == {"present": 12, "missing": 20}
        follow_advice(gateway)
        assert verify(gateway)["present"] == 32


def test_each_node_verifies_while_one_runs_the_last_release(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        cluster = Cluster(tmp_path, settings=HELD_BACK)
        cluster.nodes[0].program = old_binary()
        for node in cluster.nodes:
            node.tables += completed(f'[[mirror]]\nname = "hq"\nbootstrap = "{centre.bootstrap}"\n')
        with cluster:
            cluster.create_topic("events", 3)
            for partition in range(3):
                produce(cluster.leader("events", partition), 5, partition)
            wait_until(lambda: verify(cluster.nodes[1]) == {"present": 15}, "the mirror")
            assert verify(cluster.nodes[0]) == {"present": 15}


@pytest.mark.default
def test_a_denied_topic_does_not_stop_the_others(tmp_path):
    with Site(tmp_path / "centre") as centre:
        centre.add_user("plant")
        centre.allow("plant", "create,write,read", "--topic", "events")
        keys = {"name": "hq", "bootstrap": centre.address("scram"), "linger.ms": 0}
        keys |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
        keys |= {"sasl.username": "plant", "sasl.password.file": centre.password_file}
        with Broker(tmp_path / "gateway", tables=secure.table("mirror", keys)) as gateway:
            gateway.cli("topic", "create", "debug", "events", "trace", "--partitions=1")
            for topic in ("debug", "trace"):
                produce(gateway, 1, topic=topic)
            forward(gateway, 10)
            done = gateway.cli("mirror", "verify", "hq", "--output=json", check=False)
            [row] = json.loads(done.stdout)["partitions"]
            assert (done.returncode, row["topic"], row["present"]) == (1, "events", 10)
            for topic in ("debug", "trace"):
                assert f"cannot verify partition 0 of topic {topic}" in done.stderr
            # Without `describe-configs`, nothing is known of the targets.
            assert "at the centre is compacted" not in gateway.status_text()


@pytest.mark.default
@pytest.mark.parametrize(("policy", "count"), [("delete", 5), ("compact", 12)])
def test_a_replay_of_lost_records_counts_and_sends_only_what_it_must(tmp_path, policy, count):
    with site(tmp_path) as (gateway, centre):
        gateway.cli("topic", "alter", "events", "--set", f"cleanup.policy={policy}")
        forward(gateway, 10)
        for lost_count in (2, 3):
            copy(centre, centre.data_dir, tmp_path / "backup")
            forward(gateway, lost_count)
            copy(centre, tmp_path / "backup", centre.data_dir)
            forward(gateway, lost_count + 1)
        options = ["--topic=events", "--from=lost", "--output=json", "--wait"]
        [queued] = json.loads(gateway.cli("mirror", "replay", "hq", *options).stdout)
        assert queued["records"] == count
        forward(gateway, 1)
        with Connection(centre.bootstrap) as kafka:
            assert len(kafka.read("events")) == 10 + 7 + count + 1


def test_the_last_release_completes_a_replay_of_lost_records(tmp_path):
    with site(tmp_path) as (gateway, centre):
        forward(gateway, 10)
        copy(centre, centre.data_dir, tmp_path / "backup")
        forward(gateway, 2)
        copy(centre, tmp_path / "backup", centre.data_dir)
        forward(gateway, 3)
        gateway.cli("mirror", "pause", "hq")
        gateway.cli("mirror", "replay", "hq", "--topic=events", "--from=lost")
        gateway.stop()
        present, gateway.program = gateway.program, old_binary()
        gateway.start()
        wait_until(lambda: gateway.admin_json("/mirrors")["mirrors"], "the mirror")
        gateway.cli("mirror", "resume", "hq")
        forward(gateway, 1)
        assert "failed to decode" not in gateway.log()
        gateway.stop()
        gateway.program = present
        gateway.start()
        assert verify(gateway) == {"present": 16}
