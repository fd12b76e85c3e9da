"""Retention waits for dead letters, and for the records that the centre has lost."""

import contextlib
import re
import shutil
import time

import pytest

from support import Broker, wait_until
from support.cluster import Cluster
from support.forwarding import LimitedBroker, bridge_table, wait_for_counts
from support.kafka import EARLIEST, Connection
from support.losses import entries
from support.mirror_tables import completed
from support.producers import publish
from support.site_settings import apply
from support.verification import advised_commands, follow_advice

RETENTION = {"log.retention.ms": 500, "log.retention.check.interval.ms": 200}
LETTERS, LARGE = "t.dead-letter", "x" * 2000


def table(centre):
    keys = f'bootstrap = "{centre.bootstrap}"\nkeep.after.mirrored.ms = 0\n'
    return completed(f'[[mirror]]\nname = "hq"\ntopics = ["t"]\ncompression = "none"\n{keys}')


def values(broker, topic="t"):
    return broker.cli("consume", topic, "-e", "-f", "%v\n", check=False).stdout.split()


def has_expired(broker, topic):
    with Connection(broker.bootstrap) as kafka:
        return kafka.offset(topic, 0, EARLIEST) > 0


def outlast_retention(broker):
    """Returns once a newer record than all others has expired."""
    topic = f"witness-{time.monotonic_ns()}"
    broker.cli("topic", "create", topic)
    broker.cli("produce", topic, stdin="expires\n")
    wait_until(lambda: not values(broker, topic), "retention")
    time.sleep(1)


def give_up(broker):
    """Runs the command that the status names."""
    pattern = r"`sluice ((?:mirror|mqtt) forget \S+ --topic \S+)`"
    command = wait_until(lambda: re.search(pattern, broker.status_text()), "the advice")[1]
    return broker.cli(*command.split()).stdout.split()[2:]


@contextlib.contextmanager
def site_with_a_dead_letter(directory):
    with Broker(directory / "centre") as centre, Broker(directory / "site", RETENTION) as gateway:
        centre.cli("topic", "create", "t", "-c", "max.message.bytes=1000")
        apply(gateway, table(centre))
        gateway.cli("topic", "create", "t")
        gateway.cli("produce", "t", stdin=LARGE)
        wait_until(lambda: "could not deliver 1 record" in gateway.status_text(), "the letter")
        yield gateway, centre


@pytest.mark.default
@pytest.mark.promise
def test_a_dead_letter_outlasts_the_retention_until_it_is_retried(tmp_path):
    with site_with_a_dead_letter(tmp_path) as (gateway, centre):
        gateway.kill()
        gateway.start()
        outlast_retention(gateway)
        centre.cli("topic", "alter", "t", "--set", "max.message.bytes=9000")
        gateway.cli("mirror", "retry", "hq")
        wait_until(lambda: values(centre) == [LARGE], "the retry")
        wait_until(lambda: has_expired(gateway, LETTERS), "the end of the hold")
        assert not entries(gateway)


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_command_that_the_status_names_gives_a_dead_letter_up(tmp_path, is_removed):
    with site_with_a_dead_letter(tmp_path) as (gateway, _centre):
        if is_removed:
            apply(gateway, "# No settings.\n", "--force")
            gateway.cli("mirror", "forget", "hq")
        outlast_retention(gateway)
        assert gateway.cli("mirror", "forget", "other", "--topic", LETTERS, check=False).returncode
        assert give_up(gateway) == [LETTERS, "1"]
        assert has_expired(gateway, LETTERS)
        assert "could not deliver" not in gateway.status_text()


def test_giving_letters_up_spares_those_of_another_mirror(tmp_path):
    with site_with_a_dead_letter(tmp_path) as (gateway, centre), Broker(tmp_path / "b") as other:
        other.cli("topic", "create", "t", "-c", "max.message.bytes=1000")
        apply(gateway, table(centre) + table(other).replace('"hq"', '"b"'))
        centre.cli("topic", "alter", "t", "--set", "max.message.bytes=9000")
        gateway.cli("produce", "t", stdin=LARGE)
        wait_until(lambda: len(values(gateway, LETTERS)) == 2, "the second letter")
        gateway.cli("mirror", "forget", "b", "--topic", LETTERS, check=False)
        assert len(values(gateway, LETTERS)) == 2
        gateway.cli("mirror", "forget", "hq", "--topic", LETTERS)
        assert len(values(gateway, LETTERS)) == 1


@pytest.mark.parametrize("setting", ["retention.ms=500", "retention.bytes=0"])
def test_the_topics_own_retention_ends_the_hold(tmp_path, setting):
    with site_with_a_dead_letter(tmp_path) as (gateway, _centre):
        outlast_retention(gateway)
        assert values(gateway, LETTERS) == [LARGE]
        gateway.cli("topic", "alter", LETTERS, "--set", setting)
        wait_until(lambda: has_expired(gateway, LETTERS), "the end of the hold")


def test_the_next_leader_holds_a_dead_letter(tmp_path):
    with Broker(tmp_path / "centre") as centre, Cluster(tmp_path, settings=RETENTION) as site:
        centre.cli("topic", "create", "t", "-c", "max.message.bytes=1000")
        apply(site.nodes[0], table(centre))
        site.create_topic("t", 1)
        site.nodes[0].cli("produce", "t", stdin=LARGE)
        wait_until(lambda: values(site.nodes[0], LETTERS), "the letter")
        for node in site.nodes:
            node.stop()
            other = next(other for other in site.nodes if other is not node)
            time.sleep(3)
            node.start()
            wait_until(lambda at=other: values(at, LETTERS) == [LARGE], "the letter")
        forget = ("mirror", "forget", "hq", "--topic", LETTERS)
        wait_until(lambda: site.nodes[1].cli(*forget, check=False).returncode == 0, "the command")
        assert not values(site.nodes[0], LETTERS)


@pytest.mark.parametrize("ending", [pytest.param("retry", marks=pytest.mark.default), "forget"])
def test_a_bridges_dead_letter_is_held_without_a_mirror(tmp_path, ending):
    with LimitedBroker() as cloud:
        tables = bridge_table(cloud.port, **{"forward.message.max.bytes": 1000})
        with Broker(tmp_path, RETENTION, tables) as gateway:
            publish(gateway.mqtt_port, [("plant/a", bytes(2000))])
            wait_for_counts(gateway, dead_letters=1)
            outlast_retention(gateway)
            assert not has_expired(gateway, "mqtt.dead-letter")
            if ending == "forget":
                gateway.cli("mqtt", "forget", "cloud", "--topic", "mqtt.dead-letter")
            else:
                gateway.stop()
                with Broker(tmp_path, RETENTION, bridge_table(cloud.port)) as corrected:
                    corrected.cli("mqtt", "retry", "cloud")
                    wait_until(lambda: cloud.first_copies() == [bytes(2000)], "the retry")
                    wait_until(lambda: has_expired(corrected, "mqtt.dead-letter"), "retention")
                gateway.start()
            assert has_expired(gateway, "mqtt.dead-letter")


@contextlib.contextmanager
def site_whose_centre_lacks_records(directory, cause):
    """The records have expired by now, unless something holds them."""
    with (
        Broker(directory / "centre") as centre,
        Broker(directory / "other") as other,
        Broker(directory / "site", RETENTION) as gateway,
    ):
        apply(gateway, table(centre))
        gateway.cli("topic", "create", "t", "-c", "retention.ms=-1")
        gateway.cli("produce", "t", stdin="a\nb\n")
        wait_until(lambda: values(centre) == ["a", "b"], "the mirror")
        if cause == "move":
            apply(gateway, table(other), "--force")
        elif cause == "deletion":
            centre.cli("topic", "delete", "t")
        else:
            centre.stop()
            shutil.rmtree(centre.data_dir)
            centre.start()
        gateway.cli("produce", "t", stdin="c\n")
        wait_until(lambda: advised_commands(gateway), "the warning")
        gateway.stop()
        gateway.start()
        gateway.cli("topic", "alter", "t", "--delete", "retention.ms")
        outlast_retention(gateway)
        yield gateway, centre


@pytest.mark.parametrize("cause", [pytest.param("rebuild", marks=pytest.mark.default), "deletion"])
def test_what_the_centre_has_lost_stays_until_its_replay(tmp_path, cause):
    with site_whose_centre_lacks_records(tmp_path, cause) as (gateway, centre):
        time.sleep(6)  # Forwarded records stay for up to five seconds.
        follow_advice(gateway)
        assert set(values(centre)) == {"a", "b", "c"}
        wait_until(lambda: has_expired(gateway, "t"), "the end of the hold")
        assert not entries(gateway)


def test_the_command_that_the_status_names_gives_lost_records_up(tmp_path):
    with site_whose_centre_lacks_records(tmp_path, "deletion") as (gateway, _centre):
        assert give_up(gateway) == ["t", "2"]
        wait_until(lambda: has_expired(gateway, "t"), "the end of the hold")
        assert entries(gateway) == {("t", 0, 1, "mirror", "hq", "centre_lost", "lost")}


def test_a_move_to_another_centre_holds_nothing(tmp_path):
    with site_whose_centre_lacks_records(tmp_path, "move") as (gateway, _centre):
        wait_until(lambda: has_expired(gateway, "t"), "retention")
