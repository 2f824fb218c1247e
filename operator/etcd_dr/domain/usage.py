"""Summarizes the space usage of a database by key prefix.

The summary has one row per prefix, and prefixes end with a slash. Each record counts toward the longest prefix that
matches its key. All other records count toward the empty prefix, so the rows add up to the entire `key` bucket.
Prefixes that use little space are merged into their parents. Kubernetes kinds and namespaces are derived from the keys,
without reading any values.

The rows are stored in the snapshot's manifest as short strings, and are parsed only for display. This keeps it fast to
list snapshots, which requires reading every manifest.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from etcd_dr.domain.object_keys import BUILT_IN_FOLDERS, STANDARD_PREFIXES, kind_and_namespace
from etcd_dr.domain.text import format_size
from etcd_dr.hints import ShellCommand, hint

MAX_USAGE_ROWS = 16
_MIN_ROW_SHARE = 0.001
_MAX_COUNTED_PREFIXES = 64
_MAX_SEGMENTS = 7
"""The maximum number of path segments in a counted key prefix.

This is enough for the longest cluster prefix, an API group, a resource and a namespace.
"""
_MARKER_FOLDERS = (b"/namespaces/", b"/ranges/")
"""Folders that exist directly under the prefix of every Kubernetes cluster."""
_ROW = re.compile(r"(\d{1,19}) (\d{1,19}) (\d{1,19}) (\d{1,19}) (.*)", re.ASCII | re.DOTALL)

UsageCounts = tuple[int, int, int, int]
"""The number and size of live keys, followed by the number and size of old revisions.

Sizes are in bytes and include the stored revision, key and value.
"""


@dataclass(frozen=True, slots=True)
class UsageRow:
    """The space usage of one key prefix.

    `is_rest` is true if the totals exclude sub-prefixes that are listed separately. `etcd_prefix` is None for
    non-Kubernetes keys.
    """

    prefix: str
    is_rest: bool
    keys: int
    bytes: int
    old_revisions: int
    old_bytes: int
    etcd_prefix: str | None = None
    kind: str | None = None
    namespace: str | None = None


@dataclass(frozen=True, slots=True)
class UsageTable:
    """Database space usage by key prefix, largest first, followed by an "(other)" row."""

    rows: tuple[UsageRow, ...]
    total: UsageRow
    free_bytes: int
    has_names: bool

    @property
    def summary(self) -> str:
        old = format_size(self.total.old_bytes)
        free = format_size(self.free_bytes)
        return (
            f"compaction frees old revisions ({old}), and defragmentation returns free pages ({free}) to the file "
            "system"
        )

    @property
    def headings(self) -> tuple[str, ...]:
        return ("Kind", "Namespace") if any(row.kind for row in self.rows) else ("Prefix",)

    def names(self, row: UsageRow) -> tuple[str, ...]:
        has_several_clusters = len({other.etcd_prefix for other in self.rows} - {None}) > 1
        if row is self.total:
            label = "total"
            namespace = ""
        elif not row.prefix:
            label = "(other)" if len(self.rows) > 1 else "(all)"
            namespace = ""
        elif row.kind is None:
            label = f"{row.prefix} (other)" if row.is_rest else row.prefix
            namespace = ""
        else:
            label = f"{row.etcd_prefix}: {row.kind}" if has_several_clusters else row.kind
            namespace = row.namespace or ("(other)" if row.is_rest else "(all)")
        return (label, namespace)[: len(self.headings)]


@dataclass(frozen=True, kw_only=True)
class StoredUsage:
    """The key prefixes using the most space."""

    # `Manifest` validates these fields. A dataclass keeps pydantic out of `snapshot status` and its worker processes.
    rows: tuple[str, ...]
    """One row for each prefix, in the form `<live keys> <their bytes> <old revisions> <their bytes> <prefix>`. A record
    counts toward the longest prefix that matches its key. The empty prefix has all remaining records."""
    etcd_prefixes: tuple[str, ...] = ()
    """The etcd prefixes of the Kubernetes clusters that appear in the rows."""
    free_bytes: int = 0
    """The size of the free pages in the file."""
    has_names: bool = True
    """If false, the rows list only built-in Kubernetes kinds, because the snapshot is encrypted or is an external
    backup."""

    def __post_init__(self) -> None:
        if self.free_bytes < 0:
            raise ValueError("must not have a negative free_bytes")

    @property
    def table(self) -> UsageTable | None:
        """The parsed rows, or None if their format is unsupported."""
        parsed = [match.groups() for match in map(_ROW.fullmatch, self.rows[:MAX_USAGE_ROWS]) if match]
        if len(parsed) != len(self.rows):
            return None
        counts = {prefix: (int(a), int(b), int(c), int(d)) for a, b, c, d, prefix in parsed}
        rows = tuple(self._row(prefix, counts) for prefix in counts)
        total = UsageRow("", False, *_sum(counts.values()))
        return UsageTable(rows, total, self.free_bytes, self.has_names)

    def _row(self, prefix: str, counts: Mapping[str, UsageCounts]) -> UsageRow:
        is_rest = any(other != prefix and other.startswith(prefix) for other in counts)
        cluster = max(
            (candidate for candidate in self.etcd_prefixes if prefix.startswith(f"{candidate}/")), key=len, default=None
        )
        kind, namespace = (None, None) if cluster is None else kind_and_namespace(prefix[len(cluster) :])
        return UsageRow(prefix, is_rest, *counts[prefix], cluster, kind, namespace)


@dataclass(frozen=True, slots=True)
class Usage:
    prefixes: Mapping[bytes, UsageCounts]
    free_bytes: int

    @property
    def table(self) -> UsageTable | None:
        return self.with_names().table

    def with_names(self) -> StoredUsage:
        """Return the sizes of the largest key prefixes, keeping user-defined names such as namespaces."""
        return self._summarize(self.prefixes, has_names=True)

    def without_names(self) -> StoredUsage:
        """Return a copy with user-defined names removed, which is safe to store in an unencrypted manifest."""
        return self._summarize(_aggregate(self.prefixes, BUILT_IN_FOLDERS), has_names=False)

    def _summarize(self, prefixes: Mapping[bytes, UsageCounts], *, has_names: bool) -> StoredUsage:
        rows = _aggregate(prefixes, _select_rows(prefixes, rolls_up=has_names))
        order = sorted(rows, key=lambda prefix: (not prefix, -_total_bytes(rows[prefix]), prefix))
        with_namespaces, with_ranges = (
            {prefix.removesuffix(marker) for prefix in prefixes if prefix.endswith(marker)}
            for marker in _MARKER_FOLDERS
        )
        clusters = sorted(with_namespaces & with_ranges | STANDARD_PREFIXES)
        return StoredUsage(
            rows=tuple(" ".join([*map(str, rows[prefix]), _decode_prefix(prefix)]) for prefix in order),
            etcd_prefixes=tuple(
                _decode_prefix(prefix) for prefix in clusters if any(row.startswith(prefix + b"/") for row in rows)
            ),
            free_bytes=self.free_bytes,
            has_names=has_names,
        )


def usage_details_hint(table: UsageTable | None, *, revision: int) -> str:
    command = f"etcd-dr snapshot status --at-revision {revision} --full"
    if table is None:
        return hint("Space usage was not recorded for this snapshot. Calculate it now:", ShellCommand(command))
    if table.has_names:
        return ""
    return hint(
        "The manifest omits namespaces and other names (see snapshot.plaintext_names). To show them, run:",
        ShellCommand(command),
    )


def select_prefixes_to_count(sample: Mapping[bytes, int]) -> set[bytes]:
    """Select the key prefixes that may use enough space to appear in the usage table, plus their parents.

    `sample` maps each sampled key prefix to its size in bytes.
    """
    sizes = Counter(sample)
    for depth in range(max((folder.count(b"/", 1) for folder in sizes), default=0), 0, -1):
        for prefix in [folder for folder in sizes if folder.count(b"/", 1) == depth]:
            sizes[_parent(prefix)] += sizes[prefix] if depth <= _MAX_SEGMENTS else sizes.pop(prefix)
    selected = {
        b"",
        *(prefix for prefix, _ in sizes.most_common(_MAX_COUNTED_PREFIXES)),
        *(BUILT_IN_FOLDERS & sizes.keys()),
    }
    while parents := set(map(_parent, selected)) - selected:
        selected |= parents

    # Also count the marker folders, which reveal Kubernetes clusters under nonstandard prefixes.
    standard = tuple(prefix + b"/" for prefix in STANDARD_PREFIXES)
    nonstandard = [folder for folder in selected if folder and not folder.startswith(standard)]
    return selected | {folder[:-1] + marker for folder in nonstandard for marker in _MARKER_FOLDERS}


def longest_matching_prefix(prefixes: Collection[bytes], key: bytes) -> bytes:
    while key and key not in prefixes:
        key = _parent(key)
    return key


def _select_rows(prefixes: Mapping[bytes, UsageCounts], *, rolls_up: bool) -> Collection[bytes]:
    """Select the key prefixes that get their own row in the usage table.

    If `rolls_up` is true, prefixes that use little space are merged into their parents. If it is false, they are merged
    into a single row for all remaining keys.
    """
    sizes = Counter({prefix: _total_bytes(counts) for prefix, counts in prefixes.items()})
    min_bytes = _MIN_ROW_SHARE * sizes.total()
    while True:
        del sizes[b""]
        ordered = sorted(sizes, key=lambda prefix: (sizes[prefix], prefix))
        # Merge only half of the excess in each pass, because the parents may grow enough to get a row.
        excess = ordered[: max(0, len(ordered) - MAX_USAGE_ROWS + 2) // 2]
        to_merge = excess or [prefix for prefix in ordered[:1] if sizes[prefix] < min_bytes]
        if not to_merge:
            return sizes.keys()
        # Merge parents first, so that a merged parent reappears with only the size of its merged children.
        for prefix in sorted(to_merge, key=len):
            sizes[_parent(prefix) if rolls_up else b""] += sizes.pop(prefix)


def _aggregate(prefixes: Mapping[bytes, UsageCounts], rows: Collection[bytes]) -> dict[bytes, UsageCounts]:
    parts: dict[bytes, list[UsageCounts]] = {}
    for prefix, counts in prefixes.items():
        parts.setdefault(longest_matching_prefix(rows, prefix), []).append(counts)
    return {row: _sum(counts) for row, counts in parts.items()}


def _parent(prefix: bytes) -> bytes:
    return prefix[: prefix.rfind(b"/", 1, -1) + 1]


def _total_bytes(counts: UsageCounts) -> int:
    return counts[1] + counts[3]


def _sum(counts: Iterable[UsageCounts]) -> UsageCounts:
    keys, key_bytes, old, old_bytes = map(sum, zip((0, 0, 0, 0), *counts, strict=True))
    return keys, key_bytes, old, old_bytes


def _decode_prefix(prefix: bytes) -> str:
    """Decode a key prefix, escaping backslashes and invalid UTF-8 so that distinct prefixes stay distinct."""
    return prefix.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
