"""Recovery steps that wait for the cluster, verify its data and register the cluster in the store.

- While waiting, the steps monitor the etcd processes that the recovery started, so that a crash is reported promptly.
- Members are identified by ID, because their names can be temporarily missing (siderolabs/talos PR 13797).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import Alarm, Member, MemberStatus, format_etcd_id, parse_etcd_id
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    MemberTimeout,
    NodeError,
    NoUsableMember,
    RecoveryError,
    RevisionUnavailable,
    VerificationFailed,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps.data_directories import predicted_hash
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution, ResultT
from etcd_dr.workflows.recovery.steps.member_client import OpenMember, open_etcd_member
from etcd_dr.workflows.recovery.steps.member_poll import check_single_cluster, poll_members
from etcd_dr.workflows.recovery.steps.node_steps import etcd_exited_error, inspect_if_exited
from etcd_dr.workflows.recovery.steps.password import rejected_login_hint
from etcd_dr.workflows.recovery.steps.promises import (
    ReportedHash,
    check_members_agree,
    check_no_second_cluster,
    check_revision,
    check_snapshot_hash,
    promised_snapshot_hash,
)
from etcd_dr.workflows.recovery.steps.registration import register_cluster_id
from etcd_dr.workflows.snapshots.take import RECOVERY_REASON, SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.store_writes import write_to_each_store

_PROCESS_CHECK_INTERVAL_SECONDS = 5.0
_MAX_HASH_ATTEMPTS = 5
_AGREEMENT_TIMEOUT_SECONDS = 60.0
_VerifyStep = steps.VerifyClusterStep | steps.VerifyJoinedMembers
_SNAPSHOT_RETRIES = 2
_SNAPSHOT_RETRY_SECONDS = 2.0
_SKIPPED_WITHOUT_STORE: StepFacts = {"skipped": "this recovery does not write to the store"}


def await_joined(step: steps.AwaitJoined, execution: RecoveryExecution) -> StepFacts:
    """Wait until a joining member has created its write-ahead log (WAL).

    On startup, a member queries its peers' versions and does not answer their queries until it is done. The query has
    no timeout (as of etcd 3.5.30), so two members that join at the same time would deadlock
    (server/etcdserver/cluster_util.go, getVersion). The WAL is created after the query completes.

    The client port is not a usable signal, because it may not respond until the cluster has quorum.
    """
    processes = _EtcdProcessMonitor([step.node], execution)
    deadline = execution.limits.node_deadline

    def check() -> StepFacts:
        processes.check()
        try:
            node_state = execution.node(step.node).inspect(deadline=deadline)
        except NodeError as error:
            raise ConditionNotMet(f"{error.subject}: {error.message}") from error
        if node_state.data is None or node_state.data.member_id is None:
            raise ConditionNotMet(
                f"{step.node}: {node_state.problem or 'the joining member has not reached the other members yet'}"
            )
        return {"member_id": format_etcd_id(node_state.data.member_id)}

    return execution.retry(check, seconds=deadline)


def await_members(step: steps.AwaitCluster, execution: RecoveryExecution) -> StepFacts:
    """Wait until the members serve requests, agree on a leader and are no longer learners.

    Raises VerificationFailed immediately if an unexpected cluster or member responds, and NodeFault if a member has
    failed permanently. On timeout, raises MemberTimeout with the unmet conditions.
    """
    processes = _EtcdProcessMonitor(
        [planned.node for planned in execution.plan.steps if isinstance(planned, steps.StartEtcd)], execution
    )
    denials: dict[str, AccessDenied] = {}

    def check() -> StepFacts:
        processes.check()
        denials.clear()
        # A denial is not final, because it depends on the users in the restored data.
        poll = poll_members(step, execution, open_member=open_etcd_member, on_denied=denials.setdefault)
        for address in sorted(denials):  # Waiting does not fix a rejected login.
            execution.ports.on_wait(str(denials[address]))
        poll.check_serving()
        _check_ids(step, poll.serving)
        poll.check_membership()
        for member in poll.awaited:
            if member.id not in poll.serving_ids:
                raise ConditionNotMet(f"member {member.label} is in the member list but is not responding")
        return poll.to_facts()

    try:
        return execution.retry(check, seconds=step.deadline_seconds)
    except MemberTimeout as error:
        if denials:
            error.next_step = hint(rejected_login_hint(execution), error.next_step)
        raise


class _EtcdProcessMonitor:
    """Periodically checks that the etcd processes started by the recovery are still running."""

    def __init__(self, nodes: Sequence[str], execution: RecoveryExecution) -> None:
        self._execution = execution
        self._nodes = nodes
        self._next_check_at = execution.context.clock.monotonic() + _PROCESS_CHECK_INTERVAL_SECONDS
        self._exited_nodes: set[str] = set()

    def check(self) -> None:
        """Raise NodeFault if etcd was down on a node in two consecutive checks. Unreachable nodes are ignored."""
        clock = self._execution.ports.context.clock
        if clock.monotonic() < self._next_check_at:
            return
        for name in self._nodes:
            node_state = None if self._may_be_running(name) else inspect_if_exited(name, self._execution)
            if node_state is None:
                self._exited_nodes.discard(name)
            elif name in self._exited_nodes:
                raise etcd_exited_error(
                    "etcd exited after it was started",
                    node_state,
                    next_step="Fix the problem that prevents etcd from starting.",
                )
            else:
                self._exited_nodes.add(name)
        self._next_check_at = clock.monotonic() + _PROCESS_CHECK_INTERVAL_SECONDS

    def _may_be_running(self, name: str) -> bool:
        """Return True if etcd is running on the node, or if the node cannot be queried.

        Only the process is checked, because a full inspection would add load to a node that is starting etcd.
        """
        try:
            return self._execution.node(name).is_etcd_running(deadline=self._execution.limits.node_deadline)
        except NodeError:
            return True


def _check_ids(step: steps.AwaitCluster, statuses: Mapping[str, MemberStatus]) -> None:
    for endpoint, status in statuses.items():
        if step.cluster_id not in (None, format_etcd_id(status.cluster_id)):
            raise _wrong_endpoint_error(
                endpoint,
                f"the endpoint belongs to cluster {format_etcd_id(status.cluster_id)}, but cluster {step.cluster_id} "
                "was "
                "expected",
            )
    responding_ids = sorted({format_etcd_id(status.member_id) for status in statuses.values()})
    missing = [f"{name} {member_id}" for name, member_id in step.member_ids.items() if member_id not in responding_ids]
    if missing:
        message = (
            f"{singular_or_plural(len(missing), 'member', 'members')} {', '.join(missing)} did not respond at any "
            "endpoint "
            f"(responding members: {', '.join(responding_ids)})"
        )
        raise _wrong_endpoint_error(", ".join(statuses), message)


def _wrong_endpoint_error(endpoint: str, message: str) -> VerificationFailed:
    return VerificationFailed(
        message,
        subject=endpoint,
        next_step="Check whether an old member is still running at this address or the endpoint points to another "
        "cluster. Stop the old member or correct the endpoint, then resume the recovery.",
    )


def verify_cluster(step: _VerifyStep, execution: RecoveryExecution) -> StepFacts:
    """Verify the recovered cluster, and raise VerificationFailed if a check fails.

    1. All members must be voters, and must report the same member list and leader. No old cluster may be serving.
    2. All members must report the same HashKV for the same revision. If data was restored, the hash must also match the
       predicted hash. Otherwise, the members' history must contain the newest snapshot.
    3. The revision must be at least the highest previously observed revision, and there must be no alarms.
    4. A test key is written through each member, read through another member and deleted. This check runs last because
       it changes the hash.

    If a leader election interrupts a check, that check is retried.
    """
    membership = await_agreement(step, execution, open_member=open_etcd_member)
    check_no_second_cluster(execution)
    member_ids = execution.retry(partial(_identify_distinct_members, step.contact_points, execution))
    return membership | compare_live(step, execution, member_ids)


def await_agreement(step: _VerifyStep, execution: RecoveryExecution, *, open_member: OpenMember) -> StepFacts:
    """Wait until all members report the same member list and leader, and return a summary of the membership."""
    check = partial(_check_agreement, step, execution, open_member, set())
    return execution.retry(check, seconds=_AGREEMENT_TIMEOUT_SECONDS)


def _check_agreement(
    step: _VerifyStep, execution: RecoveryExecution, open_member: OpenMember, previous_mismatches: set[str]
) -> StepFacts:
    """Compare the members' lists and leaders once.

    If the lists differ, `ConditionNotMet` is raised, because a membership change may be in progress. If the same
    difference is seen a second time, VerificationFailed is raised, because the nodes have formed two separate clusters.
    """

    def query(address: str) -> tuple[Sequence[Member], MemberStatus]:
        with open_member(address, execution) as member:
            return member.members(), member.status(deadline=execution.limits.call_deadline)

    responses = _query_concurrently(query, step.contact_points)
    lists = {address: tuple(sorted(member.id for member in members)) for address, (members, _) in responses.items()}
    statuses = {address: status for address, (_, status) in responses.items()}
    if len(set(lists.values())) != 1:
        details = "; ".join(f"{address} lists {', '.join(map(format_etcd_id, ids))}" for address, ids in lists.items())
        if details in previous_mismatches:
            raise VerificationFailed(
                f"the member lists differ: {details}",
                subject=execution.plan.cluster,
                next_step=hint(
                    "The nodes have formed two separate clusters. Do not wipe any node. Inspect both clusters:",
                    ShellCommand("etcd-dr doctor"),
                    "Then decide which cluster to keep.",
                ),
            )
        previous_mismatches.add(details)
        raise ConditionNotMet(f"the member lists differ: {details}")
    missing = [address for address, status in statuses.items() if status.member_id not in lists[address]]
    if missing:
        raise ConditionNotMet(f"the member list on {', '.join(missing)} does not include the local member")
    check_single_cluster(statuses)
    leader = next((address for address, status in statuses.items() if status.is_leader), "")
    last_members, _ = responses[step.contact_points[-1]]
    voters = sum(not member.is_learner for member in last_members)
    return {"members": len(lists), "voters": voters, "leader": leader}


def compare_live(step: _VerifyStep, execution: RecoveryExecution, member_ids: Mapping[str, int]) -> StepFacts:
    """Run checks 2 to 4 of `verify_cluster`. `member_ids` has the member at each etcd endpoint."""
    endpoints = list(member_ids)
    predicted = predicted_hash(execution) if isinstance(step, steps.VerifyClusterStep) else None
    hashes = execution.retry(
        lambda: _read_hashes(member_ids, execution, revision=predicted.revision if predicted else None)
    )
    if execution.plan.expected is None:
        _compare_with_snapshot(member_ids, next(iter(hashes.values())), execution)
    reported = [ReportedHash(endpoint, hash_kv, member_ids[endpoint]) for endpoint, hash_kv in hashes.items()]
    facts = compare_hashes(reported, predicted, execution)

    def read_revision_and_alarms() -> tuple[int, Sequence[Alarm]]:
        with execution.member(endpoints[0]) as member:
            revision = member.read(linearizable=True, deadline=execution.limits.call_deadline)
            return revision, member.alarms(deadline=execution.limits.change_deadline)

    revision, alarms = execution.retry(read_revision_and_alarms)
    check_revision(revision, step, execution.plan)
    check_alarms(alarms, execution, disarm_command="etcdctl alarm disarm")
    written_at = execution.retry(lambda: _write_and_read(endpoints, execution))
    return facts | {"current_revision": revision, "written_at_revision": written_at, "not_compared": ""}


def _compare_with_snapshot(member_ids: Mapping[str, int], current: HashKv, execution: RecoveryExecution) -> None:
    promised = promised_snapshot_hash(execution.plan)
    if promised is None or current.compact_revision != promised.compact_revision:
        return

    def read_hash(endpoint: str) -> ReportedHash:
        member_id = member_ids[endpoint]
        return ReportedHash(endpoint, _read_hash(endpoint, member_id, execution, revision=promised.revision), member_id)

    hashes = execution.retry(lambda: _query_concurrently(read_hash, list(member_ids)))
    check_snapshot_hash(list(hashes.values()), execution.plan)


def identify_members(endpoints: Sequence[str], execution: RecoveryExecution) -> dict[str, int]:
    """Return the member ID of each endpoint."""

    def read_member_id(endpoint: str) -> int:
        with execution.member(endpoint) as member:
            return member.status(deadline=execution.limits.call_deadline).member_id

    return _query_concurrently(read_member_id, endpoints)


def _identify_distinct_members(endpoints: Sequence[str], execution: RecoveryExecution) -> dict[str, int]:
    """Raise `ConditionNotMet` if a load balancer routes two endpoints to one member."""
    member_ids = identify_members(endpoints, execution)
    if len(set(member_ids.values())) != len(member_ids):
        raise ConditionNotMet("two endpoints point to the same member")
    return member_ids


def _read_hashes(
    member_ids: Mapping[str, int], execution: RecoveryExecution, *, revision: int | None
) -> dict[str, HashKv]:
    """Return each member's hash at `revision`, which defaults to the first member's current revision.

    If a concurrent compaction makes the hashes incomparable, all members are queried again. If `revision` is None, a
    test key is written before the retry to advance the revision. This is necessary because some members return an
    outdated, cached hash for a revision that was just compacted (mvcc/hash.go, HashStorage).
    """
    endpoints = list(member_ids)

    def read_hash(endpoint: str, revision: int | None) -> HashKv:
        return _read_hash(endpoint, member_ids[endpoint], execution, revision=revision)

    hashes: dict[str, HashKv] = {}
    for _ in range(_MAX_HASH_ATTEMPTS):
        first, *others = endpoints
        if revision is None:
            hashes = {first: read_hash(first, None)}
            hashes |= _query_concurrently(partial(read_hash, revision=hashes[first].revision), others)
        else:
            hashes = _query_concurrently(partial(read_hash, revision=revision), endpoints)
        if len({(hash_kv.revision, hash_kv.compact_revision) for hash_kv in hashes.values()}) == 1:
            return hashes
        if revision is None:
            _write_and_read(endpoints, execution)
        execution.ports.pause(execution.limits.poll_interval_seconds)
    details = ", ".join(f"{endpoint} at {hash_kv.compact_revision}" for endpoint, hash_kv in hashes.items())
    raise VerificationFailed(
        f"cannot compare the members' hashes because their compaction revisions did not match ({details})",
        subject=execution.plan.cluster,
        next_step=hint(
            "A compaction ran during every attempt to compare the members' data. To try again, resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
        ),
    )


def _query_concurrently(query: Callable[[str], ResultT], addresses: Sequence[str]) -> dict[str, ResultT]:
    return dict(zip(addresses, run_all(query, addresses), strict=True))


def _read_hash(endpoint: str, member_id: int, execution: RecoveryExecution, *, revision: int | None) -> HashKv:
    limits = execution.limits
    with execution.member(endpoint) as member:
        member.pin(member_id)
        status = member.status(deadline=limits.call_deadline)
        deadline = limits.snapshot.hash_deadline(status.db_size_bytes)
        member.read(linearizable=True, deadline=limits.call_deadline)  # Wait until the member has caught up.
        try:
            return member.hash_kv(revision=revision or 0, deadline=deadline)
        except RevisionUnavailable:
            if revision is None:
                raise
            # etcd 3.5.9 and earlier reject a request for the hash at the compaction revision.
            return member.hash_kv(revision=0, deadline=deadline)


def compare_hashes(hashes: Sequence[ReportedHash], predicted: HashKv | None, execution: RecoveryExecution) -> StepFacts:
    check_members_agree(hashes, execution.plan)
    actual = hashes[0].hash_kv
    is_comparable = predicted is not None and actual.is_comparable_with(predicted)
    if predicted is not None and is_comparable and actual.hash != predicted.hash:
        raise VerificationFailed(
            f"the members' hash at revision {actual.revision} is {actual.hash}, but {predicted.hash} was expected",
            subject=execution.plan.cluster,
            next_step=hint(
                "Either another client wrote to the cluster, or etcd started with different data. Inspect the nodes "
                "before you do anything else:",
                ShellCommand("etcd-dr doctor"),
            ),
        )
    return {
        "hash": actual.hash,
        "revision": actual.revision,
        "compact_revision": actual.compact_revision,
        "is_as_predicted": True if is_comparable else None,
    }


def check_alarms(alarms: Sequence[Alarm], execution: RecoveryExecution, *, disarm_command: str) -> None:
    if alarms:
        details = ", ".join(f"{alarm.kind} on member {format_etcd_id(alarm.member_id)}" for alarm in alarms)
        raise VerificationFailed(
            f"the cluster has active alarms: {details}",
            subject=execution.plan.cluster,
            next_step=hint(
                "Fix the cause of each alarm, then disarm the alarms:",
                ShellCommand(disarm_command),
                "Then resume the recovery:",
                ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
            ),
        )


def _write_and_read(endpoints: Sequence[str], execution: RecoveryExecution) -> int:
    """Write a test key through each member, read it through another member, and return the last revision.

    Every member is tested, because each member has its own database and quota, and may be the only endpoint that an API
    server uses.
    """
    key = f"etcd-dr/recovery-check/{execution.recovery_id}".encode()
    deadline = execution.limits.change_deadline
    revision = 0
    with ExitStack() as stack:
        admins = {endpoint: stack.enter_context(execution.admin(endpoint)) for endpoint in endpoints}
        for endpoint, other in zip(endpoints, (*endpoints[1:], endpoints[0]), strict=True):
            value = execution.context.tokens.token().encode()
            try:
                revision = admins[endpoint].put(key, value, deadline=deadline)
            except EtcdError as error:
                if error.context.get("reason") != "no-space":
                    raise
                raise _quota_exceeded_error(endpoint, execution) from error
            if admins[other].get(key, deadline=deadline) != value:
                raise VerificationFailed(
                    f"a test key written through {endpoint} has a different value when read through {other}",
                    subject=execution.plan.cluster,
                )
        admins[endpoints[0]].delete(key, deadline=deadline)
    return revision


def _quota_exceeded_error(endpoint: str, execution: RecoveryExecution) -> VerificationFailed:
    platform = get_platform(execution.plan.platform).advice
    return VerificationFailed(
        "the member's database still exceeds its quota, so the cluster rejects all writes",
        subject=endpoint,
        next_step=hint(
            f"Increase --quota-backend-bytes on every member. Set it in {platform.settings_location}. etcd recommends "
            "at most "
            "8 GiB.",
            "Restart the members one at a time, then disarm the alarm:",
            ShellCommand(platform.etcdctl_on_any_member("alarm disarm")),
        ),
    )


def accept_cluster_id(step: steps.AcceptClusterId, execution: RecoveryExecution) -> StepFacts:
    cluster_id = parse_etcd_id(step.cluster_id)
    archive = execution.ports.shared_archive
    if cluster_id is None:
        raise RecoveryError(f"{step.cluster_id!r} is not a valid cluster ID", subject=execution.recovery_id)
    if archive is None:
        return dict(_SKIPPED_WITHOUT_STORE)
    marker, change = register_cluster_id(archive, cluster_id, by=execution.recorder.by)
    return {"cluster_ids": ", ".join(marker.etcd_cluster_ids), "change": change}


def keep_both_ids(_: steps.AcceptClusterId, __: RecoveryExecution) -> StepFacts:
    """Leave the old and new cluster IDs registered after an abort, because snapshots may exist under either ID."""
    return {"kept": "the old and new cluster IDs both remain registered in the store (no action is needed)"}


def take_fresh_snapshot(step: steps.TakeSnapshot, execution: RecoveryExecution) -> StepFacts:
    archive = execution.ports.shared_archive
    if archive is None:
        return dict(_SKIPPED_WITHOUT_STORE)
    if execution.ports.skips_snapshots:
        return {"skipped": "no recipient (public key) is known"}
    labels = {"recovery": execution.recovery_id}
    if step.cluster_id:  # The plan is about to replace this cluster.
        labels[SAFETY_LABEL] = "true"
    request = TakeSnapshotRequest(
        cluster_id=parse_etcd_id(step.cluster_id)
        if step.cluster_id
        else platform_steps(execution.plan.platform).cluster_id(execution),
        reason=RECOVERY_REASON,
        taken_by=execution.recorder.by,
        labels=labels,
        accept_new_cluster_id=True,  # The user confirmed the plan, including any change of cluster ID.
        is_data_chosen=not step.cluster_id and execution.plan.method.chooses_data,
        platform=execution.plan.platform,
    )
    if archive.copies and request.cluster_id is not None:
        register_cluster_id(archive, request.cluster_id, by=execution.recorder.by)

    def save(store: Archive) -> tuple[Archive, SnapshotOutcome]:
        take = partial(take_snapshot, request, dependencies=execution.ports.tools.with_archive(store))
        for _ in range(_SNAPSHOT_RETRIES):  # The members can be slow while the control plane is starting.
            with suppress(NoUsableMember):
                return store, take()
            execution.ports.pause(_SNAPSHOT_RETRY_SECONDS)
        return store, take()

    store, outcome = next(write_to_each_store(archive, save, description="the snapshot"))
    level = outcome.snapshot.level
    facts: StepFacts = {
        "snapshot_id": str(outcome.snapshot.id),
        "proven": level.value if level is not None else None,
        "revision": outcome.snapshot.summary.revision,
        "failed_proofs": len(outcome.failed_verifications),
    }
    if archive.copies:
        facts["store"] = store.name
    if not outcome.snapshot.signature.is_acceptable:
        facts["unsigned"] = True
    return facts
