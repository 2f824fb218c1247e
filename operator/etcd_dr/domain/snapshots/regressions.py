"""Detects regressions between recent snapshots, such as missing companion files or disabled encryption."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, timedelta

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.judgement import Judgement
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.new_beginning import open_beginning
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, for_count
from etcd_dr.hints import ShellCommand, hint

_MEMORY = timedelta(days=30)
"""How far back to search for a snapshot to compare with the newest one."""
_SETTLED = timedelta(hours=1)
"""How long a member can be missing before it is reported. This allows time to replace a member."""
_MOST_NAMES = 3
_DIGITS = re.compile(r"\d+")  # The names of kubelet certificates contain a date.


def changes_in(snapshots: Sequence[Snapshot]) -> Iterator[Judgement]:
    """Report regressions in the newest snapshot that would otherwise be noticed only during a recovery.

    Routine changes, such as upgrades, node replacements, key rotations and defragmentation, are not reported. To keep
    the check fast, the only baseline is the oldest snapshot of the last 30 days. Unverified snapshots are not compared,
    nor are imports, which lack most of the metadata. `snapshots` are ordered oldest first.
    """
    newest = next(filter(_is_compared, reversed(snapshots)), None)
    if newest is None:
        return
    since = newest.taken_at - _MEMORY
    first = next(
        index for index, snapshot in enumerate(snapshots) if snapshot.taken_at >= since and _is_compared(snapshot)
    )
    recent = snapshots[first:]
    yield from _alarms(newest.manifest)
    yield from _began_anew(snapshots)
    yield from _lost_companions(recent, newest)
    yield from _lost_tolerance(recent, newest)
    yield from _lost_login(recent[0].manifest, newest.manifest)
    yield from _in_clear(recent)


def _is_compared(snapshot: Snapshot) -> bool:
    return snapshot.is_proven and snapshot.summary.source_kind != "import"


def _alarms(newest: Manifest) -> Iterator[Judgement]:
    kinds = sorted({alarm.partition(":")[0] for alarm in newest.database.alarms})
    if kinds:
        yield Judgement(
            Severity.WARNING if "CORRUPT" in kinds else Severity.INFO,
            f"the newest snapshot contains the {' and '.join(kinds)} {for_count(len(kinds), 'alarm', 'alarms')}. If "
            "you restore this snapshot manually, the cluster will reject writes",
            hint(
                "`etcd-dr recover run` clears alarms automatically. After a manual restore, fix the cause, then "
                "clear the alarms:",
                ShellCommand("etcdctl alarm disarm"),
            ),
            code="snapshot.alarm",
        )


def _began_anew(snapshots: Sequence[Snapshot]) -> Iterator[Judgement]:
    reset = open_beginning(snapshots)
    if reset is not None:
        yield Judgement(
            Severity.WARNING,
            f"{reset.words}. A recovery would use that snapshot",
            hint(
                "To restore the data, plan a recovery from the last snapshot before the loss:",
                ShellCommand(f"etcd-dr recover plan --snapshot {reset.last.id} --roll-back"),
                "If the data was deleted intentionally, pin the first snapshot of the new cluster to confirm:",
                ShellCommand(f"etcd-dr snapshot pin {reset.first.id}"),
            ),
            code="cluster.began_anew",
        )


def _lost_companions(recent: Sequence[Snapshot], newest: Snapshot) -> Iterator[Judgement]:
    """Report companion files that are no longer backed up. Node names are ignored, because nodes can be replaced."""
    if _names(recent[0].manifest) <= _names(newest.manifest):
        return
    before = _companions(recent[0].manifest)
    companions = newest.manifest.companions
    reported = {_path(file.name) for file in companions.missing} if companions is not None else set()
    lost = before.keys() - _companions(newest.manifest).keys() - reported
    if not lost:
        return
    names = sorted(before[path] for path in lost)
    more = f" and {len(names) - _MOST_NAMES} more" if len(names) > _MOST_NAMES else ""
    last = next(
        snapshot
        for snapshot in reversed(recent)
        if snapshot.is_proven and lost <= _companions(snapshot.manifest).keys()
    )
    yield Judgement(
        Severity.WARNING if any(name.endswith(".key") for name in names) else Severity.INFO,
        f"some companion files are no longer backed up: {', '.join(names[:_MOST_NAMES])}{more}. The last snapshot "
        f"that contains them is {last.id}",
        hint(
            "Check that the files still exist on the nodes and are listed under `companions` in etcd-dr.yaml. In "
            "the meantime, pin that snapshot:",
            ShellCommand(f"etcd-dr snapshot pin {last.id}"),
        ),
        code="companions.fewer",
    )


def _names(manifest: Manifest) -> set[str]:
    return {file.name for file in manifest.companions.files} if manifest.companions is not None else set()


def _companions(manifest: Manifest) -> dict[str, str]:
    """Map the normalized path of each companion file to its full name."""
    return {_path(name): name for name in sorted(_names(manifest), reverse=True)}


def _path(name: str) -> str:
    return _DIGITS.sub("0", name.partition("/")[2])


def _lost_tolerance(recent: Sequence[Snapshot], newest: Snapshot) -> Iterator[Judgement]:
    until = newest.taken_at - _SETTLED
    settled = next(
        (snapshot for snapshot in reversed(recent) if snapshot.taken_at <= until and _is_compared(snapshot)), newest
    )
    baseline_voters = _voters(recent[0].manifest)
    settled_voters = _voters(settled.manifest)
    voters = _voters(newest.manifest)
    if baseline_voters >= 3 and settled_voters < 3 and 0 < voters < 3:
        yield Judgement(
            Severity.INFO,
            f"the cluster has only {count(voters, 'voting member')} (it had {baseline_voters} on "
            f"{recent[0].taken_at.astimezone(UTC):%Y-%m-%d}). It will lose quorum if one member fails",
            hint(
                "If this was not intended, add the missing members again. Check the members and the recovery methods:",
                ShellCommand("etcd-dr members"),
                ShellCommand("etcd-dr recover assess"),
            ),
            code="members.fewer",
        )


def _voters(manifest: Manifest) -> int:
    return sum(not member.is_learner for member in manifest.topology)


def _lost_login(before: Manifest, newest: Manifest) -> Iterator[Judgement]:
    if before.database.auth_enabled and not newest.database.auth_enabled:
        yield Judgement(
            Severity.INFO,
            f"etcd authentication is disabled, but it was enabled when snapshot {before.id} was taken",
            hint(
                "If this was not intended, review the users, then enable authentication:",
                ShellCommand("etcdctl user list"),
                ShellCommand("etcdctl auth enable"),
            ),
            code="auth.switched_off",
        )


def _in_clear(recent: Sequence[Snapshot]) -> Iterator[Judgement]:
    """Report unencrypted snapshots that were taken after an encrypted one."""
    encrypted_indexes = [index for index, snapshot in enumerate(recent) if snapshot.is_encrypted]
    unencrypted = (
        [snapshot for snapshot in recent[encrypted_indexes[0] :] if not snapshot.is_encrypted]
        if encrypted_indexes
        else []
    )
    if unencrypted:
        yield Judgement(
            Severity.INFO,
            f"found {count(len(unencrypted), 'unencrypted snapshot')} "
            f"({for_count(len(unencrypted), '', 'newest: ')}{unencrypted[-1].id}), "
            "although earlier snapshots are encrypted. Anyone with read access to the store can read all Secrets "
            "in an unencrypted snapshot",
            hint(
                "Check the encryption settings:",
                ShellCommand("etcd-dr config check"),
                "After you have taken an encrypted snapshot, delete the unencrypted snapshot:",
                ShellCommand(f"etcd-dr snapshot delete {unencrypted[-1].id}"),
            ),
            code="encryption.off",
        )
