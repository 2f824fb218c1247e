"""The `etcd-dr snapshot sign` command, which verifies and signs snapshots that were taken without a signing key."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import datetime
from functools import partial

import click

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster, suggest_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import Cell, Page, table
from etcd_dr.cli.parameters import (
    PATH,
    PATH_TEXT,
    Option,
    collect_options,
    dry_run_option,
    kube_context_option,
    yes_option,
)
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshots.copying import (
    copies_page,
    copy_destinations,
    copy_document,
    raise_if_copying_was_cancelled,
    warn_of_incomplete_copies,
)
from etcd_dr.cli.snapshots.formatting import signer_cell
from etcd_dr.cli.snapshots.operator_key import OperatorKeyOptions
from etcd_dr.cli.snapshots.selection import resolve_snapshot
from etcd_dr.cli.snapshots.start_signing import SigningStart
from etcd_dr.cli.snapshots.stores import suggest_other_stores, warn_of_failure
from etcd_dr.cli.snapshots.verify_output import skipped_verification_documents
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
from etcd_dr.documents.keys import SigningResultDocument, SnapshotSignDocument
from etcd_dr.documents.records import VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.clock_skew import format_table_age
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import RemovedSnapshot
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.errors import Failure, SnapshotVerificationFailed, StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.sync import StoreSync, distribute
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.removal import write_removal_record
from etcd_dr.workflows.snapshots.sign import (
    SigningCandidate,
    attest_snapshot,
    check_for_signing,
    check_signer,
    describe_records,
    find_lost,
    find_removed,
    find_unsigned,
)


@click.command("snapshot sign", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@click.argument("snapshot_ids", metavar="[ID]...", nargs=-1, help="Snapshot IDs or ID prefixes.")
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Sign all snapshots that have no trusted signature. Skips snapshots that were modified after signing.",
)
@collect_options(
    "operator",
    OperatorKeyOptions,
    click.option(
        "--operator-secret",
        metavar="NAMESPACE/NAME",
        help="With --all, also write the operator's signing key to this Secret, and require signatures from now on.",
    ),
    click.option(
        "--operator-key", type=PATH, metavar="FILE", help="Like --operator-secret, but write the key to this file."
    ),
    click.option(
        "--kubeconfig",
        cls=Option,
        type=PATH_TEXT,
        metavar="FILE",
        env="KUBECONFIG",
        help="kubeconfig file for --operator-secret.",
    ),
    kube_context_option,
)
@dry_run_option
@yes_option
@pass_invocation
def sign(
    invocation: Invocation,
    *,
    snapshot_ids: tuple[str, ...],
    everything: bool,
    operator: OperatorKeyOptions,
    dry_run: bool,
    yes: bool,
) -> int:
    """Sign snapshots that have no trusted signature.

    Use this command for snapshots that were taken before you set up a signing key. The checksum of each snapshot is
    verified first. If an age identity is available, the snapshot's content is also verified. Damaged snapshots are not
    signed. With --all, the command skips them and continues.

    With --operator-secret or --operator-key, the command makes an installation require signatures. It signs the
    existing snapshots and the change log with a key that is derived from --identity, gives that key to the operator,
    and lists the signer in the identity file. It does not download the snapshots.

    With --yes, each snapshot is signed immediately after it is verified, so you can resume an interrupted run.

    If the cluster has copies, the signatures are copied to the other stores. To sign a snapshot that the main store
    does not hold, specify its store with --store.

    Exit status: 1 if any snapshot was not signed.

    Examples:
      # Make a Helm release sign its snapshots
      etcd-dr snapshot sign --all --identity KEY --operator-secret NAMESPACE/NAME

      # Preview which snapshots a separate key would sign
      etcd-dr snapshot sign --all --signing-key signing.key --dry-run

      # Sign one snapshot
      etcd-dr snapshot sign 20260820T03 --identity etcd-dr.key
    """
    _validate_selection(snapshot_ids, operator, everything=everything)
    with (
        cancel_on_signals() as cancellation,
        open_cluster(
            invocation,
            invocation.context(cancellation, suppressed_events=("snapshot.verified", "snapshot.vouched")),
            all_stores=True,
        ) as opened,
        suggest_copies(opened.target),
        ExitStack() as stack,
    ):
        start = SigningStart(invocation, opened, operator, stack) if operator.is_requested else None
        all_stores = opened if start is None else start.access
        access = replace(all_stores, archive=all_stores.archive.without_copies)
        signature = None if dry_run else check_signer(access.store.signatures)
        ports = access.toolset.with_identities()
        now = access.context.clock.now()
        by = whoami()
        with suggest_other_stores(access.archive, [store.name for store in access.target.copies]):
            snapshots, signed_before, removed = _select_snapshots(
                invocation, access, snapshot_ids or (), by=by, start=start
            )
        check = (
            partial(check_for_signing, dependencies=ports)
            if start is None
            else partial(describe_records, archive=access.archive)
        )
        examined: list[SigningCandidate] = []
        for snapshot in snapshots:
            examined.append(check(snapshot))
            if yes and not dry_run and not examined[-1].problem:
                attest_snapshot(examined[-1], by=by, archive=access.archive)
        intact = [result for result in examined if not result.problem]
        if examined or removed:
            invocation.print_text(_review_page(examined, removed, now=now))
        description = _confirmation_text(len(intact), len(removed), start)
        if start is not None and dry_run:
            invocation.print_text(f"Without --dry-run: {description}.")
        if (intact or removed or start) and not dry_run:
            confirm(invocation, description, cluster=access.cluster, yes=yes)
            if not yes:  # With --yes, each snapshot was signed right after it was examined.
                for result in intact:
                    attest_snapshot(result, by=by, archive=access.archive)
            for record in removed:
                write_removal_record(access.archive, record)
        conclusion = start.finish(by=by) if start is not None and not dry_run else ""
        syncs = []
        if all_stores.archive.copies and not dry_run:
            syncs = _copy_signatures(invocation, all_stores, everything=everything)

    document = SnapshotSignDocument(
        cluster=access.cluster,
        dry_run=dry_run,
        snapshots=tuple(
            _result_document(result, None if result.problem or dry_run else signature) for result in examined
        ),
        signed_before=tuple(str(snapshot.id) for snapshot in signed_before),
        removed=tuple(record.id for record in removed),
        stores=tuple(map(copy_document, syncs)),
    )
    invocation.print_result(
        document, [*map(_describe_signed, signed_before), _format_summary(document), copies_page(syncs)]
    )
    for line in conclusion.splitlines():
        invocation.note(line)
    return SnapshotVerificationFailed.exit_status if len(intact) < len(examined) else 0


def _validate_selection(snapshot_ids: Sequence[str], operator: OperatorKeyOptions, *, everything: bool) -> None:
    if operator.is_requested and not everything:
        raise UsageError(
            "--operator-secret and --operator-key require --all",
            subject="snapshot sign",
            next_step="Add --all, so that the existing snapshots remain restorable.",
        )
    if bool(snapshot_ids) == everything:
        raise UsageError(
            "no snapshots were specified" if not everything else "snapshot IDs cannot be combined with --all",
            subject="snapshot sign",
            next_step=hint(
                "Specify either snapshot IDs or --all. List the snapshots and their signers:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )


def _copy_signatures(invocation: Invocation, access: ClusterAccess, *, everything: bool) -> list[StoreSync]:
    main, *copies = copy_destinations(access)
    syncs = distribute(main.archive, copies)
    warn_of_incomplete_copies(invocation, syncs)
    raise_if_copying_was_cancelled(syncs)
    for copy, sync in zip(copies, syncs, strict=True):
        if everything and sync.error is None:
            _warn_if_unsigned(invocation, copy.archive)
    return syncs


def _warn_if_unsigned(invocation: Invocation, archive: Archive) -> None:
    """Warn about a copy's own snapshots and deletions. They are not signed, because the user has not reviewed them."""
    try:
        catalog = read_catalog(archive)
        has_unsigned = bool(find_unsigned(archive, catalog) or find_removed(archive, catalog, by=whoami()))
    except StoreError as error:
        warn_of_failure(invocation, f"cannot check the signatures in {archive.name}", Failure.of(error))
        return
    if has_unsigned:
        text = hint(
            f"{archive.name} still has unsigned snapshots or deletion records. To review and sign them, run:",
            ShellCommand(f"etcd-dr snapshot sign --all --store {archive.name}"),
        )
        invocation.warn(invocation.hints.complete(text))


def _confirmation_text(intact: int, removed: int, start: SigningStart | None) -> str:
    sentences = []
    if intact:
        sentences.append(f"{format_count(intact, 'snapshot')} will be signed and then trusted for recovery")
    if removed:
        sentences.append(f"{format_count(removed, 'missing snapshot')} will be recorded as intentionally removed")
    if start is not None:
        sentences.append(start.description)
    return ". ".join(sentences)


def _select_snapshots(
    invocation: Invocation, access: ClusterAccess, ids: Sequence[str], *, by: str, start: SigningStart | None
) -> tuple[Sequence[Snapshot], Sequence[Snapshot], Sequence[RemovedSnapshot]]:
    """Select the snapshots to sign.

    Returns the unsigned snapshots, the already signed snapshots, and any removal records to write.
    """
    archive = access.archive
    catalog = read_catalog(archive)
    if start is not None:
        lost = find_lost(archive, catalog, by=by) if start.accepts_lost_snapshots else ()
        unsigned = list(find_unsigned(archive, catalog))
        genuine = list(filter(start.is_genuine, unsigned))
        if skipped := len(unsigned) - len(genuine):
            invocation.warn(
                f"skipping {format_count(skipped, 'unsigned snapshot')} from after the operator started to sign. To "
                "sign a snapshot that you recognize, specify its ID instead of --all"
            )
        return genuine, (), lost
    if not ids:
        return find_unsigned(archive, catalog), (), find_removed(archive, catalog, by=by)

    selected: dict[SnapshotId, Snapshot] = {}
    for text in ids:
        snapshot = resolve_snapshot(invocation, catalog, parse_selector(text), uses_content=False)
        selected[snapshot.id] = snapshot
    unsigned = [snapshot for snapshot in selected.values() if snapshot.signature.status is not SignatureStatus.SIGNED]
    signed = [snapshot for snapshot in selected.values() if snapshot.signature.status is SignatureStatus.SIGNED]
    return unsigned, signed, ()


def _result_document(examined: SigningCandidate, signature: SignatureCheck | None) -> SigningResultDocument:
    """Return the JSON result for one snapshot. `signature` is None if the command did not sign the snapshot."""
    outcome = examined.outcome
    return SigningResultDocument(
        snapshot=SnapshotDocument.of(replace(examined.snapshot, signature=signature or examined.snapshot.signature)),
        is_signed=signature is not None,
        problem=examined.problem or None,
        verifications=tuple(map(VerificationDocument.of, outcome.verifications)) if outcome is not None else (),
        not_made=skipped_verification_documents(outcome) if outcome is not None else (),
    )


def _review_page(examined: Sequence[SigningCandidate], removed: Sequence[RemovedSnapshot], *, now: datetime) -> Page:
    rows = [_review_row(result, format_table_age(result.snapshot.taken_at, now=now)) for result in examined]
    rows += [(record.id, format_table_age(record.taken_at, now=now), "", "", "", "", "missing") for record in removed]
    headings = ("ID", "AGE", "REVISION", "KEYS", "CREATED BY", "SIGNED BY", "RESULT")
    yield table(headings, rows, right=headings[1:4])
    for reason in dict.fromkeys(filter(None, map(_skip_reason, examined))):
        yield f"snapshot content was not verified: {reason}"


def _skip_reason(examined: SigningCandidate) -> str:
    outcome = examined.outcome
    return outcome.skipped[0].reason if outcome is not None and outcome.skipped else ""


def _review_row(examined: SigningCandidate, age: str) -> tuple[Cell, ...]:
    manifest = examined.snapshot.manifest
    result = ("checksum only", "doubtful") if _skip_reason(examined) else ("intact", "good")
    if examined.outcome is None:
        result = ("not downloaded", "")
    if examined.problem:
        result = (f"DAMAGED: {examined.problem}", "bad")
    signer = signer_cell(examined.snapshot)
    return manifest.id, age, manifest.database.revision, manifest.database.live_keys, manifest.taken_by, signer, result


def _describe_signed(snapshot: Snapshot) -> str:
    signer = snapshot.signature.signer
    return f"{snapshot.id} is already signed" + (f" by {signer}" if signer else "")


def _format_summary(result: SnapshotSignDocument) -> str:
    damaged = sum(snapshot.problem is not None for snapshot in result.snapshots)
    intact = len(result.snapshots) - damaged
    removed = len(result.removed)
    if not intact and not damaged and not removed:
        return "nothing to sign"

    def verb(number: int) -> str:
        return "would be" if result.dry_run else singular_or_plural(number, "was", "were")

    parts = [f"{format_count(intact, 'snapshot')} {verb(intact)} signed"]
    if damaged:
        parts.append(f"{damaged} not signed because verification failed")
    if removed:
        parts.append(f"{format_count(removed, 'missing snapshot')} {verb(removed)} recorded as removed")
    return ", ".join(parts)
