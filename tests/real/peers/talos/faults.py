"""The faults that a test can inject into a node.

All faults are off by default, and stay active until the test clears them. Offsets are in bytes from the start of the
snapshot.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from grpclib.const import Status


@dataclass(slots=True)
class Faults:
    """The faults of one node. They can be set from any thread."""

    snapshot_ends_at: int | None = None
    """EtcdSnapshot ends at this offset with an OK status, because Talos ignores read errors (pkg/grpc/.../chunker)."""
    snapshot_stalls_at: int | None = None
    """EtcdSnapshot hangs at this offset (talos#14212)."""
    snapshot_flips_at: int | None = None
    """EtcdSnapshot flips one bit at this offset."""
    recover_breaks_at: int | None = None
    """EtcdRecover fails with Unavailable after receiving this many bytes."""
    restore_fails_with: str | None = None
    """The restore fails with this message after copying the database, as it would on a full disk."""
    restore_is_stalled: bool = False
    """The restore does not start until the fault is cleared, as if the snapshot were very large."""
    image_pull_fails_with: str | None = None
    """The image pull fails with this message. Talos keeps retrying."""
    is_never_promoted: bool = False
    """The node joins as a learner and is never promoted (talos#13710)."""
    never_joins: bool = False
    """The join loop finds no control plane endpoint."""
    clock_is_unsynced: bool = False
    """TimeStatus reports an unsynchronized clock, Bootstrap fails, and etcd waits for time sync after a boot."""
    boot_is_stalled: bool = False
    """After the next boot, the API responds, but /var is empty and most services are missing until this is cleared."""
    boot_skips_etcd: bool = False
    """Since Talos 1.15, the stage becomes `running` without waiting for a member with data. Real nodes race here."""
    hanging_calls: set[str] = field(default_factory=set)
    """The methods that never respond, such as `ServiceList`."""
    blocked_calls: list[str] = field(default_factory=list)
    """Records each received call to one of `hanging_calls`, so that a test can wait for it."""
    closed_ports: set[int] = field(default_factory=set)
    """The ports that stay closed after the next boot."""
    etcd_crashes_with: str | None = None
    """etcd logs this line and exits immediately after each start."""
    var_available_bytes: int | None = None
    """The free space on /var. An upload or restore that needs more fails."""
    clock_skew: float = 0.0
    """How many seconds the node's clock is ahead. Affects the timestamps of logs, events and new API certificates."""
    invalid_pods: set[str] = field(default_factory=set)
    """Invalid pods in machine.pods. The kubelet rejects the entire static pod list and keeps its current pods."""
    not_ready_message: str | None = None
    """The Kubernetes node is NotReady with this message."""
    pending_csr_signers: list[str] = field(default_factory=list)
    """The signer names of this node's pending certificate signing requests."""

    # The remaining faults describe an imaginary release after 1.15.
    waiting_phase: str = "joining"
    """The membership phase that an empty node reports while it waits for a cluster."""
    has_no_membership_status: bool = False
    """EtcdMembershipStatuses is an unknown resource type."""
    bootstrap_refusal: Status | None = None
    """An empty node rejects Bootstrap with this status. A node with data still responds with AlreadyExists."""
