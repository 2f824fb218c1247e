"""Immutable results of inspecting control-plane nodes through a shell or a platform's API.

Unknown values (None, `NOT_PROBED` or empty) are distinct from values known to be absent. Paths refer to the node's file
system, and settings are keyed by etcd flag name. Times are timezone-aware UTC and come from this machine's clock unless
noted.

If a check that all platforms share depends on a field, the field has no default, so that each platform must supply a
value or None.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

from etcd_dr.domain.members.member_records import MemberRecords
from etcd_dr.domain.members.observation import NOT_PROBED, ClockReading, ProbeResult
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.etcd import ConfigFileFault, DataState, LaunchConfig, MissingDisk
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.misplaced_manifests import choose_manifest
from etcd_dr.domain.stored_membership import StoredMembers, raft_members_in_log
from etcd_dr.errors import Failure
from etcd_dr.hints import ROOT_SHELL, ShellCommand, hint

if TYPE_CHECKING:
    from cryptography import x509

_SHELL_METACHARACTERS = frozenset(";|&<>$*^")
# These programs are often installed in /usr/local/bin, which sudo's secure_path lacks on RHEL.
_LOCALLY_INSTALLED_PROGRAM = re.compile(r"(?<![\w/.-])(crictl|etcdctl|etcdutl|kubeadm|kubectl) ")


@dataclass(frozen=True, slots=True)
class PodManifest:
    """A file in the kubelet's static pod directory. `problem` describes the error if the file is unreadable.

    `data_dir` is etcd's data directory on the node, if the file defines etcd and specifies that directory.
    """

    file: str
    pod: str = ""
    program: str = ""
    image: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    problem: str = ""
    data_dir: str = ""

    @property
    def is_etcd(self) -> bool:
        return self.program == "etcd" or self.pod == "etcd"


@dataclass(frozen=True, slots=True)
class UnitState:
    """The state of a systemd unit. `active` is its ActiveState, such as `active` or `failed`."""

    name: str
    exists: bool
    active: str = ""
    result: str = ""
    restarts: int = 0
    is_masked: bool = False

    @property
    def is_stopped(self) -> bool:
        """Whether the unit was stopped on purpose and can be started."""
        return self.exists and self.active == "inactive" and not self.is_masked


@dataclass(frozen=True, slots=True)
class ContainerStatus:
    """A container's status as reported by the container runtime. `attempt` is the number of restarts."""

    name: str
    state: str
    attempt: int = 0

    @property
    def is_running(self) -> bool:
        return self.state in ("CONTAINER_RUNNING", "running")


@dataclass(frozen=True, slots=True)
class PathStatus:
    """The result of running `stat` on a path.

    `kind` is the file type, such as `directory` or `regular file`. It is empty if the path does not exist.
    """

    path: str
    kind: str = ""
    owner: int = 0
    group: int = 0
    mode: int = 0
    size_bytes: int = 0

    @property
    def exists(self) -> bool:
        return bool(self.kind)


@dataclass(frozen=True, slots=True)
class DiskSpace:
    """The capacity and free space of the file system that contains the data directory.

    The inode counts are None if the file system allocates inodes dynamically, as btrfs does. `filesystem_id`
    consists of the kernel's boot ID and the device number, so it is the same for all processes and containers on one
    machine. It is empty if either part is unknown.
    """

    free_bytes: int
    total_bytes: int
    free_inodes: int | None = None
    total_inodes: int | None = None
    filesystem: str = ""
    filesystem_id: str = ""

    def is_same_file_system(self, other: DiskSpace) -> bool:
        return bool(self.filesystem_id) and self.filesystem_id == other.filesystem_id


@dataclass(frozen=True, slots=True)
class HostCertificate:
    """A certificate stored on a node.

    `flag` is the flag of etcd or kube-apiserver that refers to the file, or the name of a kubeconfig. `names` contains
    the certificate's DNS names and IP addresses. `chain` is the certificate, followed by its file's intermediates.
    """

    path: str
    flag: str
    subject: str
    not_before: datetime
    not_after: datetime
    names: frozenset[str] = frozenset()
    key_id: str = ""
    chain: tuple[x509.Certificate, ...] = ()
    is_authority: bool = False


@dataclass(frozen=True, slots=True)
class NodeReport:
    """The result of inspecting one node. Some fields are set only by the `doctor` command."""

    # Connection
    name: str
    location: str = ""
    login: str = ""
    """The command prefix for running a command on the node."""
    needs_sudo: bool = False
    failure: Failure | None = None
    failed_section: str = ""

    # Host
    hostname: str = ""
    clock: ClockReading | None = None
    """The offset of the clock that the node uses for log timestamps."""
    addresses: frozenset[str] | None = field(kw_only=True)
    """All IP addresses at which a peer can reach etcd on this node, or None if they are unknown."""
    checked_ip_versions: frozenset[int] = frozenset()
    """The IP versions for which a program is known to be unable to listen on any address other than `addresses`."""
    has_swap: bool = False
    listening: frozenset[int] | None = None
    addresses_by_port: Mapping[int, Collection[str]] = field(default_factory=dict)
    programs_by_port: Mapping[int, str] = field(default_factory=dict)

    # etcd configuration
    etcd: LaunchConfig | None = None
    """etcd's startup configuration, or None if it is unknown.

    None does not mean that etcd uses its default settings.
    """
    etcd_version: str | None = None
    unknown_reason: str = ""
    """The reason why the startup configuration could not be determined."""
    launch_advice: str = ""
    """How to resolve `unknown_reason`. It is set only if the node runs etcd, but the data directory is uncertain."""
    config_fault: ConfigFileFault | None = None
    settings_file: str = ""
    """The file that contains etcd's settings, if they are not in a manifest or systemd unit."""
    log_file: str = ""
    certificates: tuple[HostCertificate, ...] = ()
    files: tuple[PathStatus, ...] = ()
    """The status of the files that the settings of etcd and kube-apiserver refer to."""
    paths_by_flag: Mapping[str, str] = field(default_factory=dict)
    """The path in `files` that each flag refers to."""
    signing_keys: frozenset[str] = frozenset()
    """The paths of the CA keys with which kubeadm can renew certificates. It is empty if kubeadm is not installed."""

    # Processes
    is_running: bool | None = None
    process_uid: int | None = None
    unit: UnitState | None = None
    reported_restarts: int | None = None
    """The number of restarts of etcd, if it comes from an API instead of `unit` or `containers`."""
    log_tail: tuple[str, ...] = ()
    writers: Mapping[str, bool] = field(default_factory=dict)
    """Whether each etcd client, such as kube-apiserver, is running. A recovery stops the clients in this order."""
    fences: tuple[str, ...] = ()
    """The files that a recovery uses to keep etcd or its clients stopped."""
    api_server: ApiServerSetup | None = None
    other_api_server: ApiServerSetup | None = None
    """An API server that does not appear to use the node's etcd, and is therefore not one of the `writers`."""
    is_api_server_only: bool = False
    """Whether the node has no etcd, and its API server uses etcd on other machines."""

    # Data
    data: DataState | None = None
    """The state of the data directory, or None if it could not be inspected or its disk is not mounted."""
    missing_disk: MissingDisk | None = None
    disk: DiskSpace | None = None
    data_paths: tuple[PathStatus, ...] = ()
    blocking_mount_point: str = ""
    """A directory that a recovery needs to rename but cannot, because it is a mount point."""
    records: MemberRecords | None = None
    leftover_search: LeftoverSearch = field(default_factory=LeftoverSearch)

    # Kubelet and static pods
    manifests: ProbeResult[tuple[PodManifest, ...]] = NOT_PROBED
    manifests_dir: str = ""
    static_pod_path: str = ""
    controlled_manifests: tuple[str, ...] = ()
    """The names of the files that a recovery moves to stop and start etcd and its clients. etcd's is first, if any."""
    misplaced_manifests: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The paths of the candidates for each missing file of `controlled_manifests`. Their contents differ."""
    kubelet: UnitState | None = None
    kubelet_log: tuple[str, ...] = ()
    runtime_units: tuple[UnitState, ...] = ()
    containers: ProbeResult[tuple[ContainerStatus, ...]] = NOT_PROBED
    is_apiserver_running: bool | None = None
    apiserver_flag_error: str = ""
    """The log line with which kube-apiserver rejected its command line at its last start."""
    is_blank: bool = False
    """Whether the machine has kubeadm, but no etcd data and no trace of a Kubernetes node.

    If so, `etcd` holds the settings that kubeadm would give the member.
    """
    not_blank_reason: str = ""
    """The reason why a machine without an etcd manifest is not blank."""

    platform_details: object = None
    """Further results, which only the platform's own package interprets, in `domain/<platform>/reports.py`."""

    @property
    def is_reachable(self) -> bool:
        """Whether the node responded to at least part of the inspection."""
        return self.failure is None or bool(self.hostname)

    @property
    def problem(self) -> str:
        return str(self.missing_disk or self.unknown_reason)

    @property
    def unknown_launch_message(self) -> str:
        """The reason why the startup configuration is unknown. Only meaningful if `etcd` is None."""
        if self.problem:
            return f"cannot determine how {self.name} starts etcd: {self.problem}"
        return f"no etcd startup configuration was found on {self.name}"

    @property
    def uncertain_launch(self) -> str:
        """A description of why the data directory is uncertain and how to resolve that, or an empty string."""
        return hint(self.unknown_launch_message, self.launch_advice) if self.launch_advice else ""

    @property
    def stored_members(self) -> StoredMembers | None:
        data = self.data
        if data is None or data.peek is None or not data.peek.members:
            return None
        stored = StoredMembers.of(data.peek.members, data.peek.raft, own_id=data.member_id)
        if stored.raft is not None or data.member_id is None:
            return stored
        logged_raft = raft_members_in_log(self.log_tail, own_id=data.member_id)
        return StoredMembers.of(data.peek.members, logged_raft, own_id=data.member_id)

    @property
    def etcd_manifests(self) -> tuple[PodManifest, ...]:
        return tuple(manifest for manifest in self.manifests.value or () if manifest.is_etcd)

    @property
    def expects_etcd_pod(self) -> bool:
        """Whether the node's kubelet, if it has one, is responsible for etcd as well as for Kubernetes."""
        return self.unit is None and not self.is_api_server_only

    @property
    def misplaced_etcd_manifests(self) -> tuple[str, ...]:
        if not self.expects_etcd_pod or not self.controlled_manifests:
            return ()
        return self.misplaced_manifests.get(self.controlled_manifests[0], ())

    def flags_of(self, path: str) -> frozenset[str]:
        """Return the flags of etcd and kube-apiserver that refer to a file."""
        return frozenset(flag for flag, flag_path in self.paths_by_flag.items() if flag_path == path)

    def container(self, name: str) -> ContainerStatus | None:
        matches = [container for container in self.containers.value or () if container.name == name]
        return max(matches, key=lambda container: (container.attempt, container.is_running), default=None)

    @property
    def restart_count(self) -> int:
        container = self.container("etcd") if self.expects_etcd_pod else None
        if container is not None:
            return container.attempt
        if self.reported_restarts is not None:
            return self.reported_restarts
        return self.unit.restarts if self.unit is not None else 0

    def command(self, command: str) -> str:
        """Wrap a shell command so that it runs as root on this node."""
        if self.needs_sudo:
            command = _with_sudo(command)
        return f"{self.login} {shlex.quote(command)}" if self.login else command

    def move_back_hint(self) -> str:
        """Return the advice to move the `misplaced_manifests` back, so that a recovery can control their pods."""
        choices = {file: choose_manifest(file, paths) for file, paths in self.misplaced_manifests.items()}
        cautions = [choice.caution for choice in choices.values()]
        moves = [
            shlex.join(["mv", "-n", choice.path, f"{self.manifests_dir}/{file}"]) for file, choice in choices.items()
        ]
        if not self.manifests.value:
            moves.insert(0, f"mkdir -p {shlex.quote(self.manifests_dir)}")
        if not self.misplaced_etcd_manifests:
            return hint(*cautions, "Move the manifests back:", *(ShellCommand(self.command(move)) for move in moves))
        return hint(
            *cautions,
            "Stop the kubelet, so that etcd does not start with missing data, and move the manifests back:",
            *(ShellCommand(self.command(command)) for command in ("systemctl stop kubelet", *moves)),
            "Then run the recovery, which starts the kubelet again.",
        )


def _with_sudo(command: str) -> str:
    if _LOCALLY_INSTALLED_PROGRAM.search(command):
        return f"{ROOT_SHELL.text} -c {shlex.quote(command)}"
    if _SHELL_METACHARACTERS & set(command):
        return f"sudo sh -c {shlex.quote(command)}"
    return f"sudo {command}"


@dataclass(frozen=True, slots=True)
class UnmetNeeds:
    """The programs that cannot run on a node, its read-only directories, and the images that it cannot get."""

    programs: tuple[str, ...] = ()
    directories: tuple[str, ...] = ()
    images: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class NodeAccess:
    """The result of logging in to one node. `location` describes the connection, such as `ssh admin@10.0.0.1`."""

    name: str
    location: str
    failure: Failure | None = None
