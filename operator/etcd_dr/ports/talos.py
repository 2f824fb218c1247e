"""Protocols for inspecting and controlling Talos nodes through the machine API.

`deadline` is a timeout in seconds for the entire call, including connecting, and applies even if the node hangs. Nodes
are thread-safe. Unlike the protocols in `ports/control_plane.py`, these protocols leave retries to the caller (see
docs/how-to/recover-talos.md).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import ClockReading, ProbeResult
from etcd_dr.domain.talos.maintenance import MaintenanceMachine
from etcd_dr.domain.talos.node_state import (
    FileEntry,
    MountUsage,
    ResourceKind,
    ServiceReport,
    TalosResource,
    TalosVersion,
)
from etcd_dr.ports.etcd import SnapshotStream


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
        """Return the etcd members, sorted by ID.

        If `local` is true, query the member on this node. Otherwise, any member with quorum may respond.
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

    def machine_config(self, *, deadline: float) -> bytes:
        """Return the configuration as it was submitted, or no bytes if there is none. Requires the os:admin role."""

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

    def upload_snapshot(self, chunks: Iterable[bytes], *, stall_deadline: float) -> None:
        """Upload a snapshot for `bootstrap`. It remains on the node until a restore consumes it.

        The upload times out only if the node accepts no data for `stall_deadline` seconds.
        """

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        """Bootstrap an etcd cluster on this node, from the uploaded snapshot if `recover` is true.

        The call returns before Talos restores the snapshot, so the caller must monitor the etcd service to learn the
        result.
        """

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        """Wipe the given system partitions, reboot, and return the operation's Talos actor ID.

        Raises AssertionError if `labels` is empty, because Talos would wipe the entire disk, including the machine
        configuration.
        """

    def reboot(self, *, deadline: float) -> str: ...

    def remove_member(self, member_id: int, *, deadline: float) -> None: ...

    def leave_cluster(self, *, deadline: float) -> None:
        """Remove this node's member from the cluster, stop etcd and delete its data directory. No volume is wiped.

        The cluster must have quorum, and the last member cannot leave. The node does not join again until it reboots.
        """

    def defragment(self, *, deadline: float) -> None:
        """Defragment the member, which is unavailable meanwhile. Requires the os:operator role."""

    def disarm_alarms(self, *, deadline: float) -> None:
        """Disarm all alarms in the cluster, because Talos cannot disarm a single alarm. Requires only os:operator."""


class MaintenanceApi(Protocol):
    """The API of a Talos machine in maintenance mode, which has no configuration yet.

    The API does not authenticate clients, and its certificate is self-signed. Errors are the same as for `TalosNode`.
    If the certificate differs from the pinned one, TlsRefused is raised with the reason `fingerprint`, and no request
    is sent.
    """

    def inspect(self, *, deadline: float) -> MaintenanceMachine:
        """Describe the machine. Raises EtcdError if it is not in maintenance mode."""

    def apply_config(self, config: bytes, *, dry_run: bool, deadline: float) -> None:
        """Send a machine configuration, which Talos validates. Errors never quote the configuration's secrets.

        Unless `dry_run` is set, the machine then leaves maintenance mode, installs Talos if necessary, and boots.
        """

    def close(self) -> None: ...


class TalosFleet(Protocol):
    """The control-plane nodes of a Talos cluster."""

    def nodes(self) -> Sequence[str]:
        """Return the addresses of the nodes. If no addresses are configured, they are queried from the cluster."""

    def raise_if_not_admin(self) -> None:
        """Raise AccessDenied unless the credentials have the os:admin role. No node is contacted."""

    def open(self, address: str) -> TalosAdmin:
        """Return a client for one node without waiting for it to connect. The caller must close the client.

        The talosconfig file is reloaded on each call, because a talosconfig that is mounted in a pod is renewed every
        few hours. Raises ConfigError if the file cannot be used.
        """

    def open_maintenance(self, address: str, *, fingerprint: str | None = None) -> MaintenanceApi:
        """Return a client for a machine in maintenance mode. The caller must close the client.

        The client accepts only the certificate with this fingerprint. Without a fingerprint, it can only inspect.
        """


class PortProbe(Protocol):
    """Probes TCP ports. A probe sends nothing except a TLS handshake, and does not verify certificates.

    If a probe fails, it returns an error code such as `etcd.unreachable` or `etcd.tls` instead of raising an exception.
    """

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        """Return True if the port accepts a connection, or False if the connection is refused."""

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        """Return an identifier of the CA that issued the certificate presented on a port.

        The result is the authority key identifier in hex, or the issuer's name if the certificate has no such
        identifier.
        """
