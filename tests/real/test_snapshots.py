"""Takes snapshots of real clusters over mutual TLS. No failure may leave a partial snapshot visible."""

from __future__ import annotations

import contextlib
import json
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.member_choice import SourceRole
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    LocalStorageFull,
    MemberTimeout,
    MemberUnreachable,
    StoreDenied,
    StoreUnreachable,
    StreamBroken,
)
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads
from fakes.clock import FakeClock
from fakes.context import fake_context
from real.etcd_command_line import command_line
from real.peers.etcd_tools import StockTools
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import EtcdBinaries, LocalCluster
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import READER, WeedS3
from real.snapshot_harness import LiveSnapshotHarness, TriggeredProgress, fill, open_directory, wait_until_applied
from real.store_settings import open_bucket, s3_section

pytestmark = pytest.mark.suite("snapshots")

PASSED = dict.fromkeys(
    (VerificationLevel.STORED, VerificationLevel.INTACT, VerificationLevel.CONSISTENT), VerificationResult.PASSED
)


@pytest.mark.suite("quick")
@pytest.mark.every_etcd
def test_snapshot_is_verified_and_readable_with_standard_tools(
    shared_cluster: LocalCluster,
    s3_server: WeedS3,
    s3_bucket: str,
    stock_tools: StockTools,
    stock_program: Callable[[str], Path],
    load_writer: Callable[..., LoadWriter],
    tmp_path: Path,
) -> None:
    """In a disaster, age, zstd and etcdutl are enough to restore the database."""
    load_writer(shared_cluster, seed=1).wait_for(100)
    with closing(open_bucket(s3_section(s3_server, s3_bucket, tmp_path / "keys"))) as store:
        harness = LiveSnapshotHarness(shared_cluster, store, tmp_path)

        outcome = harness.take()
        fetched = harness.fetch(outcome.snapshot, tmp_path / "fetched.db").path
        body = store.get(harness.layout.data(outcome.snapshot.id), limit_bytes=1 << 30)
        assert [snapshot.id for snapshot in harness.catalog.snapshots] == [outcome.snapshot.id]

    for command in ([stock_program("age"), "-d", "-i", harness.identity_file], [stock_program("zstd"), "-d"]):
        body = subprocess.run(command, input=body, capture_output=True, check=True).stdout
    database = outcome.snapshot.manifest.database
    etcdutl_status = stock_tools.snapshot_status(fetched)
    assert {verification.level: verification.result for verification in outcome.snapshot.verifications} == PASSED
    assert outcome.source.observed.role == SourceRole.FOLLOWER
    assert harness.scratch_files == []
    assert body == fetched.read_bytes()
    assert etcdutl_status["hash"] == database.status_hash
    assert etcdutl_status["revision"] == database.revision
    assert etcdutl_status["totalSize"] == database.total_size_bytes
    assert etcdutl_status["totalKey"] in (database.all_records, database.live_keys)
    stock_tools.etcdutl("snapshot", "restore", fetched, "--data-dir", tmp_path / "restored")


@pytest.mark.every_etcd
def test_snapshot_that_races_compactions_is_still_consistent(
    shared_cluster: LocalCluster, load_writer: Callable[..., LoadWriter], tmp_path: Path
) -> None:
    """The compactions keep 1,000 revisions, which is a second or two of writes."""
    load = load_writer(shared_cluster, seed=2, retained_revisions=1000)
    load.wait_until_compacted()
    compactions_before = load.compactions
    verifications = []
    harness = LiveSnapshotHarness(shared_cluster, open_directory(tmp_path / "store"), tmp_path)

    while len(verifications) < 3 or load.compactions == compactions_before:
        verifications.append(harness.take().snapshot.newest_verifications[VerificationLevel.CONSISTENT])

    assert [(check.result, check.detail) for check in verifications if not check.passed] == []


@pytest.mark.suite("integration")
def test_snapshot_of_a_learner_is_checked_against_the_voter(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """After the voter fails, a snapshot is still stored and intact, but its consistency is inconclusive."""
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        revision = gateway.put(b"/key", b"value")
    learner = cluster.add_learner()
    wait_until_applied(learner, revision)
    harness = LiveSnapshotHarness(cluster, open_directory(tmp_path / "store"), tmp_path)

    outcome = harness.take()
    reverified = harness.verify(outcome.snapshot, up_to=VerificationLevel.CONSISTENT)
    cluster.members[0].kill()
    without_quorum = harness.take()

    verification = outcome.snapshot.newest_verifications[VerificationLevel.CONSISTENT]
    assert outcome.source.observed.label == learner.name
    assert verification.passed
    assert [witness.member for witness in verification.witnesses] == ["m1"]
    assert {verification.level: verification.result for verification in reverified.verifications} == PASSED
    assert without_quorum.choice.has_quorum is False
    assert without_quorum.snapshot.is_verified
    assert without_quorum.source.observed.endpoint == learner.endpoint
    assert without_quorum.snapshot.manifest.database.revision >= revision
    assert (
        without_quorum.snapshot.newest_verifications[VerificationLevel.CONSISTENT].result
        is VerificationResult.INCONCLUSIVE
    )


MEGABYTES = 40
MIB = 1 << 20
REOPENS_BY_PATH = (3, 5, 22)


@pytest.fixture
def harness(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> LiveSnapshotHarness:
    """A directory store and one member with enough data to inject a fault in mid-stream."""
    cluster = fresh_cluster(size=1)
    fill(cluster, megabytes=MEGABYTES)
    return LiveSnapshotHarness(cluster, open_directory(tmp_path / "store"), tmp_path)


def fail_snapshot(
    harness: LiveSnapshotHarness, fault: Callable[[], object], *, after_bytes: int = 2 * MIB
) -> EtcdDrError:
    """Inject a fault in the middle of a snapshot stream, and return the resulting error."""
    harness.progress = TriggeredProgress(fault, after_bytes=after_bytes)
    with pytest.raises(EtcdDrError) as raised:
        harness.take()
    return raised.value


def test_cleans_up_after_a_stall_a_cancellation_and_a_member_crash(harness: LiveSnapshotHarness) -> None:
    """A paused member keeps its connection open without responding. Cancellation must not wait for it."""
    [member] = harness.cluster.members
    long_limits = replace(harness.limits, stall_deadline=3600)

    harness.limits = replace(long_limits, stall_deadline=2.0)
    stalled = fail_snapshot(harness, member.pause)
    member.resume()
    assert type(stalled) is MemberTimeout
    assert "stalled for" in stalled.message
    harness.assert_no_leftovers()

    harness.limits = long_limits
    stopped = fail_snapshot(harness, lambda: (member.pause(), harness.cancellation.cancel("SIGTERM")))
    member.resume()
    assert type(stopped) is Cancelled
    harness.assert_no_leftovers()

    harness.cancellation = CancellationSwitch()
    killed = fail_snapshot(harness, member.kill)
    assert isinstance(killed, MemberUnreachable | StreamBroken)
    assert killed.subject == member.endpoint
    harness.assert_no_leftovers()


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_fails_if_the_member_cannot_read_its_database(
    fresh_cluster: Callable[..., LocalCluster], etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    """Up to 3.5.22, etcd reopens its database by path. If that fails, it sends empty messages forever.

    etcd 3.4 sometimes crashes instead, because it reads the size of a closed transaction (Snapshot in maintenance.go).
    """
    if etcd_binaries.release > REOPENS_BY_PATH:
        pytest.skip("this etcd version keeps its database open and is not affected")
    cluster = fresh_cluster(size=1)
    fill(cluster, megabytes=2)
    database = cluster.members[0].data_dir / "member" / "snap" / "db"
    harness = LiveSnapshotHarness(cluster, open_directory(tmp_path / "store"), tmp_path)
    database.rename(database.with_name("moved-away"))

    with pytest.raises((StreamBroken, MemberUnreachable)) as raised:
        harness.take()

    has_died = "nil pointer dereference" in cluster.members[0].log_tail(lines=200)
    assert has_died == isinstance(raised.value, MemberUnreachable)
    assert has_died or "cannot read its database" in raised.value.message
    harness.assert_no_leftovers()


def test_cleans_up_after_a_denied_write_a_full_disk_and_a_store_crash(
    harness: LiveSnapshotHarness, fresh_s3: Callable[..., WeedS3], tmp_path: Path
) -> None:
    """A store crash leaves at most an unfinished upload, which a later sweep removes."""
    server = fresh_s3()
    bucket = server.make_bucket("dies")
    with closing(open_bucket(s3_section(server, bucket, tmp_path / "reader", identity=READER))) as harness.store:
        with pytest.raises(StoreDenied):
            harness.take()
        assert harness.events.named("snapshot.member_chosen") == []
        harness.assert_no_leftovers()

    def kill_store_during_upload() -> None:
        harness.cluster.members[0].wait_until(lambda: bool(harness.unfinished_uploads), deadline_seconds=120)
        server.kill()

    with closing(open_bucket(s3_section(server, bucket, tmp_path / "keys", attempts=2))) as harness.store:
        with limit_file_size(), pytest.raises(LocalStorageFull) as full:
            harness.take()
        assert full.value.subject == str(harness.scratch_directory)
        assert "scratch_dir" in full.value.next_step
        harness.assert_no_leftovers()

        assert isinstance(fail_snapshot(harness, kill_store_during_upload, after_bytes=12 * MIB), StoreUnreachable)
        server.start()
        assert harness.stored_keys == []
        assert harness.scratch_files == []
        assert len(sweep_tomorrow(harness).removed) == 1
        harness.assert_no_leftovers()


def sweep_tomorrow(harness: LiveSnapshotHarness) -> SweepOutcome:
    """The store's clock must confirm the age, so the grace period is removed instead of advancing only our clock."""
    later = fake_context(clock=FakeClock(harness.clock.now() + timedelta(hours=25)))
    return sweep_uploads(harness.archive.with_context(later), grace=timedelta(seconds=-2))


@contextlib.contextmanager
def limit_file_size() -> Iterator[None]:
    """Simulate a full disk by limiting this process's files to 8 MiB."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (8 * MIB, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def wait_for_scratch(harness: LiveSnapshotHarness, process: subprocess.Popen[bytes]) -> None:
    """Return when the process has written some of its scratch file."""
    while process.poll() is None:
        with contextlib.suppress(FileNotFoundError):  # A listed file was closed.
            files = Path(f"/proc/{process.pid}/fd").iterdir()  # The scratch file has no name.
            if any(
                file.readlink().parent == harness.scratch_directory and file.stat().st_size >= MIB for file in files
            ):
                return
        time.sleep(0.002)
    raise AssertionError(f"exited too early: {process.communicate()}")


def test_sigterm_cleans_up_and_the_next_run_cleans_up_after_sigkill(
    harness: LiveSnapshotHarness, tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    """The proxy stalls the stream, so the snapshot cannot finish before the signal arrives."""
    proxy = tcp_proxy(harness.cluster.members[0].settings.client_port)
    overrides = {"ETCDCTL_ENDPOINTS": proxy.endpoint, "ETCD_DR_SCRATCH_DIR": str(harness.scratch_directory)}
    environment = command_line(harness.cluster, tmp_path).environment | overrides
    harness.layout = ClusterLayout("", "prod")

    def start() -> subprocess.Popen[bytes]:
        command = [Path(sys.executable).with_name("etcd-dr"), "-o", "json", "snapshot", "save", "--cluster", "prod"]
        return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def interrupt_save(signal_number: signal.Signals) -> int:
        proxy.stall_after(20 * MIB)
        process = start()
        wait_for_scratch(harness, process)
        process.send_signal(signal_number)
        process.communicate()
        proxy.heal()
        return process.returncode

    assert interrupt_save(signal.SIGTERM) == Cancelled.exit_status
    harness.assert_no_leftovers()

    assert interrupt_save(signal.SIGKILL) == -signal.SIGKILL
    assert harness.stored_keys == []
    assert harness.scratch_files == []

    stdout, stderr = start().communicate()
    sweep_tomorrow(harness)

    assert stdout, stderr
    assert [str(snapshot.id) for snapshot in harness.catalog.snapshots] == [json.loads(stdout)["snapshot"]["id"]]
    assert harness.scratch_files == []
    assert harness.unfinished_uploads == []
