"""The world with verbs for what may be wrong with members, store and disk when a snapshot is taken or read.

Errors are named by their class, as rows say them: `fail_store read StoreDenied`.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr import errors
from etcd_dr.adapters.scratch import MemoryScratch
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from fakes.codec import FakeDecoder
from fakes.etcd import FakeEtcdConnector, FakeEtcdMember, FakeMember
from rows import bend


class SnapshotWorld(FakeEnvironment):
    """`order` holds fields of the `SnapshotOrder` that the story will give."""

    def __init__(self, directory: Path, *, keys: int = 300) -> None:
        super().__init__(directory, keys=keys)
        self.order: dict[str, Any] = {}

    def _named(self, names: Iterable[str]) -> list[FakeMember]:
        return [self.cluster[name] for name in names] or self.cluster.members

    def set(self, *names: str, **fields: object) -> None:
        """Set fields of these members; none named: of all."""
        for member in self._named(names):
            for field, value in fields.items():
                assert hasattr(member, field)
                setattr(member, field, value)

    def stop(self, *names: str) -> None:
        for member in self._named(names):
            member.stop()

    def damage(self, *names: str) -> None:
        """Zero a page in the middle: the stream and its trailer are right, the database is not."""
        for member in self._named(names):
            page = len(member.database) // 2 // 4096 * 4096
            member.database = member.database[:page] + bytes(4096) + member.database[page + 4096 :]

    def silence(self, method: str, *names: str) -> None:
        for member in self._named(names):
            member.errors[method] = errors.MemberTimeout("no answer within 15 s", subject=member.endpoint)

    def add_learner(self, name: str) -> None:
        self.cluster.add_learner(name)
        self.share(self.database)

    def shrink(self) -> None:
        """Let m1 be the only member."""
        del self.cluster.members[1:]

    def configure(self, name: str) -> None:
        """Let the configuration name this member alone."""
        self.connector = FakeEtcdConnector(self.cluster, endpoints=[self.cluster[name].endpoint])

    def ask_for(self, name: str) -> None:
        self.order["endpoint"] = self.cluster[name].endpoint

    def limit(self, **limits: Any) -> None:
        self.limits = SnapshotLimits(**limits)

    def use_memory(self, limit_bytes: int) -> None:
        self.scratch = MemoryScratch(limit_bytes=limit_bytes)

    def answer_as(self, kind: type[FakeEtcdMember]) -> None:
        self.connector.connect = lambda endpoint: kind(self.cluster, endpoint)  # type: ignore[method-assign]

    def fail_store(self, operation: str, error: str) -> None:
        self.store.fail(operation, getattr(errors, error)("the store will not", subject="fake://"), times=10)

    def when(self, operation: str, orders: str) -> None:
        """Carry out orders at the first chunk that the store is to `read` or `write`."""

        def once(begun: str, key: str) -> None:
            if begun == operation:
                self.store.faults.on_chunk = None
                bend(self, orders)

        self.store.faults.on_chunk, self.store.chunk_bytes = once, 1000

    def hold_keys(self, *identities: str) -> None:
        self.decoder = FakeDecoder(identities=identities)

    def spoil(self, how: str, **where: int) -> None:
        """Let the store `flip_bit`, `truncate` or `lose` the data of the first snapshot."""
        getattr(self.store, how)(self.layout.data(self.catalog.snapshots[0].id), **where)
