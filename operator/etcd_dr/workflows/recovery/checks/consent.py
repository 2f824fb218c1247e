"""Asks for the separate consents that a plan needs before it starts or resumes. The executor's gate enforces them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from etcd_dr.domain.recovery.checks.leases import find_lease_risks
from etcd_dr.domain.recovery.checks.risks import Risk, raise_unless_ignored
from etcd_dr.domain.recovery.checks.workloads import find_workload_risks
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.undo import find_undo_risks
from etcd_dr.hints import hint
from etcd_dr.workflows.recovery.checks.password import find_password_risks
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


def find_risks(
    session: RecoverySession, position: RecoveryPosition, open_ports: Callable[[], RecoveryPorts]
) -> list[Risk]:
    """Return the risks for which the executor would stop, so that the user can be asked in advance."""
    return [
        *find_undo_risks(position),
        *session.platform_checks.find_risks(position, open_ports),
        *find_password_risks(position, open_ports),
        *find_lease_risks(position),
        *find_workload_risks(position),
    ]


def obtain_consents(
    session: RecoverySession,
    risks: Sequence[Risk],
    position: RecoveryPosition,
    *,
    confirm: Callable[[Risk], None] | None,
) -> frozenset[str]:
    """Return the value for `RecoveryPorts.consents`. Without `confirm`, a risk raises CheckFailed."""
    consents: set[str] = set()
    for risk in risks:
        if risk.is_ignored(position.plan):
            warning = hint(f"{risk.summary} (accepted with --ignore-check {risk.code})", risk.details)
            session.warn(session.complete_commands(warning))
        elif confirm is None:
            raise_unless_ignored(risks, position)
        else:
            confirm(risk)
            consents |= risk.consents
    return frozenset(consents)
