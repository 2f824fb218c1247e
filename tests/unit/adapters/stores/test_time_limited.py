"""Tests for the timeout of a directory store."""

from __future__ import annotations

import threading

import pytest

from etcd_dr.adapters.stores.time_limited import TimeLimitedObjectStore
from etcd_dr.errors import ObjectMissing, StoreUnreachable
from fakes.object_store import FakeObjectStore


def test_passes_on_complete_results_and_errors() -> None:
    store = TimeLimitedObjectStore(FakeObjectStore(chunk_bytes=1))
    keys = [f"folder/{number:03}" for number in range(201)]
    for key in keys:
        store.put(key, b"content", if_absent=True)

    assert [entry.key for entry in store.list("folder/")] == keys
    with store.read(keys[0]) as chunks:
        assert b"".join(chunks) == b"content"
    with pytest.raises(ObjectMissing):
        store.head("absent")


def test_rejects_requests_until_a_hung_download_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    backend = FakeObjectStore()
    backend.put("data", b"content", if_absent=True)
    store = TimeLimitedObjectStore(backend)
    is_blocked = threading.Event()
    is_released = threading.Event()
    blocked_threads = []

    def hang(_operation: str, _key: str) -> None:
        blocked_threads.append(threading.current_thread())
        is_blocked.set()
        is_released.wait()

    backend.faults.on_chunk = hang
    with store.read("data") as chunks, monkeypatch.context() as patch:
        patch.setattr("etcd_dr.adapters.stores.time_limited.TIMEOUT_SECONDS", 0.01)
        with pytest.raises(StoreUnreachable):
            next(chunks)
    is_blocked.wait()

    with pytest.raises(StoreUnreachable):
        store.head("data")
    is_released.set()
    blocked_threads[0].join()
    assert store.head("data").size_bytes == 7
