"""What a rule is, what it says of its codes, and what rules on a cluster look at.

- A rule looks at facts only: no clock, no I/O, no other rule's findings.
- A fact that is missing keeps a rule silent, unless its absence is the finding.
- A summary says what was seen, evidence holds the numbers, the next step ends in a command.
- Severity and meaning of a code stand once, in the decorator of the rule that finds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from functools import cached_property, partial
from typing import Any

from etcd_dr.domain.findings import Code, EvidenceValue, Finding, Severity
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, HostsObservation, TalosObservation
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.cluster_view import ClusterView, local_faults
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, EndpointObservation, Observation
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict, judge_quorum
from etcd_dr.domain.nodes.platforms import Platform, platform_named
from etcd_dr.domain.nodes.statefulset import StatefulSet, StatefulSetReport
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.thresholds import Thresholds


@dataclass(frozen=True, slots=True)
class Found:
    """What a rule's function yields; the rule makes a `Finding` of it (domain/health/report.py).

    `code` is needed where the rule has several, `severity` where it is not the usual one of the code, `member` where
    the rule looks at more than one.
    """

    summary: str
    next_step: str
    member: str | None = None
    evidence: Mapping[str, EvidenceValue] = field(default_factory=dict)
    about: str = ""
    code: str = ""
    severity: Severity | None = None

    @classmethod
    def of(cls, judged: Any, **more: Any) -> Found:
        """Return what was judged elsewhere already, so that commands and readiness say the same;
        `more` are other fields."""
        known = {name: getattr(judged, name) for name in ("evidence", "code", "severity") if hasattr(judged, name)}
        return cls(judged.summary, judged.next_step, **known | more)


@dataclass(frozen=True, slots=True)
class Rule:
    """A function that judges a `subject`, or one of several, with the codes that it may find.

    `parts` gives what it is asked of, one after the other: the label for `Found.member`, or None, then the arguments.
    """

    subject: type | tuple[type, ...]
    codes: tuple[Code, ...]
    parts: Callable[[Any], Iterable[tuple[Any, ...]]]
    judge: Callable[..., Iterable[Found]]

    def findings(self, seen: object) -> Iterator[Finding]:
        for label, *part in self.parts(seen):
            for found in self.judge(*part):
                code = next(code for code in self.codes if found.code in ("", code.name))
                severity = found.severity or code.severities[0]
                member = found.member if label is None else label
                yield Finding(code.name, severity, found.summary, found.next_step, member, found.evidence, found.about)


@dataclass(frozen=True)
class ClusterRound:
    """One health round with everything that rules may weigh.

    `history` is oldest first, without this round; without it, rules that need one stay silent, and without `snapshots`
    those on the store. `platform` is `talos`, `static-pod`, `systemd` or `local`, and chooses the commands that next
    steps offer; empty where the configuration does not say. `pods` is the StatefulSet that the members run in. No
    `slots`: what follows is worked out once, when the first rule asks.
    """

    observation: Observation
    _: KW_ONLY
    history: Sequence[Observation] = ()
    thresholds: Thresholds = field(default_factory=Thresholds)
    snapshots: SnapshotFacts | None = None
    platform: str = ""
    pods: Answer[StatefulSetReport] = NOT_ASKED

    @cached_property
    def view(self) -> ClusterView:
        newest = self.snapshots.newest if self.snapshots else None
        return ClusterView.of(
            self.observation,
            expected_cluster_ids=self.snapshots.marker_cluster_ids if self.snapshots else (),
            misrecorded=newest.database.misrecorded_members if newest else (),
        )

    @cached_property
    def quorum(self) -> Quorum:
        if not self.observation.endpoints:
            return Quorum(QuorumVerdict.NOT_ASKED, "only backups are monitored, because no members are configured")
        is_our_fault = len(local_faults(self.observation)) == len(self.observation.endpoints)  # of all that are silent
        ask_the_nodes = "etcd-dr doctor" if self.commands.is_examined else ""
        return judge_quorum(self.view, is_our_fault=is_our_fault, ask_the_nodes=ask_the_nodes)

    @property
    def commands(self) -> Platform:
        """What next steps offer."""
        return platform_named(self.platform)

    @property
    def now(self) -> datetime:
        return self.observation.taken_at

    @cached_property
    def past(self) -> Mapping[int, Sequence[tuple[datetime, EndpointObservation]]]:
        """Earlier answers of each member, by id, oldest first."""
        found: dict[int, list[tuple[datetime, EndpointObservation]]] = {}
        for earlier in self.history:
            for endpoint in earlier.endpoints:
                status = endpoint.latest_status
                if status is not None and status.cluster_id == self.view.cluster_id:
                    found.setdefault(status.member_id, []).append((earlier.taken_at, endpoint))
        return found

    def has_members_of(self, snapshot: Manifest) -> bool:
        """Whether a snapshot was taken of these members: Talos tells no cluster id."""
        index = max((status.raft_index for _, status in self.view.statuses), default=0)
        return snapshot.is_of([row.member.id for row in self.view.listed], raft_index=index, at=self.now)

    def oldest_within(
        self, endpoint: EndpointObservation, window_seconds: float
    ) -> tuple[datetime, EndpointObservation] | None:
        """Return this member's oldest answer that is not older than the window, or None."""
        answers = self.past.get(self.view.member_id(endpoint), ())
        return next((a for a in answers if (self.now - a[0]).total_seconds() <= window_seconds), None)


@dataclass(frozen=True, slots=True)
class PodsSeen:
    """A StatefulSet, with the highest `revision` that its members answered and what the store says, where those were asked."""

    report: StatefulSetReport
    now: datetime
    revision: int | None = None
    snapshots: SnapshotFacts | None = None

    def revision_stored_before(self, moment: datetime) -> int | None:
        """Return the revision of the last snapshot that was taken before; None where there is none."""
        stored = self.snapshots.catalogue.snapshots if self.snapshots else ()
        return next((s.summary.revision for s in reversed(stored) if s.taken_at < moment), None)


def rules_on(
    subject: type | tuple[type, ...], parts: Callable[[Any], Iterable[tuple[Any, ...]]] = lambda seen: ((None, seen),)
) -> Callable[..., Callable[[Callable[..., Iterable[Found]]], Rule]]:
    """Return the decorator of rules on a subject as a whole, or on each of its parts; it takes their codes."""
    return lambda *codes: partial(Rule, subject, codes, parts)


def _stored(seen: ClusterRound | ControlPlaneObservation) -> Iterator[tuple[None, SnapshotFacts, datetime]]:
    if seen.snapshots is not None:
        yield None, seen.snapshots, seen.now if isinstance(seen, ClusterRound) else seen.taken_at


def _pods(seen: ClusterRound | HostsObservation) -> Answer[StatefulSetReport]:
    """Where the doctor makes a health round, that judges the set."""
    if isinstance(seen, ClusterRound):
        return seen.pods
    return Answer(seen.pods) if seen.quorum is None else NOT_ASKED


def _asked_for_pods(seen: ClusterRound | HostsObservation) -> Iterator[tuple[None, StatefulSetReport | None, str]]:
    if (answer := _pods(seen)).was_asked:
        yield None, answer.value, answer.failure.message if answer.failure else ""


def _statefulset(seen: ClusterRound | HostsObservation) -> Iterator[tuple[None, PodsSeen, StatefulSet]]:
    report = _pods(seen).value
    if report is None or report.statefulset is None:
        return
    if isinstance(seen, ClusterRound):
        revision = max((status.revision for _, status in seen.view.statuses), default=None)
        yield None, PodsSeen(report, seen.now, revision, seen.snapshots), report.statefulset
    else:
        yield None, PodsSeen(report, seen.taken_at, None, seen.snapshots), report.statefulset


cluster = rules_on(ClusterRound)
member = rules_on(
    ClusterRound, lambda seen: ((seen.view.label_of(e), seen, e, status) for e, status in seen.view.statuses)
)
"""Asked of each member that answers."""
store = rules_on((ClusterRound, ControlPlaneObservation), _stored)
"""On what the store says, whoever looks: a health round, or the doctor at nodes without one."""
pods_api = rules_on((ClusterRound, HostsObservation), _asked_for_pods)
"""On what the Kubernetes API answered when it was asked for the StatefulSet, or on why it did not."""
statefulset = rules_on((ClusterRound, HostsObservation), _statefulset)
"""On a StatefulSet that is there, whoever looks."""
nodes = rules_on(ControlPlaneObservation)
"""On a control plane, however its nodes are reached."""
hosts = rules_on(HostsObservation)
host = rules_on(HostsObservation, lambda seen: ((node.name, seen, node) for node in seen.nodes))
talos = rules_on(TalosObservation)
talos_node = rules_on(TalosObservation, lambda seen: ((node.address, seen, node) for node in seen.control_planes))
talos_machine = rules_on(TalosObservation, lambda seen: ((node.address, seen, node) for node in seen.nodes))
"""Asked of workers, too, where they are among the nodes."""


def listing(values: Iterable[object]) -> str:
    """Return evidence that has several values as one text."""
    return ", ".join(str(value) for value in values)
