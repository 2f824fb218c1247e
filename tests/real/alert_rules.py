"""The chart's Prometheus rules as helm renders them, and the expressions of its dashboards."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from real.chart_rig import KUBEADM, Chart
from tools.dashboards import DIRECTORY

PROJECT = Path(__file__).resolve().parents[2]


def chart_rules(helm: Path) -> dict[str, Any]:
    """Return the rule groups that a cluster gets with the chart's own values."""
    found = Chart(helm, Path("/nonexistent")).rendered(KUBEADM, {"metrics.prometheusRule.enabled": True})
    return found["PrometheusRule"][0]["spec"]


def dashboards() -> dict[str, dict[str, Any]]:
    return {path.stem: json.loads(path.read_text()) for path in DIRECTORY.glob("*.json")}


def expressions() -> Iterator[tuple[str, str]]:
    """Yield every expression with its place, its variables as Grafana fills them in."""
    for uid, dashboard in dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel.get("targets", ()):
                filled = target["expr"].replace("$__rate_interval", "2m").replace("$cluster", ".*")
                yield f"{uid}: {panel['title']}", filled
