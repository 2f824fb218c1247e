"""Fingerprints that identify which cluster a database belongs to.

etcd's cluster ID is unreliable for this purpose. If `etcdutl snapshot restore` is run with only `--data-dir`, every
restored cluster gets the same ID. If it is run with a member name and URLs, the restored cluster gets a new ID.

A Kubernetes cluster is identified by the UID of its `kube-system` namespace, which is random and never changes. Other
clusters are identified by a sample of their live records, because a restore preserves these records. Two databases
match if they have the same records at the same revisions. Sampled records that a database no longer contains are
ignored. A recovery also uses the records to check that a member continues the history of a snapshot.

Fingerprints are stored in unencrypted manifests, so they contain only digests, salted with the cluster name. Only one
byte of each record's digest is stored, which is not enough for an attacker to confirm a guess about the record's
content.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum, auto
from hashlib import sha256
from itertools import product
from typing import Self

from etcd_dr.domain.records import StoredRecord

RecordLookup = Callable[[Collection[bytes]], Mapping[bytes, bytes]]
"""A function that looks up records in a database's `key` bucket by their revision keys."""
MAX_SAMPLE_RECORDS = 32
_SAMPLE_RECORD = re.compile(r"(\d{1,18})_(\d{1,18}):(\w+)", re.ASCII)
_RECORDS_AT_EACH_END = 4
_TOMBSTONE_MARK = b"t"  # etcd appends it to the revision key of a deletion.
_POSITION_BYTES = 17
_UID_DIGITS = 32
_RECORD_DIGITS = 2


class ClusterMatch(Enum):
    """Whether two databases belong to the same cluster. The result is UNKNOWN if they have no comparable data."""

    SAME = auto()
    DIFFERENT = auto()
    UNKNOWN = auto()


class ClusterFingerprint(StoredRecord):
    """A fingerprint that identifies a cluster."""

    namespaces: tuple[str, ...] = ()
    """For each Kubernetes cluster in the database, 16 bytes of the digest of the UID of the `kube-system` namespace.
    Empty if the namespace is encrypted."""
    records: tuple[str, ...] = ()
    """The position and one digest byte of some sample records, in the form `<revision>_<number>:<byte>`."""

    @classmethod
    def of(cls, uids: Iterable[str], records: Mapping[bytes, bytes], *, cluster: str) -> Self:
        """Create a fingerprint from the UIDs of `kube-system` namespaces and a sample of database records.

        `records` maps each record's position in etcd's `key` bucket to its contents. If a namespace object is
        encrypted, its entry in `uids` is an empty string.
        """
        return cls(
            namespaces=tuple(sorted(_digest(uid.encode(), cluster)[:_UID_DIGITS] if uid else "" for uid in uids)),
            records=tuple(
                f"{int.from_bytes(position[:8])}_{int.from_bytes(position[9:17])}:"
                f"{_record_digest(position, record, cluster)}"
                for position, record in sorted(records.items())
            ),
        )

    def compare(self, other: ClusterFingerprint, *, cluster: str, records_at: RecordLookup) -> ClusterMatch:
        """Determine whether this fingerprint and `other` belong to the same cluster.

        `records_at` must read from the other fingerprint's database.
        """
        uids = set(self.namespaces)
        other_uids = set(other.namespaces)
        if uids & other_uids - {""}:
            return ClusterMatch.SAME
        if uids and other != EMPTY_FINGERPRINT and "" not in uids | other_uids:  # Kubernetes never deletes kube-system.
            return ClusterMatch.DIFFERENT
        digests = self._digests
        other_records = records_at(digests)
        if not other_records:
            return ClusterMatch.UNKNOWN
        matching = sum(
            _record_digest(position, record, cluster) == digests[position] for position, record in other_records.items()
        )
        return ClusterMatch.SAME if 2 * matching > len(other_records) else ClusterMatch.DIFFERENT

    def compare_samples(self, other: ClusterFingerprint) -> ClusterMatch:
        """Determine whether two databases have the same history, as far as their fingerprints alone show it."""
        digests = self._digests
        other_digests = other._digests
        common = digests.keys() & other_digests.keys()
        by_uid = self.compare(other, cluster="", records_at=lambda _: {})
        if by_uid is ClusterMatch.DIFFERENT or any(digests[key] != other_digests[key] for key in common):
            return ClusterMatch.DIFFERENT
        return ClusterMatch.SAME if common else by_uid

    def find_writes(self, *, cluster: str, records_at: RecordLookup) -> dict[int, bool]:
        """Return whether a database has the sampled write, for each sampled revision at which it has any record."""
        digests = self._digests
        records = records_at([key for position in digests for key in (position, position + _TOMBSTONE_MARK)])
        matches: dict[int, bool] = {}
        for key, record in records.items():
            revision = int.from_bytes(key[:8])
            is_same = _record_digest(key, record, cluster) == digests[key[:_POSITION_BYTES]]
            matches[revision] = is_same and matches.get(revision, True)
        return matches

    def revisions_to_compare(self, *, up_to: int) -> set[int]:
        """Return the revisions of a few sample records, for a database that is expensive to read.

        The newest records reveal a recent fork, and the oldest records are the least likely to have been compacted.
        """
        revisions = sorted(
            revision for position in self._digests if (revision := int.from_bytes(position[:8])) <= up_to
        )
        return {*revisions[:_RECORDS_AT_EACH_END], *revisions[-_RECORDS_AT_EACH_END:]}

    def compare_history(self, records: Mapping[bytes, bytes], *, cluster: str) -> ClusterMatch:
        """Determine whether a database with these records has the same history up to their last common revision.

        Unlike `compare`, this also detects a fork.
        """
        sampled = self._digests.keys()
        common = {key: record for key, record in records.items() if key[:_POSITION_BYTES] in sampled}
        return judge_writes(self.find_writes(cluster=cluster, records_at=lambda _: common))

    def matches_revision(self, revision: int, records: Collection[bytes], *, cluster: str) -> bool:
        """Return whether each sample record at `revision` is among that revision's `records`, which are unordered."""
        for position, digest in self._digests.items():
            if int.from_bytes(position[:8]) != revision:
                continue
            candidates = product((position, position + _TOMBSTONE_MARK), records)
            if all(_record_digest(key, record, cluster) != digest for key, record in candidates):
                return False
        return True

    @property
    def _digests(self) -> dict[bytes, str]:
        return {
            int(match[1]).to_bytes(8) + b"_" + int(match[2]).to_bytes(8): match[3]
            for match in map(_SAMPLE_RECORD.fullmatch, self.records)
            if match
        }


EMPTY_FINGERPRINT = ClusterFingerprint()


def judge_writes(matches: Mapping[int, bool]) -> ClusterMatch:
    """Interpret a result of `find_writes`. A single older write that differs indicates damage instead of a fork."""
    if not matches:
        return ClusterMatch.UNKNOWN
    is_forked = not matches[max(matches)] or list(matches.values()).count(False) > 1
    return ClusterMatch.DIFFERENT if is_forked else ClusterMatch.SAME


def _digest(content: bytes, cluster: str) -> str:
    return sha256(f"etcd-dr:{cluster}\0".encode() + content).hexdigest()


def _record_digest(position: bytes, record: bytes, cluster: str) -> str:
    return _digest(position + record, cluster)[:_RECORD_DIGITS]
