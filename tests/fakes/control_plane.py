"""In-memory control-plane nodes with fault injection.

- The fake passes the same contract suite as the real drivers (tests/contract/test_control_plane.py). Calls are
  idempotent, nothing is deleted, and the previous state is recorded per recovery ID.
- Each platform's fake has only the optional operations of the real adapter. No fake can run kubeadm or download a
  snapshot.
- A `FakeData` represents a data directory. `place_data` reads a real directory, so the node receives the files that the
  recovery built.
- Nothing sleeps. A slow node calls `on_wait` with the duration of the call, and fails if that exceeds the deadline.
- `on_start` and `on_stop` are called when etcd starts or stops, so that a test can update its FakeCluster.

Example:

    plane = FakeControlPlane.of("cp1", "cp2", "cp3")
    plane.node("cp2").drop_connection("place_data", halfway=True)  # Fails once.
    plane.node("cp3").deny()  # Fails every call.
"""

from __future__ import annotations

import hashlib
import io
import tarfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TypeVar

from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.observation import ClockReading
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.nodes.installation import Installation, UpgradeBackup
from etcd_dr.domain.nodes.old_files import OldFiles, OldKind, parse_old_name
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.stored_membership import StoredMembers
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.errors import EtcdDrError, FileUnreadable, NodeDenied, NodeFault, NodeUnreachable
from etcd_dr.ports.control_plane import Write
from etcd_dr.ports.kubernetes import ApiAccess

_GIB = 1 << 30
T = TypeVar("T")


@dataclass(frozen=True)
class FakeData:
    """The contents of a data directory."""

    database: bytes = b"database"
    cluster_id: int | None = 0xC1
    member_id: int | None = 0xA1
    revision: int | None = 100
    has_wal: bool = True
    damage: str = ""
    is_unused: bool = False
    """True if etcd created the directory but never wrote cluster data to it."""
    placed_by: str = ""
    """The ID of the recovery that installed the directory, if any."""
    files: Mapping[str, bytes] = field(default_factory=dict)
    applied_index: int | None = None
    """The last applied Raft index. Defaults to the revision."""
    forks: tuple[tuple[int, str], ...] = ()
    """The first revision and the name of each branch that the data's history has taken. Branches have different writes."""
    oldest_record: int = 2
    """The revision of the oldest record that compaction has left."""
    written_at: datetime | None = None
    v2_keys: tuple[str, ...] = ()
    wal_revision: int | None = None
    """The revision that the member reaches after it has applied its WAL. Defaults to the revision."""

    def record(self, revision: int) -> tuple[bytes, bytes]:
        """Return the key and the value of the record at a revision."""
        branch = "/".join(name for first, name in self.forks if first <= revision)
        return revision.to_bytes(8) + b"_" + bytes(8), hashlib.sha256(f"{revision} {branch}".encode()).digest()


@dataclass
class FakeFault:
    """An error for the next `times` calls. If `halfway` is true, each call takes effect before it fails."""

    error: EtcdDrError
    times: int
    halfway: bool


class FakeMemberFiles:
    """Lists the WAL and Raft snapshot files in `FakeData.files`."""

    def __init__(self, data: FakeData) -> None:
        self._files = {Path(path).name: content for path, content in data.files.items()}
        self.logs = [name for name in self._files if name.endswith(".wal")]
        self.snapshots = [name for name in self._files if name.endswith(".snap")]

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        return self._files[name][:limit_bytes]

    def read_chunks(self, name: str) -> Iterator[bytes]:
        yield self._files[name]


class FakeNode:
    """Implements ports.control_plane.Node. Tests can set any attribute. `calls` records the calls in order."""

    def __init__(self, name: str, *, launch: LaunchConfig | None = None, data: FakeData | None = None) -> None:
        self._name = name
        self.launch: LaunchConfig | None = launch or LaunchConfig(
            member_name=name,
            data_dir="/var/lib/etcd",
            peer_urls=(f"https://{name}.example:2380",),
            client_urls=(f"https://{name}.example:2379",),
        )
        self.data: FakeData | None = data if data is not None else FakeData()
        self.aside: dict[str, FakeData] = {}
        self.staged: dict[str, Mapping[str, bytes]] = {}
        """The staged files by recovery ID. An entry is empty if only the source has been uploaded."""
        self.abandoned: list[FakeData] = []
        self.held_open: FakeData | None = None
        self.is_running = True
        self.is_blank = False
        self.has_concurrent_writes = False
        """If true, the database changes during an inspection and cannot be read while etcd is running."""
        self.addresses = frozenset({"127.0.0.1"})
        self.checked_ip_versions: frozenset[int] = frozenset()
        self.registered_peer_urls: tuple[str, ...] = ()
        """This member's peer URLs in the member list. Defaults to the URLs in `launch`."""
        self.peer_urls_by_member_id: Mapping[int, tuple[str, ...]] = {}
        """The peer URLs of all members in the database. Defaults to this member only."""
        self.stored_members: StoredMembers | None = None
        """The full membership in the database, including the Raft voters and learners."""
        self.writers: dict[str, bool] = {}
        self.api_server: ApiServerSetup | None = None
        self.free_bytes: int | None = 100 * _GIB
        self.filesystem_id = f"boot-of-{name}:1"
        self._uploaded_bytes: dict[str, int] = {}
        self.etcd_version: str | None = "3.5.30"
        self.log_tail: tuple[str, ...] = ()
        self.clock: ClockReading | None = None
        self.files: dict[str, bytes] = {}
        self.joins: Mapping[str, Sequence[str]] | None = None
        self.joined_for = ""
        self.calls: list[str] = []
        self.closed = False
        self.seconds_per_call = 0.0
        self.on_wait: Callable[[float], object] = lambda seconds: None
        self.on_start: Callable[[FakeNode], object] = lambda node: None
        self.on_stop: Callable[[FakeNode], object] = lambda node: None
        self._memory: dict[str, dict[str, object]] = {}
        self._faults: dict[str, FakeFault] = {}

    # Fault injection

    def wipe(self) -> None:
        """Simulate a lost disk: remove the data directory and all directories that were set aside."""
        self.data = None
        self.aside.clear()
        self.staged.clear()
        self.is_running = False
        self.held_open = None

    def make_blank(self) -> None:
        """Simulate a new machine. `launch` stands for the settings that kubeadm would give it."""
        self.wipe()
        self.is_blank = True
        self.writers = {}
        self.etcd_version = None
        self.stored_members = None

    def delete_files(self) -> None:
        """Delete the data directory while etcd keeps running with its open files."""
        self.held_open = self.data
        self.data = None

    def delete_wal(self) -> None:
        """Delete only the WAL while etcd keeps running."""
        self.held_open = self._existing()
        self.data = replace(self.held_open, has_wal=False)

    def drop_connection(self, call: str = "", *, times: int = 1, halfway: bool = False) -> None:
        """Raise NodeUnreachable from the next call with this name (by default, from any call).

        If `halfway` is true, the call takes effect and only the response is lost.
        """
        self.fail(call, NodeUnreachable("the connection was lost", subject=self._name), times=times, halfway=halfway)

    def deny(self, call: str = "", *, times: int = 1_000_000) -> None:
        """Raise NodeDenied from calls with this name (by default, from all calls)."""
        self.fail(call, NodeDenied("permission denied", subject=self._name), times=times)

    def fill_disk(self, *, free_bytes: int = 0) -> None:
        """Set the free disk space. `place_data` fails if the data does not fit."""
        self.free_bytes = free_bytes

    def delay_calls(self, seconds: float) -> None:
        """Set the duration of every call. A call fails if the duration exceeds its deadline."""
        self.seconds_per_call = seconds

    def fail(self, call: str, error: EtcdDrError, *, times: int = 1, halfway: bool = False) -> None:
        self._faults[call] = FakeFault(error, times, halfway)

    def clear_faults(self) -> None:
        """Remove all injected errors and delays."""
        self._faults.clear()
        self.seconds_per_call = 0.0

    # The Node interface

    @property
    def name(self) -> str:
        return self._name

    @property
    def location(self) -> str:
        return f"fake {self._name}"

    def inspect(self, *, deadline: float) -> NodeReport:
        return self._call("inspect", deadline, self._report)

    def read_disk_space(self, *, deadline: float) -> DiskSpace | None:
        return self._call("read_disk_space", deadline, self._disk_space)

    def _disk_space(self) -> DiskSpace | None:
        if self.free_bytes is None:
            return None
        return DiskSpace(self.free_bytes, self.free_bytes, filesystem_id=self.filesystem_id)

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        def stop() -> bool:
            was_running = self._remember(recovery_id, "ran", self.is_running)
            if self.is_running:
                self.is_running = False
                self.held_open = None
                self.on_stop(self)
            return was_running

        return self._call("stop_etcd", deadline, stop)

    def is_etcd_running(self, *, deadline: float) -> bool:
        return self._call("is_etcd_running", deadline, lambda: self.is_running)

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        def start() -> None:
            if self.is_running:
                return
            if self.launch is not None and self.launch.forces_new_cluster:
                raise NodeFault("etcd would be started with --force-new-cluster", subject=self._name)
            if joins is not None:
                if self.launch is not None and self.launch.problem:
                    raise NodeFault(f"etcd cannot be started to join: {self.launch.problem}", subject=self._name)
                self.joins = dict(joins)
                self.joined_for = recovery_id
            if self.data is None:
                self.data = FakeData(database=b"", revision=1, cluster_id=None, member_id=None)
            self.is_running = True
            self.on_start(self)

        self._call("start_etcd", deadline, start)

    def restore_launch_settings(self, *, recovery_id: str, deadline: float) -> None:
        def restore() -> None:
            if self.joined_for == recovery_id:
                self.joins = None
                self.joined_for = ""

        self._call("restore_launch_settings", deadline, restore)

    def export_data(self, write: Write, *, deadline: float) -> None:
        self._call("export_data", deadline, lambda: write(self._archive(self._existing())))

    def export_old_data(self, write: Write, *, recovery_id: str, deadline: float) -> None:
        def export() -> None:
            if recovery_id not in self.aside:
                raise NodeFault("the node has no old data from this recovery", subject=self._name)
            write(self._archive(self.aside[recovery_id]))

        self._call("export_old_data", deadline, export)

    def _archive(self, data: FakeData) -> bytes:
        directory = self._directory().lstrip("/")
        files = data.files or {"member/snap/db": data.database, "member/wal/0.wal": b"wal"}
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for name, body in sorted(files.items()):
                entry = tarfile.TarInfo(f"{directory}/{name}")
                entry.size = len(body)
                archive.addfile(entry, io.BytesIO(body))
        return buffer.getvalue()

    def read_database(self, write: Write, *, deadline: float) -> None:
        def read() -> None:
            write((self.held_open if self.data is None and self.held_open else self._existing()).database)

        self._call("read_database", deadline, read)

    def read_records(self, revisions: Collection[int], *, deadline: float) -> Mapping[bytes, bytes]:
        def read() -> Mapping[bytes, bytes]:
            data = self._existing()
            if data.revision is None or data.damage or (self.is_running and self.has_concurrent_writes):
                raise NodeFault("cannot read the database", subject=self._name)
            found = (min(revision, data.revision) for revision in revisions)
            return dict(data.record(revision) for revision in found if revision >= data.oldest_record)

        return self._call("read_records", deadline, read)

    def read_wal_position(self, *, applied_index: int, deadline: float) -> WalPosition:
        def read() -> WalPosition:
            data = self._existing()
            if not data.has_wal:
                raise NodeFault("no WAL file was found", subject=self._name)
            revision = data.revision or 1
            unapplied = (data.wal_revision or revision) - revision
            last_index = (data.applied_index or revision) + unapplied
            pending = max(0, unapplied, last_index - applied_index)
            return WalPosition(last_index, last_term=1, commit_index=last_index, pending_writes=pending)

        return self._call("read_wal_position", deadline, read)

    def member_files(self, *, deadline: float) -> FakeMemberFiles:
        return self._call("member_files", deadline, lambda: FakeMemberFiles(self._existing()))

    def read_v2_keys(self, *, deadline: float) -> Collection[str]:
        return self._call("read_v2_keys", deadline, lambda: self._existing().v2_keys)

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        def set_aside() -> str | None:
            name = f"{self._directory()}.{aside_suffix(recovery_id)}"
            if recovery_id in self.aside:
                return name
            if self.data is None or self.data.placed_by == recovery_id:
                return None
            self.aside[recovery_id] = self.data
            self.data = None
            return name

        return self._call("set_data_aside", deadline, set_aside)

    def upload_source(
        self, database: Path, on_progress: Callable[[int], object], *, recovery_id: str, deadline: float
    ) -> None:
        def upload() -> None:
            self._require_space(database.stat().st_size)
            self.staged[recovery_id] = {}
            self._uploaded_bytes[recovery_id] = database.stat().st_size
            on_progress(database.stat().st_size)

        self._call("upload_source", deadline, upload)

    def stage_data(self, source: Path, *, recovery_id: str, deadline: float) -> int:
        return self._call("stage_data", deadline, lambda: self._stage(source, recovery_id))

    def read_staged_bytes(self, *, recovery_id: str, deadline: float) -> int:
        def measure() -> int:
            if recovery_id not in self.staged:
                return 0
            return sum(map(len, self.staged[recovery_id].values())) or self._uploaded_bytes[recovery_id]

        return self._call("read_staged_bytes", deadline, measure)

    def discard_staged(self, *, recovery_id: str, deadline: float) -> None:
        self._call("discard_staged", deadline, lambda: self.staged.pop(recovery_id, None))

    def _stage(self, source: Path, recovery_id: str) -> int:
        files = _files(source)
        self._require_space(sum(map(len, files.values())))
        self.staged[recovery_id] = files
        return len(files["member/snap/db"])

    def _require_space(self, size_bytes: int) -> None:
        if self.free_bytes is not None and size_bytes > self.free_bytes:
            raise NodeFault("no space left on the node", subject=self._name, context={"reason": "disk-full"})

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        def place() -> DataState:
            if self.data is not None:
                if self.data.placed_by == recovery_id:
                    return self._data_state()
                raise NodeFault("another data directory is in the way", subject=self._name)
            if not self.staged.get(recovery_id):
                self._stage(source, recovery_id)
            files = self.staged.pop(recovery_id)
            self.data = FakeData(
                database=files["member/snap/db"],
                cluster_id=None,
                member_id=None,
                revision=None,
                placed_by=recovery_id,
                files=files,
            )
            return self._data_state()

        return self._call("place_data", deadline, place)

    def revert_data(self, *, recovery_id: str, deadline: float) -> bool:
        def revert() -> bool:
            self.staged.pop(recovery_id, None)
            before = self.aside.pop(recovery_id, None)
            if before is None and (self.data is None or self.data.placed_by != recovery_id):
                return False
            if self.data is not None:
                self.abandoned.append(self.data)
            self.data = before
            return True

        return self._call("revert_data", deadline, revert)

    def list_old_files(self, replaced: Collection[str], *, deadline: float) -> Sequence[OldFiles]:
        def is_listed(files: OldFiles) -> bool:
            [path] = files.paths
            return path not in self.files or path.rpartition(".etcd-dr-")[0] in replaced

        return self._call("list_old_files", deadline, lambda: list(filter(is_listed, self._old_files())))

    def _old_files(self) -> dict[OldFiles, Callable[[], object]]:
        """Return each item with the function that deletes it."""
        prefix = f"{self._directory()}.etcd-dr-"
        contents: list[tuple[str, object, Callable[[], object]]] = [
            *((prefix + name, data, partial(self.aside.pop, name)) for name, data in self.aside.items()),
            *((f"{prefix}{d.placed_by}-abandoned", d, partial(self.abandoned.remove, d)) for d in self.abandoned),
            *((f"{prefix}{name}.partial-staged", s, partial(self.staged.pop, name)) for name, s in self.staged.items()),
            *((path, body, partial(self.files.pop, path)) for path, body in self.files.items()),
        ]
        items = {}
        for path, content, delete in contents:
            if (name := parse_old_name(path, is_directory=path not in self.files)) is not None:
                is_blank = name.kind is OldKind.FILE and content == self.files.get(path.rpartition(".etcd-dr-")[0])
                version = hashlib.sha256(repr(content).encode()).hexdigest()
                files = OldFiles(self._name, (path,), name.recovery_id, name.kind, 4096, "", is_blank, (version,))
                items[files] = delete
        return items

    def remove_old_files(self, files: OldFiles, *, deadline: float) -> None:
        def remove() -> None:
            for current, delete in self._old_files().items():
                if current == files:
                    delete()
                elif current.paths == files.paths:
                    raise NodeFault("it has changed since it was checked", subject=self._name)

        self._call("remove_old_files", deadline, remove)

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        def read() -> bytes | None:
            body = self.files.get(path)
            if body is not None and len(body) > limit_bytes:
                raise NodeFault(f"is larger than {limit_bytes} bytes", subject=f"{self._name}:{path}")
            return body

        return self._call("read_file", deadline, read)

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        def put() -> bool:
            is_new = path not in self.files
            self.files.setdefault(path, body)
            return is_new

        return self._call("put_file", deadline, put)

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        def overwrite() -> bool:
            aside = f"{path}.{aside_suffix(recovery_id)}"
            current = self.files.get(path)
            if current == body:
                return False
            if current is not None and self.files.setdefault(aside, current) != current:
                raise NodeFault(f"{path} changed after it was set aside", subject=self._name)
            self.files[path] = body
            return True

        return self._call("replace_file", deadline, overwrite)

    def revert_file(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        def revert() -> bool:
            aside = f"{path}.{aside_suffix(recovery_id)}"
            if aside not in self.files:
                return False
            if path in self.files:
                self.files[f"{aside}-abandoned"] = self.files[path]
            self.files[path] = self.files.pop(aside)
            return True

        return self._call("revert_file", deadline, revert)

    def close(self) -> None:
        self.closed = True

    def _call(self, call: str, deadline: float, operation: Callable[[], T]) -> T:
        self.calls.append(call)
        if self.seconds_per_call:
            self.on_wait(min(self.seconds_per_call, deadline))
            if self.seconds_per_call > deadline:
                raise NodeUnreachable(f"no response within {deadline:g} s", subject=self._name)
        fault = self._faults.get(call) or self._faults.get("")
        if fault is None or fault.times == 0:
            return operation()
        fault.times -= 1
        if fault.halfway:
            operation()
        raise fault.error

    def _report(self) -> NodeReport:
        return NodeReport(
            self._name,
            is_running=self.is_running,
            etcd=self.launch,
            data=self._data_state() if self.launch is not None else None,
            disk=self._disk_space(),
            etcd_version=self.etcd_version,
            writers=dict(self.writers),
            api_server=self.api_server,
            is_api_server_only=self.launch is None and self.api_server is not None,
            log_tail=self.log_tail,
            addresses=self.addresses,
            checked_ip_versions=self.checked_ip_versions,
            clock=self.clock,
            is_blank=self.is_blank,
        )

    def _data_state(self) -> DataState:
        directory = self._directory()
        aside = tuple(f"{directory}.{aside_suffix(recovery)}" for recovery in self.aside)
        data = self.data
        if data is None:
            held = self.held_open if self.is_running else None
            return DataState(
                directory,
                exists=False,
                set_aside=aside,
                has_deleted_open_files=held is not None,
                deleted_database_bytes=len(held.database) if held else None,
                peek=DatabasePeek(held.revision, held.revision, 1) if held and held.revision else None,
                cluster_id=None,
                member_id=None,
                created_at=None,
            )
        can_peek = (
            data.revision is not None and not data.damage and not (self.is_running and self.has_concurrent_writes)
        )
        return DataState(
            directory,
            exists=True,
            has_wal=data.has_wal,
            database_bytes=len(data.database),
            cluster_id=data.cluster_id,
            member_id=data.member_id,
            peek=self._peek(data) if can_peek else None,
            damage=data.damage,
            set_aside=aside,
            has_deleted_open_files=self.is_running and self.held_open is not None and not data.has_wal,
            is_unused=data.is_unused,
            written_at=data.written_at,
            created_at=None,
        )

    def _peek(self, data: FakeData) -> DatabasePeek:
        peer_urls = self.registered_peer_urls or (self.launch.peer_urls if self.launch is not None else ())
        if self.stored_members is not None:
            urls = {member.id: member.peer_urls for member in self.stored_members.members}
            return DatabasePeek(
                data.revision or 1, data.revision, 1, urls, self.stored_members.members, self.stored_members.raft
            )
        entries = data.applied_index or data.revision
        return DatabasePeek(
            data.revision or 1, entries, 1, self.peer_urls_by_member_id or {data.member_id or 0: peer_urls}
        )

    def _directory(self) -> str:
        return self.launch.data_dir if self.launch is not None else "/var/lib/etcd"

    def _existing(self) -> FakeData:
        if self.data is None:
            raise NodeFault("does not exist on the node", subject=f"{self._name}:{self._directory()}")
        return self.data

    def _remember(self, recovery_id: str, key: str, value: T) -> T:
        return self._memory.setdefault(recovery_id, {}).setdefault(key, value)  # type: ignore[return-value]

    def _remembered(self, recovery_id: str, key: str, default: T) -> T:
        return self._memory.get(recovery_id, {}).get(key, default)  # type: ignore[return-value]

    def update_data(self, **changes: object) -> None:
        """Update fields of the node's FakeData, such as the IDs that etcd writes after it starts."""
        self.data = replace(self._existing(), **changes)  # type: ignore[arg-type]  # fields of FakeData


class FakeFencingNode(FakeNode):
    """Also implements ports.control_plane.FencingNode."""

    def __init__(self, name: str, *, launch: LaunchConfig | None = None, data: FakeData | None = None) -> None:
        super().__init__(name, launch=launch, data=data)
        self.writers = {"kube-apiserver": True}

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        def fence() -> tuple[str, ...]:
            running = tuple(name for name, is_running in self.writers.items() if is_running)
            names = self._remember(recovery_id, "writers", running)
            self.writers = dict.fromkeys(self.writers, False)
            return names

        return self._call("fence_writers", deadline, fence)

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        def lift() -> tuple[str, ...]:
            names = tuple(reversed(self._remembered(recovery_id, "writers", ())))
            self.writers.update(dict.fromkeys(names, True))
            return names

        return self._call("lift_fence", deadline, lift)


class FakeKubeletNode(FakeFencingNode):
    """Also implements ports.control_plane.KubeletNode."""

    def __init__(self, name: str, *, launch: LaunchConfig | None = None, data: FakeData | None = None) -> None:
        super().__init__(name, launch=launch, data=data)
        self.writer_logs: dict[str, tuple[str, ...]] = {}
        self.kubelet_restarts = 0
        self.api: ApiAccess | None = ApiAccess(f"https://{name}.example:6443", b"kubeconfig of an administrator")
        self.is_kubelet_running = True
        self.moved_duplicates: set[str] = set()
        self.upgrade_backups: list[UpgradeBackup] = []
        self.kubelet_version = ""

    def make_blank(self) -> None:
        super().make_blank()
        self.api = None

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        self.lift_fence(recovery_id=recovery_id, deadline=deadline)

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        return self._call("writer_log", deadline, lambda: self.writer_logs.get(name, ()))

    def read_installation(self, *, deadline: float) -> Installation:
        installation = Installation(dict(self.files), tuple(self.upgrade_backups), self.kubelet_version)
        return self._call("read_installation", deadline, lambda: installation)

    def restart_kubelet(self, *, deadline: float) -> bool:
        def restart() -> bool:
            self.kubelet_restarts += 1
            return True

        return self._call("restart_kubelet", deadline, restart)

    def restart_controller_manager(self, *, deadline: float) -> None:
        self._call("restart_controller_manager", deadline, lambda: None)

    def set_kubelet_running(self, *, is_running: bool, deadline: float) -> None:
        self._call("set_kubelet_running", deadline, lambda: setattr(self, "is_kubelet_running", is_running))

    def move_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        self._call("move_duplicates", deadline, lambda: self.moved_duplicates.update(files))

    def restore_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        self._call("restore_duplicates", deadline, lambda: self.moved_duplicates.difference_update(files))

    def renew_certificates(
        self, names_by_path: Mapping[str, str], *, restarts_clients: bool, recovery_id: str, deadline: float
    ) -> str:
        return self._call("renew_certificates", deadline, lambda: f"/etc/kubernetes/etcd-dr-{recovery_id}")

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        return self._call("api_access", deadline, lambda: self.api)


NODE_TYPES: Mapping[str, type[FakeNode]] = {
    "local": FakeFencingNode,
    "pods": FakeNode,
    "static-pod": FakeKubeletNode,
    "systemd": FakeKubeletNode,
}


class FakeControlPlane:
    """Implements ports.control_plane.ControlPlane. Create it with `of` or `with_nodes`."""

    def __init__(self, nodes: Sequence[FakeNode], *, platform: str) -> None:
        self._platform = platform
        self.nodes: tuple[FakeNode, ...] = tuple(nodes)

    @staticmethod
    def of(*names: str, platform: str = "static-pod") -> FakeControlPlane:
        """Return healthy nodes of one cluster, with member IDs starting at 1."""
        node_type = NODE_TYPES[platform]
        nodes = [node_type(name, data=FakeData(member_id=number)) for number, name in enumerate(names, start=1)]
        return FakeControlPlane.with_nodes(nodes, platform=platform)

    @staticmethod
    def with_nodes(nodes: Sequence[FakeNode], *, platform: str) -> FakeControlPlane:
        assert all(type(node) is NODE_TYPES[platform] for node in nodes)
        control_plane_type = FakeStatefulSetControlPlane if platform == "pods" else FakeControlPlane
        return control_plane_type(nodes, platform=platform)

    @property
    def platform(self) -> str:
        return self._platform

    def node(self, name: str) -> FakeNode:
        """Return the node with this name, or raise KeyError."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise KeyError(name)

    def close(self) -> None:
        for node in self.nodes:
            node.close()


class FakeStatefulSetControlPlane(FakeControlPlane):
    """Also implements ports.control_plane.SchedulingBlocker."""

    is_held = False

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:
        was_held = self.is_held
        self.is_held = True
        return not was_held

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:
        waiting = tuple(
            node.name for node in self.nodes if self.is_held and not node.is_etcd_running(deadline=deadline)
        )
        self.is_held = bool(waiting) and not starts_waiting
        return waiting


def _files(source: Path) -> dict[str, bytes]:
    files = {str(path.relative_to(source)): path.read_bytes() for path in sorted(source.rglob("*")) if path.is_file()}
    if "member/snap/db" not in files or not any(name.startswith("member/wal/") for name in files):
        raise FileUnreadable("is not a complete data directory: it has no database or no WAL", subject=str(source))
    return files
