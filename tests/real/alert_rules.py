"""The chart's Prometheus rules as helm renders them, and the expressions of its dashboards."""

from __future__ import annotations

import functools
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from tools.dashboards import DIRECTORY

PROJECT = Path(__file__).resolve().parents[2]


@functools.cache
def chart_rules(helm: Path) -> dict[str, Any]:
    """Return the rule groups that a cluster gets with the chart's own values."""
    done = subprocess.run(
        [
            *(helm, "template", "release", PROJECT / "charts" / "etcd-dr"),
            *("--values", PROJECT / "deploy" / "examples" / "kubeadm.yaml"),
            *("--set", "metrics.prometheusRule.enabled=true", "--api-versions", "monitoring.coreos.com/v1"),
            *("--show-only", "templates/prometheusrule.yaml"),
        ],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
        env={"HOME": "/nonexistent", "PATH": ""},
    )
    spec: dict[str, Any] = yaml.safe_load(done.stdout)["spec"]
    return spec


def dashboards() -> dict[str, dict[str, Any]]:
    return {path.stem: json.loads(path.read_text()) for path in DIRECTORY.glob("*.json")}


def expressions() -> Iterator[tuple[str, str]]:
    """Yield every expression with its place, its variables as Grafana fills them in."""
    for uid, dashboard in dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel.get("targets", ()):
                filled = target["expr"].replace("$__rate_interval", "2m").replace("$cluster", ".*")
                yield f"{uid}: {panel['title']}", filled
