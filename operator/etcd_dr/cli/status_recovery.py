"""Finds the unfinished recovery that `etcd-dr status` reports, and the commands that resume or abort it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.local_recoveries import default_state_dir, local_clusters
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.execution.status import MonitoredRecoveryState
from etcd_dr.domain.status import RecoveryNotice
from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.recovery import recovery_journal
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.unfinished import UnfinishedRecovery, find_unfinished_recovery

_ACTIVE_STATES = (MonitoredRecoveryState.RUNNING, MonitoredRecoveryState.ABORTING)


def find_recovery(
    invocation: Invocation, target: Target, archive: Archive | None, context: Context
) -> RecoveryNotice | None:
    """Return the cluster's unfinished recovery. `archive` is None if no store can be read."""
    state_dir = _state_dir(invocation, target)
    known_name = archive.cluster if archive is not None else target.name
    # While the API was down, a recovery may have been started under another name, or without a store.
    other_names = local_clusters(state_dir) if not known_name or invocation.release is not None else []
    for cluster in dict.fromkeys(filter(None, [known_name, *other_names])):
        is_known = cluster == known_name
        local = recovery_journal(None, cluster, state_dir=state_dir) if state_dir is not None else None
        if recovery := find_unfinished_recovery(local, archive if is_known else None, now=context.clock.now()):
            hints = invocation.hints
            if not is_known:
                hints = replace(hints, global_options={**invocation.options.specified(), "cluster": cluster})
            next_step = _next_step(hints, recovery)
            if target.store is None or not is_known:
                next_step = hint(
                    next_step, "Add the --store and --identity options that the recovery was started with."
                )
            return RecoveryNotice(recovery.progress, next_step)
    return None


def _state_dir(invocation: Invocation, target: Target) -> Path | None:
    try:
        return target.state_dir or default_state_dir(invocation.environment)
    except ConfigError:  # The user has no home directory.
        return None


def _next_step(hints: HintCompleter, recovery: UnfinishedRecovery) -> str:
    progress = recovery.progress
    next_step = progress.next_step
    if progress.state in _ACTIVE_STATES:  # A process that was killed leaves no entry.
        stopped = replace(progress, state=MonitoredRecoveryState.STOPPED)
        next_step = hint(next_step, "If its process is no longer running, continue as follows.", stopped.next_step)
    flags = ["--no-store-writes"] if recovery.is_local else []
    hints = replace(hints, flags_by_command=dict.fromkeys(("recover resume", "recover abort"), flags))
    return hints.complete(next_step)
