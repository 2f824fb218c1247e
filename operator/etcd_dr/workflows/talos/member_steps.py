"""Recovery steps that remove members, free database space and disarm alarms on Talos.

The Talos API cannot compact the database or write keys. These operations require etcd client certificates. Without
them, no test write can show that a database is still full, so the sizes are checked before NOSPACE is disarmed.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from etcd_dr.domain.cluster import NEARLY_FULL_RATIO, Alarm
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.node_state import ETCD_SETTINGS, ETCD_SPEC, etcd_quota_bytes
from etcd_dr.domain.talos.steps import TalosCompactHistory, TalosDefragmentMember, TalosDisarmAlarms, TalosRemoveMember
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import AccessDenied, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps import member_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.talos.access import open_talos_node, using_etcd_api
from etcd_dr.workflows.talos.member_client import open_talos_member


def remove_member(step: TalosRemoveMember, execution: RecoveryExecution) -> StepFacts:
    facts = member_steps.remove_member(step, execution, open_member=open_talos_member)
    return facts | {"was_listed": facts["was_there"]}  # Programs that read Talos recovery journals rely on this key.


def compact_history(step: TalosCompactHistory, execution: RecoveryExecution) -> StepFacts:
    etcd_execution = using_etcd_api(execution)
    if etcd_execution is None:
        return {
            "was_compacted": False,
            "why": "no etcd client certificates are configured, and the Talos API does not support compaction",
        }
    return member_steps.compact_history(step, etcd_execution)


def defragment_member(step: TalosDefragmentMember, execution: RecoveryExecution) -> StepFacts:
    return member_steps.defragment_member(step, execution, open_member=open_talos_member)


def disarm_alarms(step: TalosDisarmAlarms, execution: RecoveryExecution) -> StepFacts:
    check = partial(_check_before_disarming, step, execution)
    return member_steps.disarm_alarms(step, execution, open_member=open_talos_member, check=check)


def _check_before_disarming(step: TalosDisarmAlarms, execution: RecoveryExecution, active: Sequence[Alarm]) -> None:
    """Raise VerificationFailed if other alarms would be disarmed too, or if a database is still full."""
    others = sorted({alarm.kind for alarm in active} - set(step.alarm_kinds))
    if others:
        raise VerificationFailed(
            f"cannot disarm the alarms because Talos would also disarm the new {' and '.join(others)} "
            f"{singular_or_plural(len(others), 'alarm', 'alarms')}, which the plan does not cover",
            subject=execution.plan.cluster,
            next_step=hint(
                "Abort this recovery, then create a new plan:",
                ShellCommand(f"etcd-dr recover abort {execution.recovery_id}"),
                ShellCommand("etcd-dr restore"),
            ),
        )
    if any(alarm.kind == "NOSPACE" for alarm in active) and execution.ports.etcd is None:
        _check_quota(step, execution)


def _check_quota(step: TalosDisarmAlarms, execution: RecoveryExecution) -> None:
    """Raise VerificationFailed if the database on a Talos node has almost reached its quota.

    Reading the configured quota requires the os:reader role. Without that role, etcd's default quota is assumed.
    """
    deadline = execution.limits.call_deadline
    for name in step.contact_points:
        with open_talos_node(execution, name) as node:
            size_bytes = node.etcd_status(deadline=deadline).db_size_bytes
            try:
                spec = node.resource(ETCD_SPEC, "etcd", deadline=deadline)
            except AccessDenied:
                spec = None
        quota = etcd_quota_bytes(spec.spec if spec is not None else None)
        if size_bytes >= quota * NEARLY_FULL_RATIO:
            raise VerificationFailed(
                f"the database still uses {size_bytes >> 20} MiB of its {quota >> 20} MiB quota, so the next write "
                "would raise the alarm again",
                subject=name,
                next_step=hint(
                    f"To increase the quota, set quota-backend-bytes in the extraArgs of {ETCD_SETTINGS}, on one node "
                    "at a time. Before Talos 1.15, also reboot each node:",
                    ShellCommand(f"talosctl -n {name} edit machineconfig"),
                    "After you increase the quota, resume the recovery:",
                    ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
                    "To compact the history instead, see `etcd-dr docs runbooks/space`.",
                ),
                context={"db_size_bytes": size_bytes, "quota_bytes": quota},
            )
