"""Recovery candidates and their selection options.

A candidate is a recovery method applied to a specific cluster. Infeasible candidates are listed with a reason, so that
the user can see why a simpler method was rejected. A candidate that only needs confirmation is considered feasible, and
lists the required `recover plan` flags.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum
from typing import TypedDict

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field

from etcd_dr import renamed
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.flags import flag_fields
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites
from etcd_dr.domain.recovery.data_loss.losses import Loss, RecoveryRecord
from etcd_dr.domain.recovery.options import PlanSettings
from etcd_dr.domain.recovery.planned_undo import PlannedUndo
from etcd_dr.domain.snapshots.selection import Selector
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, hint


class LogRestorePoint(BaseModel):
    """A restore point that is reached by replaying the change log on top of a snapshot.

    A digest ensures that resuming the recovery on any machine either builds the same database or fails. It covers the
    changes rather than the log segments, which may be merged later. Releases without point-in-time recovery reject any
    plan step that contains this record, so they cannot accidentally restore the snapshot without its changes.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    revision: int = Field(description="the last revision that is included")
    at: AwareDatetime = Field(description="all writes up to this time are included")
    stretch: str = Field(description="the ID of the snapshot at which this part of the change log starts")
    changes: int = Field(ge=0, description="the number of changes after the snapshot; 0 if there were no writes")
    size_bytes: int = Field(ge=0, description="the size of these changes in etcd's database")
    digest: Digest = Field(description="the SHA-256 digest of the changes that are replayed on top of the snapshot")

    @property
    def flags(self) -> str:
        """The flags that select this restore point. The time is rounded up, so that no change is excluded."""
        return f"--at {format_rfc3339(self.at + timedelta(microseconds=999_999))}"


@dataclass(frozen=True, slots=True)
class RestoreAlternative:
    """One of several restore points among which the user must choose. `flags` is `--snapshot ID` or `--at TIME`."""

    flags: str
    description: str
    revision: int | None


@dataclass(frozen=True, slots=True)
class Ambiguity:
    """The restore points among which the user must choose, oldest first.

    `reason` consists of complete sentences. `planned` is the restore point whose steps and loss the candidate shows.
    `problem` summarizes why there is no default.
    """

    reason: str
    alternatives: tuple[RestoreAlternative, ...]
    planned: RestoreAlternative
    problem: str = "etcd-dr cannot determine which data you want back"


REQUESTED_RESTORE_POINT = "this is the requested restore point"
DECRYPTABLE_SNAPSHOT = "the snapshot can be decrypted on this machine"
ROUTINE_REASONS = frozenset({REQUESTED_RESTORE_POINT, DECRYPTABLE_SNAPSHOT})
"""Reasons that only confirm what the user expects. The dialog omits them unless --verbose is set."""


class RecoveryMethod(StrEnum):
    """The recovery methods, ordered from least to most destructive."""

    NOTHING = "nothing"
    """The cluster is healthy, so there is nothing to recover."""
    RESERVE = "reserve"
    """Reattach the retained volumes of deleted PVCs to their members."""
    START = "start"
    """Start the members that are down but still have their data."""
    REPAIR = "repair"
    """Fix the detected cause, such as a full database, an expired certificate, a full disk or an incorrect manifest."""
    REPLACE = "replace"
    """Replace failed members one at a time while the cluster has quorum."""
    REBUILD = "rebuild"
    """Build a new cluster from the data of the best surviving member."""
    RESTORE = "restore"
    """Build a new cluster from the newest verified snapshot."""

    @property
    def chooses_data(self) -> bool:
        """Whether the method installs data that the user has chosen, instead of continuing with the current data."""
        return self in (RecoveryMethod.RESERVE, RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)

    @property
    def option_value(self) -> str:
        """The value of `--method` that selects this method."""
        return renamed.RECOVERY_METHODS.get(self.value, self.value)


class NodeEffect(RecoveryRecord):
    """A one-sentence description of how a recovery changes a node."""

    node: str
    effect: str


class PreconditionFields(TypedDict, total=False):
    """The keyword arguments of `Candidate` that describe its unmet preconditions."""

    obstacle: str
    needs: tuple[str, ...]
    because: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Preconditions:
    """The unmet preconditions of a recovery candidate.

    `obstacle` describes the blocking problem, or is empty if there is none. `manual_steps` explains how to fix it, in
    complete sentences.
    """

    obstacle: str = ""
    required_flags: tuple[str, ...] = ()
    flag_reasons: tuple[str, ...] = ()
    manual_steps: tuple[str, ...] = ()

    @classmethod
    def require_flags(cls, flags: str, because: str) -> Preconditions:
        return cls(required_flags=(flags,), flag_reasons=(because,))

    def __add__(self, other: Preconditions) -> Preconditions:
        """Combine two sets of preconditions, keeping only the first obstacle and its manual steps."""
        return Preconditions(
            self.obstacle or other.obstacle,
            tuple(dict.fromkeys((*self.required_flags, *other.required_flags))),
            tuple(dict.fromkeys((*self.flag_reasons, *other.flag_reasons))),
            self.manual_steps if self.obstacle else other.manual_steps,
        )

    def candidate_fields(self) -> PreconditionFields:
        """Return the preconditions as keyword arguments for `Candidate`.

        If the candidate is blocked, the required flags are omitted, because no flag can unblock it.
        """
        if self.obstacle:
            return {"obstacle": self.obstacle}
        return {"needs": self.required_flags, "because": self.flag_reasons}


NO_PRECONDITIONS = Preconditions()


class Candidate(BaseModel):
    """A proposed recovery method with its data loss, duration and effect on each node.

    - `target` is a member name or snapshot ID.
    - `is_recommended` is true for at most one candidate.
    - `expected_seconds` is None if no timings are available.
    - `restore_point` is the target of a point-in-time restore, and `given_up` summarizes the discarded writes.
    - `needs` lists the missing confirmation flags, and `because` explains why they are required. Neither is stored,
      since a plan is created only after confirmation.
    - `named` contains the CLI flags for selecting this restore point again.
    - `ambiguity` is set if the user must choose among several restore points.
    - `earlier_failure` is set if the method has already failed in the same situation.
    """

    # Serialize by alias, because stored plans and JSON output use the key `needs_hands` for `manual_steps`.
    model_config = ConfigDict(frozen=True, extra="ignore", validate_by_name=True, serialize_by_alias=True)

    method: RecoveryMethod = Field(alias="way")
    target: str = ""
    summary: str
    reasons: tuple[str, ...] = ()
    warnings: tuple[str, ...] = Field(default=(), exclude=True)
    """The entries of `reasons` to display as warnings.

    This field is omitted from the stored plan, so that earlier releases can still read the plan.
    """
    selection_warnings: tuple[str, ...] = Field(default=(), exclude=True)
    """The entries of `warnings` that report a difference from the requested restore point."""
    obstacle: str = ""
    is_recommended: bool = False
    loss: Loss
    expected_seconds: float | None = None
    effects: tuple[NodeEffect, ...] = ()
    restore_point: LogRestorePoint | None = Field(default=None, exclude_if=lambda value: value is None, alias="moment")
    given_up: DiscardedWrites | None = Field(default=None, exclude_if=lambda value: value is None)
    manual_steps: tuple[str, ...] = Field(default=(), alias="needs_hands")
    needs: tuple[str, ...] = Field(default=(), exclude=True)
    because: tuple[str, ...] = Field(default=(), exclude=True)
    named: str = Field(default="", exclude=True)
    switches: tuple[str, ...] = Field(default=(), exclude=True)
    ambiguity: Ambiguity | None = Field(default=None, exclude=True)
    earlier_failure: str = Field(default="", exclude=True)

    @property
    def is_possible(self) -> bool:
        """Whether the candidate can be selected, provided that the user passes any required flags."""
        return not self.obstacle

    @property
    def is_ready(self) -> bool:
        return not self.obstacle and not self.needs

    @property
    def keeps_data(self) -> bool:
        return self.method not in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE) and self.loss.revisions == 0

    @property
    def command(self) -> str:
        if not self.is_possible or self.method is RecoveryMethod.NOTHING:
            return ""
        flags = " ".join(filter(None, dict.fromkeys((self.named, *self.switches, *self.needs))))
        parts = ["etcd-dr recover plan"]

        is_method_implied = self.is_recommended or self.named or "--method" in flags or "--allow-data-loss" in flags
        if not is_method_implied:
            parts.append(f"--method {self.method.option_value}")

        needs_member = (
            self.method in (RecoveryMethod.REPLACE, RecoveryMethod.REBUILD) and self.target and not self.is_recommended
        )
        if needs_member and "--member" not in flags:
            parts.append(f"--member {self.target}")

        if flags:
            parts.append(flags)
        return " ".join(parts)


_LEADING_SWITCHES = ("allow_cluster_mismatch", "allow_version_mismatch", "allow_data_loss", "exact")
SWITCH_FIELDS = {
    switch.flag.name: switch.name for switch in flag_fields(PlanSettings, first=_LEADING_SWITCHES) if switch.is_switch
}
"""The field of `PlanOptions` that each option without a value sets."""


@dataclass(frozen=True, slots=True)
class PlanOptions(PlanSettings):
    """The validated options of a plan. The fields of this class are converted from `RecoveryPlanOptions`.

    `method` and `member` select a recovery candidate. They cannot force the use of a blocked candidate.
    """

    method: RecoveryMethod | None = None
    member: str = ""
    selector: Selector | None = None
    volumes: tuple[str, ...] = ()
    control_plane_endpoint: str = ""
    ignored_checks: tuple[str, ...] = ()
    undo: PlannedUndo | None = None

    @property
    def enabled_flags(self) -> tuple[str, ...]:
        return tuple(flag for flag, field_name in SWITCH_FIELDS.items() if getattr(self, field_name))


DEFAULT_OPTIONS = PlanOptions()


@dataclass(frozen=True, slots=True)
class MissingControlPlaneFiles:
    """The control-plane files, such as certificates and keys, that are missing from the nodes.

    `by_node` maps each node to the absolute paths of its missing files. A plan restores them before it starts etcd,
    except in three cases that the user must handle:

    - Static pod manifests are skipped, because the kubelet could start an API server too early.
    - All files are skipped if the available keys cannot decrypt them (`can_be_opened` is false), so that the recovery
      does not fail halfway.
    - The paths in `rejected` are skipped, because they cannot be shown to belong to a control plane.

    `replaced` lists, by node and path, the existing files that the user asked to overwrite from `snapshot_id`.
    """

    by_node: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    can_be_opened: bool = False
    replaced: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    snapshot_id: str = ""
    rejected: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def restorable_paths(self, node: str) -> tuple[str, ...]:
        if not self.can_be_opened:
            return ()
        rejected = self.rejected.get(node, ())
        return tuple(path for path in self.by_node.get(node, ()) if "/manifests/" not in path and path not in rejected)

    def manual_steps(self, planned_nodes: frozenset[str]) -> tuple[str, ...]:
        instructions = []
        for node, paths in sorted(self.by_node.items()):
            planned = self.restorable_paths(node) if node in planned_nodes else ()
            remaining = [path for path in paths if path not in planned]
            if remaining:
                instructions.append(
                    hint(
                        f"These control-plane files are missing on {node}: {', '.join(remaining)}.",
                        "Download them from the snapshot, check them, and copy them to the node:",
                        ShellCommand(
                            f"etcd-dr snapshot download {self.snapshot_id or 'latest-verified'} "
                            "--control-plane-files DIRECTORY"
                        ),
                    )
                )
        return tuple(instructions)


NO_MISSING_FILES = MissingControlPlaneFiles()


def format_size_estimate(size_bytes: int) -> str:
    size_mb = size_bytes / 1e6
    return f"{size_mb:,.0f} MB" if size_mb >= 10 or not size_bytes else f"{max(size_mb, 0.1):.1f} MB"


def find_disk_space_shortages(assessment: Assessment, required_bytes: Mapping[str, int]) -> list[str]:
    disks = {m.node: m.report.disk for m in assessment.members if m.report is not None}
    return [
        f"not enough disk space on {node} ({format_size_estimate(disk.free_bytes)} free, "
        f"{format_size_estimate(required_bytes[node])} required)"
        for node, disk in disks.items()
        if disk is not None and disk.free_bytes < required_bytes.get(node, 0)
    ]
