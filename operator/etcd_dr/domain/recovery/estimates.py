"""How much time and room a recovery takes, as it is estimated beforehand.

- The rates are medians on two noisy cores with a database of 1.3 GB (docs/benchmarks.md): fetching and proving,
  `etcdutl snapshot restore`, etcd's start, which rebuilds its index key by key. What a cluster's own manifests say
  replaces them where it can.
- Room is counted as it will be when the data arrives.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # which rests on objectives, and these on the rates
    from etcd_dr.domain.recovery.assessment import Assessment


def duration_text(seconds: float) -> str:
    """Return a length of time for people, rounded up: `45 s`, `12 min`, `3 h 20 min`, `4 days`."""
    minutes = ceil(seconds / 60)
    if seconds < 120:
        return f"{ceil(seconds)} s"
    if minutes < 120:
        return f"{minutes} min"
    return f"{minutes // 60} h {minutes % 60} min" if minutes < 48 * 60 else f"{ceil(minutes / 1440)} days"


def megabytes(size: int) -> str:
    """Return a size for people, in MB of a million bytes; below ten of them with a tenth, and never 0 for something."""
    mega = size / 1e6
    return f"{mega:,.0f} MB" if mega >= 10 or not size else f"{max(mega, 0.1):.1f} MB"


def short_of_room(assessment: Assessment, needed: Mapping[str, int]) -> list[str]:
    """Return a sentence for each node that was seen to have fewer bytes free than it needs."""
    disks = {m.node: m.node_state.value.disk for m in assessment.members if m.node_state.value is not None}
    return [
        f"not enough disk space on {node} ({megabytes(disk.free_bytes)} free, {megabytes(needed[node])} required)"
        for node, disk in disks.items()
        if disk is not None and disk.free_bytes < needed.get(node, 0)
    ]
