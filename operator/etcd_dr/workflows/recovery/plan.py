"""Look at everything that a recovery could rest on, propose every option, and make the plan of one. Read-only.

1. The nodes, the store and the live members are looked at side by side, each with a deadline; what hangs or fails is a
   value in what was gathered.
2. Where enough members answer to elect a leader and one of them knows none, they are looked at again for a while: an
   election passes by itself, and what is judged during one would call for another option.
3. Where the store, or a member that does not answer, has more than the cluster that serves, the members are looked at
   once more: that may have been written meanwhile.
4. Members that answer are asked for their hashes, where that harms none or something hints at differences.
5. The log of changes is read up to the moment that would be restored (`LogReader`).
6. The rules judge and propose (domain/recovery).

Time and randomness come from the context: each plan has an id and a token of its own.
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
"""etcd elects within one or two election timeouts, which are a second unless configured otherwise."""
_STORE_SECONDS = 180.0
"""Reading marker and catalogue, with every manifest: one of them may show the highest revision."""
_MOST_LATER_BYTES = 64 << 20
"""How much of the log, as it is stored, is read for the list of what is given up: a day of a busy cluster."""
_FEED_SECONDS = 10.0
_NEEDS_ITS_FILES = (Way.RESTORE, Way.REBUILD, Way.REPLACE)


@dataclass(frozen=True, slots=True)
class AssessPorts:
    """What is looked at; None: not configured. `observer` and `connector` lead to the same endpoints.

    `pause` waits between two looks during an election; None: one look is all. `server` as in `Gathered`.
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
    """The assessment, and what it was made with."""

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
    """Return what is there and what it means. `trusting` moves the snapshots among the others that a person trusts by their ids.

    Raises UsageError for a statement about a member that is not there, Cancelled, and what `trusting` raises.
    """
    clock = ports.context.clock
    plane = ports.control_plane
    store = ports.store
    lanes = Lanes(clock)
    begun = clock.monotonic()

    def ask_store(name: str, ask: Callable[[Archive], Value]) -> Callable[[], Answer[Value]]:
        if store is None:
            return lambda: NOT_ASKED
        question = partial(ask, Archive(store, layout, ports.context))
        silence = "timed out waiting for a response"
        return _ask(lanes, name, question, silence=Failure("store.unreachable", silence), until=begun + _STORE_SECONDS)

    look_seconds = platform_named(plane.platform if plane else "").look_seconds
    silence = Failure("etcd-dr.silent", f"no response within {look_seconds:g} s")
    looks = []
    for node in plane.nodes if plane else ():
        look = partial(node.look, deadline=look_seconds)
        looks.append((node, _ask(lanes, f"node {node.name}", look, silence=silence, until=begun + look_seconds)))
    own_ids = ask_store("marker", _own_cluster_ids)
    lock = ask_store("lock", _in_progress)
    changes = ask_store("change log", read_change_log)
    snapshots = ask_store("catalogue", read_catalogue)
    seen = _observe(ports)
    seen_nodes = tuple(NodeLook(node.name, node.place, answer()) for node, answer in looks)
    marker = own_ids()
    in_progress = lock()
    catalogue = snapshots()
    log = changes()
    if catalogue.value is not None:
        catalogue = replace(catalogue, value=trusting(catalogue.value))
    known_ids = marker.value or ()
    stored = catalogue.value.snapshots if catalogue.value else ()
    view = ClusterView.of(seen, expected_cluster_ids=known_ids)
    asks_again = is_overtaken(view, stored, log.value, now=clock.now()) or is_behind_a_silent_one(view, seen_nodes)
    if asks_again:
        seen = _observe(ports)
    gathered = Gathered(
        cluster=layout.cluster,
        platform=plane.platform if plane else "",
        at=clock.now(),
        observation=seen,
        looks=seen_nodes,
        catalogue=catalogue,
        marker_cluster_ids=known_ids,
        marker_problem=str(marker.failure or ""),
        hashes=_hashes(ports, ClusterView.of(seen, expected_cluster_ids=known_ids), catalogue.value, lanes),
        statements=dict(statements or {}),
        in_progress=in_progress.value or "",
        log=log,
        server=ports.server,
        is_observed_last=asks_again,
    )
    return Survey(assess(gathered), gathered)


def _ask(
    lanes: Lanes, name: str, ask: Callable[[], Value], *, silence: Failure, until: float
) -> Callable[[], Answer[Value]]:
    """Ask in a thread of its own. What is returned waits for the answer `until` then, by the monotonic clock, else it is `silence`."""
    came: list[Answer[Value]] = [Answer.failed(silence)]

    def run() -> None:
        try:
            came.append(Answer(ask()))
        except EtcdDrError as error:
            came.append(Answer.failed(Failure.of(error)))

    lane = lanes.start(name, run)

    def answer() -> Answer[Value]:
        lanes.wait([lane], until=until + _GRACE_SECONDS)
        return came[-1]

    return answer


def _own_cluster_ids(archive: Archive) -> tuple[int, ...]:
    marker = read_marker(archive)
    ids = [parse_id_text(text) for text in (marker.etcd_cluster_ids if marker else ())]
    return tuple(value for value in ids if value is not None)


def _in_progress(archive: Archive) -> str:
    held = read_lock(archive)
    if held is None:
        return ""
    return hint(
        f"Another recovery is unfinished (started by {held.by} at {held.since:%Y-%m-%d %H:%M:%S} UTC). You must "
        "finish or abort it before you start a new recovery. Check its progress:",
        ShellCommand(f"etcd-dr recover status {held.recovery_id}"),
    )


def _observe(ports: AssessPorts) -> Observation:
    clock = ports.context.clock
    ends_at = clock.monotonic() + _ELECTION_SECONDS
    while ports.observer is not None:
        seen = ports.observer.observe()
        if ports.pause is None or not may_be_electing(ClusterView.of(seen)) or clock.monotonic() >= ends_at:
            return seen
        ports.pause(_LOOK_AGAIN_SECONDS)
    return Observation(clock.now(), ())


def _hashes(ports: AssessPorts, view: ClusterView, catalogue: Catalogue | None, lanes: Lanes) -> tuple[MemberHash, ...]:
    """Return the hashes of one moment; a member that does not answer is no evidence of anything."""
    question = hash_question(view, catalogue.newest if catalogue else None)
    connector = ports.connector
    if question is None or connector is None:
        return ()
    deadline = ports.limits.hash_deadline(question.largest_bytes)

    def ask(endpoint: str, member_id: int) -> HashKv:
        with connect_to_member(connector, endpoint, member_id) as member:
            return member.hash_kv(revision=question.revision, deadline=deadline)

    silence = Failure("etcd.timeout", "timed out waiting for a response")
    until = ports.context.clock.monotonic() + deadline
    asked = {
        member_id: _ask(lanes, f"hash {member_id}", partial(ask, endpoint, member_id), silence=silence, until=until)
        for member_id, endpoint in question.endpoints.items()
    }
    answers = {member_id: answer().value for member_id, answer in asked.items()}
    return tuple(MemberHash(member_id, found) for member_id, found in answers.items() if found is not None)


@dataclass(frozen=True, slots=True)
class PlanAuthor:
    """Who makes plans, and with what: `made_by` is `user@host`."""

    made_by: str
    tool_version: str
    context: Context

    def stamp(self) -> PlanOrigin:
        """Return a new id and a new token."""
        now = self.context.clock.now()
        tokens = self.context.tokens
        recovery_id = f"{time_text(now)}-{tokens.token()}"
        return PlanOrigin(recovery_id, f"etcd-dr-{tokens.token()}", now, self.made_by, self.tool_version)


def read_log(survey: Survey, reader: LogReader, *, options: PlanOptions = DEFAULT_OPTIONS) -> LogReading | None:
    """Read the log of changes up to the moment that a restore would go to; None: it has nothing to say about that.

    Raises SnapshotNotFound, SnapshotAmbiguous, Cancelled.
    """
    catalogue = survey.catalogue.value
    log = survey.gathered.log.value
    if catalogue is None or log is None:
        return None
    selection = moment_in_question(survey.assessment, catalogue, log, options)
    if selection is None:
        return None
    endpoints = [m.endpoint for m in survey.assessment.answering if m.verdict is not MemberVerdict.LEARNER]
    if survey.assessment.setback is not None:
        endpoints = []  # the members' revisions do not continue the revisions in the store
    return reader.read(selection, log, is_named=options.selector is not None, endpoints=endpoints)


def propose_recovery(
    survey: Survey,
    *,
    options: PlanOptions = DEFAULT_OPTIONS,
    tools: Sequence[EtcdVersion] | None = None,
    logged: LogReading | None = None,
) -> tuple[Candidate, ...]:
    """Return every option, least destructive first. `logged` is what `read_log` has read with the same options.

    Raises SnapshotNotFound, SnapshotAmbiguous.
    """
    uses = database_uses(survey.gathered.observation)
    return propose(Situation(survey.assessment, survey.catalogue, options, tools, uses, logged))


def plan_recovery(
    survey: Survey,
    candidates: Sequence[Candidate],
    *,
    author: PlanAuthor,
    chosen: Candidate | None = None,
    options: PlanOptions = DEFAULT_OPTIONS,
    find_lost: Callable[[Snapshot], LostFiles] | None = None,
) -> Plan:
    """Return the plan of `chosen`, else of the option that `options` names or that is recommended.

    `find_lost` asks the nodes which files they lack of a snapshot's companions. Raises NothingPossible, which says what
    each option lacks, and UsageError where there is nothing to recover.
    """
    taken = chosen or choose(candidates, options, assessment=survey.assessment)
    refused = [candidate for candidate in candidates if candidate is not taken]
    needs_files = taken.way in _NEEDS_ITS_FILES and not survey.assessment.is_talos
    companions = snapshot_with_companions(survey, taken) if needs_files else None
    plan = make_plan(
        Situation(survey.assessment, survey.catalogue, options),
        taken,
        origin=author.stamp(),
        refused=refused,
        lost_files=find_lost(companions) if find_lost and companions else NOTHING_LOST,
    )
    owners = survey.assessment.owners if plan.driven_nodes else ()
    return plan.model_copy(update={"pause_first": to_pause(owners), "afterwards": (*plan.afterwards, *to_wake(owners))})


def snapshot_with_companions(survey: Survey, taken: Candidate) -> Snapshot | None:
    """Return the snapshot that the plan uses, else the newest that has companions, if it has any."""
    catalogue = survey.catalogue.value
    for snapshot in reversed(catalogue.snapshots if catalogue else ()):
        is_meant = taken.way is not Way.RESTORE or str(snapshot.id) == taken.target
        if is_meant and snapshot.manifest.companions is not None:
            return snapshot
    return None


def facts_for(plan: Plan, survey: Survey) -> PlanFacts:
    """Return the plan's facts as they are now; the survey was made with the plan's own statements.

    The plan's snapshot counts as gone when the store says so, or says that it is damaged. A store that cannot be asked
    says neither.
    """
    snapshot_id = plan.facts.snapshot_id
    catalogue = survey.catalogue.value
    if catalogue is not None and snapshot_id:
        usable = {str(s.id) for s in catalogue.snapshots if not s.is_damaged}
        snapshot_id = snapshot_id if snapshot_id in usable else ""
    return facts_of(survey.assessment, snapshot_id=snapshot_id)


@dataclass(frozen=True, slots=True)
class LogReader:
    """Reads the log of changes for a plan, and what came behind the moment that is restored.

    Nothing is built, and nothing kept but a digest and a list: that shows before anything is decided whether a key
    opens the log, whether it is whole, and which revision the cluster had at a time. What ends the reading early is a
    value: the plan goes as far as the log does, and says so. The list goes on to this moment where a member answers:
    it still has what the log has not yet.

    `decoder` is called when the first segment is read, and raises where no key is at hand. `feeds` None: no member is
    asked.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    feeds: ChangeFeeds | None = None

    def read(
        self, selection: MomentSelection, log: ChangeLog, *, is_named: bool, endpoints: Sequence[str] = ()
    ) -> LogReading:
        """Read up to a moment; where a person named it, also everything behind it, the last from one of `endpoints`. Raises Cancelled."""
        wanted = selection.moment
        problem = ""
        reached = _Reached(wanted)
        try:
            if wanted.segments:
                reached.read(self._behind(wanted))
        except Cancelled:
            raise
        except EtcdDrError as error:
            mend = error.next_step or hint(
                "Check which period the change log covers:", ShellCommand("etcd-dr snapshot list")
            )
            problem = hint(f"the change log is readable only up to {moment(reached.at)}: {error}", mend)
        found = None
        if not problem or reached.changes:
            # Of a revision that was named it is known when it came, and not when the next one did.
            is_until_then = not problem and (wanted.revision is None or not is_named)
            found = reached.as_log_moment(max(wanted.at, reached.at) if is_until_then else reached.at)
        is_listed = is_named and bool(log.spans or endpoints)
        given_up = self._given_up(log, wanted, found, endpoints) if is_listed else None
        return LogReading(selection, found, pause=usual_pause(log), problem=problem, given_up=given_up)

    def _behind(self, moment: Moment) -> ChangesBehind:
        return ChangesBehind(moment, self.archive, self.decoder())

    def _given_up(self, log: ChangeLog, wanted: Moment, found: LogMoment | None, endpoints: Sequence[str]) -> GivenUp:
        revision = found.revision if found is not None else revision_of(wanted.snapshot)
        since = until = found.at if found is not None else wanted.snapshot.taken_at
        later = LaterChanges(revision)
        notes = list[str]()
        restored = restored_at(log, wanted)
        try:
            for span, is_whole in _as_much_as_fits(later_segments(log, wanted, revision=revision)):
                if restored is not None and span.since >= restored:
                    break
                if span.first > later.revision + LEAST_BUMP:
                    notes.append(
                        f"some of the changes recorded before {moment(span.since)} are no longer in the cluster, "
                        "because an earlier recovery discarded them"
                    )
                elif span.first > later.revision + 1:
                    notes.append(f"changes between {moment(until)} and {moment(span.since)} were not recorded")
                behind = self._behind(Moment(wanted.snapshot, span.segments, span.until, span.last))
                behind.revision = max(later.revision, span.first - 1)
                behind.cluster_id = None  # a recovery gives a new one
                later.take(behind)
                until = max(until, span.until)
                if not is_whole:
                    notes.append(f"changes after {moment(until)} are not listed because there are too many")
                    return later.given_up(since=since, until=until, notes=notes)
            if restored is not None:
                notes.append(
                    f"changes after {moment(restored)} are not listed because the cluster's revision went backward "
                    "when another tool restored a snapshot"
                )
            elif endpoints and self.feeds is not None:
                now = self.archive.context.clock.now()
                notes += self._take_last(
                    later, _Member(self.feeds, endpoints[0], self.archive.context.cancellation), since=until
                )
                until = now
        except Cancelled:
            raise
        except EtcdDrError as error:
            notes.append(f"changes after {moment(until)} are not listed: {error}")
        return later.given_up(since=since, until=until, notes=notes)

    @staticmethod
    def _take_last(later: LaterChanges, member: _Member, *, since: datetime) -> list[str]:
        """Take in what a member has behind the end of the log, and return what is not known of that time."""
        first = member.first_kept(behind=later.revision)
        is_short = first > later.revision + 1
        later.take(member.changes(since=first))
        told = (
            f"changes between {moment(since)} and revision {first - 1} cannot be listed because etcd has already "
            "compacted them"
        )
        return [told] if is_short else []


def _as_much_as_fits(spans: Iterator[Span]) -> Iterator[tuple[Span, bool]]:
    """Yield spans, the last one perhaps cut short, and whether each is whole."""
    left = _MOST_LATER_BYTES
    for span in spans:
        taken: list[Segment] = []
        for segment in span.segments:
            if taken and segment.size_bytes > left:
                yield Span(span.stretch, tuple(taken)), False
                return
            taken.append(segment)
            left -= segment.size_bytes
        yield span, True


@dataclass(frozen=True, slots=True)
class _Member:
    """One that answers, and what it still has. Raises as `ports.etcd.ChangeFeed`."""

    feeds: ChangeFeeds
    endpoint: str
    cancellation: Cancellation

    def first_kept(self, *, behind: int) -> int:
        """Return the first revision behind this one that it still has, or will have next."""
        try:
            with self._feed(behind) as feed:
                if feed.opened.revision > behind:  # else nothing was written since, and nothing may come
                    next(iter(feed))
                return behind + 1
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":  # nothing was written since
                return behind + 1
            return max(behind + 1, int(error.context.get("revision") or 0) + 1)

    def changes(self, *, since: int) -> Iterator[Change]:
        """Yield what it has from a revision on, until now."""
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
            if error.context.get("reason") != "future":  # nothing was written since
                raise

    @contextmanager
    def _feed(self, since: int) -> Iterator[ChangeFeed]:
        with (
            self.feeds.follow(self.endpoint, since=since, deadline=_FEED_SECONDS) as feed,
            self.cancellation.on_cancel(feed.cancel),
        ):
            yield feed


class _Reached:
    """How far the log was read behind a snapshot."""

    def __init__(self, wanted: Moment) -> None:
        self._stretch = wanted.segments[0].stretch if wanted.segments else wanted.snapshot.id
        self._sha256 = hashlib.sha256()
        self.revision = revision_of(wanted.snapshot)
        self.at: datetime = wanted.snapshot.taken_at
        self.changes = self.size_bytes = 0

    def read(self, behind: ChangesBehind) -> None:
        for part in behind.parts():
            for piece in part.pieces:
                self._sha256.update(piece)
                self.size_bytes += len(piece)
            self.changes += len(part)
            self.revision, self.at = behind.revision, max(self.at, behind.at)

    def as_log_moment(self, at: datetime) -> LogMoment:
        return LogMoment(
            revision=self.revision,
            at=at,
            stretch=str(self._stretch),
            changes=self.changes,
            size_bytes=self.size_bytes,
            digest=Digest.of_sha256(self._sha256.digest()),
        )
