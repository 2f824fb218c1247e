"""Decides what a restore does with each key."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from etcd_dr.domain.clients.leases import LeaseState
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import UsageError


class ConditionalWrite(NamedTuple):
    """Sets `key` to `value`, or deletes the key if `value` is None.

    The write applies only if the key was last modified at `expected_revision`. Revision 0 means that the key must not
    exist.
    """

    key: bytes
    value: bytes | None
    expected_revision: int


@dataclass(frozen=True, slots=True)
class RestoreMode:
    """The changes that a restore may make in addition to creating missing keys."""

    overwrite: bool = False
    prune: bool = False


class KeyAction(StrEnum):
    CREATE = "create"
    OVERWRITE = "overwrite"
    DELETE = "delete"
    UNCHANGED = "unchanged"
    KEPT_CHANGED = "kept-changed"
    KEPT_NEW = "kept-new"
    SKIPPED_LEASE = "skipped-lease"


WRITE_ACTIONS = (KeyAction.CREATE, KeyAction.OVERWRITE, KeyAction.DELETE)


class PlannedKey(NamedTuple):
    """The action for one key in the destination.

    `wanted` is the version in the source, and `current` is the version in the cluster at planning time. None means that
    the key does not exist there. With `--to-prefix`, `wanted.key` is the original key.
    """

    key: bytes
    action: KeyAction
    wanted: KeyVersion | None
    current: KeyVersion | None

    @property
    def write(self) -> ConditionalWrite:
        """The write that gives the key its wanted state, unless the key has changed since planning."""
        value = self.wanted.value if self.wanted else None
        return ConditionalWrite(self.key, value, self.current.revision if self.current else 0)

    @property
    def lease_state(self) -> LeaseState:
        """What has happened to a key that is skipped because of its lease."""
        former = self.wanted.lease if self.wanted else 0
        present = self.current.lease if self.current else 0
        if not former:
            return LeaseState.ACQUIRED
        if not present:
            return LeaseState.DELETED if self.current else LeaseState.ENDED
        return LeaseState.HELD if former == present else LeaseState.CHANGED_HANDS

    def is_satisfied_by(self, actual: KeyVersion | None) -> bool:
        return choose_action(self.wanted, actual, _CREATE_ONLY) is KeyAction.UNCHANGED


_CREATE_ONLY = RestoreMode()


def choose_action(wanted: KeyVersion | None, current: KeyVersion | None, mode: RestoreMode) -> KeyAction:
    # A put detaches a key from its lease, so a restored lock or registration would never expire.
    if (wanted and wanted.lease) or (current and current.lease):
        return KeyAction.SKIPPED_LEASE
    if current is None:
        return KeyAction.CREATE if wanted else KeyAction.UNCHANGED
    if wanted is None:
        return KeyAction.DELETE if mode.prune else KeyAction.KEPT_NEW
    if wanted.value == current.value:
        return KeyAction.UNCHANGED
    return KeyAction.OVERWRITE if mode.overwrite else KeyAction.KEPT_CHANGED


def choose_destination(source: KeyRange, to_prefix: bytes | None) -> KeyRange:
    """Return the range that a restore writes to.

    `to_prefix` replaces the source's prefix, or is prepended to a single key. Raises UsageError if the ranges overlap.
    """
    if to_prefix is None:
        return source
    destination = KeyRange(to_prefix + source.prefix if source.is_single_key else to_prefix, source.is_single_key)
    if destination.prefix in source or source.prefix in destination:
        raise UsageError(
            f"the destination ({destination}) overlaps the keys to restore ({source})",
            subject="--to-prefix",
            next_step="Specify --prefix and --to-prefix so that neither starts with the other.",
        )
    if not source.is_single_key and source.prefix.endswith(b"/") and to_prefix[-1:].isalnum():
        raise UsageError(
            f"the source ({source}) ends with a slash, but the destination ({destination}) does not",
            subject="--to-prefix",
            next_step="End --to-prefix with a slash, so that the copy is separate from other keys.",
        )
    return destination
