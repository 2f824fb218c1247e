"""The check rules for Talos. Its steps use the machine API, so they need no programs on the nodes."""

from __future__ import annotations

from etcd_dr.domain.recovery.checks.platform import CheckRules
from etcd_dr.domain.talos.config_comparison import BLOCKING_CODES


class TalosCheckRules(CheckRules):
    blocking_differences = frozenset(BLOCKING_CODES)
