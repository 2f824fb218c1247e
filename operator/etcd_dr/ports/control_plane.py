"""Protocols for inspecting and controlling the nodes that run etcd.

`deadline` is a timeout in seconds for the entire call, including connecting, and applies even if the node hangs. Nodes
are thread-safe, and unrelated operations can run on one node concurrently.

The following rules apply to `Node`:

- Every operation is idempotent. Repeating an interrupted call completes it, even if the process was killed.
- Nothing is deleted. Data directories are renamed on the same file system, and manifests are moved instead of edited.
- Names are derived from `recovery_id`, so two recoveries never use the same name.
- Failures raise NodeUnreachable (including timeouts), NodeDenied (including host key problems) or NodeFault.
- For NodeFault, `context["said"]` contains the end of the command's output, and `context["reason"]` is `disk-full` if
  the disk is full.
- Any call can raise Cancelled. Exceptions from a `write` callback propagate unchanged.

Talos has separate protocols, which leave retries to the caller (see docs/how-to/recover-talos.md).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.observation import ClockReading, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import FileEntry, MountUsage, ResourceKind, ServiceReport, TalosResource, TalosVersion
from etcd_dr.ports.etcd import SnapshotStream
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.ports.object_store import Download

Write = Callable[[bytes], object]


class MemberFiles(Protocol):
    """Read-only, lock-free access to the files of a running or stopped member.

    Files are identified by their names in `member/snap` or the WAL directory. All calls share the timeout that was
    specified when the files were opened. Failures raise NodeError over a shell and EtcdError through Talos.
    """

    @property
    def snapshots(self) -> Sequence[str]: ...

    @property
    def logs(self) -> Sequence[str]: ...

    def database(self) -> DatabasePeek:
        """Read the database's small metadata buckets, or raise PeekFailed if they cannot be read."""

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        """Return up to `limit_bytes` of a file. The preallocated space at the end of a WAL file is omitted."""

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        """Return the offset of the last `V2_MARKERS` match in each WAL file that has a match, in file order.

        An offset is None if it is unknown. If searching is no faster than reading the files, all files are returned.
        """


class InspectableNode(Protocol):
    """The node operations that a recovery assessment needs."""

    @property
    def name(self) -> str: ...

    @property
    def location(self) -> str:
        """A human-readable location, such as `ssh root@10.0.0.4` or `local /var/tmp/demo/m1`."""

    def inspect(self, *, deadline: float) -> NodeReport:
        """Return the node's current state, including any problems. Raises an error only if the node is unreachable.

        This has one side effect. If the files of a running etcd were deleted, its directories are recreated empty.
        Otherwise, etcd would exit within 30 seconds, and the files that it still has open would be lost.
        """


class InspectableControlPlane(Protocol):
    """The nodes of a cluster in configuration order, for inspection only."""

    @property
    def platform(self) -> str:
        """The value of `control_plane.platform`, or `talos`."""

    @property
    def nodes(self) -> Sequence[InspectableNode]: ...


class Node(InspectableNode, Protocol):
    """A control-plane node that a recovery can modify. The owner must close it."""

    def free_disk_bytes(self, *, deadline: float) -> int | None:
        """Return the free space on the data directory's file system, or None if it is unknown.

        Raises NodeFault if `member` or the WAL directory is a mount point, because it could not be moved aside.
        """

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Stop the components that write to etcd, and keep them stopped across reboots.

        Dependent components, such as kube-scheduler and kube-controller-manager, are stopped too. Otherwise, they would
        back off and later resume with stale caches.

        Returns the names of the components that were running or were meant to run, such as a failed unit or a static
        pod with a manifest. Repeated calls return the same names.
        """

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Start the components that `fence_writers` stopped, in reverse order, and return their names."""

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        """Start only the components that write to etcd directly. Their dependents stay stopped until `lift_fence`."""

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        """Return the last log lines, if any, of a component whose name `fence_writers` returned."""

    def restart_kubelet(self, *, deadline: float) -> bool:
        """Restart the kubelet so that it reloads its state. Returns False if the platform has no kubelet.

        Containers keep running. Until the kubelet reconnects to an API server, it does not stop pods whose manifests
        were removed.
        """

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        """Return the connection details of this node's kube-apiserver, even if a recovery has stopped it.

        Returns None if the node has no API server or no administrator kubeconfig.
        """

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        """Stop etcd, keep it stopped, and wait for its process to exit.

        Returns whether etcd was running or was meant to run before the first call.
        """

    def is_etcd_running(self, *, deadline: float) -> bool: ...

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        """Start etcd and wait until its process exists, without checking that it serves requests.

        `joins` maps all member names, including this member's, to peer URLs. If it is given, etcd is configured to join
        that cluster until `restore_launch_settings` is called. etcd ignores these settings once it has data. An etcd
        that is already running is not changed, so stop it first.

        Raises NodeFault without starting etcd if it is configured with --force-new-cluster.
        """

    def restore_launch_settings(self, *, recovery_id: str, deadline: float) -> None:
        """Restore etcd's launch settings from before this recovery. They take effect at the next start.

        Stop etcd first, because the kubelet restarts a static pod when its manifest changes.
        """

    def export_data(self, write: Write, *, deadline: float) -> None:
        """Stream the data and WAL directories to `write` as a tar archive. etcd must be stopped.

        Paths are relative to the root directory, so extracting the archive at / restores every file.
        """

    def read_database(self, write: Write, *, deadline: float) -> None:
        """Stream the raw `member/snap/db` file to `write`, without a checksum trailer.

        etcd must be stopped, unless its files were deleted while it was running. In that case, do not stop etcd. The
        file that it still has open is the last copy on this node, and this method streams that file.
        """

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        """Move `member` and any separate WAL directory to backup paths. etcd must be stopped.

        The backup is next to the data directory, or inside it if the data directory is a mount point. Other files, such
        as certificates or a --config-file, stay in place. Data that this recovery installed, or that appeared after an
        earlier move, is never moved.

        Returns the backup path, or None if there was nothing to move.
        """

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        """Install a locally built data directory on the node, and return the state of the installed data.

        The data is uploaded to a temporary path and renamed atomically. It gets the owner and mode of the old
        directory. Raises NodeFault if the destination contains data that this recovery did not install, so call
        `set_data_aside` first.
        """

    def revert_data(self, *, recovery_id: str, deadline: float) -> bool:
        """Undo `place_data` and `set_data_aside`, and return whether any data was restored.

        The installed data is kept with the suffix `-abandoned`. etcd must be stopped.
        """

    def member_files(self, *, deadline: float) -> MemberFiles:
        """Open the files of this node's member for reading. All reads must finish within `deadline` seconds."""

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        """Return the contents of a file on the node, or None if it does not exist."""

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        """Create a file atomically, along with its parent directories.

        Returns False without changing the file if it already exists.
        """

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        """Replace a file atomically, and keep the original next to it as a backup.

        The new file gets the owner and mode of the original, or `mode` if there is no original. Returns False if the
        contents are identical or the file was already replaced. Raises NodeFault if the file changed after an earlier
        call.
        """

    def revert_file(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        """Undo `replace_file`, and return whether anything was reverted.

        The replacement is kept with the suffix `-abandoned`.
        """

    def close(self) -> None:
        """Close the connection without stopping processes on the node. Safe to call twice."""


@runtime_checkable
class FetchingNode(Protocol):
    """A node that can download a snapshot directly from the store, which avoids a slow upload to the node."""

    @property
    def min_fetch_bytes(self) -> int:
        """The minimum database size for which a direct download is worthwhile."""

    def place_fetched(self, source: Path, download: Download, *, recovery_id: str, deadline: float) -> int | None:
        """Install a data directory like `Node.place_data`, sending only its differences from the downloaded snapshot.

        Returns the number of database bytes sent, or None if the data was already installed. The installation is
        atomic, so the caller can fall back to `place_data` after any EtcdDrError.
        """


class ControlPlane(InspectableControlPlane, Protocol):
    """The nodes of a cluster, with the operations that a recovery needs to control them."""

    @property
    def nodes(self) -> Sequence[Node]: ...

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:
        """Prevent the platform from starting etcd in recreated pods. Running members are not affected.

        If `stops_failing` is true, a crash-looping etcd is not restarted either. Returns False if scheduling was
        already blocked or the platform needs no block. `stop_etcd` and `start_etcd` apply the block automatically.
        """

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:
        """Unblock pod scheduling without restarting running members, and return the nodes that were blocked.

        If any node is blocked, the block remains unless `starts_waiting` is true. Such nodes may have no data and could
        bootstrap an empty cluster.
        """

    def close(self) -> None: ...


class DiagnosableNode(Protocol):
    """A node from which `etcd-dr doctor` collects diagnostics. The owner must close it."""

    @property
    def name(self) -> str: ...

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        """Collect diagnostics without changing the node.

        If `reads_log` is true, the WAL is also checked for entries that affect an upgrade. Failures are recorded in the
        report along with partial results, so only Cancelled is raised.
        """

    def close(self) -> None:
        """Close the connection. Safe to call twice, and while another call is hanging."""


class TalosNode(Protocol):
    """Read-only access to one Talos node. Responses always come from that node.

    - All failures, including those in streams, raise MemberUnreachable, MemberTimeout, AccessDenied (which names the
      required role), TlsRefused, StreamBroken or EtcdError. `subject` is the node's address, and
      `context["grpc_status"]` is the status from the Talos API.
    - Errors from etcd are raised as a plain EtcdError, because Talos forwards their messages but not their codes.
    - If etcd is not running, etcd calls hang until the timeout, because clientv3 waits for a connection.
    - `close` interrupts all pending calls.
    """

    @property
    def address(self) -> str: ...

    def version(self, *, deadline: float) -> TalosVersion: ...

    def services(self, *, deadline: float) -> tuple[ServiceReport, ...]: ...

    def etcd_status(self, *, deadline: float) -> MemberStatus:
        """Return the member's status. The cluster ID and revision are 0, because Talos does not report them."""

    def etcd_members(self, *, local: bool, deadline: float) -> tuple[Member, ...]:
        """Return the members, sorted by ID.

        If `local` is true, the list is this node's own view. Otherwise, it comes from any member that has quorum.
        """

    def etcd_alarms(self, *, deadline: float) -> tuple[Alarm, ...]: ...

    def resource(self, kind: ResourceKind, id: str, *, deadline: float) -> TalosResource | None:  # noqa: A002
        """Return a resource, or None if it does not exist or this Talos version lacks the resource type."""

    def resources(self, kind: ResourceKind, *, deadline: float) -> tuple[TalosResource, ...]: ...

    def list_directory(self, path: str, *, deadline: float) -> tuple[FileEntry, ...] | None:
        """Return the entries in a directory, excluding the directory itself, or None if it does not exist."""

    def mounts(self, *, deadline: float) -> tuple[MountUsage, ...]: ...

    def logs(self, service: str, *, lines: int, deadline: float) -> str:
        """Return the last lines of a system service's log. If `lines` is -1, return the entire log, up to 1 MiB."""

    def kubeconfig(self, *, deadline: float) -> bytes:
        """Generate a new administrator kubeconfig. Requires the os:admin role."""

    def clock_reading(self, *, deadline: float) -> ClockReading:
        """Compare the node's clock with the local clock, without contacting a time server.

        Raises EtcdError if the node does not report its time.
        """

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes:
        """Return the contents of a small file.

        The result can be silently truncated, because Talos reports a read error as the end of the file.
        """

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        """Stream an etcd snapshot from this node. Truncation can be detected only from the checksum trailer."""

    def read_stream(self, path: str, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        """Stream a file of any size. As with `read_file`, the result can be silently truncated."""

    def close(self) -> None:
        """Release the connection. Safe to call twice."""


class TalosAdmin(TalosNode, Protocol):
    """The operations that modify a Talos node. They require the os:admin role unless noted otherwise."""

    def upload_snapshot(self, chunks: Iterable[bytes], *, deadline: float) -> None:
        """Upload a snapshot for `bootstrap`. It remains on the node until a restore consumes it."""

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        """Bootstrap a cluster on this node.

        The call returns before the restore runs, so monitor the etcd service for the result.
        """

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        """Wipe the given system partitions, reboot, and return the actor ID of the resulting Talos events.

        Raises AssertionError if `labels` is empty, because Talos would wipe the entire disk, including the machine
        configuration.
        """

    def reboot(self, *, deadline: float) -> str: ...

    def remove_member(self, member_id: int, *, deadline: float) -> None: ...

    def defragment(self, *, deadline: float) -> None:
        """Defragment the member, which serves no requests until it finishes. Requires only os:operator."""

    def disarm_alarms(self, *, deadline: float) -> None:
        """Disarm all alarms in the cluster, because Talos cannot disarm a single alarm. Requires only os:operator."""


class TalosFleet(Protocol):
    """The control-plane nodes of a Talos cluster."""

    def nodes(self) -> Sequence[str]:
        """Return the node addresses. If none are configured, this queries the cluster."""

    def open(self, address: str) -> TalosAdmin:
        """Return a client for one node without waiting for it to connect. The caller must close it.

        The talosconfig is reloaded each time, because it is renewed every few hours in a pod. Raises ConfigError if it
        cannot be used.
        """


class PortProbe(Protocol):
    """Probes TCP ports, sending at most a TLS handshake and verifying no certificates.

    Failures are not raised. They are returned with an error code such as `etcd.unreachable` or `etcd.tls`.
    """

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        """Return True if the port accepts a connection, or False if the connection is refused."""

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        """Return the authority key identifier of the port's certificate in hex, or else the issuer's name."""
