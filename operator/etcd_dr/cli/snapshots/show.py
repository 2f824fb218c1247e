"""The `etcd-dr snapshot show` command, which prints a snapshot's manifest and verification results.

The output includes the metadata of control-plane files, but never their content.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

import click

from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import (
    Cell,
    Page,
    StyledText,
    Table,
    hint_block,
    key_value_table,
    table,
)
from etcd_dr.cli.snapshots.formatting import format_snapshot_size, key_file_warning_page, result_cell, verification_cell
from etcd_dr.cli.snapshots.listing import find_needed_keys
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, restore_point_options
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_restore_point
from etcd_dr.cli.snapshots.usage import usage_page
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.records import ManifestDocument, PinDocument, UsageTableDocument, VerificationDocument
from etcd_dr.documents.snapshot_list import ListedSnapshotDocument
from etcd_dr.documents.snapshot_show import ShownRestorePointDocument, SnapshotShowDocument
from etcd_dr.documents.snapshots import NeededKeyDocument
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.clock_skew import format_table_age, format_time_ago, is_in_future
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.findings.member_files import describe_downgrade
from etcd_dr.domain.health.membership import membership_advice
from etcd_dr.domain.members import v2_keys
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import explain_unknown_time
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts, Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_duration, format_size, format_timestamp
from etcd_dr.domain.usage import usage_details_hint
from etcd_dr.hints import hint
from etcd_dr.wiring.sealing import make_unsealer
from etcd_dr.workflows.snapshots.catalog import read_catalog


def _restore_point_rows(restore_point: RestorePoint) -> Iterator[tuple[str, Cell]]:
    if not restore_point.segments:
        return
    first = restore_point.segments[0].name.first
    last = restore_point.segments[-1].name.last
    yield "point in time", f"{format_timestamp(restore_point.at)} (the snapshot below plus later changes)"
    revisions = (
        f"up to revision {restore_point.revision}"
        if restore_point.revision is not None
        else f"revisions {first} to {last} (upper bound)"
    )
    yield "changes", f"{revisions}, {format_size(sum(segment.size_bytes for segment in restore_point.segments))} stored"
    yield "", ""


def _restore_point_document(restore_point: RestorePoint) -> ShownRestorePointDocument | None:
    if not restore_point.segments:
        return None
    stored_bytes = sum(segment.size_bytes for segment in restore_point.segments)
    return ShownRestorePointDocument(at=restore_point.at, revision=restore_point.revision, stored_bytes=stored_bytes)


@click.command("snapshot show", cls=Command, when_stopped=READ_ONLY_HINT)
@restore_point_options
@pass_invocation
def show(invocation: Invocation, *, selection: RestorePointOptions) -> None:
    """Show the details of a snapshot.

    Shows the source, members, statistics, checksums and all verification results. The default is the latest snapshot.
    If you specify a point in time between two snapshots, the command shows the snapshot that a restore would start
    from.

    Examples:
      # Show the latest snapshot
      etcd-dr snapshot show

      # Show a snapshot by its ID prefix
      etcd-dr snapshot show 20260820T03
    """
    selector = parse_choice(selection, default="latest")
    with open_cluster(invocation, all_stores=True) as access:
        catalog = read_catalog(access.archive)
        restore_point = resolve_restore_point(invocation, access, catalog, selector, uses_content=False)
        snapshot = restore_point.snapshot
        if snapshot.manifest.sealed is not None and access.has_settings:
            snapshot = make_unsealer(access.target).unseal_snapshot(snapshot)
        best_location = min(snapshot.locations, key=lambda location: bool(location.damage), default=None)
        source = access if best_location is None else access.in_store(best_location.store)
        data_key = source.layout.data(snapshot.id)
        url = source.store.url(data_key)
        shell_url = source.shell_url(data_key)
        needed = [
            key for key in find_needed_keys(access, catalog.all_snapshots) if str(snapshot.id) in key.snapshot_ids
        ]
    now = access.context.clock.now()
    manifest = snapshot.manifest
    usage = manifest.usage.table if manifest.usage is not None else None
    caution = catalog.cautions.get(manifest.id)

    def page() -> Page:
        if caution is not None:
            yield (f"warning: {caution.summary}", "doubtful")
        yield key_value_table(
            [
                *_restore_point_rows(restore_point),
                *_snapshot_rows(snapshot, now),
                ("data", shell_url),
                *_store_rows(snapshot, catalog),
            ]
        )
        yield ""
        if manifest.topology:
            yield _member_table(manifest)
            yield ""
        if usage is not None:
            yield from usage_page(usage)
        if usage_hint := usage_details_hint(usage, revision=manifest.database.revision):
            yield hint_block(invocation.hints.complete(usage_hint), label="")
        yield ""
        if manifest.control_plane_files is not None:
            yield table(
                ("CONTROL-PLANE FILE", "SIZE", "MODE", ""),
                _control_plane_file_rows(manifest.control_plane_files),
                right=("SIZE",),
            )
            yield ""
        yield from key_file_warning_page(invocation, manifest.key_files)
        yield from _database_warnings_page(invocation, manifest)
        for key in needed:
            yield hint_block(invocation.hints.complete(hint(f"{key.summary}.", key.next_step)), label="")
        if not snapshot.verifications:
            yield "no verification results: this copy of the snapshot has never been verified"
            return
        rows = (
            (
                verification.level.value,
                result_cell(verification.result),
                format_table_age(verification.at, now=now),
                verification.made_from.value,
                verification.detail,
            )
            for verification in snapshot.verifications
        )
        yield table(("LEVEL", "RESULT", "AGE", "SOURCE", "DETAIL"), rows)

    document = SnapshotShowDocument(
        **dict(ListedSnapshotDocument.with_caution(snapshot, caution)),
        data_url=url,
        manifest=ManifestDocument.of(manifest),
        verifications=tuple(map(VerificationDocument.of, snapshot.verifications)),
        pin=PinDocument.of(snapshot.pin) if snapshot.pin is not None else None,
        needed_keys=tuple(map(NeededKeyDocument.of, needed)),
        restore_point=_restore_point_document(restore_point),
        usage=UsageTableDocument.of(usage) if usage is not None else None,
    )
    invocation.print_result(document, page())


def _snapshot_rows(snapshot: Snapshot, now: datetime) -> Iterator[tuple[str, Cell]]:
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    source = snapshot.manifest.source
    pin = snapshot.pin
    compacted = "never compacted" if database.compact_revision < 0 else f"compacted at {database.compact_revision}"
    yield "snapshot", manifest.id
    yield "cluster", f"{manifest.cluster} (etcd cluster {source.cluster_id or 'unknown'})"
    when = "" if is_in_future(snapshot.taken_at, now=now) else f"{format_timestamp(snapshot.taken_at)}, "
    yield "taken", f"{when}{format_time_ago(snapshot.taken_at, now=now)}, {manifest.reason}"
    if snapshot.current_at is None:
        yield "last current", f"unknown, {explain_unknown_time(snapshot)}"
    elif snapshot.lag:
        yield (
            "last current",
            f"{format_timestamp(snapshot.current_at)}, {format_time_ago(snapshot.current_at, now=now)}",
        )
    if snapshot.clock_lead:
        yield (
            "clock",
            (
                f"the manifest has an incorrect time ({format_timestamp(manifest.taken_at)}), so the store's timestamp is "
                "used"
            ),
        )
    yield "taken by", f"{manifest.taken_by} in {format_duration(manifest.duration_seconds)}"
    if source.kind == "import":
        yield "from", f"imported from {source.original_name or 'a file'}"
    else:
        version = f", etcd {source.etcd_version}" if source.etcd_version else ""
        member = source.member_name or source.member_id or "unknown"
        yield "from", f"member {member} at {source.endpoint or 'unknown'}{version}"
    if versions := snapshot.summary.kubernetes_versions:
        yield "Kubernetes", ", ".join(versions)
    elif (expects := snapshot.expects) is not None and expects.is_kubernetes:
        is_inspected = expects.kubernetes_versions is not None
        yield "Kubernetes", "unknown version" if is_inspected else "version not recorded (`snapshot verify` records it)"
    yield "verified", verification_cell(snapshot)
    if snapshot.signature.status is not SignatureStatus.NOT_CHECKED:
        yield "signature", _signature_cell(snapshot)
    if pin is not None:
        yield "pinned", f"by {pin.by}, {format_time_ago(pin.at, now=now)}: {pin.reason or 'no reason given'}"
    yield "revision", f"{database.revision}, {compacted}"
    yield (
        "keys",
        f"{format_count(database.live_keys, 'live key')}, {format_count(database.all_records, 'record')} in total",
    )
    yield "size", format_snapshot_size(manifest)
    yield "status hash", f"{database.status_hash:x}"
    yield "HashKV", str(database.hash_kv.hash) if database.hash_kv is not None else "not recorded"
    yield "file checksum", str(manifest.plain_digest)
    yield "stored checksum", str(manifest.stored_digest)
    yield "encoding", _describe_encoding(manifest)
    if manifest.control_plane_files is not None:
        yield "control-plane files", _describe_control_plane_files(manifest.control_plane_files)
    if database.alarms:
        yield "alarms", ", ".join(database.alarms)
    if manifest.labels:
        yield "labels", ", ".join(f"{key}={value}" for key, value in sorted(manifest.labels.items()))


def _store_rows(snapshot: Snapshot, catalog: Catalog) -> Iterator[tuple[str, Cell]]:
    damage_by_store = {location.store: location.damage for location in snapshot.locations}
    for store in catalog.stores:
        label = f"store {store.name}"
        if store.failure is not None:
            yield label, (f"unknown: {store.failure.message}", "doubtful")
        elif damage := damage_by_store.get(store.name):
            yield label, (f"DAMAGED: {damage}", "bad")
        else:
            yield label, "present" if store.name in damage_by_store else "not present"


def _signature_cell(snapshot: Snapshot) -> StyledText:
    check = snapshot.signature
    if check.is_acceptable:
        return (check.summary, "good")
    return (f"{check.summary}. Restoring this snapshot requires --trust-unsigned {snapshot.id}", "bad")


def _describe_encoding(manifest: Manifest) -> str:
    if not manifest.stages:
        return "none (unencrypted and uncompressed)"
    descriptions = []
    for stage in manifest.stages:
        recipients = stage.parameters.get("recipients")
        descriptions.append(
            f"{stage.name} for {', '.join(recipients)}" if isinstance(recipients, tuple) else stage.name
        )
    return f"{', then '.join(descriptions)}{'' if manifest.is_encrypted else ' (unencrypted)'}"


def _member_table(manifest: Manifest) -> Table:
    rows = (
        (
            f"{member.name or 'not started'}{' (learner)' if member.is_learner else ''}",
            member.id,
            " ".join(member.peer_urls),
            " ".join(member.client_urls),
        )
        for member in manifest.topology
    )
    return table(("MEMBER", "ID", "PEER URLS", "CLIENT URLS"), rows)


def _control_plane_file_rows(control_plane_files: ControlPlaneFilesFacts) -> Iterator[tuple[Cell, ...]]:
    for entry in control_plane_files.files:
        yield entry.name, format_size(entry.size_bytes), f"{entry.mode:04o}", ""
    for missing in control_plane_files.missing:
        yield missing.name, "", "", (f"missing: {missing.reason}", "doubtful")


def _describe_control_plane_files(control_plane_files: ControlPlaneFilesFacts) -> str:
    total = (
        f"{format_count(len(control_plane_files.files), 'file')} "
        f"({format_size(sum(entry.size_bytes for entry in control_plane_files.files))})"
    )
    missing = f", {len(control_plane_files.missing)} missing" if control_plane_files.missing else ""
    encryption = "" if control_plane_files.is_encrypted else ", unencrypted"
    return f"{total}{missing}, {format_size(control_plane_files.stored_size_bytes)} stored{encryption}"


def _database_warnings_page(invocation: Invocation, manifest: Manifest) -> Page:
    source = manifest.source
    database = manifest.database
    owner = source.member_name or source.member_id or "this snapshot"
    version = EtcdVersion.parse(source.etcd_version or "")
    commands = platform_of_source(source.platform).advice
    for advice in membership_advice(database.misrecorded_members, owner=owner, version=version, platform=commands):
        yield f"{'note' if advice.is_informational else 'warning'}: {advice.summary}"
        yield hint_block(invocation.hints.complete(advice.next_step))
    if manifest.has_v2_keys:
        yield f"warning: {v2_keys.NOT_COVERED}"
        yield hint_block(v2_keys.MIGRATION_HINT)
    if database.downgrade_to is not None:
        downgrade = describe_downgrade(database.downgrade_to, running=version, commands=commands)
        yield f"warning: {downgrade.summary}"
        yield hint_block(invocation.hints.complete(downgrade.next_step))
