"""Compares what commands print with the `text` block that follows them in the manual.

In that block, `<3 h>` is an example of a value that varies, `...` within a line stands for any
text, and a line of only `...` for any number of lines. Empty lines and the width of the space
between columns do not matter. Everything else must be equal, from the first line to the last.
"""

import re

_VARYING = re.compile(r"(<[^<>]+>| ?\.\.\. ?)")


def _lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def _pattern(line: str) -> str:
    if line == "...":
        return r"(?:.*\n)*?"
    pattern = ""
    for index, part in enumerate(_VARYING.split(line)):
        if index % 2 == 0:
            pattern += re.escape(part)
        elif part.startswith("<"):
            pattern += ".+"
        elif part.startswith(" "):
            # The word before the gap is whole, so that `lag 0 ...` does not match `lag 07`.
            pattern += "(?: .*)?" + part.removeprefix(" ...")
        else:
            pattern += ".*" + part.removeprefix("...")
    return pattern + r"\n"


def matches(shown: str, printed: str) -> bool:
    """Whether `printed` is what the manual shows."""
    pattern = "".join(_pattern(line) for line in _lines(shown))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in _lines(printed))) is not None


def compare(commands: str, shown: str, printed: str) -> None:
    """Fails the test unless `printed` is what the manual shows."""
    if not matches(shown, printed):
        raise AssertionError(f"{commands}\nThe manual shows:\n{shown}\nIt printed:\n{printed}")
