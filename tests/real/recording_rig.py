"""Operators that record a real cluster, and what its members said on the way: the log always covers what it says.

rig = RecordingRig(cluster, tmp_path)
operator = rig.operator()
rig.wait_until_stored(rig.witness())  # a member's HashKV at its revision, then the log has that revision
rig.check()                           # each witnessed revision is built and compared, or lies in a gap
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch, SystemClock, SystemTokens
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores import DirectorySection, S3Section
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.errors import EtcdError
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.workflows.changes.build import RestorePointFile, fetch_restore_point
from etcd_dr.workflows.changes.read import read_change_log
from fakes.etcd_section import etcd_section
from real.operator_process import OperatorUnderTest
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import LocalCluster
from real.snapshot_rig import SnapshotRig
from real.store_settings import open_bucket

DEADLINE_SECONDS = 60.0


def restart_on(snapshot: Path, cluster: LocalCluster) -> None:
    """Wipe the only member of a cluster, and start it under its ids on a snapshot that the stock tool restored."""
    [member] = cluster.members
    member.wipe()
    order = MemberRestoreRequest(
        source=snapshot,
        data_dir=member.data_dir,
        name=member.name,
        peer_urls=(member.settings.peer_url,),
        initial_cluster={member.name: (member.settings.peer_url,)},
        token=member.settings.cluster_token,
        bump_revision=0,
    )
    tool = EtcdutlRestorer(InstalledPrograms([cluster.binaries.etcd.parent]))
    tool.restore(order, server=EtcdVersion.parse(cluster.binaries.version), cancellation=CancellationSwitch())
    member.start()
    member.wait_until_healthy()


def snapshots_in(directory: Path, cluster: LocalCluster) -> SnapshotRig:
    """Return a rig whose store is the folder `store`."""
    (directory / "store").mkdir()
    store = DirectoryObjectStore(DirectorySection(path=directory / "store"), clock=SystemClock(), tokens=SystemTokens())
    return SnapshotRig(cluster, store, directory)


def build(rig: SnapshotRig, selector: AtRevision, **options: Any) -> RestorePointFile | None:
    """Build a revision that the log covers."""
    found, file = (
        select_restore_point(rig.catalog, read_change_log(rig.archive), selector),
        rig.identity_file.parent / "x.db",
    )
    ports = {"archive": rig.archive, "decoder": rig.decoder, "files": AtomicFileSink(), "overwrite": True}
    return fetch_restore_point(found.restore_point, file, **ports, **options) if found.is_exact else None


class RecordingRig:
    """`bucket` None: segments go into a directory. The operators encrypt, and have no private key."""

    def __init__(self, cluster: LocalCluster, directory: Path, *, bucket: S3Section | None = None) -> None:
        self.cluster, self.directory = cluster, directory
        self.snapshots = snapshots_in(directory, cluster)
        self.snapshots.layout = self.layout = ClusterLayout("", "prod")
        self.store: ObjectStore = self.snapshots.store
        self._store_section: dict[str, Any] = {"directory": {"path": str(directory / "store")}}
        self.witnessed: dict[int, HashKv] = {}
        self.operators: list[OperatorUnderTest] = []
        if bucket is not None:
            self.move_to(bucket)

    def move_to(self, bucket: S3Section) -> None:
        """Have all that comes next in another bucket: operators, and what is read."""
        self.store = self.snapshots.store = open_bucket(bucket)
        names = {"bucket", "endpoint", "access_key_file", "secret_key_file"}
        self._store_section = {"s3": bucket.model_dump(mode="json", include=names)}

    def operator(
        self, *, changes: dict[str, Any] | None = None, through: Sequence[str] = (), **more: Any
    ) -> OperatorUnderTest:
        """Start an operator that records, `through` another command if one is named."""
        place = self.directory / f"operator-{len(self.operators)}"
        place.mkdir()
        section = etcd_section(self.cluster.endpoints, self.cluster.client_tls)
        etcd = section.model_dump(mode="json", include={"endpoints", "cacert", "cert", "key"}, exclude_none=True)
        recorded = {"enabled": True, "interval": "1s", **(changes or {})}
        config = {
            "clusters": [{"name": "prod", "etcd": etcd, "store": "main", "changes": recorded}],
            "stores": [{"name": "main", **self._store_section}],
            "encryption": {"recipients": [self.snapshots.recipient]},
            "scratch_dir": str(place),
            "operator": {"listen": "127.0.0.1:0"},
            "page": {"enabled": False},
            **more,
        }
        self.operators.append(OperatorUnderTest(place, config, through=through))
        return self.operators[-1]

    def witness(self) -> int:
        """Ask the first member that answers for its hash, and return the revision that it is about."""
        for each in [*self.cluster.endpoints] * 5:
            try:
                with closing(self.snapshots.connector.connect(each)) as member:
                    hashed = member.hash_kv(revision=0, deadline=10)
            except EtcdError:
                continue
            self.witnessed[hashed.revision] = hashed
            return hashed.revision
        raise AssertionError("no member answers")

    def is_leader(self, endpoint: str) -> bool:
        with closing(self.snapshots.connector.connect(endpoint)) as member:
            return member.status(deadline=10).is_leader

    @property
    def log(self) -> ChangeLog:
        return read_change_log(self.snapshots.archive)

    def wait_until_recording(self) -> None:
        """Wait for the first segment: what comes from now on is covered."""
        self.wait_until_stored(1)

    def wait_until_stored(self, revision: int, *, seconds: float = DEADLINE_SECONDS) -> None:
        end = time.monotonic() + seconds
        while not (spans := self.log.spans) or spans[-1].last < revision:
            assert time.monotonic() < end, f"revision {revision} is not stored: {self.log}\n{self._logs()}"
            time.sleep(0.1)

    def keep_up(self, load: LoadWriter) -> int:
        """Let some more be written, and return a witnessed revision once it is stored."""
        load.wait_for(50)
        self.wait_until_stored(revision := self.witness())
        return revision

    def check(self) -> dict[int, bool]:
        """Build every witnessed revision that the log says it covers, and compare; return which ones it covers."""
        covered = {}
        for revision, theirs in self.witnessed.items():
            built = build(self.snapshots, AtRevision(revision, by=datetime.now(UTC)))
            covered[revision] = built is not None
            if built is not None:
                ours = boltdb.hash_kv(built.path, revision=theirs.revision, compact_revision=theirs.compact_revision)
                assert ours == theirs
        return covered

    def _logs(self) -> str:
        return "\n".join(operator.log_file.read_text()[-3000:] for operator in self.operators)
