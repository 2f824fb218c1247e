"""The `ObjectStore` contract, for the fake, a directory, S3 servers, and the Azure and GCS emulators.

`Traits` records how each backend differs. The tests also assert known limitations, so that they detect when a backend
gains a feature. See also test_object_states.py, test_versioning.py, test_object_lock.py and test_lifecycle.py.
"""

from __future__ import annotations

import itertools
import random
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from contract.recovery_lock import check_lock_changes_hands, check_one_contender_wins
from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import ObjectExists, ObjectMissing, StoreError
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import open_store
from fakes.object_store import FakeObjectStore
from real.peers.cloud_fixtures import CloudBucket
from real.peers.mock_s3 import rejects_checksum_headers
from real.peers.s3_server import S3Server
from real.store_settings import MIB, PART_BYTES, ServedBucket, open_bucket, s3_section, system_context


@dataclass(frozen=True)
class Traits:
    put_if_absent: bool = True
    """rclone ignores If-None-Match."""
    orders_by_key: bool = True
    """S3 sorts listings by the full key. SeaweedFS walks a tree, and rclone 1.73 does not sort by name."""
    serves_folders: bool = False
    """SeaweedFS 4.18 does not report the name of a folder as a missing object."""
    removes_empty_folders_immediately: bool = True
    """SeaweedFS lists a folder for a few seconds after its last object is deleted."""
    keeps_folders_of_aborted_uploads: bool = False
    """rclone creates the directories when an upload starts, and does not remove them."""
    accepts_arbitrary_names: bool = True
    """Other programs can create objects whose names are not valid etcd-dr keys."""
    uses_system_clock: bool = True
    lists_unfinished_uploads: bool = True
    """GCS has no API to list resumable uploads. They expire after a week."""
    dates_unfinished_uploads: bool = True
    """SeaweedFS 4.18 omits the start time."""


@dataclass(frozen=True)
class Backend:
    store: ObjectStore
    traits: Traits
    put_directly: Callable[[str, bytes], object]
    """Writes an object without using the adapter, as another program would."""


def fake_backend(request: pytest.FixtureRequest, *, put_if_absent: bool = True) -> Backend:
    store = FakeObjectStore(put_if_absent=put_if_absent)
    return Backend(store, Traits(put_if_absent=put_if_absent, uses_system_clock=False), store.add_object)


def directory_backend(request: pytest.FixtureRequest) -> Backend:
    root: Path = request.getfixturevalue("tmp_path")

    def write_file(name: str, body: bytes) -> None:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(body)

    store = DirectoryObjectStore(DirectorySection(path=root), clock=SystemClock(), tokens=SystemTokens())
    return Backend(store, Traits(), write_file)


def s3_backend(request: pytest.FixtureRequest, server: S3Server, traits: Traits) -> Backend:
    bucket = server.make_bucket(f"contract-{uuid.uuid4().hex[:12]}")
    store = open_bucket(s3_section(server, bucket, request.getfixturevalue("tmp_path")))
    return Backend(store, traits, lambda key, body: server.client().put_object(Bucket=bucket, Key=key, Body=body))


def minio_backend(request: pytest.FixtureRequest) -> Backend:
    return s3_backend(request, request.getfixturevalue("minio_server"), Traits())


def seaweedfs_backend(request: pytest.FixtureRequest) -> Backend:
    traits = Traits(
        orders_by_key=False,
        removes_empty_folders_immediately=False,
        dates_unfinished_uploads=False,
        serves_folders=True,
    )
    return s3_backend(request, request.getfixturevalue("s3_server"), traits)


def rclone_backend(request: pytest.FixtureRequest) -> Backend:
    traits = Traits(
        put_if_absent=False, orders_by_key=False, accepts_arbitrary_names=False, keeps_folders_of_aborted_uploads=True
    )
    return s3_backend(request, request.getfixturevalue("rclone_server"), traits)


def mock_s3_backend(request: pytest.FixtureRequest) -> Backend:
    """Open a store with the default checksum setting, on a server that rejects checksum headers."""
    bucket = ServedBucket(request.getfixturevalue("tmp_path"))
    request.addfinalizer(bucket.close)
    bucket.quirks.append(rejects_checksum_headers)
    return Backend(open_bucket(bucket.section()), Traits(), lambda key, body: bucket.objects.update({key: (body, {})}))


def cloud_backend(bucket: CloudBucket, traits: Traits, **settings: object) -> Backend:
    section = StoreSection.model_validate({"name": "cloud", bucket.kind: bucket.settings | settings})
    return Backend(open_store(section, system_context(), None), traits, bucket.add_object)


def azurite_backend(request: pytest.FixtureRequest) -> Backend:
    return cloud_backend(request.getfixturevalue("azure_container"), Traits(), block_size_bytes=PART_BYTES)


def gcs_backend(request: pytest.FixtureRequest) -> Backend:
    traits = Traits(lists_unfinished_uploads=False)
    return cloud_backend(request.getfixturevalue("gcs_bucket"), traits, part_size_bytes=PART_BYTES)


# `make test` skips the servers here, but uses one in an end-to-end snapshot test.
@pytest.fixture(
    params=[
        pytest.param(fake_backend, id="fake"),
        pytest.param(partial(fake_backend, put_if_absent=False), id="fake-without-conditional-writes"),
        pytest.param(directory_backend, id="directory"),
        pytest.param(minio_backend, id="minio", marks=pytest.mark.suite("integration")),
        pytest.param(seaweedfs_backend, id="seaweedfs", marks=pytest.mark.suite("integration")),
        pytest.param(rclone_backend, id="rclone", marks=pytest.mark.suite("stores")),
        pytest.param(mock_s3_backend, id="mock-s3", marks=pytest.mark.suite("integration")),
        pytest.param(azurite_backend, id="azurite", marks=pytest.mark.suite("stores")),
        pytest.param(gcs_backend, id="gcs", marks=pytest.mark.suite("stores")),
    ]
)
def backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    backend: Backend = request.param(request)
    with closing(backend.store):
        yield backend


@pytest.fixture
def store(backend: Backend) -> ObjectStore:
    return backend.store


def random_body(size: int) -> bytes:
    """Return reproducible random bytes, so that a misplaced part is detected."""
    return random.Random(size).randbytes(size)


def read_all(store: ObjectStore, key: str) -> bytes:
    with store.read(key) as chunks:
        read = list(chunks)
    assert all(0 < len(chunk) <= MIB for chunk in read)
    return b"".join(read)


def upload(store: ObjectStore, key: str, body: bytes, *, chunk: int = 300_001) -> None:
    """Upload in chunks that are not aligned with parts, and reuse the buffer as soon as `write` returns."""
    pending = store.begin_upload(key)
    buffer = bytearray(chunk)
    for start in range(0, len(body), chunk):
        piece = body[start : start + chunk]
        buffer[: len(piece)] = piece
        pending.write(memoryview(buffer)[: len(piece)])
    pending.commit()


def put_objects(store: ObjectStore, *names: str) -> None:
    for name in names:
        store.put(name, b"x", if_absent=True)


def keys(store: ObjectStore, prefix: str = "") -> list[str]:
    return [entry.key for entry in store.list(prefix)]


def test_written_object_can_be_read_and_listed(backend: Backend) -> None:
    store = backend.store
    before = datetime.now(UTC) - timedelta(seconds=5)  # stores round their times

    written = store.put("v1/prod/cluster.json", b'{"a": 1}', if_absent=False)

    (listed,) = store.list("v1/")
    head = store.head("v1/prod/cluster.json")
    assert store.get("v1/prod/cluster.json", limit_bytes=8) == read_all(store, "v1/prod/cluster.json") == b'{"a": 1}'
    assert {(entry.key, entry.size_bytes) for entry in (written, head, listed)} == {("v1/prod/cluster.json", 8)}
    if backend.traits.uses_system_clock:
        after = datetime.now(UTC) + timedelta(seconds=5)
        assert all(before < entry.modified_at < after for entry in (written, head, listed))
    assert all(entry.modified_at.tzinfo is not None for entry in (written, head, listed))
    with pytest.raises(StoreError) as too_large:  # an oversized manifest must not be read into memory
        store.get("v1/prod/cluster.json", limit_bytes=7)
    assert not isinstance(too_large.value, ObjectMissing)


def test_conditional_put_succeeds_only_if_the_key_does_not_exist(store: ObjectStore) -> None:
    """If the server has no conditional writes, the adapter checks for the key first."""
    store.put("v1/marker", b"first", if_absent=True)

    with pytest.raises(ObjectExists) as raised:
        store.put("v1/marker", b"second", if_absent=True)
    assert store.get("v1/marker", limit_bytes=100) == b"first"
    assert raised.value.subject == store.url("v1/marker") == store.url().rstrip("/") + "/v1/marker"

    store.put("v1/marker", b"second one", if_absent=False)
    assert store.get("v1/marker", limit_bytes=100) == b"second one"
    assert store.head("v1/marker").size_bytes == 10

    store.delete("v1/marker")
    store.put("v1/marker", b"third", if_absent=True)
    assert store.get("v1/marker", limit_bytes=100) == b"third"


def test_probe_detects_conditional_writes_and_leaves_no_object(backend: Backend) -> None:
    guarantees = backend.store.guarantees()

    assert guarantees.put_if_absent is backend.traits.put_if_absent
    assert len(guarantees.detail) > 20
    assert backend.store.guarantees() == guarantees
    assert keys(backend.store) == []
    assert list(backend.store.list_folders("")) == []
    assert backend.store.advice() == "", "versioning is disabled or unsupported"
    backend.store.close()  # the fixture closes the store again, which must be safe


def test_write_check_leaves_no_object_and_no_upload(backend: Backend) -> None:
    backend.store.check_writable("v1/prod/snapshots/new/data")

    assert keys(backend.store) == []
    if not backend.traits.keeps_folders_of_aborted_uploads:
        assert list(backend.store.list_folders("")) == []
    assert list(backend.store.unfinished_uploads("v1/")) == []


def test_read_check_can_be_repeated_and_leaves_no_listed_object(backend: Backend) -> None:
    backend.store.check_read_back()
    backend.store.check_read_back()

    assert keys(backend.store) == []


def test_exactly_one_concurrent_conditional_write_succeeds(backend: Backend) -> None:
    """Without conditional writes, at least one writer succeeds."""
    start = threading.Barrier(12)
    backend.store.guarantees()

    def write(number: int) -> int | None:
        start.wait()
        try:
            backend.store.put("v1/race", b"%d" % number, if_absent=True)
        except ObjectExists:
            return None
        return number

    with ThreadPoolExecutor(12) as threads:
        winners = [number for number in threads.map(write, range(12)) if number is not None]

    assert winners
    if backend.traits.put_if_absent:
        assert len(winners) == 1
        assert backend.store.get("v1/race", limit_bytes=10) == b"%d" % winners[0]


def test_uploads_round_trip_and_a_reader_can_stop_early(store: ObjectStore) -> None:
    for size in (0, PART_BYTES - 1, PART_BYTES, 2 * PART_BYTES + 1):
        body = random_body(size)
        key = f"v1/prod/{size}"

        upload(store, key, body)

        assert store.head(key).size_bytes == size
        assert read_all(store, key) == body
    with store.read(key) as chunks:
        next(chunks)


def test_unfinished_upload_is_invisible_and_abort_removes_it(backend: Backend, store: ObjectStore) -> None:
    pending = store.begin_upload("v1/prod/data")
    pending.write(bytes(PART_BYTES + 5))

    assert keys(store) == []
    with pytest.raises(ObjectMissing):
        store.head("v1/prod/data")
    unfinished = [entry.key for entry in store.unfinished_uploads("")]
    assert unfinished == (["v1/prod/data"] if backend.traits.lists_unfinished_uploads else [])

    pending.abort()
    pending.abort()

    assert [*store.list(""), *store.unfinished_uploads("")] == []


@pytest.mark.parametrize("size", [10, PART_BYTES + 10])
def test_upload_never_replaces_an_object(store: ObjectStore, size: int) -> None:
    store.put("v1/data", b"first", if_absent=True)
    pending = store.begin_upload("v1/data")
    pending.write(bytes(size))

    with pytest.raises(ObjectExists):
        pending.commit()
    pending.abort()

    assert store.get("v1/data", limit_bytes=10) == b"first"
    assert list(store.unfinished_uploads("")) == []


def test_finished_upload_rejects_further_writes(store: ObjectStore) -> None:
    committed = store.begin_upload("v1/a")
    aborted = store.begin_upload("v1/b")
    committed.write(b"whole")
    committed.commit()
    aborted.abort()

    for finished in (committed, aborted):
        with pytest.raises(StoreError):
            finished.write(b"more")
        with pytest.raises(StoreError):
            finished.commit()
    committed.abort()  # an abort in a `finally` block must not undo the commit

    assert store.get("v1/a", limit_bytes=10) == b"whole"


def test_lists_unfinished_uploads_by_prefix_and_aborts_them_idempotently(backend: Backend, store: ObjectStore) -> None:
    for cluster in ("prod", "test"):
        store.begin_upload(f"v1/{cluster}/data").write(bytes(PART_BYTES))

    if not backend.traits.lists_unfinished_uploads:
        assert [*store.list(""), *store.unfinished_uploads("")] == []
        return
    (entry,) = store.unfinished_uploads("v1/prod/")
    store.abort_unfinished(entry)
    store.abort_unfinished(entry)

    assert entry.key == "v1/prod/data"
    if backend.traits.dates_unfinished_uploads:
        assert entry.started_at.tzinfo is not None
    assert [remaining.key for remaining in store.unfinished_uploads("")] == ["v1/test/data"]
    assert keys(store) == []


def test_every_read_of_a_missing_object_raises_object_missing(backend: Backend, store: ObjectStore) -> None:
    store.put("v1/prod/cluster.json", b"{}", if_absent=True)
    folders = () if backend.traits.serves_folders else ("v1/prod",)

    for key, read in itertools.product(
        ("v1/prod/nothing", *folders, "v1/prod/cluster.json/deeper", "v2"),
        (store.head, lambda key: store.get(key, limit_bytes=10), lambda key: read_all(store, key)),
    ):
        with pytest.raises(ObjectMissing) as raised:
            read(key)
        assert raised.value.subject == store.url(key)


def test_lists_keys_under_the_prefix_in_order(backend: Backend, store: ObjectStore) -> None:
    """A prefix matches as a string, so it needs a trailing slash to select a single folder."""
    names = ["v1/prod/a", "v1/prod/b/c", "v1/prod/b/d", "v1/prod2/a", "v1/test/a"]
    put_objects(store, *reversed(names))
    in_order = list if backend.traits.orders_by_key else sorted

    assert in_order(keys(store)) == names
    assert in_order(keys(store, "v1/prod/")) == names[:3]
    assert in_order(keys(store, "v1/prod")) == names[:4]
    assert keys(store, "v1/prod/b/d") == ["v1/prod/b/d"]
    assert keys(store, "v9/") == []
    put_objects(store, "v2/a/b", "v2/a-b", "v2/a.b/c")
    assert in_order(keys(store, "v2/")) == ["v2/a-b", "v2/a.b/c", "v2/a/b"]


def test_lists_only_non_empty_folders_directly_under_the_prefix(backend: Backend, store: ObjectStore) -> None:
    put_objects(store, "v1/prod/snapshots/one/data", "v1/prod/snapshots/two/x/y", "v1/prod/snapshots/file", "v1/test/a")

    assert list(store.list_folders("v1/prod/snapshots/")) == ["one", "two"]
    assert list(store.list_folders("v1/")) == ["prod", "test"]
    assert list(store.list_folders("")) == ["v1"]
    assert list(store.list_folders("v9/")) == []
    store.delete("v1/prod/snapshots/two/x/y")
    if backend.traits.removes_empty_folders_immediately:
        assert list(store.list_folders("v1/prod/snapshots/")) == ["one"]


def test_deleting_a_missing_key_succeeds_and_deletes_nothing_else(store: ObjectStore) -> None:
    put_objects(store, "v1/prod/data", "v1/prod/kept")

    for key in ("v1/prod/data", "v1/prod/data", "v1/prod", "v1/prod/kept/deeper", "never/was"):
        store.delete(key)

    assert keys(store) == ["v1/prod/kept"]


def test_rejects_invalid_keys(store: ObjectStore) -> None:
    names = ["", "/etc/passwd", "v1//a", "v1/../../etc", "v1/./a", ".uploads/x", "v1/", "a\nb", "\u202egnp", "x" * 300]
    writes = (lambda key: store.put(key, b"x", if_absent=False), store.begin_upload, store.delete)
    reads = (partial(store.get, limit_bytes=10), store.head, partial(read_all, store))

    for name, operation in itertools.product(names, writes + reads):
        with pytest.raises(StoreError) as raised:
            operation(name)
        assert type(raised.value) is StoreError


def test_lists_unusual_keys_and_omits_invalid_keys(backend: Backend, store: ObjectStore) -> None:
    """Importing files from other tools requires keys with spaces, colons, plus signs and non-ASCII letters."""
    names = ["größe/快照.db", "k3s/on demand+1:2 (x)=y"]
    put_objects(store, *names)
    for name in ("k3s/.nfs000123", ".hidden/file", "k3s/new\nline") if backend.traits.accepts_arbitrary_names else ():
        backend.put_directly(name, b"not ours")

    omitted = []
    assert [entry.key for entry in store.list("k3s/", on_omitted=omitted.append)] == names[1:]
    assert sorted(omitted) == (["k3s/.nfs000123", "k3s/new\nline"] if backend.traits.accepts_arbitrary_names else [])
    assert keys(store) == names
    assert list(store.list_folders("")) == ["größe", "k3s"]
    assert all(store.get(name, limit_bytes=1) == b"x" for name in names)


def test_store_is_thread_safe(store: ObjectStore) -> None:

    def work(number: int) -> bool:
        body = random_body(40_000 + number)
        upload(store, f"v1/t{number}/data", body, chunk=9_001)
        store.put(f"v1/t{number}/manifest.json", b"%d" % number, if_absent=True)
        return read_all(store, f"v1/t{number}/data") == body and len(keys(store, f"v1/t{number}/")) == 2

    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(work, range(8)))

    assert len(keys(store)) == 16


def test_recovery_lock_changes_hands_and_admits_one_holder(backend: Backend) -> None:
    check_lock_changes_hands(backend.store, is_atomic=backend.traits.put_if_absent)
    if backend.traits.put_if_absent:
        check_one_contender_wins(backend.store)
