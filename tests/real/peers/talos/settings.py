"""Simulator settings: the nodes, the Talos release, the etcd binaries and the timings.

All version comparisons in this package belong in `TalosRelease`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from real.peers.local_cluster import EtcdBinaries
from real.peers.talos.faults import Faults

MachineType = Literal["init", "controlplane", "worker"]
Start = Literal["formed", "unbootstrapped"]
Mode = Literal["metal", "container"]
Patch = dict[str, Any] | str
"""A strategic merge patch: one document, or YAML text with any number of documents."""
_NEWEST_CONTRACT_MINOR = 12  # The minor release of the talosctl in tools/requirements.py.


@dataclass(frozen=True, slots=True, order=True)
class TalosRelease:
    """A Talos version and its version-specific behavior."""

    major: int
    minor: int
    patch: int

    @classmethod
    def parse(cls, text: str) -> TalosRelease:
        """Parse a version such as `v1.9.5` or `1.9.5`."""
        major, minor, patch = text.removeprefix("v").split(".")
        return cls(int(major), int(minor), int(patch))

    @property
    def tag(self) -> str:
        return f"v{self.major}.{self.minor}.{self.patch}"

    def has_features_of(self, minor: int) -> bool:
        return self >= TalosRelease(1, minor, 0)

    @property
    def config_contract(self) -> str:
        """The value for `talosctl gen config --talos-version`."""
        return f"v1.{min(self.minor, _NEWEST_CONTRACT_MINOR)}"

    @property
    def kubernetes_minors(self) -> range:
        """The six supported minor releases of Kubernetes, such as 30 to 35 for Talos 1.12. The last is the default."""
        return range(self.minor + 18, self.minor + 24)

    @property
    def validates_kubernetes_version(self) -> bool:
        """Since 1.11, a node rejects a configuration with an unsupported Kubernetes version (RuntimeValidate)."""
        return self >= TalosRelease(1, 11, 0)

    @property
    def has_hostname_document(self) -> bool:
        """Since 1.12, generated configurations have a HostnameConfig, which conflicts with machine.network.hostname."""
        return self >= TalosRelease(1, 12, 0)

    @property
    def publishes_config_as_string(self) -> bool:
        """Since 1.12, the YAML spec of a MachineConfig is one string. Before that, the spec is the file itself."""
        return self >= TalosRelease(1, 12, 0)

    @property
    def has_maintenance_service(self) -> bool:
        """Up to 1.12, a separate service implements maintenance mode, and reports invalid configurations differently."""
        return self < TalosRelease(1, 13, 0)

    @property
    def backup_role_reads_status(self) -> bool:
        """Since 1.9.6 and 1.10.1, `os:etcd:backup` can also read the status, members and alarms (talos#10821)."""
        return self >= TalosRelease(1, 10, 1) or TalosRelease(1, 9, 6) <= self < TalosRelease(1, 10, 0)

    @property
    def stopping_before_start_is_a_failure(self) -> bool:
        """A service that is stopped before it runs is `Failed: … context canceled` up to 1.12, and `Finished` later."""
        return self < TalosRelease(1, 13, 0)

    @property
    def has_machined_timestamps(self) -> bool:
        """Since 1.5, each line of machined's log starts with a timestamp (siderolabs/talos#7491)."""
        return self >= TalosRelease(1, 5, 0)

    @property
    def lists_arguments(self) -> bool:
        """Since 1.13, an extra argument can have several values and is published as a list."""
        return self >= TalosRelease(1, 13, 0)

    @property
    def reports_version_in_maintenance(self) -> bool:
        """Since 1.13, apid serves maintenance mode with the os:reader role. Before that, Version is unimplemented."""
        return self >= TalosRelease(1, 13, 0)

    @property
    def has_membership_controller(self) -> bool:
        """Since 1.15, a controller bootstraps, joins and leaves. It loads the etcd service only to run etcd."""
        return self >= TalosRelease(1, 15, 0)

    @property
    def has_etcd_documents(self) -> bool:
        """Since 1.15, EtcdCAConfig and EtcdMemberConfig replace cluster.etcd, and new CAs use ECDSA P-384."""
        return self >= TalosRelease(1, 15, 0)

    @property
    def has_redaction(self) -> bool:
        """Since 1.15, StaticPods are sensitive, and a request can ask for redacted resources."""
        return self >= TalosRelease(1, 15, 0)

    @property
    def limits_depth_of_filtered_listings(self) -> bool:
        """Up to 1.14, List ignores the depth limit in directories that its type filter omits."""
        return self >= TalosRelease(1, 15, 0)

    @property
    def has_system_partitions(self) -> bool:
        """Since 1.14, ETCD, CRI, KUBELET and LOG can be partitions, and Reset accepts a directory with its partition."""
        return self >= TalosRelease(1, 14, 0)

    @property
    def leave_keeps_the_directory(self) -> bool:
        """Since 1.14, EtcdLeaveCluster empties the data directory instead of deleting it."""
        return self >= TalosRelease(1, 14, 0)

    @property
    def static_pods_need_healthy_etcd(self) -> bool:
        """Since 1.14, the static pods are removed if etcd is unhealthy. Before that, only if it is not running."""
        return self >= TalosRelease(1, 14, 0)

    @property
    def uploads_atomically(self) -> bool:
        """Since 1.13.10, a failed upload keeps the previous snapshot."""
        return self >= TalosRelease(1, 13, 10)

    @property
    def promotes_through_voters(self) -> bool:
        """Since 1.13.10, a learner requests promotion from the voting members first, and never from itself."""
        return self >= TalosRelease(1, 13, 10)

    @property
    def has_directory_volumes(self) -> bool:
        """Since 1.10, directories and overlays are volumes too, and a VolumeStatus has a type and a mount spec."""
        return self >= TalosRelease(1, 10, 0)

    @property
    def has_user_directory_volumes(self) -> bool:
        """Since 1.12, a user volume can be a directory on EPHEMERAL. Partitions are available since 1.10."""
        return self >= TalosRelease(1, 12, 0)

    @property
    def mounts_overlays_without_a_source(self) -> bool:
        """Since 1.12, overlays are mounted with fsopen and no source, which Linux lists as `none`."""
        return self >= TalosRelease(1, 12, 0)

    @property
    def worker_bootstrap_is_unimplemented(self) -> bool:
        """Up to 1.12, a worker rejects Bootstrap with FailedPrecondition."""
        return self >= TalosRelease(1, 13, 0)

    @property
    def missing_calls(self) -> frozenset[str]:
        """The methods that etcd-dr uses but this release does not have."""
        if self >= TalosRelease(1, 5, 0):
            return frozenset()
        return frozenset({"EtcdStatus", "EtcdAlarmList", "EtcdAlarmDisarm", "EtcdDefragment", "EtcdRemoveMemberByID"})


@dataclass(frozen=True, slots=True)
class Timings:
    """Delays and timeouts in seconds. The defaults are shortened for tests. The values for real nodes follow below."""

    boot: float = 0.05
    condition: float = 0.02  # The wait for each service precondition, such as time sync or the network.
    health_delay: float = 0.1
    health_interval: float = 0.2
    health_timeout: float = 15.0  # Not shortened, so that a stalled test machine does not fail a healthy member.
    join_interval: float = 0.25  # Talos uses 3 s plus up to 1 s of jitter.
    join_attempt_timeout: float = 10.0
    join_log_interval: float = 30.0  # The interval between "waiting to join" log messages, as in Talos.
    join_timeout: float = 600.0
    boot_timeout: float = 1400.0  # A node reboots if etcd does not become healthy in this time.
    promote_interval: float = 0.25  # Talos uses 15 s plus up to 1 s of jitter up to 1.13, and 2 s later.
    promote_attempt_timeout: float = 0.5
    promote_timeout: float = 300.0
    restart_after: float = 0.2
    time_sync_wait: float = 0.2  # How long Bootstrap waits for time sync.
    sequence: float = 0.1  # The delay between accepting a reset or reboot and stopping etcd.
    reboot: float = 0.2  # From a reset to `Preparing` took 46 s in containers. With firmware, it takes minutes.
    install: float = 0.2  # From accepting a configuration in maintenance mode to the first boot.
    pull_interval: float = 0.1  # Talos starts at 5 s and backs off.
    pull_timeout: float = 600.0
    member_id_timeout: float = 180.0  # How long EtcdLeaveCluster waits for a healthy local member, up to 1.14.
    leave_interval: float = 0.25
    leave_timeout: float = 300.0
    static_pod_grace: float = 1.0  # From an etcd failure until kube-apiserver stops.
    # The remaining timings apply since Talos 1.15.
    membership_wait: float = 0.5  # How long an operation waits if no member is listening. Requests wait as long.
    membership_promote_interval: float = 0.25
    learner_start_timeout: float = 900.0
    failed_service_retry: float = 1.0


REAL_TIMINGS = Timings(
    boot=6.0,
    condition=0.3,
    health_delay=5.0,
    health_interval=20.0,
    health_timeout=15.0,
    join_interval=3.5,
    join_attempt_timeout=30.0,
    join_timeout=1800.0,
    boot_timeout=4200.0,
    promote_interval=15.5,
    promote_attempt_timeout=30.0,
    promote_timeout=600.0,
    restart_after=5.0,
    time_sync_wait=5.0,
    sequence=14.0,
    reboot=25.0,
    pull_interval=5.0,
    pull_timeout=1200.0,
    leave_interval=10.0,
    static_pod_grace=30.0,
    membership_wait=15.0,
    membership_promote_interval=2.0,
    failed_service_retry=60.0,
)
"""Talos 1.13 timings for benchmarks, taken from its source. Reset and boot times were measured in containers."""


@dataclass(frozen=True, slots=True)
class TalosSettings:
    """The settings of a simulated control plane.

    - `start` is `formed` for a running cluster, or `unbootstrapped` for newly installed machines.
    - `mode="container"` simulates nodes in containers, which Talos cannot reboot or wipe.
    - `machine_types` overrides the default type `controlplane` by node index, as in `{2: "worker"}`.
    - `etcd_volume` puts /var/lib/etcd on a dedicated partition (Talos 1.14).
    - `load_balancer` makes the Kubernetes endpoint a load balancer. By default, it is the first node's address.
    - `is_air_gapped` makes the discovery service unreachable.
    - `patches` apply to the configurations of all initial nodes, and `node_patches` apply by node index.
    - `static_hostnames=False` omits the host names from the configurations, as if the names came from DHCP.
    - `config_form` selects the generated configurations. `v1alpha1` is the form of 1.12, as on an upgraded cluster.
      `documents` is the form of 1.14 or 1.15, and the default since 1.15.
    - `faults` are the initial faults of every node, including machines that are installed later.
    """

    binaries: EtcdBinaries
    talosctl: Path
    nodes: int = 3
    release: TalosRelease = field(default_factory=lambda: TalosRelease(1, 13, 9))
    start: Start = "formed"
    mode: Mode = "metal"
    machine_types: dict[int, MachineType] = field(default_factory=dict)
    etcd_volume: bool = False
    load_balancer: bool = False
    is_air_gapped: bool = False
    timings: Timings = field(default_factory=Timings)
    etcd_flags: tuple[str, ...] = ()
    patches: Sequence[Patch] = ()
    node_patches: dict[int, Sequence[Patch]] = field(default_factory=dict)
    static_hostnames: bool = True
    config_form: Literal["v1alpha1", "documents"] | None = None
    faults: Faults = field(default_factory=Faults)

    @property
    def generates_documents(self) -> bool:
        if self.config_form is None:
            return self.release.has_etcd_documents
        return self.config_form == "documents" and self.release.has_features_of(14)
