"""The card benchmark judges its targets by the figures, and never passes one that it lacks."""

from pathlib import Path
from xml.etree import ElementTree

import pytest

RESULTS = {
    "twice": {200: {"rate": 12_000}},
    "auto": {20: {"rate": 2_000}, 200: {"rate": 9_000}},
    "auto short": {20: {"rate": 2_000}, 200: {"rate": 10_000}},
    "fixed 0": {20: {"rate": 1_500}, 200: {"rate": 6_000}},
    "fixed 15": {20: {"rate": 1_300}, 200: {"rate": 12_500}},
    "kafka": {200: {"rate": 0}},
    "kafka paced": {200: {"offered": 100, "rate": 60, "p99.9": 9_000}},
    "paced": {200: {"offered": 100, "rate": 100, "p99.9": 10}},
}


@pytest.fixture(autouse=True)
def _benchmark_modules(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).resolve().parents[2] / "benchmark/card")


def test_targets_are_met_missed_or_not_measured():
    import report

    verdicts = {row[0]: row[2:] for row in report.target_rows(RESULTS)}
    assert verdicts["Default / best fixed interval, producers: 20"] == ["1.33", "met"]
    assert verdicts["Default / best fixed interval, producers: 200"] == ["0.8", "missed"]
    assert verdicts["Default / limit for writing twice"] == ["0.75", "missed"]
    # A peer that acknowledged nothing, or fell behind, supports no ratio.
    for what in (
        "Default / Kafka with flush",
        "Kafka's p99.9 / Sluice's, at a rate that Kafka sustains",
        "Three nodes / one node",
    ):
        assert verdicts[what] == ["", "not measured"]


def test_the_published_tables_have_figures_and_no_targets():
    import report

    full, brief = report.tables(RESULTS), report.tables(RESULTS, is_brief=True)
    assert "not measured" in full and "not measured" not in brief
    assert full.count("| missed |") == 2 and "Target" not in brief and "9,000" in brief


@pytest.mark.parametrize(("results", "lines"), [({}, 0), (RESULTS, 2)])
def test_the_plot_has_a_line_for_each_measured_system(results, lines):
    import plot

    assert len(ElementTree.fromstring(plot.svg(results)).findall("{*}polyline")) == lines


def test_failed_partial_and_mixed_runs_are_not_published(monkeypatch, tmp_path, capsys):
    import card

    def loses_records(_plan):
        yield "shards 1", 64, {"cpu": 1}
        raise RuntimeError("2 acknowledged, 1 stored")

    def run(*arguments):
        monkeypatch.setattr("sys.argv", ["card", "--work", str(tmp_path), *arguments])
        return card.main()

    monkeypatch.setenv("SLUICE", __file__)
    monkeypatch.setattr(card, "ROOT", tmp_path)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setitem(card.CELLS, "shards", loses_records)
    assert run("--cells", "shards", "--publish") == 1
    assert "shards 1" not in (tmp_path / "card.json").read_text()
    assert run("--resume", "--cells", "none", "--publish") == 1
    assert "no figures for auto, kafka, nats" in capsys.readouterr().err
    with pytest.raises(SystemExit, match="was measured with"):
        run("--resume", "--cells", "shards", "--scale", "2")


@pytest.mark.parametrize(("rates", "code"), [([90, 10, 20], 0), ([90, 10], 1)])
def test_rounds_give_a_median_and_a_range_unless_one_fails(monkeypatch, tmp_path, rates, code):
    import card

    def cell(_plan):
        yield "auto", 200, {"rate": rates.pop()}

    monkeypatch.setenv("SLUICE", __file__)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr("sys.argv", ["card", f"--work={tmp_path}", "--cells=fast", "--rounds=3"])
    monkeypatch.setitem(card.CELLS, "fast", cell)
    assert card.main() == code
    rows = (tmp_path / "card.md").read_text().splitlines()
    expected = [] if code else ["| Sluice | 20 (10–90) |"]
    assert [row for row in rows if row.startswith("| Sluice |")] == expected
