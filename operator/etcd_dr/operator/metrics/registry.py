"""The Prometheus registry for the operator's metrics."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from prometheus_client import CollectorRegistry, Histogram, Info
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from etcd_dr import __version__
from etcd_dr.operator.metrics import sections
from etcd_dr.operator.metrics.counters import COUNTERS, CounterRow
from etcd_dr.operator.metrics.gauges import GAUGES, GaugeValue, Labeled, SampleValue, Scrape
from etcd_dr.operator.status import StatusBoard
from etcd_dr.ports.context import Clock
from etcd_dr.ports.operator import Leadership

_BUCKET_SECONDS = (0.5, 1, 2.5, 5, 10, 30, 60, 120, 300, 600, 1800, 3600)


class Counters:
    """Registers a set of metrics and updates them by name."""

    def __init__(self, registry: CollectorRegistry, rows: Iterable[CounterRow]) -> None:
        self._metrics: dict[str, Any] = {}
        self._rows = tuple(rows)
        for row in self._rows:
            options: dict[str, Any] = {"buckets": _BUCKET_SECONDS} if row.kind is Histogram else {}
            labels = row.labels.split()
            self._metrics[row.name] = row.kind(
                f"etcd_dr_{row.name}", _strip_markdown(row.text), labels, registry=registry, **options
            )

    def initialize(self, *, for_copies: bool = False, **labels: str) -> None:
        """Initialize all series that have exactly the given labels to 0.

        If a series first appeared with the value 1, the Prometheus function `increase()` would miss that first
        increment. `for_copies` selects the metrics that exist only for clusters that have copies.
        """
        for row in self._rows:
            names = row.labels.split()
            last_name = names.pop() if row.values else ""
            if set(names) != labels.keys() or (row.section == sections.COPIES) != for_copies:
                continue
            if row.values:
                for value in row.values:
                    self._series(row.name, {**labels, last_name: value})
            else:
                self._series(row.name, labels)

    def add(self, name: str, amount: float = 1, /, **labels: str) -> None:
        self._series(name, labels).inc(amount)

    def set(self, name: str, value: float, /, **labels: str) -> None:
        self._series(name, labels).set(value)

    def observe(self, name: str, seconds: float, /, **labels: str) -> None:
        self._series(name, labels).observe(seconds)

    def _series(self, name: str, labels: Mapping[str, str]) -> Any:
        return self._metrics[name].labels(**labels) if labels else self._metrics[name]


class OperatorMetrics(Counters, Collector):
    def __init__(self, board: StatusBoard, *, leadership: Leadership, clock: Clock) -> None:
        self._board = board
        self._leadership = leadership
        self._clock = clock
        self.registry = CollectorRegistry()
        super().__init__(self.registry, COUNTERS)
        for state in board.all():
            self.initialize(cluster=state.cluster, store=state.store)
            for store in state.stores:
                self.initialize(for_copies=True, cluster=state.cluster, store=store.name)
        Info("etcd_dr_build", "Version of etcd-dr.", registry=self.registry).info({"version": __version__})
        self.registry.register(self)

    def describe(self) -> Sequence[GaugeMetricFamily]:
        return ()

    def collect(self) -> Iterator[GaugeMetricFamily]:
        scrape = Scrape(self._board.all(), self._leadership, self._clock.now())
        for table in GAUGES:
            subjects = list(table.subjects(scrape))
            for row in table.rows:
                labels = (*table.labels.split(), *row.labels.split())
                family = GaugeMetricFamily(f"etcd_dr_{row.name}", _strip_markdown(row.text), labels=labels)
                for subject_labels, subject in subjects:
                    for row_labels, value in _expand_samples(row.value(subject)):
                        if value is not None:
                            family.add_metric((*subject_labels, *row_labels), _to_float(value))
                yield family


def _expand_samples(value: GaugeValue) -> Iterator[Labeled[SampleValue]]:
    if isinstance(value, StrEnum):
        for member in type(value):
            yield (member.value,), member is value
    elif isinstance(value, Mapping):
        for key, sample in value.items():
            yield (key if isinstance(key, tuple) else (str(key),)), sample
    else:
        yield (), value


def _to_float(value: float | datetime | timedelta) -> float:
    if isinstance(value, datetime):
        return value.timestamp()
    return value.total_seconds() if isinstance(value, timedelta) else float(value)


def _strip_markdown(text: str) -> str:
    return re.sub(r"\[([^]]*)]\([^)]*\)", r"\1", text).replace("`", "")
