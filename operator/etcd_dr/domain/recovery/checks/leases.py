"""Decides when blocking the keys with a lease needs the user's consent, and how long a recovery waits for leases."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from etcd_dr.domain.clients.impact import LEASES_CHECK, ClientImpact
from etcd_dr.domain.clients.summary import MANUAL, format_groups
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.hints import hint

CLIENTS_FACT = "clients"
_NOTICE_SECONDS = 1
"""etcd's Go client looks for expired leases once a second (client/v3/lease.go, deadlineLoop)."""


def current_impact(position: RecoveryPosition) -> ClientImpact:
    """Return the result of the latest comparison, which is the plan's until the protection step has run."""
    step = position.plan.protection_step
    fact = position.progress.facts.get(step.id, {}).get(CLIENTS_FACT) if step is not None else None
    return ClientImpact.model_validate_json(str(fact)) if fact else position.plan.clients or ClientImpact()


def find_lease_risks(position: RecoveryPosition) -> list[Risk]:
    groups = current_impact(position).possible_data
    if not groups or position.has_installed_data:
        return []
    count = format_count(sum(group.count for group in groups), "key")
    duration = format_duration(max(group.blocked_seconds for group in groups))
    alternatives = "If no client of this cluster uses locks or elections, keep the values with --exact."
    if position.progress.started_at is not None:
        alternatives = (
            "If no client of this cluster uses locks or elections, abort the recovery, and start again with --exact. "
            f"To block the keys without a terminal, abort it, and start again with --ignore-check {LEASES_CHECK}."
        )
    risk = Risk(
        code=LEASES_CHECK,
        summary=f"the recovery would discard the value of {count} with a lease of up to {duration}",
        details=hint(
            f"etcd-dr cannot determine whether these keys are locks or data that expires: {format_groups(groups)}.",
            "If they are locks, they must be blocked, because they may have changed hands.",
            alternatives,
            MANUAL,
        ),
        question="Block these keys, and discard their values?",
        consents=frozenset({LEASES_CHECK}),
    )
    return [risk]


def remaining_wait_seconds(position: RecoveryPosition, entries: Sequence[JournalEntry], *, now: datetime) -> float:
    """Return how long the new cluster must not start, because clients may rely on leases of the old one."""
    plan = position.plan
    step = plan.protection_step
    wait_seconds = current_impact(position).wait_seconds
    if step is None or not wait_seconds or position.has_installed_data:
        return 0.0
    down_since = plan.made_at
    if plan.facts.has_quorum or step.serving_member is not None:
        stops = {planned.id for planned in plan.steps if planned.disruption >= Disruption.STOP}
        times = (entry.at for entry in entries if entry.kind is EntryKind.DONE and entry.step in stops)
        down_since = max(times, default=now)
    return seconds_until_expired(wait_seconds, since=down_since, now=now)


def seconds_until_expired(ttl_seconds: int, *, since: datetime, now: datetime) -> float:
    """Return how long a client may still rely on a lease that it has been unable to renew since the given time."""
    elapsed_seconds = max(0.0, (now - since).total_seconds())  # Another machine may have recorded the time.
    return max(0.0, ttl_seconds + _NOTICE_SECONDS - elapsed_seconds)
