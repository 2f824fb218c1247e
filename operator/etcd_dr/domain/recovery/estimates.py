"""Format a recovery's time and size estimates, and check that the nodes have enough disk space."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.domain.recovery.assessment import Assessment


def format_size_estimate(size_bytes: int) -> str:
    size_mb = size_bytes / 1e6
    return f"{size_mb:,.0f} MB" if size_mb >= 10 or not size_bytes else f"{max(size_mb, 0.1):.1f} MB"


def find_disk_space_shortages(assessment: Assessment, required_bytes: Mapping[str, int]) -> list[str]:
    disks = {m.node: m.node_state.value.disk for m in assessment.members if m.node_state.value is not None}
    return [
        f"not enough disk space on {node} ({format_size_estimate(disk.free_bytes)} free, "
        f"{format_size_estimate(required_bytes[node])} required)"
        for node, disk in disks.items()
        if disk is not None and disk.free_bytes < required_bytes.get(node, 0)
    ]
