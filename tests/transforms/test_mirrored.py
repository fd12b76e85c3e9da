"""Transforms on a mirror: the gateway keeps the original, and the centre gets each record once."""

import contextlib
import itertools
import socket

import pytest

from relay import Relay
from support import PATIENCE_SECONDS, Broker, wait_until
from support.transforms import deploy, produce, read, read_until, texts

ON_MIRROR = "-i raw --on mirror --mirror hq"


@contextlib.contextmanager
def mirrored(directory, keys=""):
    """A gateway that mirrors every topic, the relay on its link, and the centre."""
    centre = Broker(directory / "centre")
    with contextlib.closing(Relay(centre.bootstrap)) as relay:
        centre.settings["kafka.advertise"] = relay.bootstrap
        table = f'[[mirror]]\nname = "hq"\nbootstrap = "{relay.bootstrap}"\nlinger.ms = 0\n'
        table += 'target = "{topic}"\n' + keys
        with centre, Broker(directory / "gateway", tables=table) as gateway:
            gateway.cli("topic", "create", "raw")
            yield gateway, relay, centre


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


@pytest.mark.parametrize(("replaces", "crashes"), [(True, False), (False, True), (True, True)])
def test_a_request_that_arrives_late_is_recognised_or_counted(tmp_path, replaces, crashes):
    with mirrored(tmp_path) as (gateway, relay, centre):
        deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var DROP=1")
        produce(gateway, "raw", ["first"])
        read_until(centre, "raw", "first")
        relay.arm("late")
        produce(gateway, "raw", ["a1", "b2", "c3"])
        assert relay.seen.wait(PATIENCE_SECONDS)
        if replaces:
            deploy(gateway, "thin", "probe", f"{ON_MIRROR} --var DROP=12")
        if crashes:
            gateway.kill()
            gateway.start()
        relay.cut()
        relay.mend()
        produce(gateway, "raw", ["last"])
        before = read_until(centre, "raw", "last")
        with socket.create_connection((centre.host, centre.kafka_port)) as connection:
            connection.sendall(relay.late[0])
            assert connection.recv(4)
        counted = gateway.metrics().total("sluice_mirror_possible_duplicate_batches_total")
        if replaces and crashes:
            assert (before, counted) == (["first", "c3", "last"], 1)
        else:
            assert (texts(read(centre, "raw")), counted) == (["first", "b2", "c3", "last"], 0)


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
        wait_until(lambda: "it is paused" in gateway.cli("mirror", "status").stdout, "the fault")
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
        wait_until(lambda: "not configured" in gateway.cli("mirror", "status").stdout, "the fault")
        assert "not configured" in gateway.cli("transform", "list").stdout
        deploy(gateway, "thin", "probe", "-i raw --on mirror --mirror central --var SUFFIX=!")
        assert read_until(centre, "raw", "a!") == ["a!"]
