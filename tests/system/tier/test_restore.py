"""`sluice tier restore`, `check`, `status` and `claim`, the doctor and the page."""

import json
import shutil
import threading
import time

import pytest

from support import (
    PATIENCE_SECONDS,
    Broker,
    page,
    producers,
    registry,
    run_sluice,
    tiered,
    transforms,
    wait_until,
)
from support.cluster import Cluster
from support.kafka import EARLIEST, LATEST, Connection
from support.losses import wait_for_entries
from support.mqtt_client import PUBACK, Client
from support.tier_steps import (
    committed,
    mirror_table,
    mirrored,
    refuse_records,
    report,
    tier,
    wait_until_saved,
)


def producer_id(broker):
    with Connection(broker.bootstrap) as kafka:
        fields = {"transactional_id": None, "transaction_timeout_ms": 1000}
        return kafka.ask("InitProducerId", 1, **fields).producer_id


def topic_ids(broker):
    with Connection(broker.bootstrap) as kafka:
        topics = kafka.ask("Metadata", 10, topics=None).topics
    return {one.name: one.topic_id for one in topics if not one.name.startswith("__")}


@pytest.mark.parametrize("store", ["bucket", "seaweed_bucket", "garage_bucket"])
def test_a_destroyed_gateway_returns_with_its_topics_users_and_offsets(tmp_path, request, store):
    bucket = request.getfixturevalue(store)
    with Broker(tmp_path / "old", bucket.settings) as old:
        tiered.create(old, "t", "-p", 2)
        old.cli("topic", "create", "plain")
        old.cli("user", "create", "ada", stdin="correct horse\n")
        tiered.fill(old, "t", range(1000))
        tiered.fill(old, "plain", range(20))
        tiered.wait_until_evicted(old, "t")
        refuse_records(bucket)
        tiered.fill(old, "t", range(1000, 1200), salt="lost")
        for group, topic, offset in [("a", "t", 5), ("a", "t", 400), ("b", "t", 1200)]:
            page.commit(old.bootstrap, group, topic, offset)
        page.commit(old.bootstrap, "b", "plain", 20)
        sensor = Client(old.mqtt_port, "sensor")
        for number, (topic, payload) in enumerate([("a", "1"), ("b", "2"), ("a", "")], 1):
            sensor.publish(topic, payload, 1, number, retain=True)
            sensor.expect(PUBACK, number)
        ids, last_id = topic_ids(old), producer_id(old)
        wait_until_saved(old)
    bucket.fail_all(None)
    new = Broker(tmp_path / "new", bucket.settings | {"shards": 2})
    before = dict(bucket.objects)
    planned = report(new, "restore", "--dry-run")
    assert (bucket.objects, new.data_dir.exists()) == (before, False)
    bucket.fail_randomly(2, 0.1)
    restored = report(new, "restore")
    bucket.fail_all(None)
    lost = {(one["topic"], one["partition"]): one["lost"] for one in restored["partitions"]}
    assert lost["t", 0] == "records from offset 1000 on"
    assert lost["t", 1] == "ALL records: none was uploaded"
    assert lost["plain", 0] == "ALL records: the topic is not tiered"
    assert (restored["users"], restored["offsets_moved_back"]) == (1, 2)
    assert planned["partitions"] == restored["partitions"]
    with new:
        tiered.assert_whole(new, "t", 1000)
        assert topic_ids(new) == ids
        ends = [("t", 1000), ("t", 0), ("plain", 0), ("mqtt", 0)]
        wait_for_entries(new, *[(*end, None, "all", "", "recovery", "possible") for end in ends])
        assert producer_id(new) > last_id + 100_000
        assert "ada" in new.cli("user", "list").stdout
        offsets = [committed(new, *one) for one in (("a", "t"), ("b", "t"), ("b", "plain"))]
        assert offsets == [400, 1000, 0]
        reader = Client(new.mqtt_port, "reader")
        reader.subscribe(1, ("#", 1))
        assert reader.message()[:2] == ("b", b"2")
        assert reader.is_quiet()
        tiered.fill(new, "t", range(1000, 2000))
        tiered.wait_until_evicted(new, "t")
        new.kill()
        new.start()
        tiered.assert_whole(new, "t", 2000)
        assert report(new, "check", "--download")["problems"] == []
        assert " WARN " not in new.log().replace("WARN the last run", "")


@pytest.mark.default
def test_restore_and_check_examine_several_partitions_at_once(broker, bucket):
    tiered.create(broker, "t", "-p", 10)
    broker.cli("topic", "create", "plain")
    for partition in range(1, 10):
        producers.produce(broker, "t", ["x"] * partition, partition)
    wait_until(lambda: len(bucket.log_keys()) == 9, "the uploads")
    wait_until_saved(broker)
    broker.stop()
    keys, overlap = set(), threading.Event()

    def wait_for_another_read(method, key):
        if method == "GET" and "/logs/" in key:
            keys.add(key)
            if len(keys) > 1:
                overlap.set()
            assert overlap.wait(PATIENCE_SECONDS)

    bucket.fault = wait_for_another_read
    restored = report(broker, "restore", "--dry-run")["partitions"]
    assert [log["log_end"] for log in restored if log["topic"] == "t"] == list(range(10))
    keys.clear()
    overlap.clear()
    checked = report(broker, "check")["partitions"]
    assert [log["uploaded_end"] for log in checked] == list(range(1, 10))


def test_a_restore_fences_the_old_broker_until_it_claims_again(tmp_path, broker, bucket):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(200))
    wait_until(lambda: tiered.offset(broker, "t", tiered.LATEST_TIERED) == 199, "the upload")
    wait_until_saved(broker)
    refused = tier(broker, "restore", check=False)
    assert (refused.returncode, "holds a broker's data" in refused.stderr) == (2, True)
    new = Broker(tmp_path / "new", bucket.settings)
    assert (
        "choose with --site among site" in tier(new, "restore", "--site", "x", check=False).stderr
    )
    generation = report(new, "restore")["generation"]
    tiered.wait_for_status(broker, "another broker has claimed")
    assert "another broker" in broker.cli("tier", "status").stdout
    claimed = json.loads(broker.cli("tier", "claim", "--output", "json").stdout)
    assert claimed["generation"] == generation + 1
    tiered.wait_for_status(broker, "another broker has claimed", is_shown=False)
    with new:
        tiered.assert_whole(new, "t", 200)
        tiered.wait_for_status(new, "another broker has claimed")


def test_a_flush_saves_the_cursor_that_a_mirror_puts_off_on_flash(tmp_path, bucket):
    settings = {**bucket.settings, "storage.flash": "on"}
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, "")
        with Broker(tmp_path / "old", settings, table) as old:
            tiered.create(old, "t")
            tiered.fill(old, "t", range(20))
            mirrored(centre, 20)
            old.cli("tier", "flush")
    new = Broker(tmp_path / "new", settings, table)
    report(new, "restore")
    with new:
        # The centre is away, so only the saved cursor says what it has.
        tiered.fill(new, "t", range(20, 40))
        tiered.wait_for_status(new, "lag 20 records")


def test_a_mirror_and_a_transform_continue_where_the_restored_log_ends(tmp_path, bucket):
    with Broker(tmp_path / "centre") as centre:
        table = mirror_table(centre, "")
        with Broker(tmp_path / "old", bucket.settings, table) as old:
            for topic in ("t", "raw", "clean"):
                tiered.create(old, topic)
            transforms.deploy_builtin(old, "keep", "keep", "--var FIELDS=n -i raw -o clean")
            tiered.fill(old, "t", range(400))
            tiered.wait_until_evicted(old, "t")
            refuse_records(bucket)
            tiered.fill(old, "t", range(400, 600))
            producers.produce(old, "raw", ['{"n":1}', '{"n":2}'])
            transforms.read_until(old, "clean", '{"n":2}')
            mirrored(centre, 600)
            wait_until(
                lambda: report(old, "restore", "--dry-run")["offsets_moved_back"], "a checkpoint"
            )
            wait_until_saved(old)
        bucket.fail_all(None)
        new = Broker(tmp_path / "new", bucket.settings, table)
        assert report(new, "restore")["offsets_moved_back"] == 1
        with new:
            tiered.fill(new, "t", range(400, 500), salt="new")
            expected = tiered.values(range(600)) + tiered.values(range(400, 500), "new")
            assert mirrored(centre, 700) == expected
            producers.produce(new, "raw", ['{"n":3}'])
            assert transforms.read_until(new, "clean", '{"n":3}') == ['{"n":3}']


@pytest.mark.parametrize(
    "start", ["start", "+1", pytest.param(f"@{tiered.BEGAN_MS + 1}", id="time")]
)
def test_a_transform_reads_evicted_records(broker, start):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(600))
    tiered.wait_until_evicted(broker, "t")
    flags = f"--var WHERE=n>0 --var NOT_JSON=pass -i t -o out --from-offset {start}"
    transforms.deploy_builtin(broker, "copy", "filter", flags)
    producers.produce(broker, "t", ['{"n":1}'])
    wait_until(lambda: transforms.listed(broker)["copy"]["written_records"], "an output")
    wait_until(lambda: transforms.listed(broker)["copy"]["lag_records"] == 0, "the end")
    row = transforms.listed(broker)["copy"]
    assert row["read_records"] + row["rejected_records"] == 600 + (start == "start")


def test_a_paused_transform_waits_for_the_bucket_and_skips_nothing(broker, bucket):
    values = [json.dumps({"n": number, "x": "." * 500}) for number in range(600)]
    tiered.create(broker, "t")
    transforms.deploy_builtin(broker, "keep", "keep", "--var FIELDS=n -i t -o out")
    producers.produce(broker, "t", values[:20])
    transforms.read_until(broker, "out", '{"n":19}')
    broker.cli("transform", "pause", "keep")
    for first in range(20, 600, 20):
        producers.produce(broker, "t", values[first : first + 20])
    tiered.wait_until_evicted(broker, "t")
    bucket.fail_all("down")
    # The report of the readers' ages may have brought the records into the cache.
    broker.stop()
    broker.start()
    broker.cli("transform", "resume", "keep")
    tiered.wait_for_status(broker, "failed to read the input")
    bucket.fail_all(None)
    expected = [f'{{"n":{number}}}' for number in range(600)]
    assert transforms.read_until(broker, "out", expected[-1]) == expected


def test_a_new_schema_is_saved_without_waiting_for_the_interval(tmp_path, bucket):
    old = Broker(tmp_path / "old", bucket.settings | {"tier.upload.interval": "1h"})
    schemas = registry.listen(old)

    def saved_at_ms():
        return old.admin_json("/tier")["state_saved_at_ms"] or 0

    with old:
        schemas.register("a-value", registry.avro("a"))
        now_ms = time.time() * 1000
        wait_until(lambda: saved_at_ms() > now_ms, "the state with the topic of the schemas")
        schema_id = schemas.register("b-value", registry.avro("b"))
        now_ms = time.time() * 1000
        wait_until(lambda: saved_at_ms() > now_ms, "the state with the second schema", 60)
    new = Broker(tmp_path / "new", bucket.settings)
    schemas = registry.listen(new)
    tier(new, "restore")
    with new:
        assert '"b"' in schemas.ask("GET", f"/schemas/ids/{schema_id}")["schema"]


def test_a_new_controller_saves_no_state_under_the_claim_of_the_last_one(tmp_path, bucket):
    def generations():
        states = (key for key in bucket.objects.copy() if "/state/" in key)
        return {key.rsplit("/", 1)[1][:8] for key in states}

    def saving_node():
        # The Metadata of a node that has just started may not name the controller yet.
        found = [one for one in cluster.nodes if one.admin_json("/tier")["state_saved_at_ms"]]
        return len(found) == 1 and found[0]

    with Cluster(tmp_path, 3, bucket.settings) as cluster:
        for _ in range(4):
            controller = wait_until(saving_node, "a state")
            before = generations()
            controller.kill()
            wait_until(lambda old=before: generations() - old, "a state of the next controller")
            cluster.start()
    # The bucket fails the test if a key was written twice.


def test_a_cluster_is_restored_on_one_node_and_grows_again(tmp_path, bucket):
    with Cluster(tmp_path / "old", 3, bucket.settings) as old:
        node = old.nodes[0]
        wait_until(lambda: node.admin_json("/cluster")["protocol_version"] >= 3, "the version")
        tiered.create(old, "t", "--replication-factor", 3)
        old.wait_until_in_sync("t")
        tiered.fill(old.leader("t"), "t", range(600))
        tiered.wait_until_evicted(old.leader("t"), "t")
        groups = {f"group-{number}": number for number in range(6)}
        for group, offset in groups.items():
            page.commit(old.coordinator(group).bootstrap, group, "t", offset)
        wait_until_saved(old.node(old.metadata().controller_id))
    new = Cluster(tmp_path / "new", 3, bucket.settings)
    tier(new.nodes[0], "restore")
    with new:
        new.wait_for_partitions("t", lambda one: len(one.in_sync) == 3, "three replicas")
        assert {one: committed(new.coordinator(one), one, "t") for one in groups} == groups
        leader = new.leader("t")
        leader.kill()
        successor = new.leader("t", among=new.others(leader))
        assert tiered.offset(successor, "t", LATEST) == 600
        tiered.assert_whole(successor, "t", 600)


def test_only_changed_parts_of_the_state_are_uploaded_and_old_ones_deleted(broker, bucket):
    def keys():
        return {key for key in bucket.objects.copy() if "/state/" in key}

    broker.cli("topic", "create", "t")
    page.commit(broker.bootstrap, "a", "t", 0)
    wait_until_saved(broker)
    before, puts = keys(), bucket.requests["PUT"]
    wait_until_saved(broker)
    assert (keys(), bucket.requests["PUT"]) == (before, puts)
    page.commit(broker.bootstrap, "a", "t", 1)
    wait_until_saved(broker)
    assert (len(keys() - before), len(before - keys())) == (4, 4)
    bucket.objects.pop(max(keys()))
    wait_until_saved(broker)
    assert len(keys()) == len(before)
    bucket.fault = lambda method, key: "down" if method == "PUT" and "/state/" in key else None
    page.commit(broker.bootstrap, "a", "t", 2)
    wait_until(lambda: broker.admin_json("/tier")["state_error"], "the failure")
    assert " tier " in broker.status_text()


def test_an_empty_gateway_claims_only_a_site_without_records(tmp_path, broker, bucket):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(400))
    tiered.wait_until_evicted(broker, "t")
    wait_until_saved(broker)
    broker.kill()
    with Broker(tmp_path / "new", bucket.settings) as new:
        tiered.wait_for_status(new, "another broker has claimed")
        assert "--site site.2" in new.cli("tier", "claim", check=False).stderr
        hidden = {key: bucket.objects.pop(key) for key in bucket.log_keys()}
        new.cli("tier", "claim")
        wait_until_saved(new)
        bucket.objects |= hidden
        assert "are orphaned" in report(new, "check", check=False)["problems"][0]["problem"]
    shutil.rmtree(new.data_dir)
    (older,) = report(new, "restore", "--dry-run")["other_states"]
    tier(new, "restore", "--state", older)
    with new:
        new.cli("tier", "flush")
        tiered.assert_whole(new, "t", 400)


def test_check_names_missing_corrupt_and_orphaned_objects(broker, bucket):
    def problems(*flags):
        result = tier(broker, "check", *flags, check=False)
        found = [one["problem"] for one in json.loads(result.stdout)["problems"]]
        assert result.returncode == bool(found), result.stderr
        return found

    tiered.create(broker, "t")
    # More objects than one level of the index has.
    for first in range(0, 5600, 140):
        tiered.fill(broker, "t", range(first, first + 140))
        wait_until(lambda at=first: tiered.offset(broker, "t", -5) >= at, "an upload")
    tiered.wait_until_evicted(broker, "t")
    wait_until_saved(broker)
    keys, sound = bucket.log_keys(), dict(bucket.objects)
    (row,) = report(broker, "check", "--download")["partitions"]
    assert len(keys) > 33
    assert (row["topic"], row["objects"], row["orphans"]) == ("t", len(keys), 0)
    bucket.objects[keys[-1] + "-copy"] = b"x"
    assert report(broker, "check")["partitions"][0]["orphans"] == 1
    del bucket.objects[keys[-2]]
    assert problems() == [f"t-0: object {keys[-2]} is missing from the bucket"]
    bucket.objects[keys[-2]] = b"x" + sound[keys[-2]][1:]
    assert (problems(), len(problems("--download"))) == ([], 1)
    bucket.objects[keys[-2]] = sound[keys[-2]]
    # Otherwise the broker could upload the records again before the check.
    bucket.fault = lambda method, _key: "down" if method == "PUT" else None
    del bucket.objects[keys[0]]
    (problem,) = problems()
    assert problem.endswith("to 5599 are missing")


def test_a_restore_skips_a_corrupt_newest_object_and_refuses_a_corrupt_state(
    tmp_path, broker, bucket
):
    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    wait_until_saved(broker)
    broker.kill()
    newest, before = bucket.log_keys()[:2]
    bucket.objects[newest] = bucket.objects[newest][:-1]
    new = Broker(tmp_path / "new", bucket.settings)
    for copy in [key for key in bucket.objects if key.endswith(".copy")]:
        key, sound = copy.removesuffix(".copy"), bucket.objects[copy]
        bucket.objects[key] = bucket.objects[copy] = sound[:-1] + bytes([sound[-1] ^ 1])
        refused = tier(new, "restore", check=False)
        assert (refused.returncode, f"{key} is corrupt" in refused.stderr) == (1, True)
        assert not new.data_dir.exists()
        bucket.objects[key] = sound
    assert newest in report(new, "restore")["skipped_objects"][0]["problem"]
    with new:
        assert tiered.offset(new, "t", EARLIEST) == 0
        tiered.assert_whole(new, "t", int(before.rsplit("-", 1)[1]))


def test_the_doctor_and_the_page_show_the_bucket(broker, bucket):
    def line():
        result = run_sluice("doctor", "-c", broker.config_file, "--output", "json", check=False)
        return next(one for one in json.loads(result.stdout)["checks"] if one["name"] == "tier")

    tiered.create(broker, "t")
    tiered.fill(broker, "t", range(1000))
    tiered.wait_until_evicted(broker, "t")
    assert "kB in the bucket" in page.get(broker, "/").text
    assert line()["status"] == "ok"
    bucket.fail_all("down")
    assert line()["status"] == "warning"
    bucket.fail_all(None)
    bucket.credentials_file.write_text("[default]\naws_access_key_id=a\naws_secret_access_key=b\n")
    assert line()["status"] == "failed"
    assert "X-Amz" not in line()["detail"]
