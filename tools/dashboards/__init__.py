"""Generate the Grafana dashboards in charts/etcd-dr/files/dashboards: `python -m tools.dashboards`.

The data source and the cluster are Grafana variables, so an imported dashboard needs no other setup.
"""

from .files import DASHBOARDS, DIRECTORY, dashboard_text

__all__ = ["DASHBOARDS", "DIRECTORY", "dashboard_text"]
