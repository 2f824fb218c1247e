"""The `etcd-dr snapshot status` command, which inspects a database file or a restore point.

Scripts often check plain files in bulk, so these take a fast path that does not load pydantic, the configuration or a
store. `cli/snapshots/inspection.py` handles all other inputs.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from stat import S_ISREG

import click

from etcd_dr.boltdb import examine, padded_end
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page, StyledText, hint_block, key_value_table, table
from etcd_dr.cli.parameters import PATH, read_at_option
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, read_revision_option
from etcd_dr.cli.snapshots.usage import usage_page
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.file_status import file_status_document
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import DatabaseStatus, Examination
from etcd_dr.domain.external_backups.file_kind import (
    HEAD_BYTES,
    TAIL_BYTES,
    FileFormat,
    FileKind,
    InspectedFile,
    detect_file_kind,
)
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, UsageError


@click.command("snapshot status", cls=Command, when_stopped=READ_ONLY_HINT)
@click.argument(
    "file",
    metavar="[FILE]",
    type=PATH,
    required=False,
    help="Snapshot file or member database file, optionally compressed or encrypted. From a directory or an archive, "
    "the newest intact backup is checked.",
)
@read_at_option
@read_revision_option
@click.option(
    "--full",
    is_flag=True,
    help="Verify the checksum regardless of the file size. Also show the HashKV and a breakdown of space usage.",
)
@pass_invocation
def status(invocation: Invocation, *, file: Path | None, at: str | None, revision: int | None, full: bool) -> int:
    """Check a database file and print its statistics.

    Reads and checks every page and record. Prints the hash, revision, key count and size as etcdutl does. Also prints
    the members, alarms, versions and the location of any damage. The output includes both the record count (the key
    count in etcdutl 3.5) and the live key count (the key count in etcdutl 3.6). With --at, the command builds the
    database for that point in time from the store.

    A flipped bit inside a value can be detected only by the SHA-256 checksum at the end of the file. By default, the
    checksum is verified for files of up to 48 MiB. For larger files, specify --full. Verifying the checksum takes at
    least half of the total run time.

    Exit status: 65 if the file is damaged.

    Examples:
      # Check a snapshot file
      etcd-dr snapshot status backup.db

      # Check a large file, including its checksum
      etcd-dr snapshot status backup.db --full
    """
    if file is None and (at, revision) == (None, None):
        raise UsageError(
            "missing argument 'FILE'",
            next_step="Specify a file, or a point in time with --at TIME. See `etcd-dr snapshot status --help`.",
        )
    if file is not None and (at, revision) != (None, None):
        raise UsageError(
            "these arguments cannot be used together",
            subject="FILE and --at or --at-revision",
            next_step="Specify either a file, or a time or revision.",
        )
    inspected = None
    if file is not None and not full and invocation.options.specified().keys() <= {"output", "quiet"}:
        inspected = _examine_plain(file)
    if inspected is None:
        # Imported here to keep pydantic out of the fast path.
        from etcd_dr.cli.snapshots.inspection import examine_file, examine_selected_restore_point

        if file is not None:
            inspected = examine_file(invocation, file, full=full)
        else:
            inspected = examine_selected_restore_point(
                invocation, RestorePointOptions(at=at, revision=revision), full=full
            )
    print_file_status(invocation, inspected)
    return 0 if inspected.examination.is_intact else SnapshotDamaged.exit_status


def print_file_status(invocation: Invocation, inspected: InspectedFile) -> None:
    invocation.print_result(lambda: file_status_document(inspected), status_page(inspected))


def _examine_plain(path: Path) -> InspectedFile | None:
    """Inspect an uncompressed, unencrypted database file without loading the configuration.

    Returns None if the file has another format or cannot be inspected. In that case, the caller falls back to the
    general inspection code, which reports any error.
    """
    kind = detect_plain_database(path)
    if kind is None:
        return None
    try:
        examination = examine(path, with_usage=None, check_trailer=None)
    except EtcdDrError:
        return None
    return InspectedFile(path, kind, (), examination.file_size_bytes, examination)


def detect_plain_database(path: Path) -> FileKind | None:
    """Return the file type for a plain database (not compressed, encrypted or padded), or None otherwise."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # Opening a FIFO must not block.
    except (OSError, ValueError):
        return None
    try:
        file_stat = os.fstat(fd)
        if not S_ISREG(file_stat.st_mode):
            return None
        head = os.pread(fd, HEAD_BYTES, 0)
        tail = os.pread(fd, TAIL_BYTES, max(0, file_stat.st_size - TAIL_BYTES))
    except OSError:
        return None
    finally:
        os.close(fd)
    kind = detect_file_kind(head=head, tail=tail, size_bytes=file_stat.st_size)
    if kind.format not in (FileFormat.SNAPSHOT, FileFormat.DATABASE):
        return None
    return kind if padded_end(path) is None else None


def status_page(inspected: InspectedFile) -> Page:
    examination = inspected.examination
    yield key_value_table(_file_rows(inspected))
    for warning in inspected.warnings:
        yield ""
        yield f"warning: {warning.summary}", "doubtful"
        yield hint_block(warning.next_step)
    usage = examination.status.usage if examination.status is not None else None
    if usage is not None and usage.table is not None:
        yield ["", *usage_page(usage.table)]
    elif examination.is_intact:
        yield "space usage was not calculated because the database is large. Use --full to calculate it"
    if examination.findings:
        rows = (
            (
                (damage.severity.value, "bad" if damage.is_error else "doubtful"),
                damage.code,
                damage.location,
                damage.detail,
            )
            for damage in examination.findings
        )
        yield ["", table(("SEVERITY", "CODE", "LOCATION", "DETAIL"), rows)]
    if examination.suppressed_finding_count:
        yield f"and {format_count(examination.suppressed_finding_count, 'more finding')}"


def _file_rows(inspected: InspectedFile) -> Iterator[tuple[str, str | StyledText]]:
    yield "file", str(inspected.path)
    yield "type", inspected.kind.description
    if inspected.layers:
        yield "encoding", ", ".join(inspected.layers)
    if inspected.examination.status is not None:
        yield from _database_rows(inspected.examination.status)
    yield "verdict", _verdict(inspected.examination)


def _database_rows(status: DatabaseStatus) -> Iterator[tuple[str, str | StyledText]]:
    live = "" if status.live_key_count is None else f", {status.live_key_count} live (as reported by etcdutl 3.6)"
    yield "hash", f"{status.status_hash:x}"
    yield "revision", str(status.revision)
    yield "total keys", f"{format_count(status.record_count, 'record')} (as reported by etcdutl 3.5){live}"
    yield "total size", format_size(status.total_size_bytes)
    yield "compacted at", "never" if status.compact_revision < 0 else str(status.compact_revision)
    if status.hash_kv is not None:
        yield "HashKV", f"{status.hash_kv.hash} at revision {status.hash_kv.revision}"
    for member in status.members:
        learner = ", learner" if member.is_learner else ""
        yield (
            "member",
            f"{member.name or 'not started'} {format_etcd_id(member.id)}{learner} {' '.join(member.peer_urls)}",
        )
    for alarm in status.alarms:
        message = f"{alarm.kind} on member {format_etcd_id(alarm.member_id)} (stays active after a restore)"
        yield "alarm", (message, "doubtful")
    yield "auth", "enabled" if status.auth_enabled else "disabled"
    storage = status.storage_version or "3.5 or older"
    yield "version", f"cluster {status.cluster_version or 'unknown'}, storage {storage}"
    yield "leases", str(status.lease_count)


def _verdict(examination: Examination) -> str | StyledText:
    if not examination.is_intact:
        finding_count = len(examination.errors) + examination.suppressed_finding_count
        return (f"DAMAGED: {format_count(finding_count, 'finding')}", "bad")
    trailer = {True: "valid", False: "INVALID", None: "not checked (use --full)"}[examination.trailer.matches]
    message = (
        f"checksum {trailer}"
        if examination.trailer.present
        else "no checksum (normal for a file from a data directory)"
    )
    return (f"intact: all pages read, {message}", "good")
