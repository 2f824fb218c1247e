"""Assess a cluster, propose recovery methods and create a plan, without changing anything.

1. Query the nodes, the store and the members concurrently. Timeouts and errors are recorded as results.
2. If a leader election may be in progress, wait for it, because it would lead to the wrong recommendation.
3. If the store or an unreachable member is ahead of the running cluster, query the members again to rule out a
   concurrent write.
4. Read the members' hashes if that is harmless or there are signs of divergence.
5. Read the change log up to the restore point (`RecoveryLogReader`).
6. Apply the rules in `domain/recovery` to evaluate the cluster and propose recovery methods.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import TypeVar

from etcd_dr.domain.changes.change_log import ChangeLog, Moment, Segment, Span
from etcd_dr.domain.changes.choosing import MomentSelection
from etcd_dr.domain.changes.payload import Change, PayloadWriter, cut
from etcd_dr.domain.cluster import EtcdVersion, parse_id_text
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import ClusterLayout, time_text
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, Observation
from etcd_dr.domain.members.quorum import may_be_electing
from etcd_dr.domain.nodes.distributions import Server
from etcd_dr.domain.nodes.owners import to_pause, to_wake
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery.assessing import assess
from etcd_dr.domain.recovery.assessment import Assessment, Gathered, MemberHash, MemberVerdict, NodeLook, Statement
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    NOTHING_LOST,
    Candidate,
    LogMoment,
    LostFiles,
    PlanOptions,
    Way,
)
from etcd_dr.domain.recovery.histories import hash_question
from etcd_dr.domain.recovery.losses import GivenUp, LaterChanges
from etcd_dr.domain.recovery.new_cluster import database_uses
from etcd_dr.domain.recovery.new_cluster_options import Situation
from etcd_dr.domain.recovery.plan import Plan, PlanFacts, PlanOrigin, facts_of
from etcd_dr.domain.recovery.planner import choose, make_plan, propose
from etcd_dr.domain.recovery.setbacks import is_behind_a_silent_one, is_overtaken
from etcd_dr.domain.recovery.source_choice import (
    LogReading,
    later_segments,
    moment_in_question,
    restored_at,
    usual_pause,
)
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import LEAST_BUMP, revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.domain.text import moment
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Context, Pause
from etcd_dr.ports.control_plane import SeenControlPlane
from etcd_dr.ports.etcd import ChangeFeed, ChangeFeeds, EtcdConnector
from etcd_dr.ports.object_store import Decoder, ObjectStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.behind import ChangesBehind
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, Lanes
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.recovery.status import read_lock
from etcd_dr.workflows.snapshots.catalogue import read_catalogue

Value = TypeVar("Value")
_GRACE_SECONDS = 1.0
_LOOK_AGAIN_SECONDS = 0.5
_ELECTION_SECONDS = 10.0
"""An election takes one or two election timeouts, which default to one second each."""
_STORE_SECONDS = 180.0
"""The timeout is long because every manifest must be read to find the highest revision."""
_MOST_LATER_BYTES = 64 << 20
"""The limit on stored change log bytes read to list discarded changes. It covers about a day of a busy cluster."""
_FEED_SECONDS = 10.0
_NEEDS_ITS_FILES = (Way.RESTORE, Way.REBUILD, Way.REPLACE)


@dataclass(frozen=True, slots=True)
class AssessPorts:
    """The data sources for a cluster assessment. A source is None if it is not configured.

    `observer` and `connector` must use the same endpoints. If `pause` is None, the assessment does not wait for a
    leader election to finish.
    """

    context: Context
    observer: ClusterObserver | None = None
    connector: EtcdConnector | None = None
    control_plane: SeenControlPlane | None = None
    store: ObjectStore | None = None
    pause: Pause | None = None
    limits: SnapshotLimits = field(default_factory=SnapshotLimits)
    server: Server | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    """A cluster assessment and the data that it is based on."""

    assessment: Assessment
    gathered: Gathered

    @property
    def catalogue(self) -> Answer[Catalogue]:
        return self.gathered.catalogue


def assess_cluster(
    ports: AssessPorts,
    layout: ClusterLayout,
    *,
    statements: Mapping[str, Statement] | None = None,
    trusting: Callable[[Catalogue], Catalogue] = lambda catalogue: catalogue,
) -> Survey:
    """Collect the state of the nodes, the members and the store, and assess the cluster.

    `apply_trust` adds the snapshots that the user explicitly trusts to the catalog, and its errors propagate. Raises
    UsageError if a statement refers to an unknown member, or Cancelled.
    """
    clock = ports.context.clock
    control_plane = ports.control_plane
    store = ports.store
    tasks = Lanes(clock)
    started_at = clock.monotonic()

    def query_store(name: str, query: Callable[[Archive], Value]) -> Callable[[], Answer[Value]]:
        if store is None:
            return lambda: NOT_ASKED
        bound_query = partial(query, Archive(store, layout, ports.context))
        message = "timed out waiting for a response"
        return _ask(
            tasks, name, bound_query, silence=Failure("store.unreachable", message), until=started_at + _STORE_SECONDS
        )

    node_timeout = platform_named(control_plane.platform if control_plane else "").look_seconds
    timeout_failure = Failure("etcd-dr.silent", f"no response within {node_timeout:g} s")
    node_queries = []
    for node in control_plane.nodes if control_plane else ():
        inspect = partial(node.look, deadline=node_timeout)
        node_queries.append(
            (node, _ask(tasks, f"node {node.name}", inspect, silence=timeout_failure, until=started_at + node_timeout))
        )
    wait_for_marker = query_store("marker", _own_cluster_ids)
    wait_for_lock = query_store("lock", _in_progress)
    wait_for_log = query_store("change log", read_change_log)
    wait_for_catalog = query_store("catalogue", read_catalogue)

    observation = _observe(ports)
    inspected_nodes = tuple(NodeLook(node.name, node.place, wait()) for node, wait in node_queries)
    marker = wait_for_marker()
    in_progress = wait_for_lock()
    catalogue = wait_for_catalog()
    log = wait_for_log()
    if catalogue.value is not None:
        catalogue = replace(catalogue, value=trusting(catalogue.value))

    known_ids = marker.value or ()
    stored = catalogue.value.snapshots if catalogue.value else ()
    view = ClusterView.of(observation, expected_cluster_ids=known_ids)
    must_observe_again = is_overtaken(view, stored, log.value, now=clock.now()) or is_behind_a_silent_one(
        view, inspected_nodes
    )
    if must_observe_again:
        observation = _observe(ports)

    gathered = Gathered(
        cluster=layout.cluster,
        platform=control_plane.platform if control_plane else "",
        at=clock.now(),
        observation=observation,
        looks=inspected_nodes,
        catalogue=catalogue,
        marker_cluster_ids=known_ids,
        marker_problem=str(marker.failure or ""),
        hashes=_hashes(ports, ClusterView.of(observation, expected_cluster_ids=known_ids), catalogue.value, tasks),
        statements=dict(statements or {}),
        in_progress=in_progress.value or "",
        log=log,
        server=ports.server,
        is_observed_last=must_observe_again,
    )
    return Survey(assess(gathered), gathered)


def _ask(
    tasks: Lanes, name: str, query: Callable[[], Value], *, silence: Failure, until: float
) -> Callable[[], Answer[Value]]:
    """Start `query` in a thread, and return a function that waits for its result.

    The result is `timeout_failure` if the query is still running shortly after the monotonic time `until`.
    """
    results: list[Answer[Value]] = [Answer.failed(silence)]

    def run() -> None:
        try:
            results.append(Answer(query()))
        except EtcdDrError as error:
            results.append(Answer.failed(Failure.of(error)))

    task = tasks.start(name, run)

    def wait() -> Answer[Value]:
        tasks.wait([task], until=until + _GRACE_SECONDS)
        return results[-1]

    return wait


def _own_cluster_ids(archive: Archive) -> tuple[int, ...]:
    marker = read_marker(archive)
    ids = [parse_id_text(text) for text in (marker.etcd_cluster_ids if marker else ())]
    return tuple(value for value in ids if value is not None)


def _in_progress(archive: Archive) -> str:
    lock = read_lock(archive)
    if lock is None:
        return ""
    return hint(
        f"Another recovery is unfinished (started by {lock.by} at {lock.since:%Y-%m-%d %H:%M:%S} UTC). You must "
        "finish or abort it before you start a new recovery. Check its progress:",
        ShellCommand(f"etcd-dr recover status {lock.recovery_id}"),
    )


def _observe(ports: AssessPorts) -> Observation:
    clock = ports.context.clock
    expires_at = clock.monotonic() + _ELECTION_SECONDS
    while ports.observer is not None:
        observation = ports.observer.observe()
        if ports.pause is None or not may_be_electing(ClusterView.of(observation)) or clock.monotonic() >= expires_at:
            return observation
        ports.pause(_LOOK_AGAIN_SECONDS)
    return Observation(clock.now(), ())


def _hashes(ports: AssessPorts, view: ClusterView, catalogue: Catalogue | None, tasks: Lanes) -> tuple[MemberHash, ...]:
    """Return the members' hashes at a common revision, omitting members that do not respond."""
    request = hash_question(view, catalogue.newest if catalogue else None)
    connector = ports.connector
    if request is None or connector is None:
        return ()
    deadline = ports.limits.hash_deadline(request.largest_bytes)

    def read_hash(endpoint: str, member_id: int) -> HashKv:
        with connect_to_member(connector, endpoint, member_id) as member:
            return member.hash_kv(revision=request.revision, deadline=deadline)

    timeout_failure = Failure("etcd.timeout", "timed out waiting for a response")
    until = ports.context.clock.monotonic() + deadline
    pending = {
        member_id: _ask(
            tasks, f"hash {member_id}", partial(read_hash, endpoint, member_id), silence=timeout_failure, until=until
        )
        for member_id, endpoint in request.endpoints.items()
    }
    hashes = {member_id: wait().value for member_id, wait in pending.items()}
    return tuple(MemberHash(member_id, hash_kv) for member_id, hash_kv in hashes.items() if hash_kv is not None)


@dataclass(frozen=True, slots=True)
class PlanAuthor:
    """The user (`user@host`) and the etcd-dr version that create a plan."""

    made_by: str
    tool_version: str
    context: Context

    def stamp(self) -> PlanOrigin:
        """Return the metadata for a new plan, with a unique recovery ID and cluster token."""
        now = self.context.clock.now()
        tokens = self.context.tokens
        recovery_id = f"{time_text(now)}-{tokens.token()}"
        return PlanOrigin(recovery_id, f"etcd-dr-{tokens.token()}", now, self.made_by, self.tool_version)


def read_log(result: Survey, reader: LogReader, *, options: PlanOptions = DEFAULT_OPTIONS) -> LogReading | None:
    """Read the change log up to the restore point, or return None if the log does not apply to this restore.

    Raises SnapshotNotFound, SnapshotAmbiguous or Cancelled.
    """
    catalogue = result.catalogue.value
    log = result.gathered.log.value
    if catalogue is None or log is None:
        return None
    selection = moment_in_question(result.assessment, catalogue, log, options)
    if selection is None:
        return None
    endpoints = [
        member.endpoint for member in result.assessment.answering if member.verdict is not MemberVerdict.LEARNER
    ]
    if result.assessment.setback is not None:
        endpoints = []  # After a revision regression, the members' history does not continue the stored history.
    return reader.read(selection, log, is_named=options.selector is not None, endpoints=endpoints)


def propose_recovery(
    result: Survey,
    *,
    options: PlanOptions = DEFAULT_OPTIONS,
    tools: Sequence[EtcdVersion] | None = None,
    logged: LogReading | None = None,
) -> tuple[Candidate, ...]:
    """Return all candidate recovery methods, least destructive first.

    `log_reading` must be the result of `read_log` with the same options. Raises SnapshotNotFound or SnapshotAmbiguous.
    """
    database_usage = database_uses(result.gathered.observation)
    return propose(Situation(result.assessment, result.catalogue, options, tools, database_usage, logged))


def plan_recovery(
    result: Survey,
    candidates: Sequence[Candidate],
    *,
    author: PlanAuthor,
    chosen: Candidate | None = None,
    options: PlanOptions = DEFAULT_OPTIONS,
    find_lost: Callable[[Snapshot], LostFiles] | None = None,
) -> Plan:
    """Create a plan for `chosen`, which defaults to the method in `options` or else the recommended method.

    `find_lost` reports which of a snapshot's companion files are missing from the nodes. Raises NothingPossible if no
    method can be used, and UsageError if there is nothing to recover.
    """
    selected = chosen or choose(candidates, options, assessment=result.assessment)
    rejected = [candidate for candidate in candidates if candidate is not selected]
    needs_files = selected.way in _NEEDS_ITS_FILES and not result.assessment.is_talos
    companions = snapshot_with_companions(result, selected) if needs_files else None
    plan = make_plan(
        Situation(result.assessment, result.catalogue, options),
        selected,
        origin=author.stamp(),
        refused=rejected,
        lost_files=find_lost(companions) if find_lost and companions else NOTHING_LOST,
    )
    owners = result.assessment.owners if plan.driven_nodes else ()
    return plan.model_copy(update={"pause_first": to_pause(owners), "afterwards": (*plan.afterwards, *to_wake(owners))})


def snapshot_with_companions(result: Survey, candidate: Candidate) -> Snapshot | None:
    """Return the snapshot to read companion files from, or None if no suitable snapshot has any.

    A restore uses its source snapshot. Other recovery methods use the newest snapshot with companion files.
    """
    catalogue = result.catalogue.value
    for snapshot in reversed(catalogue.snapshots if catalogue else ()):
        is_eligible = candidate.way is not Way.RESTORE or str(snapshot.id) == candidate.target
        if is_eligible and snapshot.manifest.companions is not None:
            return snapshot
    return None


def facts_for(plan: Plan, result: Survey) -> PlanFacts:
    """Return the current values of the facts that the plan depends on.

    The assessment must use the same user statements as the plan. The plan's snapshot counts as lost if it is missing or
    damaged, but not if the store is unavailable.
    """
    snapshot_id = plan.facts.snapshot_id
    catalogue = result.catalogue.value
    if catalogue is not None and snapshot_id:
        usable = {str(snapshot.id) for snapshot in catalogue.snapshots if not snapshot.is_damaged}
        snapshot_id = snapshot_id if snapshot_id in usable else ""
    return facts_of(result.assessment, snapshot_id=snapshot_id)


@dataclass(frozen=True, slots=True)
class LogReader:
    """Reads the change log to validate a restore point and list the changes that a restore would discard.

    No database is built. Reading shows whether the log is intact and can be decrypted, and which revision corresponds
    to the requested time. A read error is reported in the result, and limits the plan to the readable part of the log.

    `decoder` is called only when segments are read, and raises if no key is available. If `feeds` is set, changes that
    are not in the log yet are read from a running member.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    feeds: ChangeFeeds | None = None

    def read(
        self, selection: MomentSelection, log: ChangeLog, *, is_named: bool, endpoints: Sequence[str] = ()
    ) -> LogReading:
        """Read the change log up to the selected restore point.

        If the user specified the restore point (`is_explicit`), also list all later changes. The most recent changes
        are read from the first of `endpoints`. Raises Cancelled.
        """
        requested = selection.moment
        problem = ""
        progress = _Reached(requested)
        try:
            if requested.segments:
                progress.read(self._behind(requested))
        except Cancelled:
            raise
        except EtcdDrError as error:
            advice = error.next_step or hint(
                "Check which period the change log covers:", ShellCommand("etcd-dr snapshot list")
            )
            problem = hint(f"the change log is readable only up to {moment(progress.at)}: {error}", advice)

        restore_point = None
        if not problem or progress.changes:
            # For an explicitly requested revision, use its own timestamp, because the time of the next revision is
            # unknown.
            covers_requested_time = not problem and (requested.revision is None or not is_named)
            restore_point = progress.as_log_moment(
                max(requested.at, progress.at) if covers_requested_time else progress.at
            )
        should_list_discarded = is_named and bool(log.spans or endpoints)
        discarded = self._given_up(log, requested, restore_point, endpoints) if should_list_discarded else None
        return LogReading(selection, restore_point, pause=usual_pause(log), problem=problem, given_up=discarded)

    def _behind(self, restore_point: Moment) -> ChangesBehind:
        return ChangesBehind(restore_point, self.archive, self.decoder())

    def _given_up(
        self, log: ChangeLog, requested: Moment, reached: LogMoment | None, endpoints: Sequence[str]
    ) -> GivenUp:
        revision = reached.revision if reached is not None else revision_of(requested.snapshot)
        since = until = reached.at if reached is not None else requested.snapshot.taken_at
        later = LaterChanges(revision)
        notes: list[str] = []
        external_restore_at = restored_at(log, requested)
        try:
            for span, is_complete in _as_much_as_fits(later_segments(log, requested, revision=revision)):
                if external_restore_at is not None and span.since >= external_restore_at:
                    break
                if span.first > later.revision + LEAST_BUMP:
                    notes.append(
                        f"some of the changes recorded before {moment(span.since)} are no longer in the cluster, "
                        "because an earlier recovery discarded them"
                    )
                elif span.first > later.revision + 1:
                    notes.append(f"changes between {moment(until)} and {moment(span.since)} were not recorded")
                changes = self._behind(Moment(requested.snapshot, span.segments, span.until, span.last))
                changes.revision = max(later.revision, span.first - 1)
                changes.cluster_id = None  # Accept any cluster ID, because a recovery changes it.
                later.take(changes)
                until = max(until, span.until)
                if not is_complete:
                    notes.append(f"changes after {moment(until)} are not listed because there are too many")
                    return later.given_up(since=since, until=until, notes=notes)
            if external_restore_at is not None:
                notes.append(
                    f"changes after {moment(external_restore_at)} are not listed because the cluster's revision "
                    "went backward when another tool restored a snapshot"
                )
            elif endpoints and self.feeds is not None:
                now = self.archive.context.clock.now()
                member = _Member(self.feeds, endpoints[0], self.archive.context.cancellation)
                notes += self._take_last(later, member, since=until)
                until = now
        except Cancelled:
            raise
        except EtcdDrError as error:
            notes.append(f"changes after {moment(until)} are not listed: {error}")
        return later.given_up(since=since, until=until, notes=notes)

    @staticmethod
    def _take_last(later: LaterChanges, member: _Member, *, since: datetime) -> list[str]:
        """Add a member's changes that are newer than the log to `later`, and return a note if some were compacted."""
        first = member.first_kept(behind=later.revision)
        has_gap = first > later.revision + 1
        later.take(member.changes(since=first))
        note = (
            f"changes between {moment(since)} and revision {first - 1} cannot be listed because etcd has already "
            "compacted them"
        )
        return [note] if has_gap else []


def _as_much_as_fits(spans: Iterator[Span]) -> Iterator[tuple[Span, bool]]:
    """Yield `(span, is_complete)` pairs, truncating the last span if the size limit is reached."""
    remaining_bytes = _MOST_LATER_BYTES
    for span in spans:
        segments: list[Segment] = []
        for segment in span.segments:
            if segments and segment.size_bytes > remaining_bytes:
                yield Span(span.stretch, tuple(segments)), False
                return
            segments.append(segment)
            remaining_bytes -= segment.size_bytes
        yield span, True


@dataclass(frozen=True, slots=True)
class _Member:
    """Reads the revision history of a running member. Methods raise the same errors as `ChangeFeed`."""

    feeds: ChangeFeeds
    endpoint: str
    cancellation: Cancellation

    def first_kept(self, *, behind: int) -> int:
        """Return the first uncompacted revision greater than `after`. That revision may not have been written yet."""
        try:
            with self._feed(behind) as feed:
                if feed.opened.revision > behind:  # Without newer writes, the read could block.
                    next(iter(feed))
                return behind + 1
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":  # There are no newer writes.
                return behind + 1
            return max(behind + 1, int(error.context.get("revision") or 0) + 1)

    def changes(self, *, since: int) -> Iterator[Change]:
        """Yield the changes from revision `since` through the member's current revision."""
        try:
            with self._feed(since) as feed:
                for changes in feed:
                    writer = PayloadWriter()
                    for events in changes.revisions:
                        writer.revision(events, received_ms=0)
                    yield from cut(writer.payload(), changes.first)
                    if changes.last >= feed.opened.revision:
                        return
        except RevisionUnavailable as error:
            if error.context.get("reason") != "future":  # "future" only means that there are no newer writes.
                raise

    @contextmanager
    def _feed(self, since: int) -> Iterator[ChangeFeed]:
        with (
            self.feeds.follow(self.endpoint, since=since, deadline=_FEED_SECONDS) as feed,
            self.cancellation.on_cancel(feed.cancel),
        ):
            yield feed


class _Reached:
    """The position, size and running digest of the changes read so far from the change log."""

    def __init__(self, wanted: Moment) -> None:
        self._stretch = wanted.segments[0].stretch if wanted.segments else wanted.snapshot.id
        self._sha256 = hashlib.sha256()
        self.revision = revision_of(wanted.snapshot)
        self.at: datetime = wanted.snapshot.taken_at
        self.changes = 0
        self.size_bytes = 0

    def read(self, behind: ChangesBehind) -> None:
        for part in behind.parts():
            for piece in part.pieces:
                self._sha256.update(piece)
                self.size_bytes += len(piece)
            self.changes += len(part)
            self.revision = behind.revision
            self.at = max(self.at, behind.at)

    def as_log_moment(self, at: datetime) -> LogMoment:
        return LogMoment(
            revision=self.revision,
            at=at,
            stretch=str(self._stretch),
            changes=self.changes,
            size_bytes=self.size_bytes,
            digest=Digest.of_sha256(self._sha256.digest()),
        )
