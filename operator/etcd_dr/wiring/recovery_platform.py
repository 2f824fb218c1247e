"""The part of a recovery session's wiring that depends on the platform."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any

from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.session import RecoverySession


class RecoveryWiring(PlatformInterface):
    """The interface of `wiring/<platform>/recovery.py`. The defaults use the session's `ControlPlane`."""

    implemented_in = "wiring.{platform}.recovery"

    def connect(
        self, target: Target, archive: Archive | None, context: Context, *, warn: Callable[[str], None]
    ) -> Target:
        """Return the target with the credentials and nodes that a recovery needs, which can come from the store."""
        return target

    def assess_ports(self, session: RecoverySession, ports: AssessPorts, *, cache: dict[Hashable, Any]) -> AssessPorts:
        """Add the platform's data sources to `ports`. All assessments of one command share `cache`."""
        return ports

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        return PlatformChecks()

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        """Return the session's target, adapted to the changes that the plan makes, such as new machines."""
        return session.target

    def operator_permission_check(self, target: Target) -> Callable[[], None] | None:
        """Return a check that raises an error if the operator lacks the permissions for an EtcdRecovery.

        Return None if the operator cannot recover this platform, as when its Kubernetes API depends on this etcd.
        """
        return None
