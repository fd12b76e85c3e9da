"""The built-ins `summary` and `alarm` in a broker and on the command line."""

import json
import time

import pytest

from support import Broker, run_sluice, wait_until
from support.flows import wait_for_flow
from support.guide import Shell, blocks
from support.kafka import Connection, Record, batch
from support.mirrored_transforms import ON_MIRROR, mirrored
from support.old_releases import old_binary
from support.producers import produce, records_of
from support.site_settings import apply
from support.summaries import (
    changes_of_alarms,
    changes_of_readings,
    declared,
    totals_of_readings,
    totals_of_summaries,
)
from support.transforms import deploy_builtin, is_stored, listed, read, read_until, texts

PAGE = "docs/features/transforms/summaries-and-alarms.md"
ALARM = declared("alarm", "alarms", WHERE="> 50")
REFUSED = 2


def summary(interval):
    return declared("summary", "summaries", INTERVAL=interval)


@pytest.mark.default
def test_the_examples_of_the_manual_print_what_it_shows(tmp_path):
    shell = Shell(tmp_path)
    printed = [shell.run(block.text).stdout.strip() for block in blocks(PAGE, "sh")]
    assert printed == [block.text.strip() for block in blocks(PAGE, "text")]


def test_a_trial_writes_one_summary_for_each_key_and_interval_in_any_order():
    lines = [
        json.dumps({"key": key, "timestamp": ms, "value": "1"})
        for key in "ab"
        for ms in range(0, 30_000, 500)
    ]
    flags = "--builtin summary --var INTERVAL=10s -f json"
    result = run_sluice("transform", "test", *flags.split(), stdin="\n".join(lines))
    assert [json.loads(line)["value"]["count"] for line in result.stdout.splitlines()] == [20] * 6
    assert "120 records read, 6 written" in result.stderr
    result = run_sluice("transform", "test", *flags.split(), "--on", "ingest", check=False)
    assert result.returncode == REFUSED and "only between topics" in result.stderr


@pytest.mark.default
def test_summaries_and_alarms_are_exact_through_kills(tmp_path, kills, seeded):
    with Broker(tmp_path, {"shards": 2}, summary("1s") + ALARM) as gateway:
        gateway.cli("topic", "create", "raw")
        for number in range(kills + 1):
            if number > 0:
                gateway.kill()
                gateway.tables = summary(seeded.choice(["500ms", "1s", "2s"])) + ALARM
                gateway.start()
            for _ in range(seeded.randrange(5, 30)):
                values = [str(seeded.randrange(100)) for _ in range(3)]
                produce(gateway, "raw", values, key=seeded.choice([b"a", b"b", b"c"]))
                time.sleep(0.04)
        readings = read(gateway, "raw")
        totals, changes = totals_of_readings(readings), changes_of_readings(readings, 50)
        wait_until(lambda: totals_of_summaries(read(gateway, "summaries")) == totals, "summaries")
        wait_until(lambda: changes_of_alarms(read(gateway, "alarms")) == changes, "the alarms")


def named_alarm(name, condition):
    return declared("alarm", "alarms", WHERE=condition).replace('"alarm"', f'"{name}"', 1)


@pytest.mark.parametrize("way", ["files", pytest.param("apply", marks=pytest.mark.default)])
def test_raised_keys_stay_with_the_alarm_that_raised_them(tmp_path, way):
    def declare(tables):
        if way == "apply":
            apply(gateway, tables)
        else:
            gateway.stop()
            gateway.tables = tables
            gateway.start()

    def changes():
        records = read(gateway, "alarms")
        return [(it.key, *json.loads(it.value)["alarm"].values()) for it in records]

    def assert_change(key, values, name, state):
        produce(gateway, "raw", values, key=key)
        expected.append((key, name, state))
        wait_until(lambda: len(changes()) >= len(expected), "the change")
        assert changes() == expected

    expected = []
    high, low = named_alarm("high", "> 8"), named_alarm("low", "< 2")
    with Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw")
        declare(high)
        for key in (b"a", b"b", b"c"):
            assert_change(key, ["9"], "high", "raised")
        # Removed and restored: the readings in between are skipped.
        declare(summary("1s"))
        produce(gateway, "raw", ["9", "5"], key=b"history")
        declare(high)
        assert_change(b"a", ["5"], "high", "cleared")
        # Replaced by another alarm, and restored in its place.
        declare(low)
        produce(gateway, "raw", ["9", "5"], key=b"history")
        assert_change(b"b", ["1"], "low", "raised")
        declare(high)
        assert_change(b"b", ["5"], "high", "cleared")
        # One threshold changes, and then both are renamed against the order of their names.
        declare(named_alarm("high", "> 7") + low)
        assert_change(b"d", ["8"], "high", "raised")
        assert_change(b"e", ["1"], "low", "raised")
        declare(named_alarm("z-high", "> 7") + named_alarm("a-low", "< 2"))
        assert_change(b"c", ["9", "5"], "z-high", "cleared")
        assert_change(b"b", ["1", "5"], "a-low", "cleared")


def test_a_restart_closes_no_interval(tmp_path):
    def wait_until_read(count):
        wait_until(lambda: listed(gateway)["summary"]["read_records"] == count, "the readings")

    # This interval lasts until the year 2243.
    with Broker(tmp_path, tables=summary("100000d")) as gateway:
        gateway.cli("topic", "create", "raw")
        for count, end in enumerate([gateway.stop, gateway.kill], 1):
            produce(gateway, "raw", ["1"])
            wait_until_read(count)
            end()
            gateway.start()
        wait_until_read(2)
        [row] = gateway.admin_json("/transforms")["transforms"]
        assert row["instance_memory_bytes"] > 0
        assert read(gateway, "summaries") == []
        apply(gateway, summary("100ms"))
        totals = totals_of_readings(read(gateway, "raw"))
        wait_until(lambda: totals_of_summaries(read(gateway, "summaries")) == totals, "summaries")


def test_at_the_memory_limit_no_reading_is_left_out_and_the_status_warns(broker):
    deploy_builtin(broker, "small", "summary", "-i raw -o out --var INTERVAL=2s --memory 64Ki")
    now_ms = int(time.time() * 1000)
    readings = [Record(b"%d" % (number % 1000), b"7", now_ms) for number in range(2000)]
    with Connection(broker.bootstrap) as connection:
        connection.produce("raw", 0, batch(readings))
    totals = totals_of_readings(readings)
    wait_until(lambda: totals_of_summaries(read(broker, "out")) == totals, "the summaries")
    assert "closed early" in wait_for_flow(broker, "transform", "small", state="warning")["detail"]


def test_summaries_must_fit_beside_each_other(broker):
    flags = "-i raw --var INTERVAL=1s --memory 20Mi -o"
    deploy_builtin(broker, "first", "summary", f"{flags} first")
    result = deploy_builtin(broker, "second", "summary", f"{flags} second", check=False)
    assert result.returncode != 0 and "for all summaries" in result.stderr


def test_a_filter_in_the_place_of_a_summary_loses_no_output(broker):
    def count_summaries():
        return sum(json.loads(text)["value"]["count"] for text in texts(read(broker, "out")))

    deploy_builtin(broker, "job", "summary", "-i raw -o out --var INTERVAL=200ms")
    for count in (50, 100, 150):
        produce(broker, "raw", ["1"] * 50)
        wait_until(lambda count=count: count_summaries() == count, "the summaries")
    deploy_builtin(broker, "job", "filter", "-i raw -o out --var WHERE=>5")
    produce(broker, "raw", ["9"])
    read_until(broker, "out", "9")


def test_a_summary_that_its_topic_refuses_is_a_dead_letter_with_its_first_reading(broker):
    broker.cli("topic", "create", "out", "-c", "cleanup.policy=compact")
    produce(broker, "raw", ["1"] * 10)
    deploy_builtin(broker, "job", "summary", "-i raw -o out --var INTERVAL=200ms")
    produce(broker, "raw", ["2"])
    [letter] = wait_until(lambda: read(broker, "job.dead-letter"), "the dead letter")
    assert dict(letter.headers)["_source"] == b"raw/0/10"


def test_an_alarm_judges_summaries_and_a_mistyped_member_warns(broker):
    deploy_builtin(broker, "job", "summary", "-i raw -o out --var INTERVAL=200ms --var FIELDS=bar")
    deploy_builtin(broker, "peak", "alarm", "-i out -o alarms --var WHERE=bar.max>8")
    deploy_builtin(broker, "typo", "alarm", "-i raw -o x --var WHERE=bar>8 --var CLEAR=baar<7")
    produce(broker, "raw", ['{"bar":9}'] + ['{"bar":1}'] * 100)
    [alarm] = wait_until(lambda: texts(read(broker, "alarms")), "the alarm")
    assert json.loads(alarm)["alarm"] == {"name": "peak", "state": "raised"}
    assert "`baar`" in wait_for_flow(broker, "transform", "typo", state="warning")["detail"]
    wait_for_flow(broker, "transform", "job", state="ok")


def test_the_outputs_inherit_the_redactions_of_their_input(tmp_path):
    with mirrored(tmp_path) as (gateway, _, centre):
        deploy_builtin(gateway, "private", "redact", f"{ON_MIRROR} --var FIELDS=who.pulse,ssn")
        for name, builtin, flags in [
            ("summaries", "summary", "--var INTERVAL=200ms --var FIELDS=bar,who.pulse"),
            ("alarms", "alarm", "--var WHERE=bar>8"),
            ("fixed", "alarm", '--var WHERE=bar>8 --var RAISED={"ssn":"secret","valve":1}'),
            ("word", "alarm", "--var WHERE=bar>8 --var RAISED=SHUT"),
        ]:
            deploy_builtin(gateway, name, builtin, f"-i raw -o {name} {flags}")
        produce(gateway, "raw", ['{"bar":9,"ssn":"secret","who":{"pulse":13579.5}}'])
        [text] = wait_until(lambda: texts(read(centre, "summaries")), "the summary")
        assert (json.loads(text)["bar"]["max"], json.loads(text)["who"]) == (9, {"pulse": None})
        assert "13579.5" in texts(read(gateway, "summaries"))[0]
        alarm = '"alarm":{"name":"alarms","state":"raised"}}'
        read_until(centre, "alarms", '{"bar":9,"ssn":null,"who":{"pulse":null},' + alarm)
        read_until(centre, "fixed", '{"ssn":null,"valve":1}')
        read_until(centre, "word", "SHUT")
        assert not is_stored(centre, "13579.5") and not is_stored(centre, '"secret"')


def test_the_last_release_starts_only_once_the_built_ins_have_left_the_settings(tmp_path):
    copy = declared("filter", "copies", WHERE="> 0")
    with Broker(tmp_path) as gateway:
        gateway.cli("topic", "create", "raw")
        apply(gateway, summary("200ms") + ALARM + copy)
        with Connection(gateway.bootstrap) as connection:
            connection.produce("raw", 0, batch(records_of(["99"])))
        wait_until(lambda: read(gateway, "summaries") and read(gateway, "alarms"), "the outputs")
        gateway.stop()
        gateway.program = old_binary()
        assert gateway.try_start() == REFUSED and "summary-alarm" in gateway.log()
        gateway.program = None
        gateway.start()
        apply(gateway, copy)
        gateway.stop()
        gateway.program = old_binary()
        gateway.start()
        produce(gateway, "raw", ["7"])
        assert read_until(gateway, "copies", "7") == ["99", "7"]
