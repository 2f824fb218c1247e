"""Assemble panels into complete Grafana dashboards."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .drills import DRILLS
from .members import MEMBERS
from .panels import Panel, Row, panel_json, row_json
from .readiness import READINESS
from .snapshots import SNAPSHOTS

DIRECTORY = Path(__file__).resolve().parents[2] / "charts" / "etcd-dr" / "files" / "dashboards"

DASHBOARDS = {
    "etcd-dr-readiness": ("etcd-dr / Readiness", READINESS),
    "etcd-dr-snapshots": ("etcd-dr / Snapshots", SNAPSHOTS),
    "etcd-dr-members": ("etcd-dr / Members", MEMBERS),
    "etcd-dr-drills": ("etcd-dr / Drills", DRILLS),
}


def dashboard_text(uid: str) -> str:
    title, content = DASHBOARDS[uid]
    dashboard = {
        "uid": uid,
        "title": title,
        "tags": ["etcd-dr", "etcd"],
        "schemaVersion": 39,
        "version": 1,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-24h", "to": "now"},
        "timezone": "browser",
        "links": [{"type": "dashboards", "tags": ["etcd-dr"], "title": "etcd-dr", "asDropdown": True}],
        "templating": {"list": [_datasource_variable(), _cluster_variable()]},
        "panels": list(_arrange_panels(content)),
    }
    return json.dumps(dashboard, indent=2, ensure_ascii=False) + "\n"


def _datasource_variable() -> dict[str, Any]:
    return {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus", "hide": 0}


def _cluster_variable() -> dict[str, Any]:
    query = "label_values(etcd_dr_schedule_enabled, cluster)"
    return {
        "name": "cluster",
        "label": "Cluster",
        "type": "query",
        "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "query": {"query": query, "refId": "cluster"},
        "definition": query,
        "refresh": 2,
        "sort": 1,
        "multi": True,
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
        "hide": 0,
    }


def _arrange_panels(content: Sequence[Row | Panel]) -> Iterator[dict[str, Any]]:
    x = y = line_height = 0
    for number, entry in enumerate(content, start=1):
        if isinstance(entry, Row) or x + entry.width > 24:
            x = 0
            y = y + line_height
            line_height = 0
        if isinstance(entry, Row):
            yield row_json(entry, number=number, y=y)
            y += 1
            continue
        yield panel_json(entry, number=number, x=x, y=y)
        x = x + entry.width
        line_height = max(line_height, entry.height)
