"""The `Node` contract, for the fake, local processes, static pods, systemd units and pods.

`ProcessContract` covers a node's processes, and `DataContract` covers its files. `FencingContract` and
`KubeletContract` cover the optional protocols. Each platform's subclass provides the `machine` fixture, which observes
and modifies the node without using the adapter. Remote nodes run real etcd behind a real sshd. Every test uses a new
recovery ID, and the node is reset afterward.
"""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.environment import FakeEnvironment
from contract.machines import FakeMachine, Machine, PodMachine, RealMachine, RecoveryNode
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.control_plane_files import NodeControlPlaneFileSource
from etcd_dr.config.layers import resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.domain.nodes.old_files import OldKind
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.errors import Cancelled, ConfigError, FileUnreadable, NodeFault, NodeUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.wiring.nodes import open_control_plane
from fakes.link_speed import simulate_link
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.pods import EtcdStatefulSet
from real.peers.control_planes import RunningControlPlane, local_plane, static_pod_plane, systemd_plane, wait_for
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster


@pytest.fixture
def node(machine: Machine) -> RecoveryNode:
    return machine.node


def etcd_files_in(archive: bytes) -> dict[str, tuple[int, int, int, int]]:
    """Return the owner, group, mode and checksum of each database, snapshot and WAL file in a tar archive."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {
            entry.name: (entry.uid, entry.gid, entry.mode, zlib.crc32(tar.extractfile(entry).read()))
            for entry in tar
            if entry.name.endswith(("/db", ".snap", ".wal"))
        }


class ProcessContract:
    """Inspecting, stopping and starting etcd."""

    def test_inspects_a_running_node(self, machine: Machine, node: RecoveryNode) -> None:
        """A new etcd writes its version a few seconds after it starts, and `peek` is None during a concurrent write."""
        report = next(report for report in (node.inspect() for _ in range(50)) if report.data.peek is not None)

        assert report.is_running is node.is_etcd_running() is machine.is_etcd_running() is True
        assert report.data.directory == report.etcd.data_dir
        assert report.data.exists is True
        assert report.data.has_wal is True
        assert report.data.damage == ""
        assert all((report.etcd.peer_urls, report.data.cluster_id, report.data.member_id, report.etcd_version))
        assert report.data.peek.revision >= 1
        assert report.data.peek.peer_urls[report.data.member_id] == report.etcd.peer_urls
        assert report.disk
        assert node.read_disk_space().free_bytes > 0
        assert node.read_disk_space().is_same_file_system(report.disk)
        self.check_machine(machine, report)

    def check_machine(self, machine: Machine, report: NodeReport) -> None:
        assert "127.0.0.1" in report.addresses
        assert report.writers == {"kube-apiserver": True}
        assert machine.is_writer_running() is True

    def test_stopping_and_starting_etcd_are_idempotent(self, machine: Machine, node: RecoveryNode) -> None:
        """The second stop repeats the first result, because the command may have been killed before recording it."""
        assert node.stop_etcd() is True
        assert machine.is_etcd_running() is False
        assert node.stop_etcd() is True
        report = node.inspect()

        assert report.is_running is node.is_etcd_running() is False
        assert report.data.damage == ""
        assert report.data.database_bytes == len(machine.database())
        assert report.data.peek.revision >= 1
        assert report.data.peek.consistent_index
        for _ in range(2):
            node.start_etcd()
            assert machine.is_etcd_running()

    def test_join_settings_apply_until_the_same_recovery_removes_them(
        self, machine: Machine, node: RecoveryNode
    ) -> None:
        launch = node.inspect().etcd
        node.stop_etcd()

        node.start_etcd(joins={launch.member_name: launch.peer_urls})
        node.restore_launch_settings(recovery_id=f"{node.id}-other")
        assert machine.was_started_to_join()
        node.stop_etcd()
        node.restore_launch_settings()
        node.restore_launch_settings()
        node.start_etcd()

        assert not machine.was_started_to_join()
        assert node.inspect().etcd == launch

    def test_does_not_start_etcd_with_force_new_cluster(self, machine: Machine, node: RecoveryNode) -> None:
        """The flag would remove all other members."""
        node.stop_etcd()

        with machine.forced_new_cluster() as location:
            assert location in node.inspect().etcd.forces_new_cluster
            with pytest.raises(NodeFault, match="force-new-cluster"):
                node.start_etcd()
            assert not machine.is_etcd_running()


class FencingContract:
    """Stopping and starting etcd's writers, such as kube-apiserver."""

    def test_fencing_and_restarting_writers_are_idempotent(self, machine: Machine, node: RecoveryNode) -> None:
        fenced = node.fence_writers()
        assert "kube-apiserver" in fenced
        assert node.fence_writers() == fenced
        assert not machine.is_writer_running()

        for _ in range(2):
            assert node.lift_fence() == fenced[::-1]
        wait_for(machine.is_writer_running)


class KubeletContract(FencingContract):
    """Controlling the kubelet, and reading the logs of its static pods."""

    def test_containers_keep_running_after_a_kubelet_restart(self, machine: Machine, node: RecoveryNode) -> None:
        assert node.restart_kubelet() is True

        report = node.inspect()
        assert report.is_running is machine.is_etcd_running() is True
        assert report.writers == {"kube-apiserver": True}

    def test_reads_the_log_of_a_writer(self, machine: Machine, node: RecoveryNode) -> None:
        """The log is needed to explain why a writer fails to restart."""
        machine.append_writer_log("panic: no certificate")

        log = node.writer_log("kube-apiserver")

        assert log[-1].endswith("panic: no certificate")
        assert not any("default endpoints" in line for line in log)
        assert node.writer_log("coredns") == ()


class DataContract:
    """Reading, replacing and reverting etcd's data directory and other files."""

    @pytest.fixture
    def files(self, tmp_path: Path) -> Path:
        """An empty directory on the node."""
        return tmp_path

    def test_exports_the_database_and_the_data_directory_unchanged(self, machine: Machine, node: RecoveryNode) -> None:
        """Paths in the tar archive are relative to the file system root."""
        node.stop_etcd()
        directory = node.inspect().data.directory
        database = io.BytesIO()
        archive = io.BytesIO()

        node.read_database(database.write)
        node.export_data(archive.write)

        with tarfile.open(fileobj=io.BytesIO(archive.getvalue())) as tar:
            exported = tar.extractfile(f"{directory.lstrip('/')}/member/snap/db")
            assert exported is not None
            assert exported.read() == database.getvalue() == machine.database()
            assert any(name.endswith(".wal") for name in tar.getnames())

    def test_exports_the_old_data_under_its_original_paths(self, machine: Machine, node: RecoveryNode) -> None:
        node.stop_etcd()
        built = machine.build_data_directory()
        before = io.BytesIO()
        after = io.BytesIO()
        node.export_data(before.write)
        with pytest.raises(NodeFault):
            node.export_old_data(after.write)
        node.set_data_aside()
        node.place_data(built)

        node.export_old_data(after.write)

        old_files = etcd_files_in(after.getvalue())
        assert old_files == etcd_files_in(before.getvalue())
        assert any(name.endswith("/member/snap/db") for name in old_files)
        assert any(name.endswith(".wal") for name in old_files)

    def test_lists_and_removes_what_a_recovery_has_left(
        self, machine: Machine, node: RecoveryNode, files: Path
    ) -> None:
        path = str(files / "replaced")
        node.put_file(path, b"old", mode=0o600)
        node.replace_file(path, b"new", mode=0o600)
        node.stop_etcd()
        database = machine.database()
        built = machine.build_data_directory()
        node.set_data_aside()
        node.place_data(built)
        node.revert_data()
        node.stage_data(built)

        listed = [item for item in node.list_old_files([path]) if item.recovery_id == node.id]

        assert {item.kind for item in listed} == {OldKind.ABANDONED_DATA, OldKind.WORKING_COPY, OldKind.FILE}
        assert all(item.size_bytes and not item.obstacle and not item.is_blank for item in listed)
        (file,) = (item for item in listed if item.kind is OldKind.FILE)
        with pytest.raises(NodeFault, match="changed"):
            node.remove_old_files(replace(file, versions=("earlier",)))
        for item in 2 * listed:
            node.remove_old_files(item)
        assert [item for item in node.list_old_files([path]) if item.recovery_id == node.id] == []
        assert machine.database() == database
        assert node.read(path) == b"new"

    def test_reads_the_records_and_the_wal_position_of_intact_data(self, machine: Machine, node: RecoveryNode) -> None:
        """The WAL always reaches the database's applied index, which is how a truncated WAL is recognized."""
        node.stop_etcd()
        peek = node.inspect().data.peek

        records = node.read_records([peek.revision + 10])
        wal = node.read_wal_position(applied_index=peek.consistent_index)

        assert max((int.from_bytes(position[:8]) for position in records), default=1) == peek.revision
        assert node.read_records([1]) == {}
        assert wal.last_index >= max(peek.consistent_index, wal.commit_index)
        assert (wal.pending_writes, wal.problem) == (0, "")
        assert not node.read_v2_keys()

        machine.wipe()
        with pytest.raises(NodeFault):
            node.read_records([peek.revision])
        with pytest.raises(NodeFault):
            node.read_wal_position(applied_index=0)
        with pytest.raises(NodeFault):
            node.read_v2_keys()

    def test_existing_data_must_be_set_aside_and_can_be_reverted(self, machine: Machine, node: RecoveryNode) -> None:
        """A recovery can be aborted at any step, so reverting also works after incomplete data was rejected."""
        node.stop_etcd()
        built = machine.build_data_directory()
        before = machine.database()
        with pytest.raises(NodeFault):
            node.place_data(built)
        assert machine.database() == before

        first = node.set_data_aside()
        again = node.set_data_aside()
        data = node.inspect().data
        shutil.rmtree(built / "member" / "wal")
        with pytest.raises(FileUnreadable):
            node.place_data(built)

        assert first == again
        assert first.endswith(f".etcd-dr-{node.id}")
        assert data.is_empty
        assert first in data.set_aside
        assert node.revert_data()
        assert machine.database() == before

    def test_placing_data_is_idempotent_and_keeps_unrelated_files(self, machine: Machine, node: RecoveryNode) -> None:
        """Placed data must not be mistaken for the original data. etcd needs the TLS key in its directory to start."""
        key = f"{node.inspect().data.directory}/pki/server.key"
        node.put_file(key, b"key", mode=0o600)
        node.stop_etcd()
        built = machine.build_data_directory()
        before = machine.database()
        node.set_data_aside()
        assert node.read(key) == b"key"

        placed = node.place_data(built)
        again = node.place_data(built)
        node.set_data_aside()

        assert machine.database() == (built / "member" / "snap" / "db").read_bytes()
        assert node.read(key) == b"key"
        assert placed == again == replace(node.inspect().data, peek=placed.peek)
        assert placed.exists is True
        assert placed.has_wal is True
        assert node.revert_data() is True
        assert node.revert_data() is False
        assert machine.database() == before
        assert node.read(key) == b"key"

    def test_data_that_was_staged_while_etcd_ran_is_placed_without_a_transfer(
        self, machine: Machine, node: RecoveryNode
    ) -> None:
        node.stop_etcd()
        built = machine.build_data_directory()
        node.start_etcd()
        database = built / "member" / "snap" / "db"
        expected = database.read_bytes()

        node.upload_source(database, lambda _: None)
        node.stage_data(built)
        assert machine.is_etcd_running()
        shutil.rmtree(built)
        node.stop_etcd()
        node.set_data_aside()
        node.place_data(built)

        assert machine.database() == expected

    def test_database_arrives_intact_over_a_slow_link(
        self, machine: Machine, node: RecoveryNode, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        simulate_link(monkeypatch, megabits=1)
        node.stop_etcd()
        built = machine.build_data_directory()
        database = built / "member" / "snap" / "db"
        expected = database.read_bytes() + b"unused page " * (1 << 16)
        database.write_bytes(expected)

        node.upload_source(database, lambda _: None)
        node.stage_data(built)
        node.set_data_aside()
        node.place_data(built)

        assert machine.database() == expected

    def test_reports_the_space_that_staged_data_holds(self, machine: Machine, node: RecoveryNode) -> None:
        node.stop_etcd()
        built = machine.build_data_directory()
        assert node.read_staged_bytes() == 0

        node.upload_source(built / "member" / "snap" / "db", lambda _: None)
        assert node.read_staged_bytes() > 0
        node.stage_data(built)
        assert node.read_staged_bytes() > 0

        node.discard_staged()
        assert node.read_staged_bytes() == 0

    def test_discarded_data_is_not_placed(self, machine: Machine, node: RecoveryNode) -> None:
        node.stop_etcd()
        built = machine.build_data_directory()
        before = machine.database()
        node.stage_data(built)

        node.discard_staged()

        assert machine.database() == before
        shutil.rmtree(built / "member" / "wal")
        node.set_data_aside()
        with pytest.raises(FileUnreadable):
            node.place_data(built)

    def test_missing_data_is_not_set_aside_and_cannot_be_read(self, machine: Machine, node: RecoveryNode) -> None:
        """A lost disk is expected, but reads must fail, because empty output would look like an empty database."""
        node.stop_etcd()
        machine.wipe()

        assert node.set_data_aside() is None
        assert node.revert_data() is False
        for read in (node.read_database, node.export_data):
            with pytest.raises(NodeFault):
                read(lambda chunk: None)

    def test_reads_a_deleted_database_that_etcd_still_has_open(self, machine: Machine, node: RecoveryNode) -> None:
        """The open file may be the last copy, and it disappears when etcd exits."""
        before = machine.database()
        read = io.BytesIO()
        machine.delete_files()

        node.read_database(read.write)
        report = node.inspect()

        assert len(read.getvalue()) == report.data.deleted_database_bytes == len(before)
        assert report.is_running is True
        assert report.data.is_empty is True
        assert report.data.has_deleted_open_files is True
        assert report.data.will_exit_soon is False
        assert report.data.peek is not None

    def test_detects_a_wal_that_was_deleted_while_etcd_runs(self, machine: Machine, node: RecoveryNode) -> None:
        """The directory is not empty, but etcd cannot start from the database alone."""
        machine.delete_wal()

        data = node.inspect().data

        assert data.is_empty is False
        assert data.is_complete is False
        assert data.has_deleted_open_files is True

    def test_put_file_never_overwrites_and_read_file_never_truncates(self, node: RecoveryNode, files: Path) -> None:
        """Paths can contain shell metacharacters."""
        path = f'{files}/it\'s $(here); `id` "x"/ca.crt'
        assert node.read(path) is None

        are_new = [node.put_file(path, body, mode=0o600) for body in (b"first\0\xff", b"second")]

        assert are_new == [True, False]
        assert node.read_file(path, limit_bytes=7) == b"first\0\xff"
        with pytest.raises(NodeFault):
            node.read_file(path, limit_bytes=6)

    def test_replacing_and_reverting_a_file_keep_both_versions(self, node: RecoveryNode, files: Path) -> None:
        """Both operations are idempotent."""
        path = f"{files}/it's $(a)/sa.key"
        aside = f"{path}.{aside_suffix(node.id)}"
        node.put_file(path, b"own", mode=0o640)

        assert [node.replace_file(path, b"old\0", mode=0o600) for _ in range(2)] == [True, False]
        assert node.read(path) == b"old\0"
        assert node.read(aside) == b"own"
        assert [node.revert_file(path) for _ in range(2)] == [True, False]
        assert node.read(path) == b"own"
        assert node.read(f"{aside}-abandoned") == b"old\0"

    def test_does_not_replace_a_file_that_changed_after_the_first_replacement(
        self, node: RecoveryNode, files: Path
    ) -> None:
        """The file is neither the original nor this recovery's version, so the change is assumed to be intentional."""
        path = f"{files}/sa.key"
        node.put_file(path, b"own", mode=0o600)
        node.replace_file(path, b"old", mode=0o600)
        node.replace_file(path, b"newer", mode=0o600, recovery_id="20260101T000000Z-000000000001")

        with pytest.raises(NodeFault):
            node.replace_file(path, b"old", mode=0o600)

        assert node.read(path) == b"newer"


class TestFake(ProcessContract, KubeletContract, DataContract):
    @pytest.fixture
    def machine(self, tmp_path: Path) -> FakeMachine:
        return FakeMachine(tmp_path)


def open_from_config(section: dict[str, Any] | None, switch: CancellationSwitch | None = None) -> ControlPlane:
    """Open nodes from a configuration file, as `etcd-dr recover` does."""
    cluster = {"name": "prod", "store": "s", "etcd": {"endpoints": ["https://unused:2379"]}, "control_plane": section}
    document = {"clusters": [cluster], "stores": [{"name": "s", "directory": {"path": "/unused"}}]}
    target = resolve_target(parse_config(yaml.safe_dump(document), {}, subject="test"), {}, {})
    return open_control_plane(target, replace(FakeEnvironment().context, cancellation=switch or CancellationSwitch()))


def test_reports_a_configuration_without_nodes() -> None:
    with pytest.raises(ConfigError, match="the nodes that run etcd are not configured"):
        open_from_config(None)


@pytest.fixture(scope="module")
def planes(
    etcd_binaries: EtcdBinaries, request: pytest.FixtureRequest
) -> Iterator[Callable[[str], RunningControlPlane]]:
    """A single-node control plane for each platform, started on first use."""

    @cache
    def plane_of(platform: str) -> RunningControlPlane:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True))
        cluster = stack.enter_context(
            LocalCluster(Path(directory), binaries=etcd_binaries, settings=ClusterSettings(size=1))
        )
        if platform == "local":
            return stack.enter_context(local_plane(cluster))
        start_plane = static_pod_plane if platform == "static-pod" else systemd_plane
        return stack.enter_context(start_plane(cluster, request.getfixturevalue("sshd_program")))

    with contextlib.ExitStack() as stack:
        yield plane_of


@pytest.mark.suite("integration")
class RealNode:
    """Provides a `machine` that runs real etcd."""

    platform: str

    @pytest.fixture
    def machine(self, planes: Callable[[str], RunningControlPlane], tmp_path: Path) -> Iterator[RealMachine]:
        machine = RealMachine(planes(self.platform), tmp_path)
        yield machine
        machine.reset()


class RealProcessContract(RealNode, ProcessContract):
    def test_inspects_a_configured_node_and_collects_its_control_plane_files(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        body = bytes(range(256))
        existing = f"{machine.directory}/it's a $key.key"
        missing = f"{machine.directory}/none.crt"
        node.put_file(existing, body, mode=0o600)
        files = NodeControlPlaneFileSource(lambda: open_from_config(machine.plane.section()), paths=[existing, missing])

        gathered = files.gather(limits=ControlPlaneFileLimits(), cancellation=CancellationSwitch())
        with contextlib.closing(open_from_config(machine.plane.section())) as control:
            [report] = (RecoveryNode(configured).inspect() for configured in control.nodes)

        assert control.platform == self.platform
        assert report.name == "m1"
        assert report.etcd.member_name == "m1"
        assert [(file.name, file.body) for file in gathered.files] == [(f"m1{existing}", body)]
        assert [file.name for file in gathered.missing] == [f"m1{missing}"]


class RealDataContract(RealNode, DataContract):
    def test_trial_of_the_settings_leaves_the_member_alone(self, machine: RealMachine, node: RecoveryNode) -> None:
        before = node.inspect().data

        trial = node.try_settings()

        assert trial.is_accepted, trial.reason
        machine.member.wait_until_healthy()
        assert node.inspect().data.cluster_id == before.cluster_id

    def test_placed_data_keeps_the_owner_and_mode_and_is_served_by_etcd(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """etcd may run as a dedicated user."""
        with machine.member.gateway() as gateway:
            gateway.put_with_retries(b"/contract/before", b"1")
        node.stop_etcd()
        built = machine.build_data_directory()
        machine.member.data_dir.chmod(0o750)
        before = machine.member.data_dir.stat()
        written_at = node.inspect().data.written_at
        node.set_data_aside()

        node.place_data(built)
        after = machine.member.data_dir.stat()
        node.start_etcd()
        machine.member.wait_until_healthy()

        assert written_at is not None
        assert after.st_mode == before.st_mode
        assert after.st_uid == before.st_uid
        assert after.st_gid == before.st_gid
        with machine.member.gateway() as gateway:
            assert gateway.call("/v3/kv/range", {"key": "L2NvbnRyYWN0L2JlZm9yZQ=="})["kvs"]


class RemoteDataContract(RealDataContract):
    """Remote nodes use the same scripts as local nodes, but the scripts and the data are sent over SSH."""

    def test_interrupted_transfer_places_nothing_and_can_be_retried(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """The transfer is interrupted first by Ctrl-C, then by a lost connection."""
        built = machine.prepare_large_transfer()
        switch = CancellationSwitch()
        interruptions = {
            Cancelled: partial(switch.cancel, "SIGINT"),
            NodeUnreachable: machine.plane.hosts["m1"].drop_connections,
        }

        # Blocking the digest programs prevents the transfer from reaching its final rename.
        with (
            machine.plane.block_program("openssl"),
            machine.plane.block_program("sha256sum"),
            contextlib.closing(open_from_config(machine.plane.section(), switch)) as other,
        ):
            for sender, (error, interrupt) in zip(
                (RecoveryNode(other.nodes[0], node.id), node), interruptions.items(), strict=True
            ):
                earlier = machine.partial_directories()
                with ThreadPoolExecutor() as pool:
                    placing = pool.submit(sender.place_data, built)
                    wait_for(lambda earlier=earlier: bool(machine.partial_directories() - earlier))
                    interrupt()
                assert isinstance(placing.exception(), error)
                assert not (machine.member.data_dir / "member").exists()
        os.truncate(built / "member" / "large", 1 << 20)
        node.place_data(built)
        node.start_etcd()

        machine.member.wait_until_healthy()
        assert not list(machine.member.data_dir.parent.glob("*.partial*"))

    @pytest.mark.parametrize("megabits", [10, 10_000], ids=["compressed", "uncompressed"])
    def test_upload_continues_where_the_connection_dropped(
        self, machine: RealMachine, node: RecoveryNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, megabits: int
    ) -> None:
        simulate_link(monkeypatch, megabits=megabits)
        source = tmp_path / "source.db"
        source.write_bytes(os.urandom(24 << 20))
        positions = []

        def drop_connection(position: int) -> None:
            if position == 12 << 20:
                machine.plane.hosts["m1"].drop_connections()

        with pytest.raises(NodeUnreachable):
            node.upload_source(source, drop_connection)
        node.upload_source(source, positions.append)

        [uploaded] = machine.member.data_dir.parent.glob(f"*{node.id}.partial-fetched/db")
        assert uploaded.read_bytes() == source.read_bytes()
        assert positions[0] > 1 << 20
        node.discard_staged()
        assert not uploaded.parent.exists()

    def test_error_of_the_sender_ends_a_compressed_upload(
        self, node: RecoveryNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        simulate_link(monkeypatch, megabits=10)
        source = tmp_path / "source.db"
        source.write_bytes(os.urandom(4 << 20))

        def fail(position: int) -> None:
            if position == 2 << 20:
                raise FileUnreadable("input/output error")

        with pytest.raises(FileUnreadable):
            node.upload_source(source, fail)

        node.discard_staged()

    def test_node_is_unreachable_until_sshd_restarts(self, machine: RealMachine, node: RecoveryNode) -> None:
        machine.plane.hosts["m1"].power_off()

        with pytest.raises(NodeUnreachable) as raised:
            node.inspect()
        machine.plane.hosts["m1"].start()

        assert raised.value.retryable
        assert "ssh" in raised.value.next_step
        assert node.inspect().is_running is True


_PLACE_DATA_SCRIPT = """
import sys
from pathlib import Path
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local.nodes import open_local
[node] = open_local(Path(sys.argv[1]), cancellation=CancellationSwitch()).nodes
node.place_data(Path(sys.argv[2]), recovery_id=sys.argv[3], deadline=60)
"""


class TestLocal(RealProcessContract, FencingContract, RealDataContract):
    platform = "local"

    def test_placing_data_succeeds_after_earlier_attempts_were_killed(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """Scripts left running by a killed command must not interfere with the next attempt, even if they finish."""
        built = machine.prepare_large_transfer()
        placed = machine.member.data_dir / "member"
        for _ in range(2):
            earlier = machine.partial_directories()
            with subprocess.Popen(
                [sys.executable, "-c", _PLACE_DATA_SCRIPT, machine.plane.directory, built, node.id]
            ) as command:
                wait_for(lambda earlier=earlier: bool(machine.partial_directories() - earlier) or placed.exists())
                command.kill()

        node.place_data(built)

        def sizes(root: Path) -> dict[Path, int]:
            files = (path for path in root.rglob("*") if path.is_file() and path.name != "etcd-dr-recovery.tmp")
            return {path.relative_to(root): path.stat().st_size for path in files}

        assert sizes(placed) == sizes(built / "member")
        node.start_etcd()
        machine.member.wait_until_healthy()


class TestStaticPod(RealProcessContract, KubeletContract, RemoteDataContract):
    platform = "static-pod"

    def test_fence_includes_the_clients_of_the_api_server(self, machine: RealMachine, node: RecoveryNode) -> None:
        """The API server's address and kubeconfig remain available while it is fenced."""
        assert node.api_access() is None
        (machine.files / "kubernetes" / "admin.conf").write_bytes(b"kind: Config\n")

        assert node.fence_writers() == ("kube-scheduler", "kube-apiserver")
        assert not machine.plane.is_writer_running("m1", kind="kube-scheduler")
        assert node.api_access() == ApiAccess("https://m1:6443", b"kind: Config\n")
        node.start_writers()
        assert machine.is_writer_running() is True
        assert machine.plane.is_writer_running("m1", kind="kube-scheduler") is False
        node.lift_fence()
        wait_for(lambda: machine.plane.is_writer_running("m1", kind="kube-scheduler"))

    def test_stopping_etcd_also_stops_a_fenced_writer_that_restarted(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """The kubelet can restart a pod before it notices that the manifest was moved.

        Unfenced writers keep running.
        """
        node.stop_etcd()
        assert machine.plane.is_writer_running("m1", kind="kube-scheduler")
        with machine.plane.api_server_unreachable("m1"):
            node.fence_writers()
            node.lift_fence()
            wait_for(lambda: machine.plane.is_writer_running("m1", kind="kube-scheduler"))
            name = "kube-scheduler.yaml"
            root = machine.files / "kubernetes"
            (root / "manifests" / name).rename(root / aside_suffix(node.id) / name)

            node.stop_etcd()

            assert machine.is_writer_running() is True
            assert machine.plane.is_writer_running("m1", kind="kube-scheduler") is False

    def test_works_if_the_kubelet_has_never_reached_an_api_server(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """In this state, the kubelet ignores removed and changed manifests."""
        with machine.plane.api_server_unreachable("m1"):
            node.fence_writers()
            node.stop_etcd()
            assert machine.is_writer_running() is False
            assert machine.is_etcd_running() is False
            node.start_etcd()
            node.stop_etcd()
            node.start_etcd(joins={"m1": [machine.member.settings.peer_url]})
            assert machine.was_started_to_join()

    def test_bypasses_the_kubelet_restart_backoff(self, machine: RealMachine, node: RecoveryNode) -> None:
        """A pod that was crash-looping before the recovery must start immediately, not up to five minutes later."""
        with machine.plane.long_back_off("m1"):
            node.fence_writers()
            node.stop_etcd()
            node.start_etcd()
            assert machine.is_etcd_running()
            node.lift_fence()
            wait_for(machine.is_writer_running)

    def test_suggests_a_kill_command_if_crictl_is_missing(
        self, machine: RealMachine, request: pytest.FixtureRequest
    ) -> None:
        program = machine.files / "bin" / "crictl"
        moved = program.rename(machine.files / "crictl")
        request.addfinalizer(partial(moved.rename, program))

        error = self.stop_etcd_by_following_the_hint(machine)

        assert not machine.is_etcd_running()
        assert "connection refused" not in str(error.context["said"])

    def test_suggests_a_kill_command_if_crictl_fails(
        self, machine: RealMachine, request: pytest.FixtureRequest
    ) -> None:
        failure = machine.files / "kubelet" / "crictl-fails"
        failure.write_text("connect: connection refused")
        request.addfinalizer(failure.unlink)

        error = self.stop_etcd_by_following_the_hint(machine)

        assert not machine.is_etcd_running()
        assert "connection refused" in str(error.context["said"])

    @staticmethod
    def stop_etcd_by_following_the_hint(machine: RealMachine) -> NodeFault:
        """Let a stop fail because the kubelet ignores it, run the suggested command, retry, and return the error."""
        with machine.plane.api_server_unreachable("m1"):
            assert machine.node.inspect().is_running is True
            with pytest.raises(NodeFault, match="etcd is still running") as raised:
                machine.node.stop_etcd(deadline=12)
            [command] = hint_commands(raised.value.next_step)
            subprocess.run(command.split(), check=True)
            machine.node.stop_etcd()
        return raised.value


class TestSystemd(RealProcessContract, FencingContract):
    platform = "systemd"

    def test_stopped_unit_cannot_be_restarted_automatically_or_manually(
        self, machine: RealMachine, node: RecoveryNode
    ) -> None:
        """The failed systemd assertion shows other users which recovery stopped the unit."""
        killed = machine.member.pid
        machine.member.kill()
        wait_for(lambda: machine.member.pid not in (None, killed) and node.inspect().is_running is True)
        node.stop_etcd()

        machine.plane.start_manually("m1")

        assert not machine.is_etcd_running()
        assert any("asserts failed" in line and node.id in line for line in node.inspect().log_tail)

    def test_restoring_the_settings_unblocks_an_etcd_that_was_already_stopped(
        self, machine: Machine, node: RecoveryNode
    ) -> None:
        """An abort does not start such an etcd, so nothing else would remove the block."""
        second = f"{node.id}-second"
        node.stop_etcd()
        assert node.stop_etcd(recovery_id=second) is False

        node.restore_launch_settings(recovery_id=second)

        assert not machine.is_etcd_running()
        assert not [fence for fence in node.inspect().fences if second in fence]
        node.start_etcd()
        assert machine.is_etcd_running()


@pytest.mark.suite("recovery")
class TestSystemdData(RemoteDataContract):
    platform = "systemd"


@pytest.fixture(scope="module")
def etcd(
    pods_node: KubeadmCluster, kube_etcd: EtcdBinaries, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[EtcdStatefulSet]:
    with EtcdStatefulSet(pods_node, tmp_path_factory.mktemp("laptop"), etcd=kube_etcd, size=1) as statefulset:
        statefulset.client.close()
        yield statefulset


@pytest.mark.suite("pods-contract")
@pytest.mark.timeout(1800)
class TestPods(ProcessContract, DataContract):
    """Overrides the tests that do not apply to pods with the equivalent behavior or an expected failure."""

    @pytest.fixture
    def machine(self, etcd: EtcdStatefulSet, tmp_path: Path) -> Iterator[PodMachine]:
        section = etcd.configuration()["clusters"][0]["control_plane"]
        section["pods"]["kubeconfig"] = str(etcd.kubeconfig)
        with etcd.cluster.network.entered(), contextlib.closing(open_from_config(section)) as control:
            machine = PodMachine(etcd, control.nodes[0], tmp_path)
            yield machine
            if etcd.get("statefulset", "etcd")["spec"]["updateStrategy"]["type"] == "OnDelete":
                machine.reset()
            assert control.release(deadline=300) == ()

    @pytest.fixture
    def files(self, node: RecoveryNode) -> Path:
        """A directory on the PVC. A pod's other files come from its image or from Secrets, and are not writable."""
        return Path("/data", node.id)

    def check_machine(self, machine: Machine, report: NodeReport) -> None:
        """Check that the utility pod's addresses are not reported as the member's."""
        assert report.addresses is None
        assert report.writers == {}

    def test_reads_a_deleted_database_that_etcd_still_has_open(self) -> None:
        pytest.xfail("the utility pod cannot see the processes or open files of another pod")

    def test_detects_a_wal_that_was_deleted_while_etcd_runs(self, machine: PodMachine, node: RecoveryNode) -> None:
        """The utility pod detects the missing WAL, but cannot see that etcd still has it open."""
        (machine.data / "wal").rename(machine.data.parent / "wal")
        data = node.inspect().data
        node.stop_etcd()

        assert data.is_empty is False
        assert data.is_complete is False
        assert data.has_deleted_open_files is False

    def test_export_is_complete_over_a_slow_connection(self, node: RecoveryNode) -> None:
        """Kubernetes drops the output in transit if its keepalive ping, sent every 5 s, reaches a finished command."""
        node.stop_etcd()
        expected = io.BytesIO()
        node.export_data(expected.write)
        received = io.BytesIO()

        def write_slowly(chunk: bytes) -> None:
            received.write(chunk)
            if expected.tell() - received.tell() < 20_000_000:
                time.sleep(len(chunk) / 1_000_000)

        node.export_data(write_slowly)

        assert received.tell() == expected.tell()

    def test_secret_is_read_and_never_written(self, machine: PodMachine, node: RecoveryNode) -> None:
        """Writes to the utility pod's own file system are also rejected, because they would disappear with that pod."""
        secret = "/etc/etcd/certs/server/ca.crt"

        assert node.read_file(secret, limit_bytes=10_000).startswith(b"-----BEGIN CERTIFICATE")
        for path in (secret, "/dev/shm/ca.crt"):
            with pytest.raises(NodeFault):
                node.replace_file(path, b"other", mode=0o600)
