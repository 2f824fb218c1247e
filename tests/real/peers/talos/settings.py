"""Simulator settings: the nodes, the Talos release, the etcd binaries and the timings.

All version comparisons in this package belong in `TalosRelease`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from real.peers.local_cluster import EtcdBinaries

MachineType = Literal["init", "controlplane", "worker"]
Start = Literal["formed", "unbootstrapped"]
Mode = Literal["metal", "container"]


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


REAL_TIMINGS = Timings(
    boot=6.0,
    condition=0.3,
    health_delay=5.0,
    health_interval=20.0,
    health_timeout=15.0,
    join_interval=3.5,
    join_attempt_timeout=30.0,
    join_timeout=1800.0,
    promote_interval=15.5,
    promote_attempt_timeout=30.0,
    promote_timeout=600.0,
    restart_after=5.0,
    time_sync_wait=5.0,
    sequence=14.0,
    reboot=25.0,
    pull_interval=5.0,
    pull_timeout=1200.0,
)
"""Talos 1.13 timings for benchmarks, taken from its source. Reset and boot times were measured in containers."""


@dataclass(frozen=True, slots=True)
class TalosSettings:
    """The settings of a simulated control plane.

    - `start` is `formed` for a running cluster, or `unbootstrapped` for newly installed machines.
    - `mode="container"` simulates nodes in containers, which Talos cannot reboot or wipe.
    - `machine_types` overrides the default type `controlplane` by node index, as in `{2: "worker"}`.
    - `etcd_volume` puts /var/lib/etcd on a dedicated partition (Talos 1.14).
    - `load_balancer` adds a control-plane endpoint that does not serve etcd.
    """

    binaries: EtcdBinaries
    nodes: int = 3
    release: TalosRelease = field(default_factory=lambda: TalosRelease(1, 13, 9))
    start: Start = "formed"
    mode: Mode = "metal"
    machine_types: dict[int, MachineType] = field(default_factory=dict)
    etcd_volume: bool = False
    load_balancer: bool = False
    timings: Timings = field(default_factory=Timings)
    etcd_flags: tuple[str, ...] = ()
