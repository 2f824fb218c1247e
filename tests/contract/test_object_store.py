"""The contract of the object store, over the fake and the real things alike.

Subjects: the fake, the fake without conditional writes, a directory, an S3 server that keeps its word (weed) and one
that ignores If-None-Match (rclone), and the emulators of Azure and GCS.
What a subject cannot do is stated in its `Traits` and asserted as such: a store
that suddenly can is as much news as one that no longer can.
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

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.config.stores import DirectorySection, StoreSection
from etcd_dr.errors import ObjectExists, ObjectMissing, StoreError
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring import open_store
from fakes.object_store import FakeObjectStore
from real.peers.particular_s3 import refuses_checksum_headers
from real.peers.s3_server import S3Server
from real.store_settings import MIB, PART_BYTES, ServedBucket, open_bucket, s3_section, system_context


@dataclass(frozen=True)
class Traits:
    """What differs. `has_dates_of_now`: its clock is the machine's, not a test's."""

    put_if_absent: bool = True
    orders_by_key: bool = True
    """Lists in order of the whole key, as S3 promises; weed walks a tree, so `a/b` comes before `a-b`."""
    forgets_folders_at_once: bool = True
    """A folder is gone with its last object; weed takes a few seconds."""
    keeps_folders_of_aborted_uploads: bool = False
    """rclone creates the directories when an upload starts, and does not remove them."""
    can_plant: bool = True
    """Other programs can put names there that are no keys of ours."""
    has_dates_of_now: bool = True
    lists_unfinished_uploads: bool = True
    """GCS has no API to list resumable uploads. They expire after a week."""


@dataclass(frozen=True)
class Subject:
    store: ObjectStore
    traits: Traits
    plant: Callable[[str, bytes], object]
    """Write as another program would, past the port."""


def _fake(request: pytest.FixtureRequest, *, put_if_absent: bool = True) -> Subject:
    store = FakeObjectStore(put_if_absent=put_if_absent)
    return Subject(store, Traits(put_if_absent=put_if_absent, has_dates_of_now=False), store.plant)


def _directory(request: pytest.FixtureRequest) -> Subject:
    root: Path = request.getfixturevalue("tmp_path")

    def plant(name: str, body: bytes) -> None:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(body)

    store = DirectoryObjectStore(DirectorySection(path=root), clock=SystemClock(), tokens=SystemTokens())
    return Subject(store, Traits(), plant)


def _s3(request: pytest.FixtureRequest, fixture: str, traits: Traits) -> Subject:
    server: S3Server = request.getfixturevalue(fixture)
    bucket = server.make_bucket(f"contract-{uuid.uuid4().hex[:12]}")
    store = open_bucket(s3_section(server, bucket, request.getfixturevalue("tmp_path")))
    return Subject(store, traits, lambda key, body: server.client().put_object(Bucket=bucket, Key=key, Body=body))


def _particular(request: pytest.FixtureRequest) -> Subject:
    """A store that refuses checksums, with the defaults."""
    bucket = ServedBucket(request.getfixturevalue("tmp_path"))
    request.addfinalizer(bucket.close)
    bucket.habits.append(refuses_checksum_headers)
    return Subject(open_bucket(bucket.section()), Traits(), lambda key, body: bucket.objects.update({key: (body, {})}))


def _cloud(request: pytest.FixtureRequest, fixture: str, traits: Traits, **settings: object) -> Subject:
    bucket = request.getfixturevalue(fixture)
    section = StoreSection.model_validate({"name": "cloud", bucket.kind: bucket.settings | settings})
    return Subject(open_store(section, system_context(), None), traits, bucket.plant)


_SUBJECTS = {
    "fake": _fake,
    "fake-without-conditions": partial(_fake, put_if_absent=False),
    "directory": _directory,
    "weed": partial(_s3, fixture="s3_server", traits=Traits(orders_by_key=False, forgets_folders_at_once=False)),
    "rclone": partial(
        _s3,
        fixture="lying_s3_server",
        traits=Traits(put_if_absent=False, can_plant=False, keeps_folders_of_aborted_uploads=True),
    ),
    "particular": _particular,
    "azurite": partial(_cloud, fixture="azure_container", traits=Traits(), block_size_bytes=PART_BYTES),
    "gcs": partial(
        _cloud, fixture="gcs_bucket", traits=Traits(lists_unfinished_uploads=False), part_size_bytes=PART_BYTES
    ),
}
_SLOW = {"weed", "rclone", "particular", "azurite", "gcs"}
"""Real servers: `make test` meets one in the story of a snapshot."""


@pytest.fixture(params=[pytest.param(name, marks=[pytest.mark.slow] * (name in _SLOW)) for name in _SUBJECTS])
def subject(request: pytest.FixtureRequest) -> Iterator[Subject]:
    with closing((made := _SUBJECTS[request.param](request)).store):
        yield made


@pytest.fixture
def store(subject: Subject) -> ObjectStore:
    return subject.store


def body_of(size: int) -> bytes:
    """Bytes that differ everywhere, so that a part in the wrong place shows."""
    return random.Random(size).randbytes(size)


def read_all(store: ObjectStore, key: str) -> bytes:
    with store.read(key) as chunks:
        read = list(chunks)
    assert all(0 < len(chunk) <= MIB for chunk in read)
    return b"".join(read)


def upload(store: ObjectStore, key: str, body: bytes, *, chunk: int = 300_001) -> None:
    """Upload in pieces that fit no part, from one buffer that is filled anew as soon as `write` has returned."""
    pending, buffer = store.begin_upload(key), bytearray(chunk)
    for start in range(0, len(body), chunk):
        piece = body[start : start + chunk]
        buffer[: len(piece)] = piece
        pending.write(memoryview(buffer)[: len(piece)])
    pending.commit()


def fill(store: ObjectStore, *names: str) -> None:
    for name in names:
        store.put(name, b"x", if_absent=True)


def keys(store: ObjectStore, prefix: str = "") -> list[str]:
    return [found.key for found in store.list(prefix)]


def test_what_is_put_can_be_got_read_headed_and_listed(subject: Subject) -> None:
    store = subject.store
    before = datetime.now(UTC) - timedelta(seconds=5)  # stores round their times

    put = store.put("v1/prod/cluster.json", b'{"a": 1}', if_absent=False)

    (listed,) = store.list("v1/")
    headed = store.head("v1/prod/cluster.json")
    assert store.get("v1/prod/cluster.json", limit_bytes=8) == read_all(store, "v1/prod/cluster.json") == b'{"a": 1}'
    assert {(o.key, o.size_bytes) for o in (put, headed, listed)} == {("v1/prod/cluster.json", 8)}
    if subject.traits.has_dates_of_now:
        after = datetime.now(UTC) + timedelta(seconds=5)
        assert all(before < o.modified_at < after for o in (put, headed, listed))
    assert all(o.modified_at.tzinfo is not None for o in (put, headed, listed))
    with pytest.raises(StoreError) as too_large:  # a manifest of a gigabyte is not read into memory
        store.get("v1/prod/cluster.json", limit_bytes=7)
    assert not isinstance(too_large.value, ObjectMissing)


def test_taken_key_is_replaced_by_a_plain_put_only_and_is_free_once_deleted(store: ObjectStore) -> None:
    """With or without conditional writes."""
    store.put("v1/marker", b"first", if_absent=True)

    with pytest.raises(ObjectExists) as raised:
        store.put("v1/marker", b"second", if_absent=True)
    assert store.get("v1/marker", limit_bytes=100) == b"first"
    assert raised.value.subject == store.url("v1/marker") == store.url().rstrip("/") + "/v1/marker"

    store.put("v1/marker", b"second one", if_absent=False)
    assert (store.get("v1/marker", limit_bytes=100), store.head("v1/marker").size_bytes) == (b"second one", 10)

    store.delete("v1/marker")
    store.put("v1/marker", b"third", if_absent=True)
    assert store.get("v1/marker", limit_bytes=100) == b"third"


def test_guarantees_say_what_the_store_does(subject: Subject) -> None:
    """The probe sees whether conditional writes are honoured, explains it, and leaves nothing to be listed."""
    seen = subject.store.guarantees()

    assert seen.put_if_absent is subject.traits.put_if_absent
    assert len(seen.detail) > 20
    assert subject.store.guarantees() == seen
    assert keys(subject.store) == []
    assert list(subject.store.list_folders("")) == []
    assert subject.store.advice() == "", "none of these keeps versions; some have never heard of the question"
    subject.store.close()  # and once more at the end


def test_write_check_leaves_no_object_and_no_upload(subject: Subject) -> None:
    subject.store.check_writable("v1/prod/snapshots/new/data")

    assert keys(subject.store) == []
    if not subject.traits.keeps_folders_of_aborted_uploads:
        assert list(subject.store.list_folders("")) == []
    assert list(subject.store.unfinished_uploads("v1/")) == []


def test_of_racing_writers_one_wins_where_that_is_guaranteed(subject: Subject) -> None:
    """Twelve writers of one key at once: exactly one winner, whose bytes stay. Elsewhere at least one wins."""
    start = threading.Barrier(12)
    subject.store.guarantees()

    def write(number: int) -> int | None:
        start.wait()
        try:
            subject.store.put("v1/race", b"%d" % number, if_absent=True)
        except ObjectExists:
            return None
        return number

    with ThreadPoolExecutor(12) as threads:
        winners = [number for number in threads.map(write, range(12)) if number is not None]

    assert winners
    if subject.traits.put_if_absent:
        assert len(winners) == 1
        assert subject.store.get("v1/race", limit_bytes=10) == b"%d" % winners[0]


def test_upload_of_any_size_is_read_back_and_a_reader_may_leave_early(store: ObjectStore) -> None:
    for size in (0, PART_BYTES - 1, PART_BYTES, 2 * PART_BYTES + 1):
        body, key = body_of(size), f"v1/prod/{size}"

        upload(store, key, body)

        assert store.head(key).size_bytes == size
        assert read_all(store, key) == body
    with store.read(key) as chunks:
        next(chunks)


def test_upload_is_seen_by_the_sweep_alone_and_leaves_nothing_when_aborted(
    subject: Subject, store: ObjectStore
) -> None:
    pending = store.begin_upload("v1/prod/data")
    pending.write(bytes(PART_BYTES + 5))

    assert keys(store) == []
    with pytest.raises(ObjectMissing):
        store.head("v1/prod/data")
    unfinished = [found.key for found in store.unfinished_uploads("")]
    assert unfinished == (["v1/prod/data"] if subject.traits.lists_unfinished_uploads else [])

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


def test_an_ended_upload_takes_nothing_more_and_undoes_nothing(store: ObjectStore) -> None:
    """Writing to a committed or aborted upload is an error, not a silent loss."""
    committed, aborted = store.begin_upload("v1/a"), store.begin_upload("v1/b")
    committed.write(b"whole")
    committed.commit()
    aborted.abort()

    for ended, action in itertools.product((committed, aborted), ("write", "commit")):
        with pytest.raises(StoreError):
            ended.write(b"more") if action == "write" else ended.commit()
    committed.abort()  # in a finally block it must not undo a success

    assert store.get("v1/a", limit_bytes=10) == b"whole"


def test_unfinished_uploads_are_found_below_their_prefix_and_ended(subject: Subject, store: ObjectStore) -> None:
    """They name key and beginning, only those asked for are listed, and ending one twice is no error."""
    for cluster in ("prod", "test"):
        store.begin_upload(f"v1/{cluster}/data").write(bytes(PART_BYTES))

    if not subject.traits.lists_unfinished_uploads:
        assert [*store.list(""), *store.unfinished_uploads("")] == []
        return
    (found,) = store.unfinished_uploads("v1/prod/")
    store.abort_unfinished(found)
    store.abort_unfinished(found)

    assert found.key == "v1/prod/data"
    assert found.started_at.tzinfo is not None
    assert [left.key for left in store.unfinished_uploads("")] == ["v1/test/data"]
    assert keys(store) == []


def test_missing_objects_are_missing_to_every_reader(store: ObjectStore) -> None:
    store.put("v1/prod/cluster.json", b"{}", if_absent=True)

    for key, ask in itertools.product(
        ("v1/prod/nothing", "v1/prod", "v1/prod/cluster.json/deeper", "v2"),
        (store.head, lambda key: store.get(key, limit_bytes=10), lambda key: read_all(store, key)),
    ):
        with pytest.raises(ObjectMissing) as raised:
            ask(key)
        assert raised.value.subject == store.url(key)


def test_list_is_in_order_of_key_and_only_below_the_prefix(subject: Subject, store: ObjectStore) -> None:
    """A prefix is text, not a folder; neighbours that merely begin alike are told apart by the slash."""
    names = ["v1/prod/a", "v1/prod/b/c", "v1/prod/b/d", "v1/prod2/a", "v1/test/a"]
    fill(store, *reversed(names))

    assert keys(store) == names
    assert keys(store, "v1/prod/") == names[:3]
    assert keys(store, "v1/prod") == names[:4]
    assert keys(store, "v1/prod/b/d") == ["v1/prod/b/d"]
    assert keys(store, "v9/") == []
    fill(store, "v2/a/b", "v2/a-b", "v2/a.b/c")
    assert (keys(store, "v2/") == ["v2/a-b", "v2/a.b/c", "v2/a/b"]) is subject.traits.orders_by_key


def test_folders_are_those_directly_below_with_objects_in_them(subject: Subject, store: ObjectStore) -> None:
    """Objects beside them are no folders, deeper folders do not count, and an emptied one is gone."""
    fill(store, "v1/prod/snapshots/one/data", "v1/prod/snapshots/two/x/y", "v1/prod/snapshots/file", "v1/test/a")

    assert list(store.list_folders("v1/prod/snapshots/")) == ["one", "two"]
    assert list(store.list_folders("v1/")) == ["prod", "test"]
    assert list(store.list_folders("")) == ["v1"]
    assert list(store.list_folders("v9/")) == []
    store.delete("v1/prod/snapshots/two/x/y")
    if subject.traits.forgets_folders_at_once:
        assert list(store.list_folders("v1/prod/snapshots/")) == ["one"]


def test_deleting_twice_is_no_error(store: ObjectStore) -> None:
    """Missing is success, for a key, a folder, and a key below an object; nothing else goes away."""
    fill(store, "v1/prod/data", "v1/prod/kept")

    for key in ("v1/prod/data", "v1/prod/data", "v1/prod", "v1/prod/kept/deeper", "never/was"):
        store.delete(key)

    assert keys(store) == ["v1/prod/kept"]


def test_names_that_are_no_keys_are_refused_before_anything_is_touched(store: ObjectStore) -> None:
    names = ["", "/etc/passwd", "v1//a", "v1/../../etc", "v1/./a", ".uploads/x", "v1/", "a\nb", "\u202egnp", "x" * 300]
    writes = (lambda key: store.put(key, b"x", if_absent=False), store.begin_upload, store.delete)
    reads = (partial(store.get, limit_bytes=10), store.head, partial(read_all, store))

    for name, act in itertools.product(names, writes + reads):
        with pytest.raises(StoreError) as raised:
            act(name)
        assert type(raised.value) is StoreError


def test_names_of_other_tools_are_read_and_impossible_ones_left_alone(subject: Subject, store: ObjectStore) -> None:
    """Blanks, colons, plus signs and letters of any script are keys like others; import depends on it."""
    names = ["größe/快照.db", "k3s/on demand+1:2 (x)=y"]
    fill(store, *names)
    for name in ("k3s/.nfs000123", ".hidden/file", "k3s/new\nline") if subject.traits.can_plant else ():
        subject.plant(name, b"not ours")

    omitted = []
    assert [entry.key for entry in store.list("k3s/", on_omitted=omitted.append)] == names[1:]
    assert sorted(omitted) == (["k3s/.nfs000123", "k3s/new\nline"] if subject.traits.can_plant else [])
    assert keys(store) == names
    assert list(store.list_folders("")) == ["größe", "k3s"]
    assert all(store.get(name, limit_bytes=1) == b"x" for name in names)


def test_one_store_serves_several_threads(store: ObjectStore) -> None:

    def work(number: int) -> bool:
        body = body_of(40_000 + number)
        upload(store, f"v1/t{number}/data", body, chunk=9_001)
        store.put(f"v1/t{number}/manifest.json", b"%d" % number, if_absent=True)
        return read_all(store, f"v1/t{number}/data") == body and len(keys(store, f"v1/t{number}/")) == 2

    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(work, range(8)))

    assert len(keys(store)) == 16
