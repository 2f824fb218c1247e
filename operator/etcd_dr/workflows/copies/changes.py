"""Copies change log segments between stores.

A store receives each segment that it lacks, unless a larger segment covers it or the store's retention would delete it.
Segments have no removal records, so these two rules also prevent deleted segments from being copied again.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from etcd_dr.domain.changes.change_log import MAX_HEADER_BYTES, MAX_PAYLOAD_BYTES, Segment
from etcd_dr.domain.changes.merged import find_merged_parts
from etcd_dr.domain.changes.retention import redundant_segments, removable_segments
from etcd_dr.domain.retention.policy import decide_retention
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import ManifestVersionUnknown, ObjectExists, ObjectMissing
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.prune import prune_changes, uncertain_snapshot_names
from etcd_dr.workflows.changes.read import (
    UNUSABLE_SEGMENT_ERRORS,
    list_changes,
    verify_stored_segment,
)
from etcd_dr.workflows.copies.objects import (
    SourceFailed,
    from_any_source,
    path_of,
    put_verified,
    reading_source,
    replace_verified,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.ownership import read_sources, usable_sources
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.retention_rules import rules_in_effect


def copy_changes(
    sources: Sequence[Archive], destination: CopyDestination, *, catalog: Catalog | None = None, dry_run: bool = False
) -> CopyOutcome:
    """Copy the missing segments, and delete the destination's segments that a copied segment makes redundant.

    `catalog` is the destination's catalog, which is read if necessary. Raises StoreError or ForeignCluster if the
    destination or all sources are unusable. Other failures are reported in the outcome.
    """
    outcome = CopyOutcome()
    archive = destination.archive
    sources = usable_sources(sources, destination, outcome)
    offered = {segment for listing in read_sources(sources, list_changes, outcome) for segment in listing}
    if not offered:
        return outcome
    present = set(list_changes(archive))
    offered -= present
    if not offered:
        return outcome
    if catalog is None:
        catalog = read_catalog(archive, with_hidden=False)

    # A segment that has the same name but a different size may be truncated in the destination.
    present_keys = {segment.key(archive.layout) for segment in present}
    resized = {segment for segment in offered if segment.key(archive.layout) in present_keys}
    offered -= resized
    if dry_run:
        wanted = _wanted_segments(offered, present, destination, catalog)
        outcome.segments = len(wanted)
        outcome.size_bytes = sum(segment.size_bytes for segment in wanted)
        return outcome

    # If a merged segment cannot be copied, the next pass copies the smaller segments that it covers.
    while wanted := _wanted_segments(offered, present, destination, catalog):
        offered -= set(wanted)
        present |= _copy_segments(sources, archive, wanted, outcome)
        if present.issuperset(wanted):
            break
    for segment in sorted(resized):
        with reporting_problems(archive, _path(archive, segment), outcome):
            repair_segment(sources, archive, segment, outcome)
    if outcome.segments:
        prune_changes(archive, (), sorted(present))
    return outcome


def repair_segment(sources: Sequence[Archive], archive: Archive, segment: Segment, outcome: CopyOutcome) -> None:
    """Verify a segment in `archive`, and replace it if it is damaged. Raises the damage if there is no good copy."""
    try:
        _download(archive, segment)
    except (ObjectMissing, ManifestVersionUnknown):
        return  # The segment was merged into a larger one, or a newer release wrote it.
    except UNUSABLE_SEGMENT_ERRORS as damage:
        try:
            body = _download_from(sources, segment, outcome)
        except SourceFailed as failure:
            raise damage from failure
        path = _path(archive, segment)
        replace_verified(archive, path, body)
        outcome.repaired.append(path)
        outcome.size_bytes += len(body)
        archive.emit("copy.repaired", level="warning", object=path)


def _wanted_segments(
    offered: Collection[Segment], present: Collection[Segment], destination: CopyDestination, catalog: Catalog
) -> list[Segment]:
    """Return the segments to copy. The changes after the newest snapshot come first, because a recovery needs them."""
    combined = sorted((*offered, *present))
    wanted = set(offered) - {segment for segment, _ in redundant_segments(combined)} - find_merged_parts(combined)
    newest = catalog.newest_verified
    if newest is None:
        return sorted(wanted)
    recent = {segment for segment in wanted if segment.name.until >= newest.taken_at}
    older = wanted - recent

    changes = destination.changes
    if older and changes is not None:
        rules = rules_in_effect(catalog, destination.archive.name, destination.policy, changes, is_early=True)
        now = destination.archive.context.clock.now()
        bases = decide_retention(catalog, rules.policy, now=now, changes=rules.retained_log(combined)).kept_bases
        for removal in removable_segments(
            combined,
            bases,
            keep=rules.log_period,
            is_period_known=rules.is_recording,
            uncertain_ids=uncertain_snapshot_names(catalog),
        ):
            older -= set(removal.segments)
    return [*sorted(recent), *sorted(older)]


def _copy_segments(
    sources: Sequence[Archive], archive: Archive, segments: Sequence[Segment], outcome: CopyOutcome
) -> set[Segment]:
    copied = set()
    context = archive.context
    with context.phase("copying the change log", total_bytes=sum(segment.size_bytes for segment in segments)):
        for segment in segments:
            with reporting_problems(archive, _path(archive, segment), outcome):
                if _copy_segment(sources, archive, segment, outcome):
                    copied.add(segment)
            context.progress.advance(segment.size_bytes)
    return copied


def _copy_segment(sources: Sequence[Archive], archive: Archive, segment: Segment, outcome: CopyOutcome) -> bool:
    try:
        body = _download_from(sources, segment, outcome)
    except SourceFailed as failure:
        if isinstance(failure.error, ObjectMissing):
            return False  # The source merged the segment during this run. The next run copies the merged segment.
        raise
    try:
        put_verified(archive, _path(archive, segment), body)
    except ObjectExists:  # The listing omits segments that have no trusted signature.
        repair_segment(sources, archive, segment, outcome)
    else:
        outcome.segments += 1
        outcome.size_bytes += len(body)
    return True


def _download_from(sources: Sequence[Archive], segment: Segment, outcome: CopyOutcome) -> bytes:
    def download(source: Archive) -> bytes:
        with reading_source():
            return _download(source, segment)

    return from_any_source(sources, download, outcome)


def _download(archive: Archive, segment: Segment) -> bytes:
    """Return a segment's stored bytes, after verifying its header, signature and checksum."""
    body = archive.store.get(segment.key(archive.layout), limit_bytes=MAX_HEADER_BYTES + MAX_PAYLOAD_BYTES)
    verify_stored_segment(archive, segment, body)
    return body


def _path(archive: Archive, segment: Segment) -> str:
    return path_of(archive, segment.key(archive.layout))
