"""The queries of the shipped dashboard and alert rules."""

import json
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FUNCTIONS = {
    *("sum", "max", "count", "topk", "sort_desc", "rate", "increase", "changes"),
    *("histogram_quantile", "label_values", "or", "time"),
}


def alert_queries():
    rules = (ROOT / "operations/monitoring/sluice-alerts.yml").read_text()
    return re.findall(r"^ +expr: (.+)$", rules, re.M)


def dashboard_queries():
    dashboard = json.loads((ROOT / "operations/monitoring/sluice-dashboard.json").read_text())
    panels = [one["expr"] for panel in dashboard["panels"] for one in panel.get("targets", [])]
    variables = [one["query"] for one in dashboard["templating"]["list"] if one["type"] == "query"]
    return panels + [re.sub(r", \w+\)$", ")", query) for query in variables]


def metrics_of(query):
    """Every word that is not a label, a range, a number or a function."""
    bare = re.sub(r"\{.*?\}|\[.*?\]|\b(by|without) \(.*?\)", " ", query)
    return set(re.findall(r"\b[A-Za-z_]\w*", bare)) - FUNCTIONS
