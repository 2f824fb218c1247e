"""Checks that the etcd member restored during a drill matches the snapshot file and its manifest."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseStatus, HashKv, parse_record_key
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.verification import DrillCheck
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.ports.programs import RunningMember
from etcd_dr.workflows.snapshots.database import CURRENT_REVISION, format_revisions

_KEY_BUCKET = b"key"
_TOMBSTONE_BYTES = 18  # revision.go: 8 bytes main, '_', 8 bytes sub, and 't' for a deletion
_CANCEL_CHECK_RECORDS = 10_000


@dataclass(frozen=True, slots=True)
class MemberComparison:
    """Compares a restored member with the snapshot file and the manifest during a drill.

    The HashKV comparison covers all of the data. A sample of keys is also compared byte for byte, because that check is
    easy to reproduce independently. Sampling takes two passes over the file and keeps only the sample in memory.

    Keys are read at the snapshot's revision, because leases can expire while the member runs. Before etcd 3.5.10,
    HashKV rejects a revision that equals the compact revision. In that case, the hash of the current revision is
    requested instead, and is used only if the member is still at the snapshot's revision.

    `deadline` is the timeout for each request in seconds. `stop` is called periodically and can raise an exception to
    cancel the comparison.
    """

    plain: Path
    running: RunningMember
    status: DatabaseStatus
    manifest: Manifest
    deadline: float
    stop: Callable[[], object]

    def run(self, *, sample: int, rng: random.Random) -> tuple[list[DrillCheck], int]:
        """Return the comparison results and the number of sampled keys."""
        revision = self.status.current_revision
        checks = [self._check_manifest(), self._check_revision(), self._check_hash()]
        self.stop()
        keys = _sample_keys(self.plain, count=sample, rng=rng, stop=self.stop)
        member_values = self.running.admin.sample_keys(keys, revision=revision, deadline=self.deadline)
        different, has_marker = _compare_keys(self.plain, keys, member_values, stop=self.stop)
        checks.append(self._check_key_count(has_marker=has_marker))
        detail = f"{format_count(len(keys), 'sampled key')} {singular_or_plural(len(keys), 'matches', 'match')}"
        if different:  # The result is stored unencrypted, so it does not name the keys.
            detail = (
                f"{len(different)} of {format_count(len(keys), 'sampled key')} "
                f"{singular_or_plural(len(different), 'differs', 'differ')}"
            )
        checks.append(DrillCheck("sample", detail, passed=not different))
        return checks, len(keys)

    def _check_manifest(self) -> DrillCheck:
        manifest = self.manifest.database
        status = self.status
        pairs = [
            ("revision", status.current_revision, manifest.revision),
            ("live keys", status.live_key_count, manifest.live_keys),
        ]
        if manifest.hash_kv is not None and status.hash_kv is not None:
            pairs.append(("HashKV", status.hash_kv.hash, manifest.hash_kv.hash))
        mismatches = [
            f"{name}: the file has {actual}, but the manifest has {expected}"
            for name, actual, expected in pairs
            if actual != expected
        ]
        return DrillCheck("manifest", "; ".join(mismatches) or "the file matches its manifest", passed=not mismatches)

    def _check_revision(self) -> DrillCheck:
        actual = self.running.member.status(deadline=self.deadline).revision
        expected = self.status.current_revision
        detail = f"revision {actual}" if actual == expected else f"revision {actual}, but the snapshot has {expected}"
        return DrillCheck("revision", detail, passed=actual >= expected)

    def _check_hash(self) -> DrillCheck:
        try:
            live = self._live_hash()
            file_hash = boltdb.hash_kv(
                self.plain, revision=live.revision, compact_revision=live.compact_revision, stop=self.stop
            )
        except RevisionUnavailable as error:
            return DrillCheck("hash", f"cannot compare HashKV: {error.message}", passed=None)
        if live.hash == file_hash.hash:
            return DrillCheck("hash", f"same HashKV {live.hash} at {format_revisions(live)}", passed=True)
        return DrillCheck(
            "hash",
            f"HashKV is {live.hash} at {format_revisions(live)}, but the snapshot has {file_hash.hash}",
            passed=False,
        )

    def _live_hash(self) -> HashKv:
        try:
            return self.running.member.hash_kv(revision=self.status.current_revision, deadline=self.deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":
                raise
        return self.running.member.hash_kv(revision=CURRENT_REVISION, deadline=self.deadline)

    def _check_key_count(self, *, has_marker: bool) -> DrillCheck:
        """Check that the restored member has the same number of keys as the snapshot file.

        Set `has_marker` if a revision bump left an empty marker record in the file. The file's key count includes the
        marker (matching etcdutl), but etcd's Range API never returns it, so one fewer key is expected.
        """
        actual = self.running.admin.count_keys(revision=self.status.current_revision, deadline=self.deadline)
        expected = self.status.live_key_count
        if expected is not None and has_marker:
            expected -= 1
        detail = (
            format_count(actual, "key")
            if actual == expected
            else f"{format_count(actual, 'key')}, but the snapshot has {expected}"
        )
        return DrillCheck("keys", detail, passed=actual == expected)


def _iter_key_records(path: Path, stop: Callable[[], object]) -> Iterator[tuple[bytes, bytes]]:
    for number, record in enumerate(boltdb.iter_records(path, _KEY_BUCKET)):
        if number % _CANCEL_CHECK_RECORDS == 0:
            stop()
        yield record


def _sample_keys(path: Path, *, count: int, rng: random.Random, stop: Callable[[], object]) -> tuple[bytes, ...]:
    chosen: list[bytes] = []
    for number, (_, value) in enumerate(_iter_key_records(path, stop)):
        position = number if number < count else rng.randrange(number + 1)
        if position < count:
            chosen[position : position + 1] = [parse_record_key(value)]
    return tuple(sorted({key for key in chosen if key}))


def _compare_keys(
    path: Path, keys: Sequence[bytes], member_values: Mapping[bytes, bytes], *, stop: Callable[[], object]
) -> tuple[list[bytes], bool]:
    """Compare a member's keys with the file. Return (differing keys, whether a revision bump marker was found).

    A key that is absent from `member_values` matches only if its latest record in the file is a tombstone.
    """
    file_values: dict[bytes, bytes | None] = dict.fromkeys(keys)
    has_marker = False
    for name, value in _iter_key_records(path, stop):
        has_marker |= not value
        if (key := parse_record_key(value)) in file_values:
            file_values[key] = None if len(name) == _TOMBSTONE_BYTES else value
    return [key for key in file_values if member_values.get(key) != file_values[key]], has_marker
