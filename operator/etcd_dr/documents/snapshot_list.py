"""The JSON output of `etcd-dr snapshot list`."""

from __future__ import annotations

from typing import Self

from etcd_dr.documents.base import JsonDocument, only_with_copies
from etcd_dr.documents.changes import ChangeLogCoverageDocument
from etcd_dr.documents.snapshots import (
    CautionDocument,
    HiddenCheckFailureDocument,
    HiddenSnapshotDocument,
    NeededKeyDocument,
    SnapshotDocument,
    UncommittedEntryDocument,
    UnreadableEntryDocument,
    VanishedSnapshotDocument,
)
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.domain.snapshots.snapshot import Snapshot


class ListedSnapshotDocument(SnapshotDocument):
    caution: CautionDocument | None

    @classmethod
    def with_caution(cls, snapshot: Snapshot, caution: Finding | None) -> Self:
        return cls.of(snapshot, caution=CautionDocument.of(caution) if caution is not None else None)


class HiddenWarningDocument(JsonDocument):
    code: str
    summary: str
    next_step: str


class NearbyClusterDocument(JsonDocument):
    cluster: str
    store: str


class ListedStoreDocument(JsonDocument):
    """One of a cluster's stores. `error_code` and `reason` are set if the store could not be read."""

    name: str
    url: str
    error_code: str | None
    reason: str | None

    @classmethod
    def of(cls, store: StoreCatalog) -> Self:
        failure = store.failure
        return cls(
            name=store.name,
            url=store.url,
            error_code=failure.code if failure is not None else None,
            reason=failure.message if failure is not None else None,
        )


class SnapshotListDocument(JsonDocument):
    """A cluster's snapshots, newest first, and the other entries in its store.

    Snapshots without a trusted signature are listed separately in `unsigned`, so that a script that uses the first item
    of `snapshots` never selects an untrusted snapshot.
    """

    cluster: str
    store: str
    stores: tuple[ListedStoreDocument, ...] = only_with_copies()
    snapshots: tuple[ListedSnapshotDocument, ...]
    unsigned: tuple[SnapshotDocument, ...]
    vanished: tuple[VanishedSnapshotDocument, ...]
    hidden: tuple[HiddenSnapshotDocument, ...]
    hidden_check_failure: HiddenCheckFailureDocument | None
    unreadable: tuple[UnreadableEntryDocument, ...]
    uncommitted: tuple[UncommittedEntryDocument, ...]
    hidden_warning: HiddenWarningDocument | None
    elsewhere: tuple[NearbyClusterDocument, ...]
    needed_keys: tuple[NeededKeyDocument, ...]
    changes: ChangeLogCoverageDocument | None
