"""Classify the state of a single member.

The first matching rule applies:

1. If the member responds and belongs to this cluster, it is healthy, lacks quorum or is a learner, unless its data is
   known to be incorrect.
2. If it responds but belongs to another cluster, it is foreign.
3. If it does not respond but its node was inspected, it is wiped, foreign, damaged or down.
4. Otherwise, its state is unknown, unless the user has specified it.

A user-specified state that contradicts the observed state is reported and ignored. Incomplete or diverged data can be
detected only by comparing the data directory with the rest of the cluster (`ClusterEvidence`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from etcd_dr.domain.cluster import INITIAL_REVISION, MemberStatus, format_etcd_id, parse_etcd_id
from etcd_dr.domain.health.address_advice import describe_lost_addresses
from etcd_dr.domain.health.faults import (
    FaultEvidence,
    PeerUrlCheck,
    check_peer_urls,
    fault_evidence,
    has_only_wal,
    is_disk_full,
)
from etcd_dr.domain.health.log_causes import (
    Cause,
    LogFinding,
    analyze_log,
    find_cause,
    find_damage,
    find_informational,
    find_removal,
    last_startup_error,
)
from etcd_dr.domain.health.log_times import lines_since
from etcd_dr.domain.members.cluster_view import ClusterView, is_leaderless, listed_alarms, rejects_client
from etcd_dr.domain.members.observation import EndpointObservation, to_remote_time
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.lost_addresses import find_lost_addresses
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import (
    AssessmentInput,
    DataComparison,
    MemberAssessment,
    MemberVerdict,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.divergence import Divergence
from etcd_dr.domain.recovery.inspection.platform import AssessmentRules
from etcd_dr.domain.recovery.inspection.regressions import snapshots_for_cluster
from etcd_dr.domain.snapshots.revision_bump import WrittenRevisions, written_range, written_ranges
from etcd_dr.domain.text import format_count
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import AccessDenied, TlsRefused
from etcd_dr.hints import ShellCommand, hint

# The progress at which a learner can be promoted (readyPercentThreshold in server/etcdserver/server.go).
_LEARNER_READY_RATIO = 0.9
_RECENT_LOG_PERIOD = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class ClusterEvidence:
    """Cluster-wide information used to evaluate each member.

    `known_ids` contains the current and previous cluster IDs. `alarms` is keyed by member ID. `recorded_revision` is
    the cluster's highest revision in any data directory or snapshot.
    """

    inputs: AssessmentInput
    view: ClusterView
    cluster_id: int | None
    known_ids: tuple[int, ...]
    has_quorum: bool
    alarms: Mapping[int, tuple[str, ...]]
    divergence: Divergence
    recorded_revision: int = 0

    @property
    def rules(self) -> AssessmentRules:
        return self.inputs.platform.inspection

    def is_wiped(self, row: MemberAssessment, data: DataState) -> bool:
        """Return whether the data directory is empty or has only the files that etcd creates on an empty disk.

        Those files appear when a wiped member starts with its usual flags, initializes the cluster again and waits for
        its peers. A member is not considered wiped in the following cases:

        - The files belong to another cluster.
        - A process still has open handles to deleted files, which may contain data.
        - The database has no member list yet, so the data may be in the WAL.
        - The member is a learner, which normally starts without keys.
        """
        if data.is_empty or data.has_deleted_open_files or data.cluster_id not in (None, self.cluster_id):
            return data.is_empty
        if data.is_unused or data.peek is None or not row.is_voter:
            return data.is_unused
        return data.peek.revision <= INITIAL_REVISION < self.recorded_revision and any(data.peek.peer_urls.values())

    def detect_data_ahead_of_quorum(self, state: NodeReport, data: DataState) -> str:
        """Return a message if the member has newer data than the cluster, or an empty string otherwise.

        This happens only if the cluster has lost data. For example, the first kubeadm node bootstraps an empty cluster
        after it is wiped, because its `--initial-cluster` flag lists no other members.

        A running member is checked only if its node was inspected before the cluster was queried. Otherwise, writes in
        between could cause a false positive.
        """
        live = [status for _, status in self.view.statuses if status.revision]
        is_stopped = state.is_running is False
        if not self.has_quorum or data.peek is None or not live or not (is_stopped or self.inputs.is_observed_last):
            return ""
        revision = max(s.revision for s in live)
        term = max(s.raft_term for s in live)
        # Each Raft entry that the live members have not yet applied can add one revision.
        max_plausible_revision = max(
            s.revision + (0 if is_stopped else max(0, s.raft_index - s.raft_applied_index)) for s in live
        )
        if data.peek.revision <= max_plausible_revision and (data.peek.term or 0) <= term:
            return ""
        return (
            f"{state.name}: {data.directory} is at revision {data.peek.revision} and may contain data that the "
            "running cluster has lost. "
            f"The running cluster (revision {revision}) was restored, or was bootstrapped again with empty data"
        )

    def detect_later_bootstrap(self, data: DataState) -> str:
        """Return evidence that the running cluster was bootstrapped after `data` was created, or an empty string."""
        return self.rules.detect_later_bootstrap(self.inputs, data) if self.has_quorum else ""

    def check_peer_urls(self, row: MemberAssessment, state: NodeReport) -> PeerUrlCheck:
        """A snapshot's member list is ignored, because the peer URLs may have been updated since."""
        listed = row.member.peer_urls if self.view.members is not None and row.member else None
        return check_peer_urls(state, listed=listed)

    def is_suspected_corrupt(self, member_id: int | None) -> bool:
        if member_id is None or member_id in self.divergence.matching:
            return False
        return "CORRUPT" in self.alarms.get(member_id, ())

    def predates_recovery(self, cluster_id: int, revision: int | None) -> bool:
        """Return whether data with a different cluster ID predates the recovery that created the current cluster.

        Revisions are also compared, because members that start on empty disks revert to the original cluster ID. Data
        with a different ID can therefore be newer than the running cluster's data.
        """
        stored_ids = self.inputs.marker_cluster_ids
        current = max(self._current_revision_ranges(), key=lambda log: log.up_to, default=None)
        if cluster_id not in stored_ids or revision is None or current is None or current.up_to < revision:
            return False
        was_bumped_above = current.after >= revision
        return was_bumped_above or self.cluster_id in stored_ids[stored_ids.index(cluster_id) + 1 :]

    def _current_revision_ranges(self) -> list[WrittenRevisions]:
        ranges = [written_range(status.revision, entries=status.raft_applied_index) for _, status in self.view.statuses]
        directories = [inspection.data for inspection in self.inputs.inspections if inspection.data is not None]
        peeks = [data.peek for data in directories if data.cluster_id == self.cluster_id and data.peek is not None]
        ranges += [written_range(peek.revision, entries=peek.consistent_index) for peek in peeks]
        return ranges or list(written_ranges(snapshots_for_cluster(self.inputs.snapshots, [self.cluster_id or 0])))

    def describe_id_mismatch(self, cluster_id: int, revision: int | None, subject: str) -> str:
        note = ""
        if self.predates_recovery(cluster_id, revision):
            note = " (this cluster's ID before an earlier recovery)"
        elif cluster_id in self.known_ids:
            note = " (another ID that this cluster has used, so this could be the newest data)"
        return (
            f"{subject} etcd cluster {format_etcd_id(cluster_id)}{note}, but the expected cluster ID is "
            f"{format_etcd_id(self.cluster_id or 0)}"
        )


def evaluate_member(row: MemberAssessment, cluster: ClusterEvidence) -> MemberAssessment:
    evaluator = _MemberEvaluator(row, cluster)
    if row.observation is not None and row.observation.latest_status is not None:
        evaluator.evaluate_live(row.observation, row.observation.latest_status)
    elif row.foreign_observation is not None and row.foreign_observation.latest_status is not None:
        evaluator.evaluate_foreign(row.foreign_observation.endpoint, row.foreign_observation.latest_status)
    elif row.report is not None:
        evaluator.evaluate_inspected(row.report)
    else:
        evaluator.evaluate_uninspected()
    return evaluator.build_assessment()


class _MemberEvaluator:
    def __init__(self, row: MemberAssessment, cluster: ClusterEvidence) -> None:
        self._row = row
        self._cluster = cluster
        self._verdict = MemberVerdict.UNKNOWN
        self._evidence: list[str] = []
        self._cause = Cause.NONE
        self._can_be_source = False
        self._result = replace(row, is_live=row.observation is not None)
        declarations = cluster.inputs.declarations
        self._declaration = declarations.get(row.name) or declarations.get(row.node)
        self._rejects_client = any(
            e.status.failure is not None and e.status.failure.is_refusal for e in row.failed_endpoints
        )

    def build_assessment(self) -> MemberAssessment:
        row = self._row
        state = self._row.report
        status = self._row.observation.latest_status if self._row.observation else None
        if state is not None and state.etcd is not None and state.etcd.forces_new_cluster:
            # This cause overrides any other, because the member's next start would remove all other members.
            self._record_fault(fault_evidence(Cause.FORCES_NEW_CLUSTER, place=state.etcd.forces_new_cluster))
        member_id = status.member_id if status and not row.member else row.id
        return replace(
            self._result,
            id=member_id,
            verdict=self._verdict,
            evidence=tuple(self._evidence),
            declaration=self._declaration,
            cause=self._cause,
            can_be_source=self._can_be_source,
            is_cut_off=self._is_cut_off(),
            is_leader=bool(status and status.is_leader),
            rejects_client=row.observation is None and any(map(rejects_client, row.failed_endpoints)),
            version=(status.version if status else None) or (state.etcd_version if state else None),
            alarms=self._cluster.alarms.get(member_id, ()) if member_id is not None else (),
        )

    def _is_cut_off(self) -> bool:
        has_moved = self._cause is Cause.ADDRESS_CHANGED and self._cluster.rules.updates_peer_urls
        is_outside_quorum = self._verdict in (MemberVerdict.ANSWERS, MemberVerdict.DOWN)
        return has_moved and is_outside_quorum and self._result.is_running

    def evaluate_live(self, observation: EndpointObservation, status: MemberStatus) -> None:
        self._read_status(status)
        revision = f"revision {status.revision}, " if status.revision else ""
        self._evidence.append(
            f"the member is responding at {observation.endpoint} ({revision}term {status.raft_term}, applied index "
            f"{status.raft_applied_index})"
        )
        self._record_contradiction(UserDeclaration.LOST, "it is responding")
        if status.is_learner:
            self._verdict = MemberVerdict.LEARNER
            self._evidence.append("the member is a learner and does not vote")
            highest_index = max((s.raft_index for _, s in self._cluster.view.statuses if not s.is_learner), default=0)
            if highest_index and status.raft_applied_index < _LEARNER_READY_RATIO * highest_index:
                self._record_fault(
                    fault_evidence(Cause.LEARNER_BEHIND, share=status.raft_applied_index / highest_index)
                )
        else:
            self._verdict = MemberVerdict.HEALTHY if self._is_in_quorum(observation, status) else MemberVerdict.ANSWERS
            self._evidence.append(
                f"the member's leader is {self._cluster.view.label(status.leader_id)}"
                if status.leader_id
                else "the member has no leader"
            )
        self._can_be_source = True
        self._check_data_and_alarms(status)
        self._record_fault(_find_deleted_files(self._row.report))
        will_be_updated = self._verdict is MemberVerdict.HEALTHY and self._cluster.rules.updates_peer_urls
        if not self._cause and not will_be_updated:
            self._record_fault(self._find_address_change())
        self._check_certificates(observation)

    def _is_in_quorum(self, observation: EndpointObservation, status: MemberStatus) -> bool:
        read = observation.quorum_read
        has_failed = read.failure is not None and read.failure_code not in (AccessDenied.code, "etcd")
        return self._cluster.has_quorum and bool(status.leader_id) and not has_failed

    def _check_data_and_alarms(self, status: MemberStatus) -> None:
        kinds = self._cluster.alarms.get(status.member_id, ())
        divergence = self._cluster.divergence
        differs = status.member_id in divergence.outliers or divergence.conflict
        data = self._row.data
        if differs and data is not None and (rebootstrap_evidence := self._cluster.detect_later_bootstrap(data)):
            # After the new cluster's Raft log catches up, this member applies its entries on top of the old data.
            self._result = replace(self._result, predates_rebootstrap=True)
            self._mark_foreign(f"the member's data differs from the rest of the cluster. {rebootstrap_evidence}")
        elif status.member_id in divergence.outliers:
            self._mark_damaged(divergence.outliers[status.member_id])
        elif "CORRUPT" in kinds and status.member_id in divergence.matching:
            self._record_fault(fault_evidence(Cause.FALSE_CORRUPT))
        elif "CORRUPT" in kinds:
            self._mark_damaged(
                "the member has a CORRUPT alarm. Its data is treated as corrupt, because it could not be verified "
                "against the hashes of the other members"
            )
        if "NOSPACE" in kinds:
            self._record_fault(fault_evidence(Cause.NO_SPACE))

    def _read_status(self, status: MemberStatus) -> None:
        self._result = replace(
            self._result,
            data_cluster_id=status.cluster_id,
            revision=status.revision or None,  # Revisions start at 1. Talos does not report the revision.
            raft_term=status.raft_term,
            applied_index=status.raft_applied_index,
            database_bytes=status.db_size_bytes,
        )

    def evaluate_foreign(self, endpoint: str, status: MemberStatus) -> None:
        self._record_contradiction(
            UserDeclaration.INTACT, f"it responds as a member of etcd cluster {format_etcd_id(status.cluster_id)}"
        )
        self._read_status(status)
        clusters = [cluster for cluster in self._cluster.view.clusters if cluster.cluster_id == status.cluster_id]
        number = next(number for number, cluster in enumerate(clusters) if endpoint in cluster.endpoints)
        self._result = replace(self._result, is_live=True, separate_cluster=number)
        if status.cluster_id != self._cluster.cluster_id:
            self._mark_id_mismatch(status.cluster_id, "the member belongs to")
            return
        self._result = replace(self._result, is_rebootstrapped=clusters[number].has_split_from(clusters[0]))
        revision = f" at revision {status.revision}" if status.revision else ""
        self._mark_foreign(
            f"the member is running as a separate cluster{revision}. This member or the others were restored "
            "separately, bootstrapped again with empty data, or started with --force-new-cluster"
        )

    def _mark_id_mismatch(self, cluster_id: int, subject: str) -> None:
        revision = self._result.revision
        self._result = replace(self._result, predates_recovery=self._cluster.predates_recovery(cluster_id, revision))
        self._mark_foreign(self._cluster.describe_id_mismatch(cluster_id, revision, subject))

    def evaluate_inspected(self, state: NodeReport) -> None:
        self._record_failed_requests()
        data = state.data
        findings = self._read_log(state)
        member = self._row.member
        if data is None:
            reason = f": {state.problem}" if state.problem else ""
            self._evidence.append(f"node {state.name} is reachable, but its data directory cannot be inspected{reason}")
            self._apply_declaration()
        elif data.is_lost_on_exit:
            # The files were deleted, so the unresponsive process may have the last copy of the data open.
            self._read_database_state(data)
            self._mark_damaged(f"{state.name}: etcd is running but not responding")
            self._evaluate_database(data, is_corrupt=False)
            self._record_fault(_find_deleted_files(state))
            self._record_contradiction(UserDeclaration.INTACT, f"its files were deleted from {data.directory}")
        elif not self._cluster.is_wiped(self._row, data):
            self._evaluate_data(state, data, findings)
        elif state.is_blank:
            self._mark_unconfigured(state, "blank")
        elif self._row.is_voter and member and not member.name:
            self._verdict = MemberVerdict.NEVER_STARTED
            self._evidence.append(
                f"the member was added to the cluster but never started. Node {state.name} has no data yet, but the "
                "member already counts toward quorum"
            )
        elif machine_state := self._cluster.rules.unconfigured_state(state):
            self._mark_unconfigured(state, machine_state)
        else:
            self._mark_wiped(state, data)
        if self._verdict is MemberVerdict.DOWN:
            self._record_failure_cause(state, findings)

    def _read_log(self, state: NodeReport) -> tuple[LogFinding, ...]:
        read_at = to_remote_time(state.clock, self._cluster.inputs.at)
        findings = analyze_log(state.log_tail, read_at=read_at, is_running=state.is_running is True)
        alarms = listed_alarms(self._cluster.view)
        is_nospace_cleared = alarms is not None and all(alarm.kind != "NOSPACE" for alarm in alarms)
        return tuple(finding for finding in findings if not (is_nospace_cleared and finding.cause is Cause.NO_SPACE))

    def _mark_unconfigured(self, state: NodeReport, machine_state: str) -> None:
        self._verdict = MemberVerdict.WIPED
        self._evidence.append(f"{state.name}: the machine is {machine_state}")
        self._record_contradiction(UserDeclaration.INTACT, f"its machine is {machine_state}")

    def _mark_wiped(self, state: NodeReport, data: DataState) -> None:
        self._verdict = MemberVerdict.WIPED
        revision = self._cluster.recorded_revision
        description = f"{data.directory} {'is empty' if data.exists else 'does not exist'}"
        if not data.is_empty:
            before = f" (the cluster was at revision {revision})" if revision else ""
            description = f"{data.directory} contains only a new, empty database{before}"
        explanation = self._cluster.rules.explain_missing_data(state, data)
        if moved := data.moved_manually:
            explanation = f"Member data was found in {', '.join(moved)}."
        self._evidence.append(hint(f"{state.name}: {description}", explanation))
        self._record_contradiction(UserDeclaration.INTACT, description)

    def _evaluate_data(self, state: NodeReport, data: DataState, findings: Sequence[LogFinding]) -> None:
        self._read_database_state(data)
        self._result = replace(self._result, data_cluster_id=data.cluster_id)
        cluster = self._cluster
        location = f"{state.name}: {data.directory}"
        damage = find_damage(findings)
        is_unreplayed = self._row.replay is None or self._row.replay.can_be_retried
        if None not in (data.cluster_id, cluster.cluster_id) and data.cluster_id != cluster.cluster_id:
            self._mark_id_mismatch(data.cluster_id or 0, f"{location} belongs to")
        elif ahead_evidence := cluster.detect_data_ahead_of_quorum(state, data):
            self._mark_foreign(ahead_evidence)
        elif rebootstrap_evidence := cluster.detect_later_bootstrap(data):
            self._result = replace(self._result, predates_rebootstrap=True)
            self._mark_foreign(f"{location} predates the data of the running cluster. {rebootstrap_evidence}")
        elif membership_problem := self._find_membership_problem(data, findings):
            self._mark_damaged(membership_problem)
        elif damage is None and not cluster.has_quorum and has_only_wal(data) and is_unreplayed:
            self._verdict = MemberVerdict.DOWN
            self._evidence.append(
                f"{location} has a WAL but no database. At startup, etcd tries to recreate the database from the WAL"
            )
        elif data.damage or not data.has_wal:
            self._mark_damaged(f"{location}: {data.damage or 'the WAL is missing'}")
        elif damage is not None:
            self._mark_damaged(_format_log_finding(damage))
        elif wal_problem := _find_wal_problem(self._row):
            self._mark_damaged(f"{location}: {wal_problem}")
        else:
            self._mark_down(state, data)
        if self._verdict is MemberVerdict.DAMAGED:
            self._evaluate_database(data, is_corrupt=damage is not None and damage.is_database_damage)
        if not self._verdict.is_permanently_lost:
            self._record_contradiction(UserDeclaration.LOST, f"its data exists in {data.directory}")

    def _find_membership_problem(self, data: DataState, findings: Sequence[LogFinding]) -> str:
        """Return a reason if the data belongs to a removed or different member, or an empty string.

        Member lists in snapshot manifests are ignored, because they may be out of date.
        """
        removal = find_removal(findings)
        live = self._cluster.view.members
        if removal is not None:
            return f"the member was removed from the cluster: {removal.line}"
        if live is None or data.member_id in (None, self._row.id):
            return ""
        ownership = f"the data directory belongs to member {format_etcd_id(data.member_id or 0)}"
        listed = live.by_id(data.member_id or 0)
        if listed is None:
            return f"{ownership}, which was removed from the cluster"
        return f"{ownership} ({listed.label}). The directory is a copy of that member's data"

    def _evaluate_database(self, data: DataState, *, is_corrupt: bool) -> None:
        replay = self._row.replay
        if replay is not None and replay.status is None:
            self._evidence.insert(-1, f"the member's data is incomplete, because {replay.obstacle}")
            return
        is_readable = replay is not None or not is_corrupt
        if data.peek is not None and is_readable and not self._cluster.is_suspected_corrupt(self._row.id):
            self._can_be_source = True
            revision = data.peek.revision
            state = f"the member's database is readable up to revision {revision} and"
            if replay is not None and not replay.is_database_alone:
                state = f"the member's data is recoverable up to revision {revision} ({replay.origin}), and"
            self._evidence.insert(-1, f"{state} can be used to rebuild the cluster")

    def _mark_down(self, state: NodeReport, data: DataState) -> None:
        self._verdict = MemberVerdict.DOWN
        self._can_be_source = data.peek is not None
        running = "is running" if self._rejects_client else "is running but not responding"
        if any(is_leaderless(endpoint) for endpoint in self._row.failed_endpoints):
            running = "is running and waiting for quorum"
        process_states = {True: running, False: "is not running", None: "may or may not be running"}
        process = f"etcd {process_states[state.is_running]}"
        up_to = f" up to revision {data.peek.revision}" if data.peek else ""
        self._evidence.append(f"{state.name}: {process}. The member's data{up_to} is in {data.directory}")
        if self._cluster.is_suspected_corrupt(self._row.id):
            self._mark_damaged("the member has a CORRUPT alarm")

    def _read_database_state(self, data: DataState) -> None:
        database_bytes = data.deleted_database_bytes if data.is_lost_on_exit else data.database_bytes
        self._result = replace(self._result, database_bytes=database_bytes)
        if data.peek is not None:
            self._result = replace(
                self._result,
                revision=data.peek.revision,
                raft_term=data.peek.term,
                applied_index=data.peek.consistent_index,
            )

    def _record_failure_cause(self, state: NodeReport, findings: Sequence[LogFinding]) -> None:
        self._evidence += map(_format_log_finding, find_informational(findings)[:1])
        self._record_fault(self._find_failure_cause(state, findings))
        for endpoint in self._row.failed_endpoints:
            self._check_certificates(endpoint)
        if not self._cause and self._cluster.has_quorum and state.is_running is True:
            self._record_fault(_find_peer_rejection(self._row, self._cluster.inputs))

    def _find_failure_cause(self, state: NodeReport, findings: Sequence[LogFinding]) -> FaultEvidence | None:
        """Return the reason why a member with intact data is down, or None if it is unknown.

        A missing address is certain to prevent the next startup. Otherwise, a cause found in the etcd log takes
        precedence over a cause inferred from the state of the node. A failed startup is reported even if the error is
        not recognized, because the next startup would fail in the same way.
        """
        if lost := find_lost_addresses(state):
            return FaultEvidence(f"{state.name}: {describe_lost_addresses(lost)}", Cause.ADDRESS_LOST)
        if (finding := find_cause(findings)) is not None:
            return FaultEvidence(_format_log_finding(finding), finding.cause)
        if line := last_startup_error(state.log_tail):
            return FaultEvidence(f"etcd exited during its last startup: {line}", Cause.MANIFEST_WRONG)
        disk = state.disk
        if disk is not None and is_disk_full(free_bytes=disk.free_bytes, free_inodes=disk.free_inodes):
            free = "no inodes" if disk.free_inodes == 0 else format_count(disk.free_bytes or 0, "byte")
            return fault_evidence(Cause.DISK_FULL, node=state.name, free=free)
        return (
            fault_evidence(Cause.MANIFEST_WRONG, node=state.name) if state.etcd is None else self._find_address_change()
        )

    def evaluate_uninspected(self) -> None:
        self._record_failed_requests()
        inspection = self._row.inspection
        member = self._row.member
        if inspection is None:
            self._evidence.append("the member does not match any configured node")
        elif inspection.node_state.failure is not None:
            self._evidence.append(
                f"cannot inspect node {inspection.node} ({inspection.location}): "
                f"{inspection.node_state.failure.message}"
            )
        else:
            self._evidence.append(f"node {inspection.node} ({inspection.location}) was not inspected")
        if (
            inspection is None
            and member
            and self._cluster.view.members
            and self._cluster.rules.has_never_started(member)
        ):
            self._verdict = MemberVerdict.NEVER_STARTED
            self._evidence.append(
                "the member was added to the cluster but never started. It already counts toward quorum. The other "
                f"members expect it at {', '.join(member.peer_urls)}"
            )
            self._record_contradiction(UserDeclaration.INTACT, "it never had any data")
        if self._verdict is MemberVerdict.UNKNOWN or self._declaration is UserDeclaration.LOST:
            self._apply_declaration()
        for endpoint in self._row.failed_endpoints:
            self._check_certificates(endpoint)

    def _apply_declaration(self) -> None:
        if self._declaration is UserDeclaration.LOST:
            self._verdict = MemberVerdict.SAID_LOST
            is_replaced = any(i.is_new and i.node == self._row.name for i in self._cluster.inputs.inspections)
            flag = "--new-node" if is_replaced else "--assume-lost"
            self._evidence.append(f"the member was declared permanently lost ({flag})")
        elif self._declaration is UserDeclaration.INTACT:
            self._verdict = MemberVerdict.SAID_INTACT
            self._evidence.append("the member's data was declared intact (--assume-intact)")

    def _record_failed_requests(self) -> None:
        problem = "cannot query the member" if self._rejects_client else "the member is not responding"
        failures = [(e.endpoint, e.status.failure) for e in self._row.failed_endpoints if e.status.failure is not None]
        self._evidence += [f"{problem} at {endpoint}: {failure.message}" for endpoint, failure in failures]

    def _mark_damaged(self, reason: str, *, verdict: MemberVerdict = MemberVerdict.DAMAGED) -> None:
        self._verdict = verdict
        self._can_be_source = False
        self._evidence.append(reason)

    def _mark_foreign(self, reason: str) -> None:
        self._mark_damaged(reason, verdict=MemberVerdict.FOREIGN)

    def _record_contradiction(self, declaration: UserDeclaration, fact: str) -> None:
        if self._declaration is declaration:
            contradiction = f"the member was declared {declaration.value}, but {fact}"
            self._result = replace(self._result, contradiction=contradiction)

    def _record_fault(self, fault: FaultEvidence | None) -> None:
        if fault is not None:
            self._cause = fault.cause or self._cause
            self._evidence.append(fault.evidence)

    def _check_certificates(self, endpoint: EndpointObservation) -> None:
        fault = self._find_expired_certificate(endpoint) or _find_tls_failure(self._row.report, endpoint)
        if fault is None:
            return
        if not self._cause or self._cause is Cause.MANIFEST_WRONG:
            self._cause = fault.cause
        if fault.evidence not in self._evidence:
            self._evidence.append(fault.evidence)

    def _find_expired_certificate(self, endpoint: EndpointObservation) -> FaultEvidence | None:
        inputs = self._cluster.inputs
        failure = endpoint.status.failure
        peers = [p for p in inputs.observation.peer_certificates if p.member_id == self._row.id]
        certificates = [endpoint.http.certificate.value, *(p.certificate.value for p in peers)]
        expired = next((c for c in certificates if c is not None and c.not_after <= inputs.at), None)
        if expired is not None:
            expired_at = format_rfc3339_exact(expired.not_after)
            return fault_evidence(Cause.CERTIFICATE_EXPIRED, source=expired.source, ended_at=expired_at)
        if failure is not None and failure.code == TlsRefused.code and failure.is_certificate_expired:
            return FaultEvidence(failure.message, Cause.CERTIFICATE_EXPIRED)
        return None

    def _find_address_change(self) -> FaultEvidence | None:
        row = self._row
        state = self._row.report
        if state is None or state.etcd is None:
            return None
        stale_urls = self._cluster.check_peer_urls(row, state).stale_urls
        if not stale_urls:
            return None
        current_urls = ",".join(state.etcd.peer_urls)
        remedy = (
            "replace the member. Do not use `etcdctl member update` on a learner. On etcd 3.4 and 3.5, the learner "
            "could then never be promoted"
        )
        if row.is_voter and self._cluster.rules.updates_peer_urls:
            remedy = "wait until the member is healthy and the node has updated the peer URL, or replace the member"
        elif row.is_voter:
            member = format_etcd_id(row.id) if row.id is not None else "ID"
            remedy = hint(
                "update the member list:", ShellCommand(f"etcdctl member update {member} --peer-urls={current_urls}")
            )
        return fault_evidence(
            Cause.ADDRESS_CHANGED, node=state.name, known=",".join(stale_urls), own=current_urls, remedy=remedy
        )


def _format_log_finding(finding: LogFinding) -> str:
    return f"the etcd log reports that {finding.meaning}: {finding.line}"


def _find_wal_problem(member: MemberAssessment) -> str:
    """Return a reason if the WAL lacks entries that the database has applied, or an empty string.

    If such a member starts at all, it votes as if it never had these entries, and skips new entries at their indexes.
    """
    wal = member.wal
    peek = member.stored_database
    if wal is None or peek is None or wal.last_index >= (peek.consistent_index or 0):
        return ""
    cause = f" ({wal.problem})" if wal.problem else ""
    return f"the WAL ends at index {wal.last_index}{cause}, but the database has applied index {peek.consistent_index}"


def apply_recorded_fault(member: MemberAssessment, cluster: ClusterEvidence) -> MemberAssessment:
    """Mark a member as damaged if an earlier recovery found a fault in the data that the member still has."""
    fault = cluster.inputs.member_faults.get(member.name)
    if fault is None or not member.has_cluster_data or parse_etcd_id(fault.cluster_id) != cluster.cluster_id:
        return member
    state = member.report
    created_at = member.data.created_at if member.data is not None else None
    if state is not None and created_at is not None and created_at > to_remote_time(state.clock, fault.found_at):
        return member
    if member.verdict is MemberVerdict.HEALTHY and (member.id in cluster.divergence.matching or not fault.is_certain):
        return member
    if not fault.is_certain and member.name in cluster.inputs.comparison.correct_members:
        faults = cluster.inputs.member_faults
        if any(faults.get(name) == fault for name in cluster.inputs.comparison.damaged):
            return member  # The comparison has settled that dispute.
    problem = "is damaged" if fault.is_certain else "may be damaged"
    return replace(
        member,
        verdict=MemberVerdict.DAMAGED,
        can_be_source=member.can_be_source and not fault.is_certain,
        is_disputed=not fault.is_certain,
        evidence=(*member.evidence, f"the member's data {problem}, because {fault.description}"),
    )


def apply_comparison(member: MemberAssessment, comparison: DataComparison) -> MemberAssessment:
    """Mark a member as damaged if the comparison of the members' databases has found wrong data on it."""
    if evidence := comparison.damaged.get(member.name):
        return replace(
            member,
            verdict=MemberVerdict.DAMAGED,
            can_be_source=False,
            is_disputed=False,
            evidence=(*member.evidence, f"the member's data is damaged, because {evidence}"),
        )
    if comparison.conflict and member.name in comparison.members:
        return replace(member, is_disputed=False)  # Only the keys that the conflict lists are in doubt.
    return member


def _find_deleted_files(state: NodeReport | None) -> FaultEvidence | None:
    data = state.data if state else None
    if state is None or data is None or data.is_complete:
        return None
    if not data.has_deleted_open_files:
        empty = FaultEvidence(
            f"etcd is running, but {data.directory} is empty. Do not stop etcd until you have located its data"
        )
        return empty if data.is_empty else None

    if data.is_empty:
        deleted = "all files were"
    elif data.database_bytes:
        deleted = "the WAL was"
    else:
        deleted = "the database was"
    probe_seconds = state.etcd.liveness_seconds if state.etcd else None
    return fault_evidence(
        Cause.FILES_GONE,
        lost=deleted,
        directory=data.directory,
        soon=". Because the data directory itself was deleted, etcd will exit within 30 s"
        if data.will_exit_soon
        else "",
        probe=f" (after its liveness probe has failed for {probe_seconds} s)" if probe_seconds else "",
    )


def _find_tls_failure(state: NodeReport | None, endpoint: EndpointObservation) -> FaultEvidence | None:
    """Return details of a failed TLS handshake with a running member, or None if no failure was observed.

    Restarting the member would not fix this failure.
    """
    failure = endpoint.status.failure
    if failure is None or failure.code != TlsRefused.code:
        return None
    if state is not None and state.is_running is False:
        return None
    return FaultEvidence(
        hint(
            f"etcd is running, but the TLS handshake failed: {failure.message}",
            "Fix the TLS settings on the member's node. If they are correct, fix the TLS settings on this machine.",
            failure.next_step,
        ),
        Cause.MANIFEST_WRONG,
    )


def _find_peer_rejection(row: MemberAssessment, inputs: AssessmentInput) -> FaultEvidence | None:
    """Search the other members' logs to find out why they reject this member's peer certificate.

    Only the peers know the reason. They log it with the member ID every five seconds (rafthttp/probing_status.go).
    Older log lines are ignored, because they may refer to a previous certificate.
    """
    if row.id is None:
        return None
    for inspection in inputs.inspections:
        state = inspection.report
        if state is None or inspection is row.inspection:
            continue
        read_at = to_remote_time(state.clock, inputs.at)
        certificate_errors = [
            line
            for line in lines_since(state.log_tail, read_at - _RECENT_LOG_PERIOD, read_at=read_at)
            if "x509: " in line and f'"{format_etcd_id(row.id)}"' in line
        ]
        if (finding := find_cause(analyze_log(certificate_errors))) is not None:
            return FaultEvidence(
                f"{inspection.node} rejects connections from this member. On that node, {_format_log_finding(finding)}",
                finding.cause,
            )
    return None
