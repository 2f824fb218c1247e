"""Tests that S3 settings reach the client and its requests, and that credential files are parsed."""

from __future__ import annotations

import subprocess
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

import certifi
import pytest

from etcd_dr.adapters.stores.s3.bucket import S3Bucket
from etcd_dr.adapters.stores.s3.client import open_session
from etcd_dr.adapters.stores.s3.credentials import FileCredentials, uses_credential_files
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.errors import ConfigError, StoreMisconfigured
from etcd_dr.hints import hint_commands
from fakes.clock import START_TIME, CountingTokens, FakeClock
from real.store_settings import ServedBucket

SEPARATE_FILES = {"access_key_file": "a", "secret_key_file": "s"}
ONE_FILE = {"credentials_file": "c"}
KEYS = "aws_access_key_id=A\naws_secret_access_key=s\n"


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Run in a temporary directory, without any AWS configuration."""
    monkeypatch.chdir(tmp_path)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE", "AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.delenv(name, raising=False)
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"):
        monkeypatch.setenv(name, str(tmp_path / name))
    return monkeypatch


def section(**settings: object) -> S3Section:
    return S3Section.model_validate({"bucket": "backups", "endpoint": "https://s3.example:9000", **settings})


def open_bucket(**settings: object) -> S3Bucket:
    return S3Bucket(section(**settings), clock=FakeClock())


def write_files(files: dict[str, str], encoding: str = "utf-8") -> None:
    for name, text in files.items():
        Path(name).write_bytes(text.encode(encoding))


class Keys(NamedTuple):
    access_key: str
    secret_key: str
    token: str | None = None


def current_keys(credentials: FileCredentials) -> Keys:
    frozen = credentials.get_frozen_credentials()
    return Keys(frozen.access_key, frozen.secret_key, frozen.token)


def test_applies_settings_to_the_client_and_to_new_objects() -> None:
    Path("ca.pem").symlink_to(certifi.where())
    connection_settings = {"region": "eu-1", "path_style": False, "ca_file": "ca.pem", "upload_threads": 5}
    retry_settings = {"read_timeout": "1m", "attempts": 7}
    bucket = open_bucket(
        **connection_settings,
        **retry_settings,
        storage_class="STANDARD_IA",
        tags={"team": "a", "cost": "b"},
        checksums="md5",
    )

    client = bucket._client
    pool_options = bucket._transport._manager_for(None).connection_pool_kw
    parameters = bucket.creation_parameters(write_id="m")

    assert bucket.url() == "s3://backups/"
    assert client.meta.endpoint_url == "https://s3.example:9000"
    assert client.meta.region_name == "eu-1"
    assert client.meta.config.s3["addressing_style"] == "virtual"
    assert pool_options["ca_certs"] == "ca.pem"
    assert parameters["StorageClass"] == "STANDARD_IA"
    assert parameters["Tagging"] == "cost=b&team=a"
    assert bucket.checksums.send(lambda kind: kind) == "md5"
    assert pool_options["maxsize"] > 5
    assert bucket.call_policy.attempts == 7
    assert bucket.transfer_policy.attempts == 7
    assert bucket.transfer_policy.idle_timeout_seconds == 60.0


@pytest.mark.parametrize("endpoint", [None, "https://s3.example:9000"])
def test_configured_region_takes_precedence_over_the_environment(
    endpoint: str | None, environment: pytest.MonkeyPatch
) -> None:
    """Pods have AWS_REGION, which botocore ignores."""
    environment.setenv("AWS_DEFAULT_REGION", "b")
    for configured_region, variable, region in (("eu-1", "a", "eu-1"), (None, "a", "a"), (None, "", "b")):
        environment.setenv("AWS_REGION", variable)
        assert open_bucket(endpoint=endpoint, region=configured_region)._client.meta.region_name == region


KMS = {"ServerSideEncryption": "aws:kms"}
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": b"k" * 32}
RETENTION_SETTINGS = {"object_lock_mode": "COMPLIANCE", "object_lock_for": "30d"}
LEGAL_HOLD_SETTINGS = {"object_lock_legal_hold": True}
RETENTION_PARAMETERS = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": START_TIME + timedelta(days=30)}
LEGAL_HOLD_PARAMETERS = {"ObjectLockLegalHoldStatus": "ON"}


@pytest.mark.parametrize(
    ("settings", "parameters"),
    [
        pytest.param({}, {}, id="none"),
        pytest.param({"sse": "AES256"}, {"ServerSideEncryption": "AES256"}, id="SSE-S3"),
        pytest.param({"sse": "aws:kms"}, KMS, id="KMS"),
        pytest.param({"sse": "aws:kms", "sse_kms_key_id": "k"}, KMS | {"SSEKMSKeyId": "k"}, id="KMS with a key ID"),
        pytest.param({"sse": "customer", "sse_customer_key_file": "key"}, CUSTOMER_KEY, id="SSE-C"),
        pytest.param(RETENTION_SETTINGS, RETENTION_PARAMETERS, id="retention"),
        pytest.param(LEGAL_HOLD_SETTINGS, LEGAL_HOLD_PARAMETERS, id="legal hold"),
        pytest.param(
            RETENTION_SETTINGS | LEGAL_HOLD_SETTINGS | {"object_lock_mode": "GOVERNANCE"},
            RETENTION_PARAMETERS | LEGAL_HOLD_PARAMETERS | {"ObjectLockMode": "GOVERNANCE"},
            id="retention and legal hold",
        ),
    ],
)
def test_objects_are_encrypted_and_locked_as_configured(
    settings: dict[str, object], parameters: dict[str, object]
) -> None:
    write_files({"key": "k" * 32})

    bucket = open_bucket(**settings)

    assert bucket.creation_parameters(write_id="m") == {"Metadata": {"etcd-dr-write": "m"}, **parameters}
    assert bucket.encryption_parameters() == (parameters if "sse" in settings else {})
    assert bucket.sse_c_parameters == (parameters if parameters == CUSTOMER_KEY else {})
    assert section(**settings).locks_objects is bool(parameters and "sse" not in settings)


def test_rejects_object_lock_without_checksums() -> None:
    """S3 rejects such requests. The error should appear at startup, not during a scheduled backup."""
    with pytest.raises(ConfigError):
        S3ObjectStore(section(**LEGAL_HOLD_SETTINGS, checksums="none"), clock=FakeClock(), tokens=CountingTokens())


def test_probe_writes_under_the_prefix(bucket: ServedBucket) -> None:
    """A policy may restrict the credentials to one prefix."""
    bucket.open(prefix="etcd/prod").guarantees()

    assert bucket.requests[0].key.startswith("etcd/prod/.etcd-dr-probe/")


PROD_PROFILE = "[prod]\naws_access_key_id = P\naws_secret_access_key = p=/+%(x)s\naws_session_token = t\n"
EXPORTED = "# from the vault\nexport AWS_ACCESS_KEY_ID='A'\nexport AWS_SECRET_ACCESS_KEY=\"s\"\r\n"


@pytest.mark.parametrize(
    ("settings", "files", "expected"),
    [
        pytest.param(SEPARATE_FILES, {"a": "A\r\n", "s": "s"}, Keys("A", "s"), id="a file for each value"),
        pytest.param(
            SEPARATE_FILES | {"session_token_file": "t"},
            {"a": "A\n", "s": "s\n", "t": "t\n"},
            Keys("A", "s", "t"),
            id="separate token file",
        ),
        pytest.param(ONE_FILE, {"c": f"{PROD_PROFILE}[default]\r\n{KEYS}"}, Keys("A", "s"), id="default profile"),
        pytest.param(
            ONE_FILE | {"profile": "prod"},
            {"c": f"[default]\n{KEYS}\n{PROD_PROFILE}"},
            Keys("P", "p=/+%(x)s", "t"),
            id="profile with its token",
        ),
        pytest.param(ONE_FILE, {"c": "AWS_ACCESS_KEY_ID=A\nAWS_SECRET_ACCESS_KEY=s\n"}, Keys("A", "s"), id="variables"),
        pytest.param(ONE_FILE, {"c": EXPORTED}, Keys("A", "s"), id="exported variables"),
    ],
)
def test_keys_are_read_from_their_files(settings: dict[str, str], files: dict[str, str], expected: Keys) -> None:
    """PowerShell's `>` writes UTF-16, and Notepad adds a byte order mark."""
    assert section(**settings).credential_paths == tuple(map(Path, files))
    for encoding in ("utf-8", "utf-16", "utf-8-sig"):
        write_files(files, encoding)
        assert current_keys(open_session(section(**settings)).get_credentials()) == expected


@pytest.mark.parametrize(
    ("line", "secret"),
    [
        ("export AWS_SECRET_ACCESS_KEY=s  # rotated in May", "s"),
        ("aws_secret_access_key = s\t; rotated in May", "s"),
        ('AWS_SECRET_ACCESS_KEY="s" # it\'s "new"', "s"),
        ("AWS_SECRET_ACCESS_KEY='s #1'", "s #1"),
        ("AWS_SECRET_ACCESS_KEY=s#1;2", "s#1;2"),
        ("AWS_SECRET_ACCESS_KEY=#s", "#s"),
        ("    export AWS_SECRET_ACCESS_KEY=s", "s"),
    ],
)
def test_comment_after_a_value_is_not_part_of_the_key(line: str, secret: str) -> None:
    write_files({"c": f"[default] # backups\nAWS_ACCESS_KEY_ID=A # the backup user\n{line}\n"})

    credentials = open_session(section(**ONE_FILE)).get_credentials().get_frozen_credentials()

    assert credentials.access_key == "A"
    assert credentials.secret_key == secret


@pytest.mark.parametrize(
    ("settings", "name", "text"),
    [
        pytest.param(
            ONE_FILE, "c", "aws_access_key_id=A\naws_secret_access_key= # hunter2\n", id="comment instead of a value"
        ),
        pytest.param(
            ONE_FILE, "c", "aws_access_key_id=A# new\naws_secret_access_key=hunter2\n", id="comment without a space"
        ),
        pytest.param(SEPARATE_FILES, "a", "", id="empty value"),
        pytest.param(SEPARATE_FILES, "a", "hunter2 words", id="two words"),
        pytest.param(SEPARATE_FILES, "a", "hunter2\nlines\n", id="two lines"),
        pytest.param(
            ONE_FILE, "c", "aws_secret_access_key=hunter2\nthis is no assignment\n", id="line without an assignment"
        ),
        pytest.param(ONE_FILE, "c", "[default]\nnothing = here\n", id="no keys"),
        pytest.param(ONE_FILE | {"profile": "none"}, "c", f"[default]\n{KEYS}", id="no such profile"),
        pytest.param(ONE_FILE, "c", None, id="missing credentials file"),
        pytest.param({"ca_file": "ca"}, "ca", "junk", id="invalid CA"),
        pytest.param({"ca_file": "ca"}, "ca", None, id="missing CA"),
        pytest.param(
            {"sse": "customer", "sse_customer_key_file": "k"},
            "k",
            "[default]\nnothing = here\n",
            id="invalid SSE-C key",
        ),
        pytest.param({"sse": "customer", "sse_customer_key_file": "k"}, "k", None, id="missing SSE-C key"),
    ],
)
def test_reports_an_unusable_file_without_quoting_it(settings: dict[str, str], name: str, text: str | None) -> None:
    write_files({"s": "secret"} | ({} if text is None else {name: text}))

    with pytest.raises(ConfigError) as raised:
        open_bucket(**settings)

    assert raised.value.subject == name
    assert raised.value.next_step
    assert "hunter2" not in f"{raised.value} {raised.value.next_step} {dict(raised.value.context)}"


def test_reloads_credentials_unless_the_file_is_incomplete_or_missing() -> None:
    """Kubernetes updates a mounted Secret by replacing a symlink."""
    write_files({"old": KEYS, "new": KEYS.replace("A", "B")})
    link = Path("c")
    link.symlink_to("old")
    credentials = FileCredentials(section(**ONE_FILE))

    write_files({"old": "aws_access_key_id=two\n"})
    assert current_keys(credentials) == Keys("A", "s")
    write_files({"old": "aws_access_key_id=two\naws_secret_access_key=22\n"})
    assert current_keys(credentials) == Keys("two", "22")
    link.unlink()
    assert current_keys(credentials) == Keys("two", "22")
    link.symlink_to("new")
    assert current_keys(credentials) == Keys("B", "s")


def test_uses_environment_credentials_if_no_configured_file_exists(environment: pytest.MonkeyPatch) -> None:
    """A user may run the CLI on a workstation with a configuration that refers to a pod's mounts."""
    assert uses_credential_files(section(**SEPARATE_FILES))
    environment.setenv("AWS_ACCESS_KEY_ID", "x")
    assert not uses_credential_files(section(**SEPARATE_FILES))
    write_files({"s": "secret"})
    assert uses_credential_files(section(**SEPARATE_FILES))


def test_default_credential_chain_uses_the_configured_profile() -> None:
    write_files({"AWS_SHARED_CREDENTIALS_FILE": PROD_PROFILE})

    assert section(profile="prod").credential_paths == section().credential_paths == ()
    assert open_session(section(profile="prod")).get_credentials().access_key == "P"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
@pytest.mark.parametrize("variable", ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"])
def test_suggested_command_fixes_the_encoding_of_an_aws_file(
    environment: pytest.MonkeyPatch, variable: str, encoding: str
) -> None:
    """boto3 reads these files directly. Other AWS tools would fail on them too."""
    write_files({"aws file": f"[default]\n{KEYS}".replace("\n", "\r\n")}, encoding)
    environment.setenv(variable, file := str(Path("aws file").absolute()))

    with pytest.raises(StoreMisconfigured, match=file) as raised:
        open_bucket(region="eu-1", endpoint=None)
    [command] = hint_commands(raised.value.next_step)
    subprocess.run(["sh", "-c", command], check=True)

    assert open_bucket(region="eu-1", endpoint=None)._session.get_credentials().access_key == "A"
