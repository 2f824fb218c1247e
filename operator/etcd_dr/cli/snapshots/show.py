"""The `etcd-dr snapshot show` command, which prints a snapshot's manifest and verification results.

The output includes the metadata of companion files, but never their content.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.cli.cluster_access import open_place
from etcd_dr.cli.output import (
    Cell,
    Page,
    Table,
    Word,
    facts,
    hint_block,
    table,
)
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.formatting import closed_page, proven_word, result_word, size_words
from etcd_dr.cli.snapshots.listing import find_needed_keys
from etcd_dr.cli.snapshots.selection import choose_moment, parse_choice
from etcd_dr.cli.snapshots.usage import usage_page
from etcd_dr.commands import SnapshotShow
from etcd_dr.documents.records import ManifestDocument, PinDocument, UsageTableDocument, VerificationDocument
from etcd_dr.documents.snapshot_list import ListedSnapshotDocument
from etcd_dr.documents.snapshot_show import ShownRestorePointDocument, SnapshotShowDocument
from etcd_dr.documents.snapshots import NeededKeyDocument
from etcd_dr.domain.changes.change_log import Moment
from etcd_dr.domain.clock_skew import ago, is_ahead, table_age
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.findings.member_files import describe_downgrade
from etcd_dr.domain.health.membership import advise
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.manifest import CompanionsFacts, Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, duration, moment, size
from etcd_dr.domain.usage import how_to_see_more
from etcd_dr.hints import hint
from etcd_dr.workflows.snapshots.catalogue import read_catalogue


def moment_facts(restore_point: Moment) -> Iterator[tuple[str, Cell]]:
    """Yield rows that describe the changes between the base snapshot and the restore point, if there are any."""
    if not restore_point.segments:
        return
    first = restore_point.segments[0].name.first
    last = restore_point.segments[-1].name.last
    yield "point in time", f"{moment(restore_point.at)} (the snapshot below plus later changes)"
    revisions = (
        f"up to revision {restore_point.revision}"
        if restore_point.revision is not None
        else f"revisions {first} to {last} (upper bound)"
    )
    yield "changes", f"{revisions}, {size(sum(segment.size_bytes for segment in restore_point.segments))} stored"
    yield "", ""


def _restore_point_document(restore_point: Moment) -> ShownRestorePointDocument | None:
    if not restore_point.segments:
        return None
    stored_bytes = sum(segment.size_bytes for segment in restore_point.segments)
    return ShownRestorePointDocument(at=restore_point.at, revision=restore_point.revision, stored_bytes=stored_bytes)


def show(invocation: Run, options: SnapshotShow) -> None:
    selector = parse_choice(options.meant, default="latest")
    with open_place(invocation) as access:
        catalogue = read_catalogue(access.archive)
        restore_point = choose_moment(invocation, access, catalogue, selector, uses_content=False)
        snapshot = restore_point.snapshot
        data_key = access.layout.data(snapshot.id)
        url = access.store.url(data_key)
        shell_url = access.shell_url(data_key)
        needed = [key for key in find_needed_keys(access, catalogue.everything) if str(snapshot.id) in key.snapshot_ids]
    now = access.context.clock.now()
    manifest = snapshot.manifest
    usage = manifest.usage.table if manifest.usage is not None else None
    caution = catalogue.cautions.get(manifest.id)

    def page() -> Page:
        if caution is not None:
            yield (f"warning: {caution.message}", "doubtful")
        yield facts([*moment_facts(restore_point), *_facts(snapshot, now), ("data", shell_url)])
        yield ""
        if manifest.topology:
            yield _members(manifest)
            yield ""
        if usage is not None:
            yield from usage_page(usage)
        if usage_hint := how_to_see_more(usage, revision=manifest.database.revision):
            yield hint_block(invocation.paste.completed(usage_hint), label="")
        yield ""
        if manifest.companions is not None:
            yield table(("COMPANION FILE", "SIZE", "MODE", ""), _companions(manifest.companions), right=("SIZE",))
            yield ""
        yield from closed_page(invocation, manifest.key_files)
        yield from _damage(invocation, manifest)
        for key in needed:
            yield hint_block(invocation.paste.completed(hint(f"{key.summary}.", key.next_step)), label="")
        if not snapshot.proofs:
            yield "no verification results: this copy of the snapshot has never been verified"
            return
        rows = (
            (
                verification.level.value,
                result_word(verification.result),
                table_age(verification.at, now=now),
                verification.made_from.value,
                verification.detail,
            )
            for verification in snapshot.proofs
        )
        yield table(("LEVEL", "RESULT", "AGE", "SOURCE", "DETAIL"), rows)

    document = SnapshotShowDocument(
        **dict(ListedSnapshotDocument.with_caution(snapshot, caution)),
        data_url=url,
        manifest=ManifestDocument.of(manifest),
        proofs=tuple(map(VerificationDocument.of, snapshot.proofs)),
        pin=PinDocument.of(snapshot.pin) if snapshot.pin is not None else None,
        needed_keys=tuple(map(NeededKeyDocument.of, needed)),
        moment=_restore_point_document(restore_point),
        usage=UsageTableDocument.of(usage) if usage is not None else None,
    )
    invocation.answer(document, page)


def _facts(snapshot: Snapshot, now: datetime) -> Iterator[tuple[str, Cell]]:
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    source = snapshot.manifest.source
    pin = snapshot.pin
    compacted = "never compacted" if database.compact_revision < 0 else f"compacted at {database.compact_revision}"
    yield "snapshot", manifest.id
    yield "cluster", f"{manifest.cluster} (etcd cluster {source.cluster_id or 'unknown'})"
    when = "" if is_ahead(snapshot.taken_at, now=now) else f"{moment(snapshot.taken_at)}, "
    yield "taken", f"{when}{ago(snapshot.taken_at, now=now)}, {manifest.reason}"
    if snapshot.clock_lead:
        yield (
            "clock",
            f"the manifest has an incorrect time ({moment(manifest.taken_at)}), so the store's timestamp is used",
        )
    yield "taken by", f"{manifest.taken_by} in {duration(timedelta(seconds=manifest.duration_seconds))}"
    if source.kind == "import":
        yield "from", f"imported from {source.original_name or 'a file'}"
    else:
        version = f", etcd {source.etcd_version}" if source.etcd_version else ""
        member = source.member_name or source.member_id or "unknown"
        yield "from", f"member {member} at {source.endpoint or 'unknown'}{version}"
    yield "verified", proven_word(snapshot)
    if snapshot.vouching.standing is not Standing.NOT_ASKED:
        yield "signature", _signature(snapshot)
    if pin is not None:
        yield "pinned", f"by {pin.by}, {ago(pin.at, now=now)}: {pin.reason or 'no reason given'}"
    yield "revision", f"{database.revision}, {compacted}"
    yield "keys", f"{count(database.live_keys, 'live key')}, {count(database.all_records, 'record')} in total"
    yield "size", size_words(manifest)
    yield "status hash", f"{database.status_hash:x}"
    yield "HashKV", str(database.hash_kv.hash) if database.hash_kv is not None else "not recorded"
    yield "file checksum", str(manifest.plain_digest)
    yield "stored checksum", str(manifest.stored_digest)
    yield "encoding", _envelope(manifest)
    if manifest.companions is not None:
        yield "companion files", _companions_words(manifest.companions)
    if database.alarms:
        yield "alarms", ", ".join(database.alarms)
    if manifest.labels:
        yield "labels", ", ".join(f"{key}={value}" for key, value in sorted(manifest.labels.items()))


def _signature(snapshot: Snapshot) -> Word:
    check = snapshot.vouching
    if check.is_enough:
        return (check.summary, "good")
    return (f"{check.summary}. Restoring this snapshot requires --trust-unsigned {snapshot.id}", "bad")


def _envelope(manifest: Manifest) -> str:
    if not manifest.stages:
        return "none (unencrypted and uncompressed)"
    descriptions = []
    for stage in manifest.stages:
        recipients = stage.parameters.get("recipients")
        descriptions.append(
            f"{stage.name} for {', '.join(recipients)}" if isinstance(recipients, tuple) else stage.name
        )
    return f"{', then '.join(descriptions)}{'' if manifest.is_encrypted else ' (unencrypted)'}"


def _members(manifest: Manifest) -> Table:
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


def _companions(companions: CompanionsFacts) -> Iterator[tuple[Cell, ...]]:
    for entry in companions.files:
        yield entry.name, size(entry.size_bytes), f"{entry.mode:04o}", ""
    for missing in companions.missing:
        yield missing.name, "", "", (f"missing: {missing.reason}", "doubtful")


def _companions_words(companions: CompanionsFacts) -> str:
    total = f"{count(len(companions.files), 'file')} ({size(sum(entry.size_bytes for entry in companions.files))})"
    missing = f", {len(companions.missing)} missing" if companions.missing else ""
    encryption = "" if companions.is_encrypted else ", unencrypted"
    return f"{total}{missing}, {size(companions.stored_size_bytes)} stored{encryption}"


def _damage(invocation: Run, manifest: Manifest) -> Page:
    """Yield warnings about incorrect member records or an unfinished downgrade in the snapshot's database."""
    source = manifest.source
    database = manifest.database
    owner = source.member_name or source.member_id or "this snapshot"
    version = EtcdVersion.parse(source.etcd_version or "")
    commands = platform_named(source.platform)
    for advice in advise(database.misrecorded_members, owner=owner, version=version, commands=commands):
        yield f"{'note' if advice.is_note else 'warning'}: {advice.summary}"
        yield hint_block(invocation.paste.completed(advice.next_step))
    if database.downgrade_to is not None:
        downgrade = describe_downgrade(database.downgrade_to, running=version, commands=commands)
        yield f"warning: {downgrade.summary}"
        yield hint_block(invocation.paste.completed(downgrade.next_step))
