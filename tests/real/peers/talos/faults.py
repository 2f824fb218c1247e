"""What can be wrong with one node, as switches that a test turns; all off by default.

Positions in streams are bytes of the snapshot, counted from its start. A switch stays until it is turned back.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Faults:
    """The switches of one node; set them from any thread."""

    snapshot_ends_at: int | None = None
    """EtcdSnapshot ends here, and well: Talos swallows errors of reading (pkg/grpc/.../chunker)."""
    snapshot_stalls_at: int | None = None
    """EtcdSnapshot sends nothing from here on, and does not end (talos#14212)."""
    snapshot_flips_at: int | None = None
    """One bit of this byte arrives wrong."""
    recover_breaks_at: int | None = None
    """EtcdRecover breaks off with Unavailable once it received this much."""
    restore_fails_with: str | None = None
    """The restore fails with these words after the database was copied, as on a full disk."""
    image_pull_fails_with: str | None = None
    """The registry answers with these words, and Talos asks it again while this is so."""
    is_never_promoted: bool = False
    """As a joining learner, this node stays one (talos#13710)."""
    never_joins: bool = False
    """The join loop finds no control plane endpoint."""
    clock_is_unsynced: bool = False
    """TimeStatus says so, Bootstrap refuses, and the services wait for it after a boot."""
    hanging_calls: set[str] = field(default_factory=set)
    """Calls by name, such as `ServiceList`, that never answer."""
    calls_that_hang: list[str] = field(default_factory=list)
    """Those that have come in since the start and hang; what a test waits for."""
    silent_ports: set[int] = field(default_factory=set)
    """Ports of `other_ports` on which nothing listens from the next boot on."""
    etcd_crashes_with: str | None = None
    """etcd ends right after each start, with these last words."""
    var_available_bytes: int | None = None
    """What is free on /var; an upload or a restore that needs more fails."""
    clock_skew: float = 0.0
    """Seconds that this node's clock is ahead: its logs and events say so."""
    refused_pods: set[str] = field(default_factory=set)
    """Wrong pods of machine.pods: the kubelet takes no list of static pods with one of them, and keeps those that it has."""
    node_is_unready: str | None = None
    """Kubernetes' node is not ready, and the kubelet says why in these words."""
    waiting_requests: list[str] = field(default_factory=list)
    """Signers whose certificate signing requests of this node nobody has approved."""
