"""Everything that is known before an upgrade: what comes, what runs, and what each member's next start will go by.

What could not be looked at is as much a part of it as the rest: `unseen` lists it, and without that
nothing is called sound.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property

from etcd_dr.domain.cluster import EtcdVersion, Member
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.health.findings.rule import ClusterRound, rules_on
from etcd_dr.domain.members.member_records import DATABASE, FILES, MemberRecords
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.nodes.platforms import Platform
from etcd_dr.domain.nodes.releases import ComingEtcd, Minor, minor_text, minors_between
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import MisrecordedMember

SETTINGS = "settings"
PLACES = (*FILES, SETTINGS)
"""What a start goes by."""
PROGRAM_OF = "program-before-upgrade/"
"""Begins the labels of a snapshot that name the program or image that a node ran then."""
BELIEVES_ITS_DATABASE: Minor = (3, 6)
"""The first minor that takes the member list of its database for the members of the cluster."""


@dataclass(frozen=True, slots=True)
class SurveyedMember:
    """What is known of one member. `member_id` None: it is not known which member a file is of.

    `running` is the release that answers, `settings` what its node starts it with, `program` its image or program
    there. `unseen` says of each place why it was not looked at. `node` is the name of its node in the configuration or
    its address, empty where none was reached.
    """

    label: str
    member_id: int | None = None
    running: EtcdVersion | None = None
    records: MemberRecords | None = None
    settings: WrittenSettings | None = None
    program: str = ""
    unseen: Mapping[str, str] = field(default_factory=dict)
    node: str = ""

    @property
    def places(self) -> Mapping[str, str]:
        """Each place with why it was not read; empty where it was."""
        unread = self.records.unread if self.records is not None else {}
        return {place: self.unseen.get(place) or unread.get(place, "") for place in PLACES}

    @property
    def seen(self) -> list[str]:
        return [place for place, why in self.places.items() if not why]

    def with_database(self, database: DatabasePeek) -> SurveyedMember:
        """Return it with what its database says after all."""
        records = self.records or MemberRecords(self.member_id)
        unread, unseen = (
            {k: why for k, why in each.items() if k != DATABASE} for each in (records.unread, self.unseen)
        )
        return replace(self, records=replace(records, database=database, unread=unread), unseen=unseen)


@dataclass(frozen=True, slots=True)
class KeptSnapshot:
    """A proven snapshot that leads back: pinned, of the minor that ran before, and of the same members.

    It needs no record of its own: its manifest and its labels say all of this. `programs` are those
    that ran then, by node.
    """

    id: str
    taken_at: datetime
    version: EtcdVersion
    revision: int
    members: frozenset[str]
    programs: Mapping[str, str] = field(default_factory=dict)
    is_encrypted: bool = False

    @classmethod
    def of(cls, snapshot: Snapshot) -> KeptSnapshot | None:
        """Return it where it is known which etcd it is of."""
        of = snapshot.manifest
        labels = snapshot.summary.labels
        version = EtcdVersion.parse(of.source.etcd_version or "")
        programs = {name.removeprefix(PROGRAM_OF): labels[name] for name in labels if name.startswith(PROGRAM_OF)}
        members = frozenset(member.id for member in of.topology)
        facts = (of.database.revision, members, programs, snapshot.is_encrypted)
        return cls(of.id, snapshot.taken_at, version, *facts) if version is not None else None


def find_kept(catalogue: Catalogue, *, minor: Minor | None) -> KeptSnapshot | None:
    """Return the newest snapshot that leads back to a minor; None: to any."""
    kept = (KeptSnapshot.of(snapshot) for snapshot in catalogue.snapshots if snapshot.is_pinned and snapshot.is_proven)
    fitting = (each for each in kept if each and minor in (None, each.version.minor_line))
    return max(fitting, key=lambda each: each.taken_at, default=None)


def live_members(cluster: ClusterRound, running: EtcdVersion) -> tuple[Member, ...] | None:
    """Return the cluster's own member list where it counts: 3.6 and newer show what their database says."""
    listed = cluster.view.shown
    return listed.members if listed is not None and running.minor_line < BELIEVES_ITS_DATABASE else None


@dataclass(frozen=True)
class UpgradeSurvey:
    """`running` is the lowest release of the members, or the one that a file was written by; without
    `knows_patch` only its minor counts.

    `asked` is what the user wrote behind --to. `cluster` None: no member was asked. `kept` is the snapshot that leads
    back; `has_store`: there is a store to keep one in. `unasked` are things of the cluster as a whole that could not be
    looked at, each with its reason. No `slots`: what databases are wrong about is worked out once.
    """

    coming: ComingEtcd
    running: EtcdVersion
    members: Sequence[SurveyedMember]
    commands: Platform
    asked: str = ""
    knows_patch: bool = True
    cluster: ClusterRound | None = None
    kept: KeptSnapshot | None = None
    has_store: bool = False
    unasked: Mapping[str, str] = field(default_factory=dict)

    @property
    def minors(self) -> tuple[Minor, ...]:
        """The minors that the upgrade comes to; none where only the patch changes."""
        return minors_between(self.running.minor_line, self.coming.minor)

    @property
    def runs(self) -> str:
        """What runs now, as far as it is known."""
        return str(self.running) if self.knows_patch else minor_text(self.running.minor_line)

    def reaches(self, *minor: int) -> bool:
        """Whether a minor begins with this upgrade."""
        return minor in self.minors

    @property
    def ends_at_own_requests(self) -> bool:
        """Whether the coming release ends at v2 requests that 3.5 itself left in the log: 3.7.0 to 3.7.3."""
        return self.reaches(3, 7) and self.coming.is_before(4)

    @property
    def live(self) -> tuple[Member, ...] | None:
        return live_members(self.cluster, self.running) if self.cluster is not None else None

    @cached_property
    def misrecorded(self) -> Sequence[tuple[SurveyedMember, tuple[MisrecordedMember, ...]]]:
        """The members whose database is wrong about some, each with these. One that answers belongs to the cluster."""
        answering = {status.member_id for _, status in self.cluster.view.statuses} if self.cluster is not None else ()
        found = (
            (member, tuple(each for each in wrong if not (each.is_removed and each.id in answering)))
            for member in self.members
            if member.records is not None and (wrong := member.records.misrecorded(self.live))
        )
        return [(member, wrong) for member, wrong in found if wrong]

    @cached_property
    def removed_ids(self) -> frozenset[int]:
        """Members that databases have, and 3.6 lists, and that are none: they have no node, and
        nobody can bring them back."""
        return frozenset(each.id for _, wrong in self.misrecorded for each in wrong if each.is_removed)

    @property
    def unseen(self) -> Iterator[tuple[str, str, str]]:
        """Yield what was not looked at: the member (empty: the cluster), the place, and why."""
        yield from (("", thing, why) for thing, why in self.unasked.items())
        for member in self.members:
            if member.member_id not in self.removed_ids:
                yield from ((member.label, place, why) for place, why in member.places.items() if why)


upgrade_rule = rules_on(UpgradeSurvey)
"""On an upgrade that is planned."""
