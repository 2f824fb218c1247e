"""The operator's Prometheus metrics.

Each metric is defined by a table row in the `gauges` or `counters` module. Metric names are prefixed with `etcd_dr_`.
The description of a metric is used both as its help text and in docs/reference/metrics.md, which `python -m
tools.metrics_page` generates.
"""

from etcd_dr.operator.metrics.counters import COUNTERS, REQUEST_COUNTERS
from etcd_dr.operator.metrics.gauges import GAUGES
from etcd_dr.operator.metrics.registry import Counters, OperatorMetrics
from etcd_dr.operator.metrics.sections import SECTIONS

__all__ = ["COUNTERS", "GAUGES", "REQUEST_COUNTERS", "SECTIONS", "Counters", "OperatorMetrics"]
