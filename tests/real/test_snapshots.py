"""Snapshots of real clusters with mutual TLS; faults of members, stores, disks and processes leave nothing visible."""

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
from real.snapshot_rig import SnapshotRig, TriggeredProgress, fill, open_directory, wait_until_applied
from real.store_settings import open_bucket, s3_section

PASSED = dict.fromkeys(
    (VerificationLevel.STORED, VerificationLevel.INTACT, VerificationLevel.CONSISTENT), VerificationResult.PASSED
)


@pytest.mark.quick
@pytest.mark.every_etcd
def test_snapshot_is_proven_fetched_and_taken_by_stock_tools(
    shared_cluster: LocalCluster,
    s3_server: WeedS3,
    s3_bucket: str,
    stock_tools: StockTools,
    stock_program: Callable[[str], Path],
    load_writer: Callable[..., LoadWriter],
    tmp_path: Path,
) -> None:
    """In a disaster nobody needs etcd-dr to get at the database: age, zstd and etcdutl are enough."""
    load_writer(shared_cluster, seed=1).wait_for(100)
    with closing(open_bucket(s3_section(s3_server, s3_bucket, tmp_path / "keys"))) as store:
        rig = SnapshotRig(shared_cluster, store, tmp_path)

        outcome = rig.take()
        fetched = rig.fetch(outcome.snapshot, tmp_path / "fetched.db").path
        body = store.get(rig.layout.data(outcome.snapshot.id), limit_bytes=1 << 30)
        assert [each.id for each in rig.catalog.snapshots] == [outcome.snapshot.id]

    for command in ([stock_program("age"), "-d", "-i", rig.identity_file], [stock_program("zstd"), "-d"]):
        body = subprocess.run(command, input=body, capture_output=True, check=True).stdout
    ours, theirs = outcome.snapshot.manifest.database, stock_tools.snapshot_status(fetched)
    assert {proof.level: proof.result for proof in outcome.snapshot.verifications} == PASSED
    assert (outcome.source.observed.role, rig.scratch_files, body) == (SourceRole.FOLLOWER, [], fetched.read_bytes())
    assert (theirs["hash"], theirs["revision"]) == (ours.status_hash, ours.revision)
    assert theirs["totalSize"] == ours.total_size_bytes
    assert theirs["totalKey"] in (ours.all_records, ours.live_keys)
    stock_tools.etcdutl("snapshot", "restore", fetched, "--data-dir", tmp_path / "restored")


@pytest.mark.every_etcd
def test_snapshot_that_races_compactions_is_still_consistent(
    shared_cluster: LocalCluster, load_writer: Callable[..., LoadWriter], tmp_path: Path
) -> None:
    """Under writes and compactions that keep 1000 revisions, a second or two, every snapshot gets its proof."""
    load = load_writer(shared_cluster, seed=2, keeps=1000)
    load.wait_until_compacted()
    compactions_before, proofs = load.compactions, []
    rig = SnapshotRig(shared_cluster, open_directory(tmp_path / "store"), tmp_path)

    while len(proofs) < 3 or load.compactions == compactions_before:
        proofs.append(rig.take().snapshot.newest_verifications[VerificationLevel.CONSISTENT])

    assert [(p.result, p.detail) for p in proofs if not p.passed] == []


def test_learner_serves_voters_witness_and_the_survivor_is_saved(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Without quorum its data is stored, intact, and not called consistent."""
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        revision = gateway.put(b"/key", b"value")
    learner = cluster.add_learner()
    wait_until_applied(learner, revision)
    rig = SnapshotRig(cluster, open_directory(tmp_path / "store"), tmp_path)

    outcome = rig.take()
    again = rig.verify(outcome.snapshot, up_to=VerificationLevel.CONSISTENT)
    cluster.members[0].kill()
    left = rig.take()

    proof = outcome.snapshot.newest_verifications[VerificationLevel.CONSISTENT]
    assert (outcome.source.observed.label, proof.passed, [w.member for w in proof.witnesses]) == (
        learner.name,
        True,
        ["m1"],
    )
    assert {proof.level: proof.result for proof in again.verifications} == PASSED
    assert (left.choice.has_quorum, left.snapshot.is_verified) == (False, True)
    assert left.source.observed.endpoint == learner.endpoint
    assert left.snapshot.manifest.database.revision >= revision
    assert left.snapshot.newest_verifications[VerificationLevel.CONSISTENT].result is VerificationResult.INCONCLUSIVE


MEGABYTES = 40
MIB = 1 << 20
REOPENS_BY_PATH = (3, 5, 22)


@pytest.fixture
def rig(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> SnapshotRig:
    """One member with enough data that a stream has a middle, and a directory."""
    cluster = fresh_cluster(size=1)
    fill(cluster, megabytes=MEGABYTES)
    return SnapshotRig(cluster, open_directory(tmp_path / "store"), tmp_path)


def failure_of(rig: SnapshotRig, fault: Callable[[], object], *, after_bytes: int = 2 * MIB) -> EtcdDrError:
    """Return how a snapshot ends that meets a fault in the middle of its stream."""
    rig.progress = TriggeredProgress(fault, after_bytes=after_bytes)
    with pytest.raises(EtcdDrError) as raised:
        rig.take()
    return raised.value


def test_member_that_stands_still_or_dies_in_the_middle_of_its_stream(rig: SnapshotRig) -> None:
    """After SIGSTOP it keeps its connection open and says nothing; a shutdown does not wait for it."""
    [member], patient = rig.cluster.members, replace(rig.limits, stall_deadline=3600)

    rig.limits = replace(patient, stall_deadline=2.0)
    stalled = failure_of(rig, member.pause)
    member.resume()
    assert (type(stalled), "stalled for" in stalled.message, rig.has_left_nothing) == (MemberTimeout, True, True)

    rig.limits = patient
    stopped = failure_of(rig, lambda: (member.pause(), rig.cancellation.cancel("SIGTERM")))
    member.resume()
    assert (type(stopped), rig.has_left_nothing) == (Cancelled, True)

    rig.cancellation = CancellationSwitch()
    killed = failure_of(rig, member.kill)
    assert isinstance(killed, MemberUnreachable | StreamBroken)
    assert (killed.subject, rig.has_left_nothing) == (member.endpoint, True)


@pytest.mark.every_etcd
def test_member_that_cannot_read_its_database(
    fresh_cluster: Callable[..., LocalCluster], etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    """etcd up to 3.5.22 reopens its file by name; when that fails it sends empty messages for ever, and we stop.

    Now and then 3.4 dies of it instead: it asks for the size of a transaction that was just closed (maintenance.go, Snapshot).
    """
    if etcd_binaries.release > REOPENS_BY_PATH:
        pytest.skip("this etcd keeps its database open and does not meet the fault")
    cluster = fresh_cluster(size=1)
    fill(cluster, megabytes=2)
    database = cluster.members[0].data_dir / "member" / "snap" / "db"
    rig = SnapshotRig(cluster, open_directory(tmp_path / "store"), tmp_path)
    database.rename(database.with_name("moved-away"))

    with pytest.raises((StreamBroken, MemberUnreachable)) as raised:
        rig.take()

    has_died = "nil pointer dereference" in cluster.members[0].log_tail(lines=200)
    assert has_died == isinstance(raised.value, MemberUnreachable)
    assert has_died or "cannot read its database" in raised.value.message
    assert rig.has_left_nothing


def test_store_that_refuses_or_dies_and_a_disk_that_fills_up(
    rig: SnapshotRig, fresh_s3: Callable[..., WeedS3], tmp_path: Path
) -> None:
    """A store that goes away leaves an invisible rest at most, which a sweep removes once it is back."""
    server = fresh_s3()
    bucket = server.make_bucket("dies")
    with closing(open_bucket(s3_section(server, bucket, tmp_path / "reader", identity=READER))) as rig.store:
        with pytest.raises(StoreDenied):
            rig.take()
        assert (rig.events.of("snapshot.member_chosen"), rig.has_left_nothing) == ([], True)

    def kill_once_parts_are_under_way() -> None:
        rig.cluster.members[0].wait_until(lambda: bool(rig.unfinished), deadline_seconds=120)
        server.kill()

    with closing(open_bucket(s3_section(server, bucket, tmp_path / "keys", attempts=2))) as rig.store:
        with small_files(), pytest.raises(LocalStorageFull) as full:
            rig.take()
        assert (full.value.subject, "scratch_dir" in full.value.next_step) == (str(rig.scratch_directory), True)
        assert rig.has_left_nothing

        assert isinstance(failure_of(rig, kill_once_parts_are_under_way, after_bytes=12 * MIB), StoreUnreachable)
        server.start()
        assert (rig.visible, rig.scratch_files) == ([], [])
        assert (len(sweep_tomorrow(rig).removed), rig.has_left_nothing) == (1, True)


def sweep_tomorrow(rig: SnapshotRig) -> SweepOutcome:
    later = fake_context(clock=FakeClock(rig.clock.now() + timedelta(hours=25)))
    return sweep_uploads(rig.archive.with_context(later), grace=timedelta(hours=24))


@contextlib.contextmanager
def small_files() -> Iterator[None]:
    """Let no file of this process grow past 8 MiB: to the writer that is a disk that fills up."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (8 * MIB, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def wait_for_scratch(rig: SnapshotRig, process: subprocess.Popen[bytes]) -> None:
    """Return when the process has written some of its scratch file."""
    while process.poll() is None:
        with contextlib.suppress(FileNotFoundError):  # listed and gone: it is looked at again
            if any(path.stat().st_size >= MIB for path in rig.scratch_directory.iterdir()):
                return
        time.sleep(0.002)
    raise AssertionError(f"ended too early: {process.communicate()}")


def test_terminated_process_takes_everything_back_and_the_next_one_cleans_up_after_a_killed_one(
    rig: SnapshotRig, tcp_proxy: Callable[[int], TcpProxy], tmp_path: Path
) -> None:
    """The stream stands still in its middle, so that nobody is through with it before the signal."""
    proxy = tcp_proxy(rig.cluster.members[0].settings.client_port)
    said = {"ETCDCTL_ENDPOINTS": proxy.endpoint, "ETCD_DR_SCRATCH_DIR": str(rig.scratch_directory)}
    environment = command_line(rig.cluster, tmp_path).environment | said
    rig.layout = ClusterLayout("", "prod")

    def start() -> subprocess.Popen[bytes]:
        command = [Path(sys.executable).with_name("etcd-dr"), "-o", "json", "snapshot", "save", "--cluster", "prod"]
        return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    for number, status, left in ((signal.SIGTERM, Cancelled.exit_status, 0), (signal.SIGKILL, -signal.SIGKILL, 1)):
        proxy.stall_after(20 * MIB)
        process = start()
        wait_for_scratch(rig, process)
        process.send_signal(number)
        process.communicate()
        proxy.heal()
        assert (process.returncode, rig.visible, len(rig.scratch_files)) == (status, [], left)
        assert left or rig.has_left_nothing
    answer, complaints = start().communicate()
    sweep_tomorrow(rig)

    assert answer, complaints
    assert [str(each.id) for each in rig.catalog.snapshots] == [json.loads(answer)["snapshot"]["id"]]
    assert (rig.scratch_files, rig.unfinished) == ([], [])
