"""A backlog that is older than the centre's retention stays on the gateway."""

import time

import pytest

from support import Broker, wait_until
from support.kafka import Connection, Record, batch
from support.losses import entries
from support.secure import table
from support.verification import advised_commands, follow_advice

PROMPT_RETENTION = {"log.retention.check.interval.ms": 200}


def values(broker, topic="t"):
    return broker.cli("consume", topic, "-e", "-f", "%v\n", check=False).stdout.split()


def produce_old(broker, topic, value):
    with Connection(broker.bootstrap) as kafka:
        time_ms = int(time.time() - 10 * 86_400) * 1000
        kafka.produce(topic, 0, batch([Record(None, value, time_ms)]))


@pytest.mark.parametrize("ending", ["replay", "forget"])
def test_it_is_held_across_a_restart_until_it_is_replayed_or_given_up(tmp_path, ending):
    with Broker(tmp_path / "centre", PROMPT_RETENTION) as centre:
        keys = {"name": "hq", "bootstrap": centre.bootstrap, "site": "plant", "target": "{topic}"}
        tables = table("mirror", keys | {"topics": ["t"], "keep.after.mirrored.ms": 0})
        with Broker(tmp_path / "gateway", PROMPT_RETENTION, tables) as gateway:
            centre.cli("topic", "create", "t")
            gateway.cli("topic", "create", "t", "-c", "retention.ms=-1")
            produce_old(gateway, "t", b"old")
            wait_until(lambda: advised_commands(gateway), "the warning")
            gateway.stop()
            gateway.start()
            gateway.cli("topic", "alter", "t", "--delete", "retention.ms")
            gateway.cli("topic", "create", "unheld")
            produce_old(gateway, "unheld", b"old")
            wait_until(lambda: not values(gateway, "unheld"), "retention")
            assert (values(gateway), values(centre), entries(gateway)) == (["old"], [], set())
            if ending == "replay":
                centre.cli("topic", "alter", "t", "--set", "retention.ms=-1")
                follow_advice(gateway)
                assert (values(centre), entries(gateway)) == (["old"], set())
            else:
                gateway.cli("mirror", "forget", "hq", "--topic", "t")
                assert entries(gateway) == {("t", 0, 0, "mirror", "hq", "centre_lost", "lost")}
            wait_until(lambda: not values(gateway), "the end of the hold")
