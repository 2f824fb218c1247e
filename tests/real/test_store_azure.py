"""Tests the Azure store against Azurite, beyond the contract that all stores share."""

from __future__ import annotations

import gzip
import random
import tracemalloc
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
import requests
from azure.storage.blob import BlobClient, ContentSettings, generate_container_sas

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.stores.azure.store import AzureObjectStore
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreMisconfigured
from fakes.blob_service import HttpWithHead
from fakes.context import fake_context
from fakes.loopback import listening
from real.peers.azurite import ACCOUNT, ACCOUNT_KEY, Azurite
from real.slow_machine import LONG_STORE_TIMEOUTS
from real.store_settings import MIB, upload

pytestmark = pytest.mark.suite("stores")

BLOCK_BYTES = 512 * 1024
BODY = random.Random(0).randbytes(3 * BLOCK_BYTES + 1)


@pytest.fixture
def container(azurite: Azurite) -> str:
    return azurite.make_container(uuid.uuid4().hex)


@pytest.fixture
def open_store(azurite: Azurite, container: str, tmp_path: Path) -> Iterator[Callable[..., AzureObjectStore]]:
    defaults = azurite.settings(container, tmp_path) | {"block_size_bytes": BLOCK_BYTES, **LONG_STORE_TIMEOUTS}

    def open_store(*, allow_empty_segments=False, **settings):
        section = AzureSection(**(defaults | settings))
        context = fake_context(clock=SystemClock())
        store = AzureObjectStore(section, context=context, allow_empty_segments=allow_empty_segments)
        return stack.enter_context(closing(store))

    with ExitStack() as stack:
        yield open_store


@contextmanager
def intercept_once(
    azurite: Azurite, matches: Callable[[HttpWithHead], bool], modify: Callable[[bytes], bytes]
) -> Iterator[str]:
    """Yield an endpoint that relays to Azurite, and passes the first matching raw response through `modify`."""
    intercepted = []

    def relay(http):
        with closing(HTTPConnection("127.0.0.1", azurite.port)) as upstream:
            upstream.request(http.command, http.path, http.body or None, {**http.headers, "Connection": "close"})
            response = b"".join(iter(partial(upstream.sock.recv, MIB), b""))
        if not intercepted and matches(http):
            intercepted.append(http.path)
            response = modify(response)
        http.wfile.write(response)
        http.close_connection = True

    with listening(partial(HttpWithHead, relay)) as port:
        yield f"http://127.0.0.1:{port}/{ACCOUNT}"
    assert intercepted


def read(store: AzureObjectStore, key: str) -> bytes:
    with store.read(key) as chunks:
        return b"".join(chunks)


def container_sas(container: str, permissions: str) -> str:
    expiry = datetime.now(UTC) + timedelta(hours=1)
    return generate_container_sas(ACCOUNT, container, ACCOUNT_KEY, permission=permissions, expiry=expiry)


@pytest.mark.parametrize(
    "operation",
    [
        pytest.param(lambda store: store.head("data"), id="head"),
        pytest.param(lambda store: read(store, "data"), id="read"),
        pytest.param(lambda store: store.delete("data"), id="delete"),
        pytest.param(lambda store: list(store.list("")), id="list"),
        pytest.param(lambda store: list(store.list_folders("")), id="list_folders"),
        pytest.param(lambda store: store.put("data", b"x", if_absent=True), id="put"),
        pytest.param(lambda store: store.check_writable("data"), id="check_writable"),
        pytest.param(lambda store: store.guarantees(), id="guarantees"),
    ],
)
def test_missing_container_is_an_error(
    open_store: Callable[..., AzureObjectStore], operation: Callable[[AzureObjectStore], object]
) -> None:
    with pytest.raises(StoreMisconfigured, match="container missing does not exist"):
        operation(open_store(container="missing"))


def test_wrong_key_is_denied_until_the_file_is_rotated(
    open_store: Callable[..., AzureObjectStore], tmp_path: Path
) -> None:
    key_file = tmp_path / "key"
    key_file.write_text("d3Jvbmc=")
    store = open_store(account_key_file=key_file)

    with pytest.raises(StoreDenied):
        store.guarantees()
    key_file.write_text(ACCOUNT_KEY)

    assert store.guarantees().can_write


def test_read_only_sas_token_cannot_write_until_it_is_replaced(
    open_store: Callable[..., AzureObjectStore], container: str, tmp_path: Path
) -> None:
    token_file = tmp_path / "token"
    token_file.write_text(container_sas(container, "rl"))
    store = open_store(account_key_file=None, sas_token_file=token_file)

    assert not store.guarantees().can_write
    with pytest.raises(StoreDenied):
        store.check_writable("v1/prod/snapshots/new/data")
    token_file.write_text(container_sas(container, "rwdl"))
    upload(store, "data", BODY)

    assert store.guarantees().put_if_absent
    assert read(store, "data") == BODY
    store.delete("data")
    assert list(store.list("")) == []


def test_connection_string_is_the_only_required_setting(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore], monkeypatch: pytest.MonkeyPatch
) -> None:
    azurite.add_object(container, "data", b"x")
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", azurite.connection_string)

    assert read(open_store(account=None, endpoint=None, account_key_file=None), "data") == b"x"


@pytest.mark.parametrize(
    ("size", "header"), [(10, "If-None-Match"), (len(BODY), "If-None-Match"), (len(BODY), "Content-MD5")]
)
def test_upload_succeeds_if_the_response_to_a_commit_or_block_is_lost(
    azurite: Azurite, open_store: Callable[..., AzureObjectStore], size: int, header: str
) -> None:
    with intercept_once(azurite, lambda request: header in request.headers, lambda _: b"") as endpoint:
        entry = upload(open_store(endpoint=endpoint), "data", BODY[:size])

    assert entry.size_bytes == size
    assert read(open_store(), "data") == BODY[:size]


def test_concurrent_uploads_of_one_key_do_not_mix_their_blocks(open_store: Callable[..., AzureObjectStore]) -> None:
    store = open_store()
    winner = store.begin_upload("data")
    loser = store.begin_upload("data")
    winner.write(BODY)
    loser.write(BODY[::-1])

    winner.commit()
    with pytest.raises(ObjectExists):
        loser.commit()
    loser.abort()

    assert read(store, "data") == BODY


def test_abort_keeps_a_blob_that_is_committed_just_before_the_deletion(
    azurite: Azurite, open_store: Callable[..., AzureObjectStore]
) -> None:
    store = open_store()
    pending = store.begin_upload("data")
    pending.write(BODY)
    (unfinished,) = store.unfinished_uploads("")

    def commit_before_responding(response):
        pending.commit()
        return response

    with intercept_once(azurite, lambda request: request.command == "HEAD", commit_before_responding) as endpoint:
        open_store(endpoint=endpoint).abort_unfinished(unfinished)

    assert read(store, "data") == BODY


def test_empty_blob_is_not_an_unfinished_upload(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    azurite.add_object(container, "empty", b"")

    assert list(open_store().unfinished_uploads("")) == []


def test_read_resumes_after_a_truncated_response(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    azurite.add_object(container, "data", BODY)

    def is_second_range(request):
        return request.headers["x-ms-range"].startswith(f"bytes={BLOCK_BYTES}-")

    with intercept_once(azurite, is_second_range, lambda response: response[:-1000]) as endpoint:
        assert read(open_store(endpoint=endpoint), "data") == BODY


def test_read_fails_if_the_blob_is_replaced(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    azurite.add_object(container, "data", BODY)

    with open_store().read("data") as chunks:
        next(chunks)
        azurite.add_object(container, "data", BODY[::-1])
        with pytest.raises(StoreError, match="replaced"):
            next(chunks)


def test_read_returns_the_stored_bytes_of_a_blob_with_a_content_encoding(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    compressed = gzip.compress(BODY)
    azurite.add_object(container, "etcd.db.gz", compressed, content_settings=ContentSettings(content_encoding="gzip"))

    assert read(open_store(), "etcd.db.gz") == compressed


def test_transfers_use_bounded_memory(
    open_store: Callable[..., AzureObjectStore], request: pytest.FixtureRequest
) -> None:
    # tracemalloc also counts an untouched list of 8 times the range size, which the SDK allocates in each thread.
    store = open_store(block_size_bytes=256 * 1024, transfer_threads=2)
    upload(store, "warm-up", BODY)
    tracemalloc.start()
    request.addfinalizer(tracemalloc.stop)

    pending = store.begin_upload("data")
    for _ in range(32):
        pending.write(bytes(MIB))
    pending.commit()
    with store.read("data") as chunks:
        size_bytes = sum(map(len, chunks))

    assert size_bytes == 32 * MIB
    assert tracemalloc.get_traced_memory()[1] < 10 * MIB


def test_presigned_url_can_only_read_one_blob(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    azurite.add_object(container, "on demand+1/first", b"x")
    azurite.add_object(container, "on demand+1/second", b"y")

    url = open_store().presign("on demand+1/first", seconds=600).url

    assert requests.get(url, timeout=30).content == b"x"
    assert requests.get(url.replace("/first?", "/second?"), timeout=30).status_code == 403
    assert requests.delete(url, timeout=30).status_code == 403


def test_directory_entries_are_not_objects(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    for name in ("v1", "v1/empty", "v1/empty/snapshots", "v1/prod"):
        azurite.add_object(container, name, b"", metadata={"hdi_isfolder": "true"})
    azurite.add_object(container, "v1/prod/data", b"x")
    store = open_store()

    assert [entry.key for entry in store.list("")] == ["v1/prod/data"]
    assert list(store.list_folders("v1/")) == ["prod"]
    with pytest.raises(ObjectMissing):
        store.head("v1/prod")
    with pytest.raises(ObjectMissing):
        read(store, "v1/prod")


def test_keys_with_empty_segments_are_visible_only_if_allowed(
    azurite: Azurite, container: str, open_store: Callable[..., AzureObjectStore]
) -> None:
    azurite.add_object(container, "prod//etcd.db", b"x")
    store = open_store(allow_empty_segments=True)

    assert list(open_store().list("prod/")) == []
    assert [entry.key for entry in store.list("prod/")] == ["prod//etcd.db"]
    assert read(store, "prod//etcd.db") == b"x"


@pytest.mark.parametrize("protect", [BlobClient.acquire_lease, BlobClient.create_snapshot])
def test_blob_with_a_lease_or_snapshot_is_locked(
    azurite: Azurite,
    container: str,
    open_store: Callable[..., AzureObjectStore],
    protect: Callable[[BlobClient], object],
) -> None:
    azurite.add_object(container, "data", b"x")
    with azurite.client() as client:
        protect(client.get_blob_client(container, "data"))

    with pytest.raises(ObjectLocked):
        open_store().delete("data")
