"""Generate docs/reference/metrics.md from the metric definitions: `python -m tools.metrics_page`."""

from __future__ import annotations

import textwrap

from prometheus_client import Counter

from etcd_dr.operator.metrics import COUNTERS, GAUGES, REQUEST_COUNTERS, SECTIONS

from .reference import REFERENCE, rebase_links

PAGE = REFERENCE / "metrics.md"

_INTRODUCTION = """\
# Metrics

<!-- Generated from the metric definitions by `python -m tools.metrics_page`. -->

The operator serves Prometheus metrics at `/metrics` on `operator.listen`. Gauges are computed at each scrape. Snapshot
gauges reflect the contents of the store, not the results of jobs. If a member or finding no longer exists, its time
series is removed. A missing series means that the value is unknown. A timestamp of 0 means that the event has never
occurred.

The `cluster` and `store` labels contain the names from the configuration. Counters start at 0 when the process starts,
and each counter has a `…_created` series that records its start time. At startup, the operator creates a time series
for each combination of `cluster` and `result` label values, so `increase()` also detects the first failure. However, a
series with a `code` label is created only when that error first occurs. The chart includes
[alerts and dashboards](../how-to/set-up-alerts.md) for these metrics.

To read the metrics of a Helm installation without Prometheus, run the following command. Replace `POD` with the name of
an operator pod.

```sh
kubectl get --raw /api/v1/namespaces/kube-system/pods/POD:9379/proxy/metrics
```
"""


def render_page() -> str:
    rows: dict[str, list[str]] = {section: [] for section in SECTIONS}
    rows["Schedule and jobs"].append("| `etcd_dr_build_info` | version | Always 1. Alert if this metric is absent. |")
    for table in GAUGES:
        for gauge in table.rows:
            labels = f"{table.labels} {gauge.labels}".split()
            rows.setdefault(table.section, []).append(
                f"| `etcd_dr_{gauge.name}` | {', '.join(labels)} | {gauge.text} |"
            )
    for row in (*COUNTERS, *REQUEST_COUNTERS):
        name = f"{row.name}_total" if row.kind is Counter else row.name
        rows.setdefault(row.section, []).append(f"| `etcd_dr_{name}` | {', '.join(row.labels.split())} | {row.text} |")
    parts = [_INTRODUCTION]
    for section, lines in rows.items():
        note = textwrap.fill(
            rebase_links(SECTIONS.get(section, "")), 120, break_on_hyphens=False, break_long_words=False
        )
        table_text = "\n".join(["| Metric | Labels | Description |", "| --- | --- | --- |", *lines])
        parts.append("\n\n".join(filter(None, (f"## {section}", note, f"{rebase_links(table_text)}\n"))))
    return "\n".join(parts)


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
