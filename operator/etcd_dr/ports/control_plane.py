"""Protocols for inspecting and controlling the nodes that run etcd.

`deadline` is a timeout in seconds for the entire call, including connecting, and applies even if the node hangs. Nodes
are thread-safe, and unrelated operations can run on one node concurrently. A call that transfers a database or a data
directory times out only after it has made no progress for that long.

`Node` and `ControlPlane` contain the operations that every platform has. Every other operation belongs to an optional
protocol, which a platform either implements completely or omits:

    CheckableNode       local, systemd, static-pod
    SearchableNode      local, systemd, static-pod
    FencingNode         local, systemd, static-pod
    KubeletNode         systemd, static-pod
    KubeadmNode         systemd, static-pod (see `ports/kubeadm.py`)
    FetchingNode        pods
    SchedulingBlocker   pods

The following rules apply to `Node` and to the optional protocols:

- Every operation is idempotent. Repeating an interrupted call completes it, even if the process was killed.
- Only `remove_old_files` deletes anything but staged data. Data directories are renamed, and manifests are moved instead of edited.
- Names are derived from `recovery_id`, so two recoveries never use the same name.
- Failures raise NodeUnreachable (including timeouts), NodeDenied (including host key problems) or NodeFault.
- For NodeFault, `context["said"]` contains the end of the command's output, and `context["reason"]` is `disk-full` if
  the disk is full.
- Any call can raise Cancelled. Exceptions from a `write` callback propagate unchanged.

Talos has no shell, so it has separate protocols (see `ports/talos.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.nodes.etcd import DataState, SettingsTrial
from etcd_dr.domain.nodes.installation import Installation
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.old_files import OldFiles
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport, UnmetNeeds
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.ports.object_store import Download

Write = Callable[[bytes], object]
KUBELET_STOPPED = "kubelet-stopped"
"""The `context["reason"]` of the NodeFault for a pod whose manifest is in place, but whose kubelet is stopped."""
POD_NOT_STARTED = "pod-not-started"
"""The reason for a pod whose manifest is in place, but whose process has not appeared."""


class MemberFiles(Protocol):
    """Read-only, lock-free access to the files of a running or stopped member.

    File names are relative to `member/snap` or the WAL directory. All calls share one deadline, which is set when this
    object is created. Failures raise NodeError for shell access, or EtcdError on Talos.
    """

    @property
    def snapshots(self) -> Sequence[str]: ...

    @property
    def logs(self) -> Sequence[str]: ...

    def database(self, *, previous_transaction: bool = False) -> DatabasePeek:
        """Read the database's small metadata buckets, or raise PeekFailed if they cannot be read."""

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        """Return up to `limit_bytes` of a file. The preallocated space at the end of a WAL file is omitted."""

    def read_chunks(self, name: str) -> Iterator[bytes]:
        """Yield a complete file, including any data after a block of zeros."""

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        """Search WAL files for `V2_MARKERS`, and return the offset of the last match in each file.

        The result is in file order and omits files without a match. Unknown offsets are None. Implementations that
        cannot search efficiently report every file as a possible match.
        """


class InspectableNode(Protocol):
    """The node operations that a recovery assessment needs."""

    @property
    def name(self) -> str: ...

    @property
    def location(self) -> str:
        """A human-readable location, such as `ssh root@10.0.0.4` or `local /var/tmp/demo/m1`."""

    def inspect(self, *, deadline: float) -> NodeReport:
        """Return the node's current state, including any problems.

        Raises an error only if the node is unreachable.

        If etcd's data was deleted while it was running, this method also recreates the directory structure. Otherwise,
        etcd would exit within 30 seconds, and the deleted files that it still has open would be lost.
        """


@runtime_checkable
class ComparableNode(Protocol):
    """A node on which parts of etcd's files can be read, to compare the data of the members. etcd may be running."""

    def read_records(self, revisions: Collection[int], *, deadline: float) -> Mapping[bytes, bytes]:
        """Return the last few records of the database at or before each revision, by their revision keys."""

    def read_wal_position(self, *, applied_index: int, deadline: float) -> WalPosition:
        """Return how far the WAL reaches. Entries after `applied_index` count as pending."""

    def read_v2_keys(self, *, deadline: float) -> Collection[str]:
        """Return the keys of the v2 API that are in the Raft snapshot and the WAL."""


@runtime_checkable
class SearchableNode(Protocol):
    """A machine on which etcd-dr can run, and can therefore restore the data that it finds there."""

    def search_leftovers(self, report: NodeReport, *, needs_source: bool, deadline: float) -> LeftoverSearch:
        """Search the usual places for etcd data that the member does not use. Failures are part of the result.

        `report` is the node's latest inspection. If `needs_source` is false, a database is read only if the member's
        current data may have replaced it.
        """


class InspectableControlPlane(Protocol):
    """Read-only access to a cluster's nodes, in the configured order."""

    @property
    def platform(self) -> str:
        """The value of `control_plane.platform`, or `talos`."""

    @property
    def nodes(self) -> Sequence[InspectableNode]: ...


class Node(InspectableNode, ComparableNode, Protocol):
    """A control-plane node that a recovery can modify. Close it after use."""

    def read_disk_space(self, *, deadline: float) -> DiskSpace | None:
        """Return the free space and the ID of the data directory's file system, or None if it is unknown.

        Raises NodeFault if the `member` directory or the WAL directory is a mount point, because a recovery must be
        able to rename these directories.
        """

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        """Stop etcd, prevent it from restarting, and wait for its process to exit.

        Returns whether etcd was running or configured to run before the first call to this method.
        """

    def is_etcd_running(self, *, deadline: float) -> bool: ...

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        """Start etcd and wait for the process to appear, without checking readiness.

        To join a cluster, pass `joins`, which maps every member name (including this one) to its peer URLs. Stop etcd
        first, or `joins` has no effect. The join settings persist until `restore_launch_settings` is called, but etcd
        ignores them once it has data.

        Raises NodeFault without starting etcd if --force-new-cluster is set.
        """

    def restore_launch_settings(self, *, recovery_id: str, deadline: float) -> None:
        """Revert this recovery's changes to etcd's launch settings, effective at the next start.

        Stop etcd first, because the kubelet restarts a static pod when its manifest changes. If etcd was not
        running before the recovery, it stays stopped, but the recovery no longer prevents a start.
        """

    def export_data(self, write: Write, *, deadline: float) -> None:
        """Stream the data and WAL directories to `write` as a tar archive. etcd must be stopped.

        Paths are relative to the root directory, so extracting the archive at / restores every file.
        """

    def export_old_data(self, write: Write, *, recovery_id: str, deadline: float) -> None:
        """Stream the data that `set_data_aside` has moved to `write` as a tar archive. etcd may be running.

        The files have their original paths, as in `export_data`. Raises NodeFault if there is no such data.
        """

    def read_database(self, write: Write, *, deadline: float) -> None:
        """Stream the raw `member/snap/db` file to `write`, without a checksum trailer.

        Stop etcd first, unless its files were deleted while it was running. In that case, leave etcd running: its open
        file is the node's last copy, and this method streams that file.
        """

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        """Move the `member` directory and any separate WAL directory to backup paths. etcd must be stopped.

        The backup is created next to the data directory, or inside it if the data directory is a mount point. Other
        files, such as certificates and etcd's configuration file, stay in place. If the call is repeated, it does not
        move data that this recovery installed or that was created after the first call.

        Returns the backup path, or None if there was nothing to move.
        """

    def upload_source(
        self, database: Path, on_progress: Callable[[int], object], *, recovery_id: str, deadline: float
    ) -> None:
        """Copy the database from which the new data will be built to the node. etcd may be running.

        An interrupted upload continues where it ended. `on_progress` receives the position in the file.
        """

    def stage_data(self, source: Path, *, recovery_id: str, deadline: float) -> int:
        """Put a locally built data directory next to the member's data, and verify it there. etcd may be running.

        It gets the owner and mode of the old directory, and replaces any earlier staged data. After `upload_source`,
        only the differences are sent. Returns the number of database bytes sent. The caller may then delete `source`,
        but must not modify its files, because they may be hard-linked.
        """

    def read_staged_bytes(self, *, recovery_id: str, deadline: float) -> int:
        """Return the disk space that `discard_staged` would free. A repeated upload or staging reuses this space."""

    def discard_staged(self, *, recovery_id: str, deadline: float) -> None:
        """Undo `upload_source` and `stage_data`."""

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        """Rename the staged data into place, and return its state. If nothing is staged, `source` is staged first.

        Raises NodeFault if the destination contains data that this recovery did not install, so call `set_data_aside`
        first.
        """

    def revert_data(self, *, recovery_id: str, deadline: float) -> bool:
        """Undo `place_data` and `set_data_aside`, and return whether any original data was restored.

        The data that `place_data` installed is renamed with the suffix `-abandoned` instead of being deleted. Staged
        data is discarded. etcd must be stopped.
        """

    def list_old_files(self, replaced: Collection[str], *, deadline: float) -> Sequence[OldFiles]:
        """Return what all recoveries have left next to etcd's data, its configuration file and the `replaced` files.

        Nothing is changed. Raises NodeFault if it is unknown where etcd keeps its data.
        """

    def remove_old_files(self, files: OldFiles, *, deadline: float) -> None:
        """Permanently delete listed files. Raises NodeFault instead if they have changed or now have an obstacle."""

    def member_files(self, *, deadline: float) -> MemberFiles:
        """Open this node's etcd data files for reading. All reads must finish within `deadline` seconds."""

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        """Return the contents of a file on the node, or None if it does not exist."""

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        """Create a file atomically, along with its parent directories.

        Returns False without changing the file if it already exists.
        """

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        """Replace a file atomically, and keep the original next to it as a backup.

        The new file gets the owner and mode of the original. If there is no original, the file is created with `mode`.
        Returns False if the file already contains `body` or was already replaced. Raises NodeFault if the file was
        modified after an earlier call replaced it.
        """

    def revert_file(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        """Undo `replace_file`, and return whether anything was reverted.

        The file that `replace_file` wrote is renamed with the suffix `-abandoned` instead of being deleted.
        """

    def close(self) -> None:
        """Close the connection without stopping processes on the node. Safe to call twice."""


@runtime_checkable
class CheckableNode(Protocol):
    """A machine on which the needs of a recovery's steps can be checked in advance."""

    def examine_setup(self, *, deadline: float) -> NodeReport:
        """Return the report of `DiagnosableNode.examine`, without the parts that require reading etcd's database."""

    def try_settings(self, *, gets_files: bool = False, deadline: float) -> SettingsTrial:
        """Start the node's etcd briefly on scratch data and other ports, without peers. The member is not affected.

        If `gets_files` is set, a missing file is not a failure, because the recovery may restore it.
        """

    def find_unmet_needs(
        self,
        *,
        programs: Collection[str],
        directories: Collection[str],
        controls_etcd: bool,
        images: Collection[str] = (),
        deadline: float,
    ) -> UnmetNeeds:
        """Check that the programs can run, and that the directories can be written or created.

        If `controls_etcd` is set, the directories and images for stopping and starting etcd and its clients are checked
        too. Any `images` take the place of the current ones. Missing images are pulled. Nothing else is changed.
        """


@runtime_checkable
class FencingNode(Protocol):
    """A node whose etcd clients (writers) are known, so that a recovery can stop them."""

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Stop the components that write to etcd, and keep them stopped across reboots.

        Dependent components, such as kube-scheduler and kube-controller-manager, are stopped too. If they kept running,
        they would back off and later resume with stale caches. Fences that an ended recovery has left are taken over.

        Returns the names of the components that were running or were configured to run, including failed systemd units
        and static pods that have a manifest. Repeated calls return the same names.
        """

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Start the components that `fence_writers` stopped, in reverse order, and return their names."""


@runtime_checkable
class KubeletNode(FencingNode, Protocol):
    """A node on which the kubelet can run kube-apiserver and its dependents as static pods."""

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        """Start only the components that write to etcd directly. Their dependents stay stopped until `lift_fence`."""

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        """Return the tail of a component's log. `name` must be a name returned by `fence_writers`."""

    def read_installation(self, *, deadline: float) -> Installation:
        """Return the files that a Kubernetes upgrade changes, kubeadm's backups of them, and the kubelet's version."""

    def restart_kubelet(self, *, deadline: float) -> bool:
        """Restart the kubelet so that it reloads its state.

        Containers keep running. Until the kubelet reconnects to an API server, it does not stop pods whose manifests
        were removed. Returns False without a restart if the kubelet is not installed or was stopped manually.
        """

    def restart_controller_manager(self, *, deadline: float) -> None:
        """Stop the container of kube-controller-manager, which the kubelet then starts again."""

    def set_kubelet_running(self, *, is_running: bool, deadline: float) -> None:
        """Start or stop the kubelet. Containers keep running."""

    def move_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        """Move the named files from the manifests directory to the recovery's directory on the node."""

    def restore_duplicates(self, files: Sequence[str], *, recovery_id: str, deadline: float) -> None:
        """Undo `move_duplicates`."""

    def renew_certificates(
        self, names_by_path: Mapping[str, str], *, restarts_clients: bool, recovery_id: str, deadline: float
    ) -> str:
        """Renew certificates with kubeadm, and return the directory that contains copies of the old files.

        If `restarts_clients` is set, kube-apiserver and its dependents are restarted to load the new files.
        """

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        """Return the connection details of this node's kube-apiserver, even if a recovery has stopped it.

        Returns None if the node has no API server or no administrator kubeconfig.
        """


@runtime_checkable
class FetchingNode(Protocol):
    """A node that can download a snapshot directly from the store, which avoids a slow upload to the node."""

    @property
    def min_fetch_bytes(self) -> int:
        """The minimum database size for which a direct download is worthwhile."""

    def fetch_source(
        self, download: Download, on_progress: Callable[[int], object], *, recovery_id: str, deadline: float
    ) -> None:
        """Download a snapshot in place of `Node.upload_source`, to which the caller can fall back after any error.

        `on_progress` receives the number of bytes that have arrived since its previous call.
        """


class ControlPlane(InspectableControlPlane, Protocol):
    """The nodes of a cluster, with the operations that a recovery needs to control them."""

    @property
    def nodes(self) -> Sequence[Node]: ...

    def close(self) -> None: ...


@runtime_checkable
class SchedulingBlocker(Protocol):
    """A control plane that recreates lost members automatically, unless their scheduling is blocked."""

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:
        """Block pod scheduling, so that etcd does not start in recreated pods. Running members are not affected.

        If `stops_failing` is true, crash-looping members are also prevented from restarting. Returns False if
        scheduling was already blocked or the StatefulSet does not exist. `stop_etcd` and `start_etcd` block scheduling
        automatically.
        """

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:
        """Unblock pod scheduling, and return the names of the pods that were pending.

        Running members are not restarted. If any pod is pending, scheduling stays blocked unless `starts_waiting` is
        set, because the pod may have no data and could bootstrap an empty cluster.
        """


class DiagnosableNode(Protocol):
    """A node that `etcd-dr doctor` can inspect. The caller must close it after use."""

    @property
    def name(self) -> str: ...

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        """Collect diagnostics without changing the node.

        If `reads_log` is true, the WAL is also checked for entries that affect an upgrade. If a step fails, the report
        contains the error and any partial results. The only exception that this method raises is Cancelled.
        """

    def close(self) -> None:
        """Close the connection. It is safe to call this method twice, or while another call is blocked."""
