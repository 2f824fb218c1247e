"""A private key that is specified in place of a path never appears in the output."""

from __future__ import annotations

import base64
import io
import json
import re
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from pyrage import x25519

from builders.command_line import CommandLine
from etcd_dr.adapters.context import EventLog
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.redaction import REDACTED, path_or_redacted, redact_keys
from fakes.clock import FakeClock
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from real.store_settings import ServedBucket

IDENTITY = x25519.Identity.generate()
PEM = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
OPENSSH = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()
KEYS = {
    "age": str(IDENTITY),
    "lowercase": str(IDENTITY).lower(),
    "plugin": "AGE-PLUGIN-YUBIKEY-1" + str(IDENTITY)[-40:],
    "key file": f"# created: today\n# public key: {IDENTITY.to_public()}\n{IDENTITY}\n",
    "PEM": PEM,
    "OpenSSH": OPENSSH,
    "truncated": OPENSSH[:250],
    "base64": base64.b64encode(PEM.encode()).decode(),
}
UNRECOGNIZABLE_KEYS = {
    "wrapped base64": base64.encodebytes(KEYS["key file"].encode()).decode().strip(),
    "two lines": base64.encodebytes(str(IDENTITY).encode()).decode().strip(),
    "PEM body": "\n".join(OPENSSH.splitlines()[1:-1]),
    "hex": str(IDENTITY).encode().hex(),
    "slashes": "/JalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
}
unrecognizable_keys = pytest.mark.parametrize("key", UNRECOGNIZABLE_KEYS.values(), ids=list(UNRECOGNIZABLE_KEYS))
VERIFY = ("snapshot", "verify", "--level", "intact")
DEBUG_JSON = ("-o", "json", "--log-level", "debug")


@pytest.fixture(params=KEYS)
def key(request: pytest.FixtureRequest) -> str:
    return KEYS[request.param]


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    """Return a command line whose store has an encrypted snapshot."""
    cli = CommandLine(tmp_path, {"XDG_STATE_HOME": str(tmp_path / "state")})
    cli.environment["ETCD_DR_STORE"] = cli.store
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
    result = cli("snapshot", "import", tmp_path / "etcd.db", "--cluster", "prod", "--recipient", IDENTITY.to_public())
    assert result.status == 0, result.err
    return cli


@pytest.fixture
def bucket_url(tmp_path: Path) -> Iterator[str]:
    with ServedBucket(tmp_path) as bucket:
        yield bucket.endpoint


def assert_hidden(key: str, output: str) -> None:
    secret = "".join(word for word in re.findall(r"[A-Za-z0-9+/]{20,}", key) if not word.startswith("age1"))
    fragments = [secret[start : start + 12].lower() for start in range(len(secret) - 12)]
    assert fragments
    assert [fragment for fragment in fragments if fragment in output.lower()] == []


@pytest.mark.parametrize("option", ["--identity", "--signing-key", "--config", "--store"])
def test_error_for_an_option_asks_for_a_path(cli: CommandLine, option: str, key: str) -> None:
    result = cli(*VERIFY, option, key, *DEBUG_JSON)

    assert_hidden(key, result.out + result.err)
    assert "takes the path of a file" in result.error["next_step"]


@pytest.mark.parametrize("variable", ["ETCD_DR_CONFIG", "ETCD_DR_STORE", "ETCD_DR_ENCRYPTION"])
def test_variable_is_not_printed(cli: CommandLine, variable: str, key: str) -> None:
    result = cli(*VERIFY, *DEBUG_JSON, environment={variable: key})

    assert result.status not in (0, 70)
    assert_hidden(key, result.out + result.err)


@pytest.mark.parametrize("command", [VERIFY, ("config", "show")])
def test_setting_is_not_printed(cli: CommandLine, command: tuple[str, ...], key: str) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(json.dumps({"encryption": {"identity_files": [key]}}))

    result = cli(*command)

    assert REDACTED in result.out + result.err
    assert_hidden(key, result.out + result.err)


def test_invalid_yaml_is_not_quoted(cli: CommandLine) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(f"trust:\n  signing_key: {PEM}")

    assert_hidden(PEM, cli("config", "show", *DEBUG_JSON).err)


@pytest.mark.parametrize("key", [KEYS["key file"], OPENSSH], ids=["age", "OpenSSH"])
def test_usage_error_for_an_unquoted_key_file_asks_for_a_path(cli: CommandLine, key: str) -> None:
    result = cli(*VERIFY, "--identity", *key.split())

    assert result.status == 64
    assert "takes the path of a file" in result.err
    assert_hidden(key, result.err)


def test_command_that_does_not_need_the_key_succeeds(cli: CommandLine, key: str) -> None:
    result = cli("snapshot", "list", "--identity", key)

    assert result.status == 0
    assert_hidden(key, result.out + result.err)


def test_crash_report_is_redacted(cli: CommandLine, key: str) -> None:
    with patch("etcd_dr.cli.program.parse_and_run", side_effect=RuntimeError(f"cannot use {key!r}")):
        result = cli("version", *DEBUG_JSON)

    assert result.status == 70
    assert_hidden(key, result.err)


def test_log_event_is_redacted_and_remains_valid_json(key: str) -> None:
    stream = io.StringIO()

    EventLog(stream, level="info", format="json", clock=FakeClock()).emit("library.log", message=key, attempt=2)

    assert json.loads(stream.getvalue())["attempt"] == 2
    assert_hidden(key, stream.getvalue())


def test_suggested_command_has_a_placeholder() -> None:
    completer = HintCompleter({"identity": [REDACTED]})

    assert completer.complete_command("etcd-dr restore") == "etcd-dr restore --identity IDENTITY-FILE"


@pytest.mark.parametrize(
    "text",
    [
        "AGE-SECRET-KEY-1…",
        "/keys/age-secret-key-1.txt",
        "age-plugin-yubikey",
        pytest.param(str(IDENTITY.to_public()), id="recipient"),
        "a" * 128,
    ],
)
def test_other_text_is_not_redacted(text: str) -> None:
    assert redact_keys(text) == text


def test_existing_file_with_a_name_like_a_key_is_read(cli: CommandLine) -> None:
    file = cli.directory / "age-secret-key-120260101120000"
    file.write_text(str(IDENTITY))

    assert cli(*VERIFY, "--identity", file).status == 0


@unrecognizable_keys
@pytest.mark.parametrize(
    "command",
    [
        (*VERIFY, "--identity"),
        (*VERIFY, "--signing-key"),
        (*VERIFY, "--signer"),
        ("config", "keygen", "--show-public-key"),
        ("config", "keygen", "-y"),
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("is_quoted", [True, False])
def test_key_option_hides_a_key_in_any_format(
    cli: CommandLine, command: tuple[str, ...], key: str, is_quoted: bool
) -> None:
    result = cli(*command, *([key] if is_quoted else key.split()), *DEBUG_JSON)

    assert result.status not in (0, 70)
    assert_hidden(key, result.out + result.err)


@unrecognizable_keys
@pytest.mark.parametrize(
    "setting", ["ENCRYPTION__IDENTITY_FILES", "ENCRYPTION__RECIPIENTS", "TRUST__SIGNING_KEY", "TRUST__SIGNERS"]
)
def test_key_variable_hides_a_key_in_any_format(cli: CommandLine, setting: str, key: str) -> None:
    for command in (VERIFY, ("config", "show"), ("config", "check")):
        result = cli(*command, *DEBUG_JSON, environment={f"ETCD_DR_{setting}": key})

        assert result.status != 70
        assert_hidden(key, result.out + result.err)


@unrecognizable_keys
@pytest.mark.parametrize("command", [("config", "show"), ("config", "check"), ("config", "check", "--store", "main")])
def test_store_setting_hides_a_key_in_any_format(
    cli: CommandLine, bucket_url: str, command: tuple[str, ...], key: str
) -> None:
    s3 = {"bucket": "backups", "endpoint": bucket_url, "access_key_file": "access-key", "secret_key_file": key}
    (cli.directory / "etcd-dr.yaml").write_text(json.dumps({"stores": [{"name": "main", "s3": s3}]}))

    result = cli(*command, *DEBUG_JSON)

    assert REDACTED in result.out + result.err
    assert_hidden(key, result.out + result.err)


@pytest.mark.parametrize(
    "path",
    [
        "key",
        "IDENTITY-FILE",
        "keys/production/etcd/identity",
        "/Volumes/USB STICK/My Keys/etcd-dr.key",
        "/secrets/store/AWS_SECRET_ACCESS_KEY",
        "/etc/etcd-dr/4f9c0b1e7a2d4c6b8e0f1a3c5d7e9b2a",
        "~/.ssh/id_ed25519",
    ],
)
def test_path_of_a_missing_file_is_kept(path: str) -> None:
    assert path_or_redacted(path) == path


@pytest.mark.parametrize("comment", [r"# copy kept on \\nas\keys", r"# C:\new\r\notes"])
def test_key_file_with_a_backslash_in_a_comment_is_read(cli: CommandLine, comment: str) -> None:
    file = cli.directory / "etcd-dr.key"
    file.write_text(f"{comment}\n{KEYS['key file']}")

    assert cli(*VERIFY, "--identity", file).status == 0
