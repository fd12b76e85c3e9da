"""The Grafana dashboard and the alert rules name only metrics that exist."""

import json
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FUNCTIONS = {
    *("sum", "max", "count", "topk", "sort_desc", "rate", "increase", "changes"),
    *("histogram_quantile", "label_values", "or", "time"),
}


def declared():
    """The series of docs/reference/metrics.md, which is generated from the source, by type."""
    page = (ROOT / "docs/reference/metrics.md").read_text()
    series = {}
    for name, kind in re.findall(r"^\| `(\w+)` \| (counter|gauge|histogram) \|", page, re.M):
        if kind == "histogram":
            series |= {f"{name}_{suffix}": "counter" for suffix in ("bucket", "sum", "count")}
        else:
            series[name] = kind
    return series


def alert_queries():
    return re.findall(r"^ +expr: (.+)$", (ROOT / "monitoring/sluice-alerts.yml").read_text(), re.M)


def dashboard_queries():
    dashboard = json.loads((ROOT / "monitoring/sluice-dashboard.json").read_text())
    panels = [one["expr"] for panel in dashboard["panels"] for one in panel.get("targets", [])]
    variables = [one["query"] for one in dashboard["templating"]["list"] if one["type"] == "query"]
    return panels + [re.sub(r", \w+\)$", ")", query) for query in variables]


def metrics_of(query):
    """Every word that is not a label, a range, a number or a function."""
    bare = re.sub(r"\{.*?\}|\[.*?\]|\b(by|without) \(.*?\)", " ", query)
    return set(re.findall(r"\b[A-Za-z_]\w*", bare)) - FUNCTIONS


@pytest.mark.default
@pytest.mark.parametrize("queries", [alert_queries, dashboard_queries])
def test_queries_name_only_metrics_that_exist(queries):
    series = declared()
    assert len(queries()) > 20
    for query in queries():
        assert metrics_of(query) and metrics_of(query) <= series.keys(), query
        for name in re.findall(r"\b(?:rate|increase)\((\w+)", query):
            assert series[name] == "counter", query
