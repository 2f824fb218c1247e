"""Loads the chart's Prometheus rules and the queries of its Grafana dashboards."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from real.helm_chart import KUBEADM, Chart
from tools.dashboards import DIRECTORY

PROJECT = Path(__file__).resolve().parents[2]


def chart_rules(helm: Path) -> dict[str, Any]:
    """Return the rule groups that Helm renders with the default thresholds."""
    rendered = Chart(helm, Path("/nonexistent")).render(KUBEADM, {"metrics.prometheusRule.enabled": True})
    return rendered["PrometheusRule"][0]["spec"]


def load_dashboards() -> dict[str, dict[str, Any]]:
    return {path.stem: json.loads(path.read_text()) for path in DIRECTORY.glob("*.json")}


def dashboard_queries() -> Iterator[tuple[str, str]]:
    """Yield the panel name and the expression of every query, with Grafana's variables substituted."""
    for uid, dashboard in load_dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel.get("targets", ()):
                expression = target["expr"].replace("$__rate_interval", "2m").replace("$cluster", ".*")
                yield f"{uid}: {panel['title']}", expression
