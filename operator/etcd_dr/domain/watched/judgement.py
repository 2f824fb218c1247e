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

from etcd_dr.domain.health.report import EvidenceValue, Finding, Severity, Thresholds, worst_severity
from etcd_dr.domain.snapshots.catalogue import Catalogue, Snapshot, misdated
from etcd_dr.domain.snapshots.judgement import judge_age
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.text import count, hours, plain
from etcd_dr.domain.watched.files import BadFile, WatchLedger
from etcd_dr.domain.watched.padding import PaddingWarning, check_padding

_KINDS = {
    "EMPTY": ("has 0 bytes", "files of 0 bytes"),
    "DAMAGED": ("is damaged or cut off", "files that are damaged or cut off"),
    "NO DATABASE": ("contains no etcd database", "files without an etcd database"),
    "UNSUPPORTED": ("is packed in a way that etcd-dr does not support", "files in an unsupported format"),
    "NO KEY": ("is encrypted, and no key here opens it", "files that no key here opens"),
    "NO ACCESS": ("may not be read from here", "files that may not be read from here"),
    "NOT READ": ("could not be read", "files that could not be read"),
}
_SEE = "See each file: etcd-dr watch"
_STEPS = {
    "EMPTY": f"Look at the log of the job that writes them, and at the room on its disk. {_SEE}",
    "DAMAGED": f"Look at the log of the job that writes them: was it stopped while it wrote? {_SEE}",
    "NO DATABASE": f"Check the log of the backup job for a failed snapshot command. {_SEE}",
    "UNSUPPORTED": "Unpack the file, then check the database: etcd-dr snapshot status FILE",
    "NO KEY": "Where the key is, look with it: etcd-dr watch --identity KEYFILE. To have them watched, name it under "
    "encryption.identity_files",
    "NOT READ": _SEE,
    "NO ACCESS": "Give whoever looks the right to read them, as it may read the others: the owner's mode of the file, or s3:GetObject",
}
_TOKEN_FILE = "/var/lib/rancher/{k3s,rke2}/server/token"  # noqa: S105 - where it lies


def judge_files(ledger: WatchLedger, *, good_at: datetime | None) -> Iterator[Finding]:
    """Yield what speaks against the files. `good_at`: when the newest good one was taken; None: there is none."""
    newer = ledger.since(good_at)
    if newer:
        yield _bad_since(newer)
    elif ledger.faulty:
        newest, files = ledger.faulty[0], count(len(ledger.faulty), "older file")
        what, step = f"{files} of no use: the newest of them {_KINDS[newest.fault][0]}", _SEE
        if all(file.is_unread for file in ledger.faulty):
            what, step = f"{files} could not be read: {_reason_of(newest)}", _step_for(newest)
        yield Finding("watch.bad_files", Severity.INFO, what, step, evidence=_evidence(ledger.faulty))
    if ledger.clusters:
        first, *others = (f"{', '.join(map(plain, c.members[:3]))} ({plain(c.files)}…)" for c in ledger.clusters)
        yield Finding(
            "watch.several_clusters",
            Severity.WARNING,
            f"the backups are of {len(ledger.clusters)} clusters: the newest is of {first}, others are of {'; '.join(others[:3])}",
            "Watch the folder of one cluster alone (prefix of the store), or the newest backup may be another one's. Where all nodes were "
            "replaced, this ends with the last old file",
            evidence={"clusters": len(ledger.clusters)},
        )
    yield from _judge_token(ledger)


def padding_of(snapshot: Snapshot) -> PaddingWarning | None:
    """Return the padding warning for an intact external backup, if it has one."""
    file = snapshot.manifest.watched
    if file is None or not snapshot.is_proven:
        return None
    if file.store.startswith("file://"):
        return check_padding(snapshot.manifest.stages, file.store.removeprefix("file://") + file.name)
    warning = check_padding(snapshot.manifest.stages, PurePosixPath(file.name).name)
    if warning is None:
        return None
    return replace(warning, next_step=f"Download {file.store}{file.name}. {warning.next_step}")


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
        plain(warning.next_step),
        evidence={"files": len(padded), "newest": _file_name(snapshot)},
    )


def _explain_newer_files(good: Snapshot, catalogue: Catalogue, *, now: datetime) -> Iterator[Finding]:
    """Yield a finding if an intact file has a later date than the newest good backup."""
    newer = [snapshot for snapshot in catalogue.snapshots if snapshot.is_proven and snapshot.taken_at > good.taken_at]
    if not newer:
        return
    newest = max(newer, key=lambda snapshot: snapshot.taken_at)
    if (earlier := misdated(catalogue.snapshots, now=now).get(newest.manifest.id)) is not None:
        reason = (
            f"its revision ({newest.manifest.database.revision}) is lower than the revision of the older file "
            f"{_file_name(earlier)} ({earlier.manifest.database.revision}). It may be a copy of an old backup, or the "
            "cluster was restored in between"
        )
        next_step = "If the date is correct, add it to the file name, for example etcd-2026-08-20T03:00:00Z.db"
    elif not catalogue.counts(newest):
        reason = (
            f"it has {count(newest.manifest.database.live_keys, 'key')} and {_file_name(good)} has "
            f"{good.manifest.database.live_keys}. The cluster appears to have been bootstrapped again without its data"
        )
        next_step = "Check whether the cluster lost its data, and keep the older backup until you know"
    else:
        return
    yield Finding(
        "watch.newer_file_not_used",
        Severity.INFO,
        f"{_file_name(newest)} is intact and has a later date, but it is not the newest good backup: {reason}",
        next_step,
        evidence={"files": len(newer), "newest": _file_name(newest)},
    )


def _file_name(snapshot: Snapshot) -> str:
    file = snapshot.manifest.watched
    return plain(file.name) if file is not None else str(snapshot.id)


def _judge_token(ledger: WatchLedger) -> Iterator[Finding]:
    token = ledger.server_token
    if token is None or token.fits:
        return
    severity, step = (
        Severity.WARNING,
        f"Compare the one that the servers have, {_TOKEN_FILE}: etcd-dr watch --token-file FILE",
    )
    if token.is_for_agents:
        summary = (
            "the token at hand is for agents, and opens none of these backups: a restore needs that of the servers"
        )
    elif token.fits is False:
        summary = (
            "the server token at hand does not open these backups: their certificates are encrypted with another one"
        )
    else:
        severity = Severity.INFO
        summary = "a restore of k3s or RKE2 needs the server token beside the backup, and none was compared"
        step = f"Keep a copy of {_TOKEN_FILE} outside the cluster; compare it: etcd-dr watch --token-file FILE"
    yield Finding("watch.server_token", severity, summary, step, evidence={"needed": ", ".join(token.names)})


def _bad_since(newer: tuple[BadFile, ...]) -> Finding:
    newest, first = newer[0], newer[-1]
    kinds = {file.fault for file in newer}
    when = f"{first.taken_at:%A, %Y-%m-%d %H:%M} UTC"
    if len(newer) == 1:
        what = _reason_of(newest) if newest.fault == "NOT READ" else plain(newest.name)
        summary = f"the newest file {_KINDS[newest.fault][0]}: {what}"
    elif all(file.is_unread for file in newer):
        summary = f"the {len(newer)} newest files could not be read: {_reason_of(newest)}"
    else:
        what = _KINDS[newest.fault][1] if len(kinds) == 1 else "files that are of no use"
        summary = f"the other tool has been writing {what} since {when}: {len(newer)} so far"
    is_serious = len(newer) > 1 and not all(file.may_be_good for file in newer)
    severity = Severity.CRITICAL if is_serious else Severity.WARNING
    return Finding("watch.bad_files", severity, summary, _step_for(newest), evidence=_evidence(newer))


def _reason_of(file: BadFile) -> str:
    return f"{plain(file.name)}: {plain(file.reason)}"


def _step_for(file: BadFile) -> str:
    return (file.next_step if file.fault == "NOT READ" else "") or _STEPS[file.fault]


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
            first, *others = map(_beside_the_files, _judge_nothing_good(ledger, limit=limit, resting=resting))
            return cls(first.summary, (first, *others))
        findings = [*_judge_age(good, now=now, interval=interval, thresholds=thresholds)]
        findings += map(_beside_the_files, judge_files(ledger, good_at=good.taken_at))
        findings += judge_padding(catalogue)
        findings += _explain_newer_files(good, catalogue, now=now)
        if failed_drill is not None:
            summary = f"a recovery from the newest good one failed: {failed_drill.detail}"
            findings.append(Finding("drill.failed", Severity.CRITICAL, summary, ""))
        return cls(_summary(good, catalogue, ledger, now=now), tuple(findings))


def _beside_the_files(finding: Finding) -> Finding:
    """Return it for who sees each file already."""
    return replace(finding, next_step=finding.next_step.removesuffix(_SEE).rstrip(". "))


def _judge_nothing_good(ledger: WatchLedger, *, limit: int, resting: int) -> Iterator[Finding]:
    """Yield first what answers the question."""
    read, is_all = len(ledger.faulty), not ledger.beyond_limit
    if read and all(file.fault == "NO KEY" for file in ledger.faulty):
        whose = (
            "the backup here is"
            if read == 1 and is_all
            else f"the {read} {'' if is_all else 'newest '}backups here are"
        )
        summary = f"{whose} encrypted, and no key at hand opens {'it' if read == 1 else 'them'}"
        yield Finding("watch.bad_files", Severity.UNKNOWN, summary, _STEPS["NO KEY"], evidence=_evidence(ledger.faulty))
        return
    if resting and not read:
        summary = (
            f"{count(resting, 'file')} written to within the last minute, and nothing else: they may not be whole yet"
        )
        yield Finding("watch.none", Severity.UNKNOWN, summary, "Look again in a minute: etcd-dr watch")
        return
    if read and all(file.is_unread for file in ledger.faulty):
        newest = ledger.faulty[0]
        summary = f"none of the backups here could be read: {_reason_of(newest)}"
        yield Finding(
            "watch.bad_files", Severity.UNKNOWN, summary, _step_for(newest), evidence=_evidence(ledger.faulty)
        )
        return
    step = "Is it the right place? Where each tool leaves its backups: etcd-dr docs watching"
    if not is_all:
        step = f"Read older ones, too: etcd-dr watch --newest {min(10 * limit, limit + ledger.beyond_limit)}"
    summary = "there are no backups of etcd here"
    if read:
        summary = f"none of the {read} {'files' if is_all else 'newest files'} here is a good backup"
    yield Finding("watch.none", Severity.CRITICAL, summary, step)
    yield from judge_files(ledger, good_at=None)


def _judge_age(
    good: Snapshot, *, now: datetime, interval: timedelta | None, thresholds: Thresholds
) -> Iterator[Finding]:
    judged = judge_age(good.taken_at, now=now, interval=interval, thresholds=thresholds, is_external=True)
    if judged.is_well:
        return
    step, written = "Look at the log of the job that writes them", good.restorable_since
    if written - good.taken_at > timedelta(days=1):
        step = f"Its file was written {hours(now - written)} ago: is the clock right where it was taken, or is it a copy? {step}"
    summary = judged.summary.replace("newest proven snapshot", "newest good backup")
    if interval is None and judged.age is not None:
        step += ". If the job runs less often than daily, set `schedule` for the cluster in the configuration file"
    yield Finding("snapshot.stale", judged.severity, summary, step)


def _summary(good: Snapshot, catalogue: Catalogue, ledger: WatchLedger, *, now: datetime) -> str:
    old, newer = hours(now - good.taken_at), ledger.since(good.taken_at)
    if newer:
        files = "a newer file" if len(newer) == 1 else f"{len(newer)} newer files"
        fate = (
            "could not be read"
            if all(file.is_unread for file in newer)
            else f"{'is' if len(newer) == 1 else 'are'} of no use"
        )
        return f"the newest good backup is {old} old, and {files} {fate}"
    read = len(catalogue.snapshots) + sum(not file.is_unread for file in ledger.faulty)
    whole = sum(each.is_proven for each in catalogue.snapshots)
    return f"the newest good backup is {old} old; {whole} of {read} that were read {'is' if read == 1 else 'are'} whole"
