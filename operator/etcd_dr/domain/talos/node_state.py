"""The state of a Talos node as reported by its machine API.

Client roles come from the certificate's Organization field. `ROLES_BY_CALL` lists the roles that permit each call
(Talos: internal/pkg/rbac and the rules in machined's apid service).

Resources are identified by namespace, full type and ID, because only talosctl supports aliases. Resource schemas vary
by release, so read fields with `mapping_or_empty` and `items_or_empty`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from etcd_dr.domain.cluster import DEFAULT_QUOTA_BYTES, Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import NOT_PROBED, ClockReading, ProbeResult
from etcd_dr.domain.nodes.bundled_etcd import TALOS_RELEASES
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.text import join_host_port

DATA_DIRECTORY = "/var/lib/etcd"
DATABASE_FILE = "/var/lib/etcd/member/snap/db"
LEARNER_MARKER = ".talos-learner"
"""A file in the data directory of a learner since Talos 1.15. It does not count as data (internal/pkg/etcd/datadir.go)."""
BOOT_ID_FILE = "/proc/sys/kernel/random/boot_id"
API_PORT = 50000
EPHEMERAL = "EPHEMERAL"
ETCD_VOLUME = "ETCD"
ETCD_SETTINGS = "cluster.etcd or EtcdMemberConfig"
"""The location of etcd's settings, for messages. A machine configuration can have only one of the two."""
RECOVERABLE_STATES = ("Preparing", "Failed", "Finished")
"""The states of the etcd service that allow a restore into an empty data directory.

`Preparing` means that etcd has not started, `Failed` means that it found no cluster within 30 minutes, and `Finished`
means that it never joined a cluster (Talos: internal/app/machined, etcd service).
"""
NEWEST_KNOWN_MINOR = max(TALOS_RELEASES)
_STAGES_BEFORE_REBOOT = ("maintenance", "installing", "upgrading", "resetting", "rebooting", "shutting down")
_STABLE_AFTER = timedelta(minutes=10)
_TAG = re.compile(r"v?(\d{1,4})\.(\d{1,4})(?:\.(\d{1,4}))?", re.ASCII)


class TalosRole(StrEnum):
    """Talos API roles, from least to most privileged."""

    ETCD_BACKUP = "os:etcd:backup"
    READER = "os:reader"
    OPERATOR = "os:operator"
    ADMIN = "os:admin"


_ADMIN = (TalosRole.ADMIN,)
_OPERATOR = (TalosRole.OPERATOR, TalosRole.ADMIN)
_READER = (TalosRole.READER, *_OPERATOR)
ROLES_BY_CALL: dict[str, tuple[TalosRole, ...]] = {
    "EtcdSnapshot": (TalosRole.ETCD_BACKUP, *_OPERATOR),
    # Up to 1.9.5 and in 1.10.0, os:etcd:backup is denied these three calls (siderolabs/talos#10821).
    "EtcdStatus": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdMemberList": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdAlarmList": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdAlarmDisarm": _OPERATOR,
    "EtcdDefragment": _OPERATOR,
    "Reboot": _OPERATOR,
    **dict.fromkeys(
        (
            "EtcdRecover",
            "Bootstrap",
            "Reset",
            "EtcdLeaveCluster",
            "EtcdRemoveMemberByID",
            "Copy",
            "Read",
            "Kubeconfig",
        ),
        _ADMIN,
    ),
}


def missing_role(call: str, granted_roles: Sequence[str], *, is_sensitive: bool = False) -> TalosRole:
    """Return the least privileged Talos role that would allow a denied API call.

    The client's current roles are excluded, because older Talos releases may require more privileges for the same call.
    Set `is_sensitive` for resources that only administrators can read.
    """
    roles = _ADMIN if is_sensitive else ROLES_BY_CALL.get(call, _READER)
    return next((role for role in roles if role not in granted_roles), TalosRole.ADMIN)


@dataclass(frozen=True, slots=True)
class TalosVersion:
    """A Talos release tag, such as `v1.13.2`, and the node's mode (`metal`, `cloud` or `container`)."""

    tag: str
    mode: str = ""

    @property
    def numbers(self) -> tuple[int, int, int] | None:
        match = _TAG.match(self.tag)
        return (int(match[1]), int(match[2]), int(match[3] or 0)) if match else None

    @property
    def major_minor(self) -> tuple[int, int] | None:
        return self.numbers[:2] if self.numbers is not None else None

    @property
    def is_known(self) -> bool:
        """Whether the recovery has been checked against the source of this minor release, or of a later one."""
        return self.major_minor is not None and self.major_minor <= (1, NEWEST_KNOWN_MINOR)

    @property
    def is_container(self) -> bool:
        return self.mode == "container"

    @property
    def can_restore_with_multiple_addresses(self) -> bool:
        """Whether this release can restore a member that advertises several addresses.

        Releases up to 1.9.6 and 1.10.4 cannot (siderolabs/talos#11257).
        """
        release = self.numbers
        return release is None or release >= (1, 10, 5) or (1, 9, 7) <= release < (1, 10, 0)


@dataclass(frozen=True, slots=True)
class ServiceEvent:
    state: str
    message: str
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class ServiceReport:
    """The status of a Talos service.

    `is_healthy` is None if the health is unknown. `events` contains up to 64 events, oldest first.
    """

    id: str
    state: str
    is_healthy: bool | None = None
    last_message: str = ""
    events: tuple[ServiceEvent, ...] = ()

    @property
    def latest_event(self) -> ServiceEvent | None:
        return self.events[-1] if self.events else None

    @property
    def latest_event_message(self) -> str:
        return self.latest_event.message if self.latest_event is not None else ""

    @property
    def crashes(self) -> tuple[str, ...]:
        """Recent crash messages, oldest first.

        A crash is ignored if the service later stayed healthy for more than ten minutes.
        """
        messages: list[str] = []
        next_event_at: datetime | None = None
        for event in reversed(self.events):
            duration = next_event_at - event.at if next_event_at is not None and event.at is not None else timedelta()
            if event.message.startswith("Health check successful") and duration > _STABLE_AFTER:
                break
            if "going to restart" in event.message:
                messages.append(event.message)
            next_event_at = event.at
        return tuple(reversed(messages))


@dataclass(frozen=True, slots=True)
class FileEntry:
    name: str
    size_bytes: int
    is_directory: bool
    modified_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class MountUsage:
    mounted_on: str
    size_bytes: int
    available_bytes: int
    device: str = ""


@dataclass(frozen=True, slots=True)
class ResourceKind:
    """The namespace and full type of a Talos resource. Sensitive resources require the os:admin role."""

    namespace: str
    type: str
    is_sensitive: bool = False


@dataclass(frozen=True, slots=True)
class TalosResource:
    """A resource read from the Talos API.

    `spec` is the parsed YAML. `body` contains the raw bytes of the first field of the binary encoding.
    """

    kind: ResourceKind
    id: str
    spec: Any = None
    body: bytes = field(default=b"", repr=False)


MACHINE_TYPE = ResourceKind("config", "MachineTypes.config.talos.dev")
MACHINE_CONFIG = ResourceKind("config", "MachineConfigs.config.talos.dev", is_sensitive=True)
ETCD_SPEC = ResourceKind("etcd", "EtcdSpecs.etcd.talos.dev")
ETCD_MEMBERSHIP = ResourceKind("etcd", "EtcdMembershipStatuses.etcd.talos.dev")
MACHINE_STATUS = ResourceKind("runtime", "MachineStatuses.runtime.talos.dev")
TIME_STATUS = ResourceKind("runtime", "TimeStatuses.v1alpha1.talos.dev")
CLUSTER_MEMBERS = ResourceKind("cluster", "Members.cluster.talos.dev")
ENDPOINTS = ResourceKind("controlplane", "Endpoints.kubernetes.talos.dev")
STATIC_PODS = ResourceKind("k8s", "StaticPods.kubernetes.talos.dev")
STATIC_POD_STATUSES = ResourceKind("k8s", "StaticPodStatuses.kubernetes.talos.dev")
NODE_STATUSES = ResourceKind("k8s", "NodeStatuses.kubernetes.talos.dev")
MANIFEST_STATUSES = ResourceKind("controlplane", "ManifestStatuses.kubernetes.talos.dev")
VOLUME_STATUSES = ResourceKind("runtime", "VolumeStatuses.block.talos.dev")


@dataclass(frozen=True, slots=True)
class PeerSources:
    """The addresses at which a node without data looks for etcd, and at which other nodes can find this node.

    Attributes:
        endpoint: The addresses to which the node has resolved the Kubernetes endpoint.
        discovered_nodes: The number of nodes that it has discovered, including itself.
        own: The node's current addresses, which may include a virtual IP.
        static: The addresses in its StaticEndpointsConfig.
    """

    endpoint: frozenset[str] = frozenset()
    discovered_nodes: int = 0
    own: frozenset[str] = frozenset()
    static: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class TalosReport:
    """The results of querying one Talos node.

    Do not rename the fields, because `doctor` reports failed queries by field name. Every field except `address` must
    be a `ProbeResult`.

    - `status`, `members`, `quorum_read` and `alarms` are the etcd member's responses to a health check.
    - `data_directory` describes /var/lib/etcd, and `etcd_volume` is its VolumeStatus.
    - `membership` is the EtcdMembershipStatus, which exists since Talos 1.15. Such a node lists the etcd service only
      after it has been bootstrapped or has joined a cluster (controllers/etcd/service.go).
    - `kubernetes_authority` is the key identifier of the CA that signed the certificate on port 6443.
    - `peer_sources` and `local_data` are queried only for a recovery. `local_data` has the directories on EPHEMERAL
      with files that a wipe would delete permanently.
    """

    address: str
    version: ProbeResult[TalosVersion] = NOT_PROBED
    machine_type: ProbeResult[str] = NOT_PROBED
    services: ProbeResult[tuple[ServiceReport, ...]] = NOT_PROBED
    machine_status: ProbeResult[Mapping[str, Any]] = NOT_PROBED
    time_status: ProbeResult[Mapping[str, Any]] = NOT_PROBED
    clock: ProbeResult[ClockReading] = NOT_PROBED
    etcd_spec: ProbeResult[Mapping[str, Any]] = NOT_PROBED
    membership: ProbeResult[Mapping[str, Any]] = NOT_PROBED
    data_directory: ProbeResult[DataState] = NOT_PROBED
    mounts: ProbeResult[tuple[MountUsage, ...]] = NOT_PROBED
    cluster_members: ProbeResult[tuple[TalosResource, ...]] = NOT_PROBED
    etcd_volume: ProbeResult[Mapping[str, Any]] = NOT_PROBED
    static_pods: ProbeResult[tuple[TalosResource, ...]] = NOT_PROBED
    pod_statuses: ProbeResult[tuple[TalosResource, ...]] = NOT_PROBED
    node_statuses: ProbeResult[tuple[TalosResource, ...]] = NOT_PROBED
    manifests: ProbeResult[tuple[TalosResource, ...]] = NOT_PROBED
    status: ProbeResult[MemberStatus] = NOT_PROBED
    members: ProbeResult[tuple[Member, ...]] = NOT_PROBED
    quorum_read: ProbeResult[int] = NOT_PROBED
    alarms: ProbeResult[tuple[Alarm, ...]] = NOT_PROBED
    etcd_log: ProbeResult[str] = NOT_PROBED
    kubelet_log: ProbeResult[str] = NOT_PROBED
    machined_log: ProbeResult[str] = NOT_PROBED
    controllers_log: ProbeResult[str] = NOT_PROBED
    kubernetes_authority: ProbeResult[str] = NOT_PROBED
    trustd: ProbeResult[bool] = NOT_PROBED
    peer_sources: ProbeResult[PeerSources] = NOT_PROBED
    local_data: ProbeResult[tuple[str, ...]] = NOT_PROBED

    @property
    def host(self) -> str:
        return self.address.rpartition(":")[0].strip("[]") if self.address.count(":") else self.address

    @property
    def is_reachable(self) -> bool:
        """Whether the node responded to any query, even if it denied access."""
        results = (self.version, self.status, self.services)
        return any(result.is_known or result.failure_code in ("etcd.denied", "etcd") for result in results)

    @property
    def is_worker(self) -> bool:
        return self.machine_type.value == "worker"

    @property
    def has_data(self) -> bool | None:
        return None if self.data_directory.value is None else not self.data_directory.value.is_empty

    @property
    def membership_phase(self) -> str:
        """`preparing`, `joining`, `learner`, `member`, `leaving` or `left`. Empty before Talos 1.15, or if unknown."""
        return str(mapping_or_empty(self.membership.value).get("phase") or "")

    @property
    def membership_error(self) -> str:
        """The reason why the last restore, join or promotion has failed. Empty before Talos 1.15."""
        return str(mapping_or_empty(self.membership.value).get("error") or "")

    @property
    def is_waiting_for_cluster(self) -> bool:
        """Whether the node has no data, and is in a state in which a known release accepts a bootstrap."""
        return self.has_data is False and (self.etcd.state in RECOVERABLE_STATES or self.membership_phase == "joining")

    @property
    def is_empty(self) -> bool:
        """Whether the node certainly has no data. Early in a boot, the directory looks empty because it is not mounted."""
        is_mounted = self.mount(DATA_DIRECTORY if self.has_etcd_volume else "/var") is not None
        return self.has_data is False and (is_mounted or self.is_waiting_for_cluster or self.has_stopped_joining)

    @property
    def can_leave(self) -> bool:
        """Whether Talos knows the member's ID, which EtcdLeaveCluster needs (etcd.go, and membership.go since 1.15)."""
        return bool(self.etcd.is_healthy or mapping_or_empty(self.membership.value).get("memberID"))

    @property
    def retries_promotion(self) -> bool:
        """Whether Talos tries to promote a learner without a time limit, as it does since 1.15 (membership.go)."""
        return bool(self.membership_phase)

    @property
    def will_reboot(self) -> bool:
        return self.stage in _STAGES_BEFORE_REBOOT

    @property
    def has_stopped_joining(self) -> bool:
        """Whether the node has no data, and needs a reboot to look for a cluster again."""
        return self.has_data is False and (self.etcd.state in ("Failed", "Finished") or self.membership_phase == "left")

    @property
    def etcd_state(self) -> str:
        """The state of the etcd service, or the membership phase if no service is listed. Empty if unknown."""
        return self.etcd.state or self.membership_phase

    @property
    def lacks_etcd_state(self) -> bool:
        """Whether the queries have succeeded, but the node has no etcd service, no membership and no responding etcd."""
        is_queried = self.services.is_known and self.machine_type.is_known and self.membership.failure is None
        return is_queried and not self.etcd_state and not self.status.is_known

    @property
    def lacks_etcd_spec(self) -> bool:
        """Whether Talos has not derived etcd's settings. Since 1.15, it then reports no state (membership_spec.go)."""
        return self.lacks_etcd_state and not self.etcd_spec.was_attempted

    @property
    def is_etcd_stopped(self) -> bool:
        """Whether etcd is known not to run."""
        if self.etcd.state:
            return self.etcd.state != "Running"
        return self.membership_phase in ("preparing", "joining", "left") or self.lacks_etcd_spec

    @property
    def etcd_summary(self) -> str:
        """The state of etcd in Talos' own words."""
        parts = []
        if self.etcd.state:
            parts.append(f"etcd is {self.etcd.state}: {self.etcd.latest_event_message}")
        if self.membership_phase:
            error = f": {self.membership_error}" if self.membership_error else ""
            parts.append(f"the etcd membership is in phase {self.membership_phase}{error}")
        return "; ".join(parts) or "Talos reports no state for etcd"

    @property
    def wipe_labels(self) -> tuple[str, ...]:
        """The label of the partition that has etcd's data. A reset wipes nothing else (v1alpha1_server.go, Reset)."""
        return (ETCD_VOLUME,) if self.has_etcd_volume else (EPHEMERAL,)

    @property
    def has_etcd_volume(self) -> bool:
        """Whether etcd has its own partition, which is possible since Talos 1.14."""
        return mapping_or_empty(self.etcd_volume.value).get("type") == "partition"

    def mount(self, mount_point: str) -> MountUsage | None:
        return next((mount for mount in self.mounts.value or () if mount.mounted_on == mount_point), None)

    @property
    def release(self) -> TalosVersion:
        return self.version.value or TalosVersion("")

    @property
    def stage(self) -> str:
        return str(mapping_or_empty(self.machine_status.value).get("stage") or "")

    @property
    def etcd(self) -> ServiceReport:
        return self.service("etcd") or ServiceReport("etcd", state="")

    @property
    def launch(self) -> LaunchConfig | None:
        name = mapping_or_empty(self.etcd_spec.value).get("name")
        hosts = self.advertised_addresses
        if not name or not hosts:
            return None
        return talos_launch(str(name), hosts, is_forced=forces_new_cluster(self.etcd_spec.value))

    @property
    def problems(self) -> tuple[str, ...]:
        results = (getattr(self, probe.name) for probe in fields(self) if probe.name != "address")
        failures = (result.failure.message for result in results if result.failure is not None)
        return tuple(dict.fromkeys(failures))

    def service(self, name: str) -> ServiceReport | None:
        return next((service for service in self.services.value or () if service.id == name), None)

    @property
    def advertised_addresses(self) -> tuple[str, ...]:
        return tuple(map(str, items_or_empty(mapping_or_empty(self.etcd_spec.value).get("advertisedAddresses"))))


def node_at(host: str) -> str:
    """Return the name of the node at an address."""
    return f"[{host}]" if ":" in host else host


def talos_launch(member_name: str, hosts: Sequence[str], *, is_forced: bool = False) -> LaunchConfig:
    """Return the etcd settings of a member that advertises `hosts`. `is_forced` stands for --force-new-cluster."""
    return LaunchConfig(
        member_name=member_name,
        data_dir=DATA_DIRECTORY,
        peer_urls=tuple(f"https://{join_host_port(host, 2380)}" for host in hosts),
        client_urls=tuple(f"https://{join_host_port(host, 2379)}" for host in hosts),
        forces_new_cluster=f"the extraArgs of {ETCD_SETTINGS}" if is_forced else "",
    )


def is_time_synced(status: object) -> bool | None:
    """Return whether a node's clock is synchronized according to its TimeStatus, or None if unknown.

    Returns True if time synchronization is disabled, because that does not block a Talos bootstrap.
    """
    time_status = mapping_or_empty(status)
    if time_status.get("syncDisabled"):
        return True
    synced = time_status.get("synced")
    return synced if isinstance(synced, bool) else None


def etcd_quota_bytes(spec: object) -> int:
    value = _extra_argument(spec, "quota-backend-bytes")
    return int(value) if value.isdigit() and int(value) else DEFAULT_QUOTA_BYTES


def forces_new_cluster(spec: object) -> bool:
    return _extra_argument(spec, "force-new-cluster").lower() in ("1", "t", "true")


def extra_flags(spec: object) -> tuple[str, ...]:
    names = mapping_or_empty(mapping_or_empty(spec).get("extraArgs"))
    return tuple(f"--{name}={value}" for name in names if (value := _extra_argument(spec, name)))


def _extra_argument(spec: object, name: str) -> str:
    """Return the value of an argument in etcd's extraArgs, or an empty string if it is not set.

    Since Talos 1.13, an argument can have several values. In that case, the last value is returned.
    """
    value = mapping_or_empty(mapping_or_empty(spec).get("extraArgs")).get(name)
    if isinstance(value, dict):
        value = value.get("values")
    if isinstance(value, list):
        value = value[-1] if value else None
    return str(value) if isinstance(value, str | int) else ""


def mapping_or_empty(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def items_or_empty(value: object) -> tuple[Any, ...]:
    return tuple(value) if isinstance(value, list) else ()
