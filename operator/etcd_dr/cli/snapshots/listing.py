"""The `etcd-dr snapshot list` command.

To stay fast with thousands of snapshots, the command reads only snapshot summaries and streams its JSON output. It
determines the point-in-time recovery window and the status of the change log from the names of the stored objects,
without downloading them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from itertools import islice, pairwise

import click

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster_for_reading
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, Cell, LongDocument, Page, Table, hint_block, table
from etcd_dr.cli.parameters import POSITIVE
from etcd_dr.cli.snapshots.formatting import signer_cell, verification_cell
from etcd_dr.cli.snapshots.selection import find_change_log
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.changes import ChangeLogCoverageDocument, CoveredRangeDocument
from etcd_dr.documents.snapshot_list import (
    HiddenWarningDocument,
    ListedSnapshotDocument,
    ListedStoreDocument,
    NearbyClusterDocument,
    SnapshotListDocument,
)
from etcd_dr.documents.snapshots import (
    HiddenCheckFailureDocument,
    HiddenSnapshotDocument,
    NeededKeyDocument,
    SnapshotDocument,
    UncommittedEntryDocument,
    UnreadableEntryDocument,
    VanishedSnapshotDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.clock_skew import format_table_age
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.cautions import CautionKind
from etcd_dr.domain.snapshots.data_age import format_data_age
from etcd_dr.domain.snapshots.evaluation import evaluate_hidden
from etcd_dr.domain.snapshots.keys import AvailableKeys, NeededKey, needed_keys
from etcd_dr.domain.snapshots.selection import describe_all_unsigned
from etcd_dr.domain.snapshots.signature_findings import evaluate_signatures
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_duration, format_size, format_timestamp
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.catalog import read_catalog

_MAX_GAPS = 5


def _coverage_document(log: ChangeLog | None, catalog: Catalog, *, now: datetime) -> ChangeLogCoverageDocument | None:
    if log is None or not log.spans:
        return None
    return ChangeLogCoverageDocument(
        is_recorded=log.is_recording(now=now),
        covered=tuple(map(CoveredRangeDocument.of, reversed(log.recovery_windows(catalog.snapshots)))),
    )


def _coverage_page(invocation: Invocation, log: ChangeLog | None, catalog: Catalog, *, now: datetime) -> Page:
    if log is None or not log.spans:
        return
    covered = log.recovery_windows(catalog.snapshots)[::-1]
    if not covered:
        yield "point-in-time recovery is not available: none of these snapshots is a base snapshot for the change log"
        return
    window = replace(covered[0], since=covered[-1].since)
    yield f"the change log covers {window.describe(now=now)}"
    for later, earlier in islice(pairwise(covered), _MAX_GAPS):
        length = format_duration(later.since - earlier.until)
        yield f"  gap from {format_timestamp(earlier.until)} to {format_timestamp(later.since)} ({length})"
    if len(covered) - 1 > _MAX_GAPS:
        yield f"  {format_count(len(covered) - 1 - _MAX_GAPS, 'older gap')} not shown (use -o json)"
    if not log.is_recording(now=now):
        yield hint_block(
            invocation.hints.complete(
                hint("recording has stopped. To find the cause, run:", ShellCommand("etcd-dr status health"))
            ),
            label="  ",
        )


@click.command("snapshot list", cls=Command, when_stopped=READ_ONLY_HINT)
@click.option("--limit", "-n", type=POSITIVE, metavar="N", show_default="all", help="List only the N latest snapshots.")
@pass_invocation
def list_snapshots(invocation: Invocation, *, limit: int | None) -> None:
    """List the snapshots in the store, newest first.

    Each snapshot is shown with its verification level (`stored`, `intact`, `consistent` or `restorable`), or is marked
    `DAMAGED`. The labels `DATA MISSING` and `SIZE DIFFERS` mean that the snapshot's data is missing or truncated.

    The output also shows any other objects stored alongside the snapshots, the point-in-time recovery window, and the
    snapshots that no available key can decrypt. If the selected cluster has no snapshots, the output lists the other
    clusters that have snapshots in the store.

    Examples:
      # List the five latest snapshots
      etcd-dr snapshot list --limit 5

      # List the snapshots in a bucket as JSON
      etcd-dr snapshot list --store s3://backups/etcd -o json
    """
    with open_cluster_for_reading(invocation) as access:
        catalog = read_catalog(access.archive, newest=limit)
        url = access.store.url(access.layout.root)
        log = find_change_log(invocation, access)
        has_failed_store = any(store.failure for store in catalog.stores)
        elsewhere: tuple[NearbyClusterDocument, ...] = ()
        suggestions: list[str] = []
        foreign_backups = ""
        if not (catalog.all_snapshots or has_failed_store):
            # Listing a directory that has snapshots must not load the configuration models.
            from etcd_dr.cli.foreign_backups import describe_foreign_backups
            from etcd_dr.cli.nearby_clusters import find_snapshots_nearby, suggest_clusters

            nearby = list(find_snapshots_nearby(invocation, access.target, access.archive))
            elsewhere = tuple(NearbyClusterDocument(cluster=cluster.name, store=cluster.url) for cluster in nearby)
            suggestions = suggest_clusters(nearby)
            command = "etcd-dr snapshot verify-external {}"
            foreign_backups = describe_foreign_backups(access.target, access.store, access.context, command=command)
        keys = find_needed_keys(access, catalog.trusted)
        with_signers = access.store.signatures.are_required
    now = access.context.clock.now()
    listed = catalog.all_snapshots[-limit:] if limit else catalog.all_snapshots

    def page() -> Page:
        if listed:
            yield _snapshot_table(listed, catalog, with_signers=with_signers, now=now)
            yield from _damaged_copies_page(invocation, listed)
        elif catalog.stores and not catalog.hidden:
            names = " or ".join(store.name for store in catalog.stores if store.failure is None)
            yield f"no snapshots found for cluster {catalog.cluster} in store {names}"
        elif not catalog.hidden:
            yield f"no snapshots found for cluster {catalog.cluster} in {access.shell_url(access.layout.root)}"
            if access.target.external_backups is not None:
                advice = hint("To check the external backups, run:", ShellCommand("etcd-dr snapshot verify-external"))
                yield hint_block(invocation.hints.complete(advice), label="")

        if foreign_backups:
            yield hint_block(invocation.hints.without_store().complete(foreign_backups), label="")
        yield from _move_page(catalog)
        yield from _hidden_page(invocation, catalog)
        yield from _explain_cautions(listed, catalog)
        yield from _coverage_page(invocation, log, catalog, now=now)
        for advice in suggestions:
            yield hint_block(invocation.hints.complete(advice), label="")
        for key in keys:
            yield hint_block(invocation.hints.complete(hint(f"{key.summary}.", key.next_step)), label="")
        if catalog.unsigned or catalog.vanished:
            yield from _signature_problems_page(invocation, catalog)
        yield from _incomplete_entries_page(catalog, now=now)

    def document() -> LongDocument:
        failure = catalog.hidden_check_failure
        listing = SnapshotListDocument(
            cluster=catalog.cluster,
            store=url,
            stores=tuple(map(ListedStoreDocument.of, catalog.stores)),
            snapshots=(),  # The snapshots are streamed below to limit memory use.
            unsigned=tuple(map(SnapshotDocument.of, reversed(catalog.unsigned))),
            vanished=tuple(map(VanishedSnapshotDocument.of, reversed(catalog.vanished))),
            hidden=tuple(map(HiddenSnapshotDocument.of, reversed(catalog.hidden))),
            hidden_check_failure=HiddenCheckFailureDocument.of(failure) if failure is not None else None,
            unreadable=tuple(map(UnreadableEntryDocument.of, catalog.unreadable)),
            uncommitted=tuple(map(UncommittedEntryDocument.of, catalog.uncommitted)),
            hidden_warning=_hidden_document(invocation, catalog),
            elsewhere=elsewhere,
            needed_keys=tuple(map(NeededKeyDocument.of, keys)),
            changes=_coverage_document(log, catalog, now=now),
        )
        snapshots = (
            ListedSnapshotDocument.with_caution(snapshot, catalog.cautions.get(snapshot.summary.id))
            for snapshot in reversed(catalog.trusted)
        )
        return LongDocument(listing, "snapshots", snapshots)

    invocation.print_result(document, page())


def _move_page(catalog: Catalog) -> Page:
    if catalog.move is not None:
        yield f"warning: {catalog.move.description}", STATUS_STYLES[Severity.WARNING]


def _snapshot_table(snapshots: Sequence[Snapshot], catalog: Catalog, *, with_signers: bool, now: datetime) -> Table:
    with_versions = any(snapshot.summary.kubernetes_versions for snapshot in snapshots)
    rows = (
        (
            snapshot.summary.id,
            format_data_age(snapshot, now=now),
            str(snapshot.summary.revision),
            format_size(snapshot.summary.database_bytes),
            verification_cell(snapshot),
            *([", ".join(snapshot.summary.kubernetes_versions) or "unknown"] if with_versions else []),
            *([signer_cell(snapshot)] if with_signers else []),
            *([_stores_cell(snapshot)] if catalog.stores else []),
            _notes_cell(snapshot, catalog),
        )
        for snapshot in reversed(snapshots)
    )
    headings = (
        "ID",
        "AGE",
        "REVISION",
        "DATABASE",
        "VERIFIED",
        *(["KUBERNETES"] if with_versions else []),
        *(["SIGNED BY"] if with_signers else []),
        *(["STORES"] if catalog.stores else []),
        "",
    )
    return table(headings, rows, right=headings[1:4])


def _stores_cell(snapshot: Snapshot) -> Cell:
    names = ", ".join(
        f"{location.store} (DAMAGED)" if location.damage else location.store for location in snapshot.locations
    )
    return (names, "bad") if _has_damaged_copy(snapshot) else names


def _has_damaged_copy(snapshot: Snapshot) -> bool:
    return any(location.damage for location in snapshot.locations)


def _damaged_copies_page(invocation: Invocation, listed: Sequence[Snapshot]) -> Page:
    affected = [snapshot for snapshot in listed if _has_damaged_copy(snapshot) and not snapshot.is_damaged]
    if affected:
        advice = hint(
            f"Found a damaged copy of {format_count(len(affected), 'snapshot')}. Restores use another store. Show the cause:",
            ShellCommand(f"etcd-dr snapshot show {affected[-1].id}"),
        )
        yield hint_block(invocation.hints.complete(advice), label="")


def _incomplete_entries_page(catalog: Catalog, *, now: datetime) -> Page:
    for entry in catalog.unreadable:
        yield f"unreadable: {entry.name}: {entry.reason}"
    for upload in catalog.uncommitted:
        objects = f"{format_count(upload.object_count, 'object')}, {format_size(upload.size_bytes)}"
        age = format_table_age(upload.newest_object_at, now=now)
        yield f"incomplete upload: {upload.name}: {objects}, {age} old"


def _notes_cell(snapshot: Snapshot, catalog: Catalog) -> Cell:
    marks = ["pinned"] if snapshot.is_pinned else []
    if snapshot.is_archived:
        marks.append("archived")
    if snapshot.summary.may_lag:
        marks.append("may lag")
    if caution := catalog.cautions.get(snapshot.summary.id):
        return (", ".join([CautionKind(caution.code).label, *marks]), "doubtful")
    return ", ".join(marks)


def _hidden_page(invocation: Invocation, catalog: Catalog) -> Page:
    if (finding := evaluate_hidden(catalog)) is not None:
        yield f"warning: {finding.summary}", STATUS_STYLES[finding.severity]
        yield hint_block(invocation.hints.complete(finding.next_step), label="  next: ")


def _hidden_document(invocation: Invocation, catalog: Catalog) -> HiddenWarningDocument | None:
    if (finding := evaluate_hidden(catalog)) is None:
        return None
    next_step = invocation.hints.complete(finding.next_step)
    return HiddenWarningDocument(code=finding.code, summary=finding.summary, next_step=next_step)


def _explain_cautions(listed: Sequence[Snapshot], catalog: Catalog) -> Page:
    cautions = (catalog.cautions.get(snapshot.summary.id) for snapshot in listed)
    for kind, message in {CautionKind(caution.code): caution.summary for caution in cautions if caution}.items():
        yield f"{kind.label}: {message}"
    if any(snapshot.is_archived for snapshot in listed):
        yield "archived: the snapshot can be read only if it has been rehydrated. See `etcd-dr docs store-support`"


def _signature_problems_page(invocation: Invocation, catalog: Catalog) -> Page:
    problems = [(problem.summary, problem.next_step) for problem in evaluate_signatures(catalog)]
    if catalog.unsigned and not catalog.snapshots:
        problems.append(describe_all_unsigned(catalog))
    for summary, next_step in problems:
        yield summary
        yield hint_block(invocation.hints.complete(next_step), label="  next: ")


def find_needed_keys(access: ClusterAccess, snapshots: Sequence[Snapshot]) -> tuple[NeededKey, ...]:
    if not any(snapshot.recipient_sets for snapshot in snapshots):
        return ()
    if not (access.has_settings and access.target.has_encryption_keys):
        return needed_keys(snapshots, AvailableKeys(frozenset(), (), frozenset()))
    # pyrage is needed only if there are keys to read.
    from etcd_dr.adapters.identity_files import known_keys

    return needed_keys(snapshots, known_keys(access.target.encryption))
