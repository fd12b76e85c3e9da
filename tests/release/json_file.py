"""JSON files with one short item on each line, so that they can be read and compared."""

import json
from pathlib import Path
from typing import Any

# A record with its headers fits on a line of this length.
INLINE_COLUMNS = 200


def write(path: Path, value: Any) -> None:
    path.write_text(_render(value, "") + "\n", encoding="utf-8")


def read(path: Path) -> Any:
    return json.loads(path.read_text(encoding="utf-8"))


def _render(value: Any, indent: str) -> str:
    inline = json.dumps(value)
    if len(inline) <= INLINE_COLUMNS or not isinstance(value, dict | list):
        return inline
    inner = indent + "  "
    if isinstance(value, list):
        items = [inner + _render(item, inner) for item in value]
        return "[\n" + ",\n".join(items) + f"\n{indent}]"
    items = [f"{inner}{json.dumps(key)}: {_render(item, inner)}" for key, item in value.items()]
    return "{\n" + ",\n".join(items) + f"\n{indent}}}"
