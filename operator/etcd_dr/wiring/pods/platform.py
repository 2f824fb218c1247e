"""Builds the adapters for etcd in a StatefulSet."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import timedelta
from functools import cache, partial
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection, EtcdInPods, PodsSection
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError, KubernetesError
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.platform import ShellWiring

if TYPE_CHECKING:
    from etcd_dr.domain.maintenance.plan import PlannedDefragmentation
    from etcd_dr.domain.nodes.report import NodeAccess, NodeReport
    from etcd_dr.domain.pods.statefulset import StatefulSetReport
    from etcd_dr.ports.control_plane import ControlPlane
    from etcd_dr.ports.nodes import ConfiguredNodes
    from etcd_dr.ports.pods import Volumes
    from etcd_dr.workflows.pods.observe import PodsObserver
    from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
    from etcd_dr.workflows.recovery.steps.execution import PlatformAccess


class PodsWiring(ShellWiring):
    """Reads the StatefulSet through the Kubernetes API. Inspecting a member requires a utility pod."""

    doctor_timeout = timedelta(seconds=45)  # The utility pod must start and mount the member's PVC.

    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        from etcd_dr.adapters.pods.control_plane import open_nodes

        return open_nodes(section, cancellation)

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        from etcd_dr.adapters.pods.control_plane import open_nodes
        from etcd_dr.adapters.pods.member_routes import get_shared_members

        control_plane = open_nodes(target.require_control_plane(), context.cancellation)
        if isinstance(etcd := target.etcd, EtcdInPods):
            control_plane.uses_port_forward = lambda: get_shared_members(etcd).uses_port_forward()
        return control_plane

    def make_observer(self, target: Target, context: Context) -> PodsObserver:
        from etcd_dr.adapters.pods.statefulset import open_statefulset
        from etcd_dr.workflows.pods.observe import PodsObserver

        section = target.require_control_plane().require_pods()
        # Connect during the first health check, so that an authentication failure is reported as a finding.
        open_once = cache(lambda: open_statefulset(section))

        def read(*, with_volumes: bool) -> StatefulSetReport:
            with closing(open_once()) as pods:
                return pods.report(with_volumes=with_volumes)

        return PodsObserver(read, context.clock)

    def check_permissions(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        from etcd_dr.adapters.pods.statefulset import open_statefulset
        from etcd_dr.domain.nodes.report import NodeAccess

        section = target.require_control_plane().require_pods()
        with closing(open_statefulset(section)) as pods:
            pods.raise_if_not_recoverable()
        return (NodeAccess(section.statefulset, "Kubernetes API"),)

    def can_inspect_unattended(self, target: Target) -> bool:
        return False  # A routine check never creates pods. The StatefulSet rules cover pod failures.

    def liveness_seconds(
        self, target: Target, context: Context, member: PlannedDefragmentation, nodes: Sequence[NodeReport]
    ) -> int | None:
        section = target.require_control_plane().require_pods()
        return _pod_liveness_seconds(section, context, member)

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        from etcd_dr.workflows.pods.checks import PodChecks

        return PodChecks(statefulset=statefulset_name(target), is_blocked=partial(_is_scheduling_blocked, target))

    def operator_permission_check(self, target: Target) -> Callable[[], None] | None:
        section = target.require_control_plane().require_pods()
        return partial(_check_permissions, section)

    def step_access(self, target: Target, context: Context) -> PlatformAccess:
        from etcd_dr.workflows.pods.volume_steps import VolumeAccess

        section = target.require_control_plane().require_pods()
        return VolumeAccess(partial(_open_volumes, section))


def _pod_liveness_seconds(section: PodsSection, context: Context, member: PlannedDefragmentation) -> int | None:
    """Return how many seconds the member can be unresponsive before its liveness probe fails, if known.

    The probe settings come from the Kubernetes API, so no access to the pod's volume is required.
    """
    from etcd_dr.adapters.pods.statefulset import open_statefulset
    from etcd_dr.domain.pods.probes import member_liveness_seconds

    try:
        with closing(open_statefulset(section)) as pods:
            report = pods.report(with_volumes=False)
    except (ConfigError, KubernetesError) as error:
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
        return None
    return member_liveness_seconds(report, member.member)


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


def _open_volumes(section: PodsSection) -> Volumes:
    from etcd_dr.adapters.pods.statefulset import open_statefulset
    from etcd_dr.adapters.pods.volumes import StatefulSetVolumes

    return StatefulSetVolumes(open_statefulset(section))
