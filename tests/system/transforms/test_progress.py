"""A transform between topics keeps its position, however it is managed."""

import pytest

from support.losses import entries, wait_for_entries
from support.old_releases import RELEASE_0_3_0, old_binary
from support.producers import produce
from support.readers import wait_for_readers
from support.site_settings import apply
from support.transforms import deploy_builtin, read_until

NOTHING = "# No settings.\n"


def table(name="t", topic="raw"):
    return (
        f'[[transform]]\nname = "{name}"\nbuiltin = "filter"\nvar.WHERE = ">0"\n'
        f'input.topic = "{topic}"\noutput.topics = ["out"]\n'
    )


def deploy(broker, topic="raw", flags=""):
    return deploy_builtin(broker, "t", "filter", f"--var WHERE=>0 -o out -i {topic} {flags}")


def restart(broker, tables):
    """Kills the broker, so that the outputs are ahead of the checkpoint."""
    broker.kill()
    broker.tables = tables
    broker.start()


def assert_next(broker, number):
    """Produces a number, and checks that the output has each from 1 on once."""
    produce(broker, "raw", [str(number)])
    assert read_until(broker, "out", str(number)) == [str(n) for n in range(1, number + 1)]


@pytest.mark.default
def test_a_deployed_transform_is_declared_renamed_and_deployed_again(broker):
    produce(broker, "raw", ["99"])
    deploy(broker)
    assert_next(broker, 1)
    restart(broker, table())
    assert_next(broker, 2)
    broker.cli("transform", "delete", "t")
    assert_next(broker, 3)
    restart(broker, table("u"))
    assert_next(broker, 4)
    restart(broker, "")
    produce(broker, "raw", ["5"])
    assert "continues" in deploy(broker).stderr
    assert_next(broker, 6)
    wait_for_readers(broker, "orphaned_topics", transform=[])
    assert entries(broker) == set()


def test_an_applied_table_takes_over_and_hands_back(broker):
    deploy(broker)
    for number, text in enumerate([table(), NOTHING, table(topic="rae")], 1):
        assert_next(broker, number)
        apply(broker, text)
    produce(broker, "raw", ["4"])
    apply(broker, table())
    assert_next(broker, 5)
    assert entries(broker) == set()


def test_a_mistyped_input_keeps_the_position_until_it_is_forgotten(broker):
    deploy(broker)
    assert_next(broker, 1)
    assert "sluice transform forget t --topic raw" in deploy(broker, "rae").stderr
    produce(broker, "raw", ["2"])
    restart(broker, "")
    wait_for_readers(broker, "orphaned_topics", transform=["raw"])
    deploy(broker)
    assert_next(broker, 3)
    assert entries(broker) == set()
    deploy(broker, "rae")
    produce(broker, "raw", ["4"])
    wait_for_readers(broker, "orphaned_records", transform=1)
    broker.cli("transform", "forget", "t", "--topic", "raw")
    wait_for_entries(broker, ("raw", 3, 3, "transform", "t", "forgotten", "lost"))


def test_a_deleted_transform_is_continued_by_its_table(broker):
    deploy(broker)
    assert_next(broker, 1)
    broker.cli("transform", "delete", "t")
    produce(broker, "raw", ["2"])
    restart(broker, table())
    assert_next(broker, 3)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_later_start_lists_what_it_skips(broker, is_deleted):
    deploy(broker)
    assert_next(broker, 1)
    broker.cli("transform", "delete" if is_deleted else "pause", "t")
    produce(broker, "raw", ["2", "3"])
    deploy(broker, flags="" if is_deleted else "--from-offset end")
    restart(broker, "")
    wait_for_entries(broker, ("raw", 1, 2, "transform", "t", "forgotten", "lost"))
    assert broker.admin_json("/losses")["losses"][0]["records"] == 2


def test_a_table_that_release_0_3_0_ran_keeps_its_own_position(broker):
    broker.program = old_binary(RELEASE_0_3_0)
    restart(broker, "")
    deploy(broker)
    restart(broker, table())
    assert_next(broker, 1)
    broker.program = None
    for number, tables in ((2, table()), (3, "")):
        restart(broker, tables)
        assert_next(broker, number)
