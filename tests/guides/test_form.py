"""Every guide has the same parts, and the comparison of its output can fail."""

import pytest

from support.guide import ROOT, blocks
from support.guide_output import matches

SHOWN = "NAME  AGE\n...\npump  <3 h>  lag 0 ...\n"


@pytest.mark.default
def test_every_guide_has_its_purpose_prerequisites_steps_output_and_undo():
    for page in (ROOT / "docs/guides").glob("*.md"):
        text = page.read_text()
        opening = " ".join(text.split("\n## ")[0].split())
        assert "This guide " in opening and "You need " in opening, page.name
        assert "\n**2.** " in text or "\n## 2. " in text, page.name
        assert "\n## Undo it\n" in text, page.name
        found = blocks(f"docs/guides/{page.name}")
        shown = [block for block in found if block.language == "text"]
        assert 0 < len(shown) == sum(block.output is not None for block in found), page.name


@pytest.mark.parametrize(
    ("printed", "is_match"),
    [
        ("NAME AGE\n\npump 5 s lag 0\n", True),
        ("NAME    AGE\nboiler 1 s\npump 5 s lag 0 records", True),
        ("NAME AGE\npump 5 s lag 1\n", False),
        ("NAME AGE\npump 5 s lag 07\n", False),
        ("NAME AGE\npump lag 0\n", False),
        ("NAME AGE\npump 5 s\nlag 0\n", False),
        ("warning\nNAME AGE\npump 5 s lag 0\n", False),
        ("NAME AGE\npump 5 s lag 0\nerror\n", False),
        ("", False),
    ],
)
def test_only_the_marked_parts_of_an_output_may_vary(printed, is_match):
    assert matches(SHOWN, printed) == is_match
