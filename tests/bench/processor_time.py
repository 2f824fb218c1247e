"""Measures CPU time, which is more reliable than wall-clock time on a shared machine.

CPU time excludes other workloads. The ratio between two alternating commands also cancels out the speed of the CPU.
"""

from __future__ import annotations

import resource
import statistics
from collections.abc import Iterable


def child_cpu_seconds() -> float:
    """Return the CPU time of all finished child processes and their descendants."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def cpu_ratio(cpu_seconds: Iterable[float], baseline_seconds: Iterable[float]) -> float:
    """Return the median CPU time divided by the median of the baseline."""
    return statistics.median(cpu_seconds) / (statistics.median(baseline_seconds) or 1e-9)
