"""The built-in transforms on the command line, in the three places and in the configuration."""

import json

import pytest

from support import Broker, run_sluice, wait_until
from support.kafka import Connection, Record, batch
from support.mirrored_transforms import ON_MIRROR, mirrored
from support.mqtt5_client import Client5
from support.mqtt_client import PUBACK, Client
from support.producers import produce, publish, records_of
from support.transforms import deploy_builtin, is_stored, listed, read, read_until, texts

INVALID_RECORD, REFUSED = 87, 0x83
REDACT = "--var FIELDS=ssn,who.email"
SECRET = '{"name":"visible","\\u0073sn":"secret-1","who":[{"email":"secret-2"}]}'
REDACTED = '{"name":"visible","\\u0073sn":null,"who":[{"email":null}]}'
CUT = '{"ssn":"secret-cut"'


def trial(flags, stdin=""):
    return run_sluice("transform", "test", *flags.split(), stdin=stdin, check=False)


@pytest.mark.default
def test_a_trial_reports_wrong_variables_unseen_members_and_rejected_lines():
    for flags, cause in [
        ("--builtin redact --var FIELD=ssn", "unknown variable `FIELD`"),
        ("--builtin redact --var FIELDS=a --var FIELDS=b", "given twice"),
        ("--builtin mask", "redact, keep, deadband, downsample, filter"),
        ("--builtin keep --file keep.wasm", "--file"),
        ("", "--builtin NAME or --file FILE"),
    ]:
        result = trial(flags)
        assert result.returncode == 2 and cause in result.stderr, result.stderr
    result = trial(f"--builtin redact {REDACT},snn", SECRET + "\n")
    assert (result.returncode, result.stdout) == (0, REDACTED + "\n")
    assert result.stderr.count("warning") == 1 and "`snn`" in result.stderr
    result = trial(f"--builtin redact {REDACT}", f"{CUT}\n{SECRET}\n")
    assert (result.returncode, result.stdout) == (1, REDACTED + "\n")
    assert "input record 1" in result.stderr and "secret" not in result.stderr


@pytest.mark.default
def test_what_redaction_on_ingest_removes_or_refuses_is_in_no_file(tmp_path):
    declared = (
        '[[transform]]\nname = "declared"\nbuiltin = "keep"\non = "ingest"\n'
        'input.topic = "raw"\nvar.FIELDS = "name"\n'
    )
    with Broker(tmp_path, {"shards": 2}, declared) as broker:
        broker.cli("topic", "create", "raw")
        deploy_builtin(
            broker, "private", "redact", f"{REDACT} --var NOT_JSON=pass -i mqtt --on ingest"
        )
        broker.kill()
        broker.start()
        produce(broker, "raw", [SECRET])
        with Connection(broker.bootstrap) as connection:
            refused = connection.try_produce("raw", 0, batch(records_of([SECRET, "secret-text"])))
        assert (refused.error_code, refused.record_errors[0].batch_index) == (INVALID_RECORD, 1)
        assert texts(read(broker, "raw")) == ['{"name":"visible"}']

        watcher, sensor = Client(broker.mqtt_port, "watcher"), Client5(broker.mqtt_port, "sensor")
        watcher.subscribe(1, ("#", 0))
        for number, value in enumerate([SECRET, CUT, "ON"], 1):
            sensor.publish("people/a", value, 1, number, retain=True)
        assert [sensor.acknowledged(PUBACK, number) for number in (1, 2, 3)] == [0, REFUSED, 0]
        assert [watcher.message()[1] for _ in range(2)] == [REDACTED.encode(), b"ON"]

        logs = broker.cli("transform", "logs", "private").stdout
        assert "malformed JSON" in logs and "secret" not in logs
        assert [one["builtin"] for one in listed(broker).values()] == ["keep", "redact"]
        assert is_stored(broker, "visible") and not is_stored(broker, "secret-")


def test_a_dead_letter_of_redaction_points_to_the_original_and_has_no_value(tmp_path):
    with mirrored(tmp_path) as (gateway, _, centre):
        deploy_builtin(gateway, "uplink", "redact", f"{REDACT} {ON_MIRROR}")
        deploy_builtin(gateway, "local", "redact", f"{REDACT} -i raw -o clean")
        produce(gateway, "raw", [SECRET, CUT, "{}"])
        for broker, topic, name in [(centre, "raw", "uplink"), (gateway, "clean", "local")]:
            assert read_until(broker, topic, "{}") == [REDACTED, "{}"]
            [letter] = read(gateway, f"{name}.dead-letter")
            assert letter.value == b"" and b"raw/0/1" in dict(letter.headers).values()
        assert not is_stored(centre, "secret-")


def test_a_member_is_reported_until_any_shard_has_seen_it(broker):
    broker.cli("topic", "create", "people", "--partitions", 2)
    deploy_builtin(broker, "private", "redact", f"{REDACT} -i people --on ingest")
    produce(broker, "people", ['{"ssn":1}'] * 100)
    warned = broker.cli("transform", "list").stderr
    assert "`who.email`" in warned and "`ssn`" not in warned
    assert "`who.email`" in broker.log()
    assert "`who.email`" in broker.cli("status", check=False).stdout
    produce(broker, "people", [SECRET], partition=1)
    assert broker.admin_json("/transforms")["transforms"][0]["warnings"] == []


def test_deadband_passes_a_change_of_an_integer_that_a_double_cannot_hold():
    readings = f"{2**63}\n{2**63 + 1}\n"
    assert trial("--builtin deadband --var DEADBAND=0", readings).stdout == readings
    assert trial("--builtin deadband --var DEADBAND=1e6", readings).stdout == f"{2**63}\n"
    assert trial("--builtin deadband --var DEADBAND=0", "7\n7\n").stdout == "7\n"


@pytest.mark.default
def test_after_a_replay_deadband_compares_with_what_is_stored(broker):
    deploy_builtin(broker, "thin", "deadband", "--var DEADBAND=10 -i raw -o out")
    produce(broker, "raw", ["0"])
    read_until(broker, "out", "0")
    # A pause writes the checkpoint, so the replay will begin at 9.
    broker.cli("transform", "pause", "thin")
    broker.cli("transform", "resume", "thin")
    produce(broker, "raw", ["9", "15"])
    read_until(broker, "out", "15")
    broker.kill()
    broker.start()
    # It is near the first reading of the replay, and far from the last stored one.
    produce(broker, "raw", ["1", "100"])
    assert read_until(broker, "out", "100") == ["0", "15", "1", "100"]


@pytest.mark.parametrize("place", ["topic", "mirror"])
def test_downsampling_over_kills_leaves_no_interval_out_and_repeats_nothing(
    tmp_path, seeded, kills, place
):
    with mirrored(tmp_path) as (gateway, _, centre):
        target, topic = (gateway, "out") if place == "topic" else (centre, "raw")
        flags = "-i raw -o out" if place == "topic" else ON_MIRROR
        deploy_builtin(gateway, "thin", "downsample", f"--var INTERVAL=10ms {flags}")
        start_ms, count = records_of(["0"])[0].timestamp // 10 * 10, 0

        def send(numbers):
            records = [Record(b"k", b"%d" % one, start_ms + one) for one in numbers]
            with Connection(gateway.bootstrap) as connection:
                connection.produce("raw", 0, batch(records))

        for _ in range(kills):
            more = seeded.randrange(5, 60)
            send(range(count, count + more))
            count += more
            gateway.kill()
            gateway.start()
        last = (count + 9) // 10 * 10
        send([last])
        stored = list(map(json.loads, read_until(target, topic, str(last))))
        assert stored == sorted(set(stored))
        assert {one // 10 for one in stored} == set(range(last // 10 + 1))
        assert len(stored) <= last // 10 + 1 + kills


def test_a_filter_on_ingest_acknowledges_what_it_drops(broker):
    deploy_builtin(broker, "hot", "filter", "--var WHERE=t>80 -i raw --on ingest")
    produce(broker, "raw", ['{"t":20}', '{"t":81}', "{}"])
    assert [(one.offset, one.value) for one in read(broker, "raw")] == [(1, b'{"t":81}')]
    wait_until(lambda: listed(broker)["hot"]["read_records"] == 3, "the counters")
    assert broker.metrics().total("sluice_transform_memory_share_bytes") < 1024


def test_a_will_neither_is_thinned_nor_empties_the_state(broker):
    deploy_builtin(broker, "thin", "deadband", "--var DEADBAND=1 -i mqtt --on ingest")
    sensor = Client(broker.mqtt_port, "sensor")
    sensor.publish("boiler", "20", 1, 1)
    sensor.expect(PUBACK, 1)
    other = Client(broker.mqtt_port, "other", will=("status", "0", 1, False))
    sensor.publish("boiler", "20.5", 1, 2)
    sensor.expect(PUBACK, 2)
    other.close()
    assert read_until(broker, "mqtt", "0") == ["20", "0"]


@pytest.mark.default
@pytest.mark.parametrize(
    ("where", "passed", "dropped"),
    [
        ("v>80", '{"v":[1,[90]]}', '{"v":[1,[],2]}'),
        ("v!=ok", '{"v":[]}', '{"v":["ok"]}'),
        ("v!=[]", '{"v":[1]}', '{"v":[]}'),
        (">80", "[90]", "[90] text"),
        ("v==“ON”", '{"v":"ON"}', '{"v":"on"}'),
        ("==true", "True", "False"),
        ("v!=false", '{"v":"TRUE"}', '{"v":"FALSE"}'),
        ("v==True", '{"v":true}', '{"v":false}'),
        ("v>80", '{"v":90,"h":NaN}', '{"v":-nan}'),
    ],
)
def test_a_filter_passes_what_its_author_means(where, passed, dropped):
    result = trial(f"--builtin filter --var WHERE={where}", f"{passed}\n{dropped}\n")
    assert (result.returncode, result.stdout) == (0, passed + "\n")
    assert "warning" not in result.stderr


@pytest.mark.default
def test_a_filter_that_never_finds_a_number_warns():
    for where in (">80", "v>80"):
        result = trial(f"--builtin filter --var WHERE={where}", '{"v":{"value":90}}\n')
        assert "was a number" in result.stderr


@pytest.mark.default
def test_a_failed_reading_does_not_cost_its_record():
    line = '{"t":[NaN,-Infinity,nan,inf],"ssn":1}\n'
    assert trial("--builtin redact --var FIELDS=ssn", line).stdout == line.replace("1", "null")


@pytest.mark.parametrize("builtin", ["downsample INTERVAL=9000d", "deadband DEADBAND=1"])
def test_mqtt_topics_with_one_key_are_thinned_separately(tmp_path, builtin):
    name, variable = builtin.split()
    with Broker(tmp_path, {"mqtt.rules": "+/+ -> raw key={1}"}) as broker:
        deploy_builtin(broker, "t", name, f"--var {variable} --input-topic raw --on ingest")
        publish(broker.mqtt_port, [("a/celsius", b"21"), ("a/humidity", b"21.5")] * 2)
        assert texts(read(broker, "raw")) == ["21", "21.5"]
