"""`replay --from lost` doubles nothing at a centre that does not describe the target."""

import re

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
