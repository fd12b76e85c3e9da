"""`sluice mirror verify`, and the advice for a centre that has lost records."""

import collections
import json
import re

from support import Broker, wait_until


def verify(gateway: Broker, *options: object) -> dict[str, int]:
    """The counts that are not zero, summed over the partitions. Checks the exit code."""
    done = gateway.cli("mirror", "verify", "hq", "--output=json", *options, check=False)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    counts: collections.Counter[str] = collections.Counter()
    for row in report["partitions"]:
        counts.update({one: row[one] for one in ("present", "waiting", "missing", "duplicated")})
    for row in report["not_judged"]:
        counts[row["reason"]] += row["records"]
    assert done.returncode == (counts["missing"] > 0), done.stderr
    return dict(+counts)


def advised_commands(gateway: Broker) -> list[str]:
    """The commands by which `sluice status` says that lost records are sent again."""
    pattern = r"sluice (mirror replay \S+ --topic \S+ --from lost|mirror retry \S+ --topic \w+)"
    return re.findall(pattern, gateway.status_text())


def follow_advice(gateway: Broker) -> None:
    """Waits for such advice, runs it, and waits for the warning to end."""
    for command in wait_until(lambda: advised_commands(gateway), "the advice"):
        gateway.cli(*command.split(), *(["--wait"] if "replay" in command else []))
    wait_until(lambda: not advised_commands(gateway), "the end of the warning")
