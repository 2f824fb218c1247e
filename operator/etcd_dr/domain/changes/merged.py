"""Finds the parts of merged segments, which remain in a store that does not allow their deletion."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.changes.change_log import Segment, SegmentName


def find_merged_parts(segments: Iterable[Segment]) -> set[Segment]:
    """Return the segments that a longer segment of the same recording contains, including those without changes."""
    by_end = sorted(segments, key=lambda segment: (segment.name.until, segment.name.last), reverse=True)
    parts = set()
    outer = None
    for segment in sorted(by_end, key=lambda segment: (segment.recording_id, segment.name.since, segment.name.first)):
        if outer is not None and outer.recording_id == segment.recording_id and contains(outer.name, segment.name):
            parts.add(segment)
        else:
            outer = segment
    return parts


def contains(outer: SegmentName, inner: SegmentName) -> bool:
    contains_revisions = outer.first <= inner.first and inner.last <= outer.last
    return contains_revisions and outer.since <= inner.since and inner.until <= outer.until
