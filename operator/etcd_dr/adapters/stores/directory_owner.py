"""Determines whose directory store root is writing to, and repairs and explains what root has left there."""

from __future__ import annotations

import os
import stat
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from etcd_dr.adapters.ownership import hand_over_entry
from etcd_dr.hints import ShellCommand, hint


class StoreOwner(NamedTuple):
    directory: os.stat_result
    """The deepest directory on the path to the backups that does not belong to root."""
    depth: int
    """The number of folders from the store's root to that directory."""
    is_only_user: bool
    """Whether only the owner can write to that directory, and root has no backups of its own under it."""


def find_owner(root: int, backup_folders: Sequence[str]) -> StoreOwner | None:
    """Return the user whose store this is, or None if it is root's.

    The store's root alone cannot decide this, because a Kubernetes volume belongs to root, whoever uses it.
    """
    directories = [os.fstat(folder) for folder in _descend(root, backup_folders)]
    for depth, directory in reversed(list(enumerate(directories))):
        if directory.st_uid != 0:
            is_shared = bool(directory.st_mode & (stat.S_IWGRP | stat.S_IWOTH))
            has_backups_of_root = depth < len(backup_folders) < len(directories)
            return StoreOwner(directory, depth, is_only_user=not is_shared and not has_backups_of_root)
    return None


def hand_over_backups(root: int, folders: Sequence[str], owner: os.stat_result, *, skipped_folders: int = 0) -> None:
    """Hand over root's entries on the path `folders`, except for its first folders, and everything below that path."""
    with closing(_descend(root, folders[:-1])) as parents:
        for depth, parent in enumerate(parents):
            is_last = depth == len(folders) - 1
            if is_last or depth >= skipped_folders:
                hand_over_entry(parent, folders[depth], owner, recursive=is_last)


def explain_denial(root: Path, keys: Sequence[str]) -> tuple[str, str] | None:
    """Return the message and the next step if another user's entry on the path to a key has caused a denial."""
    uid = os.geteuid()
    for key in keys:
        owners = _owners_up_to_denial(root, key)
        other_uid = next(reversed(owners.values()), uid)
        if other_uid == uid:
            continue
        if uid == 0:
            return (
                f"the store belongs to user {other_uid}, and root has no privileges there",
                f"Run the command as user {other_uid}. Containers and NFS exports with root_squash restrict root.",
            )
        if own := next((path for path, owner in owners.items() if owner == uid), None):
            return (
                f"cannot access the store, because it has files that belong to {_describe_user(other_uid)}",
                hint(
                    "Give the files back to the store's owner:",
                    ShellCommand(f"sudo chown -R -h --from={other_uid} {uid}:{os.getegid()} {quote(f'{own}/')}"),
                ),
            )
    return None


def _describe_user(uid: int) -> str:
    return f"user {uid}" if uid else "root"


def _owners_up_to_denial(root: Path, key: str) -> dict[Path, int]:
    """Return the owners on the path to `key`, up to the first unreadable entry. Without such an entry, return none."""
    owners = {}
    path = root
    with suppress(OSError):
        for segment in ("", *key.split("/")):
            path /= segment
            owners[path] = path.stat().st_uid
            if not os.access(path, os.R_OK, effective_ids=True):
                return owners
    return {}


def _descend(root: int, folders: Sequence[str]) -> Generator[int, None, None]:
    """Yield the descriptors of `root` and of the directories on a path, as far as they can be opened."""
    folder = os.dup(root)
    try:
        yield folder
        for name in folders:
            try:
                child = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
            except OSError:
                return
            os.close(folder)
            folder = child
            yield folder
    finally:
        os.close(folder)
