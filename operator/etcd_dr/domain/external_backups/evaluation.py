"""Findings about problems that would affect a restore from external backups.

`snapshot verify-external`, health checks and readiness checks all use `evaluate_external_files`, so they report the
same problems.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import PurePosixPath

from etcd_dr.domain.external_backups.ledger import BadFile, ExternalBackupLedger
from etcd_dr.domain.external_backups.padding import PaddingWarning, check_padding
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable, format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

WAL_WRITES_LABEL = "import.wal_writes"
"""The label of a copied data directory whose WAL has writes that its database lacks: a count, or `unknown`."""

_FAULT_DESCRIPTIONS = {
    "EMPTY": ("is empty", "empty files"),
    "DAMAGED": ("is damaged or truncated", "damaged or truncated files"),
    "NO DATABASE": ("contains no etcd database", "files without an etcd database"),
    "UNSUPPORTED": ("is in an unsupported format", "files in an unsupported format"),
    "NO KEY": ("cannot be decrypted with the available keys", "files that cannot be decrypted with the available keys"),
    "NO ACCESS": ("is not readable (permission denied)", "files that are not readable (permission denied)"),
    "NOT READ": ("could not be read", "files that could not be read"),
}
_LIST_FILES_HINT = hint("Show the status of each file:", ShellCommand("etcd-dr snapshot verify-external"))
_NEXT_STEPS = {
    "EMPTY": "Check the log of the backup job, and the free disk space on its machine.",
    "DAMAGED": "Check the log of the backup job to see whether it was interrupted while writing.",
    "NO DATABASE": "Check the log of the backup job for a failed snapshot command.",
    "UNSUPPORTED": hint("Extract the file, then check the database:", ShellCommand("etcd-dr snapshot status FILE")),
    "NO KEY": hint(
        "To monitor these backups, add the private key to encryption.identity_files. To check them once, run this "
        "command on a machine that has the key:",
        ShellCommand("etcd-dr snapshot verify-external --identity KEYFILE"),
    ),
    "NOT READ": "",
    "NO ACCESS": (
        "Grant etcd-dr permission to read these files. Check the file owner and mode, or the bucket's read "
        "permission (s3:GetObject on S3)."
    ),
}
_FAULTS_WITH_DETAILS = ("EMPTY", "DAMAGED", "NO DATABASE", "NOT READ")
"""The kinds of file problems for which the hint also directs the user to the list of backup files."""
_TOKEN_FILE = "/var/lib/rancher/{k3s,rke2}/server/token"  # noqa: S105 - a path, not a secret


def evaluate_external_files(
    ledger: ExternalBackupLedger, *, last_good_at: datetime | None, are_files_listed: bool = False
) -> Iterator[Finding]:
    """Yield a finding for each problem with the external backup files.

    The findings cover unusable files, backups of different clusters in the same location, and problems with the k3s or
    RKE2 server token. Set `are_files_listed` to true if the command's output already lists each file.
    """
    list_hint = "" if are_files_listed else _LIST_FILES_HINT
    newer = ledger.failed_since(last_good_at)
    if newer:
        yield _recent_failures_finding(newer, list_hint)
    elif ledger.failed_backups:
        newest = ledger.failed_backups[0]
        files = format_count(len(ledger.failed_backups), "older file")
        subject = singular_or_plural(len(ledger.failed_backups), "The file", "The newest of these files")
        summary = f"{files} cannot be used. {subject} {_FAULT_DESCRIPTIONS[newest.fault][0]}"
        next_step = list_hint
        if all(file.is_unreadable for file in ledger.failed_backups):
            summary = f"{files} could not be read: {describe_failure(newest)}"
            next_step = next_step_for(newest, list_hint)
        yield Finding(
            "watch.bad_files", Severity.INFO, summary, next_step, evidence=bad_file_evidence(ledger.failed_backups)
        )
    if ledger.clusters:
        first, *others = (
            f"{', '.join(map(escape_unprintable, cluster.members[:3]))} ({escape_unprintable(cluster.files)}…)"
            for cluster in ledger.clusters
        )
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
    yield from _evaluate_token(ledger)


def find_padding_warning(snapshot: Snapshot) -> PaddingWarning | None:
    file = snapshot.summary.external_file
    if file is None or not snapshot.is_verified:
        return None
    if file.store.startswith("file://"):
        return check_padding(snapshot.manifest.stages, file.store.removeprefix("file://") + file.name)
    warning = check_padding(snapshot.manifest.stages, PurePosixPath(file.name).name)
    if warning is None:
        return None
    return replace(
        warning, next_step=hint(f"Download {escape_unprintable(file.store + file.name)}.", warning.next_step)
    )


def evaluate_padding(catalog: Catalog) -> Iterator[Finding]:
    padded = [
        (snapshot, warning) for snapshot in catalog.snapshots if (warning := find_padding_warning(snapshot)) is not None
    ]
    if not padded:
        return
    good = catalog.newest_verified
    snapshot, warning = next((pair for pair in padded if pair[0] is good), padded[-1])
    summary = f"{backup_file_name(snapshot)} is intact, but {warning.summary}"
    if len(padded) > 1:
        summary += f" ({len(padded)} backups are affected)"
    yield Finding(
        "watch.padded",
        Severity.WARNING if snapshot is good else Severity.INFO,
        summary,
        warning.next_step,
        evidence={"files": len(padded), "newest": backup_file_name(snapshot)},
    )


def evaluate_wal_writes(catalog: Catalog) -> Iterator[Finding]:
    snapshot = catalog.newest_verified
    if snapshot is None or (count := snapshot.summary.labels.get(WAL_WRITES_LABEL)) is None:
        return
    writes = f"up to {format_count(int(count), 'write')}" if count.isdecimal() else "an unknown number of writes"
    yield Finding(
        "watch.wal_writes",
        Severity.INFO,
        f"the WAL of {backup_file_name(snapshot)} has {writes} that its database lacks. A restore of this backup "
        "uses only the database",
        hint(
            "To recover these writes, import the archive or the data directory before you restore:",
            ShellCommand("etcd-dr snapshot import FILE"),
        ),
        evidence={"newest": backup_file_name(snapshot), "writes": count},
    )


def backup_file_name(snapshot: Snapshot) -> str:
    file = snapshot.summary.external_file
    return escape_unprintable(file.name) if file is not None else str(snapshot.id)


def _evaluate_token(ledger: ExternalBackupLedger) -> Iterator[Finding]:
    token = ledger.server_token
    if token is None or token.fits:
        return
    severity = Severity.WARNING
    next_step = hint(
        f"Copy the token from {_TOKEN_FILE} on a server, then check it:",
        ShellCommand("etcd-dr snapshot verify-external --token-file FILE"),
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
        next_step = hint(
            f"Keep a copy of {_TOKEN_FILE} outside the cluster. Check that the copy matches the backups:",
            ShellCommand("etcd-dr snapshot verify-external --token-file FILE"),
        )
    yield Finding("watch.server_token", severity, summary, next_step, evidence={"needed": ", ".join(token.names)})


def _recent_failures_finding(newer: tuple[BadFile, ...], list_hint: str) -> Finding:
    newest = newer[0]
    oldest = newer[-1]
    faults = {file.fault for file in newer}
    since = f"{oldest.taken_at:%A, %Y-%m-%d %H:%M} UTC"
    if len(newer) == 1:
        description = describe_failure(newest) if newest.fault == "NOT READ" else escape_unprintable(newest.name)
        summary = f"the newest file {_FAULT_DESCRIPTIONS[newest.fault][0]}: {description}"
    elif all(file.is_unreadable for file in newer):
        summary = f"the {len(newer)} newest files could not be read: {describe_failure(newest)}"
    else:
        description = _FAULT_DESCRIPTIONS[newest.fault][1] if len(faults) == 1 else "unusable files"
        summary = f"the backup job has written {len(newer)} {description} since {since}"
    is_serious = len(newer) > 1 and not all(file.may_be_good for file in newer)
    severity = Severity.CRITICAL if is_serious else Severity.WARNING
    return Finding(
        "watch.bad_files", severity, summary, next_step_for(newest, list_hint), evidence=bad_file_evidence(newer)
    )


def describe_failure(file: BadFile) -> str:
    return f"{escape_unprintable(file.name)}: {escape_unprintable(file.reason)}"


def next_step_for(file: BadFile, list_hint: str) -> str:
    if file.fault == "NOT READ" and file.next_step:
        return file.next_step
    return hint(_NEXT_STEPS[file.fault], list_hint if file.fault in _FAULTS_WITH_DETAILS else None)


def bad_file_evidence(files: tuple[BadFile, ...]) -> dict[str, EvidenceValue]:
    return {
        "files": len(files),
        "newest": escape_unprintable(files[0].name),
        "reason": escape_unprintable(files[0].reason),
    }
