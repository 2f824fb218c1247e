"""Builds the health checks and the access check for a StatefulSet."""

from __future__ import annotations

from contextlib import closing
from datetime import timedelta
from functools import cache

from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import HealthWiring
from etcd_dr.workflows.pods.observe import PodsObserver


class StatefulSetHealthWiring(HealthWiring):
    """Reads the StatefulSet through the Kubernetes API. Inspecting a member requires a utility pod."""

    doctor_timeout = timedelta(seconds=45)  # The utility pod must start and mount the member's PVC.

    def make_observer(self, target: Target, context: Context) -> PodsObserver:
        from etcd_dr.adapters.pods.statefulset import open_statefulset

        section = target.require_control_plane().require_pods()
        # Connect during the first health check, so that an authentication failure is reported as a finding.
        open_once = cache(lambda: open_statefulset(section))

        def read(*, with_volumes: bool) -> StatefulSetReport:
            with closing(open_once()) as pods:
                return pods.report(with_volumes=with_volumes)

        return PodsObserver(read, context.clock)

    def check_permissions(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        from etcd_dr.adapters.pods.statefulset import open_statefulset

        section = target.require_control_plane().require_pods()
        with closing(open_statefulset(section)) as pods:
            pods.raise_if_not_recoverable()
        return (NodeAccess(section.statefulset, "Kubernetes API"),)

    def can_inspect_unattended(self, target: Target) -> bool:
        return False  # A routine check never creates pods. The StatefulSet rules cover pod failures.


IMPLEMENTATION = StatefulSetHealthWiring()
