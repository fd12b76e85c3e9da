"""The manual stays short, its guides have the same parts, and printed links lead to a page."""

import re
from pathlib import Path

import pytest

from support.command import binary
from support.guide import ROOT, basic_pages, blocks, guides
from support.guide_output import matches

SHOWN = "NAME  AGE\n...\npump  <3 h>  lag 0 ...\n"
PAGES_MAX, WORDS_MAX = 22, 13_500
COMPLETE_LISTS = {f"docs/reference/{name}.md" for name in ("keys", "commands", "metrics", "limits")}
# The binaries and packaged files of earlier releases name these paths, without anchors.
RELEASED = {
    "docs/features/fleet/fleet.md",
    "docs/features/schemas/schemas.md",
    "docs/guides/back-up.md",
    "docs/reference/keys.md",
    "docs/reference/security.md",
}


def pages_in(*folders):
    found = (page for folder in folders for page in (ROOT / "docs" / folder).rglob("*.md"))
    return {str(page.relative_to(ROOT)) for page in found}


@pytest.mark.default
def test_one_gateway_needs_few_pages_and_words():
    """Code and tables count too, as for `wc -w`."""
    words = {page: len((ROOT / page).read_text().split()) for page in basic_pages()}
    assert len(basic_pages()) == len(words) <= PAGES_MAX
    assert sum(words.values()) <= WORDS_MAX, words


@pytest.mark.default
def test_the_first_page_lists_just_the_pages_for_one_gateway():
    pages = pages_in("start", "guides", "reference") - pages_in("reference/commands")
    assert set(basic_pages()) == pages - COMPLETE_LISTS
    links = re.findall(r"\]\((.*?)\)", (ROOT / "docs/README.md").read_text())
    others = {f"docs/{link}" for link in links} - set(basic_pages())
    assert others == {*COMPLETE_LISTS, "docs/features/README.md", "docs/internals/README.md"}


@pytest.mark.default
def test_the_index_of_features_has_each_page_and_knows_the_guides():
    index = "docs/features/README.md"
    for page in pages_in("features") - {index}:
        assert f"({page.removeprefix('docs/features/')})" in (ROOT / index).read_text()
        is_guide = bool(re.search(r"This\sguide\s", (ROOT / page).read_text()))
        assert is_guide == (page in guides().values()), page


@pytest.mark.default
def test_the_binary_names_no_page_and_those_that_earlier_releases_name_exist():
    """A gateway has no checkout. documents.rs in tests/rust checks the packaged files."""
    assert not re.findall(rb"docs/[a-z/-]+\.md", Path(binary()).read_bytes())
    for page in RELEASED:
        assert (ROOT / page).is_file(), page


@pytest.mark.default
def test_every_guide_has_its_purpose_prerequisites_steps_and_output():
    for page in guides().values():
        text = (ROOT / page).read_text()
        opening = " ".join(text.split("\n## ")[0].split())
        assert "This guide " in opening and "You need " in opening, page
        assert "\n**2.** " in text or "\n## 2. " in text, page
        found = blocks(page)
        shown = [block for block in found if block.language == "text"]
        assert 0 < len(shown) == sum(block.output is not None for block in found), page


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
