"""`replay --from lost` doubles nothing at a centre that does not describe the target."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from support import Broker, wait_until
from support.secure import Site, table
from support.verification import advised_commands


def values(broker):
    return broker.cli("consume", "events", "-e", "-f", "%v\n", check=False).stdout.split()


@pytest.mark.parametrize("remedy", [pytest.param("grant", marks=pytest.mark.default), "offset"])
def test_it_sends_nothing_without_the_right_and_its_advice_works(tmp_path, remedy):
    with Site(tmp_path / "centre") as centre:
        centre.add_user("plant")
        centre.allow("plant", "create,write,read", "--topic", "events")
        keys = {"name": "hq", "bootstrap": centre.address("scram"), "linger.ms": 0}
        keys |= {"site": "plant", "target": "{topic}", "sasl.username": "plant"}
        keys |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
        keys |= {"sasl.password.file": centre.password_file}
        with Broker(tmp_path / "gateway", tables=table("mirror", keys)) as gateway:
            gateway.cli("produce", "events", stdin="lost\n")
            wait_until(lambda: values(centre) == ["lost"], "the first record")
            centre.cli("topic", "delete", "events")
            gateway.cli("produce", "events", stdin="later\n")
            wait_until(lambda: values(centre) == ["later"], "the second record")
            [command] = wait_until(lambda: advised_commands(gateway), "the advice")

            refused = gateway.cli(*command.split(), check=False)

            text = " ".join((refused.stdout + refused.stderr).split())
            assert (refused.returncode, "describe-configs" in text) == (1, True), text
            if remedy == "grant":
                centre.allow("plant", "describe-configs", "--topic", "events")
                gateway.cli(*command.split(), "--wait")
                assert values(centre) == ["later", "lost"]
            else:
                options = re.search(r"`(--partition .*?)`", text)[1].split()
                gateway.cli("mirror", "replay", "hq", "--topic", "events", *options, "--wait")
                assert values(centre) == ["later", "lost", "later"]


def mirror(centre):
    keys = {"name": "hq", "bootstrap": centre.bootstrap, "linger.ms": 0}
    return table("mirror", keys | {"site": "plant", "target": "{topic}"})


def test_it_fails_for_each_partition_while_a_missing_target_is_not_confirmed(tmp_path):
    def replay():
        command = ["mirror", "replay", "hq", "--topic", "events", "--from", "lost"]
        return " ".join(gateway.cli(*command, check=False).stderr.split())

    with (
        Broker(tmp_path / "old") as old,
        Broker(tmp_path / "new") as new,
        Broker(tmp_path / "gateway", tables=mirror(old)) as gateway,
    ):
        gateway.cli("topic", "create", "events", "-p", "2")
        for partition in "01":
            gateway.cli("produce", "events", "-p", partition, stdin=partition + "\n")
        wait_until(lambda: len(values(old)) == 2, "both records")
        gateway.stop()
        gateway.tables = mirror(new)
        gateway.start()
        wait_until(lambda: "0, 1: nothing is sent" in replay(), "the refusal")
        assert "succeeded" not in replay()
        wait_until(lambda: "still confirming" not in replay(), "the end of the refusal")
        wait_until(lambda: len(values(new)) == 2, "the history")


@pytest.mark.parametrize("has_target", [False, True])
def test_with_wait_it_sends_the_history_to_a_centre_that_was_not_reached_yet(tmp_path, has_target):
    with (
        Broker(tmp_path / "old") as old,
        Broker(tmp_path / "new") as new,
        Broker(tmp_path / "gateway", tables=mirror(old)) as gateway,
        ThreadPoolExecutor() as pool,
    ):
        gateway.cli("produce", "events", stdin="history\n")
        wait_until(lambda: values(old), "the record")
        if has_target:
            new.cli("topic", "create", "events")
        gateway.stop()
        new.stop()
        gateway.tables = mirror(new)
        gateway.start()
        command = ["mirror", "replay", "hq", "--topic", "events", "--from", "lost"]
        assert "still confirming" in " ".join(gateway.cli(*command, check=False).stderr.split())
        replay = pool.submit(gateway.cli, *command, "--wait")
        new.start()
        assert "1 of 1 records acknowledged" in replay.result().stderr
        assert values(new) == ["history"]
