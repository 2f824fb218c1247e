"""Detects regressions between recent snapshots, such as missing control-plane files or disabled encryption."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import timedelta

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import ACCEPT_HINT, Timeline
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_BASELINE_PERIOD = timedelta(days=30)
_MAX_NAMES = 3
_DIGITS = re.compile(r"\d+")  # The names of kubelet certificates contain a date.


def find_regressions(snapshots: Sequence[Snapshot]) -> Iterator[Finding]:
    """Report regressions in the newest snapshot, so that they are noticed before a recovery is needed.

    To keep the check fast, the newest snapshot is compared only with the oldest verified snapshot of the last 30 days.
    Imported snapshots are skipped because they lack most of the metadata. `snapshots` must be ordered oldest first.
    """
    newest = next(filter(_is_comparable, reversed(snapshots)), None)
    if newest is None:
        return
    since = newest.confirmed_at - _BASELINE_PERIOD
    first = next(
        index for index, snapshot in enumerate(snapshots) if snapshot.taken_at >= since and _is_comparable(snapshot)
    )
    recent = snapshots[first:]
    yield from _check_alarms(newest.manifest)
    yield from _check_control_plane_files(recent, newest)
    yield from _check_authentication(recent[0].manifest, newest.manifest)
    yield from _check_encryption(recent)


def _is_comparable(snapshot: Snapshot) -> bool:
    return snapshot.is_verified and snapshot.summary.source_kind != "import"


def _check_alarms(newest: Manifest) -> Iterator[Finding]:
    kinds = sorted({alarm.partition(":")[0] for alarm in newest.database.alarms})
    if kinds:
        yield Finding(
            "snapshot.alarm",
            Severity.WARNING if "CORRUPT" in kinds else Severity.INFO,
            f"the newest snapshot contains the {' and '.join(kinds)} "
            f"{singular_or_plural(len(kinds), 'alarm', 'alarms')}. If "
            "you restore this snapshot manually, the cluster will reject writes",
            hint(
                "`etcd-dr restore` clears the alarms in the restored data.",
                "After the running cluster's alarms are cleared, take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )


def find_history_break(timeline: Timeline) -> Iterator[Finding]:
    if (entry := timeline.unexplained_break) is not None:
        next_step = hint("To get the earlier data back, run:", entry.restore_command, ACCEPT_HINT)
        yield Finding("cluster.began_anew", Severity.WARNING, entry.description, next_step)


def _check_control_plane_files(recent: Sequence[Snapshot], newest: Snapshot) -> Iterator[Finding]:
    """Report control-plane files that were backed up earlier but are missing from the newest snapshot.

    The comparison ignores node names, because nodes can be replaced.
    """
    if platform_of_source(newest.summary.source_kind).backups.may_omit_files(recent[0].manifest):
        return
    if _control_plane_file_names(recent[0].manifest) <= _control_plane_file_names(newest.manifest):
        return
    before = _control_plane_files_by_path(recent[0].manifest)
    control_plane_files = newest.manifest.control_plane_files
    reported = (
        {_normalize_path(file.name) for file in control_plane_files.missing}
        if control_plane_files is not None
        else set()
    )
    lost = before.keys() - _control_plane_files_by_path(newest.manifest).keys() - reported
    if not lost:
        return
    names = sorted(before[path] for path in lost)
    more = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
    last = next(
        snapshot
        for snapshot in reversed(recent)
        if snapshot.is_verified and lost <= _control_plane_files_by_path(snapshot.manifest).keys()
    )
    # If the remaining files are sufficient for reprovisioning, the other keys are those that kubeadm issues for each node.
    is_sufficient = newest.expects is not None and newest.expects.reprovision == ()
    has_lost_keys = any(name.endswith(".key") for name in names) and not is_sufficient
    next_step = "Check that the files still exist on the nodes and are listed under `control_plane_files`."
    if not last.is_pinned:
        next_step = hint(
            f"{next_step} In the meantime, pin that snapshot:", ShellCommand(f"etcd-dr snapshot pin {last.id}")
        )
    yield Finding(
        "companions.fewer",
        Severity.WARNING if has_lost_keys and not last.is_pinned else Severity.INFO,
        f"some control-plane files are no longer backed up: {', '.join(names[:_MAX_NAMES])}{more}. The last snapshot "
        f"that contains them is {last.id}",
        next_step,
    )


def _control_plane_file_names(manifest: Manifest) -> set[str]:
    return (
        {file.name for file in manifest.control_plane_files.files}
        if manifest.control_plane_files is not None
        else set()
    )


def _control_plane_files_by_path(manifest: Manifest) -> dict[str, str]:
    return {_normalize_path(name): name for name in sorted(_control_plane_file_names(manifest), reverse=True)}


def _normalize_path(name: str) -> str:
    return _DIGITS.sub("0", name.partition("/")[2])


def _check_authentication(before: Manifest, newest: Manifest) -> Iterator[Finding]:
    if before.database.auth_enabled and not newest.database.auth_enabled:
        yield Finding(
            "auth.switched_off",
            Severity.INFO,
            f"etcd authentication is disabled, but it was enabled when snapshot {before.id} was taken",
            hint(
                "If this was not intended, review the users, then enable authentication:",
                ShellCommand("etcdctl auth enable"),
            ),
        )


def _check_encryption(recent: Sequence[Snapshot]) -> Iterator[Finding]:
    encrypted_indexes = [index for index, snapshot in enumerate(recent) if snapshot.is_encrypted]
    unencrypted = (
        [snapshot for snapshot in recent[encrypted_indexes[0] :] if not snapshot.is_encrypted]
        if encrypted_indexes
        else []
    )
    if unencrypted:
        yield Finding(
            "encryption.off",
            Severity.INFO,
            f"found {format_count(len(unencrypted), 'unencrypted snapshot')} "
            f"({singular_or_plural(len(unencrypted), '', 'newest: ')}{unencrypted[-1].id}), "
            "although earlier snapshots are encrypted. Anyone with read access to the store can read all Secrets "
            "in an unencrypted snapshot",
            hint(
                "Enable encryption, and take a new snapshot. Only then delete the unencrypted snapshot:",
                ShellCommand(f"etcd-dr snapshot delete {unencrypted[-1].id}"),
            ),
        )
