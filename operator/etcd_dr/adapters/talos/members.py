"""Access to a Talos cluster's control-plane nodes, and to their etcd members through the Talos API.

- The talosconfig is reread for each connection, because the certificates that Talos issues to pods expire after six
  hours.
- Talos reports neither etcd's cluster ID nor its revision. This module uses a hash of the Talos CA as the cluster ID,
  and reports an unknown revision as 0.
- Talos does not expose etcd's HashKV call. If etcd client certificates are configured, the hash is requested directly
  from etcd on the same node. Without those certificates, the hash can be computed by taking a second snapshot from that
  node.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from urllib.parse import urlsplit

from pydantic import Field

from etcd_dr import boltdb
from etcd_dr.adapters.member_probe import resolve_addresses
from etcd_dr.adapters.talos.connection import NodeConnection
from etcd_dr.adapters.talos.maintenance import GrpclibMaintenanceApi
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.adapters.talos.talosconfig import (
    NodeAddress,
    TalosContext,
    authority_id,
    find_talosconfig,
    parse_address,
    parse_client_identity,
    read_talosconfig,
)
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.cluster import Alarm, KeyCount, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.observation import (
    NOT_PROBED,
    Certificate,
    CertificateRole,
    HttpProbe,
    MemberMetrics,
    ProbeResult,
)
from etcd_dr.domain.snapshots.stream import StreamCheck
from etcd_dr.domain.talos.node_state import (
    ETCD_SPEC,
    MACHINE_TYPE,
    TalosRole,
    etcd_quota_bytes,
    extra_flags,
)
from etcd_dr.errors import AccessDenied, ConfigError, EtcdError, Failure
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember, SnapshotStream
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.talos import TalosNode

_DISCOVERY_SECONDS = 2.0
_COPY_STALL_SECONDS = 30.0


class TalosWithCredentials(TalosSection):
    """Connection settings with credentials that exist only in memory, instead of in a talosconfig file."""

    credentials: TalosContext = Field(exclude=True, repr=False)


@dataclass(slots=True)
class _SharedConnection:
    connection: NodeConnection
    users: set[object] = field(default_factory=set)


class TalosNodes:
    """A `TalosFleet` that connects to nodes with a talosconfig."""

    def __init__(
        self,
        section: TalosSection,
        *,
        clock: Clock,
        environment: Mapping[str, str] = os.environ,
        share_connections: bool = False,
    ) -> None:
        self._section = section
        self._clock = clock
        self._environment = environment
        self._share_connections = share_connections
        self._shared: dict[NodeAddress, _SharedConnection] = {}
        self._lock = threading.Lock()

    def cluster_id(self) -> int:
        return authority_id(self.context())

    def raise_if_not_admin(self) -> None:
        context = self.context()
        if TalosRole.ADMIN not in parse_client_identity(context).roles:
            raise AccessDenied(
                f"recovery requires a talosconfig with the {TalosRole.ADMIN} role",
                subject=context.origin,
                next_step="Use --talosconfig FILE to specify a talosconfig with that role.",
            )

    def nodes(self, *, last_known: Sequence[str] = ()) -> Sequence[str]:
        """Return the addresses of the control-plane nodes.

        The addresses come from the first of these sources that is not empty: the etcd-dr configuration, the
        talosconfig's control-plane nodes, etcd's
        member list, `last_known`, and the talosconfig's endpoints. The endpoints are the
        last resort, because an endpoint may be a Service in front of several nodes, or a virtual IP that disappears
        when etcd loses quorum.
        """
        context = self.context()
        addresses = self._section.nodes or self._find_nodes(context, last_known)
        if not addresses:
            raise ConfigError(
                f"talosconfig context {context.name!r} has no nodes or endpoints",
                subject=context.origin,
                next_step="Specify the control-plane nodes with --talos-nodes IP,IP,IP, or set talos.nodes in the "
                "configuration.",
            )
        return tuple(dict.fromkeys(self.normalize_address(text) for text in addresses))

    def open(self, address: str) -> GrpclibTalosNode:
        node = parse_address(address)
        if not self._share_connections:
            return GrpclibTalosNode(self._connect(node))
        with self._lock:
            shared = self._shared.get(node)
            if shared is None or not shared.users:
                shared = self._shared[node] = _SharedConnection(self._connect(node))
            user = object()
            shared.users.add(user)
        return GrpclibTalosNode(shared.connection, release=partial(self._release, shared, user))

    def open_maintenance(self, address: str, *, fingerprint: str | None = None) -> GrpclibMaintenanceApi:
        return GrpclibMaintenanceApi(parse_address(address), fingerprint=fingerprint, clock=self._clock)

    def _connect(self, node: NodeAddress) -> NodeConnection:
        context = self.context()
        if not self._section.forward or not context.endpoints:
            return NodeConnection(node, context, clock=self._clock)
        endpoints = map(parse_address, context.endpoints)
        first, *others = [replace(endpoint, forward_to=node.host) for endpoint in endpoints]
        return NodeConnection(first, context, clock=self._clock, alternatives=others)

    def _release(self, shared: _SharedConnection, user: object) -> None:
        with self._lock:
            is_last = shared.users == {user}
            shared.users.discard(user)
        if is_last:
            shared.connection.close()

    def normalize_address(self, text: str) -> str:
        address = parse_address(text)
        return address.host if self._section.forward else str(address)

    def context(self) -> TalosContext:
        if isinstance(self._section, TalosWithCredentials):
            return self._section.credentials
        path = find_talosconfig(self._environment, explicit_path=self._section.config_file)
        return read_talosconfig(path, context=self._section.context)

    def _find_nodes(self, context: TalosContext, last_known: Sequence[str]) -> Sequence[str]:
        """Return the control-plane nodes. The nodes of a context can include workers, but its endpoints cannot."""
        endpoints = set(map(self.normalize_address, context.endpoints))
        listed = list(map(self.normalize_address, context.nodes))
        with DaemonThreadPool() as pool:
            others = [node for node in listed if node not in endpoints]
            machine_types = dict(zip(others, pool.map(self._read_machine_type, others), strict=True))
        nodes = [node for node in listed if machine_types.get(node) != "worker"]
        unknown = {node for node in nodes if machine_types.get(node) == ""}
        if nodes and not unknown:
            return nodes
        members = list(map(self.normalize_address, self._discover_nodes(context) or last_known))
        if set(members) & set(nodes):  # Otherwise, etcd uses other addresses than the talosconfig.
            return [node for node in nodes if node not in unknown or node in members]
        return nodes or members or context.endpoints

    def _read_machine_type(self, address: str) -> str:
        """Return the node's type, or an empty string if it is unreachable or the role cannot read the type."""
        deadline = min(self._section.request_timeout.total_seconds(), _DISCOVERY_SECONDS)
        with suppress(EtcdError), closing(self.open(address)) as node:
            if (resource := node.resource(MACHINE_TYPE, "machine-type", deadline=deadline)) is not None:
                return str(resource.spec)
        return ""

    def _discover_nodes(self, context: TalosContext) -> tuple[str, ...]:
        """Return the hosts of the etcd members, as reported by the talosconfig's endpoints.

        The endpoints are queried in parallel, because each request hangs if etcd is down. All lists count, because the
        endpoints may belong to separate clusters.
        """
        deadline = min(self._section.request_timeout.total_seconds(), _DISCOVERY_SECONDS)

        def query_hosts(endpoint: str) -> tuple[str, ...]:
            connection = NodeConnection(parse_address(endpoint), context, clock=self._clock)
            with closing(GrpclibTalosNode(connection)) as node:
                try:
                    members = node.etcd_members(local=True, deadline=deadline)
                except EtcdError:
                    return ()
            hosts = (urlsplit(url).hostname for member in members for url in member.client_urls[:1])
            return tuple(host for host in hosts if host)

        with DaemonThreadPool() as pool:
            return tuple(dict.fromkeys(host for hosts in pool.map(query_hosts, context.endpoints) for host in hosts))


@dataclass(frozen=True, slots=True)
class TalosConnector:
    """An `EtcdConnector` whose endpoints are Talos nodes, such as `talos://10.0.0.2:50000`.

    If etcd client certificates are configured, `etcd` connects to the same members directly. `scratch` provides
    temporary space for HashKV, which is computed by taking an extra snapshot.

    If `is_lenient` is set and the Talos etcd status API is unavailable, an empty status is returned so that snapshots
    can still be taken. That API was added in Talos 1.5, and the os:etcd:backup role gained access to it in 1.9.6 and
    1.10.1.
    """

    fleet: TalosNodes
    etcd: EtcdConnector | None = None
    scratch: ScratchSpace | None = None
    is_lenient: bool = False

    @property
    def endpoints(self) -> Sequence[str]:
        return tuple(f"talos://{node}" for node in self.fleet.nodes())

    def connect(self, endpoint: str) -> TalosMember:
        node = self.fleet.open(endpoint)
        cluster_id = self.fleet.cluster_id()
        etcd = None
        if self.etcd is not None:
            host = parse_address(endpoint).host
            etcd_url = next((url for url in self.etcd.endpoints if urlsplit(url).hostname == host), None)
            etcd = self.etcd.connect(etcd_url) if etcd_url is not None else None
        return TalosMember(node, endpoint, cluster_id, etcd, self.scratch, self.is_lenient)


@dataclass(frozen=True, slots=True)
class TalosMember:
    """An `EtcdMember` that manages connections to a node's Talos API and, optionally, its etcd API."""

    node: TalosNode
    endpoint: str
    cluster_id: int
    etcd: EtcdMember | None = None
    scratch: ScratchSpace | None = None
    is_lenient: bool = False

    def pin(self, member_id: int | None) -> None:
        """Do nothing, because a Talos endpoint always refers to the same node and does not need to be pinned."""

    def status(self, *, deadline: float) -> MemberStatus:
        try:
            status = self.node.etcd_status(deadline=deadline)
        except EtcdError as error:
            if not self.is_lenient or not _is_call_unavailable(error):
                raise
            status = MemberStatus(
                0, 0, 0, 0, 0, 0, 0, version="", db_size_bytes=0, db_in_use_bytes=None, is_learner=False
            )
        if self.etcd is not None:
            status = replace(status, revision=self.etcd.status(deadline=deadline).revision)
        return replace(status, cluster_id=self.cluster_id)

    def accepts_password(self, *, deadline: float) -> bool:
        return self.etcd is not None and self.etcd.accepts_password(deadline=deadline)

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        try:
            members = self.node.etcd_members(local=not linearizable, deadline=deadline)
        except EtcdError:
            # Even a local query is linearizable in Talos, so it fails without quorum. A snapshot is still possible.
            if not self.is_lenient or linearizable:
                raise
            members = ()
        return MemberList(self.cluster_id, members)

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        return self.node.etcd_alarms(deadline=deadline)

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        if self.etcd is not None:
            return self.etcd.hash_kv(revision=revision, deadline=deadline)
        if self.scratch is None:
            next_step = (
                "Configure etcd client certificates in addition to the `talos` section, or enable talos.compare_copies."
            )
            raise self._unavailable_error("HashKV is not available through the Talos API", next_step, call="HashKV")
        check = StreamCheck(subject=self.endpoint)
        with (
            self.scratch.create(expected_bytes=0) as file,
            self.node.snapshot(stall_deadline=min(deadline, _COPY_STALL_SECONDS), total_deadline=deadline) as stream,
        ):
            for chunk in stream:
                data = check.admit(chunk.blob, chunk.remaining_bytes)
                if data:
                    check.digest(data)
                    file.append(data)
            check.finish()
            return boltdb.hash_kv(file.path, revision=revision or None, workers=1)

    def read(self, *, linearizable: bool, deadline: float) -> int:
        """Perform a test read on this member and return the revision.

        If only the Talos API is available, this method requests the member list from the node's own etcd and returns 0.
        That request is linearizable (etcd: clientv3, MemberList), so it confirms that the cluster has quorum and that
        this member is up to date.
        """
        if self.etcd is not None:
            return self.etcd.read(linearizable=linearizable, deadline=deadline)
        try:
            self.node.etcd_members(local=True, deadline=deadline)
        except AccessDenied as error:
            if not self.is_lenient or not _is_call_unavailable(error):
                raise
            message = "cannot check quorum: permission denied for the client certificate's Talos role"
            raise self._unavailable_error(message, error.next_step, call="EtcdMemberList", reason="role") from error
        return 0

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        return self._require_etcd().count_keys(prefix=prefix, deadline=deadline)

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        return self._require_etcd().first_key(since=since, deadline=deadline)

    def list_keys(self, *, prefix: bytes, limit: int, deadline: float) -> tuple[bytes, ...]:
        return self._require_etcd().list_keys(prefix=prefix, limit=limit, deadline=deadline)

    def _require_etcd(self) -> EtcdMember:
        if self.etcd is None:
            next_step = (
                "To count keys between snapshots, configure etcd client certificates in addition to the `talos` "
                "section."
            )
            raise self._unavailable_error("cannot count keys through the Talos API", next_step, call="Range")
        return self.etcd

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        return self.node.snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)

    def close(self) -> None:
        self.node.close()
        if self.etcd is not None:
            self.etcd.close()

    def _unavailable_error(
        self, message: str, next_step: str, *, call: str, reason: str = "not-passed-on"
    ) -> EtcdError:
        return EtcdError(message, subject=self.endpoint, next_step=next_step, context={"call": call, "reason": reason})


def _is_call_unavailable(error: EtcdError) -> bool:
    return error.context.get("reason") in ("role", "unimplemented")


@dataclass(frozen=True, slots=True)
class TalosMemberProbe:
    """A `MemberProbe` that reports only the information available through the Talos API.

    It does not query etcd's HTTP endpoints, because they require etcd client certificates.
    """

    fleet: TalosNodes

    def probe_http(self, url: str, *, deadline: float) -> HttpProbe:
        try:
            with closing(self.fleet.open(url)) as node:
                resource = node.resource(ETCD_SPEC, "etcd", deadline=deadline)
        except (EtcdError, ConfigError):
            return HttpProbe()
        if resource is None:
            return HttpProbe()
        metrics = MemberMetrics(db_quota_bytes=float(etcd_quota_bytes(resource.spec)))
        return HttpProbe(metrics=ProbeResult(metrics), command_line=ProbeResult(extra_flags(resource.spec)))

    def v2_paths(self, url: str, *, deadline: float) -> ProbeResult[tuple[str, ...]]:
        return NOT_PROBED

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> ProbeResult[Certificate]:
        return NOT_PROBED

    def addresses(self, url: str) -> tuple[str, ...]:
        return resolve_addresses(url)

    def local_certificates(self) -> ProbeResult[tuple[Certificate, ...]]:
        try:
            return ProbeResult((parse_client_identity(self.fleet.context()).certificate,))
        except ConfigError as error:
            return ProbeResult.failed(Failure.of(error))
