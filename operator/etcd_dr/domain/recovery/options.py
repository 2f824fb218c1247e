"""The options that select a recovery plan, for `restore`, `recover plan`, `recover run` and EtcdRecovery.

Each option is declared once, as `domain/flags.py` describes. After a change, run `make pages chart`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from etcd_dr.domain.flags import TIME_FORMATS, TRUST_UNSIGNED_HELP, Flag, SpecField, flag_fields, format_fields


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanSettings:
    """The options whose values reach the planner unchanged, as fields of `PlanOptions`."""

    allow_cluster_mismatch: Annotated[
        bool,
        Flag(
            "--allow-cluster-mismatch",
            "Allow a snapshot from another etcd cluster.",
            spec=SpecField("foreignSnapshot", "Allow a snapshot from a different etcd cluster."),
        ),
    ] = False
    allow_version_mismatch: Annotated[
        bool,
        Flag(
            "--allow-version-mismatch",
            "Allow a snapshot from a minor version of etcd or Kubernetes whose data the nodes do not support.",
            spec=SpecField("otherMinor", "Allow a snapshot from a different minor version of etcd."),
        ),
    ] = False
    allow_data_loss: Annotated[
        bool,
        Flag(
            "--allow-data-loss",
            "Allow the restore to discard all writes made after the restore point. Required if the cluster has quorum, "
            "or if it has lost some data but can regain quorum.",
            spec=SpecField(
                "rollBack",
                "Allow a restore that discards all writes after the restore point. Required if the cluster has quorum, "
                "or if it can regain quorum but has lost some data.",
            ),
        ),
    ] = False
    match_snapshot_version: Annotated[
        bool,
        Flag(
            "--match-snapshot-version",
            "Also return etcd and the Kubernetes control plane to the snapshot's version, to undo a kubeadm upgrade.",
        ),
    ] = False
    exact: Annotated[
        bool,
        Flag(
            "--exact",
            "Restore the data exactly, for example after a break-in. Volumes, finished Jobs, newer Nodes and locks are "
            "then not protected. See `etcd-dr docs workloads`.",
            spec=SpecField("exact", "Restore the data without the changes that protect workloads and locks."),
        ),
    ] = False
    no_bump: Annotated[
        bool,
        Flag(
            "--no-bump",
            "Do not bump the revision. Watchers will miss events. See `etcd-dr docs "
            "recovery-methods/the-revision-bump`.",
            spec=SpecField("noBump", "Skip the revision bump. Watch clients will miss events."),
        ),
    ] = False
    relax_webhooks: Annotated[
        bool,
        Flag(
            "--relax-webhooks",
            "Let unreachable admission webhooks skip the writes that blank machines need, until the new nodes are "
            "ready.",
        ),
    ] = False
    restore_files: Annotated[
        tuple[str, ...],
        Flag(
            "--restore-file",
            "Replace this file on the nodes with the snapshot's copy. Use `all` to replace all service account keys "
            "that differ from the snapshot. On nodes with a different CA, `all` replaces every file that differs. "
            "From an unsigned snapshot, a file that does not belong to a control plane is written only if you specify "
            "its exact path. Can be repeated.",
            metavar="PATH",
        ),
    ] = ()
    trust_unsigned: Annotated[
        tuple[str, ...],
        Flag(
            "--trust-unsigned",
            TRUST_UNSIGNED_HELP,
            metavar="ID",
            spec=SpecField(
                "trustUnsigned", "IDs of snapshots that can be used even though they have no trusted signature."
            ),
        ),
    ] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryPlanOptions(PlanSettings):
    """All options as the user has written them. `parse_plan_choice` validates and converts the fields of this class."""

    method: Annotated[
        str | None,
        Flag(
            "--method",
            "Recovery method: reserve-volumes, start, repair, replace, rebuild or restore.",
            metavar="METHOD",
            default_text="the least destructive method",
            spec=SpecField(
                "way", "The recovery method, from status.options. Defaults to the recommended method.", max_length=32
            ),
        ),
    ] = None
    member: Annotated[
        str | None,
        Flag(
            "--member",
            "Member to replace, or surviving member to rebuild from.",
            metavar="MEMBER",
            spec=SpecField("member", "The member to replace, or the surviving member to rebuild the cluster from."),
        ),
    ] = None
    volume: Annotated[
        tuple[str, ...],
        Flag(
            "--volume",
            "Reattach this PersistentVolume to its member. The volume must be in the Released phase. Can be repeated.",
            metavar="NAME",
            spec=SpecField("volume", "Released PersistentVolumes to reattach to their members."),
        ),
    ] = ()
    snapshot: Annotated[
        str | None,
        Flag(
            "--snapshot",
            "Restore this snapshot instead of the latest verified snapshot.",
            metavar="ID",
            spec=SpecField(
                "snapshot", "The snapshot to restore. Defaults to the newest verified snapshot.", max_length=40
            ),
        ),
    ] = None
    at: Annotated[
        str | None,
        Flag(
            "--at",
            f"Restore to this point in time, {TIME_FORMATS}.",
            metavar="TIME",
            spec=SpecField(
                "at", "The point in time to restore the cluster to, such as 2026-08-20T03:00:00Z.", max_length=64
            ),
        ),
    ] = None
    revision: Annotated[
        int | None,
        Flag(
            "--revision",
            "Restore to this etcd revision.",
            metavar="N",
            spellings=("--at-revision", "--revision"),
            spec=SpecField("revision", "The etcd revision to restore the cluster to."),
        ),
    ] = None
    lost: Annotated[
        tuple[str, ...],
        Flag(
            "--assume-lost",
            "Declare that this member's data is permanently lost. Applies only if etcd-dr cannot inspect the member. "
            "The pods of its machine are moved to other nodes. With --yes, only Deployment pods without volumes are. "
            "Can be repeated.",
            metavar="MEMBER",
            spec=SpecField("lost", "Members that cannot be inspected and whose data you know is permanently lost."),
        ),
    ] = ()
    intact: Annotated[
        tuple[str, ...],
        Flag(
            "--assume-intact",
            "Declare that this member's data is intact. Applies only if etcd-dr cannot inspect the member. Can be "
            "repeated.",
            metavar="MEMBER",
            spec=SpecField("intact", "Members that cannot be inspected and whose data you know is intact."),
        ),
    ] = ()
    new_node: Annotated[
        tuple[str, ...],
        Flag(
            "--new-node",
            "Add this blank machine to the cluster. If NAME is the name of a member, that member is declared lost. Can "
            "be repeated.",
            metavar="NAME=ADDRESS",
        ),
    ] = ()
    control_plane_endpoint: Annotated[
        str | None,
        Flag(
            "--control-plane-endpoint",
            "Change the address of the Kubernetes API. Requires blank kubeadm machines.",
            metavar="HOST[:PORT]",
            default_text="the cluster's endpoint",
        ),
    ] = None
    ignore_check: Annotated[
        tuple[str, ...],
        Flag(
            "--ignore-check",
            "Continue although this check fails. The error message shows the name. Can be repeated.",
            metavar="NAME",
        ),
    ] = ()

    def format_args(self) -> str:
        return format_fields(self, flag_fields(RecoveryPlanOptions, first=LEADING_PLAN_OPTIONS))


MACHINE_OPTIONS = ("lost", "intact", "new_node", "control_plane_endpoint")
LEADING_PLAN_OPTIONS = ("method", "member", "volume", "snapshot", "at", "revision", *MACHINE_OPTIONS)
"""The options that come first in the help and in printed commands. A new option does not have to be listed."""
