"""An open store follows a rotation in each source of the standard AWS credential chain."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import parse_qsl

import pytest

from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.errors import StoreDenied
from real.peers.mock_s3 import MockRequest, MockResponse, rejects_requests
from real.store_settings import ServedBucket

ROLE = "[default]\nrole_arn = arn:aws:iam::123456789012:role/backups\n"


@pytest.fixture(autouse=True)
def aws_environment(bucket: ServedBucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", bucket.endpoint)
    monkeypatch.setenv("no_proxy", "127.0.0.1")


def access_key(request: MockRequest) -> str:
    return request.headers.get("authorization", "").partition("Credential=")[2].partition("/")[0]


def assume_role(request: MockRequest) -> MockResponse | None:
    """Act as STS, and derive the temporary key from the caller's key or token."""
    form = dict(parse_qsl(request.body.decode()))
    if "Action" not in form:
        return None
    credentials = (
        f"<Credentials><AccessKeyId>ROLE-{form.get('WebIdentityToken') or access_key(request)}</AccessKeyId>"
        "<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>"
        "<Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>"
    )
    result = f"{form['Action']}Result"
    return MockResponse(200, f"<Response><{result}>{credentials}</{result}></Response>".encode())


def write_profile(path: Path, key: str, header: str = "default") -> None:
    path.write_text(f"[{header}]\naws_access_key_id = {key}\naws_secret_access_key = secret\n")


def open_store(bucket: ServedBucket, profile: str | None = None) -> S3ObjectStore:
    return bucket.open(assume_role, access_key_file=None, secret_key_file=None, profile=profile)


def key_in_use(bucket: ServedBucket, store: S3ObjectStore) -> str:
    list(store.list(""))
    return access_key(bucket.requests[-1])


def revoke(bucket: ServedBucket, key: str) -> None:
    bucket.quirks.append(rejects_requests(lambda request: access_key(request) == key, code="InvalidAccessKeyId"))
    bucket.clock.advance(60)


@pytest.mark.parametrize(
    ("file", "header", "profile"),
    [("credentials", "default", None), ("credentials", "prod", "prod"), ("config", "profile prod", "prod")],
)
def test_reloads_a_profile(bucket: ServedBucket, tmp_path: Path, file: str, header: str, profile: str | None) -> None:
    write_profile(tmp_path / file, "FIRST", header)
    store = open_store(bucket, profile)
    assert key_in_use(bucket, store) == "FIRST"

    write_profile(tmp_path / file, "SECOND", header)

    assert key_in_use(bucket, store) == "SECOND"


@pytest.mark.parametrize("content", ["", "[def", "[default]\naws_access_key_id = SECOND\n"])
def test_keeps_the_key_while_the_file_is_incomplete(
    bucket: ServedBucket, tmp_path: Path, content: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{bucket.endpoint}/role")
    write_profile(tmp_path / "credentials", "FIRST")
    store = open_store(bucket)

    (tmp_path / "credentials").write_text(content)

    assert key_in_use(bucket, store) == "FIRST"
    assert "/role" not in [request.path for request in bucket.requests]


def test_uses_a_file_that_is_created_later(bucket: ServedBucket, tmp_path: Path) -> None:
    store = open_store(bucket)
    with pytest.raises(StoreDenied):
        key_in_use(bucket, store)

    write_profile(tmp_path / "credentials", "FIRST")

    assert key_in_use(bucket, store) == "FIRST"


def test_reloads_a_source_profile(bucket: ServedBucket, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(f"{ROLE}source_profile = base\n")
    write_profile(tmp_path / "credentials", "FIRST", "base")
    store = open_store(bucket)
    assert key_in_use(bucket, store) == "ROLE-FIRST"

    write_profile(tmp_path / "credentials", "SECOND", "base")

    assert key_in_use(bucket, store) == "ROLE-SECOND"


def test_rereads_the_token_after_a_session_is_revoked(bucket: ServedBucket, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(f"{ROLE}web_identity_token_file = {tmp_path}/token\n")
    (tmp_path / "token").write_text("FIRST")
    store = open_store(bucket)
    assert key_in_use(bucket, store) == "ROLE-FIRST"

    (tmp_path / "token").write_text("SECOND")
    revoke(bucket, "ROLE-FIRST")

    assert key_in_use(bucket, store) == "ROLE-SECOND"


def test_runs_the_credential_process_again_after_its_key_is_revoked(bucket: ServedBucket, tmp_path: Path) -> None:
    output = tmp_path / "output.json"
    output.write_text(json.dumps({"Version": 1, "AccessKeyId": "FIRST", "SecretAccessKey": "secret"}))
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {output}\n")
    store = open_store(bucket)

    output.write_text(output.read_text().replace("FIRST", "SECOND"))
    revoke(bucket, "FIRST")

    assert key_in_use(bucket, store) == "SECOND"
