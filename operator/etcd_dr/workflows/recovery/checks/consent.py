"""Asks for the separate consents that a plan needs before it starts or resumes. The executor's gate enforces them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from etcd_dr.domain.recovery.checks.risks import Risk, raise_unless_ignored
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.hints import hint


def obtain_consents(
    risks: Sequence[Risk],
    position: RecoveryPosition,
    *,
    ask: Callable[[Risk], bool] | None,
    warn: Callable[[str], None],
) -> frozenset[str]:
    """Return the value for `RecoveryPorts.consents`. Raises CheckFailed unless every risk is accepted or ignored."""
    consents: set[str] = set()
    for risk in risks:
        if risk.code in position.plan.ignored_checks:
            warn(hint(f"{risk.summary} (accepted with --ignore-check {risk.code})", risk.details))
        elif ask is None:
            raise_unless_ignored(risks, position)
        elif ask(risk):
            consents |= risk.consents
        else:
            raise_unless_ignored([risk], position)
    return frozenset(consents)
