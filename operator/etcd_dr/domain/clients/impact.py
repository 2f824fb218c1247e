"""The consequences of a restore for clients other than Kubernetes, as they are stored in plans, journals and reports."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import groupby

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.clients.leases import LeaseDecision, LeaseState, folder_of
from etcd_dr.domain.sealed import hide_text
from etcd_dr.domain.text import escape_unprintable

LEASES_CHECK = "clients.leases"
_MAX_PREFIXES = 20
_MAX_NAMES = 3
_MAX_NAME_BYTES = 200


class LaterChange(StrEnum):
    """What has happened to any other key since the restore point."""

    MODIFIED = "modified"
    CREATED = "created"
    DELETED = "deleted"


class _ClientRecord(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class KeyGroup(_ClientRecord):
    """Keys with the same prefix and the same fate."""

    prefix: str
    state: str = Field(description="what has happened to the keys since the restore point")
    follows_newer_state: bool = Field(default=False, description="whether etcd-dr changes the restored data to match")
    is_data: bool = Field(default=False, description="whether the keys' leases are too long for locks")
    blocked_seconds: int = Field(
        default=0, exclude_if=lambda value: not value, description="the longest time for which a key is blocked"
    )
    may_be_data: bool = Field(
        default=False,
        exclude_if=lambda value: not value,
        description="whether blocking discards values that may not be locks, and would be valid for a long time",
    )
    count: int
    names: tuple[str, ...] = Field(description="the first few keys, without the prefix")


class ClientImpact(_ClientRecord):
    """The keys outside Kubernetes that have a lease or have changed. Values are never included."""

    compared_with: str = Field(default="", description="the newer state; empty if there is none")
    is_final: bool = Field(default=False, description="whether the keys are compared again after etcd has stopped")
    leased: tuple[KeyGroup, ...] = Field(default=(), description="the keys with a lease, ordered by danger")
    changed: tuple[KeyGroup, ...] = Field(default=(), description="the other changed keys")
    is_examined: bool = Field(default=True, description="false if not even the restore point could be read")
    notes: tuple[str, ...] = Field(default=(), description="why the comparison is incomplete")
    ended_leases: int = Field(
        default=0, exclude_if=lambda value: not value, description="the number of leases that are not restored"
    )
    wait_seconds: int = Field(
        default=0, exclude_if=lambda value: not value, description="how long etcd stays down, so that leases expire"
    )

    @property
    def may_have_leases(self) -> bool:
        return bool(self.leased or self.ended_leases or self.wait_seconds) or not self.is_examined

    @property
    def blocked(self) -> list[KeyGroup]:
        return [group for group in self.leased if group.blocked_seconds]

    @property
    def possible_data(self) -> list[KeyGroup]:
        return [group for group in self.leased if group.may_be_data]

    @property
    def doubtful(self) -> list[KeyGroup]:
        """The keys that may return to a holder that has lost them, as they do with `--exact`."""
        safe_states = {LeaseState.ACQUIRED, *((LeaseState.HELD, LeaseState.DELETED) if self.is_final else ())}
        unchanged = (g for g in self.leased if not (g.follows_newer_state or g.blocked_seconds or g.is_data))
        return [group for group in unchanged if group.state not in safe_states]

    def without_names(self) -> ClientImpact:
        """Return a copy with only the number of keys in each group."""

        def counts(groups: Iterable[KeyGroup]) -> tuple[KeyGroup, ...]:
            return tuple(group.model_copy(update={"prefix": "", "names": ()}) for group in groups)

        notes = tuple(map(hide_text, self.notes))
        return self.model_copy(update={"leased": counts(self.leased), "changed": counts(self.changed), "notes": notes})


def group_leased_keys(decisions: Iterable[LeaseDecision]) -> tuple[KeyGroup, ...]:
    states = list(LeaseState)

    def fate(decision: LeaseDecision) -> tuple[int, ...]:
        outcome = (decision.follows_newer_state, decision.blocked_seconds > 0, decision.may_be_data)
        return decision.is_data, states.index(decision.state), *outcome

    groups: list[KeyGroup] = []
    for _, members in groupby(sorted(decisions, key=fate), key=fate):
        alike = list(members)
        longest = max(alike, key=lambda decision: decision.blocked_seconds)
        update = {name: value for name, value in longest._asdict().items() if name not in ("key", "state")}
        by_prefix = group_by_prefix((decision.key for decision in alike), state=longest.state)
        groups += (group.model_copy(update=update) for group in by_prefix)
    return tuple(groups)


def group_by_prefix(keys: Iterable[bytes], *, state: str) -> Iterator[KeyGroup]:
    """Group the keys by their folders. If there are too many, the deepest folders with most siblings are merged."""
    folders: dict[bytes, list[bytes]] = defaultdict(list)
    for key in keys:
        folders[folder_of(key)].append(key)
    while len(folders) > _MAX_PREFIXES:
        depth = max(folder.count(b"/") for folder in folders)
        children: dict[bytes, list[bytes]] = defaultdict(list)
        for folder in (folder for folder in folders if folder.count(b"/") == depth):
            children[folder_of(folder[:-1])].append(folder)
        for parent in sorted(children, key=lambda parent: -len(children[parent])):
            if len(folders) > _MAX_PREFIXES:
                folders[parent] += (key for folder in children[parent] for key in folders.pop(folder))
    for prefix, members in sorted(folders.items()):
        yield KeyGroup(
            prefix=_as_text(prefix),
            state=str(state),
            count=len(members),
            names=tuple(_as_text(key.removeprefix(prefix)) for key in sorted(members)[:_MAX_NAMES]),
        )


def _as_text(name: bytes) -> str:
    text = escape_unprintable(name[:_MAX_NAME_BYTES].decode(errors="backslashreplace"))
    return text + "..." * (len(name) > _MAX_NAME_BYTES)
