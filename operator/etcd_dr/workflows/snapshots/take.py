"""Takes a snapshot, from choosing a member to committing the manifest.

1. Check that the snapshot can be encrypted and signed.
2. Collect the control-plane files, if any are configured (control_plane_files.py), and read the earlier backups
   (ancestry.py).
3. Query the members, and choose the cluster (source_cluster.py) and the member (domain/snapshots/member_choice.py).
4. Use the cluster ID to check that the store prefix belongs to this cluster (claim.py). Before step 6, ownership is
   also checked against the content of the database.
5. Request a snapshot from each member in turn until one succeeds (attempt.py). Verify the control-plane files against
   the received database, and compare the database with the change log and the live member list. Establish when its
   data was last known to be current (confirmation.py).
6. Write the control-plane files, the verification results and finally the manifest (commit.py).

If the store or the local disk fails, the run stops, because trying another member would not help. The run also stops if
it receives a second damaged database, because that indicates a wider problem. If only one member is available and the
connection to it breaks, steps 3 to 5 are repeated.

The snapshot is not visible in the store before step 6. A snapshot that does not match the live members is still
committed, because it may be the last good copy of a failing cluster's data. The failed verification is recorded and
reported in the outcome.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__, boltdb
from etcd_dr.domain.cluster import MemberList, format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.members.v2_keys import MIGRATION_HINT, NOT_COVERED
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.retention.records import with_retention_facts
from etcd_dr.domain.signatures import sign_elsewhere_hint
from etcd_dr.domain.snapshots.ancestry import Relation
from etcd_dr.domain.snapshots.clones import CLONE_HINT, describe_clone, describe_move
from etcd_dr.domain.snapshots.data_age import describe_older_data
from etcd_dr.domain.snapshots.intent import OperatorSettings
from etcd_dr.domain.snapshots.key_files import find_key_file_problem
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts, KeyFileTrial, Manifest, SourceFacts
from etcd_dr.domain.snapshots.member_choice import MemberChoice, RankedMember, choose_member, no_candidate_error
from etcd_dr.domain.snapshots.recorded_intent import with_intent
from etcd_dr.domain.snapshots.retention_record import StoreRetention
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationResult
from etcd_dr.domain.snapshots.version_changes import with_manifest_versions
from etcd_dr.domain.stored_membership import MisrecordedMember, correct_members
from etcd_dr.domain.usage import UsageTable
from etcd_dr.errors import (
    AccessDenied,
    Busy,
    Cancelled,
    EtcdDrError,
    EtcdError,
    ForeignCluster,
    MemberUnreachable,
    NoUsableMember,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Pause, Phase
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.workflows.control_plane_files import (
    ControlPlaneFileRequest,
    gather_control_plane_files,
    store_control_plane_files,
)
from etcd_dr.workflows.defragmentation_record import await_defragmentation
from etcd_dr.workflows.dependencies import ensure_configured
from etcd_dr.workflows.health.observe_members import LiveCluster, observe_members
from etcd_dr.workflows.snapshots.ancestry import NewDatabase, Predecessors
from etcd_dr.workflows.snapshots.attempt import (
    NO_HOOKS,
    AttemptDependencies,
    ReceivedSnapshot,
    SnapshotAttempt,
    SnapshotHooks,
)
from etcd_dr.workflows.snapshots.claim import PrefixClaim, claim_by_id
from etcd_dr.workflows.snapshots.commit import (
    commit_snapshot,
    database_facts,
    discard_folder,
    stored_usage,
    topology_of,
)
from etcd_dr.workflows.snapshots.confirmation import SourceConfirmation
from etcd_dr.workflows.snapshots.data_time import last_renewal_in
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.snapshots.key_files import try_key_files
from etcd_dr.workflows.snapshots.original import is_original_running
from etcd_dr.workflows.snapshots.reprovision_check import with_reprovision_check
from etcd_dr.workflows.snapshots.source_cluster import ObservedCluster, choose_source_cluster
from etcd_dr.workflows.snapshots.verify import VerifyDependencies

RECOVERY_REASON = "recovery"
_MAX_DAMAGED_ATTEMPTS = 2
_V2_API_REMOVED = (3, 6)


class TakeSnapshotDependencies(AttemptDependencies, VerifyDependencies, Protocol):
    """The dependencies for taking a snapshot.

    They include the verification dependencies, because an older snapshot may have to be verified to confirm the
    cluster's identity.
    """

    @property
    def control_plane_files(self) -> ControlPlaneFileRequest | None: ...

    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def member_probe(self) -> MemberProbe: ...

    @property
    def pause(self) -> Pause: ...


@dataclass(frozen=True, slots=True)
class TakeSnapshotRequest:
    """The parameters for taking a snapshot.

    `reason` is recorded in the manifest. `endpoint` selects the source member, which is chosen automatically by
    default. If the endpoints belong to different clusters, `endpoint` or `cluster_id` selects the cluster, and the
    default is the cluster that the store belongs to.
    `accept_new_cluster_id` also accepts the cluster's data as its wanted history,
    unless `is_data_chosen` is false. `accept_member_count` makes the current size of the cluster its intended size.
    """

    reason: str
    taken_by: str
    endpoint: str | None = None
    cluster_id: int | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    fencing: int | None = None
    accept_new_cluster_id: bool = False
    platform: str = "etcd"
    is_data_chosen: bool = True
    retention: tuple[StoreRetention, ...] = ()
    operator: OperatorSettings | None = None
    accept_member_count: bool = False

    @property
    def confirms_data(self) -> bool:
        return self.accept_new_cluster_id and self.is_data_chosen


@dataclass(frozen=True, slots=True)
class FailedAttempt:
    member: str
    endpoint: str
    code: str
    reason: str
    duration_seconds: float


@dataclass(frozen=True, slots=True)
class SnapshotOutcome:
    """A committed snapshot and details of how it was taken.

    Snapshot phases overlap, so their durations can add up to more than `duration_seconds`.
    """

    snapshot: Snapshot
    choice: MemberChoice
    source: RankedMember
    failed_attempts: tuple[FailedAttempt, ...]
    phases: tuple[Phase, ...]
    warnings: tuple[str, ...]
    duration_seconds: float
    usage: UsageTable | None = None
    """The space usage of the database, including user-chosen names that may be omitted from the manifest."""

    @property
    def failed_verifications(self) -> tuple[Verification, ...]:
        return tuple(
            verification
            for verification in self.snapshot.verifications
            if verification.result is VerificationResult.FAILED
        )


def take_snapshot(
    request: TakeSnapshotRequest, *, dependencies: TakeSnapshotDependencies, hooks: SnapshotHooks = NO_HOOKS
) -> SnapshotOutcome:
    """Take, verify and commit a snapshot. If the run fails, no snapshot appears in the store.

    Raises NoUsableMember if every member fails. If there is only one member, that member's error is raised instead.
    """
    return _SnapshotRun(request, dependencies, hooks, dependencies.context.clock.monotonic()).run()


@dataclass(slots=True)
class _SnapshotRun:
    request: TakeSnapshotRequest
    dependencies: TakeSnapshotDependencies
    hooks: SnapshotHooks
    started: float
    failed_attempts: list[FailedAttempt] = field(default_factory=list)
    phases: list[Phase] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    control_plane_files: GatheredFiles | None = None
    key_files: tuple[KeyFileTrial, ...] = ()
    misrecorded: tuple[MisrecordedMember, ...] = ()
    expects: Expectations | None = None
    has_v2_keys: bool = False
    claim: PrefixClaim | None = None
    predecessors: Predecessors = field(init=False)
    source_cluster: ObservedCluster = field(init=False)
    claim_warnings: tuple[str, ...] = ()
    observed_at: datetime = field(init=False)
    confirmed_at: datetime | None = None
    """When a linearizable read showed the received data to be current, or None if the member may lag."""
    renewed_at: datetime | None = None
    endpoints: Mapping[int, str] = field(default_factory=dict)
    """The configured endpoint of each member that responded."""

    def run(self) -> SnapshotOutcome:
        ensure_configured(self.dependencies.connector, self.dependencies.encoder)  # 1
        self.dependencies.archive.store.signatures.check_can_sign()
        self.control_plane_files = self._gather_control_plane_files()  # 2
        self.predecessors = Predecessors.read(self.dependencies.archive)
        choice, member_list, received = self._receive()  # 3 to 5
        self.warnings += (*self.source_cluster.warnings, *received.source.warnings)
        snapshot = self._commit(received, member_list)  # 6
        return SnapshotOutcome(
            snapshot=snapshot,
            choice=choice,
            source=received.source,
            failed_attempts=tuple(self.failed_attempts),
            phases=tuple(self.phases),
            warnings=tuple(dict.fromkeys(self.warnings)),
            duration_seconds=self._seconds_since(self.started),
            usage=received.status.usage.table if received.status.usage else None,
        )

    def _receive(self) -> tuple[MemberChoice, MemberList | None, ReceivedSnapshot]:
        """Choose a member and receive a snapshot from it.

        Member status is refreshed after waiting for a defragmentation. It is also refreshed if the connection to the
        only available member drops, because that member may have restarted or its address may have been reassigned.
        """
        connection_error: MemberUnreachable | None = None
        has_waited = False
        while True:
            self.observed_at = self.dependencies.context.clock.now()
            with observe_members(
                self.dependencies.connector,
                deadline=self.dependencies.limits.call_deadline,
                extra_endpoint=self.request.endpoint,
            ) as observed:
                live = self._choose_cluster(observed)  # 3
                try:
                    choice = self._choose(live)
                except EtcdError as error:
                    raise connection_error or error from error.__cause__
                self.claim = claim_by_id(
                    choice.candidates[0].status.cluster_id,
                    claimed_by=self.request.taken_by,
                    accept_new_cluster_id=self.request.accept_new_cluster_id,
                    dependencies=self.dependencies,
                )  # 4
                if not has_waited and await_defragmentation(self.dependencies.archive, self.dependencies.pause):
                    has_waited = True
                    continue
                if connection_error is None:
                    self.phases.append(Phase("choosing", self._seconds_since(self.started)))
                try:
                    received = self._try_members(choice, live)  # 5
                except MemberUnreachable as error:
                    if len(choice.candidates) > 1 or len(self.failed_attempts) >= self.dependencies.limits.attempts:
                        raise
                    connection_error = error
                else:
                    self._compare_members(received, live)
                    self._warn_of_downgrade(received)
                    self._warn_if_stale(received, live)
                    self._warn_of_v2_keys(received.source)
                    self.endpoints = {m.id: m.endpoint for m in live.members if m.id and m.is_configured}
                    return choice, live.member_list, received

    def _seconds_since(self, started: float) -> float:
        return self.dependencies.context.clock.monotonic() - started

    def _gather_control_plane_files(self) -> GatheredFiles | None:
        if self.dependencies.control_plane_files is None:
            return None
        started = self.dependencies.context.clock.monotonic()
        gathered = gather_control_plane_files(
            self.dependencies.control_plane_files, encoder=self.dependencies.encoder, context=self.dependencies.context
        )
        for missing in gathered.missing:
            self.warnings.append(f"control-plane file {missing.name} is missing: {missing.reason}")
            self.dependencies.archive.emit(
                "companions.missing", level="warning", file=missing.name, reason=missing.reason
            )
        self.phases.append(Phase("gathering companions", self._seconds_since(started), gathered.total_bytes))
        return gathered

    def _choose_cluster(self, observed: LiveCluster) -> LiveCluster:
        self.source_cluster = choose_source_cluster(
            observed,
            self.dependencies.archive,
            latest=self.predecessors.catalog.newest_verified,
            endpoint=self.request.endpoint,
            cluster_id=self.request.cluster_id,
        )
        for warning in self.source_cluster.warnings:
            self.dependencies.archive.emit("snapshot.warning", level="warning", reason=warning)
        return self.source_cluster.live

    def _choose(self, live: LiveCluster) -> MemberChoice:
        choice = choose_member(
            live.members,
            quorum_revision=live.quorum_revision,
            max_applied_lag=self.dependencies.limits.max_applied_lag,
            requested_endpoint=self.request.endpoint,
        )
        for rejected in choice.rejected:
            self.dependencies.archive.emit(
                "snapshot.member_refused",
                level="warning",
                member=rejected.observed.label,
                endpoint=rejected.observed.endpoint,
                reason=rejected.reason,
            )
        self.dependencies.context.raise_if_cancelled()  # do not report a cancellation as unresponsive members
        if not choice.candidates:
            raise no_candidate_error(choice, platform=self.request.platform)
        return choice

    def _try_members(self, choice: MemberChoice, live: LiveCluster) -> ReceivedSnapshot:
        candidates = choice.candidates[: self.dependencies.limits.attempts]
        damaged_count = 0
        for candidate in candidates:
            started = self.dependencies.context.clock.monotonic()
            number = len(self.failed_attempts) + 1
            try:
                received = self._attempt(candidate, live, number)
            except ForeignCluster:  # all members have the same data
                raise
            except (EtcdError, SnapshotDamaged, Busy) as error:
                if isinstance(error, SnapshotDamaged):
                    damaged_count += 1
                self._record_failure(candidate, error, number, self._seconds_since(started))
                if candidate is candidates[-1] or damaged_count == _MAX_DAMAGED_ATTEMPTS:
                    raise self._final_error(error) from error
            else:
                self.phases += received.phases
                return received
        raise AssertionError("the last attempt must return or raise")

    def _attempt(self, candidate: RankedMember, live: LiveCluster, number: int) -> ReceivedSnapshot:
        observed = candidate.observed
        context = self.dependencies.context
        self.dependencies.archive.emit(
            "snapshot.member_chosen",
            member=observed.label,
            endpoint=observed.endpoint,
            reason=candidate.reason,
            attempt=number,
        )
        for warning in candidate.warnings:
            self.dependencies.archive.emit("snapshot.warning", level="warning", member=observed.label, reason=warning)
        snapshot_id = SnapshotId.create(context.clock.now(), context.tokens.token())
        is_unknown_cluster = self.claim is not None and self.claim.rejection is not None
        confirmation = SourceConfirmation(
            candidate, live, self.observed_at, snapshot_id.taken_at, self.dependencies.limits.call_deadline
        )
        confirmation.before_stream()
        inspect = partial(self._inspect_database, etcd_version=candidate.status.version, confirmation=confirmation)
        is_in_doubt = is_unknown_cluster or self.source_cluster.must_continue is not None
        hooks = replace(self.hooks, inspect=inspect, inspects_before_upload=is_in_doubt)
        return SnapshotAttempt(self.dependencies, hooks, snapshot_id, candidate, live).run()

    def _inspect_database(self, plain: Path, *, etcd_version: str, confirmation: SourceConfirmation) -> None:
        cluster = self.dependencies.archive.cluster
        self.expects = find_expectations(plain, cluster=cluster, login=None, context=self.dependencies.context)
        with boltdb.open_versions(plain, in_place=False) as versions:
            database = NewDatabase(plain, versions, self.expects.content)
            self.source_cluster.confirm(database)
            if self.claim is not None:
                self.claim_warnings = self.claim.confirm(database, self.predecessors)
            self.predecessors.compare(database)
            self.confirmed_at = confirmation.current_at(versions.revision)
        self.renewed_at = None if self.confirmed_at else last_renewal_in(plain, before=confirmation.taken_at)
        if self.hooks.inspect is not None:
            self.hooks.inspect(plain)
        if self.dependencies.key_files is not None:
            files = self.control_plane_files.files if self.control_plane_files is not None else ()
            self.expects = with_manifest_versions(self.expects, files)
            self.key_files = try_key_files(
                plain, files, key_files=self.dependencies.key_files, context=self.dependencies.context, is_quick=True
            )
            self.expects = with_reprovision_check(
                self.expects,
                plain,
                files,
                source=self.request.platform,
                etcd_version=etcd_version,
                trials=self.key_files,
                dependencies=self.dependencies,
            )

    def _compare_members(self, received: ReceivedSnapshot, live: LiveCluster) -> None:
        source = received.source
        stored = received.status.stored_members(own_id=source.status.member_id or None)
        if live.member_list is None:
            self.misrecorded = stored.misrecorded()
            return
        members = list(live.member_list.members)
        if stored.misrecorded(members):  # refresh the list, because a member may have been added during the snapshot
            connection = live.connections[source.observed.endpoint]
            try:
                members += connection.member_list(
                    linearizable=False, deadline=self.dependencies.limits.call_deadline
                ).members
            except EtcdError:
                members += stored.members
        self.misrecorded = stored.misrecorded(members)
        version = EtcdVersion.parse(source.status.version)
        platform = platform_of_source(self.request.platform).advice
        for advice in membership_advice(
            self.misrecorded, owner=source.observed.label, version=version, platform=platform
        ):
            if not advice.is_informational:
                self.warnings.append(hint(f"{advice.summary}.", advice.next_step))

    def _warn_if_stale(self, received: ReceivedSnapshot, live: LiveCluster) -> None:
        """Warn if a snapshot taken through a proxy came from a lagging member.

        With a direct connection, the member is checked for lag before the snapshot is taken.
        """
        revision = received.status.current_revision
        if received.source.observed.is_proxy and revision < (live.quorum_revision or 0):
            self.warnings.append(
                hint(
                    f"the proxy selected a lagging member: the snapshot is at revision {revision}, but the cluster "
                    f"had reached revision {live.quorum_revision}. Take another snapshot:",
                    ShellCommand("etcd-dr snapshot save"),
                )
            )

    def _warn_of_downgrade(self, received: ReceivedSnapshot) -> None:
        """Warn if the snapshot records an unfinished downgrade, because etcd 3.5 cannot start from such a snapshot."""
        if received.status.downgrade_to is not None:
            # Imported here so that an ordinary snapshot does not load the health rules.
            from etcd_dr.domain.health.findings.member_files import describe_downgrade  # noqa: PLC0415

            version = EtcdVersion.parse(received.source.status.version)
            platform = platform_of_source(self.request.platform).advice
            advice = describe_downgrade(received.status.downgrade_to, running=version, commands=platform)
            self.warnings.append(hint(f"{advice.summary}.", advice.next_step))

    def _warn_of_v2_keys(self, source: RankedMember) -> None:
        version = EtcdVersion.parse(source.status.version)
        if version is not None and version.major_minor >= _V2_API_REMOVED:
            return
        deadline = self.dependencies.limits.call_deadline
        if paths := self.dependencies.member_probe.v2_paths(source.observed.endpoint, deadline=deadline).value:
            self.has_v2_keys = True
            self.warnings.append(hint(f"{NOT_COVERED} (under {', '.join(paths)}).", MIGRATION_HINT))

    def _record_failure(self, candidate: RankedMember, error: EtcdDrError, number: int, seconds: float) -> None:
        observed = candidate.observed
        self.failed_attempts.append(
            FailedAttempt(observed.label, observed.endpoint, error.code, error.message, seconds)
        )
        self.warnings.append(f"{observed.label} failed to serve a snapshot: {error.message}")
        self.dependencies.archive.emit(
            "snapshot.attempt_failed",
            level="warning",
            member=observed.label,
            endpoint=observed.endpoint,
            attempt=number,
            error_code=error.code,
            reason=error.message,
        )

    def _final_error(self, error: EtcdDrError) -> EtcdDrError:
        is_denied_by_all = isinstance(error, AccessDenied) and {attempt.code for attempt in self.failed_attempts} == {
            error.code
        }
        is_one_address = len({attempt.endpoint for attempt in self.failed_attempts}) == 1
        if is_one_address or isinstance(error, SnapshotDamaged) or is_denied_by_all:
            return error
        return NoUsableMember(
            f"{len(self.failed_attempts)} members failed to serve a snapshot "
            f"({'; '.join(f'{attempt.member}: {attempt.reason}' for attempt in self.failed_attempts)})",
            subject=self.dependencies.archive.cluster,
            next_step=hint(
                "No snapshot was stored. Check the health of the members:", ShellCommand("etcd-dr status health")
            ),
            context={attempt.member: f"{attempt.reason} ({attempt.code})" for attempt in self.failed_attempts},
        )

    def _commit(self, received: ReceivedSnapshot, member_list: MemberList | None) -> Snapshot:
        dependencies = self.dependencies
        gathered = self.control_plane_files
        started = dependencies.context.clock.monotonic()
        control_plane_files = None
        if gathered is not None:
            try:
                control_plane_files = store_control_plane_files(
                    dependencies.archive, received.snapshot_id, gathered, encoder=dependencies.encoder
                )
            except (StoreError, Cancelled):
                discard_folder(dependencies.archive, received.snapshot_id)
                raise
        guarantees = dependencies.archive.store.guarantees()
        if not guarantees.put_if_absent:
            self.warnings.append(f"the store does not support conditional writes: {guarantees.detail}")
            self.dependencies.archive.emit("store.unconditional_commit", level="warning", reason=guarantees.detail)
        snapshot = commit_snapshot(
            dependencies.archive,
            self._with_current_at(self._with_ancestry(self._manifest(received, member_list, control_plane_files))),
            received.verifications,
            encoder=dependencies.encoder,
            confirm=self.hooks.confirm,
        )
        self.phases.append(Phase("committing", self._seconds_since(started)))
        if (key_problem := find_key_file_problem(self.key_files)) is not None:
            self.warnings.append(hint(f"{key_problem.summary}.", key_problem.next_step))
            self.dependencies.archive.emit(
                "key_files.do_not_open", level="warning", file=key_problem.about, reason=key_problem.summary
            )
        self._warn_of_reprovision_problems(snapshot)
        self._warn_of_ancestry(snapshot)
        if snapshot.summary.may_lag and (note := describe_older_data(snapshot)):
            self.warnings.append(f"the snapshot's member could not be confirmed to be up to date, and {note}")
        manifest = snapshot.manifest
        if not snapshot.signature.is_acceptable:
            self.warnings.append(sign_elsewhere_hint(manifest.cluster, manifest.id))
        if self.hooks.changes is not None:
            self.hooks.changes.on_snapshot_committed(snapshot)
        if manifest.changes is not None and not manifest.changes.agrees:
            self.warnings.append(
                f"the change log does not match this snapshot: {manifest.changes.detail}. The change log will not be "
                f"used for point-in-time recovery after revision {manifest.changes.after}. Recording restarts from "
                "this snapshot"
            )
            self.dependencies.archive.emit(
                "changes.differ", level="error", snapshot_id=manifest.id, reason=manifest.changes.detail
            )
        self._log_commit(snapshot, received.source.observed.label)
        return snapshot

    def _with_ancestry(self, manifest: Manifest) -> Manifest:
        ancestry = self.predecessors.decide(
            manifest,
            by_recovery=self.request.reason == RECOVERY_REASON,
            still_runs=partial(is_original_running, new=manifest, connector=self.dependencies.connector),
        )
        is_unintended = ancestry.fork is not None and ancestry.fork.cause.is_unintended and not manifest.is_confirmed
        has_diverged = is_unintended and ancestry.relation is Relation.FORKS
        manifest = manifest.replace(ancestry=ancestry, diverges_from=ancestry.parent if has_diverged else None)
        request = self.request
        catalog = self.predecessors.catalog
        manifest = with_intent(manifest, catalog, operator=request.operator, accepts_size=request.accept_member_count)
        return with_retention_facts(manifest, catalog, request.retention)

    def _with_current_at(self, manifest: Manifest) -> Manifest:
        if self.confirmed_at is None:
            times = (self.renewed_at, self.predecessors.inherited_time(manifest))
            return manifest.replace(current_at=max(filter(None, times), default=None))
        confirmed_at = self.confirmed_at.replace(microsecond=0)
        return manifest.replace(current_at=confirmed_at) if confirmed_at < manifest.taken_at else manifest

    def _warn_of_ancestry(self, snapshot: Snapshot) -> None:
        if snapshot.summary.is_clone:
            self.warnings.append(hint(f"{describe_clone(snapshot)}.", CLONE_HINT))
            return
        ancestry = snapshot.summary.ancestry
        is_first = ancestry is not None and ancestry.history == snapshot.summary.id
        if is_first and snapshot.summary.may_be_clone and not snapshot.summary.is_confirmed:
            self.warnings.append(describe_move(snapshot))
        self.warnings += self.claim_warnings
        if (parent := snapshot.summary.diverges_from) is not None:
            problem = f"this snapshot lacks data that is in snapshot {parent} or its change log. Check the cluster:"
            self.warnings.append(hint(problem, ShellCommand("etcd-dr status")))

    def _warn_of_reprovision_problems(self, snapshot: Snapshot) -> None:
        """Warn if the control-plane files are insufficient. If there are none, the readiness check reports it."""
        if self.control_plane_files is None or self.expects is None:
            return
        for problem in self.expects.reprovision or ():
            if not problem.is_unknown:
                self.warnings.append(
                    hint(f"{problem.summary}. To see the fix, run:", ShellCommand("etcd-dr status readiness"))
                )
                self.dependencies.archive.emit(
                    "rebuild.incomplete",
                    level="warning",
                    snapshot_id=str(snapshot.id),
                    error_code=problem.code,
                    reason=problem.summary,
                )

    def _manifest(
        self,
        received: ReceivedSnapshot,
        member_list: MemberList | None,
        control_plane_files: ControlPlaneFilesFacts | None,
    ) -> Manifest:
        request = self.request
        status = received.source.status
        observed = received.source.observed
        source = SourceFacts(
            kind="etcd",
            cluster_id=format_etcd_id(status.cluster_id),
            member_id=format_etcd_id(status.member_id) if status.member_id else None,
            member_name=observed.member.name if observed.member else None,
            endpoint=observed.endpoint,
            etcd_version=status.version or None,
            platform=request.platform,
        )
        members = member_list.members if member_list and member_list.members else received.status.members
        topology = topology_of(correct_members(members, self.misrecorded))
        rules = platform_of_source(request.platform).backups
        return Manifest(
            id=str(received.snapshot_id),
            cluster=self.dependencies.archive.cluster,
            taken_at=received.snapshot_id.taken_at,
            finished_at=self.dependencies.context.clock.now(),
            taken_by=request.taken_by,
            tool_version=__version__,
            reason=request.reason,
            duration_seconds=round(self._seconds_since(self.started), 3),
            source=rules.describe_source(source),
            topology=rules.describe_topology(topology, self.endpoints),
            database=database_facts(
                received.status, size_bytes=received.checked.file_bytes, misrecorded=self.misrecorded
            ),
            plain_digest=received.checked.plain_digest,
            trailer_digest=received.checked.trailer_digest,
            stored_digest=received.stored.digest,
            stored_size_bytes=received.stored.size_bytes,
            stages=self.dependencies.encoder.stages,
            commit="conditional" if self.dependencies.archive.store.guarantees().put_if_absent else "unconditional",
            fencing=request.fencing,
            is_confirmed=request.confirms_data,
            may_lag=self.confirmed_at is None,
            has_v2_keys=self.has_v2_keys,
            labels=dict(request.labels),
            control_plane_files=control_plane_files,
            key_files=self.key_files,
            expects=self._expectations(),
            changes=received.changes,
            usage=stored_usage(
                received.status,
                stages=self.dependencies.encoder.stages,
                names_in_clear=self.dependencies.limits.names_in_clear,
            ),
        )

    def _expectations(self) -> Expectations | None:
        if self.control_plane_files is None:
            return self.expects
        # Imported here so that a snapshot without control-plane files does not load the node models.
        from etcd_dr.workflows.nodes.compare import describe_control_plane_files  # noqa: PLC0415

        nodes = describe_control_plane_files(self.control_plane_files.files, self.dependencies.context)
        return (self.expects or Expectations()).replace(nodes=nodes)

    def _log_commit(self, snapshot: Snapshot, member: str) -> None:
        manifest = snapshot.manifest
        level = snapshot.level
        self.dependencies.archive.emit(
            "snapshot.committed",
            level="error" if snapshot.is_damaged else "info",
            snapshot_id=manifest.id,
            member=member,
            revision=manifest.database.revision,
            bytes=manifest.database.size_bytes,
            stored_bytes=manifest.stored_size_bytes,
            proven=level.value if level else None,
            failed_proofs=", ".join(
                verification.level
                for verification in snapshot.verifications
                if verification.result is VerificationResult.FAILED
            )
            or None,
            attempt=len(self.failed_attempts) + 1,
            duration_seconds=round(self._seconds_since(self.started), 3),
        )
