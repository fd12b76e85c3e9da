"""Transforms that are declared, renamed, redirected and removed while the broker runs."""

from support.broker_process import free_port
from support.forwarding import bridge_table
from support.producers import produce
from support.readers import mirror_table, wait_for_readers
from support.site_settings import apply
from support.transforms import deploy, deploy_builtin, read_until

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


def test_an_apply_warns_of_a_twin_a_missing_input_and_an_earlier_pause(broker):
    assert apply(broker, table())["warnings"] == []
    assert "out gets duplicates" in str(warnings_of(broker, table() + table("u")))
    assert "rae does not exist" in str(apply(broker, table(topic="rae"), "--dry-run")["warnings"])
    broker.cli("transform", "pause", "t")
    apply(broker, NOTHING)
    assert "sluice transform resume t" in str(apply(broker, table())["warnings"])


def test_a_replacement_says_that_it_skips_records(broker):
    broker.cli("topic", "create", "other")
    results = [
        deploy_builtin(broker, "t", "filter", f"{FLAGS} {topic}")
        for topic in ("raw", "raw", "rae", "raw", "other")
    ]
    assert ["--from-offset" in one.stderr for one in results] == [False] * 4 + [True]


def warnings_of(broker, text):
    return apply(broker, text, "--dry-run", "--force")["warnings"]


def test_a_rule_names_what_its_messages_leave_behind(broker):
    broker.cli("topic", "create", "mqtt", "-c", "retention.ms=-1")
    rule, alarms = 'mqtt.rules = "a/# -> a"\n', table(topic="mqtt")
    apply(broker, mirror_table(topic="mqtt") + alarms, "--force")
    [warning] = warnings_of(broker, rule + mirror_table(topic="mqtt") + alarms)
    for part in ("a/# from topic mqtt to topic a", "mirror hq", "transform t", "retention.ms=-1"):
        assert part in warning
    broker.cli("topic", "create", "a", "-c", "retention.ms=30d")
    assert warnings_of(broker, rule + mirror_table(topic="*") + alarms + table("u", "a")) == []


def test_a_new_uplink_beside_a_module_is_named(broker):
    text = mirror_table(topic="mqtt")
    apply(broker, text, "--force")
    deploy(broker, "r", "redact", "--input-topic mqtt --on mirror --mirror hq")
    text += mirror_table(name="two", topic="*") + mirror_table(name="unrelated", topic="other")
    text += bridge_table(free_port())
    warnings = apply(broker, text, "--force")["warnings"]
    assert [one.split(" gets ")[0] for one in warnings] == ["mirror two", "bridge cloud"]
    assert warnings_of(broker, text + table()) == []


def test_a_replacement_names_the_topic_that_it_leaves(broker):
    results = [
        deploy_builtin(broker, "r", "redact", f"--var FIELDS=ssn --on ingest --input-topic {topic}")
        for topic in ("raw", "raw", "other")
    ]
    assert ["of raw no longer pass" in one.stderr for one in results] == [False, False, True]
