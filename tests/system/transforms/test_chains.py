"""Several transforms on the ingest of one topic, or on one mirror."""

import pytest

from support import Broker
from support.kafka import Connection, batch
from support.mirrored_transforms import ON_MIRROR, mirrored
from support.mqtt_client import Client
from support.producers import produce, records_of
from support.site_settings import apply
from support.transforms import deploy_builtin, is_stored, read, read_until, texts

REQUEST_TIMED_OUT = 7
INVALID_RECORD = 87
ON_INGEST = "-i raw --on ingest"
REDACT = "--var FIELDS=who"
DEADBAND = "--var DEADBAND=0.5"


def reading(value, who='"secret"'):
    return f'{{"value":{value},"who":{who}}}'


def redacted(*values):
    return [reading(value, "null") for value in values]


def try_produce(broker, values):
    with Connection(broker.bootstrap) as connection:
        return connection.try_produce("raw", 0, batch(records_of(values)))


def table(name, builtin, variable):
    keys = f'name = "{name}"\nbuiltin = "{builtin}"\nvar.{variable}\n'
    return f'[[transform]]\n{keys}on = "ingest"\ninput.topic = "raw"\n'


@pytest.mark.default
def test_a_mirror_redacts_and_sends_only_changes(tmp_path):
    with mirrored(tmp_path) as (gateway, _, centre):
        deploy_builtin(gateway, "thin", "deadband", f"{ON_MIRROR} {DEADBAND}")
        deployed = deploy_builtin(gateway, "hide", "redact", f"{ON_MIRROR} {REDACT}")
        assert "pass thin, then hide" in deployed.stderr
        sent = [reading(1), reading(1.1), '{"who":"secret', reading(2)]
        produce(gateway, "raw", sent)
        assert read_until(centre, "raw", *redacted(2)) == redacted(1, 2)
        assert len(read(gateway, "hide.dead-letter")) == 1
        gateway.kill()
        gateway.start()
        produce(gateway, "raw", [reading(3), reading(3.1), reading(4)])
        assert read_until(centre, "raw", *redacted(4)) == redacted(1, 2, 3, 4)
        assert texts(read(gateway, "raw"))[:4] == sent
        assert not is_stored(centre, "secret")


def test_a_backlog_of_many_passes_is_thinned_as_one_stream(tmp_path):
    with mirrored(tmp_path) as (gateway, relay, centre):
        deploy_builtin(gateway, "hide", "redact", f"{ON_MIRROR} {REDACT}")
        deploy_builtin(gateway, "thin", "deadband", f"{ON_MIRROR} {DEADBAND}")
        relay.cut()
        for value in range(6):
            produce(gateway, "raw", [reading(value // 2, f'"{"x" * 4000}"')] * 100)
        produce(gateway, "raw", [reading(9)])
        relay.mend()
        assert read_until(centre, "raw", *redacted(9)) == redacted(0, 1, 2, 9)


def test_a_refused_batch_leaves_no_state_in_an_earlier_member(broker):
    deploy_builtin(broker, "thin", "deadband", f"{ON_INGEST} {DEADBAND}")
    deploy_builtin(broker, "hide", "redact", f"{ON_INGEST} {REDACT}")
    refused = try_produce(broker, [reading(1), reading(1), "not JSON"])
    assert refused.error_code == INVALID_RECORD and "transform hide" in refused.error_message
    produce(broker, "raw", [reading(1), reading(1.1), reading(2)])
    assert texts(read(broker, "raw")) == redacted(1, 2)
    broker.cli("transform", "pause", "hide")
    assert try_produce(broker, [reading(3)]).error_code == REQUEST_TIMED_OUT
    assert not is_stored(broker, "secret")


def test_tables_run_in_their_order_and_before_deployed_transforms(broker):
    hide, only = (
        table("a", "redact", 'FIELDS = "who"'),
        table("z", "filter", 'WHERE = "who == Ada"'),
    )
    apply(broker, only + hide)
    produce(broker, "raw", [reading(1, '"Ada"'), reading(2, '"Bob"')])
    deploy_builtin(broker, "b", "deadband", f"{ON_INGEST} {DEADBAND}")
    assert "runs after transform a" in str(apply(broker, hide + only)["changes"])
    produce(broker, "raw", [reading(3, '"Ada"')])
    assert texts(read(broker, "raw")) == redacted(1)
    rows = broker.admin_json("/transforms")["transforms"]
    assert [row["chain"] for row in rows] == [["a", "z", "b"]] * 3


def test_a_will_passes_the_whole_chain_before_it_is_stored(tmp_path):
    with Broker(tmp_path, {"mqtt.will.grace.ms": 1000}) as broker:
        for name, field in (("first", "value"), ("second", "who")):
            deploy_builtin(broker, name, "redact", f"-i mqtt --on ingest --var FIELDS={field}")
        device = Client(broker.mqtt_port, "device", will=("status", reading(1), 1, False))
        assert device.code == 0
        assert not is_stored(broker, "secret")
        broker.start()
        assert read_until(broker, "mqtt", *redacted("null")) == redacted("null")
