"""PromQL that dashboards share: each expression is aggregated by what it is about, so two replicas are one line."""

from __future__ import annotations

from .panels import GREEN, ORANGE, RED

SELECTED = '{cluster=~"$cluster"}'
PLACE = "{{cluster}} {{store}}"
MEMBER = "{{cluster}} {{member}}"
UP_IS_GOOD = ((None, RED), (1, GREEN))
YES_NO = {"0": ("no", RED), "1": ("yes", GREEN)}
NONE_IS_GOOD = ((None, GREEN), (1, RED))


def best(metric: str, by: str = "cluster, store", **more: str) -> str:
    """Return the highest value over all processes that are scraped."""
    return f"max by ({by}) (etcd_dr_{metric}{_selector(more)})"


def worst(metric: str, by: str = "cluster, store", **more: str) -> str:
    """Return the lowest value over all processes that are scraped."""
    return f"min by ({by}) (etcd_dr_{metric}{_selector(more)})"


def increase(metric: str, by: str, **more: str) -> str:
    """Return how often something was counted in the last interval, by all processes together.

    `increase()` takes the first value that was scraped for the beginning. A series that is new in the interval counts
    with all it has: an error code appears with its first error, and the first run may be over before the first scrape. A
    gap of up to a day in what was scraped makes no series new.
    """
    counter = f"etcd_dr_{metric}_total{_selector(more)}"
    is_known = f"last_over_time({counter}[1d] offset $__rate_interval)"
    return f"sum by ({by}) (({counter} unless {is_known}) or increase({counter}[$__rate_interval]))"


def age(metric: str) -> str:
    """Return the seconds since a moment; nothing where it never was."""
    return f"time() - ({best(metric)} > 0)"


def _selector(more: dict[str, str]) -> str:
    return "{" + ", ".join(['cluster=~"$cluster"', *(f'{key}="{value}"' for key, value in more.items())]) + "}"


VERDICTS = {
    "3": ("has quorum", GREEN),
    "2": ("has quorum, no fault tolerance", ORANGE),
    "1": ("quorum lost, possibly temporarily", RED),
    "0": ("unknown", RED),
}
VERDICT = " or ".join(
    f"({best('quorum_verdict', 'cluster', verdict=verdict)} == 1) * 0 + {number}"
    for number, verdict in ((3, "held"), (2, "held-without-tolerance"), (1, "lost-may-return"), (0, "cannot-tell"))
)
