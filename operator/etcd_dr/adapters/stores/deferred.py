"""A placeholder for a store that cannot be opened yet, for example because its credentials file is missing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from threading import Lock

from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.errors import EtcdDrError, StoreError, StoreMisconfigured
from etcd_dr.ports.object_store import (
    BucketStore,
    ObjectStore,
    OnOmitted,
    PresignedUrl,
    StoreEntry,
    StoreGuarantees,
    UnfinishedUpload,
    Upload,
)
from etcd_dr.ports.signatures import Signatures


class DeferredObjectStore:
    """Tries to open the store on each request until it succeeds, and reports each failure as a StoreError.

    A misconfigured store then behaves like an unreachable store, so a cluster's other stores remain usable.
    """

    def __init__(self, open_store: Callable[[], ObjectStore], *, root_url: str, signatures: Signatures) -> None:
        self.signatures = signatures
        self._open_store = open_store
        self._root_url = root_url
        self._lock = Lock()
        self._store: ObjectStore | None = None

    def url(self, key: str = "") -> str:
        return f"{self._root_url}/{key}"

    def guarantees(self) -> StoreGuarantees:
        return self._open().guarantees()

    def advice(self) -> str:
        return self._store.advice() if self._store is not None else ""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        return self._open().put(key, body, if_absent=if_absent)

    def check_writable(self, key: str) -> None:
        self._open().check_writable(key)

    def check_read_back(self) -> None:
        self._open().check_read_back()

    def begin_upload(self, key: str) -> Upload:
        return self._open().begin_upload(key)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._open().get(key, limit_bytes=limit_bytes)

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        return self._open().read(key)

    def head(self, key: str) -> StoreEntry:
        return self._open().head(key)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        return self._open().presign(key, seconds=seconds)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        return self._open().list(prefix, on_omitted=on_omitted)

    def list_folders(self, prefix: str) -> Iterator[str]:
        return self._open().list_folders(prefix)

    def delete(self, key: str) -> None:
        self._open().delete(key)

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        return self._open().unfinished_uploads(prefix)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._open().abort_unfinished(upload)

    def is_versioned(self) -> bool | None:
        store = self._open()
        return store.is_versioned() if isinstance(store, BucketStore) else False

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        return self._open_bucket().list_versioned_folders(prefix)

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        return self._open_bucket().list_hidden(prefix)

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        return self._open_bucket().get_hidden(hidden, limit_bytes=limit_bytes)

    def undelete(self, hidden: HiddenObject) -> None:
        self._open_bucket().undelete(hidden)

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        store = self._open()
        return store.lifecycle_actions() if isinstance(store, BucketStore) else ()

    def close(self) -> None:
        if self._store is not None:
            self._store.close()

    def _open_bucket(self) -> BucketStore:
        store = self._open()
        if not isinstance(store, BucketStore):
            raise TypeError("only buckets have hidden objects")
        return store

    def _open(self) -> ObjectStore:
        with self._lock:
            if self._store is None:
                try:
                    self._store = self._open_store()
                except StoreError:
                    raise
                except EtcdDrError as error:
                    raise StoreMisconfigured(error.message, subject=error.subject, next_step=error.next_step) from error
            return self._store
