"""What only a real S3 server shows beyond the contract: rights, TLS, Object Lock, and transfers that are cut off."""

from __future__ import annotations

import base64
import json
import os
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ConnectionClosedError

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.stores.s3 import S3ObjectStore
from etcd_dr.config.stores import StoreSection
from etcd_dr.errors import ObjectExists, ObjectLocked, StoreDenied, StoreError, StoreMisconfigured, StoreUnreachable
from etcd_dr.ports.context import Clock
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring import open_store
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_section import authority_in
from fakes.loopback import closed_port
from real.peers.s3_server import ADMIN, S3Credentials, S3Server
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import READER, WRITER, WRITER_BUCKET, WeedS3
from real.store_settings import MIB, PART_BYTES, every_operation, key_files, s3_section, upload

Open = Callable[..., S3ObjectStore]
TWO_PARTS = os.urandom(PART_BYTES + 77)
BEYOND_BUFFERS = 48 * MIB
"""The sockets on the way hold some ten MiB that a fault can no longer take back."""


@pytest.fixture
def opened(s3_server: WeedS3, s3_bucket: str, tmp_path: Path) -> Iterator[Open]:
    """Open stores that do not pause between tries: of the test's bucket unless told, with fields of the section."""

    def open_one(bucket: str = s3_bucket, server: S3Server = s3_server, clock: Clock | None = None, **more: Any) -> Any:
        section = s3_section(server, bucket, tmp_path, **more)
        store = S3ObjectStore(section, clock=clock or SystemClock(), tokens=SystemTokens(), pause=lambda _: None)
        return stack.enter_context(closing(store))

    with ExitStack() as stack:
        yield open_one


def keys(store: ObjectStore) -> list[str]:
    return [found.key for found in store.list("")]


def refusals(store: S3ObjectStore, kind: type[StoreError]) -> dict[str, StoreError]:
    """Return what each operation raises, which is never "missing" and never an empty list."""
    raised = {}
    for name, act in every_operation(store).items():
        with pytest.raises(kind) as caught:
            act()
        raised[name] = caught.value
    return raised


def test_wrong_keys_are_denied_with_the_usual_reason_and_never_shown(opened: Open) -> None:
    unknown = refusals(opened(identity=S3Credentials("nobody", "whatever")), StoreDenied)
    wrong = refusals(opened(identity=replace(ADMIN, secret_key="not-the-secret-of-admin")), StoreDenied)

    assert unknown["list"].context["code"] == "InvalidAccessKeyId"
    assert "aws configure list" in unknown["list"].next_step
    assert wrong["put"].context["code"] == "SignatureDoesNotMatch"
    assert "whitespace" in wrong["put"].next_step
    assert not any("not-the-secret" in f"{error} {error.next_step} {dict(error.context)}" for error in wrong.values())


def test_missing_bucket_or_server_is_never_an_empty_store(opened: Open) -> None:
    no_bucket = refusals(opened("never-made"), StoreMisconfigured)
    with closed_port() as port:
        no_server = refusals(opened(endpoint=f"http://127.0.0.1:{port}", attempts=1), StoreUnreachable)

    assert all("create-bucket --bucket never-made" in error.next_step for error in no_bucket.values())
    assert f"http://127.0.0.1:{port}" in no_server["get"].next_step
    assert no_server["get"].retryable


def test_reader_is_told_which_right_is_missing_and_is_guaranteed_nothing(opened: Open, s3_bucket: str) -> None:
    store = opened(identity=READER)

    with pytest.raises(StoreDenied) as raised:
        store.put("v1/a", b"x", if_absent=False)

    assert raised.value.context["action"] == "s3:PutObject"
    assert all(value in raised.value.next_step for value in ("s3:PutObject", f"s3://{s3_bucket}/v1/a"))
    assert keys(store) == []
    assert not store.guarantees().put_if_absent
    assert "not allowed to write the test object" in store.guarantees().detail


def test_writer_of_one_bucket_can_do_its_work_there_alone(opened: Open, s3_server: WeedS3) -> None:
    store = opened(s3_server.make_bucket(WRITER_BUCKET), identity=WRITER)  # other files may have left something in it

    upload(store, "v1/prod/data", TWO_PARTS)

    assert store.guarantees().put_if_absent
    assert store.get("v1/prod/data", limit_bytes=len(TWO_PARTS)) == TWO_PARTS
    assert [found.key for found in store.list("v1/prod/")] == ["v1/prod/data"]
    store.delete("v1/prod/data")
    assert list(store.list("v1/prod/")) == []
    with pytest.raises(StoreDenied):
        opened(identity=WRITER).put("v1/a", b"x", if_absent=False)


def test_rotated_key_files_are_followed_in_the_middle_of_an_upload_too(opened: Open, tmp_path: Path) -> None:
    store = opened(identity=READER)

    key_files(tmp_path, ADMIN)
    store.put("v1/a", b"x", if_absent=False)
    pending = store.begin_upload("v1/b")
    pending.write(bytes(PART_BYTES))
    key_files(tmp_path, S3Credentials("withdrawn", "withdrawn"))
    with pytest.raises(StoreDenied):
        pending.write(bytes(8 * PART_BYTES))
    key_files(tmp_path, ADMIN)
    pending.abort()

    assert (keys(store), list(store.unfinished_uploads(""))) == (["v1/a"], [])


@pytest.mark.parametrize("checksums", ["crc32c", "md5", "none"])
def test_settings_are_seen_on_the_objects(opened: Open, s3_server: WeedS3, s3_bucket: str, checksums: str) -> None:
    tags, client = {"team": "platform & co", "kind": "etcd"}, s3_server.client()
    store = opened(sse="AES256", tags=tags, storage_class="STANDARD_IA", checksums=checksums)

    upload(store, "v1/data", TWO_PARTS)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    for key in ("v1/data", "v1/manifest.json"):
        head = client.head_object(Bucket=s3_bucket, Key=key, ChecksumMode="ENABLED")
        tagged = client.get_object_tagging(Bucket=s3_bucket, Key=key)["TagSet"]
        assert {tag["Key"]: tag["Value"] for tag in tagged} == tags
        assert (head["ServerSideEncryption"], head["StorageClass"]) == ("AES256", "STANDARD_IA")
    assert ("ChecksumCRC32C" in head) is (checksums == "crc32c")


@pytest.fixture(scope="module")
def own_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WeedS3]:
    """A server that speaks TLS too, and may be killed."""
    tls = authority_in(tmp_path_factory.mktemp("authority")).issue("s3")
    with WeedS3(tmp_path_factory.mktemp("server"), tls=tls) as server:
        yield server


def test_object_under_a_key_of_ours_needs_that_key(opened: Open, own_server: WeedS3, tmp_path: Path) -> None:
    """SSE-C, which goes over HTTPS alone: here with a private CA."""
    ours, other = tmp_path / "sse.key", tmp_path / "other.key"
    ours.write_bytes(base64.b64encode(os.urandom(32)) + b"\n")
    other.write_bytes(os.urandom(32))
    place = {
        "bucket": own_server.make_bucket("sse"),
        "endpoint": own_server.https_endpoint,
        "ca_file": own_server.tls.ca,
    }
    store = opened(**place, sse="customer", sse_customer_key_file=ours)

    upload(store, "v1/data", TWO_PARTS)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    assert store.get("v1/data", limit_bytes=len(TWO_PARTS)) == TWO_PARTS
    assert store.get("v1/manifest.json", limit_bytes=2) == b"{}"
    assert store.head("v1/data").size_bytes == len(TWO_PARTS)
    for without in ({}, {"sse": "customer", "sse_customer_key_file": other}):
        with pytest.raises((StoreMisconfigured, StoreDenied)):
            opened(**place, **without).get("v1/manifest.json", limit_bytes=2)


def test_wrong_scheme_is_pointed_at(opened: Open, own_server: WeedS3) -> None:
    """OpenSSL says "wrong version number"; a server with TLS may answer plain HTTP, or just hang up."""
    with pytest.raises(StoreMisconfigured) as to_plain:
        opened(endpoint=f"https://127.0.0.1:{own_server.port}", attempts=1).put("v1/a", b"x", if_absent=False)
    with pytest.raises((StoreMisconfigured, StoreUnreachable)) as to_tls:
        keys(opened(endpoint=own_server.https_endpoint.replace("https", "http"), attempts=1))

    assert "http://" in to_plain.value.next_step
    assert "on a TLS port" in to_tls.value.next_step or "http or https" in to_tls.value.next_step


@pytest.fixture
def locking(s3_server: WeedS3, s3_bucket: str) -> str:
    return s3_server.make_bucket(f"lock-{s3_bucket}", object_lock=True)


def versions(server: WeedS3, bucket: str) -> tuple[int, int]:
    """Return how many versions and delete markers there are."""
    answer = server.client().list_object_versions(Bucket=bucket)
    return len(answer.get("Versions", [])), len(answer.get("DeleteMarkers", []))


@pytest.mark.parametrize(("mode", "size"), [("GOVERNANCE", 10), ("COMPLIANCE", PART_BYTES + 10)])
def test_locked_object_stays_visible(opened: Open, s3_server: WeedS3, locking: str, mode: str, size: int) -> None:
    """No delete marker appears, not even where our clock says that retention is over; the probe leaves no version."""
    now = datetime.now(UTC).replace(microsecond=0)
    store = opened(locking, clock=FakeClock(now), object_lock_mode=mode, object_lock_for="3d")
    stored = upload(store, "v1/data", bytes(size))

    with pytest.raises(ObjectLocked) as raised:
        store.delete("v1/data")
    with pytest.raises(ObjectLocked):
        opened(locking, clock=FakeClock(now + timedelta(days=365))).delete("v1/data")

    assert stored.locked_until == store.head("v1/data").locked_until == now + timedelta(days=3)
    assert raised.value.context["mode"] == mode
    assert (keys(store), versions(s3_server, locking)) == (["v1/data"], (1, 0))


def test_all_versions_go_once_a_legal_hold_is_lifted(opened: Open, s3_server: WeedS3, locking: str) -> None:
    """A marker would keep paying for it, and removing the newest version alone would bring the one before to light."""
    plain, holding = opened(locking), opened(locking, object_lock_legal_hold=True)
    for store in (plain, plain, holding):
        store.put("v1/data", b"x", if_absent=False)

    with pytest.raises(ObjectLocked) as raised:
        holding.delete("v1/data")
    s3_server.client().put_object_legal_hold(Bucket=locking, Key="v1/data", LegalHold={"Status": "OFF"})
    plain.delete("v1/data")

    assert raised.value.context["legal_hold"] is True
    assert plain.guarantees().object_lock, "it is asked of the bucket, not of the settings"
    assert (keys(plain), versions(s3_server, locking)) == ([], (0, 0))


def test_bucket_without_object_lock_keeps_its_versions_and_takes_nothing_that_is_to_be_locked(
    opened: Open, s3_server: WeedS3, s3_bucket: str
) -> None:
    """Whoever switched versions on wants to go back; nothing is stored without the protection that was asked for."""
    with pytest.raises(StoreMisconfigured):
        opened(object_lock_mode="COMPLIANCE", object_lock_for="1d").put("v1/locked", b"x", if_absent=True)
    s3_server.client().put_bucket_versioning(Bucket=s3_bucket, VersioningConfiguration={"Status": "Enabled"})
    store = opened()
    store.put("v1/data", b"x", if_absent=True)

    store.delete("v1/data")

    assert not store.guarantees().object_lock
    assert (keys(store), versions(s3_server, s3_bucket)) == ([], (1, 1))


def assert_only_an_unfinished_upload_is_left(store: ObjectStore) -> None:
    (left,) = store.unfinished_uploads("v1/")
    assert (keys(store), left.key) == ([], "v1/prod/data")
    store.abort_unfinished(left)
    assert list(store.unfinished_uploads("")) == []


def uploader(store: dict[str, object], **more: int) -> list[str]:
    spec = json.dumps({"store": store, "key": "v1/prod/data", **more}, default=str)
    return [sys.executable, str(Path(__file__).with_name("upload_child.py")), spec]


@pytest.mark.parametrize("kind", ["directory", "s3"])
def test_killed_process_leaves_nothing_visible(s3_server: WeedS3, s3_bucket: str, tmp_path: Path, kind: str) -> None:
    bucket = s3_section(s3_server, s3_bucket, tmp_path / ".keys").model_dump(exclude_unset=True)
    place = {kind: bucket if kind == "s3" else {"path": tmp_path}}
    command = uploader(place, megabytes=9, waits_after=6)

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout.readline() == b"waiting\n"
        child.kill()

    with closing(open_store(StoreSection.model_validate({"name": "a", **place}), fake_context(), None)) as store:
        assert_only_an_unfinished_upload_is_left(store)
    assert [path.name for path in tmp_path.iterdir()] == [".keys"]


@pytest.mark.matrix
@pytest.mark.parametrize("megabytes", [100, 300])
def test_memory_of_an_upload_does_not_grow(s3_server: WeedS3, s3_bucket: str, tmp_path: Path, megabytes: int) -> None:
    bucket = s3_section(s3_server, s3_bucket, tmp_path, part_size_bytes=8 * MIB).model_dump(exclude_unset=True)

    measured = json.loads(subprocess.check_output(uploader({"s3": bucket}, megabytes=megabytes)))

    assert measured["growth"] < 85 * MIB
    assert measured["peak"] < 150 * MIB


def test_server_that_dies_amid_parts_is_named_and_leaves_nothing(opened: Open, own_server: WeedS3) -> None:
    store = opened(own_server.make_bucket("victim"), own_server, attempts=2)
    store.guarantees()
    pending = store.begin_upload("v1/prod/data")
    pending.write(bytes(2 * PART_BYTES))

    own_server.kill()
    with pytest.raises(StoreUnreachable) as raised:
        pending.write(bytes(10 * PART_BYTES))
    pending.abort()
    own_server.start()

    assert raised.value.subject == "s3://victim/v1/prod/data"
    assert "curl" in raised.value.next_step
    assert_only_an_unfinished_upload_is_left(store)


@pytest.mark.parametrize("kind", ["s3_server", "lying_s3_server"])
def test_broken_download_is_resumed_and_every_byte_arrives_once(
    request: pytest.FixtureRequest, opened: Open, tcp_proxy: Callable[[int], TcpProxy], kind: str
) -> None:
    server: S3Server = request.getfixturevalue(kind)
    bucket, body = server.make_bucket(f"resumed-{uuid.uuid4().hex[:12]}"), os.urandom(BEYOND_BUFFERS)
    server.client().put_object(Bucket=bucket, Key="v1/data", Body=body)
    proxy, received = tcp_proxy(server.port), bytearray()

    with opened(bucket, endpoint=f"http://127.0.0.1:{proxy.port}").read("v1/data") as chunks:
        for chunk in chunks:
            received += chunk
            if len(received) in {MIB, 24 * MIB}:
                proxy.cut()

    assert received == body
    assert proxy.connections_made > 1


def test_download_that_cannot_go_on_fails(
    opened: Open, s3_server: WeedS3, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """The bytes so far are not passed off as the object, and the halves of two objects are never joined."""
    proxy, writer = tcp_proxy(s3_server.port), opened()
    store = opened(endpoint=f"http://127.0.0.1:{proxy.port}")
    writer.put("v1/data", bytes(BEYOND_BUFFERS), if_absent=False)

    with store.read("v1/data") as chunks:
        next(chunks)
        proxy.refuse()
        with pytest.raises(StoreUnreachable):
            list(chunks)
    proxy.heal()
    with store.read("v1/data") as chunks:
        next(chunks)
        writer.put("v1/data", b"\1" * BEYOND_BUFFERS, if_absent=False)
        proxy.cut()
        with pytest.raises(StoreError, match="replaced during the download") as raised:
            list(chunks)

    assert type(raised.value) is StoreError


def lose_an_answer(store: S3ObjectStore, operation: str) -> list[str]:
    """Let the server act on the next such request and its answer be lost; the list is empty once that has happened."""
    to_lose = [operation]

    def act_and_lose(request: Any, **_: object) -> None:
        if to_lose and to_lose.pop():
            store._client._endpoint.http_session.send(request)
            raise ConnectionClosedError(endpoint_url=request.url)

    store._client.meta.events.register(f"before-send.s3.{operation}", act_and_lose)
    return to_lose


@pytest.mark.parametrize("operation", ["PutObject", "CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload"])
def test_any_answer_of_an_upload_may_be_lost(opened: Open, operation: str) -> None:
    """The repeated request may find the key taken or the upload gone."""
    store, body = opened(upload_threads=1), b"small" if operation == "PutObject" else TWO_PARTS
    store.guarantees()
    to_lose = lose_an_answer(store, operation)

    stored = upload(store, "v1/data", body)

    assert (stored.size_bytes, to_lose) == (len(body), [])
    assert store.get("v1/data", limit_bytes=len(body)) == body


def test_lost_answer_does_not_make_anothers_object_ours(opened: Open) -> None:
    """Not even with the same bytes."""
    store = opened()
    store.put("v1/lease", b"same", if_absent=True)
    lose_an_answer(store, "PutObject")

    with pytest.raises(ObjectExists):
        store.put("v1/lease", b"same", if_absent=True)
