"""The options that `restore` and the `recover` commands share."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

import click

from etcd_dr import renamed
from etcd_dr.cli.parameters import (
    READABLE_PATH,
    TIME_FORMATS,
    collect_options,
    revision_option,
    trust_unsigned_option,
)
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.hints import format_flags
from etcd_dr.workflows.recovery.planning.choice import RecoveryPlanOptions

restore_at_option = click.option("--at", metavar="TIME", help=f"Restore to this point in time, {TIME_FORMATS}.")
restore_revision_option = revision_option("Restore to this etcd revision.")
lost_option = click.option(
    "--assume-lost",
    "lost",
    metavar="MEMBER",
    multiple=True,
    help="Declare that this member's data is permanently lost. Applies only if etcd-dr cannot inspect the member. "
    "Can be repeated.",
)
intact_option = click.option(
    "--assume-intact",
    "intact",
    metavar="MEMBER",
    multiple=True,
    help="Declare that this member's data is intact. Applies only if etcd-dr cannot inspect the member. Can be "
    "repeated.",
)
new_node_option = click.option(
    "--new-node",
    metavar="NAME=ADDRESS",
    multiple=True,
    help="Add this blank machine to the cluster. If NAME is the name of a member, that member is declared lost. Can be "
    "repeated.",
)
control_plane_endpoint_option = click.option(
    "--control-plane-endpoint",
    metavar="HOST[:PORT]",
    show_default="the cluster's endpoint",
    help="Change the address of the Kubernetes API. Requires blank kubeadm machines.",
)
relax_webhooks_option = click.option(
    "--relax-webhooks",
    is_flag=True,
    help="Let unreachable admission webhooks skip the writes that blank machines need, until the new nodes are ready.",
)
allow_cluster_mismatch_option = click.option(
    "--allow-cluster-mismatch",
    is_flag=True,
    help="Allow a snapshot from another etcd cluster.",
)
allow_version_mismatch_option = click.option(
    "--allow-version-mismatch",
    is_flag=True,
    help="Allow a snapshot from a minor version of etcd or Kubernetes whose data the nodes do not support.",
)
match_snapshot_version_option = click.option(
    "--match-snapshot-version",
    is_flag=True,
    help="Also return etcd and the Kubernetes control plane to the snapshot's version, to undo a kubeadm upgrade.",
)
allow_data_loss_option = click.option(
    "--allow-data-loss",
    is_flag=True,
    help="Allow the restore to discard all writes made after the restore point. Required if the cluster has quorum, "
    "or if it has lost some data but can regain quorum.",
)
exact_option = click.option(
    "--exact",
    is_flag=True,
    help="Restore the data exactly, for example after a break-in. Volumes, finished Jobs, newer Nodes and locks are then "
    "not protected. See `etcd-dr docs workloads`.",
)
no_bump_option = click.option(
    "--no-bump",
    is_flag=True,
    help="Do not bump the revision. Watchers will miss events. See `etcd-dr docs recovery-methods/the-revision-bump`.",
)
restore_files_option = click.option(
    "--restore-file",
    "restore_files",
    metavar="PATH",
    multiple=True,
    help="Replace this file on the nodes with the snapshot's copy. Use `all` to replace all service account keys "
    "that differ from the snapshot. On nodes with a different CA, `all` replaces every file that differs. Can "
    "be repeated.",
)
ignore_check_option = click.option(
    "--ignore-check",
    metavar="NAME",
    multiple=True,
    help="Continue although this check fails. The error message shows the name. Can be repeated.",
)
verbose_option = click.option(
    "--verbose", is_flag=True, help="Show details: the evidence, every step, and how each step is verified and undone."
)
state_dir_option = click.option(
    "--state-dir",
    type=READABLE_PATH,
    metavar="DIR",
    show_default="state_dir in the configuration, or ~/.local/state/etcd-dr",
    help="Directory for recovery journals and data copies.",
)
no_store_writes_option = click.option(
    "--no-store-writes",
    is_flag=True,
    help="Continue even if the store is not writable. The recovery runs without a lock and saves no journal or "
    "snapshots to the store.",
)


class _MethodChoice(click.Choice[str]):
    """The name of a recovery method, which is converted to the method's stored value."""

    def __init__(self) -> None:
        self._values = {method.option_value: method.value for method in RecoveryMethod}
        super().__init__(self._values)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return self._values[super().convert(renamed.RECOVERY_METHODS.get(value, value), param, ctx)]


plan_options = collect_options(
    "plan_flags",
    RecoveryPlanOptions,
    click.option(
        "--method",
        type=_MethodChoice(),
        metavar="METHOD",
        show_default="the least destructive method",
        help="Recovery method: reserve-volumes, start, repair, replace, rebuild or restore.",
    ),
    click.option("--member", metavar="MEMBER", help="Member to replace, or surviving member to rebuild from."),
    click.option(
        "--volume",
        metavar="NAME",
        multiple=True,
        help="Reattach this PersistentVolume to its member. The volume must be in the Released phase. Can be repeated.",
    ),
    click.option("--snapshot", metavar="ID", help="Restore this snapshot instead of the latest verified snapshot."),
    restore_at_option,
    restore_revision_option,
    lost_option,
    intact_option,
    new_node_option,
    control_plane_endpoint_option,
    relax_webhooks_option,
    allow_cluster_mismatch_option,
    allow_version_mismatch_option,
    match_snapshot_version_option,
    allow_data_loss_option,
    exact_option,
    no_bump_option,
    restore_files_option,
    trust_unsigned_option,
    ignore_check_option,
)


@dataclass(frozen=True, kw_only=True)
class RestoreOptions:
    snapshot: str | None
    at: str | None
    revision: int | None
    dry_run: bool
    allow_data_loss: bool
    yes: bool
    lost: tuple[str, ...]
    intact: tuple[str, ...]
    new_node: tuple[str, ...]
    control_plane_endpoint: str | None
    allow_cluster_mismatch: bool
    allow_version_mismatch: bool
    match_snapshot_version: bool
    exact: bool
    no_bump: bool
    relax_webhooks: bool
    restore_files: tuple[str, ...]
    trust_unsigned: tuple[str, ...]
    ignore_check: tuple[str, ...]
    verbose: bool
    state_dir: Path | None
    no_store_writes: bool

    def plan_flags(self) -> RecoveryPlanOptions:
        """Return the options with which `recover plan` creates the same plan."""
        shared = {field.name for field in fields(RecoveryPlanOptions)} & vars(self).keys()
        return RecoveryPlanOptions(
            method=RecoveryMethod.RESTORE.value, **{name: getattr(self, name) for name in shared}
        )

    def format_args(self) -> str:
        """Return the arguments of the restore itself, which do not include `--dry-run`."""
        argument = "" if self.snapshot is None else f" {shlex.quote(self.snapshot)}"
        return argument + format_flags(
            {
                "--at": self.at,
                "--revision": self.revision,
                "--allow-data-loss": self.allow_data_loss,
                "--yes": self.yes,
                "--assume-lost": self.lost,
                "--assume-intact": self.intact,
                "--new-node": self.new_node,
                "--control-plane-endpoint": self.control_plane_endpoint,
                "--allow-cluster-mismatch": self.allow_cluster_mismatch,
                "--allow-version-mismatch": self.allow_version_mismatch,
                "--match-snapshot-version": self.match_snapshot_version,
                "--exact": self.exact,
                "--no-bump": self.no_bump,
                "--relax-webhooks": self.relax_webhooks,
                "--restore-file": self.restore_files,
                "--trust-unsigned": self.trust_unsigned,
                "--ignore-check": self.ignore_check,
                "--verbose": self.verbose,
                "--state-dir": self.state_dir,
                "--no-store-writes": self.no_store_writes,
            }
        )
