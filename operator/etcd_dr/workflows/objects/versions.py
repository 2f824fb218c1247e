"""Collects the versions of a Kubernetes object from etcd's history, the snapshots and the change log."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import IdentityMissing
from etcd_dr.hints import hint
from etcd_dr.workflows.objects.find import ObjectHistory, ObjectRevision, versions_of
from etcd_dr.workflows.objects.search import ObjectSearch, ObjectSource

if TYPE_CHECKING:
    from etcd_dr.workflows.history.stored import StoredHistory  # Loads numpy.


@dataclass(slots=True)
class VersionSummary:
    """The metadata of one version of a Kubernetes object.

    The content is omitted, because a week of history can contain hundreds of thousands of versions. Versions are
    compared by `edit_hash`, which ignores status updates. `source` is where this version was last seen: a snapshot ID,
    "etcd" or "log".
    """

    revision: int
    at: datetime | None
    is_deletion: bool
    writes: int
    uid: str
    written_by: str
    edit_hash: int | None
    source: str
    has_exact_time: bool = False
    """Whether the `at` timestamp comes from the change log and is therefore accurate to the second."""

    @classmethod
    def of(cls, version: ObjectRevision, source: str) -> VersionSummary:
        stored = version.stored
        if stored is None:
            return cls(version.revision, version.at, True, 0, "", "", None, source)
        edit_hash = hash(
            repr([sorted(part.items()) if isinstance(part, Mapping) else part for part in stored.edit_fingerprint])
        )
        return cls(
            version.revision, version.at, False, version.writes, stored.uid, stored.last_write[0], edit_hash, source
        )


class ObjectVersions(NamedTuple):
    """An object's distinct versions, newest first, and the number of snapshots that were searched."""

    versions: list[VersionSummary]
    snapshot_count: int


def collect_versions(
    search: ObjectSearch, selection: ObjectSelector, *, snapshot_limit: int, include_status_updates: bool
) -> ObjectVersions:
    """Return the versions of the selected object. If `snapshot_limit` is 0, the store is not searched.

    Raises NoUsableMember if no source can be read.
    """
    open_store = search.history.open_store if snapshot_limit else None

    def sources() -> Iterator[ObjectSource]:
        yield from search.primary_sources()
        if open_store is not None:
            yield from open_store().newest_snapshots(snapshot_limit, skip_logged=True)

    summaries: dict[tuple[int, bool], VersionSummary] = {}
    objects: ObjectHistory | None = None
    snapshot_count = 0
    try:
        for source in sources():
            objects = search.objects_in(source)
            snapshot_count += bool(source.from_argument)
            for versions in versions_of(objects, selection).values():
                for version in versions:
                    summary = VersionSummary.of(version, source.from_argument or "etcd")
                    summaries.setdefault((version.revision, version.stored is None), summary)
        if objects is None:
            raise search.history.no_source_error()
        for version in _logged_versions(open_store(), selection, objects) if open_store is not None else ():
            summary = summaries.setdefault(
                (version.revision, version.stored is None), VersionSummary.of(version, "log")
            )
            summary.at = version.at
            summary.has_exact_time = version.at is not None
    except IdentityMissing as error:  # The operator's host may have no private key, but it can still read from etcd.
        if not summaries:
            raise
        search.history.warn(
            hint(
                "Only etcd's recent history was searched, because the stored data cannot be decrypted: "
                f"{escape_unprintable(str(error))}",
                error.next_step,
            )
        )
    ordered = sorted(summaries.values(), key=lambda summary: -summary.revision)
    return ObjectVersions(ordered if include_status_updates else _drop_status_updates(ordered), snapshot_count)


def _logged_versions(
    store: StoredHistory, selection: ObjectSelector, objects: ObjectHistory
) -> Iterator[ObjectRevision]:
    """Yield every version of the selected objects in the change log, newest first."""
    for version, at in store.log_reader.versions(selection):
        if (location := objects.parse_key(version.key)) is None:
            continue
        if version.value is None:
            if selection.may_match_parsed_key(location):
                yield ObjectRevision(version.revision, None, at)
        elif (stored := objects.read(version)) is not None and selection.matches(stored):
            yield ObjectRevision(version.revision, stored, at, version.version)


def _drop_status_updates(versions: list[VersionSummary]) -> list[VersionSummary]:
    edits: list[VersionSummary] = []
    previous_hash: int | None = None
    for version in reversed(versions):
        if version.edit_hash is None or version.edit_hash != previous_hash:
            edits.append(version)
        previous_hash = version.edit_hash
    return edits[::-1]
