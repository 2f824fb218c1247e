"""The member lists that etcd stores on disk, and the differences between them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from etcd_dr.domain.cluster import Member, id_text

_HAS_SETTLED = re.compile(r"starting a new election|became leader|elected leader|ready to serve client requests")


_SWITCHED = re.compile(r"\b([0-9a-f]{1,16}) switched to configuration voters=\(([\d ]*)\)(?: learners=\(([\d ]*)\))?")


@dataclass(frozen=True, slots=True)
class RaftMembers:
    """Whom raft counts, by `meta/confState`."""

    voters: frozenset[int]
    learners: frozenset[int] = frozenset()


def raft_members_in_log(lines: Iterable[str], *, own_id: int) -> RaftMembers | None:
    """Return whom raft counted last by the log of this member, None where it does not say.

    raft.go, switchToConfig. A start goes through all changes again, one by one, and raft holds no election before it
    has applied them (raft.go, hup): what it says counts once something later shows that.
    """
    found = settled = None
    for line in lines:
        if (said := _SWITCHED.search(line)) is not None and int(said[1], 16) == own_id:
            found = RaftMembers(*(frozenset(map(int, (ids or "").split())) for ids in said.groups()[1:]))
            settled = None
        elif found is not None and _HAS_SETTLED.search(line):
            settled = found
    return settled


class Misrecorded(StrEnum):
    """What a member is really that a list is wrong about."""

    REMOVED = "removed"
    """It is listed, and is no member of the cluster."""
    LEARNER = "learner"
    """It is listed as a voter, there or by the cluster, and raft counts it as a learner."""
    VOTER = "voter"
    """It is listed as a learner, and raft counts its vote."""


@dataclass(frozen=True, slots=True)
class MisrecordedMember:
    """One member that a database's list is wrong about. `name` is empty for one that never started."""

    id: int
    name: str
    is_really: Misrecorded

    @property
    def label(self) -> str:
        return self.name or id_text(self.id)

    @property
    def is_removed(self) -> bool:
        return self.is_really is Misrecorded.REMOVED

    @property
    def said(self) -> str:
        """Name and id: after a restore the members have the names of those that were removed."""
        return f"{self.name or 'unnamed'} ({id_text(self.id)})"


class VoteWitness(StrEnum):
    """What contradicts a member list about a vote."""

    METRICS = "metrics"
    """The member's own gauge `etcd_server_is_learner`, which follows raft's log."""
    DATABASE = "database"
    """Raft's configuration in a database, on a node or of a snapshot."""


@dataclass(frozen=True, slots=True)
class DisputedVote:
    """A member whose vote the live member list is wrong about. `member` is as it is listed."""

    member: Member
    witness: VoteWitness

    @property
    def never_votes(self) -> bool:
        """Whether the list calls it a voter; else it votes, and the list calls it a learner."""
        return not self.member.is_learner


@dataclass(frozen=True, slots=True)
class StoredMembers:
    """What one database says. `own_id` is the member whose database it is, None where that is not known.

    `raft` None: it does not say, as with etcd 3.4, or its words are of the time before a restore.
    """

    members: tuple[Member, ...]
    removed_ids: frozenset[int]
    raft: RaftMembers | None
    own_id: int | None = None

    @classmethod
    def of(
        cls,
        members: Iterable[Member],
        raft: RaftMembers | None,
        *,
        removed_ids: Iterable[int] = (),
        own_id: int | None = None,
    ) -> StoredMembers:
        """Return what counts of the records of a database."""
        listed = tuple(members)
        ids = {member.id for member in listed}
        counted = raft.voters | raft.learners if raft is not None else frozenset()
        is_current = bool(counted) and counted <= ids and (own_id is None or own_id in counted)
        return cls(listed, frozenset(removed_ids), raft if is_current else None, own_id)

    def misrecorded(self, live: Iterable[Member] | None = None) -> tuple[MisrecordedMember, ...]:
        """Return every member that a list is wrong about, in the order of this one.

        `live` is the cluster's own member list as of the same moment; from before and after it, where it may change
        meanwhile: then only what both say counts. A list without the database's own member is none that counts, and
        nothing is said of it.
        """
        if self.own_id is not None and all(member.id != self.own_id for member in self.members):
            return ()
        known: dict[int, Member] | None = None if live is None else {}
        for member in live or ():
            if known is not None and (member.id not in known or member.is_learner):
                known[member.id] = member
        return tuple(
            MisrecordedMember(member.id, member.name or (known or {}).get(member.id, member).name, found)
            for member in self.members
            if (found := self._judge(member, known)) is not None
        )

    def _judge(self, member: Member, live: Mapping[int, Member] | None) -> Misrecorded | None:
        is_missing = live is not None and member.id not in live
        if self.raft is None:
            return Misrecorded.REMOVED if is_missing or member.id in self.removed_ids else None
        if member.id in self.raft.learners:
            # 3.5.16 changes the address in the v2 store only, 3.5.30 in both.
            lists = (member, live[member.id]) if live is not None and member.id in live else (member,)
            return Misrecorded.LEARNER if any(not each.is_learner for each in lists) else None
        # Whom raft counts was a member then, whatever a list says that is a moment older or younger.
        if member.id in self.raft.voters:
            return Misrecorded.VOTER if member.is_learner else None
        return Misrecorded.REMOVED if is_missing or self.own_id is not None else None

    @property
    def corrected(self) -> tuple[Member, ...]:
        """The members of the cluster as this database alone tells them, each with the vote that raft gives it."""
        return correct_members(self.members, self.misrecorded())


def correct_members(members: Iterable[Member], misrecorded: Iterable[MisrecordedMember]) -> tuple[Member, ...]:
    """Return a member list without what is wrong with it."""
    wrong = {each.id: each.is_really for each in misrecorded}
    return tuple(
        replace(member, is_learner=wrong[member.id] is Misrecorded.LEARNER) if member.id in wrong else member
        for member in members
        if wrong.get(member.id) is not Misrecorded.REMOVED
    )
