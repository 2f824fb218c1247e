"""The step types that use the Talos machine API."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

from pydantic import Field

from etcd_dr.domain.recovery.steps import (
    DATABASE_BYTES_FIELD,
    AwaitMembersStep,
    CompactHistoryStep,
    CopyDataStep,
    DefragmentMemberStep,
    DisarmAlarmsStep,
    Disruption,
    NodeStep,
    PlanStep,
    PreflightStep,
    Purpose,
    RemoveMemberStep,
    StepActivity,
    VerifyClusterStep,
)


class TalosRemoveMember(RemoveMemberStep):
    kind: Literal["talos-remove-member"] = "talos-remove-member"
    via: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.via


class TalosAwaitMembers(AwaitMembersStep):
    """Wait for the nodes to join. Talos adds them as learners and promotes them one at a time."""

    activity = StepActivity(Purpose.START, "{title}")
    kind: Literal["talos-await-members"] = "talos-await-members"
    title: str = "wait for {nodes} to join the cluster"
    why: str = "Talos adds the nodes automatically, one learner at a time. Each node can take several minutes"
    check: str = "every node has joined as a healthy voting member, and no node is still a learner"
    via: str = Field(description="a node that is already a member")
    nodes: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.via, *self.nodes)))


class TalosCompactHistory(CompactHistoryStep):
    """Compact the keyspace through the etcd API, because the Talos API cannot compact."""

    kind: Literal["talos-compact"] = "talos-compact"
    title: str = "compact old revisions if etcd client certificates are configured"
    why: str = (
        "compaction removes old revisions so that their space can be freed. The Talos API cannot compact, "
        "so this step needs etcd client certificates. If none are configured, only space that is already "
        "unused is freed"
    )
    check: str = (
        "old revisions are compacted up to the current revision. If the etcd API is unavailable, the "
        "journal records that compaction was skipped"
    )


class TalosDefragmentMember(DefragmentMemberStep):
    """Defragment the member on a Talos node. This step requires the os:operator or os:admin role."""

    kind: Literal["talos-defragment"] = "talos-defragment"
    title: str = "defragment {member} on {node}"

    @property
    def contact_points(self) -> tuple[str, ...]:
        return (self.node,)


class TalosDisarmAlarms(DisarmAlarmsStep):
    """Disarm alarms on Talos. The step fails if another type of alarm is active, because Talos disarms all alarms."""

    kind: Literal["talos-disarm"] = "talos-disarm"
    check: str = (
        "no alarm is active afterward. This step disarms alarms only if all databases are below their quota "
        "and no other type of alarm is active"
    )
    kinds: tuple[str, ...]
    via: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.via

    @property
    def alarm_kinds(self) -> tuple[str, ...]:
        return self.kinds


class TalosVerifyCluster(VerifyClusterStep):
    kind: Literal["talos-verify"] = "talos-verify"
    check: str = (
        "all members report the same voting members, leader and hash. No alarm is active, and the revision "
        "is at least {lowest_revision}. The report lists any comparison that was skipped"
    )
    nodes: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.nodes

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return self.nodes


class TalosPreflight(PreflightStep):
    """Check that every Talos node is ready for the recovery.

    Each node must accept the os:admin role, have the machine type `controlplane`, and have a synchronized clock and
    enough disk space.
    """

    kind: Literal["talos-preflight"] = "talos-preflight"
    title: str = "run preflight checks"
    why: str = (
        "the cluster may have changed since the plan was created. The recovery also requires the os:admin role on "
        "every node"
    )
    check: str = (
        "every node is a control-plane node and accepts the os:admin role, and the required disk space and tools "
        "are available"
    )
    nodes: tuple[str, ...]
    target: str = Field(default="", description="the node to bootstrap; empty if there is none")
    target_bytes_needed: int = 0
    local_bytes_needed: int = 0
    etcdutl_minor: str | None = None
    database_bytes: int = DATABASE_BYTES_FIELD

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        return self.nodes


class TalosCompareConfigs(PlanStep):
    """Compare the current or planned machine configurations with each other and the data. This step is read-only."""

    activity = StepActivity(Purpose.ANY, "run checks")
    disruption = Disruption.NONE
    kind: Literal["talos-compare-configs"] = "talos-compare-configs"
    title: str = "check the machine configurations"
    why: str = "with other secrets, etcd would be healthy, but Kubernetes could not use its data"
    check: str = "every node has the cluster's CAs and keys, and can find and reach the other members"
    peer_addresses: dict[str, tuple[str, ...]] = Field(description="the addresses of the member on each node")
    lost_addresses: tuple[str, ...] = Field(
        default=(), exclude_if=lambda value: not value, description="the addresses of the machines that are lost"
    )
    endpoint_addresses: dict[str, tuple[str, ...]] = Field(
        default_factory=dict,
        exclude_if=lambda value: not value,
        description="the addresses of the Kubernetes endpoint in the configuration for each new machine",
    )


class TalosCopyData(CopyDataStep):
    """Copy each file in /var/lib/etcd from a node to this machine, and inspect the database."""

    can_become_stale = True
    kind: Literal["talos-copy-data"] = "talos-copy-data"
    title: str = "copy /var/lib/etcd from {node} to this machine"
    why: str = (
        "the wipe deletes the data on the node, and Talos cannot keep a backup there. After the wipe, the only copy "
        "is on this machine"
    )
    check: str = "every file has the expected size, and the database checksum is recorded in the journal"


class TalosConfigStep(NodeStep):
    """A step that sends a machine configuration to a machine in maintenance mode."""

    disruption = Disruption.NONE
    fingerprint: str = Field(min_length=1, description="the certificate that the machine must present")
    snapshot_id: str = Field(description="the snapshot that has the configuration; empty for a local file")
    file: str = Field(description="the name of the configuration in the snapshot's control-plane files, or its path")
    digest: str = Field(description="the digest of that file")
    moves_from: str = Field(
        default="",
        exclude_if=lambda value: not value,
        description="the machine's address in maintenance mode, if `node` is a static address in the configuration",
    )

    @property
    def maintenance_address(self) -> str:
        return self.moves_from or self.node

    def placeholder_values(self) -> dict[str, Any]:
        source = f"{self.file} in snapshot {self.snapshot_id}" if self.snapshot_id else self.file
        return super().placeholder_values() | {"source": source, "machine": self.maintenance_address}


class TalosCheckConfig(TalosConfigStep):
    """Let Talos validate the configuration in a dry run. This step is read-only."""

    activity = StepActivity(Purpose.ANY, "run checks")
    kind: Literal["talos-check-config"] = "talos-check-config"
    title: str = "check that {machine} accepts the machine configuration"
    why: str = "Talos validates the configuration against its version and the machine before any node is changed"
    check: str = "the machine's certificate has the fingerprint {fingerprint}, and a dry run succeeds"


class TalosApplyConfig(TalosConfigStep):
    activity = StepActivity(Purpose.ANY, "set up {nodes}")
    changes_settings = True
    kind: Literal["talos-apply-config"] = "talos-apply-config"
    title: str = "apply the machine configuration to {machine} and wait for it to boot"
    why: str = "{source} makes the machine a control-plane node of this cluster"
    check: str = "the node authenticates with the cluster's CA, and has booted with its etcd settings"

    @property
    def moves(self) -> dict[str, str]:
        return {self.moves_from: self.node} if self.moves_from else {}


class TalosLeave(NodeStep):
    activity = StepActivity(Purpose.INSTALL, "let {nodes} leave the cluster")
    disruption = Disruption.REPLACE
    removes_data = True
    kind: Literal["talos-leave"] = "talos-leave"
    title: str = "let the member on {node} leave the cluster"
    why: str = "Talos then deletes only etcd's files, so the node keeps its images and local volumes"
    check: str = "the data directory is empty. If the member cannot leave, a later step wipes the node"
    undo: str = "reboot {node}, so that it joins the cluster again"


class TalosWipe(NodeStep):
    """Wipe the partition with etcd's data, which must be among `labels`, and wait for the node to reboot.

    The step never requests a graceful reset and never wipes the entire disk.
    """

    activity = StepActivity(Purpose.INSTALL, "erase etcd's data on {nodes}")
    disruption = Disruption.REPLACE
    removes_data = True
    kind: Literal["talos-wipe"] = "talos-wipe"
    title: str = "wipe {labels} on {node} and reboot the node"
    why: str = (
        "Talos initializes a member only in an empty data directory. The machine configuration and secrets are kept"
    )
    check: str = "the node has a new boot ID, and its data directory is empty"
    labels: tuple[str, ...] = Field(min_length=1)


class TalosAwaitReady(PlanStep):
    activity = StepActivity(Purpose.INSTALL, "wait for the nodes")
    disruption = Disruption.NONE
    is_wait = True
    kind: Literal["talos-await-ready"] = "talos-await-ready"
    title: str = "wait for all nodes to be ready for bootstrap"
    why: str = (
        "all data directories must be empty before the bootstrap. Otherwise, a member could join the new cluster "
        "with outdated data"
    )
    check: str = "every node has booted, and its data directory is empty"
    nodes: tuple[str, ...]
    deadline_seconds: float


class TalosBootstrap(PlanStep):
    """Upload the prepared snapshot to one node, bootstrap the node immediately, and wait until etcd is healthy.

    The data directories on the nodes in `others` must be empty. Old data could be mistaken for the new cluster's data,
    because both can have the same IDs.
    """

    activity = StepActivity(Purpose.START, "bootstrap {nodes}")
    disruption = Disruption.REPLACE
    kind: Literal["talos-bootstrap"] = "talos-bootstrap"
    title: str = "upload the prepared snapshot to {node} and bootstrap the cluster"
    why: str = "only one node is bootstrapped, because a second bootstrap would create a second cluster"
    check: str = (
        "etcd on this node is healthy and has the expected member ID. If the restore fails, etcd-dr shows the Talos "
        "error"
    )
    member: str
    labels: tuple[str, ...] = Field(
        min_length=1, description="the partitions to wipe again if the restore fails and leaves data behind"
    )
    others: tuple[str, ...] = ()
    deadline_seconds: float

    @property
    def installed_member(self) -> str:
        return self.member


class TalosReboot(NodeStep):
    activity = StepActivity(Purpose.START, "reboot {nodes}")
    disruption = Disruption.STOP
    kind: Literal["talos-reboot"] = "talos-reboot"
    title: str = "reboot {node}"
    why: str = "the Talos API cannot start etcd directly, but Talos starts etcd at boot"
    check: str = "the node has a new boot ID"


TalosStep = (
    TalosRemoveMember
    | TalosAwaitMembers
    | TalosCompactHistory
    | TalosDefragmentMember
    | TalosDisarmAlarms
    | TalosVerifyCluster
    | TalosPreflight
    | TalosCompareConfigs
    | TalosCopyData
    | TalosCheckConfig
    | TalosApplyConfig
    | TalosLeave
    | TalosWipe
    | TalosAwaitReady
    | TalosBootstrap
    | TalosReboot
)


def config_steps(steps: Iterable[PlanStep]) -> list[TalosApplyConfig]:
    return [step for step in steps if isinstance(step, TalosApplyConfig)]
