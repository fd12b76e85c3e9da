"""Claims of the README and the reference that no guide covers."""

import re

import pytest

from support.guide import ROOT, blocks


@pytest.mark.default
def test_only_the_table_of_releases_names_commits():
    commit = re.compile(r"(?<![\w`~-])(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,8}(?![\w`])")
    pages = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "cross/README.md"]
    prose = {page: "".join(page.read_text().split("```")[::2]) for page in pages}
    assert [page.name for page in pages if commit.search(prose[page])] == ["releases.md"]


def test_the_check_after_installing(gateway):
    _, doctor = blocks("docs/start/install.md", "sh", "On a gateway")
    gateway.step(doctor)


@pytest.mark.parametrize(
    ("has_mirror", "claim"), [(False, r"Partitions \| ([\d,]+)"), (True, r"([\d,]+) with a mirror")]
)
def test_as_many_partitions_fit_as_the_reference_says(machine, has_mirror, claim):
    page = (ROOT / "docs/features/hardware/memory.md").read_text()
    count = re.search(claim, page)[1].replace(",", "")
    gateway = machine("gw1")
    if has_mirror:
        [example] = blocks("docs/features/packages/without-a-site.md", "toml")
        gateway.path("/etc/sluice/conf.d/example.toml").write_text(example.text)
    gateway.run(f"systemctl start sluice; sluice topic create mqtt -p {count}")
    assert "memory" in gateway.attempt(f"sluice topic create second third -p {count} 2>&1").stdout
