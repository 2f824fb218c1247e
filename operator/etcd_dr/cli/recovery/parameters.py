"""The options of `restore` and the `recover` commands. Those that affect the plan are in `domain/recovery/options.py`."""

from __future__ import annotations

import shlex
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Annotated, Any

import click

from etcd_dr import renamed
from etcd_dr.cli.parameters import collect_options, flag_option
from etcd_dr.domain.flags import Flag, flag_fields, format_fields
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.options import LEADING_PLAN_OPTIONS, MACHINE_OPTIONS, RecoveryPlanOptions

_LEADING_RESTORE_OPTIONS = ("at", "revision", "dry_run", "allow_data_loss", "yes", *MACHINE_OPTIONS)


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreOptions(RecoveryPlanOptions):
    """The options of a plan, and those that only affect how `restore` runs it."""

    # These are not flags of `restore`. The snapshot is its argument.
    method: str | None = field(default=RecoveryMethod.RESTORE.value, init=False)
    member: str | None = field(default=None, init=False)
    volume: tuple[str, ...] = field(default=(), init=False)
    snapshot: str | None = None

    dry_run: Annotated[
        bool,
        Flag(
            "--dry-run",
            "Run all checks of the recovery, and stop before the confirmation. For a healthy cluster, check a full "
            "restore.",
        ),
    ] = False
    yes: Annotated[
        bool,
        Flag(
            "--yes",
            "Restore a snapshot without prompts, unless another method loses less data. You must still confirm node "
            "addresses that come from the store, unless you specify the nodes with --ssh-node.",
            spellings=("--yes", "-y"),
        ),
    ] = False
    verbose: Annotated[
        bool, Flag("--verbose", "Show details: the evidence, every step, and how each step is verified and undone.")
    ] = False
    state_dir: Annotated[
        Path | None,
        Flag(
            "--state-dir",
            "Directory for recovery journals and data copies.",
            metavar="DIR",
            default_text="state_dir in the configuration, or ~/.local/state/etcd-dr",
        ),
    ] = None
    no_store_writes: Annotated[
        bool,
        Flag(
            "--no-store-writes",
            "Continue even if the store is not writable. The recovery runs without a lock and saves no journal or "
            "snapshots to the store.",
        ),
    ] = False

    def format_args(self) -> str:
        """Return the arguments of the restore itself, which do not include `--dry-run`."""
        argument = "" if self.snapshot is None else f" {shlex.quote(self.snapshot)}"
        flags = flag_fields(RestoreOptions, first=_LEADING_RESTORE_OPTIONS)
        return argument + format_fields(replace(self, dry_run=False), flags)


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoOptions(RestoreOptions):
    """The options of `recover undo`, which selects the data itself and uses no blank machines."""

    snapshot: str | None = field(default=None, init=False)
    at: str | None = field(default=None, init=False)
    revision: int | None = field(default=None, init=False)
    new_node: tuple[str, ...] = field(default=(), init=False)
    control_plane_endpoint: str | None = field(default=None, init=False)
    relax_webhooks: bool = field(default=False, init=False)


class _MethodChoice(click.Choice[str]):
    """The name of a recovery method, which is converted to the method's stored value."""

    def __init__(self) -> None:
        self._values = {method.option_value: method.value for method in RecoveryMethod}
        super().__init__(self._values)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return self._values[super().convert(renamed.RECOVERY_METHODS.get(value, value), param, ctx)]


_PLAN_HELP_ORDER = (
    *LEADING_PLAN_OPTIONS,
    "relax_webhooks",
    "allow_cluster_mismatch",
    "allow_version_mismatch",
    "match_snapshot_version",
)
plan_options = collect_options(
    "plan_flags",
    RecoveryPlanOptions,
    *(
        flag_option(option, _MethodChoice() if option.name == "method" else None)
        for option in flag_fields(RecoveryPlanOptions, first=_PLAN_HELP_ORDER)
    ),
)

_RESTORE_HELP_ORDER = (*_LEADING_RESTORE_OPTIONS, "relax_webhooks")
_OPTIONS = {option.name: flag_option(option) for option in flag_fields(RestoreOptions, first=_RESTORE_HELP_ORDER)}
restore_options = collect_options("options", RestoreOptions, *_OPTIONS.values())
_UNDO_FIELDS = {option.name for option in fields(UndoOptions) if option.init}
undo_options = collect_options("options", UndoOptions, *(_OPTIONS[name] for name in _OPTIONS if name in _UNDO_FIELDS))

lost_option = _OPTIONS["lost"]
intact_option = _OPTIONS["intact"]
new_node_option = _OPTIONS["new_node"]
verbose_option = _OPTIONS["verbose"]
state_dir_option = _OPTIONS["state_dir"]
no_store_writes_option = _OPTIONS["no_store_writes"]
