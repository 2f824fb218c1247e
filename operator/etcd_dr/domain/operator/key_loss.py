"""Finds the key prefixes that a mass deletion affected, using the first snapshot after the deletion.

The snapshot's history shows the deleted keys, their leases and the last revision before the deletion. If that history
has been compacted, the key counts per folder are compared with those of the previous snapshot instead.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import guess_prefix, is_event
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.snapshots.key_loss import MAX_LOST_PREFIXES, KeyLoss, LostPrefix, format_alert_prefix
from etcd_dr.domain.text import common_prefix

_MAX_TRACKED_KEYS = 250_000  # about 60 MB
_NOTABLE_SHARE = 0.05
"""A smaller share of the deleted keys is attributed to routine deletions."""
_FOLDER = re.compile(rb"/?(?:[^/:]{1,100}[/:]){1,2}|/?[A-Za-z]{1,100}[._|-]?|")
_SEPARATORS = (re.compile(rb"(?<=[^/])/"), re.compile(rb"[:._|-]"))
"""The patterns that end a segment of a key, in order of preference."""


class _LostKey(NamedTuple):
    key: bytes
    modified_revision: int
    deleted_revision: int


@dataclass(frozen=True, slots=True)
class KeyLossEvidence:
    """The key counts per folder in a snapshot, and the losses that the snapshot shows, most precise first."""

    snapshot_id: str
    folders: Mapping[bytes, int] | None
    losses: tuple[KeyLoss, ...] = ()

    def explain(self, lost_count: int) -> KeyLoss | None:
        """Return the loss that accounts for a drop. Returns None if it is unknown or affects only Kubernetes."""
        for loss in self.losses:
            named_count = sum(entry.keys for entry in loss.prefixes) + loss.leased_keys
            unexplained_count = max(0, lost_count - named_count - loss.other_keys - loss.object_keys)
            if unexplained_count > _NOTABLE_SHARE * lost_count:
                continue
            if named_count + loss.other_keys < _NOTABLE_SHARE * lost_count:
                return None
            has_history = any(entry.revision for entry in loss.prefixes)
            return loss.replace(
                history_id=self.snapshot_id if has_history else None,
                other_keys=loss.other_keys + unexplained_count,
                object_keys=loss.object_keys if loss.object_keys >= _NOTABLE_SHARE * lost_count else 0,
            )
        return None


def folder_of(key: bytes) -> bytes:
    """Return the first two segments of a key, or its first word if it has no segments."""
    match = _FOLDER.match(key)
    return match[0] if match else b""


def find_loss_in_history(
    versions: Iterable[KeyVersion], *, after: int, kubernetes_prefixes: Collection[bytes]
) -> KeyLoss | None:
    """Describe the keys that existed at revision `after` and no longer exist.

    `versions` must be ordered newest first. Returns None if too many keys have changed to track them in memory.
    """
    clusters = tuple(kubernetes_prefixes)
    visited: set[int] = set()
    tombstones: dict[bytes, int] = {}
    deleted: list[_LostKey] = []
    leased_count = 0
    object_count = 0
    for version in versions:
        key = version.key
        if version.revision <= after and not tombstones:
            break
        if len(visited) > _MAX_TRACKED_KEYS:
            return None
        if key.startswith(clusters):
            object_count += version.revision > after and version.value is None and not is_event(key)
        elif key in tombstones:
            deleted_revision = tombstones.pop(key)
            if version.create_revision > after:
                continue
            if read_object(key, version.value or b"") is not None:  # The entire cluster may have been deleted.
                kubernetes_prefixes = {*kubernetes_prefixes, f"{guess_prefix(key)}/".encode()}
                object_count += 1
            elif version.lease:
                leased_count += 1
            else:
                deleted.append(_LostKey(key, version.revision, deleted_revision))
        elif version.revision > after and hash(key) not in visited:
            visited.add(hash(key))
            if version.value is None:
                tombstones[key] = version.revision

    clusters = tuple(kubernetes_prefixes)
    plain = [entry for entry in deleted if not entry.key.startswith(clusters)]
    object_count += len(deleted) - len(plain)
    groups: dict[bytes, list[_LostKey]] = {}
    for entry in plain:
        groups.setdefault(_top_prefix(entry.key, clusters), []).append(entry)
    sizes = Counter({top: len(group) for top, group in groups.items()})
    total = len(plain) + leased_count + object_count
    prefixes = tuple(
        _describe_group(top, groups[top] if top else plain)
        for top in _select_groups(sizes, total=total, can_merge=not clusters)
    )
    return KeyLoss(
        prefixes=prefixes,
        leased_keys=leased_count,
        other_keys=len(plain) - sum(entry.keys for entry in prefixes),
        object_keys=object_count,
    )


def find_loss_in_counts(
    before: Mapping[bytes, int], after: Mapping[bytes, int], *, kubernetes_prefixes: Collection[bytes]
) -> KeyLoss:
    """Describe the folders that have fewer keys than before. The counts show neither leases nor revisions."""
    clusters = tuple(kubernetes_prefixes)
    lost = Counter(before) - Counter(after)
    groups: dict[bytes, list[bytes]] = {}
    sizes: Counter[bytes] = Counter()
    object_count = 0
    for folder, count in lost.items():
        if not folder:
            continue
        if any(folder.startswith(cluster) or cluster.startswith(folder) for cluster in clusters):
            object_count += count
            continue
        top = _top_prefix(folder, clusters)
        groups.setdefault(top, []).append(folder)
        sizes[top] += count
    prefixes = tuple(
        _describe_folders(top, groups[top] if top else chain(*groups.values()), lost)
        for top in _select_groups(sizes, total=lost.total(), can_merge=not clusters)
    )
    return KeyLoss(
        prefixes=prefixes,
        other_keys=sizes.total() - sum(entry.keys for entry in prefixes),
        object_keys=object_count,
    )


def _top_prefix(key: bytes, clusters: Sequence[bytes]) -> bytes:
    """Return the shortest prefix of a key that ends with a separator and contains no Kubernetes cluster."""
    start = max((len(common_prefix([key, cluster])) for cluster in clusters), default=0)
    for separator in _SEPARATORS:
        if match := separator.search(key, start):
            return key[: match.end()]
    return key[: max(start, int(key.startswith(b"/"))) + 1]


def _select_groups(sizes: Counter[bytes], *, total: int, can_merge: bool) -> list[bytes]:
    """Return the largest groups, or only the empty prefix if most of the keys are scattered over other groups."""
    threshold = _NOTABLE_SHARE * total
    largest = [top for top, size in sizes.most_common(MAX_LOST_PREFIXES) if size >= threshold]
    covered_count = sum(sizes[top] for top in largest)
    is_scattered = sizes.total() - covered_count > max(covered_count, threshold)
    return [b""] if can_merge and is_scattered else largest


def _describe_group(top: bytes, deleted: Sequence[_LostKey]) -> LostPrefix:
    start = _find_start_revision(deleted)
    deleted = [entry for entry in deleted if entry.deleted_revision >= start]
    main_prefix = _main_prefix(top, (entry.key for entry in deleted))
    # Keys that were deleted in the same transaction belong together, even if only a few have another prefix.
    revisions = {entry.deleted_revision for entry in deleted if entry.key.startswith(main_prefix)}
    prefix = _shared_segments(top, [entry.key for entry in deleted if entry.deleted_revision in revisions])
    key_count = sum(entry.key.startswith(prefix) for entry in deleted)
    return LostPrefix(prefix=format_alert_prefix(prefix), keys=key_count, revision=start - 1)


def _describe_folders(top: bytes, folders: Iterable[bytes], lost: Mapping[bytes, int]) -> LostPrefix:
    counts = Counter({folder: lost[folder] for folder in folders})
    prefix = _main_prefix(top, counts.elements())
    key_count = sum(count for folder, count in counts.items() if folder.startswith(prefix))
    return LostPrefix(prefix=format_alert_prefix(prefix), keys=key_count)


def _main_prefix(top: bytes, keys: Iterable[bytes]) -> bytes:
    """Return the prefix of nearly all keys, so that a few routine deletions nearby do not widen the restore."""
    ordered = sorted(keys)
    outlier_count = int(_NOTABLE_SHARE * len(ordered))
    return _shared_segments(top, [ordered[outlier_count], ordered[-1 - outlier_count]])


def _find_start_revision(deleted: Sequence[_LostKey]) -> int:
    """Return the first revision of the mass deletion, skipping a few routine deletions before it.

    This is the first transaction that deleted many keys. If the keys were deleted one by one, it is the deletion before
    which the most keys had their final value.
    """
    threshold = _NOTABLE_SHARE * len(deleted)
    modified_revisions = sorted(entry.modified_revision for entry in deleted)
    final_counts: dict[int, int] = {}
    skipped_count = 0
    for revision, count in sorted(Counter(entry.deleted_revision for entry in deleted).items()):
        if skipped_count >= threshold:
            break
        if count >= threshold:
            return revision
        final_counts[revision] = bisect_left(modified_revisions, revision) - skipped_count
        skipped_count += count
    return max(final_counts, key=final_counts.__getitem__)


def _shared_segments(top: bytes, keys: Sequence[bytes]) -> bytes:
    """Return the keys' common prefix without a partial last segment, which an ongoing deletion would outgrow."""
    common = common_prefix(keys)
    for separator in _SEPARATORS:
        if ends := [match.end() for match in separator.finditer(common, max(0, len(top) - 1))]:
            return common[: ends[-1]]
    return max(top, common.rstrip(b"0123456789"), key=len)
