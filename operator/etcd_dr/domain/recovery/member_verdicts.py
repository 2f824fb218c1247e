"""The verdict on one member: what it answers, then what its node shows, then what a person stated.

1. It answers as this cluster's member: healthy, a survivor, or a learner; damaged where its data is known to be
   wrong.
2. It answers as another cluster's member: foreign.
3. It does not answer and its node was seen: wiped, foreign, damaged, or down with its data.
4. Its node was not seen: a person's statement, else unknown.

- A statement that contradicts what is seen changes nothing and is shown as a contradiction.
- A data directory tells only what it holds. Whether that is all there was, or more than there may be, follows from
  the rest of the cluster (`ClusterEvidence`): the revisions that were ever seen of it, and the quorum that serves.
- Of what keeps a member down, what its log says comes before what its node shows, since it is the reason that etcd
  itself gives. A last start that ended before it served counts even where the reason is unknown here: the next one
  would end alike.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from etcd_dr.domain.cluster import MemberStatus, id_text, quorum_size
from etcd_dr.domain.health.faults import Noted, has_only_its_log, is_full, noted, sought_in_vain
from etcd_dr.domain.health.log_causes import (
    Cause,
    LogFinding,
    end_of_last_start,
    find_cause,
    find_damage,
    find_hints,
    find_removal,
    lines_since,
    read_log,
)
from etcd_dr.domain.members.cluster_view import ClusterView, listed_alarms, refuses_us, waits_for_majority
from etcd_dr.domain.members.observation import EndpointObservation, by_clock
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import Gathered, MemberAssessment, MemberVerdict, Statement
from etcd_dr.domain.recovery.histories import Divergence
from etcd_dr.domain.recovery.new_cluster import member_id
from etcd_dr.domain.recovery.setbacks import own_snapshots
from etcd_dr.domain.snapshots.new_beginning import UNWRITTEN
from etcd_dr.domain.snapshots.raised_revisions import Written, written_by, written_in
from etcd_dr.domain.text import count
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import AccessDenied, TlsRefused
from etcd_dr.hints import ShellCommand, hint

_READY_SHARE = 0.9  # a learner may be promoted from here on (server/etcdserver/server.go, readyPercentThreshold)
_FIRST_START = timedelta(minutes=10)  # within which all pods of a new set are taken to have started
_LATELY = timedelta(minutes=1)


@dataclass(frozen=True, slots=True)
class ClusterEvidence:
    """The cluster as a whole, which every member is judged against.

    `cluster_id` is that of the cluster in question, `known_ids` all that it has had. `alarms` are by member id.
    `recorded_revision` is the highest that data directories and snapshots show of it.
    """

    gathered: Gathered
    view: ClusterView
    cluster_id: int | None
    known_ids: tuple[int, ...]
    is_held: bool
    alarms: Mapping[int, tuple[str, ...]]
    divergence: Divergence
    recorded_revision: int = 0

    def has_lost_all(self, row: MemberAssessment, data: DataState) -> bool:
        """Whether there is nothing, or only what etcd has made since on an empty disk.

        A wiped member that is started with its usual flags begins its old cluster again, and waits for the others.
        Files of another cluster are told as such, and what a process holds open may be data. So may a log be of which
        the database has nothing yet, not even the first member list. A learner begins without data.
        """
        if data.is_empty or data.is_held_open or data.cluster_id not in (None, self.cluster_id):
            return data.is_empty
        if data.is_unused or data.peek is None or not row.is_voter:
            return data.is_unused
        return data.peek.revision <= UNWRITTEN < self.recorded_revision and any(data.peek.peer_urls.values())

    def ahead_of_the_quorum(self, state: NodeReport, data: DataState) -> str:
        """Return why data under our id is of another history; empty: it is not known to be.

        Nothing is ahead of a quorum that has been the same all along. One that is behind began anew without its data,
        as the first node of kubeadm does, whose --initial-cluster names only itself. A member that runs may be ahead
        by what was written since the quorum was asked, unless that was asked last.
        """
        live = [status for _, status in self.view.statuses if status.revision]
        is_stopped = state.is_running is False
        if not self.is_held or data.peek is None or not live or not (is_stopped or self.gathered.is_observed_last):
            return ""
        revision = max(s.revision for s in live)
        term = max(s.raft_term for s in live)
        # What the others have logged and not yet applied may be a revision for each entry.
        logged = max(s.revision + (0 if is_stopped else max(0, s.raft_index - s.raft_applied_index)) for s in live)
        if data.peek.revision <= logged and (data.peek.term or 0) <= term:
            return ""
        return (
            f"{state.name}: {data.directory} is at revision {data.peek.revision} and may contain data that the "
            "running cluster has lost. "
            f"The running cluster (revision {revision}) was restored, or was bootstrapped again with empty data"
        )

    def older_than_the_quorum(self, data: DataState) -> str:
        """Return why data may be of a history before that of the cluster that serves, whichever has more revisions.

        A member that was replaced has a new id. One that has the id which follows from its flags, and data that was
        begun when the cluster had been running for long, was started on an empty disk: as a StatefulSet does unasked.
        """
        gathered = self.gathered
        begun_at = data.begun_at
        if not self.is_held or begun_at is None or not platform_named(gathered.platform).makes_members_anew:
            return ""
        saved = (s.taken_at for s in own_snapshots(gathered.snapshots, [data.cluster_id or 0]) if s.taken_at > begun_at)
        ran_at = min([begun_at + _FIRST_START, *saved])
        young = []
        for look in gathered.looks:
            launch = look.launch
            theirs = look.data
            if launch is not None and theirs is not None and theirs.begun_at is not None and theirs.begun_at > ran_at:
                token = launch.settings.get("initial-cluster-token", "etcd-cluster")
                young += [look.node] if theirs.member_id == member_id(launch.peer_urls, token) else []
        if len(young) < quorum_size(len(gathered.looks)):
            return ""
        return (
            f"This member may have the only copy of the cluster's original data. Other members ({', '.join(young)}) "
            "restarted on empty PVCs. They may have bootstrapped an empty cluster with the same member IDs"
        )

    def is_accused(self, member_id: int | None) -> bool:
        """Whether the alarm CORRUPT names it, and no hash shows that the alarm is false."""
        if member_id is None or member_id in self.divergence.alike:
            return False
        return "CORRUPT" in self.alarms.get(member_id, ())

    def predates_recovery(self, cluster_id: int, revision: int | None) -> bool:
        """Return whether data with another cluster ID is from before a recovery that created the current cluster.

        A known ID is not enough. Members that start on empty disks return to the cluster's original ID, so the data
        with the other ID can be the newer data.
        """
        stored_ids = self.gathered.marker_cluster_ids
        current = max(self._current_logs(), key=lambda log: log.up_to, default=None)
        if cluster_id not in stored_ids or revision is None or current is None or current.up_to < revision:
            return False
        was_bumped_above = current.after >= revision
        return was_bumped_above or self.cluster_id in stored_ids[stored_ids.index(cluster_id) + 1 :]

    def _current_logs(self) -> list[Written]:
        """Return the revisions written under the current ID, from the members or, if none has data, from snapshots."""
        logs = [written_by(status.revision, entries=status.raft_applied_index) for _, status in self.view.statuses]
        directories = [look.data for look in self.gathered.looks if look.data is not None]
        peeks = [data.peek for data in directories if data.cluster_id == self.cluster_id and data.peek is not None]
        logs += [written_by(peek.revision, entries=peek.consistent_index) for peek in peeks]
        return logs or list(written_in(own_snapshots(self.gathered.snapshots, [self.cluster_id or 0])))

    def of_another(self, cluster_id: int, revision: int | None, subject: str) -> str:
        """Return the sentence that says whose cluster something is of, which is not this one."""
        note = ""
        if self.predates_recovery(cluster_id, revision):
            note = " (this cluster's ID before an earlier recovery)"
        elif cluster_id in self.known_ids:
            note = " (another ID that this cluster has used, so this could be the newest data)"
        return (
            f"{subject} etcd cluster {id_text(cluster_id)}{note}, but the expected cluster ID is "
            f"{id_text(self.cluster_id or 0)}"
        )


def judge_member(row: MemberAssessment, cluster: ClusterEvidence) -> MemberAssessment:
    """Return the assessment of one row of the table."""
    case = _Case(row, cluster)
    if row.seen is not None and row.seen.latest_status is not None:
        case.judge_live(row.seen, row.seen.latest_status)
    elif row.foreign is not None and row.foreign.latest_status is not None:
        case.judge_foreign(row.foreign.latest_status)
    elif row.node_state.value is not None:
        case.judge_seen(row.node_state.value)
    else:
        case.judge_unseen()
    return case.assessment()


class _Case:
    """One member under judgement; collects evidence and ends in an assessment. `_found` are fields of it."""

    def __init__(self, row: MemberAssessment, cluster: ClusterEvidence) -> None:
        self._row = row
        self._cluster = cluster
        self._verdict = MemberVerdict.UNKNOWN
        self._evidence: list[str] = []
        self._cause = Cause.NONE
        self._can_be_source = False
        self._found: dict[str, Any] = {}
        statements = cluster.gathered.statements
        self._statement = statements.get(row.name) or statements.get(row.node)
        self._refuses_us = any(e.status.failure is not None and e.status.failure.is_refusal for e in row.tried)

    def assessment(self) -> MemberAssessment:
        row = self._row
        state = self._row.node_state.value
        status = self._row.seen.latest_status if self._row.seen else None
        if state is not None and state.etcd is not None and state.etcd.forces_new_cluster:
            # Its next start would end the others, whatever else is wrong with it.
            self._note(noted(Cause.FORCES_NEW_CLUSTER, place=state.etcd.forces_new_cluster))
        member_id = status.member_id if status and not row.member else row.id
        found = {
            "is_live": row.seen is not None,
            "version": (status.version if status else None) or (state.etcd_version if state else None),
            "alarms": self._cluster.alarms.get(member_id, ()) if member_id is not None else (),
        }
        return replace(
            row,
            id=member_id,
            verdict=self._verdict,
            evidence=tuple(self._evidence),
            statement=self._statement,
            cause=self._cause,
            can_be_source=self._can_be_source,
            is_leader=bool(status and status.is_leader),
            refuses_us=row.seen is None and any(map(refuses_us, row.tried)),
            **(found | self._found),
        )

    # 1.
    def judge_live(self, seen: EndpointObservation, status: MemberStatus) -> None:
        self._read_status(status)
        revision = f"revision {status.revision}, " if status.revision else ""
        self._evidence.append(
            f"the member is responding at {seen.endpoint} ({revision}term {status.raft_term}, applied index "
            f"{status.raft_applied_index})"
        )
        self._contradict(Statement.LOST, "it is responding")
        if status.is_learner:
            self._verdict = MemberVerdict.LEARNER
            self._evidence.append("the member is a learner and does not vote")
            leading = max((s.raft_index for _, s in self._cluster.view.statuses if not s.is_learner), default=0)
            if leading and status.raft_applied_index < _READY_SHARE * leading:
                self._note(noted(Cause.LEARNER_BEHIND, share=status.raft_applied_index / leading))
        else:
            self._verdict = MemberVerdict.HEALTHY if self._takes_part(seen, status) else MemberVerdict.ANSWERS
            self._evidence.append(
                f"the member's leader is {self._cluster.view.label(status.leader_id)}"
                if status.leader_id
                else "the member has no leader"
            )
        self._can_be_source = True
        self._doubt(status)
        self._note(_deleted_files(self._row.node_state.value))
        if not self._cause:
            self._note(self._changed_address())
        self._note_certificates(seen)

    def _takes_part(self, seen: EndpointObservation, status: MemberStatus) -> bool:
        read = seen.quorum_read
        has_failed = read.failure is not None and read.failure_code not in (AccessDenied.code, "etcd")
        return self._cluster.is_held and bool(status.leader_id) and not has_failed

    def _doubt(self, status: MemberStatus) -> None:
        """A CORRUPT alarm and a hash of its own: believed, unless its hash is known to be the majority's."""
        kinds = self._cluster.alarms.get(status.member_id, ())
        divergence = self._cluster.divergence
        differs = status.member_id in divergence.odd or divergence.dispute
        data = self._row.data
        if differs and data is not None and (older := self._cluster.older_than_the_quorum(data)):
            # It takes the entries of a cluster that began anew once that has as many as it had, and serves with both.
            self._found["is_outlived"] = True
            self._foreign(f"the member's data differs from the rest of the cluster. {older}")
        elif status.member_id in divergence.odd:
            self._damaged(divergence.odd[status.member_id])
        elif "CORRUPT" in kinds and status.member_id in divergence.alike:
            self._note(noted(Cause.FALSE_CORRUPT))
        elif "CORRUPT" in kinds:
            self._damaged(
                "the member has a CORRUPT alarm. Its data is treated as corrupt, because it could not be verified "
                "against the hashes of the other members"
            )
        if "NOSPACE" in kinds:
            self._note(noted(Cause.NO_SPACE))

    def _read_status(self, status: MemberStatus) -> None:
        self._found |= {
            "history": status.cluster_id,
            "revision": status.revision or None,  # etcd's first one is 1; Talos has no call for it
            "raft_term": status.raft_term,
            "applied_index": status.raft_applied_index,
            "database_bytes": status.db_size_bytes,
        }

    # 2.
    def judge_foreign(self, status: MemberStatus) -> None:
        self._contradict(Statement.INTACT, f"it responds as a member of etcd cluster {id_text(status.cluster_id)}")
        self._read_status(status)
        began_anew = status.cluster_id == self._cluster.cluster_id
        self._found |= {"is_live": True, "began_anew": began_anew}
        if began_anew:
            self._foreign(
                f"the member is running as a separate cluster at revision {status.revision}. The cluster ID is the "
                "same, but its member list contains none of the other members. The member was either bootstrapped "
                "again with empty data or started with --force-new-cluster"
            )
        else:
            self._of_another_cluster(status.cluster_id, "the member belongs to")

    def _of_another_cluster(self, cluster_id: int, subject: str) -> None:
        revision = self._found.get("revision")
        self._found["predates_recovery"] = self._cluster.predates_recovery(cluster_id, revision)
        self._foreign(self._cluster.of_another(cluster_id, revision, subject))

    # 3.
    def judge_seen(self, state: NodeReport) -> None:
        self._note_silence()
        data = state.data
        findings = self._read_log(state)
        member = self._row.member
        if data is None:
            reason = f": {state.problem}" if state.problem else ""
            self._evidence.append(f"node {state.name} is reachable, but its data directory cannot be inspected{reason}")
            self._judge_by_statement()
        elif data.lives_in_process:
            # Its files were deleted, and it is silent: what its process holds may be the last copy.
            self._read_numbers(data)
            self._damaged(f"{state.name}: etcd is running but not responding")
            self._judge_database(data, is_spoilt=False)
            self._note(_deleted_files(state))
            self._contradict(Statement.INTACT, f"its files were deleted from {data.directory}")
        elif not self._cluster.has_lost_all(self._row, data):
            self._with_data(state, data, findings)
        elif self._row.is_voter and member and not member.name:
            self._verdict = MemberVerdict.NEVER_STARTED
            self._evidence.append(
                f"the member was added to the cluster but never started. Node {state.name} has no data yet, but the "
                "member already counts toward quorum"
            )
        else:
            self._wiped(state, data)
        if self._verdict is MemberVerdict.DOWN:
            self._note_cause(state, findings)

    def _read_log(self, state: NodeReport) -> tuple[LogFinding, ...]:
        """Return what its log says that nothing newer contradicts: neither the log itself nor the members that answer."""
        read_at = by_clock(state.clock, self._cluster.gathered.at)
        findings = read_log(state.log_tail, read_at=read_at, runs=state.is_running is True)
        alarms = listed_alarms(self._cluster.view)
        has_room = alarms is not None and all(alarm.kind != "NOSPACE" for alarm in alarms)
        return tuple(found for found in findings if not (has_room and found.cause is Cause.NO_SPACE))

    def _wiped(self, state: NodeReport, data: DataState) -> None:
        self._verdict, revision = MemberVerdict.WIPED, self._cluster.recorded_revision
        emptiness = f"{data.directory} {'is empty' if data.exists else 'does not exist'}"
        if not data.is_empty:
            before = f" (the cluster was previously at revision {revision})" if revision else ""
            emptiness = f"{data.directory} contains only a newly initialized database without any keys{before}"
        explanation = hint(
            "An unmounted disk looks the same as a wiped disk. Check on the node that the data disk is mounted:",
            ShellCommand(f"findmnt -T {data.directory}"),
        )
        if state.pods is not None:
            explanation = "If a PVC is deleted, the StatefulSet recreates it empty."
        if state.talos is not None:
            explanation = f"The state of the etcd service is {state.talos.etcd.state or 'unknown'}."
        if moved := data.moved_by_people:
            explanation = f"Member data was found in {', '.join(moved)}."
        self._evidence.append(hint(f"{state.name}: {emptiness}", explanation))
        self._contradict(Statement.INTACT, emptiness)

    def _with_data(self, state: NodeReport, data: DataState, findings: Sequence[LogFinding]) -> None:
        self._read_numbers(data)
        self._found["history"] = data.cluster_id
        cluster = self._cluster
        place = f"{state.name}: {data.directory}"
        damage = find_damage(findings)
        if None not in (data.cluster_id, cluster.cluster_id) and data.cluster_id != cluster.cluster_id:
            self._of_another_cluster(data.cluster_id or 0, f"{place} belongs to")
        elif ahead := cluster.ahead_of_the_quorum(state, data):
            self._foreign(ahead)
        elif older := cluster.older_than_the_quorum(data):
            self._found["is_outlived"] = True
            self._foreign(f"{place} predates the data of the running cluster. {older}")
        elif gone := self._why_not_a_member(data, findings):
            self._damaged(gone)
        elif damage is None and not cluster.is_held and has_only_its_log(data):
            self._verdict = MemberVerdict.DOWN
            self._evidence.append(
                f"{place} has a WAL but no database. At startup, etcd tries to recreate the database from the WAL"
            )
        elif data.damage or not data.has_wal:
            self._damaged(f"{place}: {data.damage or 'the WAL is missing'}")
        elif damage is not None:
            self._damaged(_said(damage))
        else:
            self._down(state, data)
        if self._verdict is MemberVerdict.DAMAGED:
            self._judge_database(data, is_spoilt=damage is not None and damage.spoils_database)
        if not self._verdict.is_lost_for_good:
            self._contradict(Statement.LOST, f"its data exists in {data.directory}")

    def _why_not_a_member(self, data: DataState, findings: Sequence[LogFinding]) -> str:
        """Return whose data it is instead, or that it was removed; empty: neither.

        Only a live list is evidence of a removal: a manifest's may be older than the data.
        """
        removal = find_removal(findings)
        live = self._cluster.view.members
        if removal is not None:
            return f"the member was removed from the cluster: {removal.line}"
        if live is None or data.member_id in (None, self._row.id):
            return ""
        data_of = f"the data directory belongs to member {id_text(data.member_id or 0)}"
        listed = live.by_id(data.member_id or 0)
        if listed is None:
            return f"{data_of}, which was removed from the cluster"
        return f"{data_of} ({listed.label}). The directory is a copy of that member's data"

    def _judge_database(self, data: DataState, *, is_spoilt: bool) -> None:
        """A member that cannot start may have a sound database all the same: it holds all that was applied."""
        if data.peek is not None and not is_spoilt and not self._cluster.is_accused(self._row.id):
            self._can_be_source = True
            revision = data.peek.revision
            readable = (
                f"the member's database is readable up to revision {revision} and can be used to rebuild the cluster"
            )
            self._evidence.insert(-1, readable)

    def _down(self, state: NodeReport, data: DataState) -> None:
        self._verdict = MemberVerdict.DOWN
        self._can_be_source = data.peek is not None
        running = "is running" if self._refuses_us else "is running but not responding"
        if any(waits_for_majority(tried) for tried in self._row.tried):
            running = "is running and waiting for quorum"
        doings = {True: running, False: "is not running", None: "may or may not be running"}
        process = f"etcd {doings[state.is_running]}"
        up_to = f" up to revision {data.peek.revision}" if data.peek else ""
        self._evidence.append(f"{state.name}: {process}. The member's data{up_to} is in {data.directory}")
        if self._cluster.is_accused(self._row.id):
            self._damaged("the member has a CORRUPT alarm")

    def _read_numbers(self, data: DataState) -> None:
        self._found["database_bytes"] = data.held_bytes if data.lives_in_process else data.database_bytes
        if data.peek is not None:
            self._found |= {
                "revision": data.peek.revision,
                "raft_term": data.peek.term,
                "applied_index": data.peek.consistent_index,
            }

    def _note_cause(self, state: NodeReport, findings: Sequence[LogFinding]) -> None:
        self._evidence += map(_said, find_hints(findings)[:1])
        self._note(self._what_keeps_down(state, findings))
        for tried in self._row.tried:
            self._note_certificates(tried)
        if not self._cause and self._cluster.is_held and state.is_running is True:
            self._note(_refused_by_others(self._row, self._cluster.gathered))

    def _what_keeps_down(self, state: NodeReport, findings: Sequence[LogFinding]) -> Noted | None:
        """Return why it does not run although its data is there."""
        if (finding := find_cause(findings)) is not None:
            return Noted(_said(finding), finding.cause)
        if line := end_of_last_start(state.log_tail):
            return Noted(f"etcd exited during its last startup: {line}", Cause.MANIFEST_WRONG)
        disk = state.disk
        if disk is not None and is_full(free_bytes=disk.free_bytes, free_inodes=disk.free_inodes):
            free = "no inodes" if disk.free_inodes == 0 else count(disk.free_bytes or 0, "byte")
            return noted(Cause.DISK_FULL, node=state.name, free=free)
        return noted(Cause.MANIFEST_WRONG, node=state.name) if state.etcd is None else self._changed_address()

    # 4.
    def judge_unseen(self) -> None:
        self._note_silence()
        look = self._row.look
        member = self._row.member
        if look is None:
            self._evidence.append("the member does not match any configured node")
        elif look.node_state.failure is not None:
            self._evidence.append(f"cannot inspect node {look.node} ({look.place}): {look.node_state.failure.message}")
        else:
            self._evidence.append(f"node {look.node} ({look.place}) was not inspected")
        # etcd's own list has a name for everyone who ever started; Talos' nodes may tell none for a while after a reboot.
        is_etcd_list = (
            self._cluster.view.members and not platform_named(self._cluster.gathered.platform).has_machine_api
        )
        if look is None and member and not member.name and is_etcd_list:
            self._verdict = MemberVerdict.NEVER_STARTED
            self._evidence.append(
                "the member was added to the cluster but never started. It already counts toward quorum. The other "
                f"members expect it at {', '.join(member.peer_urls)}"
            )
            self._contradict(Statement.INTACT, "it never had any data")
        if self._verdict is MemberVerdict.UNKNOWN or self._statement is Statement.LOST:
            self._judge_by_statement()
        for tried in self._row.tried:
            self._note_certificates(tried)

    def _judge_by_statement(self) -> None:
        if self._statement is Statement.LOST:
            self._verdict = MemberVerdict.SAID_LOST
            self._evidence.append("the member was declared permanently lost (--lost)")
        elif self._statement is Statement.INTACT:
            self._verdict = MemberVerdict.SAID_INTACT
            self._evidence.append("the member's data was declared intact (--intact)")

    # What several of them share.
    def _note_silence(self) -> None:
        does = "cannot query the member" if self._refuses_us else "the member is not responding"
        failures = [(e.endpoint, e.status.failure) for e in self._row.tried if e.status.failure is not None]
        self._evidence += [f"{does} at {endpoint}: {failure.message}" for endpoint, failure in failures]

    def _damaged(self, why: str, *, verdict: MemberVerdict = MemberVerdict.DAMAGED) -> None:
        self._verdict = verdict
        self._can_be_source = False
        self._evidence.append(why)

    def _foreign(self, why: str) -> None:
        self._damaged(why, verdict=MemberVerdict.FOREIGN)

    def _contradict(self, said: Statement, seen: str) -> None:
        if self._statement is said:
            self._found["contradiction"] = f"the member was declared {said.value}, but {seen}"

    def _note(self, found: Noted | None) -> None:
        if found is not None:
            self._cause = found.cause or self._cause
            self._evidence.append(found.evidence)

    def _note_certificates(self, endpoint: EndpointObservation) -> None:
        found = self._expired_certificate(endpoint) or _refused_connection(self._row.node_state.value, endpoint)
        if found is None:
            return
        if not self._cause or self._cause is Cause.MANIFEST_WRONG:
            self._cause = found.cause
        if found.evidence not in self._evidence:
            self._evidence.append(found.evidence)

    def _expired_certificate(self, endpoint: EndpointObservation) -> Noted | None:
        """Return which certificate has expired of those that it shows to clients or peers."""
        gathered = self._cluster.gathered
        failure = endpoint.status.failure
        peers = [p for p in gathered.observation.peer_certificates if p.member_id == self._row.id]
        shown = [endpoint.http.certificate.value, *(p.certificate.value for p in peers)]
        expired = next((c for c in shown if c is not None and c.not_after <= gathered.at), None)
        if expired is not None:
            ended_at = exact_time_document(expired.not_after)
            return noted(Cause.CERTIFICATE_EXPIRED, source=expired.source, ended_at=ended_at)
        if failure is not None and failure.code == TlsRefused.code and failure.is_certificate_expired:
            return Noted(failure.message, Cause.CERTIFICATE_EXPIRED)
        return None

    def _changed_address(self) -> Noted | None:
        """Return whether the others look for it where it is not."""
        row = self._row
        state = self._row.node_state.value
        if state is None or state.etcd is None:
            return None
        listed = row.member.peer_urls if self._cluster.view.members is not None and row.member else None
        known = sought_in_vain(state.etcd, state.data, listed=listed, addresses=state.addresses)
        if not known:
            return None
        own = ",".join(state.etcd.peer_urls)
        way_out = (
            "replace the member. Do not use `etcdctl member update` on a learner. On etcd 3.4 and 3.5, the learner "
            "could then never be promoted"
        )
        if row.is_voter:
            member = id_text(row.id) if row.id is not None else "ID"
            way_out = hint("update the member list:", ShellCommand(f"etcdctl member update {member} --peer-urls={own}"))
        return noted(Cause.ADDRESS_CHANGED, node=state.name, known=",".join(known), own=own, way_out=way_out)


def _said(finding: LogFinding) -> str:
    return f"the etcd log reports that {finding.meaning}: {finding.line}"


def _deleted_files(state: NodeReport | None) -> Noted | None:
    """Return what was deleted under a running process, or that an empty directory contradicts it."""
    data = state.data if state else None
    if state is None or data is None or data.is_whole:
        return None
    if not data.is_held_open:
        empty = Noted(
            f"etcd is running, but {data.directory} is empty. Do not stop etcd until you have located its data"
        )
        return empty if data.is_empty else None
    probe_seconds = state.etcd.liveness_seconds if state.etcd else None
    return noted(
        Cause.FILES_GONE,
        lost="all files were" if data.is_empty else "the WAL was" if data.database_bytes else "the database was",
        directory=data.directory,
        soon=". Because the data directory itself was deleted, etcd will exit within 30 s" if data.ends_soon else "",
        probe=f" (after its liveness probe has failed for {probe_seconds} s)" if probe_seconds else "",
    )


def _refused_connection(state: NodeReport | None, endpoint: EndpointObservation) -> Noted | None:
    """Return why no secure connection to a member that runs comes about: to start it would change nothing."""
    failure = endpoint.status.failure
    if failure is None or failure.code != TlsRefused.code:
        return None
    if state is not None and state.is_running is False:
        return None
    return Noted(
        hint(
            f"etcd is running, but the TLS handshake failed: {failure.message}",
            "Fix the TLS settings on the member's node. If they are correct, fix the TLS settings on this machine.",
            failure.next_step,
        ),
        Cause.MANIFEST_WRONG,
    )


def _refused_by_others(row: MemberAssessment, gathered: Gathered) -> Noted | None:
    """Return why another member refuses its peer certificate: it is told only that it is refused, and waits.

    rafthttp/probing_status.go says so every five seconds, with the id; older lines may be of a certificate that it
    had before.
    """
    if row.id is None:
        return None
    for look in gathered.looks:
        state = look.node_state.value
        if state is None or look is row.look:
            continue
        read_at = by_clock(state.clock, gathered.at)
        about_it = [
            line
            for line in lines_since(state.log_tail, read_at - _LATELY, read_at=read_at)
            if "x509: " in line and f'"{id_text(row.id)}"' in line
        ]
        if (finding := find_cause(read_log(about_it))) is not None:
            return Noted(
                f"{look.node} rejects connections from this member. On that node, {_said(finding)}", finding.cause
            )
    return None
