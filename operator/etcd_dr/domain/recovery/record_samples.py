"""Determine whether two copies of the data share a history, from a sample of their records.

etcd stores each change as an immutable record whose key is its revision. Copies with a common history have identical
records at every revision that both contain, regardless of compaction and defragmentation. After a fork, the records
differ at all later revisions, so the newest common record is the one that matters most.

Only records that both samples contain are compared. This keeps the result correct if a sample was read from a database
that etcd was modifying, because any page of the `key` bucket holds valid records.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_dr.domain.cluster_fingerprint import ClusterMatch

RecordSample = Mapping[bytes, bytes]
"""Records of a database's `key` bucket, by their revision keys."""


def compare_samples(first: RecordSample, second: RecordSample) -> ClusterMatch:
    """Return whether two samples come from the same history, or UNKNOWN if they have no revision in common.

    A difference in a single record indicates damage instead of a fork if a later record matches, or if only one byte
    differs. The comparison of the members' hashes deals with such damage.
    """
    common = sorted(first.keys() & second.keys())
    if not common:
        return ClusterMatch.UNKNOWN
    different = [position for position in common if first[position] != second[position]]
    if len(different) > 1:
        return ClusterMatch.DIFFERENT
    newest = common[-1]
    return ClusterMatch.SAME if _differs_in_one_byte_at_most(first[newest], second[newest]) else ClusterMatch.DIFFERENT


def _differs_in_one_byte_at_most(first: bytes, second: bytes) -> bool:
    if first == second:
        return True
    return len(first) == len(second) and sum(left != right for left, right in zip(first, second, strict=True)) == 1


def missing_revisions(sample: RecordSample, others: Iterable[RecordSample], *, revision: int) -> set[int]:
    """Return the revisions to add to `sample` so that it overlaps with the other samples as late as possible.

    `revision` is the current revision of the sampled database. More reads are needed if another database has been
    compacted, because its newest record up to that revision can then be much older.
    """
    missing = set()
    for other in others:
        newest = max((position for position in other if record_revision(position) <= revision), default=None)
        if newest is not None and newest not in sample:
            missing.add(record_revision(newest))
    return missing


def record_revision(position: bytes) -> int:
    return int.from_bytes(position[:8])
