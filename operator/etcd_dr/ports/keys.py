"""Protocols for reading and conditionally writing ranges of keys in a running etcd cluster."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange


@dataclass(frozen=True, slots=True)
class RangeStatus:
    """The cluster's ID and current revision, and the number of keys in a range."""

    cluster_id: int
    revision: int
    key_count: int


class KeyClient(Protocol):
    """A thread-safe connection to a cluster that requires permissions only for the requested keys.

    If a member fails, the client continues with another member of the same cluster. Every method can raise EtcdError.
    AccessDenied names the key range and the missing permission.
    """

    @property
    def endpoint(self) -> str: ...

    def status(self, key_range: KeyRange) -> RangeStatus:
        """Return the current state of a range, using a linearizable read."""

    def compact_revision(self, key_range: KeyRange) -> int:
        """Return the revision of the last compaction, or 0 if the cluster has never been compacted."""

    def read_range(self, key_range: KeyRange, *, revision: int = 0, keys_only: bool = False) -> Iterator[KeyVersion]:
        """Yield the keys in a range in key order, reading one page at a time.

        If `revision` is 0, each page is read at the current revision, so a compaction cannot interrupt the read.
        Otherwise, raises RevisionUnavailable if the revision is compacted or in the future. If `keys_only` is set, the
        values are empty, and all other fields are set.
        """

    def read_changes(self, key_range: KeyRange, *, after: int, until: int) -> Iterator[KeyVersion]:
        """Yield every write and deletion with `after < revision <= until`, oldest first.

        The order within a revision is unspecified. Raises RevisionUnavailable if `until` is in the future, or if
        `after` is older than the last compaction, including a compaction during the read.
        """

    def commit(self, writes: Sequence[ConditionalWrite]) -> int | None:
        """Apply one or more writes in one transaction and return its revision. If any condition fails, return None.

        Raises TransactionTooLarge if the transaction exceeds a server limit. The transaction is sent again if its
        response is lost, so None can also mean that the first attempt was applied. After a connection failure, a
        timeout or a NOSPACE error, the transaction may also have been applied.
        """
