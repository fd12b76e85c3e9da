"""Edits `site.toml` as a reader does. The first line of a guide's `toml` block says how."""

import json
import re
import tomllib

INSTRUCTION = "# site.toml: "


def edited(text: str, block: str) -> str:
    """The file after the instruction of `block`. An unknown instruction fails the test."""
    first, lines = block.split("\n", 1)
    instruction = first.removeprefix(INSTRUCTION)
    if instruction == "the whole file":
        return block
    if instruction == "add at the end":
        return f"{text}\n{lines}"
    tables = re.split(r"^(?=\[)", text, flags=re.MULTILINE)
    if instruction == "remove the table that begins with":
        [table] = [table for table in tables if table.startswith(lines)]
        return text.replace(table, "")
    verbs = "set|add to this list|remove from this list"
    header = re.fullmatch(rf"(?:{verbs}) in the table (\[\S+\])", instruction)
    if not header:
        raise AssertionError(f"unknown instruction: {first}")
    [table] = [table for table in tables if table.startswith(f"{header[1]}\n")]
    if "this list" in instruction:
        return text.replace(table, _with_list(table, lines, instruction.startswith("add")))
    keys = {line.split(" = ")[0] for line in lines.splitlines()}
    kept = [line for line in table.splitlines(keepends=True) if line.split(" = ")[0] not in keys]
    return text.replace(table, f"{''.join(kept)}{lines}")


def _with_list(table: str, line: str, is_added: bool) -> str:
    """The table with the elements of `KEY = [...]` added to its list, or removed from it."""
    key, given = line.split(" = ", 1)
    old = re.search(rf"^{re.escape(key)} = (\[.*?\])\n", table, re.MULTILINE | re.DOTALL)
    if not old:
        assert is_added, f"the table has no {key}"
        return table + line
    lists = tomllib.loads(f"old = {old[1]}\ngiven = {given}")
    for element in lists["given"]:
        (lists["old"].append if is_added else lists["old"].remove)(element)
    return table.replace(old[0], f"{key} = {json.dumps(lists['old'])}\n")
