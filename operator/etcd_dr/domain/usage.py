"""What fills a database: keys, bytes and old revisions by key prefix, as a table of the largest rows.

- A row is a prefix that ends with a slash, and a record counts in the longest one that its key begins with. The empty
  prefix takes the rest, so the rows add up to the whole bucket `key`.
- The smallest prefixes give way to their parents: a thousand small namespaces become one row of their kind, and the
  small kinds of a tenant one row of that tenant.
- Kind and namespace are read from a prefix where it lies below that of a Kubernetes cluster. No value is looked at.
- Manifests are not encrypted, and prefixes are users' text. `without_names` has only words of Kubernetes itself.
- A listing reads every manifest, so a row is stored as one short text, and parsed when it is shown.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from etcd_dr.domain.object_keys import BUILT_IN_FOLDERS, USUAL_PREFIXES, kind_and_namespace
from etcd_dr.domain.text import size
from etcd_dr.hints import ShellCommand, hint

MOST_ROWS = 16
"""The one for the rest included."""
_LEAST_SHARE = 0.001
"""Of all bytes: a prefix with fewer gets no row."""
_MOST_COUNTED = 64
_MOST_WORDS = 7
"""The longest prefix of a cluster, group, resource and namespace."""
_MARKS = (b"/namespaces/", b"/ranges/")
"""Every Kubernetes cluster has keys in both, right below its prefix."""
_ROW = re.compile(r"(\d{1,19}) (\d{1,19}) (\d{1,19}) (\d{1,19}) (.*)", re.ASCII | re.DOTALL)

Figures = tuple[int, int, int, int]
"""Live keys and their bytes, old revisions and their bytes. A record's bytes are revision, key and value as stored."""


@dataclass(frozen=True, slots=True)
class UsageRow:
    """One prefix. `is_rest`: without the keys of other rows below it. `etcd_prefix` None: it is not Kubernetes'."""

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
    """The rows, largest first, and the rest of all keys last. `free_bytes` are the free pages of the file."""

    rows: tuple[UsageRow, ...]
    total: UsageRow
    free_bytes: int
    has_names: bool

    @property
    def summary(self) -> str:
        """What upkeep would give back."""
        old = size(self.total.old_bytes)
        free = size(self.free_bytes)
        return (
            f"compaction frees old revisions ({old}), and defragmentation returns free pages ({free}) to the file "
            "system"
        )

    @property
    def headings(self) -> tuple[str, ...]:
        """Of the columns that name a row."""
        return ("Kind", "Namespace") if any(row.kind for row in self.rows) else ("Prefix",)

    def names(self, row: UsageRow) -> tuple[str, ...]:
        """Return what stands in those columns. A kind has its cluster's prefix in front where there are several."""
        is_shared = len({each.etcd_prefix for each in self.rows} - {None}) > 1
        if row is self.total:
            what = "total"
            where = ""
        elif not row.prefix:
            what = "(other)" if len(self.rows) > 1 else "(all)"
            where = ""
        elif row.kind is None:
            what = f"{row.prefix} (other)" if row.is_rest else row.prefix
            where = ""
        else:
            what = f"{row.etcd_prefix}: {row.kind}" if is_shared else row.kind
            where = row.namespace or ("(other)" if row.is_rest else "(all)")
        return (what, where)[: len(self.headings)]


@dataclass(frozen=True, kw_only=True)
class StoredUsage:
    """The largest key prefixes of a database."""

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
        """The rows, parsed; None: they are not as this release writes them."""
        parsed = [found.groups() for found in map(_ROW.fullmatch, self.rows[:MOST_ROWS]) if found]
        if len(parsed) != len(self.rows):
            return None
        figures = {prefix: (int(a), int(b), int(c), int(d)) for a, b, c, d, prefix in parsed}
        rows = tuple(self._row(prefix, figures) for prefix in figures)
        total = UsageRow("", False, *_sum(figures.values()))
        return UsageTable(rows, total, self.free_bytes, self.has_names)

    def _row(self, prefix: str, figures: Mapping[str, Figures]) -> UsageRow:
        is_rest = any(other != prefix and other.startswith(prefix) for other in figures)
        cluster = max((each for each in self.etcd_prefixes if prefix.startswith(f"{each}/")), key=len, default=None)
        kind, namespace = (None, None) if cluster is None else kind_and_namespace(prefix[len(cluster) :])
        return UsageRow(prefix, is_rest, *figures[prefix], cluster, kind, namespace)


@dataclass(frozen=True, slots=True)
class Usage:
    """What an examination has counted: each record in the longest of the prefixes that were `worth_counting`."""

    prefixes: Mapping[bytes, Figures]
    free_bytes: int

    @property
    def table(self) -> UsageTable | None:
        return self.with_names().table

    def with_names(self) -> StoredUsage:
        """Return the largest rows."""
        return self._stored(self.prefixes, has_names=True)

    def without_names(self) -> StoredUsage:
        """Return the largest of Kubernetes' built-in kinds below its usual prefixes; everything else is the rest."""
        return self._stored(_counted_in(self.prefixes, BUILT_IN_FOLDERS), has_names=False)

    def _stored(self, prefixes: Mapping[bytes, Figures], *, has_names: bool) -> StoredUsage:
        rows = _counted_in(prefixes, _largest(prefixes, rolls_up=has_names))
        order = sorted(rows, key=lambda prefix: (not prefix, -_size(rows[prefix]), prefix))
        first, second = ({each.removesuffix(mark) for each in prefixes if each.endswith(mark)} for mark in _MARKS)
        clusters = sorted(first & second | USUAL_PREFIXES)
        return StoredUsage(
            rows=tuple(" ".join([*map(str, rows[prefix]), _text(prefix)]) for prefix in order),
            etcd_prefixes=tuple(_text(each) for each in clusters if any(row.startswith(each + b"/") for row in rows)),
            free_bytes=self.free_bytes,
            has_names=has_names,
        )


def how_to_see_more(table: UsageTable | None, *, revision: int) -> str:
    """Return how to get the table that a snapshot's manifest lacks, or its names; empty: it has both."""
    command = f"etcd-dr snapshot status --at-revision {revision} --full"
    if table is None:
        return hint("Space usage was not recorded for this snapshot. Calculate it now:", ShellCommand(command))
    if table.has_names:
        return ""
    return hint(
        "The manifest omits namespaces and other names (see snapshot.names_in_clear). To show them, run:",
        ShellCommand(command),
    )


def worth_counting(sample: Mapping[bytes, int]) -> set[bytes]:
    """Return the prefixes that may get a row, by a sample of folders with their bytes; each with all of its parents."""
    below = Counter(sample)
    for words in range(max((folder.count(b"/", 1) for folder in below), default=0), 0, -1):
        for prefix in [each for each in below if each.count(b"/", 1) == words]:
            below[_parent(prefix)] += below[prefix] if words <= _MOST_WORDS else below.pop(prefix)
    wanted = {b"", *(prefix for prefix, _ in below.most_common(_MOST_COUNTED)), *(BUILT_IN_FOLDERS & below.keys())}
    while parents := set(map(_parent, wanted)) - wanted:
        wanted |= parents
    usual = tuple(prefix + b"/" for prefix in USUAL_PREFIXES)
    return wanted | {each[:-1] + mark for each in wanted if each and not each.startswith(usual) for mark in _MARKS}


def longest_among(prefixes: Collection[bytes], key: bytes) -> bytes:
    """Return the longest of the prefixes that a key begins with; empty: none."""
    while key and key not in prefixes:
        key = _parent(key)
    return key


def _largest(prefixes: Mapping[bytes, Figures], *, rolls_up: bool) -> Collection[bytes]:
    """Return the prefixes that get a row. The smallest ones go to their parents, or without `rolls_up` to the rest."""
    sizes = Counter({prefix: _size(figures) for prefix, figures in prefixes.items()})
    least = _LEAST_SHARE * sizes.total()
    while True:
        del sizes[b""]
        ordered = sorted(sizes, key=lambda prefix: (sizes[prefix], prefix))
        too_many = ordered[: max(0, len(ordered) - MOST_ROWS + 2) // 2]  # half of them: their parents may grow
        leaving = too_many or [prefix for prefix in ordered[:1] if sizes[prefix] < least]
        if not leaving:
            return sizes.keys()
        for prefix in sorted(leaving, key=len):  # a parent leaves before it gets more, and comes back with that
            sizes[_parent(prefix) if rolls_up else b""] += sizes.pop(prefix)


def _counted_in(prefixes: Mapping[bytes, Figures], rows: Collection[bytes]) -> dict[bytes, Figures]:
    """Add each prefix to the longest of the rows that it begins with."""
    parts: dict[bytes, list[Figures]] = {}
    for prefix, figures in prefixes.items():
        parts.setdefault(longest_among(rows, prefix), []).append(figures)
    return {row: _sum(figures) for row, figures in parts.items()}


def _parent(prefix: bytes) -> bytes:
    """Return it without its last word; a slash at the beginning ends none."""
    return prefix[: prefix.rfind(b"/", 1, -1) + 1]


def _size(figures: Figures) -> int:
    return figures[1] + figures[3]


def _sum(figures: Iterable[Figures]) -> Figures:
    keys, key_bytes, old, old_bytes = map(sum, zip((0, 0, 0, 0), *figures, strict=True))
    return keys, key_bytes, old, old_bytes


def _text(prefix: bytes) -> str:
    """Return a prefix as text; two different ones never get the same."""
    return prefix.replace(b"\\", b"\\\\").decode(errors="backslashreplace")
