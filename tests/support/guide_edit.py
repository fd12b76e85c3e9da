"""Edits `site.toml` as a reader does. The first line of a guide's `toml` block says how."""

import re

INSTRUCTION = "# site.toml: "


def edited(text: str, block: str) -> str:
    """The file after the instruction of `block`. An unknown instruction fails the test."""
    first, lines = block.split("\n", 1)
    instruction = first.removeprefix(INSTRUCTION)
    if instruction == "add at the end":
        return f"{text}\n{lines}"
    tables = re.split(r"^(?=\[)", text, flags=re.MULTILINE)
    if instruction == "remove the table that begins with":
        [table] = [table for table in tables if table.startswith(lines)]
        return text.replace(table, "")
    header = re.fullmatch(r"set in the table (\[\S+\])", instruction)
    if not header:
        raise AssertionError(f"unknown instruction: {first}")
    [table] = [table for table in tables if table.startswith(f"{header[1]}\n")]
    keys = {line.split(" = ")[0] for line in lines.splitlines()}
    kept = [line for line in table.splitlines(keepends=True) if line.split(" = ")[0] not in keys]
    return text.replace(table, f"{''.join(kept)}{lines}")
