"""Reading an EncryptionConfiguration and decrypting the values that kube-apiserver encrypted."""

from __future__ import annotations

import json
from base64 import b64encode
from itertools import cycle
from pathlib import Path

import pytest
import yaml

from etcd_dr.adapters.kubernetes.encryption import read_encryption_config
from etcd_dr.errors import ConfigError, DecryptionFailed, FileUnreadable
from fakes.encrypted_values import KEY, VALUE, encrypt_value, encryption_config

CORRECT_KEY = bytes(range(32))
WRONG_KEY = bytes(32)
PROVIDERS = ("aescbc", "aesgcm", "secretbox")


def write_config(directory: Path, content: bytes) -> Path:
    path = directory / "enc.yaml"
    path.write_bytes(content)
    return path


def write_keys(directory: Path, *keys: tuple[str, str, bytes]) -> Path:
    """Write a configuration with a separate `resources` entry for each (provider, key name, secret)."""
    resources = [json.loads(encryption_config(key))["resources"][0] for key in keys]
    return write_config(directory, yaml.safe_dump({"resources": resources}).encode())


@pytest.mark.parametrize("provider", PROVIDERS)
def test_finds_the_correct_key_among_keys_with_the_same_name(provider: str, tmp_path: Path) -> None:
    """The ciphertext can contain colons and newlines, and the wrong key can produce valid padding."""
    config = write_keys(tmp_path, (provider, "key1", WRONG_KEY), (provider, "key1", CORRECT_KEY))

    decryptor = read_encryption_config(config)

    assert {decryptor.decrypt(KEY, encrypt_value(provider, CORRECT_KEY, nonce=nonce)) for nonce in range(256)} == {
        VALUE
    }


@pytest.mark.parametrize("provider", PROVIDERS)
def test_undecryptable_value_is_reported_and_does_not_affect_other_values(provider: str, tmp_path: Path) -> None:
    failures: dict[str, type] = {}
    config = write_keys(tmp_path, (provider, "key1", CORRECT_KEY))
    decryptor = read_encryption_config(config, on_failure=lambda key, error: failures.update({key.name: type(error)}))
    encrypted = encrypt_value(provider, CORRECT_KEY)
    damaged = {
        "wrong-key": encrypt_value(provider, WRONG_KEY),
        "truncated": encrypted[:-1],
        "empty": encrypted[: encrypted.index(b"key1:") + 5],
    }
    undecryptable = {**damaged, "unknown": encrypt_value(provider, CORRECT_KEY, name="key2")}

    assert {
        name: decryptor.decrypt(KEY[:-1] + name.encode(), value) for name, value in undecryptable.items()
    } == undecryptable
    assert decryptor.decrypt(KEY, encrypted) == VALUE
    assert failures == {**dict.fromkeys(damaged, DecryptionFailed), "unknown": ConfigError}


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(VALUE, id="unencrypted"),
        pytest.param(b"", id="empty"),
        pytest.param(encrypt_value("aescbc", CORRECT_KEY), id="another provider"),
        pytest.param(b"k8s:enc:kms:v2:key1:\x0a\x01a", id="kms"),
        pytest.param(
            encrypt_value("aesgcm", CORRECT_KEY, key=b"/registry/secrets/other/a"),
            id="moved from another etcd key, which aesgcm authenticates",
        ),
    ],
)
def test_value_without_a_matching_key_is_returned_unchanged(value: bytes, tmp_path: Path) -> None:
    decryptor = read_encryption_config(write_keys(tmp_path, ("aesgcm", "key1", CORRECT_KEY)))

    assert decryptor.decrypt(KEY, value) == value


NON_STRING_SCALARS = ["2026-03-09", "2026-03-09T09:46:54Z", "007", "12:30:45", "1e3", "yes", "null", "0x10"]
"""Without quotes, YAML parses these names as dates, numbers, booleans or null."""
UNUSUAL_NAMES = [
    "rotated-2026-03-09T09:46:54+01:00",
    "2026-03-09 09:46:54",
    "key1:v1",
    "key:",
    "my key",
    "schlüssel",
    "~",
    "<<",
]


@pytest.mark.parametrize(
    ("name", "provider"), list(zip([*NON_STRING_SCALARS, *UNUSUAL_NAMES], cycle(PROVIDERS), strict=False))
)
def test_key_may_have_any_name(name: str, provider: str, tmp_path: Path) -> None:
    """k3s and RKE2 put a timestamp in the names of rotated keys. A key with a prefix of the name must not interfere."""
    config = write_keys(tmp_path, (provider, name.partition(":")[0], WRONG_KEY), (provider, name, CORRECT_KEY))

    decryptor = read_encryption_config(config)

    assert decryptor.decrypt(KEY, encrypt_value(provider, CORRECT_KEY, name=name)) == VALUE


SECRET = b64encode(CORRECT_KEY).decode()
CONFIG_YAML = f"resources:\n- providers:\n  - aescbc:\n      keys:\n      - name: key1\n        secret: {SECRET}\n"
CONFIG_JSON = json.dumps(yaml.safe_load(CONFIG_YAML), indent="\t")


@pytest.mark.parametrize("name", NON_STRING_SCALARS)
def test_unquoted_key_name_is_read_as_a_string(name: str, tmp_path: Path) -> None:
    decryptor = read_encryption_config(write_config(tmp_path, CONFIG_YAML.replace("key1", name).encode()))

    assert decryptor.decrypt(KEY, encrypt_value("aescbc", CORRECT_KEY, name=name)) == VALUE


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(
            CONFIG_YAML.replace(SECRET, f"|\n          {SECRET[:20]}\n          {SECRET[20:]}\n").encode(),
            id="block scalar",
        ),
        pytest.param(CONFIG_YAML.replace(SECRET, f'"{SECRET}\\r\\n"').encode(), id="escaped newline"),
        pytest.param(CONFIG_JSON.encode(), id="JSON"),
        pytest.param(
            CONFIG_JSON.replace(SECRET, f"{SECRET[:20]}\\n{SECRET[20:]}\\n").encode(),
            id="JSON with newlines in the secret",
        ),
        pytest.param(CONFIG_JSON.replace("\n", "\r\n").encode("utf-8-sig"), id="JSON saved on Windows"),
        pytest.param(CONFIG_YAML.replace("\n", "\r\n").encode("utf-8-sig"), id="YAML saved on Windows"),
        pytest.param(CONFIG_YAML.encode("utf-16"), id="UTF-16"),
        pytest.param(f"# written by a tool\n---\n{CONFIG_YAML}---\n".encode(), id="multiple documents"),
        pytest.param(CONFIG_YAML.replace("name: ", "name:\t").encode(), id="tab"),
        pytest.param(
            CONFIG_YAML.replace("  - aescbc", "  - identity: {}\n  - kms: {name: vault}\n  - aescbc").encode(),
            id="other providers first",
        ),
        pytest.param(
            f"key: &key {{secret: {SECRET}}}\n{CONFIG_YAML.replace(f'secret: {SECRET}', '<<: *key')}".encode(),
            id="merge key",
        ),
    ],
)
def test_file_is_read_as_the_api_server_reads_it(content: bytes, tmp_path: Path) -> None:
    decryptor = read_encryption_config(write_config(tmp_path, content))

    assert decryptor.decrypt(KEY, encrypt_value("aescbc", CORRECT_KEY)) == VALUE


INVALID_SECRETS = {
    "no base64!": "not valid base64",
    "schlüssel": "not valid base64",
    "YWJj": "a 3-byte secret",
    "": "a 0-byte secret",
    "A" * 32: "a 24-byte secret",
}


@pytest.mark.parametrize(("secret", "message"), INVALID_SECRETS.items())
def test_rejects_an_invalid_secret_without_revealing_it(secret: str, message: str, tmp_path: Path) -> None:
    content = CONFIG_YAML.replace("aescbc", "secretbox").replace(SECRET, f"'{secret}'")

    with pytest.raises(ConfigError, match=message) as caught:
        read_encryption_config(write_config(tmp_path, content.encode()))

    assert not secret or secret not in str(caught.value)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"a: [unclosed", "not valid YAML"),
        (b"\xff\xfe\x00", "not valid YAML"),
        (b"a: !!timestamp now", "not valid YAML"),
        (b"", "resources list is missing"),
        (b"kind: Config\nclusters: []\n", "resources list is missing"),
        (b"resources: [{providers: [{identity: {}}]}]", "no aescbc, aesgcm or secretbox keys"),
        (
            b"resources: [secrets, {providers: 7}, {providers: [{aescbc: [key]}]}]",
            "no aescbc, aesgcm or secretbox keys",
        ),
    ],
)
def test_rejects_an_invalid_configuration_and_points_to_the_api_server_flag(
    content: bytes, message: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        read_encryption_config(write_config(tmp_path, content))

    assert "--encryption-provider-config" in caught.value.next_step


def test_reports_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(FileUnreadable, match="No such file"):
        read_encryption_config(tmp_path / "nowhere.yaml")
