"""Transfers to and from fake-gcs-server, through a gateway that injects network failures."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
import tracemalloc
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.stores.gcs import GcsObjectStore, client
from etcd_dr.adapters.stores.gcs.upload import GcsUploadPipe
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.errors import Cancelled, ObjectExists, ObjectMissing, StoreError, StoreMisconfigured, StoreUnreachable
from etcd_dr.ports.object_store import StoreEntry
from fakes.context import fake_context
from fakes.gcs import ScriptedEndpoint, disconnect, error_response, scripted_endpoint
from fakes.loopback import Http
from real.peers.gcs_server import GcsServer
from real.slow_machine import LONG_STORE_TIMEOUTS

pytestmark = pytest.mark.suite("stores")

PART_BYTES = 1 << 20
BODY = random.Random(1).randbytes(2 * PART_BYTES + 100)


def forward(server: GcsServer, request: Http, *, lose_response=False, truncate_at=None, ignore_range=False) -> None:
    """Pass a request to the emulator, and return its response to the client."""
    if ignore_range:
        del request.headers["Range"]
    response = server.request(
        request.command, request.path, data=request.body, headers=dict(request.headers), allow_redirects=False
    )
    request.close_connection = lose_response or truncate_at is not None
    if lose_response:
        return
    response.headers.pop("Transfer-Encoding", None)
    response.headers.pop("Content-Encoding", None)
    response.headers["Content-Length"] = str(len(response.content))
    request.send_response_only(response.status_code)
    for name, value in response.headers.items():
        request.send_header(name, value.replace(server.endpoint, f"http://{request.headers['Host']}"))
    request.end_headers()
    request.wfile.write(response.content[:truncate_at])


def open_store(
    settings: dict[str, Any], *, context=None, allow_empty_segments=False, **overrides
) -> closing[GcsObjectStore]:
    section = GcsSection(**settings | overrides)
    return closing(
        GcsObjectStore(section, prefix="", context=context or fake_context(), allow_empty_segments=allow_empty_segments)
    )


def upload_body(store: GcsObjectStore, body=BODY) -> StoreEntry:
    upload = store.begin_upload("data")
    upload.write(body)
    return upload.commit()


def read_body(store: GcsObjectStore) -> bytes:
    with store.read("data") as chunks:
        return b"".join(chunks)


@pytest.fixture
def relay(gcs_server: GcsServer) -> Callable[..., None]:
    return partial(forward, gcs_server)


@pytest.fixture
def gateway(relay: Callable[..., None]) -> Iterator[ScriptedEndpoint]:
    with scripted_endpoint(relay) as endpoint:
        yield endpoint


@pytest.fixture
def bucket(gcs_server: GcsServer) -> str:
    return gcs_server.make_bucket(f"test-{uuid.uuid4().hex}")


@pytest.fixture
def settings(
    gcs_server: GcsServer, gateway: ScriptedEndpoint, bucket: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> dict[str, Any]:
    monkeypatch.setattr(client, "_MAX_DELAY_SECONDS", 0.01)
    overrides = {"endpoint": gateway.url, "part_size_bytes": PART_BYTES, **LONG_STORE_TIMEOUTS}
    return gcs_server.settings(bucket, tmp_path) | overrides


@pytest.fixture
def store(settings: dict[str, Any]) -> Iterator[GcsObjectStore]:
    with open_store(settings) as store:
        yield store


@pytest.mark.parametrize(
    "operation",
    [
        pytest.param(lambda store: list(store.list("")), id="list"),
        pytest.param(lambda store: list(store.list_folders("")), id="list_folders"),
        pytest.param(lambda store: store.head("data"), id="head"),
        pytest.param(lambda store: store.delete("data"), id="delete"),
        pytest.param(lambda store: store.put("data", b"body", if_absent=True), id="put"),
        pytest.param(lambda store: store.check_writable("data"), id="check_writable"),
        GcsObjectStore.guarantees,
        read_body,
        upload_body,
    ],
)
def test_reports_a_bucket_that_was_deleted_while_in_use(
    operation: Callable[[GcsObjectStore], object], store: GcsObjectStore, gcs_server: GcsServer, bucket: str
) -> None:
    with pytest.raises(ObjectMissing):
        store.head("data")
    gcs_server.request("DELETE", f"/storage/v1/b/{bucket}").raise_for_status()

    with pytest.raises(StoreMisconfigured, match=f"{bucket} does not exist"):
        operation(store)


def test_create_only_write_succeeds_if_its_response_is_lost(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    gateway.script = [partial(relay, lose_response=True)]

    entry = store.put("lock", b"owner", if_absent=True)

    assert entry.size_bytes == 5
    assert [request.method for request in gateway.requests] == ["POST", "POST", "GET"]


def test_retried_write_does_not_claim_an_identical_object_of_another_writer(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    store.put("lock", b"owner", if_absent=True)
    gateway.script = [partial(relay, lose_response=True)]

    with pytest.raises(ObjectExists):
        store.put("lock", b"owner", if_absent=True)


def test_upload_retries_each_request(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    gateway.script = [error_response(503), disconnect, relay] * 4

    upload_body(store)

    assert gateway.script == []
    assert read_body(store) == BODY


def test_upload_succeeds_if_the_final_response_is_lost(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    gateway.script = [relay, relay, relay, partial(relay, lose_response=True)]

    assert upload_body(store).size_bytes == len(BODY)
    assert read_body(store) == BODY


def test_failed_upload_raises_from_write_and_cannot_be_committed(
    settings: dict[str, Any], gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    gateway.script = [relay]
    gateway.default = disconnect

    with open_store(settings, retry_timeout="50ms") as store:
        upload = store.begin_upload("data")
        with pytest.raises(StoreUnreachable):
            upload.write(BODY)
        with pytest.raises(StoreUnreachable):
            upload.commit()


def test_conflict_at_the_start_of_an_upload_is_raised_by_commit(
    store: GcsObjectStore, gateway: ScriptedEndpoint
) -> None:
    store.put("data", b"first", if_absent=True)
    gateway.script = [error_response(412)]
    upload = store.begin_upload("data")
    upload.write(BODY)

    with pytest.raises(ObjectExists):
        upload.commit()


def test_cancellation_interrupts_a_blocked_write(
    settings: dict[str, Any], gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    context = fake_context()
    finished = threading.Event()

    def cancel_and_stall(request):
        context.cancellation.cancel("SIGTERM")
        finished.wait()
        disconnect(request)

    gateway.script = [relay, cancel_and_stall]

    with open_store(settings, context=context, read_timeout="1h") as store, pytest.raises(Cancelled):
        store.begin_upload("data").write(BODY)
    finished.set()


@pytest.mark.parametrize("is_aborted", [True, False])
def test_abandoned_upload_stops_its_thread_and_stays_invisible(
    is_aborted: bool, store: GcsObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    reading_threads: set[threading.Thread] = set()
    read = GcsUploadPipe.read

    def record_thread(pipe: GcsUploadPipe, size: int = -1) -> bytes:
        reading_threads.add(threading.current_thread())
        return read(pipe, size)

    monkeypatch.setattr(GcsUploadPipe, "read", record_thread)
    upload = store.begin_upload("data")
    upload.write(BODY)
    [thread] = reading_threads

    if is_aborted:
        upload.abort()
    else:
        del upload
    thread.join()

    assert list(store.list("")) == []


def test_process_exit_commits_nothing_and_the_sdk_prints_nothing(
    store: GcsObjectStore, settings: dict[str, Any]
) -> None:
    program = f"""
import logging, sys
sys.path = {sys.path!r}
logging.basicConfig()
from etcd_dr.adapters.stores.gcs import GcsObjectStore
from etcd_dr.config.stores.gcs import GcsSection
from fakes.context import fake_context
store = GcsObjectStore(GcsSection(**{json.dumps(settings)}), prefix="", context=fake_context())
logging.getLogger("google.auth._default").warning("No project ID could be determined")
upload = store.begin_upload("data")
upload.write(bytes({len(BODY)}))
"""

    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert result.returncode == 0
    assert result.stderr == ""
    assert list(store.list("")) == []


def test_transfers_use_bounded_memory(settings: dict[str, Any], gcs_server: GcsServer) -> None:
    with open_store(settings, endpoint=gcs_server.endpoint) as store:
        store.guarantees()
        tracemalloc.start()
        try:
            upload = store.begin_upload("data")
            for _ in range(16):
                upload.write(BODY)
            upload.commit()
            with store.read("data") as chunks:
                size_bytes = sum(map(len, chunks))
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    assert size_bytes == 16 * len(BODY)
    assert peak_bytes < 8 * PART_BYTES


def test_download_resumes_after_repeated_failures(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    upload_body(store)
    gateway.script = [partial(relay, truncate_at=0), partial(relay, truncate_at=500_000), error_response(503)] * 3

    assert read_body(store) == BODY
    assert gateway.requests[-1].headers["Range"] == "bytes=1500000-"


def test_download_does_not_mix_two_generations(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None], gcs_server: GcsServer, bucket: str
) -> None:
    upload_body(store)
    gateway.script = [partial(relay, truncate_at=1000)]

    with store.read("data") as chunks:
        gcs_server.add_object(bucket, "data", bytes(len(BODY)))
        with pytest.raises(StoreError, match="replaced"):
            list(chunks)


def test_download_fails_if_a_proxy_ignores_the_range(
    store: GcsObjectStore, gateway: ScriptedEndpoint, relay: Callable[..., None]
) -> None:
    upload_body(store)
    gateway.script = [partial(relay, truncate_at=1000), partial(relay, ignore_range=True)]

    with pytest.raises(StoreUnreachable):
        read_body(store)


@pytest.mark.parametrize("overrides", [{}, {"credentials_file": None}], ids=["key", "anonymous"])
def test_presigned_url_downloads_the_object(
    overrides: dict[str, Any],
    settings: dict[str, Any],
    gcs_server: GcsServer,
    bucket: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("STORAGE_EMULATOR_HOST", gcs_server.endpoint)
    gcs_server.add_object(bucket, "k3s/on demand", b"snapshot")

    with open_store(settings, endpoint=gcs_server.endpoint, **overrides) as store:
        url = store.presign("k3s/on demand", seconds=60).url

    assert gcs_server.request("GET", url.removeprefix(gcs_server.endpoint)).content == b"snapshot"


def test_keys_with_empty_segments_are_available_only_on_request(
    store: GcsObjectStore, settings: dict[str, Any], gcs_server: GcsServer, bucket: str
) -> None:
    gcs_server.add_object(bucket, "prod//etcd.db", b"snapshot")

    with open_store(settings, allow_empty_segments=True) as external:
        assert [entry.key for entry in external.list("prod/")] == ["prod//etcd.db"]
        assert external.get("prod//etcd.db", limit_bytes=100) == b"snapshot"
    assert list(store.list("prod/")) == []
