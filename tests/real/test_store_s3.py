"""S3 behavior beyond the store contract, on real servers: permissions, TLS, Object Lock and interrupted transfers."""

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
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import ObjectExists, ObjectLocked, StoreDenied, StoreError, StoreMisconfigured, StoreUnreachable
from etcd_dr.ports.context import Clock
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import open_store
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd_section import create_authority
from fakes.loopback import closed_port
from real.peers.s3_server import ADMIN, S3Credentials, S3Server
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import READER, WRITER, WRITER_BUCKET, WeedS3
from real.store_settings import MIB, PART_BYTES, every_operation, key_files, s3_section, upload

pytestmark = pytest.mark.suite("integration")

OpenS3 = Callable[..., S3ObjectStore]
TWO_PARTS = os.urandom(PART_BYTES + 77)
LARGER_THAN_BUFFERS = 48 * MIB
"""Socket buffers can contain about 10 MiB, which the client still receives after a connection is cut."""


@pytest.fixture
def open_s3(s3_server: WeedS3, s3_bucket: str, tmp_path: Path) -> Iterator[OpenS3]:
    """Open stores that retry without delay, by default on `s3_bucket`. Extra arguments are `S3Section` fields."""

    def open_one(
        bucket: str = s3_bucket, server: S3Server = s3_server, clock: Clock | None = None, **overrides: Any
    ) -> Any:
        section = s3_section(server, bucket, tmp_path, **overrides)
        store = S3ObjectStore(section, clock=clock or SystemClock(), tokens=SystemTokens(), pause=lambda _: None)
        return stack.enter_context(closing(store))

    with ExitStack() as stack:
        yield open_one


def keys(store: ObjectStore) -> list[str]:
    return [entry.key for entry in store.list("")]


def errors_by_operation(store: S3ObjectStore, kind: type[StoreError]) -> dict[str, StoreError]:
    """Check that every store operation raises `kind`, and return the errors."""
    errors = {}
    for name, operation in every_operation(store).items():
        with pytest.raises(kind) as caught:
            operation()
        errors[name] = caught.value
    return errors


def test_wrong_credentials_get_a_hint_that_does_not_reveal_the_secret(open_s3: OpenS3) -> None:
    unknown = errors_by_operation(open_s3(identity=S3Credentials("nobody", "whatever")), StoreDenied)
    wrong = errors_by_operation(open_s3(identity=replace(ADMIN, secret_key="not-the-secret-of-admin")), StoreDenied)

    assert unknown["list"].context["code"] == "InvalidAccessKeyId"
    assert "aws configure list" in unknown["list"].next_step
    assert wrong["put"].context["code"] == "SignatureDoesNotMatch"
    assert "whitespace" in wrong["put"].next_step
    assert not any("not-the-secret" in f"{error} {error.next_step} {dict(error.context)}" for error in wrong.values())


def test_missing_bucket_or_server_is_never_an_empty_store(open_s3: OpenS3, minio_server: S3Server) -> None:
    no_bucket = errors_by_operation(open_s3("never-made", minio_server), StoreMisconfigured)
    with closed_port() as port:
        no_server = errors_by_operation(open_s3(endpoint=f"http://127.0.0.1:{port}", attempts=1), StoreUnreachable)

    assert all("create-bucket --bucket never-made" in error.next_step for error in no_bucket.values())
    assert f"http://127.0.0.1:{port}" in no_server["get"].next_step
    assert no_server["get"].retryable


def test_read_only_credentials_report_the_missing_permission(open_s3: OpenS3, s3_bucket: str) -> None:
    store = open_s3(identity=READER)

    with pytest.raises(StoreDenied) as raised:
        store.put("v1/a", b"x", if_absent=False)

    assert raised.value.context["action"] == "s3:PutObject"
    assert all(value in raised.value.next_step for value in ("s3:PutObject", f"s3://{s3_bucket}/v1/a"))
    assert keys(store) == []
    assert not store.guarantees().put_if_absent
    assert "not allowed to write the test object" in store.guarantees().detail


def test_bucket_scoped_credentials_work_only_in_their_bucket(open_s3: OpenS3, s3_server: WeedS3) -> None:
    store = open_s3(s3_server.make_bucket(WRITER_BUCKET), identity=WRITER)  # shared with other test files

    upload(store, "v1/prod/data", TWO_PARTS)

    assert store.guarantees().put_if_absent
    assert store.get("v1/prod/data", limit_bytes=len(TWO_PARTS)) == TWO_PARTS
    assert [entry.key for entry in store.list("v1/prod/")] == ["v1/prod/data"]
    store.delete("v1/prod/data")
    assert list(store.list("v1/prod/")) == []
    with pytest.raises(StoreDenied):
        open_s3(identity=WRITER).put("v1/a", b"x", if_absent=False)


def test_reloads_rotated_key_files_even_during_an_upload(open_s3: OpenS3, tmp_path: Path) -> None:
    store = open_s3(identity=READER)

    key_files(tmp_path, ADMIN)
    store.put("v1/a", b"x", if_absent=False)
    pending = store.begin_upload("v1/b")
    pending.write(bytes(PART_BYTES))
    key_files(tmp_path, S3Credentials("withdrawn", "withdrawn"))
    with pytest.raises(StoreDenied):
        pending.write(bytes(8 * PART_BYTES))
    key_files(tmp_path, ADMIN)
    pending.abort()

    assert keys(store) == ["v1/a"]
    assert list(store.unfinished_uploads("")) == []


@pytest.mark.parametrize("checksums", ["crc32c", "md5", "none"])
def test_applies_tags_encryption_and_storage_class(
    open_s3: OpenS3, s3_server: WeedS3, s3_bucket: str, checksums: str
) -> None:
    tags = {"team": "platform & co", "kind": "etcd"}
    client = s3_server.client()
    store = open_s3(sse="AES256", tags=tags, storage_class="STANDARD_IA", checksums=checksums)

    upload(store, "v1/data", TWO_PARTS)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    for key in ("v1/data", "v1/manifest.json"):
        head = client.head_object(Bucket=s3_bucket, Key=key)
        tagged = client.get_object_tagging(Bucket=s3_bucket, Key=key)["TagSet"]
        assert {tag["Key"]: tag["Value"] for tag in tagged} == tags
        assert head["ServerSideEncryption"] == "AES256"
        assert head["StorageClass"] == "STANDARD_IA"


@pytest.mark.parametrize("checksums", ["crc32c", "md5", "none"])
def test_stores_a_crc32c_only_if_it_is_configured(open_s3: OpenS3, minio_server: S3Server, checksums: str) -> None:
    bucket = minio_server.make_bucket(f"checksums-{checksums}")

    open_s3(bucket, minio_server, checksums=checksums).put("v1/manifest.json", b"{}", if_absent=True)

    head = minio_server.client().head_object(Bucket=bucket, Key="v1/manifest.json", ChecksumMode="ENABLED")
    assert ("ChecksumCRC32C" in head) is (checksums == "crc32c")


@pytest.fixture(scope="module")
def tls_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WeedS3]:
    """A dedicated server that also serves HTTPS. Tests may kill it."""
    tls = create_authority(tmp_path_factory.mktemp("authority")).issue("s3")
    with WeedS3(tmp_path_factory.mktemp("server"), tls=tls) as server:
        yield server


def test_sse_c_object_is_readable_only_with_its_key(open_s3: OpenS3, tls_server: WeedS3, tmp_path: Path) -> None:
    """SSE-C requires HTTPS, so this test also covers a private CA."""
    key_file = tmp_path / "sse.key"
    wrong_key_file = tmp_path / "other.key"
    key_file.write_bytes(base64.b64encode(os.urandom(32)) + b"\n")
    wrong_key_file.write_bytes(os.urandom(32))
    settings = {
        "bucket": tls_server.make_bucket("sse"),
        "endpoint": tls_server.https_endpoint,
        "ca_file": tls_server.tls.ca,
    }
    store = open_s3(**settings, sse="customer", sse_customer_key_file=key_file)

    upload(store, "v1/data", TWO_PARTS)
    store.put("v1/manifest.json", b"{}", if_absent=True)

    assert store.get("v1/data", limit_bytes=len(TWO_PARTS)) == TWO_PARTS
    assert store.get("v1/manifest.json", limit_bytes=2) == b"{}"
    assert store.head("v1/data").size_bytes == len(TWO_PARTS)
    for wrong_settings in ({}, {"sse": "customer", "sse_customer_key_file": wrong_key_file}):
        with pytest.raises((StoreMisconfigured, StoreDenied)):
            open_s3(**settings, **wrong_settings).get("v1/manifest.json", limit_bytes=2)


def test_hint_points_out_a_wrong_url_scheme(open_s3: OpenS3, tls_server: WeedS3) -> None:
    """OpenSSL reports "wrong version number". A TLS server may respond to plain HTTP, or close the connection."""
    with pytest.raises(StoreMisconfigured) as to_plain:
        open_s3(endpoint=f"https://127.0.0.1:{tls_server.port}", attempts=1).put("v1/a", b"x", if_absent=False)
    with pytest.raises((StoreMisconfigured, StoreUnreachable)) as to_tls:
        keys(open_s3(endpoint=tls_server.https_endpoint.replace("https", "http"), attempts=1))

    assert "http://" in to_plain.value.next_step
    assert "on a TLS port" in to_tls.value.next_step or "http or https" in to_tls.value.next_step


@pytest.fixture
def lock_bucket(s3_server: WeedS3, s3_bucket: str) -> str:
    return s3_server.make_bucket(f"lock-{s3_bucket}", object_lock=True)


def versions(server: WeedS3, bucket: str) -> tuple[int, int]:
    """Return the number of object versions and the number of delete markers."""
    response = server.client().list_object_versions(Bucket=bucket)
    return len(response.get("Versions", [])), len(response.get("DeleteMarkers", []))


@pytest.mark.parametrize(("mode", "size"), [("GOVERNANCE", 10), ("COMPLIANCE", PART_BYTES + 10)])
def test_locked_object_stays_visible(
    open_s3: OpenS3, s3_server: WeedS3, lock_bucket: str, mode: str, size: int
) -> None:
    """No delete marker is added, even if retention has expired by the local clock. The probe leaves no version."""
    now = datetime.now(UTC).replace(microsecond=0)
    store = open_s3(lock_bucket, clock=FakeClock(now), object_lock_mode=mode, object_lock_for="3d")
    stored = upload(store, "v1/data", bytes(size))

    with pytest.raises(ObjectLocked) as raised:
        store.delete("v1/data")
    with pytest.raises(ObjectLocked):
        open_s3(lock_bucket, clock=FakeClock(now + timedelta(days=365))).delete("v1/data")

    assert stored.locked_until == store.head("v1/data").locked_until == now + timedelta(days=3)
    assert raised.value.context["mode"] == mode
    assert keys(store) == ["v1/data"]
    assert versions(s3_server, lock_bucket) == (1, 0)


def test_deletes_all_versions_after_a_legal_hold_is_removed(
    open_s3: OpenS3, s3_server: WeedS3, lock_bucket: str
) -> None:
    """A delete marker would free no space, and deleting only the newest version would expose the previous one."""
    plain = open_s3(lock_bucket)
    holding = open_s3(lock_bucket, object_lock_legal_hold=True)
    for store in (plain, plain, holding):
        store.put("v1/data", b"x", if_absent=False)

    with pytest.raises(ObjectLocked) as raised:
        holding.delete("v1/data")
    s3_server.client().put_object_legal_hold(Bucket=lock_bucket, Key="v1/data", LegalHold={"Status": "OFF"})
    plain.delete("v1/data")

    assert raised.value.context["legal_hold"] is True
    assert plain.guarantees().object_lock, "Object Lock must be detected from the bucket, not from the settings"
    assert keys(plain) == []
    assert versions(s3_server, lock_bucket) == (0, 0)


def test_bucket_without_object_lock_keeps_versions_and_rejects_locked_writes(
    open_s3: OpenS3, s3_server: WeedS3, s3_bucket: str
) -> None:
    """Users enable versioning to undo deletions. An object must not be stored without its configured lock."""
    with pytest.raises(StoreMisconfigured):
        open_s3(object_lock_mode="COMPLIANCE", object_lock_for="1d").put("v1/locked", b"x", if_absent=True)
    s3_server.client().put_bucket_versioning(Bucket=s3_bucket, VersioningConfiguration={"Status": "Enabled"})
    store = open_s3()
    store.put("v1/data", b"x", if_absent=True)

    store.delete("v1/data")

    assert not store.guarantees().object_lock
    assert keys(store) == []
    assert versions(s3_server, s3_bucket) == (1, 1)


def assert_only_an_unfinished_upload_is_left(store: ObjectStore) -> None:
    (unfinished,) = store.unfinished_uploads("v1/")
    assert keys(store) == []
    assert unfinished.key == "v1/prod/data"
    store.abort_unfinished(unfinished)
    assert list(store.unfinished_uploads("")) == []


def upload_command(store: dict[str, object], **overrides: int) -> list[str]:
    spec = json.dumps({"store": store, "key": "v1/prod/data", **overrides}, default=str)
    return [sys.executable, str(Path(__file__).with_name("upload_child.py")), spec]


@pytest.mark.parametrize("kind", ["directory", "s3"])
def test_killed_process_leaves_nothing_visible(s3_server: WeedS3, s3_bucket: str, tmp_path: Path, kind: str) -> None:
    bucket = s3_section(s3_server, s3_bucket, tmp_path / ".keys").model_dump(exclude_unset=True)
    settings = {kind: bucket if kind == "s3" else {"path": tmp_path}}
    command = upload_command(settings, megabytes=9, waits_after=6)

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout.readline() == b"waiting\n"
        child.kill()

    with closing(open_store(StoreSection.model_validate({"name": "a", **settings}), fake_context(), None)) as store:
        assert_only_an_unfinished_upload_is_left(store)
    assert [path.name for path in tmp_path.iterdir()] == [".keys"]


@pytest.mark.suite("stores")
@pytest.mark.parametrize("megabytes", [100, 300])
def test_memory_of_an_upload_does_not_grow(s3_server: WeedS3, s3_bucket: str, tmp_path: Path, megabytes: int) -> None:
    bucket = s3_section(s3_server, s3_bucket, tmp_path, part_size_bytes=8 * MIB).model_dump(exclude_unset=True)

    measured = json.loads(subprocess.check_output(upload_command({"s3": bucket}, megabytes=megabytes)))

    assert measured["growth"] < 85 * MIB
    assert measured["peak"] < 150 * MIB


@pytest.mark.suite("stores")
def test_server_crash_during_an_upload_is_reported_and_leaves_no_object(open_s3: OpenS3, tls_server: WeedS3) -> None:
    store = open_s3(tls_server.make_bucket("victim"), tls_server, attempts=2)
    store.guarantees()
    pending = store.begin_upload("v1/prod/data")
    pending.write(bytes(2 * PART_BYTES))

    tls_server.kill()
    with pytest.raises(StoreUnreachable) as raised:
        pending.write(bytes(10 * PART_BYTES))
    pending.abort()
    tls_server.start()

    assert raised.value.subject == "s3://victim/v1/prod/data"
    assert "curl" in raised.value.next_step
    assert_only_an_unfinished_upload_is_left(store)


@pytest.mark.parametrize(
    "server_fixture", ["s3_server", pytest.param("rclone_server", marks=pytest.mark.suite("stores"))]
)
def test_resumes_an_interrupted_download(
    request: pytest.FixtureRequest, open_s3: OpenS3, tcp_proxy: Callable[[int], TcpProxy], server_fixture: str
) -> None:
    server: S3Server = request.getfixturevalue(server_fixture)
    bucket = server.make_bucket(f"resumed-{uuid.uuid4().hex[:12]}")
    body = os.urandom(LARGER_THAN_BUFFERS)
    server.client().put_object(Bucket=bucket, Key="v1/data", Body=body)
    proxy = tcp_proxy(server.port)
    received = bytearray()

    with open_s3(bucket, endpoint=f"http://127.0.0.1:{proxy.port}").read("v1/data") as chunks:
        for chunk in chunks:
            received += chunk
            if len(received) in {MIB, 24 * MIB}:
                proxy.drop_connections()

    assert received == body
    assert proxy.connection_count > 1


def test_download_fails_if_it_cannot_be_resumed(
    open_s3: OpenS3, s3_server: WeedS3, tcp_proxy: Callable[[int], TcpProxy]
) -> None:
    """A download must never return truncated data, or combine parts of two object versions."""
    proxy = tcp_proxy(s3_server.port)
    writer = open_s3()
    store = open_s3(endpoint=f"http://127.0.0.1:{proxy.port}")
    writer.put("v1/data", bytes(LARGER_THAN_BUFFERS), if_absent=False)

    with store.read("v1/data") as chunks:
        next(chunks)
        proxy.refuse()
        with pytest.raises(StoreUnreachable):
            list(chunks)
    proxy.heal()
    with store.read("v1/data") as chunks:
        next(chunks)
        writer.put("v1/data", b"\1" * LARGER_THAN_BUFFERS, if_absent=False)
        proxy.drop_connections()
        with pytest.raises(StoreError, match="replaced during the download") as raised:
            list(chunks)

    assert type(raised.value) is StoreError


def drop_next_response(store: S3ObjectStore, operation: str) -> list[str]:
    """Let the server process the next such request, but drop its response. The returned list then becomes empty."""
    pending_drops = [operation]

    def send_and_drop(request: Any, **_: object) -> None:
        if pending_drops and pending_drops.pop():
            store._send(request)
            raise ConnectionClosedError(endpoint_url=request.url)

    store._client.meta.events.register(f"before-send.s3.{operation}", send_and_drop)
    return pending_drops


@pytest.mark.parametrize("operation", ["PutObject", "CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload"])
def test_upload_survives_a_lost_response(open_s3: OpenS3, operation: str) -> None:
    """On the retry, the key may already exist, or the multipart upload may already be complete."""
    store = open_s3(upload_threads=1)
    body = b"small" if operation == "PutObject" else TWO_PARTS
    store.guarantees()
    pending_drops = drop_next_response(store, operation)

    stored = upload(store, "v1/data", body)

    assert stored.size_bytes == len(body)
    assert pending_drops == []
    assert store.get("v1/data", limit_bytes=len(body)) == body


@pytest.mark.suite("stores")
def test_lost_response_does_not_hide_a_conflict_with_an_existing_object(open_s3: OpenS3) -> None:
    """The conflict is detected even if both writes have the same content."""
    store = open_s3()
    store.put("v1/lease", b"same", if_absent=True)
    drop_next_response(store, "PutObject")

    with pytest.raises(ObjectExists):
        store.put("v1/lease", b"same", if_absent=True)
