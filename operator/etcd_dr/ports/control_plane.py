"""The nodes that run etcd: how they are stopped, placed, started, looked at, and examined for the doctor.

Every call to a node:
- `deadline` is seconds for the whole call, the connection included, whatever hangs on the node.
- Nodes may be used from several threads at once, also one node for things that have nothing to do with each other.

Driving a node:
- Every call may be repeated: what is done already is success. A call that was cut off at any point, its process killed
  included, is made whole by calling it again.
- Nothing is deleted. A data directory is renamed on its own file system; a manifest is moved, not edited in place.
- Errors: NodeUnreachable (no way to the node, or it vanished in mid-call, or no answer in time), NodeDenied (login,
  host key, sudo or file rights), NodeFault (the node answered, and it did not work; `context["said"]` has the end of
  its output, and `context["reason"]` is `disk-full` where it has no space), Cancelled. `subject` is the node's name.
  What `write` raises comes out as it was raised.
- What is named by `recovery_id` belongs to that recovery; two recoveries never meet in a name.

Talos has calls of its own, and nothing is retried there: the caller decides. A node is wiped, a snapshot is uploaded to
one node, bootstrap is called and the others join by themselves, so data directories are neither set aside nor placed
(docs/how-to/recover-talos.md).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.observation import Answer, ClockReading
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import FileEntry, MountUse, ResourceKind, ServiceReport, TalosResource, TalosVersion
from etcd_dr.ports.etcd import SnapshotStream
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.ports.object_store import Download

Write = Callable[[bytes], object]


class MemberFiles(Protocol):
    """The files of one member where they lie, whether it runs or not: by their names in `member/snap`
    and in the directory of its log.

    Everything together has to be done within the time for which they were opened. Nothing is changed, and no lock is
    taken. Raises NodeError over a shell, EtcdError through Talos.
    """

    @property
    def snapshots(self) -> Sequence[str]: ...

    @property
    def logs(self) -> Sequence[str]: ...

    def database(self) -> DatabasePeek:
        """Return what the small buckets of the database say. Raises PeekFailed where they cannot be read here."""

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        """Return a file, or its beginning; of a log file what was written, without what etcd allocated in advance."""

    def with_marks(self, names: Sequence[str]) -> Mapping[str, int | None]:
        """Return those of these log files that have any of `V2_MARKS`, in their order, each with the
        offset of its last one.

        None where that is not known. All of them are returned where a search takes as long as reading them.
        """


class SeenNode(Protocol):
    """A node that can be looked at: all that an assessment asks of it."""

    @property
    def name(self) -> str:
        """The node's name in the configuration."""

    @property
    def place(self) -> str:
        """Where it is, for a person: `ssh root@10.0.0.4`, `local /var/tmp/demo/m1`."""

    def look(self, *, deadline: float) -> NodeReport:
        """Return what is there. Only a node that cannot be reached is an error: what is wrong is in the state.

        Changes nothing, but for one thing: a running etcd whose files were deleted gets its directories back, empty. It
        would end within 30 s without them, and what it holds open with it.
        """


class SeenControlPlane(Protocol):
    """The nodes of one cluster to look at, in the configured order."""

    @property
    def platform(self) -> str:
        """A name of the configuration's `control_plane.platform`, or `talos`."""

    @property
    def nodes(self) -> Sequence[SeenNode]: ...


class Node(SeenNode, Protocol):
    """One control-plane node. Its owner closes it."""

    def room(self, *, deadline: float) -> int | None:
        """Return the free bytes on the file system of the data directory; None where that is not known.

        Raises NodeFault where its data could not be set aside: `member` or the WAL directory is a mount point.
        """

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Stop what writes to etcd and keep it stopped, over a reboot too; return the names of what ran before.

        What only works through a writer goes with it, as kube-scheduler and kube-controller-manager do: they would wait
        in back-offs, and go on with what they remember. A second call returns the same names. What was meant to run
        counts as what ran: a manifest in its place, a unit that had failed.
        """

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        """Bring back what `fence_writers` stopped for this recovery, in reverse order, and return the names."""

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        """Do the first part of `lift_fence`: what only works through a writer stays stopped until that is called."""

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        """Return the end of the log of a writer, by the name that `fence_writers` has for it; empty
        where there is none."""

    def restart_kubelet(self, *, deadline: float) -> bool:
        """Restart the kubelet, which then reads everything anew; False where this platform has none.

        Containers run on. Until it has reached an API server again, it ends no pod whose manifest is gone.
        """

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        """Return how this node's own kube-apiserver is reached, running or stopped by us.

        None where it runs none, or keeps no administrator's kubeconfig.
        """

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        """Stop etcd, keep it stopped, and return when its process is gone: whether it ran before, as for writers."""

    def etcd_runs(self, *, deadline: float) -> bool:
        """Say whether a process of etcd is there now."""

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        """Start etcd and return when its process is there; whether it serves is asked of etcd itself.

        With `joins` (member name to peer URLs, this one's included) it is started to join an existing cluster, now and
        whenever it starts again: etcd ignores these settings once it has data. How it was started before is kept,
        and `restore_launch` brings it back. An etcd that runs already is left as it is: stop it first.

        Raises NodeFault, and starts nothing, where etcd is set to begin with --force-new-cluster.
        """

    def restore_launch(self, *, recovery_id: str, deadline: float) -> None:
        """Bring back the way etcd was started before this recovery; it counts from the next start on.

        A kubelet starts a static pod anew when its manifest changes, so stop etcd first.
        """

    def export_data(self, write: Write, *, deadline: float) -> None:
        """Push the data directory as a tar archive to `write`, its WAL directory included; etcd is stopped.

        Names are paths from the root without the slash, so that unpacking at / puts everything back.
        """

    def read_database(self, write: Write, *, deadline: float) -> None:
        """Push `member/snap/db` to `write`, as it lies there, without a trailer; etcd is stopped.

        One exception: where the files were deleted under a running etcd, what that one still holds open is pushed. It
        is the last copy on this node, so etcd is not stopped before.
        """

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        """Move `member` out of the data directory (and rename a WAL directory apart from it); return where it is now.

        That is the data directory's aside name, and where that one is a disk of its own, the aside name of `member` in
        it. What else lies there stays: a --config-file, certificates. None where there was nothing to set aside. What
        this recovery placed is never set aside, nor what lies there once something was. etcd is stopped.
        """

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        """Bring a data directory that was built here to the node, and return what lies there then.

        It gets the owner and mode of the old one, and appears whole: it is streamed beside it first and renamed. Raises
        NodeFault where a data directory that is not this recovery's is in its place: set it aside first.
        """

    def put_data_back(self, *, recovery_id: str, deadline: float) -> bool:
        """Undo `place_data` and `set_data_aside`: what was placed is renamed to `…-abandoned`, what was set aside gets
        its name back. Returns whether anything was put back. etcd is stopped."""

    def member_files(self, *, deadline: float) -> MemberFiles:
        """Return the files that etcd is set up with here, to be read for `deadline` seconds."""

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        """Return a file of the node whole, None where it does not exist."""

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        """Write a file whole where none is, with its parent directories; False where one exists, which stays."""

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        """Put a file whole in the place of the node's own, which lies beside it afterwards, under its aside name.

        It gets the owner and mode of the old one, and `mode` where there was none. False where the node's own has the
        same content, and after a first call. Raises NodeFault where another one was written there since.
        """

    def bring_file_back(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        """Undo `replace_file`: what it put there is renamed to `…-abandoned`. Returns whether
        anything was brought back."""

    def close(self) -> None:
        """Release the connection; what runs on the node goes on. Safe to call twice."""


@runtime_checkable
class FetchingNode(Protocol):
    """What a Node may do beside that, where the way to it is slow: fetch a snapshot from the store itself."""

    @property
    def fetches_from_bytes(self) -> int:
        """The size of a database from which that is worth it."""

    def place_fetched(self, source: Path, download: Download, *, recovery_id: str, deadline: float) -> int | None:
        """Do as `Node.place_data` with a directory that was built from this snapshot, and send only what differs.

        Returns how many bytes of the database that were; None where the data was in place already. Raises any
        EtcdDrError where it does not work: nothing was placed then, or all of it, and `place_data` does the rest.
        """


class ControlPlane(SeenControlPlane, Protocol):
    """The same nodes to drive."""

    @property
    def nodes(self) -> Sequence[Node]: ...

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:
        """Keep the platform from starting etcd on what it makes anew, as a StatefulSet does; what runs is left alone.

        `stops_failing`: an etcd that keeps ending is not started again either. Returns whether the hold is a new one:
        False, too, where nothing has to be held. `stop_etcd` and `start_etcd` hold by themselves.
        """

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:
        """End the hold, without a restart of what runs, and return the nodes whose etcd it kept stopped.

        While there are any it stays, unless `starts_waiting`: they may have no data, and would begin anew.
        """

    def close(self) -> None: ...


class ExaminedNode(Protocol):
    """A node that the doctor examines: everything that may matter, in one go. Its owner closes it."""

    @property
    def name(self) -> str: ...

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        """Return the evidence, changing nothing. `reads_log`: with what an upgrade would meet in etcd's write-ahead
        log. What failed is in it, with what was answered before; raises only Cancelled."""

    def close(self) -> None:
        """Release the connection. Safe to call twice, and after a call that still hangs."""


class TalosNode(Protocol):
    """What can be asked of a node without changing it. It answers for itself; no other one does in its place.

    - Every lower-level error is translated, also inside streams: MemberUnreachable, MemberTimeout, AccessDenied (names
      the role that is needed), TlsRefused, StreamBroken, or EtcdError. `subject` is the node's address, and
      `context["grpc_status"]` what the node's API answered.
    - What etcd itself says arrives as EtcdError with etcd's sentence: Talos passes its texts on and not its codes.
      Without a running etcd the calls about it hang until the deadline (clientv3 waits for a connection).
    - `close` ends every call.
    """

    @property
    def address(self) -> str:
        """Host and port, for errors and reports."""

    def version(self, *, deadline: float) -> TalosVersion: ...

    def services(self, *, deadline: float) -> tuple[ServiceReport, ...]: ...

    def etcd_status(self, *, deadline: float) -> MemberStatus:
        """Return etcd's status on this node. Talos reports neither cluster id nor revision: both are 0."""

    def etcd_members(self, *, local: bool, deadline: float) -> tuple[Member, ...]:
        """Return the member list in order of id: this node's own view, or through any member that has quorum."""

    def etcd_alarms(self, *, deadline: float) -> tuple[Alarm, ...]: ...

    def resource(self, kind: ResourceKind, id: str, *, deadline: float) -> TalosResource | None:  # noqa: A002 - Talos' word
        """Return one resource, or None where there is none of this id or the version has no such type."""

    def resources(self, kind: ResourceKind, *, deadline: float) -> tuple[TalosResource, ...]: ...

    def list_directory(self, path: str, *, deadline: float) -> tuple[FileEntry, ...] | None:
        """Return what lies in a directory, itself not included; None where it does not exist."""

    def mounts(self, *, deadline: float) -> tuple[MountUse, ...]: ...

    def logs(self, service: str, *, lines: int, deadline: float) -> str:
        """Return the last lines of a system service's log; -1: all that the node still has, up to 1 MiB."""

    def kubeconfig(self, *, deadline: float) -> bytes:
        """Return a kubeconfig of a Kubernetes administrator, which Talos makes anew for each call. Needs os:admin."""

    def clock_reading(self, *, deadline: float) -> ClockReading:
        """Return the node's clock beside ours. The node asks nobody for it. EtcdError where it does not tell."""

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes:
        """Return a small file. A read that fails half-way looks like its end: the node does not say it."""

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        """Return etcd's snapshot of this node. A truncated one ends like a whole one: only the trailer tells."""

    def read_stream(self, path: str, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        """Return the bytes of a file of any size; the same warning."""

    def close(self) -> None:
        """Release the connection. Safe to call twice."""


class TalosActor(TalosNode, Protocol):
    """What changes a node: for recoveries, with os:admin."""

    def upload_snapshot(self, chunks: Iterable[bytes], *, deadline: float) -> None:
        """Put a snapshot where Bootstrap looks for it. It stays there until a restore consumes it."""

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        """Begin a cluster on this node. Answers before the restore runs: follow the service etcd afterwards."""

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        """Wipe exactly these system partitions and reboot; return the actor id of its events.

        An empty list would mean the whole disk, the machine's configuration included: AssertionError.
        """

    def reboot(self, *, deadline: float) -> str: ...

    def remove_member(self, member_id: int, *, deadline: float) -> None: ...

    def defragment(self, *, deadline: float) -> None:
        """Rewrite the database of this node's member, which answers nothing meanwhile. os:operator is enough."""

    def disarm_alarms(self, *, deadline: float) -> None:
        """Disarm every alarm of the cluster: Talos knows no single one. os:operator is enough."""


class TalosFleet(Protocol):
    """The control plane nodes of one cluster."""

    def nodes(self) -> Sequence[str]:
        """Return the addresses. Where none are configured, the cluster is asked, which takes a moment."""

    def open(self, address: str) -> TalosActor:
        """Return a connection to one node without waiting for it; the caller closes it. Raises ConfigError.

        The talosconfig is read afresh each time: in a pod it is renewed every few hours.
        """


class PortProbe(Protocol):
    """Looks at TCP ports. Nothing raises; a failure carries a code of errors.py (`etcd.unreachable`, `etcd.tls`, ...).

    No certificate is verified and nothing is sent but a TLS greeting.
    """

    def is_open(self, host: str, port: int, *, deadline: float) -> Answer[bool]:
        """Return whether the port accepts a connection; False for a refusal."""

    def authority(self, host: str, port: int, *, deadline: float) -> Answer[str]:
        """Return who signed the certificate that the port shows: a key identifier as hex, else the issuer's name."""
