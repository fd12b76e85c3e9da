"""Changing the site settings of running brokers."""

import json
import re
import signal
from typing import Any

from support.broker import Broker
from support.waiting import wait_until


def reloadable(broker: Broker) -> Broker:
    """Makes SIGHUP reload a broker that has no service manager."""
    broker.prefix.append("nohup")
    return broker


def reload(broker: Broker) -> str | None:
    """Writes the configuration and reloads. Returns the log line of a failure."""
    broker.write_config()
    start = broker.log_file.stat().st_size
    if broker.process is None:
        raise AssertionError("the broker was never started")
    broker.process.send_signal(signal.SIGHUP)

    def ended() -> re.Match[str] | None:
        with broker.log_file.open(errors="replace") as log:
            log.seek(start)
            return re.search(r"reloaded passwords|(reload failed.*)\n", log.read())

    return wait_until(ended, "the end of the reload")[1]


def apply(broker: Broker, text: str, *flags: str) -> Any:
    """The JSON output of a `sluice site apply` that must succeed."""
    return json.loads(broker.cli("site", "apply", "-", "--output=json", *flags, stdin=text).stdout)


def refusal(broker: Broker, text: str, *flags: str) -> str:
    """The error of a `sluice site apply` that must fail and change nothing."""
    before = export(broker)
    result = broker.cli("site", "apply", "-", *flags, stdin=text, check=False)
    if result.returncode == 0 or export(broker) != before:
        raise AssertionError(f"the settings were accepted: {result}")
    return result.stderr


def export(broker: Broker) -> str:
    """The output of `sluice site export`."""
    return broker.cli("site", "export").stdout


def origins(broker: Broker) -> dict[str, str]:
    """By key, as `sluice config show` has them."""
    shown = json.loads(broker.cli("config", "show", "--output=json").stdout)
    return {one["key"]: one["origin"] for one in shown["settings"]}
