"""Check the undocumented botocore behavior that the S3 store depends on.

If one of these tests fails after an upgrade, adapt adapters/stores/s3 before you raise the version bound for boto3.
"""

from __future__ import annotations

import http.client
from collections.abc import Iterator
from pathlib import Path

import certifi
import pytest

from etcd_dr.adapters.stores.s3.transport import IdleTimeoutConnection
from etcd_dr.errors import StoreMisconfigured
from real.peers.mock_s3 import MockS3, serve_s3, server_tls
from real.store_settings import ServedBucket


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "aws-config"))


@pytest.fixture
def read_timeouts(monkeypatch: pytest.MonkeyPatch) -> list[float | None]:
    """Record the socket timeout of each response that is read through the custom connection class."""
    timeouts: list[float | None] = []
    getresponse = IdleTimeoutConnection.getresponse

    def record_timeout(connection: IdleTimeoutConnection) -> http.client.HTTPResponse:
        timeouts.append(connection.sock.gettimeout())
        return getresponse(connection)

    monkeypatch.setattr(IdleTimeoutConnection, "getresponse", record_timeout)
    return timeouts


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockS3]:
    """Configure an HTTP proxy that responds to S3 requests itself."""
    server = MockS3()
    with serve_s3(server) as port:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{port}")
        yield server


@pytest.fixture
def tls_endpoint(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Serve the bucket with a certificate whose CA is only in the system trust store."""
    context, ca_file = server_tls(tmp_path / "tls")
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    with serve_s3(bucket, tls=context) as port:
        yield f"https://127.0.0.1:{port}"


def test_direct_requests_use_the_patched_pool_classes(bucket: ServedBucket, read_timeouts: list[float | None]) -> None:
    bucket.open().call("list_objects_v2")

    assert len(read_timeouts) == 1


def test_proxied_requests_use_the_patched_pool_classes(
    bucket: ServedBucket, proxy: MockS3, read_timeouts: list[float | None]
) -> None:
    bucket.open().call("list_objects_v2")

    assert len(proxy.requests) == 1
    assert len(read_timeouts) == 1


def test_patched_proxy_config_is_consulted_for_each_request(
    bucket: ServedBucket, proxy: MockS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = bucket.open()

    store.call("list_objects_v2")
    monkeypatch.setenv("no_proxy", "127.0.0.0/8")
    store.call("list_objects_v2")

    assert len(proxy.requests) == 1
    assert len(bucket.requests) == 1


def test_request_context_overrides_the_read_timeout(bucket: ServedBucket, read_timeouts: list[float | None]) -> None:
    bucket.open(read_timeout="60s", call_timeout="21s").call("list_objects_v2")

    assert read_timeouts == [7]  # each attempt gets a third of `call_timeout`


def test_system_trust_store_is_used_without_a_ca_bundle(bucket: ServedBucket, tls_endpoint: str) -> None:
    bucket.open(endpoint=tls_endpoint).call("list_objects_v2")

    assert len(bucket.requests) == 1


def test_configured_ca_bundle_disables_the_system_trust_store(bucket: ServedBucket, tls_endpoint: str) -> None:
    store = bucket.open(endpoint=tls_endpoint, ca_file=certifi.where())

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"])
def test_ca_bundle_from_the_environment_disables_the_system_trust_store(
    bucket: ServedBucket, tls_endpoint: str, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv(variable, certifi.where())
    store = bucket.open(endpoint=tls_endpoint)

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")
