"""A Talos node, as its machine API shows it: the answers (`TalosReport`), and the kinds of values that they have.

- Roles are the organizations of the client certificate; which call needs which is `ROLES_FOR` (Talos:
  internal/pkg/rbac and the rules in machined's apid service).
- A resource is named as Talos' own API names it: namespace, full type, id. Aliases are talosctl's and not the API's.
- Another release may publish another shape, so resources are read with `mapping` and `items`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from etcd_dr.domain.cluster import DEFAULT_QUOTA_BYTES, Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, ClockReading
from etcd_dr.domain.nodes.etcd import DataState, Launch
from etcd_dr.domain.text import host_and_port

DATA_DIRECTORY = "/var/lib/etcd"
DATABASE_FILE = "/var/lib/etcd/member/snap/db"
BOOT_ID_FILE = "/proc/sys/kernel/random/boot_id"
API_PORT = 50000
EPHEMERAL = "EPHEMERAL"
ETCD_VOLUME = "ETCD"
RECOVERABLE_STATES = ("Preparing", "Failed", "Finished")
"""Of its service etcd, with an empty data directory: it has not begun; found no cluster to join within 30 minutes;
or never joined (Talos: internal/app/machined, etcd service)."""
SETTLED_STAGES = ("booting", "running")
_SETTLED_AFTER = timedelta(minutes=10)
_TAG = re.compile(r"v?(\d{1,4})\.(\d{1,4})(?:\.(\d{1,4}))?", re.ASCII)


class TalosRole(StrEnum):
    """The least roles first."""

    ETCD_BACKUP = "os:etcd:backup"
    READER = "os:reader"
    OPERATOR = "os:operator"
    ADMIN = "os:admin"


_ADMIN = (TalosRole.ADMIN,)
_OPERATOR = (TalosRole.OPERATOR, TalosRole.ADMIN)
_READER = (TalosRole.READER, *_OPERATOR)
ROLES_FOR: dict[str, tuple[TalosRole, ...]] = {
    "EtcdSnapshot": (TalosRole.ETCD_BACKUP, *_OPERATOR),
    # Up to 1.9.5 and in 1.10.0 os:etcd:backup may not ask these three (siderolabs/talos#10821).
    "EtcdStatus": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdMemberList": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdAlarmList": (TalosRole.ETCD_BACKUP, *_READER),
    "EtcdAlarmDisarm": _OPERATOR,
    "EtcdDefragment": _OPERATOR,
    "Reboot": _OPERATOR,
    **dict.fromkeys(
        (
            *("EtcdRecover", "Bootstrap", "Reset", "EtcdLeaveCluster", "EtcdRemoveMemberByID", "Copy", "Read"),
            "Kubeconfig",
        ),
        _ADMIN,
    ),
}


def missing_role(call: str, own: Sequence[str], *, is_sensitive: bool = False) -> TalosRole:
    """Return the least role that would let a refused call through; `is_sensitive` for an administrators' resource.

    One that we have is not it: an older release asks for more than today's.
    """
    roles = _ADMIN if is_sensitive else ROLES_FOR.get(call, _READER)
    return next((role for role in roles if role not in own), TalosRole.ADMIN)


@dataclass(frozen=True, slots=True)
class TalosVersion:
    """`tag` such as v1.13.2; `mode` metal, cloud or container."""

    tag: str
    mode: str = ""

    @property
    def numbers(self) -> tuple[int, int, int] | None:
        """Major, minor and patch; None for what is no release's tag."""
        found = _TAG.match(self.tag)
        return (int(found[1]), int(found[2]), int(found[3] or 0)) if found else None

    @property
    def is_container(self) -> bool:
        """Whether Talos runs in a container, as `talosctl cluster create` makes them with Docker."""
        return self.mode == "container"

    @property
    def restores_with_many_addresses(self) -> bool:
        """Up to 1.9.6 and 1.10.4 a restore fails where etcd advertises several addresses (siderolabs/talos#11257)."""
        release = self.numbers
        return release is None or release >= (1, 10, 5) or (1, 9, 7) <= release < (1, 10, 0)


@dataclass(frozen=True, slots=True)
class ServiceEvent:
    """One line of a service's history, such as Waiting: `Waiting for service "cri" to be "up"`."""

    state: str
    message: str
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class ServiceReport:
    """A service of the node. `is_healthy` is None while nothing is known; events are oldest first, 64 at most."""

    id: str
    state: str
    is_healthy: bool | None = None
    last_message: str = ""
    events: tuple[ServiceEvent, ...] = ()

    @property
    def newest(self) -> ServiceEvent | None:
        return self.events[-1] if self.events else None

    @property
    def text(self) -> str:
        """What its newest event says."""
        return self.newest.message if self.newest is not None else ""

    @property
    def crashes(self) -> tuple[str, ...]:
        """How it ended by itself and was started again, oldest first; what lies before ten healthy minutes is over."""
        found: list[str] = []
        later: datetime | None = None
        for event in reversed(self.events):
            lasted = later - event.at if later is not None and event.at is not None else timedelta()
            if event.message.startswith("Health check successful") and lasted > _SETTLED_AFTER:
                break
            if "going to restart" in event.message:
                found.append(event.message)
            later = event.at
        return tuple(reversed(found))


@dataclass(frozen=True, slots=True)
class FileEntry:
    """One row of a directory."""

    name: str
    size_bytes: int
    is_directory: bool
    modified_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class MountUse:
    """A file system's size and what is free, in bytes."""

    mounted_on: str
    size_bytes: int
    available_bytes: int


@dataclass(frozen=True, slots=True)
class ResourceKind:
    """Namespace and full type. `is_sensitive`: only os:admin may read it."""

    namespace: str
    type: str
    is_sensitive: bool = False


@dataclass(frozen=True, slots=True)
class TalosResource:
    """A published resource. `spec` is its YAML, read; `body` is the first field of its binary form, as it came."""

    kind: ResourceKind
    id: str
    spec: Any = None
    body: bytes = field(default=b"", repr=False)


MACHINE_TYPE = ResourceKind("config", "MachineTypes.config.talos.dev")
MACHINE_CONFIG = ResourceKind("config", "MachineConfigs.config.talos.dev", is_sensitive=True)
ETCD_SPEC = ResourceKind("etcd", "EtcdSpecs.etcd.talos.dev")
MACHINE_STATUS = ResourceKind("runtime", "MachineStatuses.runtime.talos.dev")
TIME_STATUS = ResourceKind("runtime", "TimeStatuses.v1alpha1.talos.dev")
CLUSTER_MEMBERS = ResourceKind("cluster", "Members.cluster.talos.dev")
STATIC_PODS = ResourceKind("k8s", "StaticPods.kubernetes.talos.dev")
STATIC_POD_STATUSES = ResourceKind("k8s", "StaticPodStatuses.kubernetes.talos.dev")
NODE_STATUSES = ResourceKind("k8s", "NodeStatuses.kubernetes.talos.dev")
MANIFEST_STATUSES = ResourceKind("controlplane", "ManifestStatuses.kubernetes.talos.dev")
VOLUME_STATUSES = ResourceKind("runtime", "VolumeStatuses.block.talos.dev")


@dataclass(frozen=True, slots=True)
class TalosReport:
    """The answers of one node.

    `status`, `members` (its own view of them), `quorum_read` and `alarms` are etcd's, as a health round had them.
    `data_directory` is what /var/lib/etcd holds; `etcd_volume` is the VolumeStatus of that directory. `clock` is how
    far its clock is ahead of ours, give or take half the round trip. `kubernetes_authority` is the key identifier of
    the authority that signed the certificate on port 6443. `machined_log` and `controllers_log` are Talos' own.
    """

    address: str
    version: Answer[TalosVersion] = NOT_ASKED
    machine_type: Answer[str] = NOT_ASKED
    services: Answer[tuple[ServiceReport, ...]] = NOT_ASKED
    machine_status: Answer[Mapping[str, Any]] = NOT_ASKED
    time_status: Answer[Mapping[str, Any]] = NOT_ASKED
    clock: Answer[ClockReading] = NOT_ASKED
    etcd_spec: Answer[Mapping[str, Any]] = NOT_ASKED
    data_directory: Answer[DataState] = NOT_ASKED
    mounts: Answer[tuple[MountUse, ...]] = NOT_ASKED
    cluster_members: Answer[tuple[TalosResource, ...]] = NOT_ASKED
    etcd_volume: Answer[Mapping[str, Any]] = NOT_ASKED
    static_pods: Answer[tuple[TalosResource, ...]] = NOT_ASKED
    pod_statuses: Answer[tuple[TalosResource, ...]] = NOT_ASKED
    node_statuses: Answer[tuple[TalosResource, ...]] = NOT_ASKED
    manifests: Answer[tuple[TalosResource, ...]] = NOT_ASKED
    status: Answer[MemberStatus] = NOT_ASKED
    members: Answer[tuple[Member, ...]] = NOT_ASKED
    quorum_read: Answer[int] = NOT_ASKED
    alarms: Answer[tuple[Alarm, ...]] = NOT_ASKED
    etcd_log: Answer[str] = NOT_ASKED
    kubelet_log: Answer[str] = NOT_ASKED
    machined_log: Answer[str] = NOT_ASKED
    controllers_log: Answer[str] = NOT_ASKED
    kubernetes_authority: Answer[str] = NOT_ASKED
    trustd: Answer[bool] = NOT_ASKED

    @property
    def host(self) -> str:
        """The address without its port."""
        return self.address.rpartition(":")[0].strip("[]") if self.address.count(":") else self.address

    @property
    def answers(self) -> bool:
        """Whether the node answered anything at all, a refusal for want of a role included."""
        asked = (self.version, self.status, self.services)
        return any(a.is_known or a.failure_code in ("etcd.denied", "etcd") for a in asked)

    @property
    def is_worker(self) -> bool:
        return self.machine_type.value == "worker"

    @property
    def has_data(self) -> bool | None:
        """Whether anything lies in its data directory; None where that is not known."""
        return None if self.data_directory.value is None else not self.data_directory.value.is_empty

    @property
    def wipe_labels(self) -> tuple[str, ...]:
        """The partitions that a wipe of its etcd takes: EPHEMERAL, and from 1.14 ETCD where it is one of its own."""
        is_own = mapping(self.etcd_volume.value).get("type") == "partition"
        return (EPHEMERAL, ETCD_VOLUME) if is_own else (EPHEMERAL,)

    @property
    def has_etcd_volume(self) -> bool:
        """Whether /var/lib/etcd is a partition of its own."""
        return ETCD_VOLUME in self.wipe_labels

    def mount(self, place: str) -> MountUse | None:
        """Return the file system that is mounted there; None where it was not seen."""
        return next((mount for mount in self.mounts.value or () if mount.mounted_on == place), None)

    @property
    def release(self) -> TalosVersion:
        """Its version, or one that tells nothing."""
        return self.version.value or TalosVersion("")

    @property
    def stage(self) -> str:
        """What the machine does: booting, running, upgrading; empty where it does not tell."""
        return str(mapping(self.machine_status.value).get("stage") or "")

    @property
    def etcd(self) -> ServiceReport:
        """Its service etcd, or one without a state."""
        return self.service("etcd") or ServiceReport("etcd", state="")

    @property
    def listed_ids(self) -> tuple[int, ...]:
        """The members in its own list; empty where it does not tell."""
        return tuple(sorted(member.id for member in self.members.value or ()))

    @property
    def launch(self) -> Launch | None:
        """How Talos starts etcd there; None where it does not tell."""
        name = mapping(self.etcd_spec.value).get("name")
        hosts = self.advertised_addresses
        if not name or not hosts:
            return None
        return Launch(
            member_name=str(name),
            data_dir=DATA_DIRECTORY,
            peer_urls=tuple(f"https://{host_and_port(host, 2380)}" for host in hosts),
            client_urls=tuple(f"https://{host_and_port(host, 2379)}" for host in hosts),
            forces_new_cluster="cluster.etcd.extraArgs" if forces_new_cluster(self.etcd_spec.value) else "",
        )

    @property
    def problems(self) -> tuple[str, ...]:
        """Why questions were not answered, each reason once."""
        answers = (getattr(self, question.name) for question in fields(self) if question.name != "address")
        failures = (answer.failure.message for answer in answers if answer.failure is not None)
        return tuple(dict.fromkeys(failures))

    def service(self, name: str) -> ServiceReport | None:
        return next((s for s in self.services.value or () if s.id == name), None)

    @property
    def advertised_addresses(self) -> tuple[str, ...]:
        """The addresses under which its etcd is advertised."""
        return tuple(map(str, items(mapping(self.etcd_spec.value).get("advertisedAddresses"))))


def is_time_synced(status: object) -> bool | None:
    """Whether a bootstrap would take the node's clock for right, by its TimeStatus; None where it does not tell."""
    told = mapping(status)
    synced = told.get("synced")
    return True if told.get("syncDisabled") else synced if isinstance(synced, bool) else None


def etcd_quota_bytes(spec: object) -> int:
    """Return the quota of the database from a node's EtcdSpec; etcd's default (2 GiB) where it says none."""
    value = _extra_argument(spec, "quota-backend-bytes")
    return int(value) if value.isdigit() and int(value) else DEFAULT_QUOTA_BYTES


def forces_new_cluster(spec: object) -> bool:
    """Whether a node's EtcdSpec starts etcd with --force-new-cluster: Talos hands it over like any other argument."""
    return _extra_argument(spec, "force-new-cluster").lower() in ("1", "t", "true")


def started_with(spec: object) -> tuple[str, ...]:
    """Return the arguments that cluster.etcd.extraArgs gives to etcd, from a node's EtcdSpec."""
    names = mapping(mapping(spec).get("extraArgs"))
    return tuple(f"--{name}={said}" for name in names if (said := _extra_argument(spec, name)))


def _extra_argument(spec: object, name: str) -> str:
    """Return what cluster.etcd.extraArgs gives for one argument, empty: nothing.

    An argument may have several values since 1.13 (`{values: [...]}`), and the last one counts.
    """
    value = mapping(mapping(spec).get("extraArgs")).get(name)
    if isinstance(value, dict):
        value = value.get("values")
    if isinstance(value, list):
        value = value[-1] if value else None
    return str(value) if isinstance(value, str | int) else ""


def mapping(value: object) -> Mapping[str, Any]:
    """Return a mapping that a node published, empty where it is none: another release may publish another shape."""
    return value if isinstance(value, dict) else {}


def items(value: object) -> tuple[Any, ...]:
    """Return a list that a node published, empty where it is none."""
    return tuple(value) if isinstance(value, list) else ()
