"""Decide whether the user must choose which data a restore brings back.

Unless the user specifies a snapshot ID, a fixed time or a revision, a restore uses the newest data of the only plausible
history (`domain/snapshots/timeline.py`). If several are plausible, it lists them and waits for a choice. The same
applies if a repeated rollback would select later data than its aborted attempt did, according to the journal.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import (
    Ambiguity,
    Candidate,
    LogRestorePoint,
    PlanOptions,
    RecoveryMethod,
    RestoreAlternative,
)
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.clones import describe_machines, describe_rivals
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import AtTime, Latest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import History
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, hint

_NO_LOG = ChangeLog(())


def plausible_histories(catalog: Catalog, options: PlanOptions, *, has_quorum: bool) -> tuple[History, ...]:
    """Return the histories that the user may want, oldest first. A plan shows the first until the user has chosen."""
    is_rollback = options.allow_data_loss or has_quorum
    histories = catalog.timeline.plausible_histories(is_rollback=is_rollback)
    if catalog.left_behind:
        first, *later = histories
        event = f"the member was cloned or moved to {describe_machines(catalog.snapshots[-1])}"
        histories = (History(catalog.left_behind), replace(first, event=event), *later)
    for head in () if catalog.is_located else catalog.possible_moves:
        first, *later = catalog.of_clone(head.clone).timeline.plausible_histories(is_rollback=is_rollback)
        event = f"the cluster was cloned or moved to {describe_machines(head.tip)}"
        if head in catalog.rivals:
            event = describe_rivals(catalog.rivals)
        histories += (replace(first, event=event), *later)
    return histories


def find_ambiguous_history(
    histories: Sequence[History], options: PlanOptions, *, log: ChangeLog | None, are_concurrent: bool = False
) -> Ambiguity | None:
    """Return the choice between the plausible histories.

    `log` is None if the restore does not use the change log. `are_concurrent` is true if a time identifies no history.
    """
    if not (options.selector is None or isinstance(options.selector, Latest)):
        return None
    alternatives = tuple(_newest_restore_points(histories, log or _NO_LOG, by_revision=are_concurrent))
    if len(alternatives) < 2:
        return None
    events = (history.event for history in histories[1:])
    reason = hint(*(f"Between these restore points, {event}." for event in dict.fromkeys(events)))
    return Ambiguity(reason, alternatives, planned=alternatives[0])


def _newest_restore_points(
    histories: Sequence[History], log: ChangeLog, *, by_revision: bool
) -> Iterator[RestoreAlternative]:
    for history in histories:
        snapshot = history.newest_verified
        if snapshot is None:
            continue
        end = log.latest(history.snapshots) if history.uses_change_log else None
        if end is None:
            yield describe_restore_point(snapshot)
        else:
            yield RestoreAlternative(
                flags=f"--at-revision {end.revision}" if by_revision else f"--at {format_rfc3339(end.at)}",
                description=_describe(end.snapshot, log_until=end.at),
                revision=end.revision or revision_of(snapshot),
            )


def _describe(snapshot: Snapshot, *, log_until: datetime | None = None) -> str:
    kind = "safety snapshot" if snapshot.summary.is_safety_snapshot else "snapshot"
    keys = format_count(snapshot.summary.live_keys, "key")
    changes = "" if log_until is None else f" and the change log up to {format_timestamp(log_until)}"
    return f"{kind} {snapshot.id} ({format_timestamp(snapshot.taken_at)}, {keys}){changes}"


def find_moved_restore_point(
    offered: Ambiguity, catalog: Catalog, options: PlanOptions, recoveries: Sequence[PastRecovery]
) -> Ambiguity | None:
    """Add the restore point of an aborted attempt to the `offered` points, if the command now selects a later one.

    That happens after another snapshot, or if a time such as `10m` has moved.
    """
    is_relative = isinstance(options.selector, AtTime) and options.selector.is_relative
    is_default_rollback = options.allow_data_loss and (options.selector is None or isinstance(options.selector, Latest))
    last = next((recovery for recovery in reversed(recoveries) if recovery.plan.method.chooses_data), None)
    if last is None or not (is_relative or is_default_rollback):
        return None
    source = last.plan.source
    if last.is_finished or last.plan.method is not RecoveryMethod.RESTORE or source is None:
        return None
    is_later = (offered.planned.revision or 0) > (source.revision or 0)
    if not is_later or catalog.timeline.is_accepted_since(last.plan.made_at):
        return None
    reason = f"The command now selects later data than the unfinished recovery {last.plan.recovery_id} did."
    snapshot = next((entry for entry in catalog.trusted if entry.summary.id == source.name), None)
    if snapshot is None or snapshot.is_damaged:
        return replace(
            offered, reason=hint(f"{reason} Its snapshot {source.name} is no longer usable.", offered.reason)
        )
    points = (describe_restore_point(snapshot, last.plan.chosen.restore_point), *offered.alternatives)
    return replace(offered, reason=hint(reason, offered.reason), alternatives=tuple(dict.fromkeys(points)))


def find_moved_store(offered: Ambiguity, catalog: Catalog, options: PlanOptions) -> Ambiguity | None:
    """Require the user to select one of the `offered` points, if the newest data is in another store."""
    move = catalog.move
    if move is None or not move.is_trusted or not (options.selector is None or isinstance(options.selector, Latest)):
        return None
    reason = hint(
        f"This is not the cluster's current store: {move.description}.",
        move.suggest(f"etcd-dr restore --cluster {catalog.cluster}"),
        "Use this store only if the new one is lost.",
    )
    return replace(offered, reason=hint(reason, offered.reason))


def describe_restore_point(snapshot: Snapshot, restore_point: LogRestorePoint | None = None) -> RestoreAlternative:
    if restore_point is None:
        return RestoreAlternative(f"--snapshot {snapshot.id}", _describe(snapshot), revision_of(snapshot))
    return RestoreAlternative(
        restore_point.flags, _describe(snapshot, log_until=restore_point.at), restore_point.revision
    )


def repeated_flags(candidate: Candidate, assessment: Assessment, options: PlanOptions) -> str:
    """Return the flags that a restore command needs in addition to its restore point."""
    other_needs = (flag for flag in candidate.needs if flag != candidate.named)
    declarations = (f"--assume-{state} {shlex.quote(name)}" for name, state in assessment.declarations.items())
    trusted = (f"--trust-unsigned {shlex.quote(text)}" for text in options.trust_unsigned)
    return " ".join(dict.fromkeys([*candidate.switches, *trusted, *declarations, *other_needs]))


def require_choice(candidate: Candidate, ambiguity: Ambiguity, *, flags: str) -> Candidate:
    """Return the restore candidate with the requirement that the user selects one of the restore points."""
    if not candidate.is_possible:
        return candidate
    other_needs = [flag for flag in candidate.needs if flag != candidate.named]
    commands = []
    for alternative in ambiguity.alternatives:
        command = f"etcd-dr restore {alternative.flags.removeprefix('--snapshot ')} {flags}"
        commands.append(hint(f"To restore {alternative.description}, run:", ShellCommand(command.rstrip())))
    problem = hint(ambiguity.problem, ambiguity.reason, *commands)
    return candidate.model_copy(
        update={
            "named": ambiguity.planned.flags,
            "needs": (ambiguity.planned.flags, *other_needs),
            "because": (problem, *candidate.because),
            "ambiguity": ambiguity,
        }
    )
