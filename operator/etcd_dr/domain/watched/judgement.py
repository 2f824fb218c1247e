"""What is to be said of backups that another tool writes, beside what holds for every snapshot.

- `judge_files`: files that are no good, several clusters in one place, tokens. The command `watch`, health rounds and
  readiness say the same, because they ask here.
- `WatchAnswer`: are these backups any good? One line, and what is wrong; for the command, which may know nothing but
  the files.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import PurePosixPath

from etcd_dr.domain.findings import EvidenceValue, Finding, Severity, worst_severity
from etcd_dr.domain.snapshots.catalogue import Catalogue, misdated
from etcd_dr.domain.snapshots.judgement import judge_age
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, for_count, hours, plain
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.domain.watched.files import BadFile, WatchLedger
from etcd_dr.domain.watched.padding import PaddingWarning, check_padding
from etcd_dr.hints import ShellCommand, hint

_KINDS = {
    "EMPTY": ("is empty", "empty files"),
    "DAMAGED": ("is damaged or truncated", "damaged or truncated files"),
    "NO DATABASE": ("contains no etcd database", "files without an etcd database"),
    "UNSUPPORTED": ("is in an unsupported format", "files in an unsupported format"),
    "NO KEY": ("cannot be decrypted with the available keys", "files that cannot be decrypted with the available keys"),
    "NO ACCESS": ("is not readable (permission denied)", "files that are not readable (permission denied)"),
    "NOT READ": ("could not be read", "files that could not be read"),
}
_SEE = hint("Show the status of each file:", ShellCommand("etcd-dr watch"))
_STEPS = {
    "EMPTY": "Check the log of the backup job, and the free disk space on its machine.",
    "DAMAGED": "Check the log of the backup job to see whether it was interrupted while writing.",
    "NO DATABASE": "Check the log of the backup job for a failed snapshot command.",
    "UNSUPPORTED": hint("Extract the file, then check the database:", ShellCommand("etcd-dr snapshot status FILE")),
    "NO KEY": hint(
        "To monitor these backups, add the private key to encryption.identity_files. To check them once, run this "
        "command on a machine that has the key:",
        ShellCommand("etcd-dr watch --identity KEYFILE"),
    ),
    "NOT READ": "",
    "NO ACCESS": "Grant etcd-dr permission to read these files. Check the file owner and mode, or s3:GetObject for a bucket.",
}
_FAULTS_WITH_DETAILS = ("EMPTY", "DAMAGED", "NO DATABASE", "NOT READ")
"""Faults whose hint also refers to the list of files."""
_TOKEN_FILE = "/var/lib/rancher/{k3s,rke2}/server/token"  # noqa: S105 - where it lies


def judge_files(ledger: WatchLedger, *, good_at: datetime | None, are_files_listed: bool = False) -> Iterator[Finding]:
    """Yield what speaks against the files. `good_at`: when the newest good one was taken; None: there is none.

    If `are_files_listed` is true, the output already lists each file, so hints do not refer to that list.
    """
    see_files = "" if are_files_listed else _SEE
    newer = ledger.since(good_at)
    if newer:
        yield _bad_since(newer, see_files)
    elif ledger.faulty:
        newest = ledger.faulty[0]
        files = count(len(ledger.faulty), "older file")
        which = for_count(len(ledger.faulty), "The file", "The newest of these files")
        what = f"{files} cannot be used. {which} {_KINDS[newest.fault][0]}"
        step = see_files
        if all(file.is_unread for file in ledger.faulty):
            what = f"{files} could not be read: {_reason_of(newest)}"
            step = _step_for(newest, see_files)
        yield Finding("watch.bad_files", Severity.INFO, what, step, evidence=_evidence(ledger.faulty))
    if ledger.clusters:
        first, *others = (f"{', '.join(map(plain, c.members[:3]))} ({plain(c.files)}…)" for c in ledger.clusters)
        yield Finding(
            "watch.several_clusters",
            Severity.WARNING,
            f"the backups belong to {len(ledger.clusters)} different clusters. The newest backup is from {first}. "
            f"Other backups are from {'; '.join(others[:3])}",
            "Monitor a directory or bucket prefix that contains the backups of only one cluster. Otherwise, the "
            "newest backup may belong "
            "to another cluster. If all nodes were replaced, this warning clears when the last old backup is "
            "deleted.",
            evidence={"clusters": len(ledger.clusters)},
        )
    yield from _judge_token(ledger)


def padding_of(snapshot: Snapshot) -> PaddingWarning | None:
    """Return the padding warning for an intact external backup, if it has one."""
    file = snapshot.summary.watched
    if file is None or not snapshot.is_proven:
        return None
    if file.store.startswith("file://"):
        return check_padding(snapshot.manifest.stages, file.store.removeprefix("file://") + file.name)
    warning = check_padding(snapshot.manifest.stages, PurePosixPath(file.name).name)
    if warning is None:
        return None
    return replace(warning, next_step=hint(f"Download {plain(file.store + file.name)}.", warning.next_step))


def judge_padding(catalogue: Catalogue) -> Iterator[Finding]:
    """Yield a finding if etcdutl rejects intact backups. It is a warning if the newest good backup is one of them."""
    padded = [(snapshot, warning) for snapshot in catalogue.snapshots if (warning := padding_of(snapshot)) is not None]
    if not padded:
        return
    good = catalogue.newest_proven
    snapshot, warning = next((pair for pair in padded if pair[0] is good), padded[-1])
    summary = f"{_file_name(snapshot)} is intact, but {warning.summary}"
    if len(padded) > 1:
        summary += f" ({len(padded)} backups are affected)"
    yield Finding(
        "watch.padded",
        Severity.WARNING if snapshot is good else Severity.INFO,
        summary,
        warning.next_step,
        evidence={"files": len(padded), "newest": _file_name(snapshot)},
    )


def _explain_newer_files(good: Snapshot, catalogue: Catalogue, *, now: datetime) -> Iterator[Finding]:
    """Yield a finding if an intact file has a later date than the newest good backup."""
    newer = [snapshot for snapshot in catalogue.snapshots if snapshot.is_proven and snapshot.taken_at > good.taken_at]
    if not newer:
        return
    newest = max(newer, key=lambda snapshot: snapshot.taken_at)
    if (earlier := misdated(catalogue.snapshots, now=now).get(newest.summary.id)) is not None:
        reason = (
            f"its revision ({newest.summary.revision}) is lower than the revision of the older file "
            f"{_file_name(earlier)} ({earlier.summary.revision}). The file may be a copy of an old backup, "
            "or the cluster may have been restored between the two backups"
        )
        next_step = (
            "If the file's date is correct, include it in the file name, for example etcd-2026-08-20T03:00:00Z.db."
        )
    elif not catalogue.counts(newest):
        reason = (
            f"it contains {count(newest.summary.live_keys, 'key')}, but {_file_name(good)} contains "
            f"{good.summary.live_keys}. The cluster appears to have been bootstrapped again with empty data"
        )
        next_step = "Check whether the cluster lost its data. Keep the older backup in the meantime."
    else:
        return
    yield Finding(
        "watch.newer_file_not_used",
        Severity.INFO,
        f"{_file_name(newest)} is intact and dated after the newest good backup, but is not used: {reason}",
        next_step,
        evidence={"files": len(newer), "newest": _file_name(newest)},
    )


def _file_name(snapshot: Snapshot) -> str:
    file = snapshot.summary.watched
    return plain(file.name) if file is not None else str(snapshot.id)


def _judge_token(ledger: WatchLedger) -> Iterator[Finding]:
    token = ledger.server_token
    if token is None or token.fits:
        return
    severity = Severity.WARNING
    step = hint(
        f"Copy the token from {_TOKEN_FILE} on a server, then check it:",
        ShellCommand("etcd-dr watch --token-file FILE"),
    )
    if token.is_for_agents:
        summary = (
            "the specified token is an agent token and cannot decrypt these backups. A restore requires the server "
            "token"
        )
    elif token.fits is False:
        summary = (
            "the specified server token does not match these backups. Their certificates are encrypted with a "
            "different token"
        )
    else:
        severity = Severity.INFO
        summary = (
            "the server token was not checked, because none was specified. You need this token to restore a k3s or "
            "RKE2 backup"
        )
        step = hint(
            f"Keep a copy of {_TOKEN_FILE} outside the cluster. Check that the copy matches the backups:",
            ShellCommand("etcd-dr watch --token-file FILE"),
        )
    yield Finding("watch.server_token", severity, summary, step, evidence={"needed": ", ".join(token.names)})


def _bad_since(newer: tuple[BadFile, ...], see_files: str) -> Finding:
    newest = newer[0]
    first = newer[-1]
    kinds = {file.fault for file in newer}
    when = f"{first.taken_at:%A, %Y-%m-%d %H:%M} UTC"
    if len(newer) == 1:
        what = _reason_of(newest) if newest.fault == "NOT READ" else plain(newest.name)
        summary = f"the newest file {_KINDS[newest.fault][0]}: {what}"
    elif all(file.is_unread for file in newer):
        summary = f"the {len(newer)} newest files could not be read: {_reason_of(newest)}"
    else:
        what = _KINDS[newest.fault][1] if len(kinds) == 1 else "unusable files"
        summary = f"the backup job has written {len(newer)} {what} since {when}"
    is_serious = len(newer) > 1 and not all(file.may_be_good for file in newer)
    severity = Severity.CRITICAL if is_serious else Severity.WARNING
    return Finding("watch.bad_files", severity, summary, _step_for(newest, see_files), evidence=_evidence(newer))


def _reason_of(file: BadFile) -> str:
    return f"{plain(file.name)}: {plain(file.reason)}"


def _step_for(file: BadFile, see_files: str) -> str:
    if file.fault == "NOT READ" and file.next_step:
        return file.next_step
    return hint(_STEPS[file.fault], see_files if file.fault in _FAULTS_WITH_DETAILS else None)


def _evidence(files: tuple[BadFile, ...]) -> dict[str, EvidenceValue]:
    return {"files": len(files), "newest": plain(files[0].name), "reason": plain(files[0].reason)}


@dataclass(frozen=True, slots=True)
class WatchAnswer:
    """`summary` is the answer in one line; a finding that says the same adds what to do."""

    summary: str
    findings: tuple[Finding, ...]

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @classmethod
    def of(
        cls,
        catalogue: Catalogue,
        ledger: WatchLedger,
        *,
        now: datetime,
        interval: timedelta | None,
        thresholds: Thresholds,
        limit: int,
        resting: int = 0,
        failed_drill: Proof | None = None,
    ) -> WatchAnswer:
        """Judge what was read. `interval`: how often the other tool writes; None: not known. `limit`: how many files
        were read at most; `resting`: how many were left for now, because somebody may be writing to them."""
        good = catalogue.newest_proven
        if good is None:
            first, *others = _judge_nothing_good(ledger, limit=limit, resting=resting)
            return cls(first.summary, (first, *others))
        findings = [*_judge_age(good, now=now, interval=interval, thresholds=thresholds)]
        findings += judge_files(ledger, good_at=good.taken_at, are_files_listed=True)
        findings += judge_padding(catalogue)
        findings += _explain_newer_files(good, catalogue, now=now)
        if failed_drill is not None:
            summary = f"the drill failed to restore the newest good backup: {failed_drill.detail}"
            findings.append(Finding("drill.failed", Severity.CRITICAL, summary, ""))
        return cls(_summary(good, catalogue, ledger, now=now), tuple(findings))


def _judge_nothing_good(ledger: WatchLedger, *, limit: int, resting: int) -> Iterator[Finding]:
    """Yield first what answers the question."""
    read = len(ledger.faulty)
    is_all = not ledger.beyond_limit
    if read and all(file.fault == "NO KEY" for file in ledger.faulty):
        backups = f"{read} backups" if is_all else f"{read} newest backups"
        if read == 1:
            backups = "only backup" if is_all else "newest backup"
        summary = f"none of the available keys can decrypt the {backups}"
        yield Finding("watch.bad_files", Severity.UNKNOWN, summary, _STEPS["NO KEY"], evidence=_evidence(ledger.faulty))
        return
    if resting and not read:
        summary = (
            f"no backups found yet: skipped {count(resting, 'file')} modified within the last minute (possibly "
            "incomplete)"
        )
        yield Finding(
            "watch.none", Severity.UNKNOWN, summary, hint("Check again in a minute:", ShellCommand("etcd-dr watch"))
        )
        return
    if read and all(file.is_unread for file in ledger.faulty):
        newest = ledger.faulty[0]
        summary = f"none of the backups could be read: {_reason_of(newest)}"
        yield Finding(
            "watch.bad_files",
            Severity.UNKNOWN,
            summary,
            _step_for(newest, see_files=""),
            evidence=_evidence(ledger.faulty),
        )
        return
    step = "Check that the location is correct. For the default location of each backup tool, see `etcd-dr docs external-backups`."
    if not is_all:
        step = hint(
            "Check older files as well:",
            ShellCommand(f"etcd-dr watch --newest {min(10 * limit, limit + ledger.beyond_limit)}"),
        )
    summary = "no etcd backups were found in this location"
    if read:
        files = f"{read} files" if is_all else f"{read} newest files"
        if read == 1:
            files = "only file" if is_all else "newest file"
        summary = f"no good backup was found after checking the {files}"
    yield Finding("watch.none", Severity.CRITICAL, summary, step)
    yield from judge_files(ledger, good_at=None, are_files_listed=True)


def _judge_age(
    good: Snapshot, *, now: datetime, interval: timedelta | None, thresholds: Thresholds
) -> Iterator[Finding]:
    judged = judge_age(
        good.taken_at, now=now, interval=interval, thresholds=thresholds, is_external=True, noun="good backup"
    )
    if judged.is_well:
        return
    step = "Check the log of the backup job."
    written = good.restorable_since
    if written - good.taken_at > timedelta(days=1):
        step = (
            f"The file was written {hours(now - written)} ago. It may be a copy of an older backup, or the backup "
            f"host's clock may be wrong. {step}"
        )
    if interval is None and judged.age is not None:
        step += " If the job runs less often than daily, set `schedule` for the cluster in the configuration file."
    yield Finding("snapshot.stale", judged.severity, judged.summary, step)


def _summary(good: Snapshot, catalogue: Catalogue, ledger: WatchLedger, *, now: datetime) -> str:
    old = hours(now - good.taken_at)
    newer = ledger.since(good.taken_at)
    if newer:
        files = "a newer file" if len(newer) == 1 else f"{len(newer)} newer files"
        fate = (
            "could not be read"
            if all(file.is_unread for file in newer)
            else f"{for_count(len(newer), 'is', 'are')} unusable"
        )
        return f"the newest good backup is {old} old, and {files} {fate}"
    read = len(catalogue.snapshots) + sum(not file.is_unread for file in ledger.faulty)
    whole = sum(each.is_proven for each in catalogue.snapshots)
    return f"the newest good backup is {old} old ({whole} of {count(read, 'checked backup')} intact)"
