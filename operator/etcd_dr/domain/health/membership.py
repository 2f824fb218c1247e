"""Who belongs to a cluster and who votes, where etcd's own records contradict each other.

etcd keeps its members several times, and up to 3.7 these may differ for years without anybody noticing:

| record | where | who believes it | | --- | --- | --- | | the member list | 3.4 and 3.5: the v2 store; from 3.6 on the
bucket `members` of the database | MemberList, Status, people | | the bucket `members` | the database; unused by 3.4 and
3.5 | 3.6 and newer | | raft's configuration | the log; since 3.5 also `meta/confState` of the database | elections and
commits: it alone counts votes |

- A learner whose address was changed on 3.4 or 3.5 is a voter in the member list for ever (`member update` sends its
  addresses alone), never votes, and cannot be promoted. Raft's configuration knows, and its own gauge
  `etcd_server_is_learner` if it joined from the log.
- One that was promoted on 3.5.1 to 3.5.19 stays a learner in the bucket (etcd-io/etcd#19557).
- `etcdctl snapshot restore` of 3.4 leaves the members of before in the bucket, as `--force-new-cluster` does before
  3.5.22 (etcd-io/etcd#20967).
- No later change of the cluster takes any of that back: an id is never used again. So an old database
  proves it as well.
- A restore by 3.5 or newer writes the bucket anew and leaves raft's configuration of before in `meta`: that one has
  members that the bucket lacks, and does not count.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from etcd_dr.domain.cluster import EtcdVersion, Member, id_text
from etcd_dr.domain.nodes.platforms import Platform
from etcd_dr.hints import ShellCommand, hint

_ANY_PLATFORM = Platform()
_SWITCHED = re.compile(r"\b([0-9a-f]{1,16}) switched to configuration voters=\(([\d ]*)\)(?: learners=\(([\d ]*)\))?")
_HAS_SETTLED = re.compile(r"starting a new election|became leader|elected leader|ready to serve client requests")
_CORRECTED_AT_A_START = hint(
    "etcd 3.6 corrects the membership record when a member starts. To check whether the record was corrected, take "
    "a new snapshot:",
    ShellCommand("etcd-dr snapshot save"),
)
_WAIT_FOR_EACH = hint("After each restart, wait until the member is healthy:", ShellCommand("etcd-dr health"))
_CHECK_AGAIN = hint("Then take a new snapshot to check the result:", ShellCommand("etcd-dr snapshot save"))
_JOIN_ANEW = hint(
    "These members can no longer be promoted. While the cluster has quorum, replace each one: remove it by ID, move "
    "its data directory aside, add it again as a learner, and promote it. List the members:",
    ShellCommand("etcd-dr members"),
)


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


@dataclass(frozen=True, slots=True)
class MembershipAdvice:
    """What one kind of wrong record means, and what to do about it. `next_step` is a hint.

    `is_note`: it does no harm before an upgrade that is far off, as on 3.4: each snapshot would warn of it for years.
    """

    is_really: Misrecorded
    summary: str
    next_step: str
    is_note: bool = False


def advise(
    misrecorded: Iterable[MisrecordedMember],
    *,
    owner: str,
    version: EtcdVersion | None,
    commands: Platform = _ANY_PLATFORM,
) -> tuple[MembershipAdvice, ...]:
    """Return what is to be said of a database, whose member is `owner` and runs this release; None: not known."""
    found = tuple(misrecorded)
    names = {kind: [each.said for each in found if each.is_really is kind] for kind in Misrecorded}
    minor = version.minor_line if version is not None else (3, 5)
    return tuple(
        MembershipAdvice(kind, _MEANINGS[kind].format(owner=owner, names=", ".join(names[kind])), next_step, is_note)
        for kind, next_step, is_note in (
            (Misrecorded.REMOVED, _clear_removed(minor, commands), minor < (3, 5)),
            (Misrecorded.LEARNER, _JOIN_ANEW, False),
            (Misrecorded.VOTER, _restart_twice(commands) if minor < (3, 6) else _CORRECTED_AT_A_START, True),
        )
        if names[kind]
    )


def _clear_removed(minor: tuple[int, int], commands: Platform) -> str:
    """Return the cure on a minor.

    3.6 removes a member from the v2 store as well, and ends where that lacks it (storev2.go,
    mustDeleteMemberFromStore). A raft snapshot that 3.6 writes has all members of the database, and the next start
    reads the v2 store from there. From then on 3.6 can remove them, and 3.5 takes them for members, too: it clears
    nothing any more.
    """
    remove = commands.remove_member("ID")
    if minor >= (3, 7):
        return hint(
            "If the cluster has quorum, remove each of these members by ID:",
            ShellCommand(remove),
            "If quorum is lost, first roll back to etcd 3.6, which does not count them as voting members:",
            ShellCommand("etcd-dr upgrade back --to 3.6"),
        )
    if minor == (3, 6):
        return hint(
            "Do not remove these members yet. On etcd 3.6, `member remove` would crash all members, and they would "
            "fail to restart. Take a snapshot first:",
            ShellCommand("etcd-dr snapshot save"),
            "Next, make every member write a new raft snapshot, which will include the stale members.",
            commands.renew_raft_snapshots(),
            "Wait until every member has written a new raft snapshot. Then remove each stale member by ID:",
            ShellCommand(remove),
        )
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_repairing(commands)}, one member at a time. "
        "These releases remove stale members from the database at startup. If a member already runs one of them, a "
        "restart is enough.",
        _WAIT_FOR_EACH,
        "If the cluster has run etcd 3.6, a stale member may still be in the member list. In that case, remove the "
        "member by ID while all members run 3.5:",
        ShellCommand(remove),
        _CHECK_AGAIN,
    )


def _repairing(commands: Platform) -> str:
    return f"etcd 3.5.26 or a later 3.5 release{commands.releases_with('3.5.26')}"


def _restart_twice(commands: Platform) -> str:
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_repairing(commands)}, one member at a time.",
        _WAIT_FOR_EACH,
        "After all members are upgraded, restart the affected members again. Only these releases correct the "
        "membership record in the database, and only at startup.",
        _CHECK_AGAIN,
    )


_MEANINGS = {
    Misrecorded.REMOVED: (
        "the database of {owner} still lists removed members: {names}. etcd 3.6 treats them as members again, and "
        "etcd 3.7 counts them as voting members, which can cause quorum loss"
    ),
    Misrecorded.LEARNER: (
        "the member list incorrectly shows these learners as voting members: {names}. Their addresses were "
        "changed before promotion, and raft still treats them as learners"
    ),
    Misrecorded.VOTER: (
        "the database of {owner} lists promoted voting members as learners: {names}. etcd 3.5 and earlier "
        "ignore this record, but etcd 3.6 uses it and may fail to start if two members are affected"
    ),
}
