"""Generate the Grafana dashboards in charts/etcd-dr/files/dashboards: `python -m tools.dashboards`.

Each dashboard has its own module, which builds on `panels` and `queries`. The data source and the cluster are Grafana
variables, so an imported dashboard needs no other setup.

Tests parse every expression with promtool, check that every metric is in docs/reference/metrics.md, and fail if the
generated files are out of date.
"""

from .files import DASHBOARDS, DIRECTORY, dashboard_text

__all__ = ["DASHBOARDS", "DIRECTORY", "dashboard_text"]
