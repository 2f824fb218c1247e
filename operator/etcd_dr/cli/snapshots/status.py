"""`etcd-dr snapshot status`: examine a database by itself: a file, or any moment.

A plain file is the common case, and scripts ask for many. So it is read without configuration, store and their libraries,
which this module never loads; `verify` has the rest.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from stat import S_ISREG
from typing import TYPE_CHECKING

from etcd_dr.cli.output import Page, Word, facts, hint_block, table
from etcd_dr.cli.snapshots.usage import usage_page
from etcd_dr.commands import Meant, SnapshotStatus
from etcd_dr.domain.text import count
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, UsageError

if TYPE_CHECKING:
    from etcd_dr.cli.run import Run
    from etcd_dr.domain.database import DatabaseStatus, Examination
    from etcd_dr.domain.watched.file_kind import FileKind, InspectedFile


def status(run: Run, options: SnapshotStatus) -> int:
    if options.file is None and (options.at, options.revision) == (None, None):
        raise UsageError(
            "missing argument 'FILE'",
            next_step="Specify a file, or a point in time with --at TIME. See `etcd-dr snapshot status --help`.",
        )
    if options.file is not None and (options.at, options.revision) != (None, None):
        raise UsageError(
            "these arguments cannot be used together",
            subject="FILE and --at or --at-revision",
            next_step="Specify either a file, or a time or revision.",
        )
    inspected = None
    if options.file is not None and not options.full and run.options.said().keys() <= {"output", "quiet"}:
        inspected = _examine_plain(options.file)
    if inspected is None:
        from etcd_dr.cli.snapshots.verify import examine_file, examine_moment

        meant = Meant(at=options.at, revision=options.revision)
        inspected = (
            examine_file(run, options.file, full=options.full)
            if options.file is not None
            else examine_moment(run, meant, full=options.full)
        )
    answer(run, inspected)
    return 0 if inspected.examination.is_intact else SnapshotDamaged.exit_status


def answer(run: Run, inspected: InspectedFile) -> None:
    """Print what was found."""
    from etcd_dr.domain.documents import as_document

    run.answer(
        lambda: as_document(inspected) | {"warnings": as_document(inspected.warnings)}, lambda: status_page(inspected)
    )


def _examine_plain(path: Path) -> InspectedFile | None:
    """Return what a plain database file tells; None: it is something else, or cannot be examined, and `verify` says why."""
    from etcd_dr.boltdb import examine
    from etcd_dr.domain.watched.file_kind import InspectedFile

    kind = plain_database(path)
    if kind is None:
        return None
    try:
        examination = examine(path, with_usage=None, check_trailer=None)
    except EtcdDrError:
        return None
    return InspectedFile(path, kind, (), examination.file_size_bytes, examination)


def plain_database(path: Path) -> FileKind | None:
    """Return what the file is if it is a database that nothing wraps."""
    from etcd_dr.domain.watched.file_kind import HEAD_BYTES, TAIL_BYTES, FileFormat, recognise

    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a pipe must not hold us up
    except (OSError, ValueError):
        return None
    try:
        facts = os.fstat(fd)
        if not S_ISREG(facts.st_mode):
            return None
        head, tail = os.pread(fd, HEAD_BYTES, 0), os.pread(fd, TAIL_BYTES, max(0, facts.st_size - TAIL_BYTES))
    except OSError:
        return None
    finally:
        os.close(fd)
    kind = recognise(head=head, tail=tail, size_bytes=facts.st_size)
    if kind.format not in (FileFormat.SNAPSHOT, FileFormat.DATABASE):
        return None
    from etcd_dr.boltdb import padded_end

    return kind if padded_end(path) is None else None


def status_page(inspected: InspectedFile) -> Page:
    """Yield what a database file tells, for people."""
    from etcd_dr.domain.text import count

    examination = inspected.examination
    yield facts(_facts(inspected))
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
            ((each.severity.value, "bad" if each.is_error else "doubtful"), each.code, each.where, each.detail)
            for each in examination.findings
        )
        yield ["", table(("SEVERITY", "CODE", "LOCATION", "DETAIL"), rows)]
    if examination.suppressed_finding_count:
        yield f"and {count(examination.suppressed_finding_count, 'more finding')}"


def _facts(inspected: InspectedFile) -> Iterator[tuple[str, str | Word]]:
    yield "file", str(inspected.path)
    yield "type", inspected.kind.description
    if inspected.layers:
        yield "encoding", ", ".join(inspected.layers)
    if inspected.examination.status is not None:
        yield from _status_facts(inspected.examination.status)
    yield "verdict", _verdict(inspected.examination)


def _status_facts(status: DatabaseStatus) -> Iterator[tuple[str, str | Word]]:
    from etcd_dr.domain.cluster import id_text
    from etcd_dr.domain.text import size

    live = "" if status.live_key_count is None else f", {status.live_key_count} live (as reported by etcdutl 3.6)"
    yield "hash", f"{status.status_hash:x}"
    yield "revision", str(status.revision)
    yield "total keys", f"{count(status.record_count, 'record')} (as reported by etcdutl 3.5){live}"
    yield "total size", size(status.total_size_bytes)
    yield "compacted at", "never" if status.compact_revision < 0 else str(status.compact_revision)
    if status.hash_kv is not None:
        yield "HashKV", f"{status.hash_kv.hash} at revision {status.hash_kv.revision}"
    for member in status.members:
        learner = ", learner" if member.is_learner else ""
        yield "member", f"{member.name or 'not started'} {id_text(member.id)}{learner} {' '.join(member.peer_urls)}"
    for alarm in status.alarms:
        told = f"{alarm.kind} on member {id_text(alarm.member_id)} (stays active after a restore)"
        yield "alarm", (told, "doubtful")
    yield "auth", "enabled" if status.auth_enabled else "disabled"
    storage = status.storage_version or "3.5 or older"
    yield "version", f"cluster {status.cluster_version or 'unknown'}, storage {storage}"
    yield "leases", str(status.lease_count)


def _verdict(examination: Examination) -> str | Word:
    from etcd_dr.domain.text import count

    if not examination.is_intact:
        found = len(examination.errors) + examination.suppressed_finding_count
        return (f"DAMAGED: {count(found, 'finding')}", "bad")
    trailer = {True: "valid", False: "INVALID", None: "not checked (use --full)"}[examination.trailer.matches]
    told = (
        f"checksum {trailer}"
        if examination.trailer.present
        else "no checksum (normal for a file from a data directory)"
    )
    return (f"intact: all pages read, {told}", "good")
