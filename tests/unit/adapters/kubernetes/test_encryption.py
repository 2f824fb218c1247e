"""Values that an API server encrypted, and the files that hold the keys."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.adapters.kubernetes.encryption import read_encryption_config
from etcd_dr.errors import ConfigError, DecryptionFailed, FileUnreadable
from fakes.sealed_values import KEY, VALUE, encryption_config, seal

RIGHT, WRONG = bytes(range(32)), bytes(32)
PROVIDERS = ("aescbc", "aesgcm", "secretbox")
Read = Callable[..., Any]


@pytest.fixture
def read(tmp_path: Path) -> Read:
    """Read a file with this content, or with these keys, each of a kind of resource of its own."""

    def keys_of(*said: Any, **more: Any) -> Any:
        if not isinstance(said[0], bytes):
            resources = [json.loads(encryption_config(key))["resources"][0] for key in said]
            said = (yaml.safe_dump({"resources": resources}).encode(),)
        (tmp_path / "enc.yaml").write_bytes(said[0])
        return read_encryption_config(tmp_path / "enc.yaml", **more)

    return keys_of


@pytest.mark.parametrize("provider", PROVIDERS)
def test_of_several_keys_of_one_name_the_right_one_is_found(provider: str, read: Read) -> None:
    """What is sealed may hold colons and line ends, and the wrong key may leave a padding that looks right."""
    values = read((provider, "key1", WRONG), (provider, "key1", RIGHT))

    assert {values.decrypt(KEY, seal(provider, RIGHT, nonce=nonce)) for nonce in range(256)} == {VALUE}


@pytest.mark.parametrize("provider", PROVIDERS)
def test_value_that_no_key_opens_closes_no_other(provider: str, read: Read) -> None:
    """It comes back as it was, and its reason is told: another key of that name, or damage down to nothing."""
    told: dict[str, type] = {}
    values = read((provider, "key1", RIGHT), on_failure=lambda each, error: told.update({each.name: type(error)}))
    sealed = seal(provider, RIGHT)
    damaged = {"foreign": seal(provider, WRONG), "cut": sealed[:-1], "empty": sealed[: sealed.index(b"key1:") + 5]}
    closed = {**damaged, "unknown": seal(provider, RIGHT, name="key2")}

    assert {name: values.decrypt(KEY[:-1] + name.encode(), value) for name, value in closed.items()} == closed
    assert values.decrypt(KEY, sealed) == VALUE
    assert told == {**dict.fromkeys(damaged, DecryptionFailed), "unknown": ConfigError}


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(VALUE, id="in clear"),
        pytest.param(b"", id="empty"),
        pytest.param(seal("aescbc", RIGHT), id="another provider"),
        pytest.param(b"k8s:enc:kms:v2:key1:\x0a\x01a", id="kms"),
        pytest.param(
            seal("aesgcm", RIGHT, key=b"/registry/secrets/other/a"),
            id="moved from another etcd key, which aesgcm seals along",
        ),
    ],
)
def test_what_has_no_key_here_comes_back_as_it_is(value: bytes, read: Read) -> None:
    assert read(("aesgcm", "key1", RIGHT)).decrypt(KEY, value) == value


NO_TEXTS = ["2026-03-09", "2026-03-09T09:46:54Z", "007", "12:30:45", "1e3", "yes", "null", "0x10"]
"""YAML would make another value of each."""
NAMES = [
    "rotated-2026-03-09T09:46:54+01:00",
    "2026-03-09 09:46:54",
    "key1:v1",
    "key:",
    "my key",
    "schlüssel",
    "~",
    "<<",
]


@pytest.mark.parametrize(("name", "provider"), list(zip([*NO_TEXTS, *NAMES], cycle(PROVIDERS), strict=False)))
def test_key_may_have_any_name(name: str, provider: str, read: Read) -> None:
    """k3s and RKE2 name rotated keys by their time. A key whose name begins alike is in nobody's way."""
    values = read((provider, name.partition(":")[0], WRONG), (provider, name, RIGHT))

    assert values.decrypt(KEY, seal(provider, RIGHT, name=name)) == VALUE


SECRET = b64encode(RIGHT).decode()
KEYS = f"resources:\n- providers:\n  - aescbc:\n      keys:\n      - name: key1\n        secret: {SECRET}\n"
AS_JSON = json.dumps(yaml.safe_load(KEYS), indent="\t")


@pytest.mark.parametrize("name", NO_TEXTS)
def test_name_without_quotes_is_the_text_that_stands_there(name: str, read: Read) -> None:
    assert read(KEYS.replace("key1", name).encode()).decrypt(KEY, seal("aescbc", RIGHT, name=name)) == VALUE


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(
            KEYS.replace(SECRET, f"|\n          {SECRET[:20]}\n          {SECRET[20:]}\n").encode(), id="block"
        ),
        pytest.param(KEYS.replace(SECRET, f'"{SECRET}\\r\\n"').encode(), id="escaped"),
        pytest.param(AS_JSON.encode(), id="JSON"),
        pytest.param(AS_JSON.replace(SECRET, f"{SECRET[:20]}\\n{SECRET[20:]}\\n").encode(), id="JSON with line ends"),
        pytest.param(AS_JSON.replace("\n", "\r\n").encode("utf-8-sig"), id="JSON saved on Windows"),
        pytest.param(KEYS.replace("\n", "\r\n").encode("utf-8-sig"), id="YAML saved on Windows"),
        pytest.param(KEYS.encode("utf-16"), id="UTF-16"),
        pytest.param(f"# written by a tool\n---\n{KEYS}---\n".encode(), id="documents"),
        pytest.param(KEYS.replace("name: ", "name:\t").encode(), id="tab"),
        pytest.param(
            KEYS.replace("  - aescbc", "  - identity: {}\n  - kms: {name: vault}\n  - aescbc").encode(),
            id="others first",
        ),
        pytest.param(
            f"key: &key {{secret: {SECRET}}}\n{KEYS.replace(f'secret: {SECRET}', '<<: *key')}".encode(), id="merged"
        ),
    ],
)
def test_file_is_read_as_the_api_server_reads_it(content: bytes, read: Read) -> None:
    assert read(content).decrypt(KEY, seal("aescbc", RIGHT)) == VALUE


NO_SECRETS = {
    "no base64!": "not valid base64",
    "schlüssel": "not valid base64",
    "YWJj": "a 3-byte secret",
    "": "a 0-byte secret",
    "A" * 32: "a 24-byte secret",
}


@pytest.mark.parametrize(("secret", "why"), NO_SECRETS.items())
def test_secret_that_cannot_be_one_is_refused_and_never_told(secret: str, why: str, read: Read) -> None:
    with pytest.raises(ConfigError, match=why) as caught:
        read(KEYS.replace("aescbc", "secretbox").replace(SECRET, f"'{secret}'").encode())

    assert not secret or secret not in str(caught.value)


@pytest.mark.parametrize(
    ("content", "why"),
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
def test_what_is_no_encryption_configuration_is_told(content: bytes, why: str, read: Read) -> None:
    """With the flag of the API server that names the right one."""
    with pytest.raises(ConfigError, match=why) as caught:
        read(content)

    assert "--encryption-provider-config" in caught.value.next_step


def test_file_that_is_not_there_is_told(tmp_path: Path) -> None:
    with pytest.raises(FileUnreadable, match="No such file"):
        read_encryption_config(tmp_path / "nowhere.yaml")
