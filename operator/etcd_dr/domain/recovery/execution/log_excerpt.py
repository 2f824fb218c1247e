"""Selects the log lines that explain why etcd or kube-apiserver failed during a recovery."""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_dr.domain.health.log_causes import analyze_log, format_log_excerpt, since_last_start

_MAX_LINES = 3
_CRASH = re.compile(r"panic: |fatal error: ")
_ROUTINE = re.compile(r'"level":"(?:debug|info)"|(?:^| )I\d{4} \d\d:| [DI] \| ')
_WARNING = re.compile(r'"level":"warn"|(?:^| )W\d{4} \d\d:| W \| ')
"""These patterns match the log levels of zap (etcd), klog (Kubernetes) and capnslog (etcd 3.4)."""


def quote_explaining_lines(log: Sequence[str]) -> str:
    """Return an excerpt for a hint, or an empty string if the log has only routine messages.

    The excerpt shows a known cause or a crash. Otherwise, it shows the last errors, or else the last warnings.
    """
    recent = since_last_start(log)
    if analyze_log(log) or any(map(_CRASH.match, recent)):
        return format_log_excerpt(log).lstrip("\n")
    problems = [line for line in recent if line.strip() and not _ROUTINE.search(line)]
    errors = [line for line in problems if not _WARNING.search(line)]
    return format_log_excerpt([*dict.fromkeys(errors or problems)][-_MAX_LINES:]).lstrip("\n")
