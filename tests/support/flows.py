"""Reading the table of flows of a broker."""

from typing import Any

from .broker import Broker
from .waiting import wait_until


def flow(broker: Broker, kind: str, name: str) -> dict[str, Any]:
    """The row of this kind whose name contains `name`."""
    rows = broker.admin_json("/status?flows=true")["flows"]
    [row] = [row for row in rows if row["kind"] == kind and name in row["name"]]
    return dict(row)


def wait_for_flow(broker: Broker, kind: str, name: str, **fields: object) -> dict[str, Any]:
    """That row, once it has these fields."""

    def matching() -> dict[str, Any] | None:
        row = flow(broker, kind, name)
        return row if row.items() >= fields.items() else None

    return wait_until(matching, f"{fields} in the {kind} {name}")


def warnings(broker: Broker) -> list[dict[str, str]]:
    """The findings that need attention, apart from those of the build and the machine's clock."""
    checks = broker.admin_json("/status")["checks"]
    problems = [check for check in checks if check["status"] in ("warning", "failed")]
    return [check for check in problems if check["name"] not in ("memory", "timestamps")]


def wait_for_mark(broker: Broker, count: int = 1) -> None:
    """Waits until the broker has stored this many changes of the marks of its fields."""
    wait_until(lambda: broker.log().count("stored whether a field") >= count, "the mark")
