"""The state of a key range at one revision.

The keys are held in a scratch file, so that memory use does not depend on the size of the values.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.keys.history import PastQuery, RangeDeletion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.files import ScratchFile, ScratchSpace

_HEADER = struct.Struct("<4q")
_WRITE_BYTES = 1 << 20


class KeyTable:
    """An immutable set of keys with their values and revisions. Iteration is in key order."""

    def __init__(self, file: ScratchFile, versions: Iterable[KeyVersion]) -> None:
        self._file = file
        self._locations: dict[bytes, tuple[int, int]] = {}
        offset = 0
        buffer = bytearray()
        for version in versions:
            header = _HEADER.pack(version.revision, version.create_revision, version.version, version.lease)
            record = header + (version.value or b"")
            self._locations[version.key] = (offset, len(record))
            offset += len(record)
            buffer += record
            if len(buffer) >= _WRITE_BYTES:
                file.append(buffer)
                buffer = bytearray()
        file.append(buffer)

    def __len__(self) -> int:
        return len(self._locations)

    def __contains__(self, key: bytes) -> bool:
        return key in self._locations

    def __iter__(self) -> Iterator[KeyVersion]:
        return (self[key] for key in self.sorted_keys())

    def __getitem__(self, key: bytes) -> KeyVersion:
        record = self._file.read_at(*self._locations[key])
        revision, create_revision, version, lease = _HEADER.unpack_from(record)
        return KeyVersion(key, revision, record[_HEADER.size :], create_revision, version, lease)

    def get(self, key: bytes) -> KeyVersion | None:
        return self[key] if key in self._locations else None

    def sorted_keys(self) -> list[bytes]:
        return sorted(self._locations)


@contextmanager
def open_key_table(versions: Iterable[KeyVersion], *, scratch: ScratchSpace) -> Iterator[KeyTable]:
    """Copy `versions` into a table. They can be in any order, and must not include deletions."""
    with scratch.create(expected_bytes=0) as file:
        yield KeyTable(file, versions)


@dataclass(frozen=True, slots=True)
class PastRange:
    """The keys in a range at `revision`, and where they were read from.

    Attributes:
        taken_at: A time at which the range had this state, if one is known.
        is_complete: False if keys may be missing, because the source is damaged or has only a partial WAL.
        pinned: Selects exactly this state again later. It contains no relative time and no `latest`.
        deletion: The deletion that `--before-deletion` selected.
        other_deletions: Earlier deletions with keys that are still missing, newest first.
        unsearched_until: The store may have more deletions up to this revision, or 0 if all sources were searched.
        newer_source_error: The error from an unreadable source that may contain a more recent deletion.
    """

    key_range: KeyRange
    keys: KeyTable
    source: str
    revision: int
    taken_at: datetime | None = None
    cluster_id: int | None = None
    is_complete: bool = True
    pinned: PastQuery = PastQuery()  # noqa: RUF009 - immutable
    deletion: RangeDeletion | None = None
    other_deletions: tuple[RangeDeletion, ...] = ()
    unsearched_until: int = 0
    newer_source_error: EtcdDrError | None = None
    damage: DatabaseDamage | None = None

    @property
    def headline(self) -> str:
        time = f" ({format_timestamp(self.taken_at)})" if self.taken_at else ""
        return escape_unprintable(f"{self.source}, revision {self.revision}{time}")
