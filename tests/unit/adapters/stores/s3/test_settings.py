"""What the configuration says of a bucket is what clients and requests have; keys are read as people write them."""

from __future__ import annotations

import subprocess
from datetime import timedelta
from pathlib import Path

import certifi
import pytest

from etcd_dr.adapters.stores.s3 import S3ObjectStore
from etcd_dr.adapters.stores.s3.bucket import S3Bucket
from etcd_dr.adapters.stores.s3.client import open_session
from etcd_dr.adapters.stores.s3.credentials import FileCredentials, uses_credential_files
from etcd_dr.config.stores import S3Section
from etcd_dr.errors import ConfigError, StoreMisconfigured
from etcd_dr.hints import hint_commands
from fakes.clock import MORNING, CountingTokens, FakeClock
from real.store_settings import ServedBucket

PAIR = {"access_key_file": "a", "secret_key_file": "s"}
ONE_FILE = {"credentials_file": "c"}
KEYS = "aws_access_key_id=A\naws_secret_access_key=s\n"


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Files lie in the working directory, and nothing of AWS is set."""
    monkeypatch.chdir(tmp_path)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE", "AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.delenv(name, raising=False)
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"):
        monkeypatch.setenv(name, str(tmp_path / name))
    return monkeypatch


def section(**fields: object) -> S3Section:
    return S3Section.model_validate({"bucket": "backups", "endpoint": "https://s3.example:9000", **fields})


def opened(**fields: object) -> S3Bucket:
    return S3Bucket(section(**fields), clock=FakeClock())


def write(files: dict[str, str], encoding: str = "utf-8") -> None:
    for name, text in files.items():
        Path(name).write_bytes(text.encode(encoding))


def keys(credentials: FileCredentials) -> str:
    return " ".join(map(str, credentials.get_frozen_credentials()[:3]))


def test_settings_arrive_at_the_client_and_on_objects() -> None:
    """A setting that is parsed and lost is worse than one that is refused."""
    way = {"region": "eu-1", "path_style": False, "ca_file": certifi.where(), "upload_threads": 5}
    patience = {"connect_timeout": "2s", "read_timeout": "1m", "attempts": 7}
    bucket = opened(**way, **patience, storage_class="STANDARD_IA", tags={"team": "a", "cost": "b"}, checksums="md5")

    client, created = bucket._client, bucket.creation_parameters(write_id="m")

    assert bucket.url() == "s3://backups/"
    assert (client.meta.endpoint_url, client.meta.region_name) == ("https://s3.example:9000", "eu-1")
    assert client.meta.config.s3["addressing_style"] == "virtual"
    assert client._endpoint.http_session._verify == certifi.where()
    assert (created["StorageClass"], created["Tagging"]) == ("STANDARD_IA", "cost=b&team=a")
    assert bucket.checksums.send(lambda kind: kind) == "md5"
    assert client.meta.config.max_pool_connections > 5
    assert (bucket.call_policy.attempts, bucket.transfer_policy.attempts) == (7, 7)
    assert (client.meta.config.connect_timeout, bucket.transfer_policy.idle_timeout_seconds) == (2.0, 60.0)


@pytest.mark.parametrize("endpoint", [None, "https://s3.example:9000"])
def test_region_is_ours_then_that_of_the_environment(endpoint: str | None, environment: pytest.MonkeyPatch) -> None:
    """botocore alone overlooks AWS_REGION, which is what pods have."""
    environment.setenv("AWS_DEFAULT_REGION", "b")
    for said, variable, region in (("eu-1", "a", "eu-1"), (None, "a", "a"), (None, "", "b")):
        environment.setenv("AWS_REGION", variable)
        assert opened(endpoint=endpoint, region=said)._client.meta.region_name == region


KMS = {"ServerSideEncryption": "aws:kms"}
OWN_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": b"k" * 32}
LOCK, HOLD = {"object_lock_mode": "COMPLIANCE", "object_lock_for": "30d"}, {"object_lock_legal_hold": True}
LOCKED = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": MORNING + timedelta(days=30)}
HELD = {"ObjectLockLegalHoldStatus": "ON"}


@pytest.mark.parametrize(
    ("fields", "sent"),
    [
        pytest.param({}, {}, id="none"),
        pytest.param({"sse": "AES256"}, {"ServerSideEncryption": "AES256"}, id="the store's key"),
        pytest.param({"sse": "aws:kms"}, KMS, id="KMS"),
        pytest.param({"sse": "aws:kms", "sse_kms_key_id": "k"}, KMS | {"SSEKMSKeyId": "k"}, id="a key of KMS"),
        pytest.param({"sse": "customer", "sse_customer_key_file": "key"}, OWN_KEY, id="our key goes with every access"),
        pytest.param(LOCK, LOCKED, id="retention"),
        pytest.param(HOLD, HELD, id="legal hold"),
        pytest.param(
            LOCK | HOLD | {"object_lock_mode": "GOVERNANCE"},
            LOCKED | HELD | {"ObjectLockMode": "GOVERNANCE"},
            id="both",
        ),
    ],
)
def test_objects_are_encrypted_and_locked_as_configured(fields: dict[str, object], sent: dict[str, object]) -> None:
    write({"key": "k" * 32})

    bucket = opened(**fields)

    assert bucket.creation_parameters(write_id="m") == {"Metadata": {"etcd-dr-write": "m"}, **sent}
    assert bucket.encryption_parameters() == (sent if "sse" in fields else {})
    assert bucket.sse_c_parameters == (sent if sent == OWN_KEY else {})
    assert section(**fields).locks_objects is bool(sent and "sse" not in fields)


def test_lock_without_any_checksum_is_a_setting_to_correct() -> None:
    """S3 refuses such requests; better said when the store is opened than in the night."""
    with pytest.raises(ConfigError):
        S3ObjectStore(section(**HOLD, checksums="none"), clock=FakeClock(), tokens=CountingTokens())


def test_probe_object_is_put_below_the_prefix(bucket: ServedBucket) -> None:
    """A policy may allow these credentials one prefix only."""
    bucket.open(prefix="etcd/prod").guarantees()

    assert bucket.requests[0].key.startswith("etcd/prod/.etcd-dr-probe/")


PROD = "[prod]\naws_access_key_id = P\naws_secret_access_key = p=/+%(x)s\naws_session_token = t\n"
EXPORTED = "# from the vault\nexport AWS_ACCESS_KEY_ID='A'\nexport AWS_SECRET_ACCESS_KEY=\"s\"\r\n"


@pytest.mark.parametrize(
    ("fields", "files", "read"),
    [
        pytest.param(PAIR, {"a": "A\r\n", "s": "s"}, "A s None", id="a file for each value"),
        pytest.param(
            PAIR | {"session_token_file": "t"}, {"a": "A\n", "s": "s\n", "t": "t\n"}, "A s t", id="and the token"
        ),
        pytest.param(ONE_FILE, {"c": f"{PROD}[default]\r\n{KEYS}"}, "A s None", id="default profile"),
        pytest.param(
            ONE_FILE | {"profile": "prod"},
            {"c": f"[default]\n{KEYS}\n{PROD}"},
            "P p=/+%(x)s t",
            id="profile with its token",
        ),
        pytest.param(ONE_FILE, {"c": "AWS_ACCESS_KEY_ID=A\nAWS_SECRET_ACCESS_KEY=s\n"}, "A s None", id="variables"),
        pytest.param(ONE_FILE, {"c": EXPORTED}, "A s None", id="exported variables"),
    ],
)
def test_keys_are_read_from_their_files(fields: dict[str, str], files: dict[str, str], read: str) -> None:
    """PowerShell's `>` writes UTF-16, and Notepad a mark."""
    assert section(**fields).credential_paths == tuple(map(Path, files))
    for encoding in ("utf-8", "utf-16", "utf-8-sig"):
        write(files, encoding)
        assert keys(open_session(section(**fields)).get_credentials()) == read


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
    write({"c": f"[default] # backups\nAWS_ACCESS_KEY_ID=A # the backup user\n{line}\n"})

    credentials = open_session(section(**ONE_FILE)).get_credentials().get_frozen_credentials()

    assert (credentials.access_key, credentials.secret_key) == ("A", secret)


@pytest.mark.parametrize(
    ("fields", "name", "text"),
    [
        pytest.param(
            ONE_FILE, "c", "aws_access_key_id=A\naws_secret_access_key= # hunter2\n", id="comment instead of a value"
        ),
        pytest.param(
            ONE_FILE, "c", "aws_access_key_id=A# new\naws_secret_access_key=hunter2\n", id="comment without a space"
        ),
        pytest.param(PAIR, "a", "", id="empty value"),
        pytest.param(PAIR, "a", "hunter2 words", id="two words"),
        pytest.param(PAIR, "a", "hunter2\nlines\n", id="two lines"),
        pytest.param(ONE_FILE, "c", "aws_secret_access_key=hunter2\nthis is no assignment\n", id="half right"),
        pytest.param(ONE_FILE, "c", "[default]\nnothing = here\n", id="no keys"),
        pytest.param(ONE_FILE | {"profile": "none"}, "c", f"[default]\n{KEYS}", id="no such profile"),
        pytest.param(ONE_FILE, "c", None, id="missing keys"),
        pytest.param({"ca_file": "ca"}, "ca", "junk", id="no CA"),
        pytest.param({"ca_file": "ca"}, "ca", None, id="missing CA"),
        pytest.param(
            {"sse": "customer", "sse_customer_key_file": "k"}, "k", "[default]\nnothing = here\n", id="no key"
        ),
        pytest.param({"sse": "customer", "sse_customer_key_file": "k"}, "k", None, id="missing key"),
    ],
)
def test_file_that_cannot_be_used_is_named_and_never_shown(fields: dict[str, str], name: str, text: str | None) -> None:
    write({"s": "secret"} | ({} if text is None else {name: text}))

    with pytest.raises(ConfigError) as raised:
        opened(**fields)

    assert raised.value.subject == name
    assert raised.value.next_step
    assert "hunter2" not in f"{raised.value} {raised.value.next_step} {dict(raised.value.context)}"


def test_change_of_the_file_is_followed_and_half_a_file_or_none_keeps_the_keys() -> None:
    """Kubernetes replaces a Secret by turning a link."""
    write({"old": KEYS, "new": KEYS.replace("A", "B")})
    link = Path("c")
    link.symlink_to("old")
    credentials = FileCredentials(section(**ONE_FILE))

    write({"old": "aws_access_key_id=two\n"})
    assert keys(credentials) == "A s None"
    write({"old": "aws_access_key_id=two\naws_secret_access_key=22\n"})
    assert keys(credentials) == "two 22 None"
    link.unlink()
    assert keys(credentials) == "two 22 None"
    link.symlink_to("new")
    assert keys(credentials) == "B s None"


def test_keys_of_the_environment_count_where_no_named_file_is_there(environment: pytest.MonkeyPatch) -> None:
    """The configuration of a pod names its mounts, and somebody uses it on their own machine."""
    assert uses_credential_files(section(**PAIR))
    environment.setenv("AWS_ACCESS_KEY_ID", "x")
    assert not uses_credential_files(section(**PAIR))
    write({"s": "secret"})
    assert uses_credential_files(section(**PAIR))


def test_chain_is_asked_for_the_configured_profile() -> None:
    write({"AWS_SHARED_CREDENTIALS_FILE": PROD})

    assert section(profile="prod").credential_paths == section().credential_paths == ()
    assert open_session(section(profile="prod")).get_credentials().access_key == "P"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
@pytest.mark.parametrize("variable", ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"])
def test_aws_file_from_windows_is_mended(environment: pytest.MonkeyPatch, variable: str, encoding: str) -> None:
    """boto3 reads these itself, and every other program of AWS would fail as well."""
    write({"its file": f"[default]\n{KEYS}".replace("\n", "\r\n")}, encoding)
    environment.setenv(variable, file := str(Path("its file").absolute()))

    with pytest.raises(StoreMisconfigured, match=file) as raised:
        opened(region="eu-1", endpoint=None)
    [command] = hint_commands(raised.value.next_step)
    subprocess.run(["sh", "-c", command], check=True)

    assert opened(region="eu-1", endpoint=None)._client._get_credentials().access_key == "A"
