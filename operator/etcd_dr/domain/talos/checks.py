"""The check rules for Talos. Its steps use the machine API, so they need no programs on the nodes."""

from __future__ import annotations

from etcd_dr.domain.recovery.checks.platform import CheckRules
from etcd_dr.domain.talos.config_comparison import BLOCKING_CODES

LOCAL_VOLUMES = "talos.local_volumes"
UNTESTED_RELEASE = "talos.untested_release"


class TalosCheckRules(CheckRules):
    blocking_checks = frozenset({LOCAL_VOLUMES, UNTESTED_RELEASE})
    blocking_differences = frozenset(BLOCKING_CODES)
