"""Reads the liveness probe that limits the defragmentation of a member in a pod."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from etcd_dr.config.connections import PodsSection
from etcd_dr.config.target import Target
from etcd_dr.domain.maintenance.plan import PlannedDefragmentation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.probes import member_liveness_seconds
from etcd_dr.errors import ConfigError, KubernetesError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.maintenance import MaintenanceWiring


class PodsMaintenanceWiring(MaintenanceWiring):
    def liveness_seconds(
        self, target: Target, context: Context, member: PlannedDefragmentation, nodes: Sequence[NodeReport]
    ) -> int | None:
        section = target.require_control_plane().require_pods()
        return _pod_liveness_seconds(section, context, member)


def _pod_liveness_seconds(section: PodsSection, context: Context, member: PlannedDefragmentation) -> int | None:
    """Return how many seconds the member can be unresponsive before its liveness probe fails, if known.

    The probe settings come from the Kubernetes API, so no access to the pod's volume is required.
    """
    from etcd_dr.adapters.pods.statefulset import open_statefulset

    try:
        with closing(open_statefulset(section)) as pods:
            report = pods.report(with_volumes=False)
    except (ConfigError, KubernetesError) as error:
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
        return None
    return member_liveness_seconds(report, member.member)


IMPLEMENTATION = PodsMaintenanceWiring()
