"""A gateway that publishes commands can return to the last release."""

from support import Broker
from support.device_commands import RULE, TOPIC, commands_until, mirror_table, send
from support.old_releases import old_binary
from support.rules import change, findings, session


def test_commands_continue_after_a_rollback_and_the_next_upgrade(tmp_path):
    with Broker(tmp_path / "centre") as centre:
        centre.cli("topic", "create", TOPIC)
        settings = {"mqtt.publish.rules": f"{RULE} expiry=1h"}
        with Broker(tmp_path / "gateway", settings, mirror_table(centre.bootstrap)) as gateway:
            valve = session(gateway, "valve", "cmd/valve")
            send(centre, "first")
            commands_until(valve, "first")
            change(gateway, {"mqtt.publish.rules": RULE}, "restart")
            for command, program in [("old", old_binary("a9a7af3b")), ("new", gateway.program)]:
                gateway.stop()
                send(centre, command)
                gateway.program = program
                gateway.start()
                assert commands_until(session(gateway, "valve"), command) == [command]
                assert not findings(gateway, "mqtt rules")
