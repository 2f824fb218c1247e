"""Recovery steps that change the membership of a running cluster, free database space and disarm alarms.

- The steps use the etcd API. A platform with another API for its members passes its own `open_member`.
- The steps are idempotent, because they look up members by ID or peer URLs.
- If the database is still full, the next write triggers the NOSPACE alarm again. To detect this, a test key is written
  after the alarm is disarmed.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from contextlib import suppress

from etcd_dr.domain.cluster import (
    DEFAULT_QUOTA_BYTES,
    NEARLY_FULL_RATIO,
    Alarm,
    Member,
    MemberStatus,
    format_etcd_id,
    parse_etcd_id,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.errors import EtcdError, RecoveryError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Pause
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution, RecoveryLimits
from etcd_dr.workflows.recovery.steps.member_client import (
    OpenMember,
    RecoveryMemberClient,
    open_etcd_member,
    open_member_with_quorum,
)
from etcd_dr.workflows.recovery.steps.node_steps import etcd_exited_error, inspect_if_exited

RETRYABLE_MEMBERSHIP_REASONS = ("unhealthy", "not-ready", "id-removed", "exists", "not-found", "not-learner")
"""The etcd error reasons that cause a membership change to be retried with a fresh member list.

The first three reasons mean that etcd is not ready. The last three mean that the change has already been applied. This
happens if a leader election interrupts a request, and etcd commits that request after the member list was read.
"""
_RESTART_INTERVAL_SECONDS = 3.0
_MAX_RESTARTS = 5
_REQUIRED_STABLE_POLLS = 4
_MAX_COMPACTION_POLLS = 2400  # Ten minutes at the default poll interval.
_SKIPPED_WITHIN_QUOTA: StepFacts = {"skipped": "the database is within its quota, and there is no NOSPACE alarm"}


def remove_member(
    step: steps.RemoveMemberStep, execution: RecoveryExecution, *, open_member: OpenMember = open_etcd_member
) -> StepFacts:
    member_id = parse_etcd_id(step.member_id)
    if member_id is None:
        raise RecoveryError(f"{step.member_id!r} is not a valid member ID", subject=execution.recovery_id)
    was_listed = _remove_matching(step, execution, lambda member: member.id == member_id, open_member=open_member)
    return {"was_there": was_listed}


def update_peer_urls(step: steps.UpdatePeerUrls, execution: RecoveryExecution) -> StepFacts:
    member_id = parse_etcd_id(step.member_id)

    def update() -> StepFacts:
        with open_member_with_quorum(step, execution) as client:
            existing = next((member for member in client.members() if member.id == member_id), None)
            if existing is None:
                raise _not_listed_error(step.member, execution)
            if not _has_urls(existing, step.peer_urls):
                with execution.admin(client.place) as admin:
                    admin.update_member(existing.id, step.peer_urls, deadline=execution.limits.change_deadline)
            return {"before": ", ".join(existing.peer_urls)}

    return execution.retry(update)


def add_learner(step: steps.AddLearner, execution: RecoveryExecution) -> StepFacts:
    """Add a learner unless it already exists. Raises RecoveryError if a voting member has the same peer URLs.

    A voter that lost its data must never rejoin with its old ID, because it could contradict its earlier votes.
    """

    def add() -> StepFacts:
        with open_member_with_quorum(step, execution) as client:
            existing = find_by_peer_urls(client, step.peer_urls)
            if existing is not None and not existing.is_learner:
                raise RecoveryError(
                    f"cannot add the learner because voting member {existing.label} ({format_etcd_id(existing.id)}) "
                    "already uses its peer URLs",
                    subject=execution.plan.cluster,
                    next_step=hint(
                        "The old member must be removed first, because a voting member cannot safely rejoin without "
                        "its data. Abort this recovery, then create a new plan:",
                        ShellCommand(f"etcd-dr recover abort {execution.recovery_id}"),
                        ShellCommand("etcd-dr restore"),
                    ),
                )
            if existing is not None:
                return {"member_id": format_etcd_id(existing.id), "was_there": True}
            with execution.admin(client.place) as admin:
                member = admin.add_learner(step.peer_urls, deadline=execution.limits.change_deadline)
            return {"member_id": format_etcd_id(member.id), "was_there": False}

    return execution.retry(add, retryable_reasons=RETRYABLE_MEMBERSHIP_REASONS)


def remove_learner(step: steps.AddLearner, execution: RecoveryExecution) -> StepFacts:
    """Undo an `AddLearner` step by removing the learner, unless it has been promoted."""
    return {
        "removed": _remove_matching(
            step, execution, lambda member: member.is_learner and _has_urls(member, step.peer_urls)
        )
    }


def promote_learner(step: steps.PromoteLearner, execution: RecoveryExecution) -> StepFacts:
    """Promote the learner once it is running and has caught up with the leader.

    The leader checks only the replication progress, so it would also promote a learner that has exited (server.go,
    isLearnerReady). This step checks that the learner is running, because promoting a stopped learner would put quorum
    at risk.
    """
    joining = _JoiningProcess(step, execution)

    def promote() -> StepFacts:
        with open_member_with_quorum(step, execution) as client:
            member = find_by_peer_urls(client, step.peer_urls)
            if member is None:
                raise _not_listed_error(step.member, execution)
            if member.is_learner:
                joining.ensure_running()
                with execution.admin(_find_leader_endpoint(client, execution)) as admin:
                    admin.promote(member.id, deadline=execution.limits.change_deadline)
            return {"member_id": format_etcd_id(member.id)}

    return execution.retry(promote, retryable_reasons=RETRYABLE_MEMBERSHIP_REASONS, seconds=step.deadline_seconds)


def _find_leader_endpoint(client: RecoveryMemberClient, execution: RecoveryExecution) -> str:
    """Return the leader's configured endpoint, or the client's endpoint if the leader cannot be found.

    A request to promote a learner should go directly to the leader, because a forwarded request can fail if
    authentication is enabled. Followers do not forward the identity from the client certificate, and older etcd
    releases forward no credentials at all (etcd-io/etcd#20757).
    """
    deadline = execution.limits.call_deadline
    leader_id = client.status(deadline=deadline).leader_id
    for endpoint in dict.fromkeys((client.place, *execution.ports.connector.endpoints)):
        with suppress(EtcdError), execution.member(endpoint) as member:
            if member.status(deadline=deadline).member_id == leader_id:
                return endpoint
    return client.place


def remove_promoted(step: steps.PromoteLearner, execution: RecoveryExecution) -> StepFacts:
    """Undo a promotion by removing the member from the cluster.

    The member must be removed because aborting the recovery also reverts the member's data directory.
    """
    return remove_by_peer_urls(step, step.peer_urls, execution)


def remove_by_peer_urls(step: steps.MemberStep, peer_urls: Sequence[str], execution: RecoveryExecution) -> StepFacts:
    return {"removed": _remove_matching(step, execution, lambda member: _has_urls(member, peer_urls))}


class _JoiningProcess:
    """Restarts the etcd process of a joining member if the process exits.

    A joining member reads the member list from the first peer that responds. If that peer does not list the new member
    yet, etcd exits with "member count is unequal" (server/etcdserver/bootstrap.go). Some service managers do not
    restart etcd automatically.
    """

    def __init__(self, step: steps.PromoteLearner, execution: RecoveryExecution) -> None:
        self._execution = execution
        earlier_steps = itertools.takewhile(lambda planned: planned.id != step.id, execution.plan.steps)
        starts = [
            earlier
            for earlier in earlier_steps
            if isinstance(earlier, steps.StartEtcd) and step.member in (earlier.joins or {})
        ]
        self._start_step = starts[-1] if starts else None
        self._restarts = 0
        self._next_restart_at = execution.context.clock.monotonic() + _RESTART_INTERVAL_SECONDS

    def ensure_running(self) -> None:
        """If etcd has exited, restart it and raise `ConditionNotMet` so that the caller keeps waiting.

        Raises NodeFault after too many restarts. If the node cannot be inspected, etcd is assumed to be running.
        """
        execution = self._execution
        start = self._start_step
        node_state = inspect_if_exited(start.node, execution) if start is not None else None
        if start is None or node_state is None:
            return
        clock = execution.context.clock
        deadline = execution.limits.node_deadline
        if clock.monotonic() >= self._next_restart_at:
            if self._restarts == _MAX_RESTARTS:
                message = f"etcd failed to join the cluster after {1 + self._restarts} attempts, and exited each time"
                raise etcd_exited_error(
                    message,
                    node_state,
                    next_step="Fix the problem that prevents etcd from starting, then resume the recovery.",
                )
            self._restarts += 1
            execution.node(start.node).start_etcd(
                recovery_id=execution.recovery_id, joins=start.joins, deadline=deadline
            )
            self._next_restart_at = clock.monotonic() + _RESTART_INTERVAL_SECONDS
        raise ConditionNotMet(f"{start.node}: the joining member exited and is being restarted")


def find_by_peer_urls(client: RecoveryMemberClient, peer_urls: Sequence[str]) -> Member | None:
    return next((member for member in client.members() if _has_urls(member, peer_urls)), None)


def _has_urls(member: Member, peer_urls: Sequence[str]) -> bool:
    return set(member.peer_urls) == set(peer_urls)


def _not_listed_error(name: str, execution: RecoveryExecution) -> RecoveryError:
    return RecoveryError(f"member {name} is no longer in the member list", subject=execution.plan.cluster)


def _remove_matching(
    step: steps.MemberStep,
    execution: RecoveryExecution,
    matches: Callable[[Member], bool],
    *,
    open_member: OpenMember = open_etcd_member,
) -> bool:
    was_listed = False

    def remove() -> None:
        nonlocal was_listed
        with open_member_with_quorum(step, execution, open_member=open_member) as client:
            for member in filter(matches, client.members()):
                was_listed = True
                client.remove(member.id)

    execution.retry(remove, retryable_reasons=RETRYABLE_MEMBERSHIP_REASONS)
    return was_listed


def compact_history(step: steps.CompactHistoryStep, execution: RecoveryExecution) -> StepFacts:
    def compact() -> StepFacts:
        with open_member_with_quorum(step, execution) as client:
            if _is_restored_within_quota(client, execution):
                return dict(_SKIPPED_WITHIN_QUOTA)
            with execution.member(client.place) as member, execution.admin(client.place) as admin:
                revision = member.read(linearizable=True, deadline=execution.limits.call_deadline)
                admin.compact(revision, deadline=10 * execution.limits.change_deadline)
        return {"was_compacted": True, "revision": revision}

    return execution.retry(compact)


def _is_restored_within_quota(member: RecoveryMemberClient, execution: RecoveryExecution) -> bool:
    """Return whether the cluster was just restored and its database is within the quota.

    This cannot always be determined during planning. Data from a surviving member only needs a NOSPACE check, because
    the alarm is stored in the database. For other sources, such as a snapshot with replayed changes, the database size
    is also checked.
    """
    if execution.plan.expected is None or any(alarm.kind == "NOSPACE" for alarm in member.alarms()):
        return False
    if execution.plan.source is None or execution.plan.source.kind == "survivor":
        return True
    size_bytes = member.status(deadline=execution.limits.call_deadline).db_size_bytes
    return size_bytes < DEFAULT_QUOTA_BYTES * NEARLY_FULL_RATIO


def defragment_member(
    step: steps.DefragmentMemberStep, execution: RecoveryExecution, *, open_member: OpenMember = open_etcd_member
) -> StepFacts:
    limits = execution.limits
    sizes: list[int] = []
    [address] = step.contact_points

    def defragment() -> StepFacts:
        with open_member(address, execution) as member:
            if _is_restored_within_quota(member, execution):
                return dict(_SKIPPED_WITHIN_QUOTA)
            member_id = member.pin(step.member)
            await_compaction(member.status, execution.ports.pause, limits)
            sizes.append(member.status(deadline=limits.call_deadline).db_size_bytes)
            member.defragment(member_id, deadline=limits.defragment_deadline(sizes[-1]))
            after = member.status(deadline=limits.change_deadline).db_size_bytes
        return {"before_bytes": sizes[0], "after_bytes": after}

    return execution.retry(defragment)


def await_compaction(status: Callable[..., MemberStatus], pause: Pause, limits: RecoveryLimits) -> None:
    """Wait until the member's in-use database size stops shrinking.

    etcd compacts the database in the background, including after a restore. Defragmentation must wait for the
    compaction, because it reclaims only space that is already free. Returns immediately if the member does not report
    its in-use size.
    """
    min_in_use = None
    stable_polls = 0
    for _ in range(_MAX_COMPACTION_POLLS):
        in_use = status(deadline=limits.call_deadline).db_in_use_bytes
        if in_use is None:
            return
        stable_polls = stable_polls + 1 if min_in_use is not None and in_use >= min_in_use else 0
        if stable_polls == _REQUIRED_STABLE_POLLS:
            return
        min_in_use = in_use if min_in_use is None else min(min_in_use, in_use)
        pause(limits.poll_interval_seconds)


def disarm_alarms(
    step: steps.DisarmAlarmsStep,
    execution: RecoveryExecution,
    *,
    open_member: OpenMember = open_etcd_member,
    check: Callable[[Sequence[Alarm]], None] = lambda _: None,
) -> StepFacts:
    """Disarm the etcd alarms that are listed in the plan.

    Before any alarm is disarmed, `check` receives all active alarms and can raise an error. Raises VerificationFailed
    if etcd raises an alarm again.
    """
    kinds = set(step.alarm_kinds)
    disarmed: dict[str, None] = {}  # Used as an ordered set.

    def disarm() -> None:
        with open_member_with_quorum(step, execution, open_member=open_member) as member:
            active = member.alarms()
            selected = [alarm for alarm in active if alarm.kind in kinds]
            if not selected:
                return
            check(active)
            disarmed.update({f"{alarm.kind}:{alarm.member_id:x}": None for alarm in selected})
            member.disarm(selected)
            if remaining := sorted({alarm.kind for alarm in member.alarms()} & kinds):
                raise VerificationFailed(
                    f"alarms were raised again immediately after they were disarmed: {', '.join(remaining)}",
                    subject=execution.plan.cluster,
                    next_step=hint(
                        "Fix the cause of the alarms, then resume the recovery:",
                        ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
                    ),
                )

    execution.retry(disarm)
    return {"disarmed": ", ".join(disarmed)}
