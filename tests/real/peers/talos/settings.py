"""What a double is made of: how many nodes, which Talos release, which etcd, and how fast its clocks run.

A release is a version and the differences that follow from it; nothing else in this package compares versions.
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
    """A release of Talos, such as `TalosRelease.parse("1.13.9")`, and what sets it apart."""

    major: int
    minor: int
    patch: int

    @classmethod
    def parse(cls, text: str) -> TalosRelease:
        """Return `v1.9.5` or `1.9.5` as a release."""
        major, minor, patch = text.removeprefix("v").split(".")
        return cls(int(major), int(minor), int(patch))

    @property
    def tag(self) -> str:
        return f"v{self.major}.{self.minor}.{self.patch}"

    @property
    def backup_role_reads_status(self) -> bool:
        """From 1.9.6 and 1.10.1 `os:etcd:backup` may ask for status, members and alarms too (talos#10821)."""
        return self >= TalosRelease(1, 10, 1) or TalosRelease(1, 9, 6) <= self < TalosRelease(1, 10, 0)

    @property
    def stopping_before_start_is_a_failure(self) -> bool:
        """Up to 1.12 a service stopped before it ran ended `Failed: … context canceled`; later ones end `Finished`."""
        return self < TalosRelease(1, 13, 0)

    @property
    def dates_lines_of_machined(self) -> bool:
        """From 1.5 each line of machined's log begins with its time (siderolabs/talos#7491)."""
        return self >= TalosRelease(1, 5, 0)

    @property
    def lists_arguments(self) -> bool:
        """From 1.13 an extra argument may have several values, and is published as a list of them."""
        return self >= TalosRelease(1, 13, 0)

    @property
    def missing_calls(self) -> frozenset[str]:
        """The calls of our contract that this release did not have yet."""
        if self >= TalosRelease(1, 5, 0):
            return frozenset()
        return frozenset({"EtcdStatus", "EtcdAlarmList", "EtcdAlarmDisarm", "EtcdDefragment", "EtcdRemoveMemberByID"})


@dataclass(frozen=True, slots=True)
class Pace:
    """How long things take here, in seconds; what they take on real nodes is in the comments."""

    boot: float = 0.05
    condition: float = 0.02  # until time, network and etcd's specification are there, each
    health_delay: float = 0.1  # 5
    health_every: float = 0.2  # 20
    health_timeout: float = 3.0  # 15
    join_every: float = 0.25  # 3, and up to 1 more
    join_attempt: float = 10.0  # 30
    join_nag: float = 30.0  # as it is: how often the log says that the node waits for a cluster to join
    join_for: float = 600.0  # 1800
    promote_every: float = 0.25  # 15 and up to 1 more up to 1.13, 2 later
    promote_attempt: float = 0.5  # 30
    promote_for: float = 300.0  # 600
    restart_after: float = 0.2  # 5
    time_sync_wait: float = 0.2  # 5: how long Bootstrap waits for the clock
    sequence: float = 0.1  # until a reset or a reboot that was answered begins to strike
    reboot: float = 0.2  # from a reset until `Preparing` 46 were seen, in containers; with firmware it is minutes
    pull_again: float = 0.1  # 5, and longer each time
    pull_for: float = 600.0  # 1200


REAL_PACE = Pace(
    boot=6.0,
    condition=0.3,
    health_delay=5.0,
    health_every=20.0,
    health_timeout=15.0,
    join_every=3.5,
    join_attempt=30.0,
    join_for=1800.0,
    promote_every=15.5,
    promote_attempt=30.0,
    promote_for=600.0,
    restart_after=5.0,
    time_sync_wait=5.0,
    sequence=14.0,
    reboot=25.0,
    pull_again=5.0,
    pull_for=1200.0,
)
"""As nodes of 1.13 are: from Talos' source, and for a reset and a boot as seen in containers. For measurements."""


@dataclass(frozen=True, slots=True)
class TalosSettings:
    """A control plane. `start` is `formed` for a cluster in service, `unbootstrapped` for machines just installed.

    `machine_types` overrides `controlplane` by index, as in `{2: "worker"}`. `etcd_volume` makes /var/lib/etcd a
    partition of its own (1.14). In the mode `container` machines are containers, which Talos neither reboots nor wipes.
    `load_balancer`: the control plane's endpoints have its address, too, on which no etcd listens.
    """

    binaries: EtcdBinaries
    nodes: int = 3
    release: TalosRelease = field(default_factory=lambda: TalosRelease(1, 13, 9))
    start: Start = "formed"
    mode: Mode = "metal"
    machine_types: dict[int, MachineType] = field(default_factory=dict)
    etcd_volume: bool = False
    load_balancer: bool = False
    pace: Pace = field(default_factory=Pace)
    etcd_flags: tuple[str, ...] = ()
