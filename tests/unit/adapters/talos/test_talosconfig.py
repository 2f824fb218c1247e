"""Tests for finding and parsing talosconfig files, and for parsing node addresses."""

from __future__ import annotations

import base64
import pwd
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.adapters.talos.talosconfig import (
    IN_CLUSTER_FILE,
    find_talosconfig,
    parse_address,
    parse_talosconfig,
    read_talosconfig,
)
from etcd_dr.errors import ConfigError

KEY = "-----BEGIN ED25519 PRIVATE KEY-----\nAAAA\n-----END ED25519 PRIVATE KEY-----\n"


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def context(**overrides: Any) -> dict[str, Any]:
    pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    return {"endpoints": ["10.0.0.2"], "ca": encoded(pem), "crt": encoded(pem), "key": encoded(KEY), **overrides}


def talosconfig(**contexts: Any) -> str:
    current = next(iter(contexts), "")
    return yaml.safe_dump({"context": current, "contexts": contexts})


def test_converts_the_key_to_a_pem_label_that_openssl_accepts() -> None:
    """Talos uses a nonstandard label for PKCS#8 keys."""
    parsed = parse_talosconfig(talosconfig(prod=context()), origin="x")

    assert parsed.key_pem.startswith("-----BEGIN PRIVATE KEY-----")
    assert parsed.key_pem.rstrip().endswith("-----END PRIVATE KEY-----")


def test_explicit_context_overrides_the_current_context() -> None:
    text = talosconfig(prod=context(), test=context(nodes=["10.1.0.2"]))

    assert parse_talosconfig(text, origin="x").name == "prod"
    assert parse_talosconfig(text, origin="x", context="test").nodes == ("10.1.0.2",)


def test_selects_the_only_context_by_default() -> None:
    """Manually written files may not set a current context."""
    text = yaml.safe_dump({"contexts": {"prod": context(endpoints=[], target="10.0.0.9")}})

    parsed = parse_talosconfig(text, origin="x")

    assert parsed.name == "prod"
    assert parsed.endpoints == ("10.0.0.9",)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param("{", "is not valid YAML", id="invalid YAML"),
        pytest.param("a: 1", "has no contexts", id="no contexts"),
        pytest.param(
            talosconfig(prod=context(auth={"siderov1": {"identity": "me@example.org"}})),
            "uses Omni authentication",
            id="Omni",
        ),
        pytest.param(
            talosconfig(prod=context(auth={"basic": {"username": "u", "password": "p"}})),
            "password",
            id="basic authentication",
        ),
        pytest.param(talosconfig(prod=context(**{"proxy-url": "socks5://x"})), "proxy-url", id="proxy"),
        pytest.param(talosconfig(prod=context(key="")), "has no key", id="no key"),
        pytest.param(
            talosconfig(prod=context(crt="!!!")),
            "the crt field of context 'prod' is not base64-encoded PEM",
            id="invalid certificate",
        ),
        pytest.param(
            yaml.safe_dump({"context": "gone", "contexts": {"prod": context()}}),
            "has no context 'gone'",
            id="unknown current context",
        ),
        pytest.param(
            yaml.safe_dump({"contexts": {"a": context(), "b": context()}}),
            "has no current context",
            id="ambiguous context",
        ),
    ],
)
def test_rejects_an_unusable_file_without_revealing_the_key(text: str, message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        parse_talosconfig(text, origin="x")

    assert message in raised.value.message
    assert raised.value.next_step
    assert encoded(KEY) not in str(raised.value) + raised.value.next_step


def test_searches_the_same_paths_as_talosctl(tmp_path: Path) -> None:
    """The order is: an explicit path, TALOSCONFIG, and then TALOS_HOME or the home directory."""
    home = tmp_path / "home" / ".talos" / "config"
    other = tmp_path / "other"
    for file in (home, other):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("x")

    assert find_talosconfig({}, home=tmp_path / "home") == home
    assert find_talosconfig({"TALOSCONFIG": str(other)}, home=tmp_path / "home") == other
    assert find_talosconfig({"TALOSCONFIG": str(home)}, explicit_path=other) == other
    assert find_talosconfig({"TALOS_HOME": str(home.parent)}) == home


def test_searches_only_the_in_cluster_path_without_a_home_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A pod can run with an arbitrary UID that has no passwd entry."""

    def getpwuid(uid: int) -> object:
        raise KeyError(f"getpwuid(): uid not found: {uid}")

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", getpwuid)

    with pytest.raises(ConfigError) as raised:
        find_talosconfig({})

    assert raised.value.message.endswith(f"(searched: {IN_CLUSTER_FILE})")


def test_reports_the_searched_path_if_no_file_exists(tmp_path: Path) -> None:
    """The search must not create a directory. The Go clients try to, and can fail as a result."""
    with pytest.raises(ConfigError) as raised:
        find_talosconfig({"TALOSCONFIG": str(tmp_path / "none")})

    assert str(tmp_path / "none") in raised.value.message
    assert list(tmp_path.iterdir()) == []


def test_reports_a_directory_as_a_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError):
        read_talosconfig(tmp_path)


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("10.0.0.2", "10.0.0.2", 50000),
        ("10.0.0.2:50001", "10.0.0.2", 50001),
        ("cp-1.example.org", "cp-1.example.org", 50000),
        ("https://talos.example.org", "talos.example.org", 443),
        ("https://talos.example.org:8443", "talos.example.org", 8443),
        ("talos://10.0.0.2:50000", "10.0.0.2", 50000),
        ("talos://10.0.0.2", "10.0.0.2", 50000),
        ("2001:db8::2", "2001:db8::2", 50000),
        ("talos://2001:db8::2", "2001:db8::2", 50000),
        ("[2001:db8::2]:50001", "2001:db8::2", 50001),
        pytest.param("https://10.0.0.3:2379", "10.0.0.3", 50000, id="etcd client URL maps to the Talos API port"),
    ],
)
def test_parses_an_address(text: str, host: str, port: int) -> None:
    address = parse_address(text)

    assert address.host == host
    assert address.port == port


@pytest.mark.parametrize("text", ["", "://", "10.0.0.2:port", "user@10.0.0.2", "10.0.0.2/path", "[::1"])
def test_rejects_an_invalid_address(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_address(text)


def test_formats_an_ipv6_address_with_brackets() -> None:
    assert str(parse_address("2001:db8::2")) == "[2001:db8::2]:50000"
