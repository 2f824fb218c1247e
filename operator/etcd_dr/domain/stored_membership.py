"""The member lists that etcd stores on disk, and the differences between them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from etcd_dr.domain.cluster import Member, format_etcd_id

_REPLAY_FINISHED = re.compile(r"starting a new election|became leader|elected leader|ready to serve client requests")


_CONFIGURATION_SWITCH = re.compile(
    r"\b([0-9a-f]{1,16}) switched to configuration voters=\(([\d ]*)\)(?: learners=\(([\d ]*)\))?"
)


@dataclass(frozen=True, slots=True)
class RaftMembers:
    """The voters and learners in a raft configuration, as stored in `meta/confState`."""

    voters: frozenset[int]
    learners: frozenset[int] = frozenset()


def raft_members_in_log(lines: Iterable[str], *, own_id: int) -> RaftMembers | None:
    """Return the last raft configuration in a member's log output, or None if it cannot be determined.

    At startup, raft replays and logs every configuration change (raft.go, switchToConfig), so a logged configuration
    may be outdated. A configuration is used only if the log later shows an election or reports that the member is
    ready, because raft does not start an election until all changes are applied (raft.go, hup).
    """
    latest = confirmed = None
    for line in lines:
        if (match := _CONFIGURATION_SWITCH.search(line)) is not None and int(match[1], 16) == own_id:
            latest = RaftMembers(*(frozenset(map(int, (ids or "").split())) for ids in match.groups()[1:]))
            confirmed = None
        elif latest is not None and _REPLAY_FINISHED.search(line):
            confirmed = latest
    return confirmed


class ActualRole(StrEnum):
    """A member's actual role when it differs from the member list."""

    REMOVED = "removed"
    """The member is listed but no longer belongs to the cluster."""
    LEARNER = "learner"
    """The member is a raft learner, but the stored or live member list shows it as a voter."""
    VOTER = "voter"
    """The member is a raft voter, but is listed as a learner."""


@dataclass(frozen=True, slots=True)
class MisrecordedMember:
    """A member with an incorrect database record. `name` is empty if the member never started."""

    id: int
    name: str
    actual_role: ActualRole

    @property
    def label(self) -> str:
        return self.name or format_etcd_id(self.id)

    @property
    def is_removed(self) -> bool:
        return self.actual_role is ActualRole.REMOVED

    @property
    def name_and_id(self) -> str:
        """The name and ID. The ID is included because restored members reuse the names of removed members."""
        return f"{self.name or 'unnamed'} ({format_etcd_id(self.id)})"


class RoleEvidence(StrEnum):
    """The data source showing that a member is incorrectly listed as a voter or learner."""

    METRICS = "metrics"
    """The member's `etcd_server_is_learner` metric, which reflects the raft log."""
    DATABASE = "database"
    """The raft configuration in a member's database or in a snapshot."""


@dataclass(frozen=True, slots=True)
class RoleMismatch:
    """A member whose role (voter or learner) is incorrect in the live member list."""

    member: Member
    evidence: RoleEvidence

    @property
    def is_actually_learner(self) -> bool:
        return not self.member.is_learner


@dataclass(frozen=True, slots=True)
class StoredMembers:
    """The cluster membership according to one database.

    `own_id` is the ID of the member that owns the database, if known. `raft` is None if the raft configuration is
    missing, as in etcd 3.4, or if it predates a restore.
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
        listed = tuple(members)
        ids = {member.id for member in listed}
        raft_ids = raft.voters | raft.learners if raft is not None else frozenset()
        is_current = bool(raft_ids) and raft_ids <= ids and (own_id is None or own_id in raft_ids)
        return cls(listed, frozenset(removed_ids), raft if is_current else None, own_id)

    def misrecorded(self, live: Iterable[Member] | None = None) -> tuple[MisrecordedMember, ...]:
        """Return the members that are recorded incorrectly in the database, in storage order.

        `live` is the running cluster's member list when the database was read. If membership may have changed during
        the read, pass the old and new lists concatenated. An entry is then reported only if it conflicts with both.

        If the local member is missing from the database, the stored list is unreliable and the result is empty.
        """
        if self.own_id is not None and all(member.id != self.own_id for member in self.members):
            return ()

        live_by_id: dict[int, Member] = {}
        for member in live or ():
            if member.id not in live_by_id or member.is_learner:
                live_by_id[member.id] = member

        misrecorded = []
        for member in self.members:
            role = self._detect_mismatch(member, None if live is None else live_by_id)
            if role is not None:
                name = member.name or live_by_id.get(member.id, member).name
                misrecorded.append(MisrecordedMember(member.id, name, role))
        return tuple(misrecorded)

    def _detect_mismatch(self, member: Member, live: Mapping[int, Member] | None) -> ActualRole | None:
        is_missing = live is not None and member.id not in live
        if self.raft is None:
            return ActualRole.REMOVED if is_missing or member.id in self.removed_ids else None
        if member.id in self.raft.learners:
            # Check both lists. An address update changes only the v2 store in etcd 3.5.16, but both stores in 3.5.30.
            entries = (member, live[member.id]) if live is not None and member.id in live else (member,)
            return ActualRole.LEARNER if any(not entry.is_learner for entry in entries) else None
        # The raft configuration takes precedence, because the live list may be slightly older or newer.
        if member.id in self.raft.voters:
            return ActualRole.VOTER if member.is_learner else None
        return ActualRole.REMOVED if is_missing or self.own_id is not None else None

    @property
    def corrected(self) -> tuple[Member, ...]:
        return correct_members(self.members, self.misrecorded())


def correct_members(members: Iterable[Member], misrecorded: Iterable[MisrecordedMember]) -> tuple[Member, ...]:
    actual_roles = {entry.id: entry.actual_role for entry in misrecorded}
    return tuple(
        replace(member, is_learner=actual_roles[member.id] is ActualRole.LEARNER)
        if member.id in actual_roles
        else member
        for member in members
        if actual_roles.get(member.id) is not ActualRole.REMOVED
    )
