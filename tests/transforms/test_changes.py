"""Transforms that are declared, renamed, redirected and removed while the broker runs."""

from support.readers import wait_for_readers
from support.site_settings import apply
from support.transforms import deploy_builtin, produce, read_until

FLAGS = "--var WHERE=>0 --output-topic out --input-topic"
NOTHING = "# No settings.\n"


def table(name="t", topic="raw"):
    return (
        f'[[transform]]\nname = "{name}"\nbuiltin = "filter"\nvar.WHERE = ">0"\n'
        f'input.topic = "{topic}"\noutput.topics = ["out"]\n'
    )


def test_a_removed_transform_has_no_backlog_of_delivered_records(broker):
    apply(broker, table())
    produce(broker, "raw", ["1", "2"])
    read_until(broker, "out", "2")
    apply(broker, NOTHING)
    produce(broker, "raw", ["3"])
    wait_for_readers(broker, "orphaned_records", transform=1)


def test_declaring_a_deployed_transform_is_refused(broker):
    deploy_builtin(broker, "t", "filter", f"{FLAGS} raw")
    result = broker.cli("site", "apply", "-", stdin=table(), check=False)
    assert result.returncode == 1 and "sluice transform delete t" in result.stderr
    broker.cli("transform", "delete", "t")
    assert apply(broker, table())["committed"]


def test_an_apply_warns_of_a_rename_a_missing_input_and_an_earlier_pause(broker):
    assert apply(broker, table())["warnings"] == []
    assert "out gets duplicates" in str(apply(broker, table("u"), "--dry-run")["warnings"])
    assert "rae does not exist" in str(apply(broker, table(topic="rae"), "--dry-run")["warnings"])
    broker.cli("transform", "pause", "t")
    apply(broker, NOTHING)
    assert "sluice transform resume t" in str(apply(broker, table())["warnings"])


def test_a_replacement_says_that_it_skips_records(broker):
    results = [
        deploy_builtin(broker, "t", "filter", f"{FLAGS} {topic}")
        for topic in ("raw", "raw", "rae", "raw")
    ]
    assert ["--from-offset" in one.stderr for one in results] == [False, False, False, True]
