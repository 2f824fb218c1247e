"""Evaluates the age and status of a cluster's snapshots and drills.

`health`, `doctor`, `readiness`, the break-glass kit and notifications all use these results, so each threshold is
applied in only one place.

The severity is intended for the on-call engineer. An old snapshot is only informational if there is no schedule, as is
a first snapshot or drill that is not due yet. External backups are assumed to have a schedule, so an old one is a
warning.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Self

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.new_beginning import open_beginning
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import (
    COMPARE_CLOCKS,
    ahead_words,
    count,
    for_count,
    hours,
    is_ahead,
    likely_wrong,
    moment,
    time_since,
)
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.hints import ShellCommand, hint, hint_commands

CATCH_UP = timedelta(minutes=15)
"""The time allowed for the first snapshot after a pause. It matches the delay in charts/etcd-dr/files/alerts.yaml."""
_AGE_WITHOUT_SCHEDULE = timedelta(days=1)
_ASSUMED_EXTERNAL_INTERVAL = timedelta(days=1)
_DRILL_AGE_WITHOUT_SETTINGS = timedelta(days=90)
_SAVE = ShellCommand("etcd-dr snapshot save")
_TAKE_ONE = hint("Check the existing snapshots, then take a new one:", ShellCommand("etcd-dr snapshot list"), _SAVE)
_REHEARSE = hint("Run a drill on a machine that has the private key:", ShellCommand("etcd-dr drill run"))
_SIGN = hint(
    "Set trust.signing_key wherever snapshots are taken. If the existing snapshots are yours, sign them on a "
    "machine that has the signing key:",
    ShellCommand("etcd-dr snapshot sign --all"),
)
SEE_THE_OTHER_TOOL = hint(
    "Check the log of the backup tool, and inspect its latest backups:", ShellCommand("etcd-dr watch")
)

_MEMORY = timedelta(days=30)
"""How far back to search for a snapshot to compare with the newest one."""
_SETTLED = timedelta(hours=1)
"""How long a member can be missing before it is reported. This allows time to replace a member."""
_MOST_NAMES = 3
_DIGITS = re.compile(r"\d+")  # The names of kubelet certificates contain a date.


@dataclass(frozen=True, slots=True)
class Judgement:
    """The result of one check of a cluster's backups.

    `limit` is the threshold that `age` was compared with. `code` is set if all callers report the result under the same
    code. `snapshot_ids` lists the affected snapshots, newest first.
    """

    severity: Severity
    summary: str
    next_step: str = ""
    code: str = ""
    snapshot_ids: tuple[str, ...] = ()
    age: timedelta | None = None
    limit: timedelta | None = None

    @property
    def is_well(self) -> bool:
        return self.severity is Severity.OK

    def where_watched(self, *, is_watched: bool) -> Self:
        """Replace a hint to take a snapshot with a hint to check the backup tool, if backups are external."""
        suggests_save = _SAVE.text in hint_commands(self.next_step)
        return replace(self, next_step=SEE_THE_OTHER_TOOL) if is_watched and suggests_save else self


def judge_newest(newest: Snapshot, verified: Snapshot) -> Judgement:
    """Check whether a recovery can use the newest snapshot, or must fall back to the older `verified` snapshot."""
    if newest.is_proven:
        return Judgement(Severity.OK, f"the newest snapshot ({newest.id}) is verified")
    fallback = f"A recovery would fall back to a snapshot taken {hours(newest.taken_at - verified.taken_at)} earlier"
    if newest.is_damaged:
        summary = f"the newest snapshot is damaged ({newest.damage}). {fallback}"
        next_step = hint(
            "Take a new snapshot, then inspect the damaged one:",
            _SAVE,
            ShellCommand(f"etcd-dr snapshot show {newest.id}"),
        )
        return Judgement(Severity.CRITICAL, summary, next_step=next_step)
    return Judgement(
        Severity.INFO,
        f"the newest snapshot is not verified. {fallback}",
        next_step=hint("Verify the snapshot:", ShellCommand(f"etcd-dr snapshot verify {newest.id}")),
    )


def judge_clock(catalogue: Catalogue, *, now: datetime) -> Judgement | None:
    """Report a newest verified snapshot that is dated in the future. Return None if there is no such problem.

    The result is only informational if the store's timestamp can be used instead.
    """
    newest = catalogue.newest_proven
    if newest is None or not is_ahead(newest.summary.taken_at, now=now):
        return None
    recorded_at = newest.summary.taken_at
    taken_at = newest.taken_at
    description = f"snapshot {newest.id} is dated {ahead_words(recorded_at, now=now)}"
    if is_ahead(taken_at, now=now):
        likely_cause = likely_wrong(recorded_at, others=catalogue.snapshots[0].taken_at, now=now)
        return Judgement(
            Severity.WARNING,
            f"{description}, so the potential data loss cannot be determined ({likely_cause})",
            next_step=hint(COMPARE_CLOCKS, "Then take a new snapshot:", _SAVE),
            code="snapshot.clock",
        )
    return Judgement(
        Severity.INFO,
        f"{description}, but the store received it at {moment(taken_at)}. The clock of the machine that took "
        "the snapshot was wrong",
        next_step=hint(
            "etcd-dr uses the store's timestamp instead. Check the clock on that machine, then take a new snapshot:",
            ShellCommand("timedatectl"),
            _SAVE,
        ),
        code="snapshot.clock",
    )


def is_catching_up(resumed_at: datetime, *, now: datetime, interval: timedelta | None, failures: int) -> bool:
    """Return whether to suppress age alerts because the first snapshot after a pause is still expected.

    `interval` is None if there is no schedule. `failures` is the number of consecutive failed runs.
    """
    return interval is not None and not failures and now - resumed_at < CATCH_UP


def _external_age_limit(thresholds: Thresholds) -> timedelta:
    """Return the age at which an external backup with an unknown schedule becomes a warning."""
    return _ASSUMED_EXTERNAL_INTERVAL * thresholds.snapshot_stale_warning_intervals


def judge_age(
    taken_at: datetime,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    is_external: bool = False,
    noun: str = "verified snapshot",
) -> Judgement:
    """Evaluate the age of the newest verified snapshot.

    `interval` is the longest time between two runs, or None if no schedule is known. `is_external` means that another
    tool takes the snapshots. `noun` is the term for the snapshot in the summary.
    """
    age = time_since(taken_at, now=now)
    if age is None:
        summary = f"cannot determine the age of the newest {noun}: it is dated {ahead_words(taken_at, now=now)}"
        return Judgement(Severity.WARNING, summary, next_step=COMPARE_CLOCKS)
    limit = _AGE_WITHOUT_SCHEDULE
    severity = Severity.INFO
    expectation = "no schedule is configured"
    if interval:
        limit = interval * thresholds.snapshot_stale_warning_intervals
        expectation = f"expected every {hours(interval)}"
        is_critical = age >= interval * thresholds.snapshot_stale_critical_intervals
        severity = Severity.CRITICAL if is_critical else Severity.WARNING
    elif is_external:
        limit = _external_age_limit(thresholds)
        severity = Severity.WARNING
        expectation = f"the default limit of {hours(limit)} applies because the backup schedule is unknown"
    summary = f"the newest {noun} is {hours(age)} old"
    if age < limit:
        return Judgement(Severity.OK, summary, age=age, limit=limit)
    return Judgement(severity, f"{summary} ({expectation})", next_step=_TAKE_ONE, age=age, limit=limit)


def judge_nothing_proven(
    catalogue: Catalogue,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    watching_since: datetime | None = None,
    is_external: bool = False,
) -> Judgement:
    """Evaluate a catalog without a verified, trusted snapshot. Snapshots have been expected since `watching_since`."""
    snapshots = catalogue.snapshots
    unsigned = len(catalogue.unsigned)
    damaged = sum(snapshot.is_damaged for snapshot in snapshots)
    severity = Severity.INFO
    age = None
    limit = None
    summary = "the store contains no snapshot yet"
    next_step = _TAKE_ONE
    if catalogue.hidden:
        summary = "no snapshots are visible"
        next_step = hint("Restore the hidden snapshots:", ShellCommand("etcd-dr snapshot undelete"))
    if len(snapshots) == 1:
        summary = "the only snapshot is damaged" if damaged else "the only snapshot is not verified"
    elif snapshots:
        number = len(snapshots)
        summary = (
            f"all {number} snapshots are damaged"
            if damaged == number
            else f"none of the {number} snapshots is verified"
        )
    elif unsigned:
        problem = (
            "the only snapshot has no trusted signature"
            if unsigned == 1
            else f"none of the {unsigned} snapshots has a trusted signature"
        )
        severity = Severity.WARNING
        next_step = _SIGN
        summary = f"{problem}, so no snapshot can be selected automatically for a restore"
    if interval:
        limit = interval * thresholds.snapshot_stale_critical_intervals
        age = time_since(watching_since, now=now) if watching_since is not None else None
        if age is None:
            severity = Severity.WARNING
        elif age > limit:
            severity = Severity.CRITICAL
    elif is_external and watching_since is not None and now - watching_since >= _external_age_limit(thresholds):
        severity = Severity.WARNING
    return Judgement(severity, summary, next_step=next_step, age=age, limit=limit)


def judge_failed_drill(snapshot: Snapshot, verification: Proof) -> Judgement:
    """Return the critical result for a snapshot that failed its drill."""
    return Judgement(
        Severity.CRITICAL,
        f"the last drill failed to restore snapshot {snapshot.id}: {verification.detail}",
        hint(
            "Review the drill results, then take a new snapshot and run a drill on it:",
            ShellCommand("etcd-dr drill list"),
            _SAVE,
            ShellCommand("etcd-dr drill run"),
        ),
        code="drill.failed",
    )


def judge_drills(
    catalogue: Catalogue, *, now: datetime, max_age: timedelta | None, watching_since: datetime | None = None
) -> Judgement:
    """Check that a drill or a real recovery succeeded within `max_age`, which defaults to 90 days."""
    if catalogue.failed_drill is not None:
        return judge_failed_drill(*catalogue.failed_drill)
    succeeded_at = catalogue.last_good_drill_at
    recovered_at = catalogue.recovered_at
    limit = max_age or _DRILL_AGE_WITHOUT_SETTINGS
    last = "the last successful drill was"
    if recovered_at is not None and (succeeded_at is None or recovered_at > succeeded_at):
        last = "the last successful recovery from a snapshot was"
        succeeded_at = recovered_at
    if succeeded_at is None:
        monitored_for = time_since(watching_since, now=now) if watching_since is not None else None
        severity = Severity.INFO if monitored_for is not None and monitored_for <= limit else Severity.WARNING
        summary = "restores are untested: no drill has passed yet"
        return Judgement(severity, summary, _REHEARSE, code="drill.never", limit=limit)
    age = time_since(succeeded_at, now=now)
    if age is not None and age <= limit:
        return Judgement(Severity.OK, f"{last} {hours(age)} ago", age=age, limit=limit)
    summary = f"cannot determine when a drill last passed: the result is dated {ahead_words(succeeded_at, now=now)}"
    if age is not None:
        summary = f"{last} {hours(age)} ago (a drill is expected every {hours(limit)})"
    return Judgement(Severity.WARNING, summary, _REHEARSE, code="drill.stale", age=age, limit=limit)


def judge_signatures(catalogue: Catalogue) -> tuple[Judgement, ...]:
    """Return the problems with snapshot signatures, most severe first. This requires configured trusted signers.

    An unsigned snapshot from before signing was enabled is only informational. A later one indicates a misconfiguration
    or an attack. It is never selected automatically, but the user must know that it exists.

    Hints suggest bulk signing only for snapshots that predate signing, and deletion only if no data remains.
    """
    evaluations = [*_vanished(catalogue), *_refused(catalogue), *_unsigned(catalogue)]
    return tuple(sorted(evaluations, key=lambda evaluation: -evaluation.severity.rank))


def _signing_began_at(catalogue: Catalogue) -> datetime | None:
    """Return the time of the first snapshot that was signed when it was taken, or None if there is none."""
    signed = (
        snapshot.taken_at
        for snapshot in catalogue.snapshots
        if snapshot.vouching.standing is Standing.SIGNED and not snapshot.vouching.is_later
    )
    return min(signed, default=None)


def count_unsigned(catalogue: Catalogue) -> dict[str, int]:
    """Count the snapshots without a trusted signature, by reason."""
    counts = {
        evaluation.code.removeprefix("signature."): len(evaluation.snapshot_ids)
        for evaluation in judge_signatures(catalogue)
    }
    counted = {reason: counts.get(reason, 0) for reason in ("missing", "untrusted", "broken")}
    return {**counted, "older": len(catalogue.unsigned) - sum(counted.values())}


def _unsigned(catalogue: Catalogue) -> Iterator[Judgement]:
    unsigned = [
        snapshot for snapshot in reversed(catalogue.unsigned) if snapshot.vouching.standing is Standing.UNSIGNED
    ]
    if not unsigned or catalogue.newest is None:
        return
    enabled_at = _signing_began_at(catalogue)
    when = f"after signing was enabled on {moment(enabled_at)}" if enabled_at else "after the last signed snapshot"
    cutoff = enabled_at or catalogue.newest.taken_at
    new = [snapshot for snapshot in unsigned if snapshot.taken_at >= cutoff]
    old = [snapshot for snapshot in unsigned if snapshot.taken_at < cutoff]
    if new:
        yield Judgement(
            Severity.WARNING,
            f"{count(len(new), 'unsigned snapshot')} {for_count(len(new), 'was', 'were')} stored {when}. Either one "
            "of your machines has no signing key, or someone else is writing to the store",
            hint(
                f"Check where the {for_count(len(new), 'snapshot', 'snapshots')} came from:",
                ShellCommand(f"etcd-dr snapshot show {new[0].id}"),
                "If one of your machines took the snapshots, set trust.signing_key on that machine. Then sign each "
                "of those snapshots by ID:",
                ShellCommand(f"etcd-dr snapshot sign {new[0].id}"),
            ),
            code="signature.missing",
            snapshot_ids=_ids(new),
        )
    if old:
        yield Judgement(
            Severity.INFO,
            f"{count(len(old), 'snapshot')} {for_count(len(old), 'was', 'were')} taken before signing was enabled "
            "and will not be selected automatically for a restore",
            hint(
                "If the snapshots are yours, sign them on a machine that has the signing key:",
                ShellCommand("etcd-dr snapshot sign --all"),
            ),
            code="signature.older",
            snapshot_ids=_ids(old),
        )


def _refused(catalogue: Catalogue) -> Iterator[Judgement]:
    broken = [snapshot for snapshot in reversed(catalogue.unsigned) if snapshot.vouching.standing is Standing.BROKEN]
    untrusted = [
        snapshot for snapshot in reversed(catalogue.unsigned) if snapshot.vouching.standing is Standing.UNTRUSTED
    ]
    if broken:
        yield Judgement(
            Severity.CRITICAL,
            for_count(
                len(broken),
                f"snapshot {broken[0].id} has an invalid signature. It was modified or copied from another location",
                f"{len(broken)} snapshots have invalid signatures. They were modified or copied from another location",
            ),
            hint(
                f"Do not use {for_count(len(broken), 'this snapshot', 'these snapshots')} until you know who wrote "
                "to the store. Show the details:",
                ShellCommand(f"etcd-dr snapshot show {broken[0].id}"),
            ),
            code="signature.broken",
            snapshot_ids=_ids(broken),
        )
    if untrusted:
        signers = ", ".join(dict.fromkeys(snapshot.vouching.signer for snapshot in untrusted))
        yield Judgement(
            Severity.WARNING,
            f"{_named(untrusted)} {for_count(len(untrusted), 'is', 'are')} signed by an untrusted signer: {signers}",
            hint(
                "If the key is yours, add its public key to trust.signers. After a key rotation, list both the old "
                "and the new key.",
                "Otherwise, find out who has write access to the store. List the snapshots and their signers:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            code="signature.untrusted",
            snapshot_ids=_ids(untrusted),
        )


def _vanished(catalogue: Catalogue) -> Iterator[Judgement]:
    """Report snapshots that were deleted or whose manifest was replaced.

    Invalid signatures are reported separately. If only the manifest was replaced, the data may be intact, so the hint
    must not suggest a deletion.
    """
    broken_ids = {str(snapshot.id) for snapshot in catalogue.unsigned if snapshot.vouching.standing is Standing.BROKEN}
    vanished = [entry for entry in catalogue.vanished if entry.snapshot_id not in broken_ids]
    lost = [entry for entry in vanished if entry.snapshot_id in catalogue.lost_ids]
    if not vanished:
        return
    last = (lost or vanished)[-1]
    others = f" (and {len(vanished) - 1} more)" if len(vanished) > 1 else ""
    if lost:
        summary = (
            f"snapshot {last.snapshot_id}{others} is missing from the store, but is still referenced by "
            f"{last.named_by}. No signed deletion record was found"
        )
        next_step = hint(
            "After you have found the cause, acknowledge the removal:",
            ShellCommand(f"etcd-dr snapshot delete {last.snapshot_id}"),
        )
    else:
        summary = (
            f"the manifest of snapshot {last.snapshot_id}{others} was replaced and no longer matches the manifest "
            f"referenced by {last.named_by}"
        )
        next_step = "The snapshot data may be intact. Restore the original version of manifest.json."
    yield Judgement(
        Severity.CRITICAL,
        summary,
        hint("Check the older object versions in the bucket. See `etcd-dr docs runbooks/signatures`.", next_step),
        code="snapshot.vanished",
        snapshot_ids=tuple(entry.snapshot_id for entry in reversed(vanished)),
    )


def _named(snapshots: Sequence[Snapshot]) -> str:
    return f"snapshot {snapshots[0].id}" if len(snapshots) == 1 else f"{len(snapshots)} snapshots"


def _ids(snapshots: Sequence[Snapshot]) -> tuple[str, ...]:
    return tuple(str(snapshot.id) for snapshot in snapshots)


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
