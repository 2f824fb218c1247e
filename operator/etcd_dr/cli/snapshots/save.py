"""The `etcd-dr snapshot save` command, which takes a snapshot and writes it to the store.

`save FILE` writes a plain file instead, as etcdctl does. The snapshot is first saved and verified in a temporary store
next to the file, so that a full disk is detected before an existing file is replaced. The file is written atomically,
and the temporary store is always removed.

If the cluster has copies, the snapshot is saved to the first usable store. It is copied to the other stores only after
it is committed, so a copy cannot delay the snapshot or cause it to fail.

`--from-data-dir` is intended for a Talos cluster in which etcd does not respond. It copies the database files directly
from the nodes and saves the best copy.
"""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click

from etcd_dr.adapters.reaper import Reaper
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.default_cluster import target_with_members
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Cell, Page, hint_block, key_value_table
from etcd_dr.cli.parameters import PATH, collect_options
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshots.formatting import format_snapshot_size, verification_cell, verification_table
from etcd_dr.cli.snapshots.parameters import label_option, no_copy_option, overwrite_option, reject_special_file
from etcd_dr.cli.stop_hints import LIST_SNAPSHOTS_HINT
from etcd_dr.config.model import CompressionSection, EncryptionSection
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.documents.records import VerificationDocument
from etcd_dr.documents.snapshot_commands import (
    DatabaseCopyDocument,
    DisasterCopyDocument,
    FailedAttemptDocument,
    SavePhaseDocument,
    SnapshotSaveDocument,
)
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import DISASTER_COPY_REASON
from etcd_dr.domain.text import format_count, format_duration, format_size
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    FileExists,
    FileUnreadable,
    ManifestInvalid,
    SnapshotVerificationFailed,
    StoreDenied,
    StoreError,
    StoreFull,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.stores import layout_of, open_store, with_keys
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import find_clusters
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.snapshots.retention_settings import configured_retention
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.transfer import fetch_snapshot

_EVENTS_SHOWN_IN_RESULT = (
    "snapshot.warning",
    "snapshot.member_refused",
    "snapshot.attempt_failed",
    "store.unconditional_commit",
    "prefix.claimed",
    "snapshot.committed",
    "key_files.do_not_open",
    "rebuild.incomplete",
)

_NOT_STORED_HINT = hint(
    "No snapshot was stored. Incomplete uploads are not listed, and a later `snapshot save` deletes them.",
    LIST_SNAPSHOTS_HINT,
)


@dataclass(frozen=True, kw_only=True)
class SnapshotSaveOptions:
    file: Path | None
    endpoint: str | None
    label: tuple[str, ...]
    overwrite: bool
    accept_new_cluster_id: bool
    accept_member_count: bool
    disaster_copy: bool
    no_copy: bool


@dataclass(frozen=True, slots=True)
class _SaveDestination:
    """A snapshot's destination store and optional export file."""

    access: ClusterAccess
    file: Path | None = None
    overwrite: bool = False

    def finish(self, snapshot: Snapshot) -> tuple[str, str]:
        """Export the snapshot to a file if requested.

        Returns the snapshot's location, formatted both for JSON output and for display.
        """
        if self.file is None:
            folder = self.access.layout.folder(snapshot.id)
            return self.access.store.url(folder), self.access.shell_url(folder)
        ports = self.access.toolset
        file = fetch_snapshot(
            ports.archive,
            snapshot.manifest,
            self.file,
            decoder=ports.decoder,
            files=ports.files,
            overwrite=self.overwrite,
        )
        return str(file.path), str(file.path)


@dataclass(frozen=True, slots=True)
class _SaveResult:
    document: SnapshotSaveDocument | DisasterCopyDocument
    page: Page
    exit_status: int = 0


@click.command("snapshot save", cls=Command, when_stopped=_NOT_STORED_HINT)
@click.argument(
    "file", metavar="[FILE]", type=PATH, required=False, help="Write the snapshot to this file instead of the store."
)
@click.option(
    "--endpoint", metavar="URL", show_default="selected automatically", help="Take the snapshot from this member."
)
@label_option
@overwrite_option
@click.option(
    "--accept-new-cluster-id",
    is_flag=True,
    help="Take the snapshot even if the cluster's data does not match the stored snapshots. This marks the "
    "current data as correct, so the option is needed only once.",
)
@click.option(
    "--accept-member-count",
    is_flag=True,
    help="Record the current number of voting members as the intended size. This clears the warning about a cluster "
    "that has shrunk.",
)
@click.option(
    "--from-data-dir",
    "disaster_copy",
    is_flag=True,
    help="Copy the database files from the nodes if etcd is not responding. Talos only.",
)
@no_copy_option
@collect_options("options", SnapshotSaveOptions)
@pass_invocation
def save(invocation: Invocation, options: SnapshotSaveOptions) -> int:
    """Take a snapshot, verify it and store it.

    etcd-dr selects the most suitable member, and stores the snapshot only after verifying its integrity. The
    verification level `consistent` means that the snapshot's hash matches the hash of the live members.

    If the cluster has copies, each store then receives the backups that it lacks. If the main store is unusable, the
    snapshot is saved to a copy. A failed store causes a warning, and does not change the exit status.

    If you specify FILE, the store is not used. The snapshot is verified in the same way, and is written atomically as a
    plain file in etcdctl's format.

    Exit status: 1 if the snapshot was stored but failed verification. This means that the hashes of the live members
    differ from the snapshot's hash or from each other. Check the members before you rely on the snapshot.

    Examples:
      # Save a snapshot to the configured store
      etcd-dr snapshot save

      # Save an encrypted snapshot to S3
      etcd-dr snapshot save --store s3://backups/etcd --recipient age1...

      # Save a snapshot to a local file
      etcd-dr snapshot save backup.db
    """
    if options.accept_member_count and (options.file is not None or options.disaster_copy):
        raise UsageError(
            "the intended size is recorded only in a snapshot that a running member sends to the store",
            subject="--accept-member-count",
            next_step="Remove the file name and --from-data-dir.",
        )
    labels = parse_labels(options.label)
    save_to = partial(_save_disaster_copy if options.disaster_copy else _save_snapshot, invocation, options, labels)
    suppressed_events = () if options.disaster_copy else _EVENTS_SHOWN_IN_RESULT
    with cancel_on_signals() as cancellation:
        context = invocation.context(cancellation, suppressed_events=suppressed_events, fail_fast=False)
        with _open_destination(
            invocation, context, options.file, overwrite=options.overwrite, by_members=not options.disaster_copy
        ) as destination:
            if destination.access.archive.copies:
                return _save_and_copy(invocation, destination.access, save_to, no_copy=options.no_copy)
            result = save_to(destination)
            skipped = ", ".join(store.name for store in destination.access.target.unselected_stores)
            if skipped and invocation.options.store and destination.file is None:
                invocation.note(f"note: the snapshot was not copied to {skipped}. To use all stores, omit --store.")
    invocation.print_result(result.document, result.page)
    return result.exit_status


def _save_and_copy(
    invocation: Invocation, access: ClusterAccess, save_to: Callable[[_SaveDestination], _SaveResult], *, no_copy: bool
) -> int:
    # Imported here, so that a cluster with one store does not load the copy workflows.
    from etcd_dr.cli.snapshots.copying import (
        copies_page,
        copy_between_stores,
        copy_document,
        raise_if_copying_was_cancelled,
    )
    from etcd_dr.workflows.copies.sync import StoreSync

    result, errors = _save_to_first_usable_store(invocation, access, save_to)
    syncs = [StoreSync(store, error=error) for store, error in errors.items()]
    invocation.print_text(result.page)
    for sync in syncs:
        catch_up = hint(
            f"the snapshot is not in {sync.store}. After you fix that store, copy the snapshot there:",
            ShellCommand(f"etcd-dr snapshot copy --to {sync.store}"),
        )
        invocation.warn(invocation.hints.complete(catch_up))
    if not no_copy:
        syncs += copy_between_stores(invocation, access, unusable=[sync.store for sync in syncs])
    document = result.document.model_copy(update={"stores": tuple(map(copy_document, syncs))})
    invocation.print_result(document, copies_page(syncs))
    raise_if_copying_was_cancelled(syncs)
    return result.exit_status


def _save_to_first_usable_store(
    invocation: Invocation, access: ClusterAccess, save_to: Callable[[_SaveDestination], _SaveResult]
) -> tuple[_SaveResult, dict[str, EtcdDrError]]:
    """Return the result and the errors by store. Raises the main store's error if all stores fail."""
    from etcd_dr.cli.snapshots.stores import warn_of_failure

    errors: dict[str, EtcdDrError] = {}
    for name in (store.name for store in access.target.stores):
        try:
            result = save_to(_SaveDestination(access.in_store(name)))
        except (StoreError, ManifestInvalid) as error:
            errors[name] = error
            warn_of_failure(invocation, f"cannot save the snapshot to {name}", Failure.of(error))
        else:
            return result, errors
    raise errors[access.archive.name]


def _save_snapshot(
    invocation: Invocation, options: SnapshotSaveOptions, labels: Mapping[str, str], destination: _SaveDestination
) -> _SaveResult:
    access = destination.access
    context = access.context
    target = platform_wiring(access.target.platform).with_default_files(access.target, context)
    request = TakeSnapshotRequest(
        reason="on-demand",
        taken_by=whoami(),
        endpoint=options.endpoint or target.snapshot.endpoint,
        labels={**target.labels, **labels},
        accept_new_cluster_id=options.accept_new_cluster_id,
        platform=platform_wiring(target.platform).snapshot_api,
        retention=configured_retention(target),
        accept_member_count=options.accept_member_count,
    )
    ports = ConfiguredToolset(target, context, access.archive)
    outcome = take_snapshot(request, dependencies=ports)
    if (config := invocation.config()) is not None and len(config.stores) > 1:
        from etcd_dr.cli.snapshots.store_move import record_move_after_save  # Loads the copy workflows.

        record_move_after_save(invocation, access, outcome.snapshot)
    url, location = destination.finish(outcome.snapshot)

    source = outcome.source.observed
    rows: dict[Cell, Cell] = {
        "stored at": location,
        "from": f"{source.label} at {source.endpoint}, {outcome.source.reason}",
        "took": format_duration(outcome.duration_seconds),
    }
    lines = [f"skipped {member.observed.label}: {member.reason}" for member in outcome.choice.rejected]
    return _SaveResult(
        _save_document(outcome, url),
        _result_page(invocation, outcome.snapshot, rows, lines, outcome.warnings),
        SnapshotVerificationFailed.exit_status if outcome.failed_verifications else 0,
    )


def _save_document(outcome: SnapshotOutcome, url: str) -> SnapshotSaveDocument:
    failed_attempts = tuple(
        FailedAttemptDocument(
            member=attempt.member,
            endpoint=attempt.endpoint,
            code=attempt.code,
            reason=attempt.reason,
            duration_seconds=attempt.duration_seconds,
        )
        for attempt in outcome.failed_attempts
    )
    phases = tuple(
        SavePhaseDocument(name=phase.name, seconds=phase.seconds, bytes=phase.count_bytes) for phase in outcome.phases
    )
    return SnapshotSaveDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        url=url,
        verifications=tuple(map(VerificationDocument.of, outcome.snapshot.verifications)),
        warnings=outcome.warnings,
        failed_attempts=failed_attempts,
        phases=phases,
        duration_seconds=outcome.duration_seconds,
    )


def _save_disaster_copy(
    invocation: Invocation, options: SnapshotSaveOptions, labels: Mapping[str, str], destination: _SaveDestination
) -> _SaveResult:
    # Imported here, so that a regular save does not load the decoders for external backups.
    from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file

    access = destination.access
    context = access.context
    target = access.target
    ports = ConfiguredToolset(target, context, access.archive)
    check_can_store(ports)
    catalog = read_catalog(access.archive)
    with platform_wiring(target.platform).copy_database(target, context, node=options.endpoint) as best:
        request = ImportRequest(
            taken_by=whoami(),
            taken_at=context.clock.now(),
            platform=best.source.platform,
            labels={**target.labels, **labels},
            reason=DISASTER_COPY_REASON,
            source=best.source,
            is_rebuilt=best.is_rebuilt,
        )
        outcome = import_file(best.path, request, catalog, dependencies=ports)
    url, location = destination.finish(outcome.snapshot)
    warnings = (*best.warnings, *outcome.warnings)

    document = DisasterCopyDocument(
        snapshot=SnapshotDocument.of(outcome.snapshot),
        url=url,
        is_new=outcome.is_new,
        verifications=tuple(map(VerificationDocument.of, outcome.snapshot.verifications)),
        warnings=warnings,
        copies=tuple(map(DatabaseCopyDocument.of, best.copies)),
    )
    rows: dict[Cell, Cell] = {
        "stored at": location,
        "from": f"{best.origin} on {best.chosen.address}",
    }
    lines = []
    for copy in best.copies:
        description = f"revision {copy.status.current_revision}, {format_size(copy.size_bytes)}" if copy.status else "-"
        lines.append(f"copy from {copy.address}: {copy.problem or description}")
    return _SaveResult(document, _result_page(invocation, outcome.snapshot, rows, lines, warnings))


def _result_page(
    invocation: Invocation, snapshot: Snapshot, rows: Mapping[Cell, Cell], lines: Sequence[str], warnings: Sequence[str]
) -> Page:
    database = snapshot.manifest.database
    all_rows: dict[Cell, Cell] = {
        "snapshot": snapshot.summary.id,
        **rows,
        "revision": f"{database.revision}, {format_count(database.live_keys, 'live key')}",
        "size": format_snapshot_size(snapshot.manifest),
        "verified": verification_cell(snapshot),
    }
    yield [key_value_table(all_rows.items()), verification_table(snapshot.verifications)]
    yield from lines
    for warning in warnings:
        yield hint_block(invocation.hints.complete(warning), label="warning: ")


def _signed_if_new(invocation: Invocation, access: ClusterAccess) -> ClusterAccess:
    """Sign the first snapshot in a store with the identity, so that the identity rejects later forgeries."""
    target = access.target
    if not target.encryption.identity_files or target.trust is not None or target.copies:
        return access
    with suppress(StoreDenied):  # The credentials may allow only this cluster's folder.
        if not access.store.signatures.public_key and not find_clusters(access.store, prefix=access.layout.prefix):
            invocation.note(
                "note: this store is new, so your identity signs its snapshots. Every later writer needs the identity "
                "or an operator key. See `etcd-dr docs sign-snapshots`."
            )
            return replace(access, archive=with_keys(access.archive, replace(target.store_keys, starts_signing=True)))
    return access


@contextmanager
def _open_destination(
    invocation: Invocation, context: Context, file: Path | None, *, overwrite: bool, by_members: bool = False
) -> Iterator[_SaveDestination]:
    if file is None:
        target_with_members(invocation).require_own_snapshots()
        with open_cluster(invocation, context, by_members=by_members, all_stores=True) as access:
            yield _SaveDestination(_signed_if_new(invocation, access))
        return
    if invocation.options.recipient or invocation.options.recipients_file:
        raise UsageError(
            "cannot encrypt a snapshot that is saved to a file, because the file has etcdctl's format",
            subject=str(file),
            next_step="To save an encrypted snapshot, replace the file name with --store DIRECTORY. To write an "
            "unencrypted file, omit --recipient and --recipients-file.",
        )
    destination = _validate_destination(file, overwrite=overwrite)
    try:
        temporary = tempfile.TemporaryDirectory(prefix=".etcd-dr-save-", dir=destination.parent)
    except OSError as error:
        raise FileUnreadable(
            f"cannot write to the directory: {error.strerror}",
            subject=str(destination.parent),
            next_step="Specify a file in an existing directory that you have permission to write to.",
        ) from error
    with Reaper(Path(temporary.name)), temporary as directory:
        section = parse_store_url(directory)
        configured = target_with_members(invocation)
        target = replace(
            platform_wiring(configured.platform).without_files(configured),  # A plain file cannot contain them.
            store=section,
            encryption=EncryptionSection(enabled=False),
            compression=CompressionSection(algorithm="none"),
        )
        cluster = target.effective_name
        with closing(open_store(section, context, None)) as store:
            access = ClusterAccess(Archive(store, layout_of(section, cluster), context), lambda: target)
            try:
                yield _SaveDestination(access, destination, overwrite)
            except StoreFull as error:
                error.next_step = hint(
                    "Free disk space, or specify a file on another disk. Check the available space:",
                    ShellCommand(f"df -h {shlex.quote(str(destination.parent))}"),
                )
                raise


def _validate_destination(file: Path, *, overwrite: bool) -> Path:
    if str(file) == "-":
        raise UsageError(
            "cannot save a snapshot to standard output, because it must be verified first",
            subject="snapshot save -",
            next_step=hint(
                "Specify a file. Alternatively, save the snapshot to the store, then fetch it to standard output:",
                ShellCommand("etcd-dr snapshot download latest --to -"),
            ),
        )
    reject_special_file(file)
    destination = file.absolute()
    if destination.is_dir():
        raise UsageError(
            "the path is a directory",
            subject=str(file),
            next_step=hint(
                "Specify a file in the directory:",
                ShellCommand(f"etcd-dr snapshot save {shlex.quote(f'{file}/etcd.db')}"),
            ),
        )
    if destination.exists() and not overwrite:
        raise FileExists(
            "the file already exists",
            subject=str(file),
            next_step="Choose another name, or add --overwrite to replace the file.",
        )
    return destination


def parse_labels(arguments: Sequence[str]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for argument in arguments:
        key, separator, value = argument.partition("=")
        if not separator or not key:
            raise UsageError(
                "invalid label: expected KEY=VALUE",
                subject=f"--label {argument}",
                next_step="Specify a label such as --label change=4711.",
            )
        if labels.setdefault(key, value) != value:
            raise UsageError("the label has two values", subject=f"--label {key}", next_step="Specify each label once.")
    return labels
