"""Builds the dependencies of a recovery session for etcd in a StatefulSet.

The adapters are imported on demand, because they load the kubernetes library.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial

from etcd_dr.config.connections import PodsSection
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.recovery_platform import RecoveryWiring
from etcd_dr.workflows.pods.checks import PodChecks
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks


class PodRecoveryWiring(RecoveryWiring):
    def checks(self, target: Target, context: Context) -> PlatformChecks:
        return PodChecks(statefulset=statefulset_name(target), is_blocked=partial(_is_scheduling_blocked, target))

    def operator_permission_check(self, target: Target) -> Callable[[], None] | None:
        section = target.require_control_plane().require_pods()
        return partial(_check_permissions, section)


def statefulset_name(target: Target) -> str:
    section = target.require_control_plane().pods
    return section.statefulset if section is not None else ""


def _is_scheduling_blocked(target: Target) -> bool:
    from etcd_dr.adapters.pods.statefulset import open_statefulset

    section = target.require_control_plane().require_pods()
    with closing(open_statefulset(section)) as api:
        statefulset = api.statefulset()
    return statefulset is not None and statefulset.is_scheduling_blocked


def _check_permissions(section: PodsSection) -> None:
    from etcd_dr.adapters.pods.statefulset import open_statefulset, require_recovery_permissions

    with closing(open_statefulset(section)) as api:
        require_recovery_permissions(api)


IMPLEMENTATION = PodRecoveryWiring()
