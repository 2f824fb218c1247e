"""Runs operators that record a real cluster, and checks their change log against the members' hashes.

A test samples a member's HashKV at several revisions. It then rebuilds these revisions from the change log. Each
revision must have the sampled hash or be in a reported gap.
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
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.config.stores.s3 import S3Section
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
from real.snapshot_harness import LiveSnapshotHarness
from real.store_settings import open_bucket

DEADLINE_SECONDS = 60.0


def restart_from_snapshot(snapshot: Path, cluster: LocalCluster) -> None:
    """Wipe a cluster's only member, restore a snapshot with etcdutl, and start the member with its old IDs."""
    [member] = cluster.members
    member.wipe()
    request = MemberRestoreRequest(
        source=snapshot,
        data_dir=member.data_dir,
        name=member.name,
        peer_urls=(member.settings.peer_url,),
        initial_cluster={member.name: (member.settings.peer_url,)},
        token=member.settings.cluster_token,
        bump_revision=0,
    )
    tool = EtcdutlRestorer(InstalledPrograms([cluster.binaries.etcd.parent]))
    tool.restore(request, server=EtcdVersion.parse(cluster.binaries.version), cancellation=CancellationSwitch())
    member.start()
    member.wait_until_healthy()


def make_snapshot_harness(directory: Path, cluster: LocalCluster) -> LiveSnapshotHarness:
    """Return a snapshot harness with a directory store in `directory / "store"`."""
    (directory / "store").mkdir()
    store = DirectoryObjectStore(DirectorySection(path=directory / "store"), clock=SystemClock(), tokens=SystemTokens())
    return LiveSnapshotHarness(cluster, store, directory)


def build_revision(harness: LiveSnapshotHarness, selector: AtRevision, **options: Any) -> RestorePointFile | None:
    """Rebuild the database at a revision. Return None if the change log does not cover the revision."""
    selection = select_restore_point(harness.catalog, read_change_log(harness.archive), selector)
    file = harness.identity_file.parent / "x.db"
    ports = {"archive": harness.archive, "decoder": harness.decoder, "files": AtomicFileSink(), "overwrite": True}
    return fetch_restore_point(selection.restore_point, file, **ports, **options) if selection.is_exact else None


class LiveRecordingHarness:
    """Stores segments in `bucket`, or in a directory by default. The operators encrypt but have no private key."""

    def __init__(self, cluster: LocalCluster, directory: Path, *, bucket: S3Section | None = None) -> None:
        self.cluster = cluster
        self.directory = directory
        self.snapshots = make_snapshot_harness(directory, cluster)
        self.snapshots.layout = self.layout = ClusterLayout("", "prod")
        self.store: ObjectStore = self.snapshots.store
        self._store_section: dict[str, Any] = {"directory": {"path": str(directory / "store")}}
        self.sampled_hashes: dict[int, HashKv] = {}
        self.operators: list[OperatorUnderTest] = []
        if bucket is not None:
            self.move_to(bucket)

    def move_to(self, bucket: S3Section) -> None:
        """Use another bucket for later operators and reads."""
        self.store = self.snapshots.store = open_bucket(bucket)
        names = {"bucket", "endpoint", "access_key_file", "secret_key_file"}
        self._store_section = {"s3": bucket.model_dump(mode="json", include=names)}

    def start_operator(
        self, *, changes: dict[str, Any] | None = None, through: Sequence[str] = (), **settings: Any
    ) -> OperatorUnderTest:
        """Start an operator that records changes. `through` is an optional wrapper command."""
        directory = self.directory / f"operator-{len(self.operators)}"
        directory.mkdir()
        section = etcd_section(self.cluster.endpoints, self.cluster.client_tls)
        etcd = section.model_dump(mode="json", include={"endpoints", "cacert", "cert", "key"}, exclude_none=True)
        change_settings = {"enabled": True, "interval": "1s", **(changes or {})}
        config = {
            "clusters": [{"name": "prod", "etcd": etcd, "store": "main", "change_log": change_settings}],
            "stores": [{"name": "main", **self._store_section}],
            "encryption": {"recipients": [self.snapshots.recipient]},
            "scratch_dir": str(directory),
            "operator": {"listen": "127.0.0.1:0"},
            "status_page": {"enabled": False},
            **settings,
        }
        self.operators.append(OperatorUnderTest(directory, config, through=through))
        return self.operators[-1]

    def sample_hash(self) -> int:
        """Save the current hash of the first member that responds, and return its revision."""
        for endpoint in [*self.cluster.endpoints] * 5:
            try:
                with closing(self.snapshots.connector.connect(endpoint)) as member:
                    hashed = member.hash_kv(revision=0, deadline=10)
            except EtcdError:
                continue
            self.sampled_hashes[hashed.revision] = hashed
            return hashed.revision
        raise AssertionError("no member responds")

    def is_leader(self, endpoint: str) -> bool:
        with closing(self.snapshots.connector.connect(endpoint)) as member:
            return member.status(deadline=10).is_leader

    @property
    def log(self) -> ChangeLog:
        return read_change_log(self.snapshots.archive)

    def wait_until_recording(self) -> None:
        """Wait for the first segment. The change log covers all later writes."""
        self.wait_until_stored(1)

    def wait_until_stored(self, revision: int, *, seconds: float = DEADLINE_SECONDS) -> None:
        end = time.monotonic() + seconds
        while not (spans := self.log.spans) or spans[-1].last < revision:
            assert time.monotonic() < end, f"revision {revision} is not stored: {self.log}\n{self._logs()}"
            time.sleep(0.1)

    def record_more_writes(self, load: LoadWriter) -> int:
        """Wait for more writes, sample a hash, and return its revision after it is stored."""
        load.wait_for(50)
        self.wait_until_stored(revision := self.sample_hash())
        return revision

    def verify_samples(self) -> dict[int, bool]:
        """Assert that the rebuilt revisions match the samples. Return whether the log covers each sampled revision."""
        covered = {}
        for revision, expected in self.sampled_hashes.items():
            built = build_revision(self.snapshots, AtRevision(revision, by=datetime.now(UTC)))
            covered[revision] = built is not None
            if built is not None:
                actual = boltdb.hash_kv(
                    built.path, revision=expected.revision, compact_revision=expected.compact_revision
                )
                assert actual == expected
        return covered

    def _logs(self) -> str:
        return "\n".join(operator.log_file.read_text()[-3000:] for operator in self.operators)
