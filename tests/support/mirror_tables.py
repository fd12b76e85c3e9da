"""The keys that every new mirror needs, for tests that do not care about them."""

import json
import re

# No test names this site, since a downlink skips the records of its own.
DESTINATION = {"site": "site0", "target": "{topic}"}


def completed(table: str) -> str:
    """The text of one [[mirror]], with those of the keys that it lacks."""
    missing = (key for key in DESTINATION if not re.search(rf"^{key} =", table, re.MULTILINE))
    lines = "".join(f"{key} = {json.dumps(DESTINATION[key])}\n" for key in missing)
    return table.replace("[[mirror]]\n", f"[[mirror]]\n{lines}", 1)
