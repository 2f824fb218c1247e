"""Tests the Azure store against a scripted service: errors, retries, immutability, TLS and identities."""

from __future__ import annotations

import json
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from functools import partialmethod
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from azure.core.credentials import AccessTokenInfo
from azure.identity import CertificateCredential
from azure.storage.blob import ContainerClient
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.stores.azure import retries
from etcd_dr.adapters.stores.azure.store import AzureObjectStore
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import (
    Cancelled,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.operator.logs import library_logs_as_events
from fakes.blob_service import MODIFIED, BlobService, Response, failure, listing, serve_blobs, success, xml
from fakes.clock import START_TIME
from fakes.context import fake_context
from fakes.events import RecordingEvents
from fakes.loopback import closed_port, listening, server_tls
from real.slow_machine import LONG_STORE_TIMEOUTS

OpenStore = Callable[..., AzureObjectStore]

SIGNATURE = "c2VjcmV0"
BLOCK_BYTES = 64 * 1024
JSON = {"Content-Type": "application/json"}
TOKEN = {"access_token": "entra-token", "expires_in": 3600, "expires_on": 4_000_000_000, "token_type": "Bearer"}


@pytest.fixture(autouse=True)
def no_retry_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "_DELAYS_SECONDS", (0,))


@pytest.fixture
def service() -> Iterator[BlobService]:
    with serve_blobs() as service:
        yield service


@pytest.fixture
def tls_files(tmp_path: Path) -> TlsFiles:
    now = datetime.now(UTC)
    authority = LocalAuthority(tmp_path, valid_from=now - timedelta(days=1), valid_until=now + timedelta(days=1))
    return authority.issue("server")


@pytest.fixture
def tls_service(tls_files: TlsFiles) -> Iterator[BlobService]:
    with serve_blobs(server_tls(tls_files, "http/1.1")) as service:
        yield service


@pytest.fixture
def open_store(service: BlobService, tmp_path: Path) -> Iterator[OpenStore]:
    token_file = tmp_path / "sas-token"
    token_file.write_text(f"sp=rwdl&se=2026-01-31&sig={SIGNATURE}")
    defaults = {"container": "backups", "account": "prod", "endpoint": service.endpoint, "sas_token_file": token_file}
    defaults |= LONG_STORE_TIMEOUTS

    def open_store(context=None, **settings):
        store = AzureObjectStore(AzureSection(**(defaults | settings)), context=context or fake_context())
        return stack.enter_context(closing(store))

    with ExitStack() as stack:
        yield open_store


@pytest.fixture
def identity_store(open_store: OpenStore, tls_service: BlobService, tls_files: TlsFiles) -> AzureObjectStore:
    return open_store(endpoint=tls_service.endpoint, ca_file=tls_files.ca, sas_token_file=None)


@pytest.fixture
def entra(tls_files: TlsFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BlobService]:
    """Configure workload identity with a token endpoint on loopback."""
    (tmp_path / "federated-token").write_text("service-account-token")
    with serve_blobs(server_tls(tls_files, "http/1.1")) as entra:
        entra.responses = [Response(200, JSON, json.dumps(TOKEN).encode())]
        monkeypatch.setenv("AZURE_TOKEN_CREDENTIALS", "WorkloadIdentityCredential")
        monkeypatch.setenv("AZURE_AUTHORITY_HOST", entra.endpoint)
        monkeypatch.setenv("AZURE_CLIENT_ID", "client")
        monkeypatch.setenv("AZURE_TENANT_ID", "tenant")
        monkeypatch.setenv("AZURE_FEDERATED_TOKEN_FILE", str(tmp_path / "federated-token"))
        yield entra


def client_certificate() -> bytes:
    """Return a new key and its certificate. Microsoft Entra requires RSA."""
    key = rsa.generate_private_key(65537, 2048)
    name = x509.Name.from_rfc4514_string("CN=client")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, START_TIME, START_TIME + timedelta(days=1))
    certificate = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()) + certificate


def blob_entry(name: str, properties: str = f"<Last-Modified>{MODIFIED}</Last-Modified>") -> str:
    common = "<Content-Length>0</Content-Length><BlobType>BlockBlob</BlobType>"
    return f"<Blob><Name>{name}</Name><Properties>{common}{properties}</Properties></Blob>"


@pytest.mark.parametrize(
    ("status", "code", "error_type", "advice"),
    [
        (403, "AuthenticationFailed", StoreDenied, "expiry time is 2026-01-31"),
        (403, "AuthorizationPermissionMismatch", StoreDenied, "rwdl"),
        (403, "AuthorizationFailure", StoreDenied, "network rules"),
        (403, "KeyBasedAuthenticationNotPermitted", StoreDenied, "use an identity"),
        (404, "BlobNotFound", ObjectMissing, "prefix"),
        (404, "ContainerNotFound", StoreMisconfigured, "--account-name prod"),
        (404, "ResourceNotFound", StoreMisconfigured, "endpoint"),
        (409, "BlobArchived", StoreError, "Rehydrate"),
        (400, "UnknownToUs", StoreError, "error code"),
        (503, "ServerBusy", StoreUnreachable, "Try again"),
    ],
)
def test_translates_service_errors(
    service: BlobService, open_store: OpenStore, status: int, code: str, error_type: type[StoreError], advice: str
) -> None:
    service.responses = [failure(status, code)]

    with pytest.raises(StoreError) as raised:
        open_store(attempts=1).get("v1/data", limit_bytes=10)

    assert type(raised.value) is error_type
    assert raised.value.subject == "az://backups/v1/data"
    assert advice in raised.value.next_step


@pytest.mark.parametrize("status", [200, 302, 404, 407])
def test_other_web_server_is_not_mistaken_for_an_empty_store(
    service: BlobService, open_store: OpenStore, status: int
) -> None:
    service.responses = [Response(status, {"Content-Type": "text/xml", "Location": "/login"}, b"<html></html>")]
    store = open_store()

    with pytest.raises(StoreMisconfigured):
        list(store.list(""))
    with pytest.raises(StoreMisconfigured):
        store.head("data")
    with pytest.raises(StoreMisconfigured):
        store.get("data", limit_bytes=10)


def test_connection_error_does_not_reveal_the_signature(open_store: OpenStore) -> None:
    with closed_port() as port, pytest.raises(StoreUnreachable, match="Connection refused") as raised:
        open_store(endpoint=f"http://127.0.0.1:{port}").head("data")

    assert SIGNATURE not in "".join(traceback.format_exception(raised.value)) + raised.value.next_step


def test_calls_get_two_attempts_until_an_outage_ends(service: BlobService, open_store: OpenStore) -> None:
    store = open_store()
    attempts = []

    for status in (503, 503, 404, 503):
        service.responses = [failure(status, "AnyCode")]
        service.requests.clear()
        with pytest.raises(StoreError):
            store.head("data")
        attempts.append(len(service.requests))

    assert attempts == [5, 2, 1, 5]


def test_call_timeout_ends_the_retries(
    service: BlobService, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retries, "_DELAYS_SECONDS", (0, 601))
    service.responses = [failure(503, "ServerBusy")]

    with pytest.raises(StoreUnreachable):
        list(open_store(call_timeout=timedelta(seconds=600)).list(""))

    assert len(service.requests) == 2


def test_call_timeout_applies_to_a_server_that_never_responds(open_store: OpenStore) -> None:
    def read_until_closed(connection):
        while connection.recv(4096):
            pass

    with listening(read_until_closed) as port:
        store = open_store(endpoint=f"http://127.0.0.1:{port}", call_timeout="1s", read_timeout="1h", attempts=1)
        with pytest.raises(StoreUnreachable, match="timed out"):
            store.head("data")


def test_transfer_retries_beyond_call_timeout_until_it_is_canceled(
    service: BlobService, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retries, "_DELAYS_SECONDS", (3600,))
    service.responses = [failure(503, "ServerBusy")]
    cancellation = CancellationSwitch()
    events = RecordingEvents()
    monkeypatch.setattr(events, "emit", lambda event, **_: cancellation.cancel(event))
    store = open_store(fake_context(events=events, cancellation=cancellation), block_size_bytes=BLOCK_BYTES)
    upload = store.begin_upload("data")

    with pytest.raises(Cancelled, match=r"store\.waits"):
        upload.write(bytes(BLOCK_BYTES))
    upload.abort()

    assert [request.method for request in service.requests] == ["PUT", "HEAD"]


def test_fail_fast_does_not_wait_for_an_endpoint_that_never_connected(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retries, "_DELAYS_SECONDS", (4,))
    context = replace(fake_context(), fail_fast=True)

    with closed_port() as port, pytest.raises(StoreUnreachable):
        open_store(context, endpoint=f"http://127.0.0.1:{port}").head("data")

    assert context.events.names == []


def test_upload_with_a_failed_block_cannot_be_committed(service: BlobService, open_store: OpenStore) -> None:
    service.responses = [success(201), failure(400, "Md5Mismatch"), success(201)]
    upload = open_store(block_size_bytes=BLOCK_BYTES).begin_upload("data")
    upload.write(bytes(2 * BLOCK_BYTES))

    with pytest.raises(StoreError, match="Md5Mismatch"):
        upload.commit()
    with pytest.raises(StoreError, match="already ended"):
        upload.commit()
    upload.abort()

    assert not any("blocklist" in request.path for request in service.requests)


def test_immutable_version_is_deleted_only_after_its_policy_expires(
    service: BlobService, open_store: OpenStore
) -> None:
    until = START_TIME.replace(microsecond=0) + timedelta(days=1)
    properties = success(headers={"x-ms-immutability-policy-until-date": format_datetime(until, usegmt=True)})
    service.responses = [properties, properties, properties, success(202)]
    context = fake_context()
    store = open_store(context)

    entry = store.head("data")
    with pytest.raises(ObjectLocked) as raised:
        store.delete("data")
    context.clock.advance(2 * 86400)
    store.delete("data")

    assert entry.locked_until == raised.value.until == until
    assert [request.method for request in service.requests] == ["HEAD", "HEAD", "HEAD", "DELETE"]


@pytest.mark.parametrize(
    "responses",
    [
        [success(headers={"x-ms-legal-hold": "true"}), success(202)],
        [success(), failure(409, "BlobImmutableDueToPolicy")],
        [success(), failure(409, "BlobImmutableDueToLegalHold")],
    ],
)
def test_holds_and_container_policies_are_locks_without_an_end_date(
    service: BlobService, open_store: OpenStore, responses: list[Response]
) -> None:
    service.responses = list(responses)

    with pytest.raises(ObjectLocked) as raised:
        open_store().delete("data")

    assert raised.value.until is None


def test_creating_an_existing_immutable_blob_is_a_conflict(service: BlobService, open_store: OpenStore) -> None:
    service.responses = [failure(409, "BlobImmutableDueToPolicy"), success()]

    with pytest.raises(ObjectExists):
        open_store().put("data", b"x", if_absent=True)


@pytest.mark.parametrize("header", ["x-ms-has-immutability-policy", "x-ms-has-legal-hold"])
def test_detects_an_immutable_container(service: BlobService, open_store: OpenStore, header: str) -> None:
    properties = success(headers={header: "true"})
    locked = failure(409, "BlobImmutableDueToPolicy")
    service.responses = [properties, success(201), locked, success(), locked, properties]
    store = open_store()

    guarantees = store.guarantees()

    assert guarantees.object_lock
    assert guarantees.put_if_absent
    assert store.advice()


def test_account_without_versions_lists_only_soft_deleted_blobs(service: BlobService, open_store: OpenStore) -> None:
    service.responses = [failure(400, "FeatureNotYetSupportedForHierarchicalNamespaceAccounts"), listing()]

    assert list(open_store().list_hidden("")) == []
    assert "versions" not in service.requests[-1].path


def test_listing_follows_the_marker_of_an_empty_page(service: BlobService, open_store: OpenStore) -> None:
    service.responses = [listing(blob_entry("a"), next_marker="2"), listing(next_marker="3"), listing(blob_entry("b"))]

    assert [entry.key for entry in open_store().list("")] == ["a", "b"]


def test_listings_request_xml_if_the_sdk_defaults_to_arrow(
    service: BlobService, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Arrow is the default since azure-storage-blob 12.32. With a container SAS, the probe also lists blobs."""
    for name in ("list_blobs", "walk_blobs"):
        method = partialmethod(getattr(ContainerClient, name), response_format="arrow")
        monkeypatch.setattr(ContainerClient, name, method)
    denied = failure(403, "AuthorizationPermissionMismatch")
    service.responses = [listing(blob_entry("a")), listing(), denied, listing(), denied]
    store = open_store()

    assert [entry.key for entry in store.list("")] == ["a"]
    assert list(store.list_folders("")) == []
    assert not store.guarantees().can_write

    formats = [request.headers["Accept"] for request in service.requests if "comp=list" in request.path]
    assert formats == ["application/xml"] * 3


def test_unfinished_upload_needs_only_a_creation_time(service: BlobService, open_store: OpenStore) -> None:
    entries = blob_entry("dated", f"<Creation-Time>{MODIFIED}</Creation-Time>") + blob_entry("undated", "")
    service.responses = [listing(entries), failure(404, "BlobNotFound")]

    (upload,) = open_store().unfinished_uploads("")

    assert upload.key == "dated"
    assert upload.started_at == datetime(2026, 9, 1, 8, tzinfo=UTC)


@pytest.mark.parametrize(("no_proxy", "is_proxied"), [("other.example", True), ("127.0.0.0/8", False)])
def test_follows_the_proxy_variables(
    service: BlobService, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, no_proxy: str, is_proxied: bool
) -> None:
    with serve_blobs() as proxy:
        monkeypatch.setenv("http_proxy", proxy.endpoint)
        monkeypatch.setenv("no_proxy", no_proxy)

        open_store().head("data")

    assert bool(proxy.requests) == is_proxied
    assert bool(service.requests) == (not is_proxied)


def test_private_ca_must_be_configured_or_trusted_by_the_system(
    open_store: OpenStore, tls_service: BlobService, tls_files: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("REQUESTS_CA_BUNDLE", raising=False)

    with pytest.raises(StoreMisconfigured) as raised:
        open_store(endpoint=tls_service.endpoint).head("data")
    open_store(endpoint=tls_service.endpoint, ca_file=tls_files.ca).head("data")
    monkeypatch.setenv("SSL_CERT_FILE", str(tls_files.ca))
    open_store(endpoint=tls_service.endpoint).head("data")

    assert "ca_file" in raised.value.next_step
    assert len(tls_service.requests) == 2


def test_presign_never_hands_out_the_configured_sas_token(open_store: OpenStore) -> None:
    with pytest.raises(StoreError, match="SAS token"):
        open_store().presign("data", seconds=60)


def test_workload_identity_exchanges_its_token_once(
    entra: BlobService, identity_store: AzureObjectStore, tls_service: BlobService
) -> None:
    identity_store.head("a")
    identity_store.head("b")

    (exchange,) = entra.requests
    assert b"client_assertion=service-account-token" in exchange.body
    assert {request.headers["Authorization"] for request in tls_service.requests} == {"Bearer entra-token"}


def test_identity_reloads_a_rotated_token_and_ignores_a_missing_one(
    entra: BlobService, identity_store: AzureObjectStore, tmp_path: Path
) -> None:
    entra.responses *= 2
    identity_store.head("a")

    (tmp_path / "federated-token").unlink()
    identity_store.head("a")
    (tmp_path / "federated-token").write_text("rotated-token")
    identity_store.head("a")

    _, exchange = entra.requests
    assert b"client_assertion=rotated-token" in exchange.body


def test_identity_reloads_a_rotated_certificate_and_ignores_a_damaged_one(
    entra: BlobService, identity_store: AzureObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the token request is replaced. The access token is the thumbprint that the SDK has loaded."""
    certificate = tmp_path / "client.pem"
    thumbprints = []

    def issue_token(credential: CertificateCredential, *_: object, **__: object) -> AccessTokenInfo:
        thumbprints.append(credential._client_credential["thumbprint"])
        return AccessTokenInfo(thumbprints[-1], 2**40)

    monkeypatch.setattr(CertificateCredential, "get_token_info", issue_token)
    monkeypatch.setenv("AZURE_TOKEN_CREDENTIALS", "EnvironmentCredential")
    monkeypatch.setenv("AZURE_CLIENT_CERTIFICATE_PATH", str(certificate))

    for content in (client_certificate(), b"damaged", client_certificate()):
        certificate.write_bytes(content)
        identity_store.head("a")

    assert len(set(thumbprints)) == 2


def test_managed_identity_requests_its_token_without_the_proxy(
    service: BlobService, identity_store: AzureObjectStore, tls_service: BlobService, monkeypatch: pytest.MonkeyPatch
) -> None:
    service.responses = [Response(200, JSON, json.dumps(TOKEN).encode())]
    monkeypatch.setenv("AZURE_TOKEN_CREDENTIALS", "ManagedIdentityCredential")
    monkeypatch.setenv("AZURE_POD_IDENTITY_AUTHORITY_HOST", service.endpoint)
    monkeypatch.setenv("IDENTITY_ENDPOINT", service.endpoint)
    monkeypatch.setenv("IDENTITY_HEADER", "header")

    with serve_blobs() as proxy:
        monkeypatch.setenv("http_proxy", proxy.endpoint)
        monkeypatch.setenv("no_proxy", "other.example")
        identity_store.head("data")

    assert proxy.requests == []
    assert tls_service.requests[0].headers["Authorization"] == "Bearer entra-token"


def test_rejected_identity_is_explained_without_library_logs(
    entra: BlobService, identity_store: AzureObjectStore
) -> None:
    rejection = {"error": "invalid_client", "error_description": "AADSTS70021: No matching federated identity"}
    entra.responses = [Response(400, JSON, json.dumps(rejection).encode())]

    with pytest.raises(StoreDenied, match="AADSTS70021"), library_logs_as_events(events := RecordingEvents()):
        identity_store.head("data")

    assert len(entra.requests) == 1
    assert events.names == []


def test_identity_presigns_one_blob_with_a_user_delegation_key(
    entra: BlobService, identity_store: AzureObjectStore, tls_service: BlobService, tls_files: TlsFiles
) -> None:
    tls_service.responses = [
        xml(
            "<UserDelegationKey><SignedOid>identity</SignedOid><SignedTid>tenant</SignedTid>"
            "<SignedStart>2026-09-01T08:00:00Z</SignedStart><SignedExpiry>2026-09-01T09:00:00Z</SignedExpiry>"
            "<SignedService>b</SignedService><SignedVersion>2025-11-05</SignedVersion><Value>a2V5</Value>"
            "</UserDelegationKey>"
        )
    ]

    presigned = identity_store.presign("v1/data", seconds=60)

    query = dict(parse_qsl(urlsplit(presigned.url).query))
    assert presigned.url.startswith(f"{tls_service.endpoint}/backups/v1/data?")
    assert query.items() >= {"sp": "r", "sr": "b", "spr": "https", "skoid": "identity"}.items()
    assert query["se"] == f"{START_TIME + timedelta(seconds=60):%Y-%m-%dT%H:%M:%SZ}"
    assert presigned.ca_bundle == tls_files.ca.read_text()


def test_denied_delegation_names_the_missing_role(
    entra: BlobService, identity_store: AzureObjectStore, tls_service: BlobService
) -> None:
    tls_service.responses = [failure(403, "AuthorizationPermissionMismatch")]

    with pytest.raises(StoreDenied) as raised:
        identity_store.presign("data", seconds=60)

    assert "Storage Blob Delegator" in raised.value.next_step
