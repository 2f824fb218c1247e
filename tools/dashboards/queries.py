"""PromQL helpers for the dashboards.

Every expression aggregates across operator replicas, so that two replicas produce a single series.
"""

from __future__ import annotations

from .panels import GREEN, ORANGE, RED

CLUSTER_SELECTOR = '{cluster=~"$cluster"}'
STORE_LEGEND = "{{cluster}} {{store}}"
MEMBER_LEGEND = "{{cluster}} {{member}}"
UP_IS_GOOD = ((None, RED), (1, GREEN))
YES_NO = {"0": ("no", RED), "1": ("yes", GREEN)}
ZERO_IS_GOOD = ((None, GREEN), (1, RED))


def max_by(metric: str, by: str = "cluster, store", **labels: str) -> str:
    return f"max by ({by}) (etcd_dr_{metric}{_selector(labels)})"


def min_by(metric: str, by: str = "cluster, store", **labels: str) -> str:
    return f"min by ({by}) (etcd_dr_{metric}{_selector(labels)})"


def increase(metric: str, by: str, **labels: str) -> str:
    """Return a query for the increase of a counter in the last interval, summed across all processes.

    PromQL's `increase()` uses the first sample of a series as its baseline. It would therefore miss the first
    occurrence of an error code, or a run that finishes before the first scrape. To include these events, the query
    counts the full value of each new series. A series is considered new only if it had no samples during the preceding
    day.
    """
    counter = f"etcd_dr_{metric}_total{_selector(labels)}"
    earlier_samples = f"last_over_time({counter}[1d] offset $__rate_interval)"
    return f"sum by ({by}) (({counter} unless {earlier_samples}) or increase({counter}[$__rate_interval]))"


def age(metric: str) -> str:
    """Return a query for the age of a timestamp metric, in seconds.

    The query returns no data if the timestamp is 0.
    """
    return f"time() - ({max_by(metric)} > 0)"


def _selector(labels: dict[str, str]) -> str:
    return "{" + ", ".join(['cluster=~"$cluster"', *(f'{key}="{value}"' for key, value in labels.items())]) + "}"


QUORUM_DESCRIPTION = (
    "If quorum is lost, run `etcd-dr restore`. It offers the least destructive recovery method first, and changes "
    "nothing until you confirm."
)
QUORUM_MAPPINGS = {
    "3": ("has quorum", GREEN),
    "2": ("has quorum, no fault tolerance", ORANGE),
    "1": ("quorum lost, possibly temporarily", RED),
    "0": ("unknown", RED),
}
QUORUM_QUERY = " or ".join(
    f"({max_by('quorum_verdict', 'cluster', verdict=verdict)} == 1) * 0 + {number}"
    for number, verdict in ((3, "held"), (2, "held-without-tolerance"), (1, "lost-may-return"), (0, "cannot-tell"))
)
