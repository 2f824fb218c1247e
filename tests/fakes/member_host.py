"""A fake temporary member for drills. It serves the database file that FakeRestorer copied, without running etcd.

These attributes inject faults:

- `hash_flaw`, `missing_keys` and `changed_keys` make the responses differ from the file.
- `crashes_on_start` simulates an etcd that cannot start with the data.
- `rejects_hash_at_revision` simulates an etcd before 3.5.10 that was compacted at exactly the requested revision.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.etcd_version import EtcdVersion, choose_version
from etcd_dr.errors import MemberUnreachable, RevisionUnavailable, ToolMissing
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.programs import RunningMember
from fakes.etcd import FakeCluster, FakeEtcdConnector, named_member
from fakes.etcd_admin import FakeAdminConnector
from fakes.etcd_history import Record


class FakeMemberHost:
    """Implements ports.programs.MemberHost."""

    peer_url = "https://127.0.0.1:2380"

    def __init__(self, version: str = "3.5.30") -> None:
        parsed = EtcdVersion.parse(version)
        self.versions = [parsed] if parsed else []
        self.hash_flaw = 0
        self.missing_keys: set[bytes] = set()
        self.changed_keys: set[bytes] = set()
        self.crashes_on_start = False
        self.rejects_hash_at_revision = False
        self.running: list[Path] = []
        self.connector: FakeEtcdConnector | None = None

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        chosen = choose_version(self.versions, server)
        if chosen is None:
            raise ToolMissing("cannot find etcd for this minor version", subject="etcd", next_step="Install etcd.")
        return chosen

    @contextmanager
    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> Iterator[RunningMember]:
        if self.crashes_on_start:
            raise MemberUnreachable(
                f"member {name} exited with status 2 before it was ready", context={"log": "panic: freepages"}
            )
        self.running.append(data_dir)
        running = self._member(data_dir / "member" / "snap" / "db", self.version_for(server))
        try:
            yield running
        finally:
            running.member.close()
            running.admin.close()
            self.running.remove(data_dir)

    def _member(self, database: Path, version: EtcdVersion) -> RunningMember:
        status = boltdb.examine(database).status
        assert status is not None
        member = named_member("drill")
        member.revision = status.current_revision
        member.compact_revision = status.compact_revision
        member.hash_flaw = self.hash_flaw
        cluster = FakeCluster(member, hash_of=lambda revision, compacted: self._hash(database, revision, compacted))
        admins = FakeAdminConnector(cluster)
        cluster.history.records = [
            record._replace(stored=b"\n\x01x") if record.key in self.changed_keys else record
            for record in read_key_records(database)
            if record.key not in self.missing_keys
        ]
        self.connector = FakeEtcdConnector(cluster)
        return RunningMember(self.connector.connect(member.endpoint), admins.connect_admin(member.endpoint), version)

    def _hash(self, database: Path, revision: int, compact_revision: int) -> int:
        if self.rejects_hash_at_revision:
            self.rejects_hash_at_revision = False
            raise RevisionUnavailable("mvcc: required revision has been compacted", context={"reason": "compacted"})
        return boltdb.hash_kv(database, revision=revision, compact_revision=compact_revision).hash


def read_key_records(database: Path) -> list[Record]:
    return [
        Record(
            int.from_bytes(name[:8]), int.from_bytes(name[9:17]), parse_record_key(value), len(name) == 18, bytes(value)
        )
        for name, value in boltdb.iter_records(database, b"key")
    ]
