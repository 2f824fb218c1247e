"""The Google Cloud Storage adapter against scripted loopback servers: credentials, connections, errors and locks."""

import base64
import gzip
import json
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from etcd_dr.adapters.stores.gcs import GcsObjectStore, client
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    ObjectExists,
    ObjectLocked,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.ports.context import Context
from fakes.context import fake_context
from fakes.etcd_section import create_authority
from fakes.gcs import Handler, ScriptedEndpoint, disconnect, error_response, json_response, scripted_endpoint
from fakes.loopback import closed_port, server_tls
from real.peers.gcs_server import SERVICE_ACCOUNT, issue_token, reply_json, write_service_account
from real.slow_machine import LONG_STORE_TIMEOUTS

OpenStore = Callable[..., GcsObjectStore]

OBJECT = {
    "kind": "storage#object",
    "name": "data",
    "size": "4",
    "generation": "7",
    "timeCreated": "2020-01-01T00:00:00.000Z",
}
EMPTY_LISTING = json_response({"kind": "storage#objects"})
FUTURE = "2100-01-01T00:00:00.000Z"


def bucket_response(**fields: object) -> Handler:
    return json_response({"kind": "storage#bucket", "name": "backups", **fields})


def last_token(endpoint: ScriptedEndpoint) -> str:
    return endpoint.requests[-1].headers["Authorization"].removeprefix("Bearer ")


@pytest.fixture(autouse=True)
def loopback_only(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Block any connection to another host, and fail the test even if the SDK ignores the error."""
    resolve = socket.getaddrinfo
    other_hosts = []

    def resolve_loopback(host, *args, **options):
        if host != "127.0.0.1":
            other_hosts.append(host)
            raise AssertionError(host)
        return resolve(host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_loopback)
    for name in ("http_proxy", "https_proxy", "no_proxy", "requests_ca_bundle"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    yield
    assert other_hosts == []


@pytest.fixture
def storage() -> Iterator[ScriptedEndpoint]:
    with scripted_endpoint(json_response(OBJECT)) as endpoint:
        yield endpoint


@pytest.fixture
def token_service() -> Iterator[ScriptedEndpoint]:
    with scripted_endpoint(issue_token) as endpoint:
        yield endpoint


@pytest.fixture
def key_file(tmp_path: Path, token_service: ScriptedEndpoint) -> Path:
    return write_service_account(tmp_path / "key.json", token_uri=token_service.url)


@pytest.fixture
def context() -> Context:
    return fake_context()


@pytest.fixture
def open_store(
    storage: ScriptedEndpoint, key_file: Path, context: Context, monkeypatch: pytest.MonkeyPatch
) -> Iterator[OpenStore]:
    monkeypatch.setattr(client, "_MAX_DELAY_SECONDS", 0.01)
    defaults = {"bucket": "backups", "endpoint": storage.url, "credentials_file": key_file, **LONG_STORE_TIMEOUTS}
    with ExitStack() as stack:

        def open_store(*, fail_fast=False, **settings):
            section = GcsSection(**(defaults | settings))
            store = GcsObjectStore(section, prefix="etcd", context=replace(context, fail_fast=fail_fast))
            return stack.enter_context(closing(store))

        yield open_store


@pytest.fixture
def workload_identity(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, object]]:
    """Point the default credential chain at a mock metadata server, and yield the account that it reports."""
    account = {"email": SERVICE_ACCOUNT, "scopes": []}

    def respond(request):
        path = urlsplit(request.path).path
        if "/service-accounts/" not in path:
            request.reply(200, {"Metadata-Flavor": "Google", "Content-Type": "text/plain"}, b"")
        elif path.endswith("/token"):
            reply_json(request, {"access_token": "workload-token", "expires_in": 3600})
        else:
            reply_json(request, account)

    with scripted_endpoint(respond) as server:
        address = urlsplit(server.url).netloc
        monkeypatch.setenv("GCE_METADATA_IP", address)
        monkeypatch.setattr("google.auth.compute_engine._metadata._GCE_METADATA_HOST", address)
        monkeypatch.setattr("google.auth.compute_engine._metadata._NO_GCE_CHECK", False)
        yield account


@pytest.fixture
def iam_service(monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedEndpoint]:
    with scripted_endpoint(json_response({"signedBlob": base64.b64encode(b"signature").decode()})) as endpoint:
        monkeypatch.setattr("google.auth.iam._IAM_SIGN_ENDPOINT", endpoint.url + "/{}:signBlob")
        yield endpoint


def test_construction_makes_no_request(
    open_store: OpenStore, storage: ScriptedEndpoint, token_service: ScriptedEndpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("google.auth.default", lambda **_: pytest.fail("the default credential chain was used"))

    open_store()
    open_store(credentials_file=None)

    assert storage.requests == token_service.requests == []


def test_reuses_the_token_and_makes_no_background_requests(
    open_store: OpenStore, storage: ScriptedEndpoint, token_service: ScriptedEndpoint
) -> None:
    store = open_store()

    for _ in range(3):
        store.head("data")

    assert [urlsplit(request.path).path for request in storage.requests] == ["/storage/v1/b/backups/o/data"] * 3
    assert len(token_service.requests) == 1


@pytest.mark.parametrize("source", ["setting", "variable", "gcloud"])
def test_reloads_a_rotated_key_and_ignores_a_damaged_one(
    source: str,
    open_store: OpenStore,
    storage: ScriptedEndpoint,
    key_file: Path,
    token_service: ScriptedEndpoint,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if source == "variable":
        monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(key_file))
    elif source == "gcloud":
        monkeypatch.setenv("CLOUDSDK_CONFIG", str(key_file.parent))
        key_file = key_file.rename(key_file.with_name("application_default_credentials.json"))
    store = open_store(credentials_file=key_file if source == "setting" else None)

    store.head("data")
    write_service_account(key_file, token_uri=token_service.url, email="new@example.com")
    store.head("data")
    key_file.write_text("{")
    store.head("data")

    tokens = [request.headers["Authorization"] for request in storage.requests]
    assert tokens == [f"Bearer {SERVICE_ACCOUNT}", "Bearer new@example.com", "Bearer new@example.com"]


def test_uses_the_variable_if_the_configured_file_is_missing(
    open_store: OpenStore, storage: ScriptedEndpoint, key_file: Path, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(key_file))

    open_store(credentials_file=key_file.with_name("missing")).head("data")

    assert last_token(storage) == SERVICE_ACCOUNT
    assert context.events.names == ["store.keys_from_environment"]


@pytest.mark.parametrize(
    "content",
    [
        "hunter2",
        '["hunter2"]',
        '{"type": "hunter2"}',
        '{"type": "external_account"}',
        '{"type": "service_account", "client_email": "a", "token_uri": "b", "private_key": "hunter2"}',
    ],
)
def test_rejects_an_invalid_key_file_without_quoting_it(content: str, open_store: OpenStore, key_file: Path) -> None:
    key_file.write_text(content)

    with pytest.raises(ConfigError) as raised:
        open_store()

    assert "hunter2" not in f"{raised.value} {raised.value.next_step}"


def test_does_not_print_a_key_that_was_set_instead_of_a_path(
    open_store: OpenStore, key_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", key_file.read_text())

    with pytest.raises(ConfigError) as raised:
        open_store(credentials_file=None)

    assert "PRIVATE KEY" not in f"{raised.value} {raised.value.next_step}"


def test_exchanges_a_kubernetes_token_with_identity_federation(
    open_store: OpenStore, storage: ScriptedEndpoint, key_file: Path, token_service: ScriptedEndpoint, tmp_path: Path
) -> None:
    (tmp_path / "token").write_text("projected-token")
    configuration = {
        "type": "external_account",
        "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/pool/providers/cluster",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": token_service.url,
        "credential_source": {"file": str(tmp_path / "token")},
    }
    key_file.write_text(json.dumps(configuration))
    token_service.default = json_response({"access_token": "federated-token", "expires_in": 3600})

    open_store().head("data")

    assert last_token(storage) == "federated-token"


def test_workload_identity_bypasses_the_proxy(
    open_store: OpenStore, workload_identity: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    with scripted_endpoint(json_response(OBJECT)) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)

        open_store(credentials_file=None).head("data")

    assert len(proxy.requests) == 1
    assert last_token(proxy) == "workload-token"


def test_reports_missing_default_credentials(
    open_store: OpenStore, workload_identity: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("google.auth.compute_engine._metadata._NO_GCE_CHECK", True)

    with pytest.raises(StoreDenied, match="no usable"):
        open_store(credentials_file=None).head("data")


@pytest.mark.parametrize("scheme", ["http://", ""])
def test_emulator_variable_selects_the_endpoint_and_anonymous_access(
    scheme: str, open_store: OpenStore, storage: ScriptedEndpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STORAGE_EMULATOR_HOST", scheme + urlsplit(storage.url).netloc)

    open_store(endpoint=None, credentials_file=None).head("data")

    assert "Authorization" not in storage.requests[0].headers


def test_signs_urls_locally_with_a_key_file(open_store: OpenStore, token_service: ScriptedEndpoint) -> None:
    url = urlsplit(open_store().presign("data", seconds=600).url)

    query = dict(parse_qsl(url.query))
    assert url.path == "/backups/data"
    assert query["X-Goog-Expires"] == "600"
    assert query["X-Goog-Credential"].startswith(SERVICE_ACCOUNT)
    assert token_service.requests == []


def test_signs_urls_through_iam_with_workload_identity(
    open_store: OpenStore, workload_identity: dict[str, object], iam_service: ScriptedEndpoint
) -> None:
    presigned = open_store(credentials_file=None).presign("data", seconds=600)

    assert presigned.url.endswith(f"X-Goog-Signature={b'signature'.hex()}")
    assert iam_service.requests[0].path == f"/{SERVICE_ACCOUNT}:signBlob"
    assert last_token(iam_service) == "workload-token"


def test_reports_the_role_that_signing_requires(
    open_store: OpenStore, workload_identity: dict[str, object], iam_service: ScriptedEndpoint
) -> None:
    iam_service.default = error_response(403)

    with pytest.raises(StoreDenied) as raised:
        open_store(credentials_file=None).presign("data", seconds=600)

    assert "roles/iam.serviceAccountTokenCreator" in raised.value.next_step


def test_cannot_sign_urls_without_a_service_account(
    open_store: OpenStore, workload_identity: dict[str, object], iam_service: ScriptedEndpoint
) -> None:
    workload_identity["email"] = "project.svc.id.goog"

    with pytest.raises(StoreError, match="IAM service account"):
        open_store(credentials_file=None).presign("data", seconds=600)


def test_uses_the_proxy_for_tokens_and_objects_unless_excluded(
    open_store: OpenStore, storage: ScriptedEndpoint, token_service: ScriptedEndpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    with scripted_endpoint(json_response(OBJECT)) as proxy:
        proxy.script = [issue_token]
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        open_store().head("data")
        monkeypatch.setenv("NO_PROXY", "127.0.0.0/8")
        open_store().head("data")

    assert [request.method for request in proxy.requests] == ["POST", "GET"]
    assert len(storage.requests) == len(token_service.requests) == 1


def test_reports_a_rejected_tunnel_without_the_proxy_password(
    open_store: OpenStore, storage: ScriptedEndpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fakes.loopback.Http.do_CONNECT", lambda request: request.reply(407, {}, b""), raising=False)
    monkeypatch.setenv("HTTPS_PROXY", storage.url.replace("//", "//user:hunter2@"))

    with closed_port() as port, pytest.raises(StoreMisconfigured, match="proxy") as raised:
        open_store(endpoint=f"https://127.0.0.1:{port}").head("data")

    assert "hunter2" not in str(raised.value)


def test_trusts_a_private_ca_only_if_it_is_configured(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = create_authority(tmp_path / "pki").issue("storage")

    with scripted_endpoint(json_response(OBJECT), tls=server_tls(files)) as server:
        store = open_store(endpoint=server.url, ca_file=files.ca)
        assert store.head("data").size_bytes == 4
        assert store.presign("data", seconds=60).ca_bundle == files.ca.read_text()
        with pytest.raises(StoreMisconfigured, match="TLS"):
            open_store(endpoint=server.url).head("data")
        monkeypatch.setenv("SSL_CERT_FILE", str(files.ca))
        assert open_store(endpoint=server.url).head("data").size_bytes == 4


def test_retries_transient_failures_and_reports_the_wait(
    open_store: OpenStore, storage: ScriptedEndpoint, token_service: ScriptedEndpoint, context: Context
) -> None:
    token_service.script = [disconnect]
    storage.script = [error_response(503), disconnect, error_response(429)]

    assert open_store(fail_fast=True).head("data").size_bytes == 4
    assert context.events.names == ["store.waits"]


def test_call_timeout_ends_a_request_that_gets_no_response(open_store: OpenStore, storage: ScriptedEndpoint) -> None:
    storage.default = lambda request: request.rfile.read()

    with pytest.raises(StoreUnreachable, match="timed out"):
        open_store(call_timeout="300ms", read_timeout="1h", retry_timeout="1h").head("data")


def test_fail_fast_does_not_wait_for_a_wrong_address(open_store: OpenStore) -> None:
    with closed_port() as port, pytest.raises(StoreUnreachable, match="Connection refused"):
        open_store(endpoint=f"http://127.0.0.1:{port}", call_timeout="1h", fail_fast=True).head("data")


def test_limits_retries_during_an_outage_until_the_store_recovers(
    open_store: OpenStore, storage: ScriptedEndpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "_OUTAGE_SECONDS", 0)
    store = open_store(retry_timeout="1ms")
    storage.default = error_response(503)
    with pytest.raises(StoreUnreachable), store.read("data"):
        pass
    storage.requests.clear()

    with pytest.raises(StoreUnreachable):
        store.head("data")
    assert len(storage.requests) == 2

    storage.script = [json_response(OBJECT), disconnect, disconnect, json_response(OBJECT)]
    assert store.head("data") == store.head("data")


def test_cancellation_stops_retries_and_allows_one_cleanup_attempt(
    open_store: OpenStore, storage: ScriptedEndpoint, context: Context
) -> None:
    def cancel(request):
        context.cancellation.cancel("SIGTERM")
        disconnect(request)

    storage.script = [cancel, disconnect]
    store = open_store()

    with pytest.raises(Cancelled):
        store.head("data")
    with pytest.raises(StoreUnreachable):
        store.delete("data")


@pytest.mark.parametrize(
    ("response", "error_type"),
    [
        (error_response(400), StoreMisconfigured),
        (error_response(401), StoreDenied),
        (error_response(403), StoreDenied),
        (error_response(403, reason="quotaExceeded"), StoreFull),
        (error_response(407), StoreMisconfigured),
        (
            error_response(412, "Request violates constraint 'constraints/gcp.restrictNonCmekServices'"),
            StoreMisconfigured,
        ),
    ],
)
def test_translates_rejected_writes(
    response: Handler, error_type: type[StoreError], open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    storage.default = response

    with pytest.raises(error_type) as raised:
        open_store().put("data", b"body", if_absent=True)

    assert raised.value.subject == "gs://backups/data"


@pytest.mark.parametrize(
    ("status", "body"),
    [(200, b""), (200, b"{}"), (200, b"<html>"), (404, b"<html>"), (400, b'{"error": "no"}'), (400, b'"no"')],
)
def test_another_web_server_does_not_look_like_a_store(
    status: int, body: bytes, open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    storage.default = lambda request: request.reply(status, {}, body)
    store = open_store()

    with pytest.raises(StoreMisconfigured):
        list(store.list(""))
    with pytest.raises(StoreMisconfigured):
        store.get("data", limit_bytes=100)
    with pytest.raises(StoreMisconfigured):
        store.put("data", b"body", if_absent=True)


def test_detects_an_existing_object_without_permission_to_replace_it(
    open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    storage.script = [error_response(403, "etcd-dr does not have storage.objects.delete access")]

    with pytest.raises(ObjectExists):
        open_store().put("data", b"body", if_absent=True)


def test_lists_all_pages(open_store: OpenStore, storage: ScriptedEndpoint) -> None:
    storage.script = [
        json_response({"kind": "storage#objects", "nextPageToken": "second"}),
        disconnect,
        json_response({"kind": "storage#objects", "items": [OBJECT]}),
    ]

    assert [entry.key for entry in open_store().list("")] == ["data"]
    assert "pageToken=second" in storage.requests[-1].path


def test_reads_gzip_encoded_objects_as_stored(open_store: OpenStore, storage: ScriptedEndpoint) -> None:
    body = gzip.compress(b"snapshot")
    storage.default = lambda request: request.reply(200, {"Content-Encoding": "gzip", "X-Goog-Generation": "7"}, body)

    assert open_store().get("data", limit_bytes=100) == body


def test_guarantees_report_read_only_credentials(open_store: OpenStore, storage: ScriptedEndpoint) -> None:
    storage.script = [EMPTY_LISTING]
    storage.default = error_response(403)

    guarantees = open_store().guarantees()

    assert not guarantees.can_write
    assert "retention policy is unknown" in guarantees.detail


def test_guarantees_do_not_report_a_revoked_key_as_read_only(
    open_store: OpenStore, token_service: ScriptedEndpoint
) -> None:
    token_service.default = json_response({"error": "invalid_grant", "error_description": "Invalid JWT."}, 400)

    with pytest.raises(StoreDenied, match="invalid_grant"):
        open_store().guarantees()


@pytest.mark.parametrize("fields", [{"retentionPolicy": {"retentionPeriod": "60"}}, {"defaultEventBasedHold": True}])
def test_guarantees_report_a_bucket_that_locks_objects(
    fields: dict[str, object], open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    storage.script = [EMPTY_LISTING, bucket_response(**fields), error_response(403)]

    assert open_store().guarantees().object_lock


@pytest.mark.parametrize(
    ("fields", "until"),
    [
        ({"temporaryHold": True}, None),
        ({"eventBasedHold": True}, None),
        ({"retentionExpirationTime": FUTURE}, datetime(2100, 1, 1, tzinfo=UTC)),
        ({"retention": {"mode": "Locked", "retainUntilTime": FUTURE}}, datetime(2100, 1, 1, tzinfo=UTC)),
        (
            {"retention": {"mode": "Locked", "retainUntilTime": "2100-01-01T00:00:00+00:00"}},
            datetime(2100, 1, 1, tzinfo=UTC),
        ),
    ],
)
def test_does_not_delete_a_locked_object(
    fields: dict[str, object], until: datetime | None, open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    storage.default = json_response(OBJECT | fields)
    store = open_store()

    with pytest.raises(ObjectLocked) as raised:
        store.delete("data")

    assert raised.value.until == store.head("data").locked_until == until
    assert {request.method for request in storage.requests} == {"GET"}


def test_reports_a_lock_that_has_expired_only_by_the_local_clock(
    open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    expired = OBJECT | {"retentionExpirationTime": "2020-01-02T00:00:00.000Z"}
    storage.script = [json_response(expired), error_response(403, reason="retentionPolicyNotMet")]

    with pytest.raises(ObjectLocked) as raised:
        open_store().delete("data")

    assert raised.value.context["status"] == 403


def test_a_retried_deletion_cannot_remove_a_newer_object(open_store: OpenStore, storage: ScriptedEndpoint) -> None:
    storage.script = [json_response(OBJECT), disconnect, error_response(412)]

    open_store().delete("data")

    query = dict(parse_qsl(urlsplit(storage.requests[-1].path).query))
    assert query["ifGenerationMatch"] == "7"
    assert "generation" not in query


@pytest.mark.parametrize(
    ("condition", "has_advice"),
    [
        ({"daysSinceNoncurrentTime": 7}, False),
        ({"daysSinceNoncurrentTime": 7, "matchesPrefix": ["etcd/"]}, False),
        ({"daysSinceNoncurrentTime": 7, "matchesPrefix": ["logs/"]}, True),
        ({"age": 7, "isLive": True}, True),
    ],
)
def test_warns_if_noncurrent_versions_are_kept_indefinitely(
    condition: dict[str, object], has_advice: bool, open_store: OpenStore, storage: ScriptedEndpoint
) -> None:
    rule = {"action": {"type": "Delete"}, "condition": condition}
    storage.default = bucket_response(versioning={"enabled": True}, lifecycle={"rule": [rule]})

    assert bool(open_store().advice()) is has_advice
