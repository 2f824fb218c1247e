"""Declarative Grafana panel definitions and their conversion to JSON.

All settings are explicit in the JSON, so that every visible change shows up in a diff. In all dashboards, green means
healthy, orange means that attention is needed, red means that action is required, and blue is informational.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
GREEN = "green"
ORANGE = "orange"
RED = "red"
BLUE = "blue"
ThresholdSteps = Sequence[tuple[float | None, str]]


@dataclass(frozen=True, slots=True)
class Query:
    """A PromQL expression and its legend. An instant query returns only the latest value."""

    expr: str
    legend: str = "__auto"
    instant: bool = False
    format: str = "time_series"


@dataclass(frozen=True, slots=True)
class Panel:
    """A dashboard panel.

    `width` and `height` are in units of Grafana's grid, which is 24 columns wide. For a table, `columns` maps labels to
    column titles, and all other labels are hidden.
    """

    title: str
    kind: str
    queries: tuple[Query, ...]
    description: str = ""
    width: int = 6
    height: int = 5
    unit: str = "none"
    steps: ThresholdSteps = ((None, BLUE),)
    value_mappings: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    columns: Mapping[str, str] = field(default_factory=dict)
    stacked: bool = False


@dataclass(frozen=True, slots=True)
class Row:
    """A dashboard heading that groups the panels below it."""

    title: str


def panel_json(panel: Panel, *, number: int, x: int, y: int) -> dict[str, Any]:
    return {
        "id": number,
        "type": panel.kind,
        "title": panel.title,
        "description": panel.description,
        "datasource": DATASOURCE,
        "gridPos": {"h": panel.height, "w": panel.width, "x": x, "y": y},
        "targets": [_target(query, ref_id) for query, ref_id in zip(panel.queries, "ABCDEFGH", strict=False)],
        "fieldConfig": {"defaults": _defaults(panel), "overrides": []},
        "options": _OPTIONS[panel.kind],
        "transformations": _transformations(panel),
    }


def row_json(row: Row, *, number: int, y: int) -> dict[str, Any]:
    return {
        "id": number,
        "type": "row",
        "title": row.title,
        "collapsed": False,
        "gridPos": {"h": 1, "w": 24, "x": 0, "y": y},
        "panels": [],
    }


def _target(query: Query, ref_id: str) -> dict[str, Any]:
    return {
        "refId": ref_id,
        "datasource": DATASOURCE,
        "expr": query.expr,
        "legendFormat": query.legend,
        "instant": query.instant,
        "range": not query.instant,
        "format": query.format,
    }


def _defaults(panel: Panel) -> dict[str, Any]:
    defaults: dict[str, Any] = {
        "unit": panel.unit,
        "color": {"mode": "palette-classic" if panel.kind == "timeseries" else "thresholds"},
        "thresholds": {"mode": "absolute", "steps": [{"color": color, "value": value} for value, color in panel.steps]},
        "mappings": [_mapping(panel.value_mappings)] if panel.value_mappings else [],
    }
    if panel.kind == "timeseries":
        stacking = {"mode": "normal" if panel.stacked else "none", "group": "A"}
        defaults["custom"] = {"fillOpacity": 20 if panel.stacked else 5, "lineWidth": 1, "stacking": stacking}
    return defaults


def _mapping(value_mappings: Mapping[str, tuple[str, str]]) -> dict[str, Any]:
    options = {
        value: {"text": text, "color": color, "index": index}
        for index, (value, (text, color)) in enumerate(value_mappings.items())
    }
    return {"type": "value", "options": options}


def _transformations(panel: Panel) -> list[dict[str, Any]]:
    if not panel.columns:
        return []
    names = {name: title for name, title in panel.columns.items() if title}
    order = {name: index for index, name in enumerate(panel.columns)}
    field_filter = {"include": {"names": list(panel.columns)}}
    return [
        {"id": "filterFieldsByName", "options": field_filter},
        {"id": "organize", "options": {"renameByName": names, "indexByName": order}},
    ]


_REDUCE_TO_LAST = {"calcs": ["lastNotNull"], "fields": "", "values": False}
_OPTIONS: dict[str, dict[str, Any]] = {
    "stat": {
        "reduceOptions": _REDUCE_TO_LAST,
        "colorMode": "background",
        "graphMode": "none",
        "textMode": "value_and_name",
    },
    "timeseries": {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi"}},
    "state-timeline": {"legend": {"displayMode": "list", "placement": "bottom"}, "mergeValues": True},
    "table": {"showHeader": True},
    "bargauge": {"reduceOptions": _REDUCE_TO_LAST, "displayMode": "basic", "orientation": "horizontal"},
}
