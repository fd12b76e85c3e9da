"""Transforms on a mirror: the gateway keeps the original, and the centre gets each record once."""

import itertools
import socket

import pytest

from support import PATIENCE_SECONDS, wait_until
from support.mirrored_transforms import ON_MIRROR, mirrored
from support.producers import produce
from support.transforms import deploy, read, read_until, texts
from support.verification import verify


@pytest.mark.default
def test_each_record_arrives_once_though_the_module_is_replaced_under_way(tmp_path, seeded, kills):
    with mirrored(tmp_path) as (gateway, relay, centre):
        deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var DROP=1 --var SUFFIX=/1")
        sent, numbers = [], itertools.count()
        for cycle in range(kills):
            action = ("hold", "drop")[cycle % 2]
            values = [f"{next(numbers)}" for _ in range(seeded.randrange(20, 60))]
            relay.arm(action)
            produce(gateway, "raw", values)
            assert (relay.answered if action == "hold" else relay.seen).wait(PATIENCE_SECONDS)
            # The new module makes another number of records of the batch that is under way.
            dropped = "123" if cycle % 2 == 0 else "1"
            deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var DROP={dropped} --var SUFFIX=/2")
            if cycle % 4 < 2:
                gateway.kill()
                gateway.start()
            else:
                relay.cut()
                relay.mend()
            produce(gateway, "raw", [f"end-{cycle}."])
            sent += [*values, f"end-{cycle}."]
            arrived = read_until(centre, "raw", f"end-{cycle}./2")
        originals = [value.partition("/")[0] for value in arrived]
        assert all("/" in value for value in arrived)
        assert originals == [value for value in sent if value in originals]
        assert {value[-1] for value in set(sent) - set(originals)} <= set("123")
        assert not any(value.endswith("1") for value in originals)
        assert texts(read(gateway, "raw")) == sent
        counts = {"present": len(arrived), "filtered": len(sent) - len(arrived)}
        wait_until(lambda: "waiting" not in verify(gateway, "--topic=raw"), "the acknowledgement")
        assert verify(gateway, "--topic=raw") == counts


def deliver(centre, request):
    with socket.create_connection((centre.host, centre.kafka_port)) as connection:
        connection.sendall(request)
        assert connection.recv(4)


def keep_next_request(relay):
    """Restores the link and waits until the relay has kept back a produce request."""
    relay.arm("late")
    relay.mend()
    assert relay.seen.wait(PATIENCE_SECONDS)


# The flags of the module that follows, or None if it is deleted, and what it makes of the batch.
SUCCESSORS = {
    "same": ("--var DROP=1", ["b2", "c3"]),
    "fewer": ("--var DROP=12", ["c3"]),
    "none": ("--var DROP=123", []),
    "more": ("", ["a1", "b2", "c3"]),
    "deleted": (None, ["a1", "b2", "c3"]),
}


@pytest.mark.parametrize("overtakes", [False, True], ids=["last", "overtakes"])
@pytest.mark.parametrize("successor", SUCCESSORS)
def test_a_late_request_after_a_replacement_and_a_crash_makes_no_duplicate(
    tmp_path, successor, overtakes
):
    flags, rebuilt = SUCCESSORS[successor]
    with mirrored(tmp_path) as (gateway, relay, centre):
        deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var DROP=1")
        produce(gateway, "raw", ["first"])
        read_until(centre, "raw", "first")
        relay.arm("late")
        produce(gateway, "raw", ["a1", "b2", "c3"])
        assert relay.seen.wait(PATIENCE_SECONDS)
        relay.cut()
        if flags is None:
            gateway.cli("transform", "delete", "thin")
        else:
            deploy(gateway, "thin", "probe", f"{ON_MIRROR} {flags}")
        gateway.kill()
        gateway.start()
        produce(gateway, "raw", ["last"])
        if overtakes:
            # The old request arrives after the tail check, just before what follows it.
            keep_next_request(relay)
            deliver(centre, relay.late[0])
            deliver(centre, relay.late[1])
            relay.cut()
        relay.mend()
        produce(gateway, "raw", ["end"])
        read_until(centre, "raw", "end")
        for request in relay.late:
            deliver(centre, request)
        expected = ["b2", "c3"] if overtakes else rebuilt
        assert texts(read(centre, "raw")) == ["first", *expected, "last", "end"]
        metrics = gateway.metrics()
        assert metrics.total("sluice_mirror_possible_duplicate_batches_total") == 0
        assert metrics.total("sluice_mirror_conflicts_total") == 0


def test_a_late_request_makes_no_duplicate_when_a_filter_has_lost_its_state(tmp_path):
    values = [f'{{"value":{number}}}' for number in (0, 1, 10)]
    with mirrored(tmp_path) as (gateway, relay, centre):
        deploy(gateway, "thin", "deadband", f"{ON_MIRROR} --var DEADBAND=5")
        produce(gateway, "raw", values[:1], key=b"k")
        read_until(centre, "raw", values[0])
        relay.arm("late")
        produce(gateway, "raw", values[1:], key=b"k")
        assert relay.seen.wait(PATIENCE_SECONDS)
        gateway.kill()
        gateway.start()
        produce(gateway, "raw", ["end"])
        read_until(centre, "raw", "end")
        deliver(centre, relay.late[0])
        assert texts(read(centre, "raw")) == [*values, "end"]


@pytest.mark.parametrize("mapping", ["sticky", "key"])
def test_a_filter_with_state_sees_each_record_once(tmp_path, mapping):
    keys = f'batch.bytes = 1024\npartitions = "{mapping}"\n'
    with mirrored(tmp_path, keys) as (gateway, _, centre):
        centre.cli("topic", "create", "raw", "--partitions", 3 if mapping == "key" else 1)
        deploy(gateway, "thin", "deadband", f"{ON_MIRROR} --var DEADBAND=5")
        # Each read is cut into many batches, so most records are asked for again.
        values = [f'{{"value":{number}}}' for number in range(600)]
        produce(gateway, "raw", [*values, "end"], key=b"k")
        partitions = range(3 if mapping == "key" else 1)

        def arrived():
            found = [value for index in partitions for value in texts(read(centre, "raw", index))]
            return found if "end" in found else None

        assert wait_until(arrived, "the last record") == [*values[::5], "end"]
        assert gateway.metrics().total("sluice_transform_read_records_total") == 601


def test_a_failing_record_and_a_paused_transform_send_nothing_untransformed(tmp_path):
    with mirrored(tmp_path) as (gateway, _, centre):
        deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var SUFFIX=!")
        gateway.cli("transform", "pause", "thin")
        produce(gateway, "raw", ["a", "panic secret", "b"])
        wait_until(lambda: "it is paused" in gateway.admin("GET", "/mirrors")[1], "the fault")
        assert read(centre, "raw") == []
        gateway.cli("transform", "resume", "thin")
        assert read_until(centre, "raw", "b!") == ["a!", "b!"]
        assert texts(read(gateway, "thin.dead-letter")) == ["panic secret"]

        def has_passed_the_letter():
            lanes = gateway.admin_json("/mirrors")["mirrors"][0]["lanes"]
            return any(one["topic"] == "thin.dead-letter" and one["cursor"] == 1 for one in lanes)

        wait_until(has_passed_the_letter, "the mirror to look at the dead letter")
        assert read(centre, "thin.dead-letter") == []
        gateway.cli("transform", "delete", "thin")
        produce(gateway, "raw", ["c"])
        assert read_until(centre, "raw", "c") == ["a!", "b!", "c"]


def test_a_renamed_mirror_holds_the_topic_back_until_the_transform_follows(tmp_path):
    with mirrored(tmp_path) as (gateway, _, centre):
        deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var SUFFIX=!")
        gateway.stop()
        gateway.tables = gateway.tables.replace('"hq"', '"central"')
        gateway.start()
        produce(gateway, "raw", ["a"])
        wait_until(lambda: "not configured" in gateway.admin("GET", "/mirrors")[1], "the fault")
        assert "not configured" in gateway.cli("transform", "list").stdout
        deploy(gateway, "thin", "probe", "-i raw --on mirror --mirror central --var SUFFIX=!")
        assert read_until(centre, "raw", "a!") == ["a!"]
