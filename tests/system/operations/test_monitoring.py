"""The Grafana dashboard and the alert rules name only metrics that exist."""

import re

import pytest

from support.monitoring import ROOT, alert_queries, dashboard_queries, metrics_of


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


@pytest.mark.default
@pytest.mark.parametrize("queries", [alert_queries, dashboard_queries])
def test_queries_name_only_metrics_that_exist(queries):
    series = declared()
    assert len(queries()) > 20
    for query in queries():
        assert metrics_of(query) and metrics_of(query) <= series.keys(), query
        for name in re.findall(r"\b(?:rate|increase)\((\w+)", query):
            assert series[name] == "counter", query
