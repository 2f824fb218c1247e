"""Generates the random life of a cluster and its backups, together with the true state at every revision.

The cluster writes, deletes and recreates ConfigMaps, and compacts its history. Snapshots are taken, the recording of
changes stops and restarts, and the cluster is restored with or without a revision bump.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from random import Random

from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.ports.etcd import DatabaseHistory
from etcd_dr.ports.keys import RangeStatus
from fakes.changes import RecordedLog
from fakes.etcd_database import EtcdDatabase
from fakes.objects import etcd_entry

NAMES = ("a", "b", "c", "d")
CONFIG_MAPS = KeyRange(b"/registry/configmaps/shop/")
State = dict[bytes, bytes]


class GeneratedHistory:
    """A cluster and its store in `env`, after a number of random steps.

    Attributes:
        states: The ConfigMaps at each revision. A revision that a restore reused has several states, oldest first.
        backed_up: The revisions that are in a snapshot's history or in the change log.
    """

    def __init__(self, directory: Path, seed: int, *, steps: int = 30) -> None:
        self.env = FakeEnvironment(directory, keys=0)
        self.env.encoder = EnvelopeEncoder(zstd_level=1, threads=0, recipients=())
        self.env.decoder = EnvelopeDecoder()
        self.states: dict[int, list[State]] = {}
        self.backed_up: set[int] = set()
        self._random = Random(seed)
        self._state: State = {}
        self._log: RecordedLog | None = None
        self._backups: list[tuple[EtcdDatabase, State]] = []
        self._write_count = 0

        for name in ("default", "kube-system", "shop"):
            self.env.database.put(*etcd_entry(f"Namespace/{name}", uid=name))
        self._record_revision()
        weights = {
            self._put_any: 14,
            self._delete_any: 6,
            self._compact: 4,
            self._back_up: 4,
            self._stop_recording: 1,
            self._restore_any: 1,
        }
        for step in self._random.choices(list(weights), list(weights.values()), k=steps):
            step()

    def put(self, name: str) -> int:
        """Write a ConfigMap with a unique value, and return the revision."""
        self._write_count += 1
        key, value = etcd_entry(f"ConfigMap/{name}", uid=name, data={"write": str(self._write_count)})
        revision = self.env.database.put(key, value)
        self._state[key] = value
        self._record_revision()
        return revision

    def take_snapshot(self, *, start_recording: bool) -> None:
        database = self.env.database
        self.env.set_database(database)
        snapshot = self.env.take_snapshot().snapshot
        self._backups.append((deepcopy(database), dict(self._state)))
        self.backed_up.update(range(max(database.compact_revision, 1), database.revision + 1))
        if start_recording:
            self._log = RecordedLog(self.env.archive, snapshot, database, encoder=self.env.encoder)

    def restore(self, snapshot_index: int, *, with_bump: bool) -> None:
        self._stop_recording()
        self.env.clock.advance(600)
        database, self._state = deepcopy(self._backups[snapshot_index])
        self.env.database = database
        if with_bump:
            database.bump_revision(max(self.states) - database.revision + MIN_BUMP)
            self._record_revision()
        database.restored_at = database.revision - 3  # A restore starts a new Raft log.

    def _put_any(self) -> None:
        self.put(self._random.choice(NAMES))

    def _delete_any(self) -> None:
        if not self._state:
            return
        count = min(self._random.choice((1, 1, 3)), len(self._state))
        keys = self._random.sample(sorted(self._state), count)
        self.env.database.transact([(key, None) for key in keys])
        for key in keys:
            del self._state[key]
        self._record_revision()

    def _compact(self) -> None:
        database = self.env.database
        revision = database.revision - self._random.randrange(3)
        if revision > database.compact_revision:
            database.compact(revision)

    def _back_up(self) -> None:
        self.take_snapshot(start_recording=self._log is None and self._random.random() < 0.7)

    def _stop_recording(self) -> None:
        self._log = None

    def _restore_any(self) -> None:
        if not self._backups:
            return
        self.restore(self._random.randrange(len(self._backups)), with_bump=self._random.random() < 0.5)
        if self._random.random() < 0.7:
            self._back_up()

    def _record_revision(self) -> None:
        clock = self.env.clock
        revision = self.env.database.revision
        self.states.setdefault(revision, []).append(dict(self._state))
        clock.advance(5)
        if self._log is not None:
            self._log.receive_changes(at=clock.now())
            clock.advance(5)
            self._log.store(until=clock.now())
            self.backed_up.add(revision)


class ConfigMapClient:
    """The read methods of a `KeyClient` for a cluster with `versions`, as a user who can read only the ConfigMaps."""

    endpoint = "https://etcd.example:2379"

    def __init__(self, versions: DatabaseHistory) -> None:
        self._versions = versions

    def status(self, key_range: KeyRange) -> RangeStatus:
        return RangeStatus(0, self._versions.revision, len(list(self.read_range(key_range))))

    def compact_revision(self, key_range: KeyRange) -> int:
        assert key_range.prefix in CONFIG_MAPS
        return self._versions.compact_revision

    def read_range(self, key_range: KeyRange, *, revision: int = 0, keys_only: bool = False) -> Iterator[KeyVersion]:
        assert key_range.prefix in CONFIG_MAPS
        return iter(sorted(self._versions.range_at(key_range, revision or self._versions.revision)))

    def read_changes(self, key_range: KeyRange, *, after: int, until: int) -> Iterator[KeyVersion]:
        assert key_range.prefix in CONFIG_MAPS
        changes = reversed(list(self._versions.changes()))
        return (change for change in changes if after < change.revision <= until and change.key in key_range)
