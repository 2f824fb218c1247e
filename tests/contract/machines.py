"""Machines for the `Node` contract. They observe and modify a node without using the adapter under test."""

from __future__ import annotations

import contextlib
import itertools
import shutil
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import psutil

from etcd_dr.adapters.processes import command_line
from etcd_dr.ports.control_plane import CheckableNode, FencingNode, KubeletNode, Node
from fakes.control_plane import FakeControlPlane
from real.kubeadm.pods import EtcdStatefulSet
from real.peers.control_planes import RunningControlPlane

TIMEOUT_SECONDS = 60
_recovery_numbers = itertools.count(1)


class RecoveryNode:
    """The methods that a node has, with the deadline and the ID of one recovery already bound."""

    def __init__(self, node: Node, recovery_id: str = "") -> None:
        self.name = node.name
        self.id = recovery_id or f"contract-{next(_recovery_numbers)}"

        self.export_data = partial(node.export_data, deadline=TIMEOUT_SECONDS)
        self.read_disk_space = partial(node.read_disk_space, deadline=TIMEOUT_SECONDS)
        self.inspect = partial(node.inspect, deadline=TIMEOUT_SECONDS)
        self.is_etcd_running = partial(node.is_etcd_running, deadline=TIMEOUT_SECONDS)
        self.list_old_files = partial(node.list_old_files, deadline=TIMEOUT_SECONDS)
        self.remove_old_files = partial(node.remove_old_files, deadline=TIMEOUT_SECONDS)
        self.put_file = partial(node.put_file, deadline=TIMEOUT_SECONDS)
        self.read_database = partial(node.read_database, deadline=TIMEOUT_SECONDS)
        self.read_file = partial(node.read_file, deadline=TIMEOUT_SECONDS)
        self.read_records = partial(node.read_records, deadline=TIMEOUT_SECONDS)
        self.read_v2_keys = partial(node.read_v2_keys, deadline=TIMEOUT_SECONDS)
        self.read_wal_position = partial(node.read_wal_position, deadline=TIMEOUT_SECONDS)

        recovery = {"recovery_id": self.id, "deadline": TIMEOUT_SECONDS}
        self.upload_source = partial(node.upload_source, **recovery)
        self.stage_data = partial(node.stage_data, **recovery)
        self.read_staged_bytes = partial(node.read_staged_bytes, **recovery)
        self.discard_staged = partial(node.discard_staged, **recovery)
        self.export_old_data = partial(node.export_old_data, **recovery)
        self.place_data = partial(node.place_data, **recovery)
        self.replace_file = partial(node.replace_file, **recovery)
        self.restore_launch_settings = partial(node.restore_launch_settings, **recovery)
        self.revert_data = partial(node.revert_data, **recovery)
        self.revert_file = partial(node.revert_file, **recovery)
        self.set_data_aside = partial(node.set_data_aside, **recovery)
        self.start_etcd = partial(node.start_etcd, **recovery)
        self.stop_etcd = partial(node.stop_etcd, **recovery)

        if isinstance(node, CheckableNode):
            self.try_settings = partial(node.try_settings, deadline=TIMEOUT_SECONDS)
        if isinstance(node, FencingNode):
            self.fence_writers = partial(node.fence_writers, **recovery)
            self.lift_fence = partial(node.lift_fence, **recovery)
        if isinstance(node, KubeletNode):
            self.api_access = partial(node.api_access, deadline=TIMEOUT_SECONDS)
            self.restart_kubelet = partial(node.restart_kubelet, deadline=TIMEOUT_SECONDS)
            self.start_writers = partial(node.start_writers, **recovery)
            self.writer_log = partial(node.writer_log, deadline=TIMEOUT_SECONDS)

    def read(self, path: str) -> bytes | None:
        return self.read_file(path, limit_bytes=100)


class FakeMachine:
    def __init__(self, directory: Path) -> None:
        self._node = FakeControlPlane.of("cp1").node("cp1")
        self.node = RecoveryNode(self._node)
        self.directory = directory
        self.delete_files = self._node.delete_files
        self.delete_wal = self._node.delete_wal

    def is_etcd_running(self) -> bool:
        return self._node.is_running

    def is_writer_running(self) -> bool:
        return self._node.writers["kube-apiserver"]

    def append_writer_log(self, line: str) -> None:
        self._node.writer_logs["kube-apiserver"] = (line,)

    def database(self) -> bytes:
        return self._node.data.database if self._node.data is not None else b""

    def wipe(self) -> None:
        self._node.data = None

    @contextlib.contextmanager
    def forced_new_cluster(self) -> Iterator[str]:
        """Add --force-new-cluster to the launch settings, and yield a substring of its expected location."""
        assert self._node.launch is not None
        self._node.launch = replace(self._node.launch, forces_new_cluster="somewhere, line 1")
        yield "somewhere"

    def build_data_directory(self) -> Path:
        """Create a complete local data directory, as a restore would."""
        for name in ("snap/db", "wal/0.wal"):
            file = self.directory / "built" / "member" / name
            file.parent.mkdir(parents=True)
            file.write_bytes(b"restored")
        return self.directory / "built"

    def was_started_to_join(self) -> bool:
        return self._node.joins is not None


class RealMachine:
    """The first node of a real control plane. Its SSH sessions see the `files` directory at /mnt."""

    def __init__(self, plane: RunningControlPlane, directory: Path) -> None:
        self.plane = plane
        self.member = plane.cluster.members[0]
        self.directory = directory
        self.node = RecoveryNode(plane.control.nodes[0])
        self.files = plane.directory / self.member.name
        self._pid = self.member.pid

    def is_etcd_running(self) -> bool:
        return self.member.is_running

    def is_writer_running(self) -> bool:
        return self.plane.is_writer_running(self.member.name)

    def append_writer_log(self, line: str) -> None:
        [log] = self.plane.cluster.directory.rglob("*kube-apiserver*.log")
        with log.open("a") as file:
            file.write(f"{line}\n")

    def database(self) -> bytes:
        return (self.member.data_dir / "member" / "snap" / "db").read_bytes()

    def wipe(self) -> None:
        self.member.data_dir.rename(self.directory / "wiped")

    def delete_files(self, part: str = "") -> None:
        shutil.copytree(self.member.data_dir, self.directory / "wiped")
        shutil.rmtree(self.member.data_dir / part)
        self._pid = None  # makes `reset` restart etcd

    def delete_wal(self) -> None:
        self.delete_files("member/wal")

    def forced_new_cluster(self) -> contextlib.AbstractContextManager[str]:
        return self.plane.extra_flag(self.member.name, "--force-new-cluster")

    def build_data_directory(self) -> Path:
        return shutil.copytree(self.member.data_dir, self.directory / "built")

    def was_started_to_join(self) -> bool:
        return "--initial-cluster-state=existing" in command_line(self.member.pid or 0)

    def prepare_large_transfer(self) -> Path:
        """Set the data aside, and return a copy that is large enough for a test to interrupt its transfer."""
        self.node.stop_etcd()
        built = self.build_data_directory()
        with (built / "member" / "large").open("wb") as file:
            file.truncate(128 << 20)
        self.node.set_data_aside()
        return built

    def partial_directories(self) -> set[Path]:
        """Return the temporary directories of transfers that have started."""
        while True:
            with contextlib.suppress(FileNotFoundError):  # a new transfer removes the previous partial directory
                return {path.parents[1] for path in self.member.data_dir.parent.glob("*.partial-*/member/*")}

    def reset(self) -> None:
        self.node.lift_fence()
        if self.member.pid == self._pid:
            return
        self.node.stop_etcd()
        self.node.revert_data()
        if (self.directory / "wiped").exists():
            shutil.rmtree(self.member.data_dir, ignore_errors=True)
            (self.directory / "wiped").rename(self.member.data_dir)
        self.node.restore_launch_settings()
        self.node.start_etcd()
        self.member.wait_until_healthy()


class PodMachine:
    """The only pod of a StatefulSet. Its etcd is a local process, and its volume is a local directory."""

    def __init__(self, etcd: EtcdStatefulSet, node: Node, directory: Path) -> None:
        self.etcd = etcd
        self.node = RecoveryNode(node)
        self.directory = directory
        self.data = etcd.data_of(node.name)

    def _command_line(self) -> list[str]:
        token = f"--initial-cluster-token=etcd-{self.etcd.namespace}"
        lines = (process.info["cmdline"] or [] for process in psutil.process_iter(["cmdline"]))
        return next((arguments for arguments in lines if token in arguments), [])

    def is_etcd_running(self) -> bool:
        return bool(self._command_line())

    def was_started_to_join(self) -> bool:
        return "--initial-cluster-state=existing" in self._command_line()

    def database(self) -> bytes:
        return (self.data / "member" / "snap" / "db").read_bytes()

    def wipe(self) -> None:
        (self.data / "member.etcd-dr-earlier").mkdir(exist_ok=True)  # left over from an earlier recovery
        for part in ("member", "wal"):
            (self.data / part).rename(self.data.parent / part)

    def build_data_directory(self) -> Path:
        shutil.copytree(self.data / "member", self.directory / "built" / "member")
        return shutil.copytree(self.data / "wal", self.directory / "built" / "member" / "wal").parents[1]

    @contextlib.contextmanager
    def forced_new_cluster(self) -> Iterator[str]:
        self.etcd.patch("add", "/template/spec/containers/0/args/0", "--force-new-cluster")
        yield "template"
        self.etcd.patch("remove", "/template/spec/containers/0/args/0")

    def reset(self) -> None:
        self.node.stop_etcd()
        self.node.revert_data()
        for part in {"member", "wal"} & {path.name for path in self.data.parent.iterdir()}:
            (self.data.parent / part).rename(self.data / part)
        self.node.restore_launch_settings()
        self.node.start_etcd()
        self.etcd.wait_until_ready()


Machine = FakeMachine | RealMachine | PodMachine
