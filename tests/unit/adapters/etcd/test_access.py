"""Tests for reading the endpoint URLs, TLS files and password of an etcd connection."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization as pem

from etcd_dr.adapters.connections import (
    InMemoryFile,
    TlsMaterial,
    openssl_hint,
    parse_endpoint,
    read_password,
    read_tls_material,
)
from etcd_dr.adapters.etcd.login import ConfiguredLogin
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.pods.secrets import ResourceKeyFile
from etcd_dr.domain.auth_users import BCRYPT_HASH_BYTES
from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint_commands
from fakes.etcd_section import create_authority, etcd_section


def read_material(files: TlsFiles | None = None, **settings: object) -> TlsMaterial:
    return read_tls_material(etcd_section(["https://10.0.0.1:2379"], files, **settings))


@pytest.fixture
def files(tmp_path: Path) -> TlsFiles:
    return create_authority(tmp_path / "pki").issue("client", serves=False)


@pytest.mark.parametrize(
    ("url", "address", "uses_tls"),
    [
        ("https://10.0.0.1:2379", "10.0.0.1:2379", True),
        ("http://127.0.0.1:2379", "127.0.0.1:2379", False),
        ("https://etcd-0.etcd.svc:2379/", "etcd-0.etcd.svc:2379", True),
        ("https://[2001:db8::7]:2379", "[2001:db8::7]:2379", True),
    ],
)
def test_parses_a_client_url(url: str, address: str, uses_tls: bool) -> None:
    endpoint = parse_endpoint(url)

    assert endpoint.url == url
    assert endpoint.address == address
    assert endpoint.uses_tls is uses_tls


@pytest.mark.parametrize(
    "url",
    [
        "",
        "10.0.0.1:2379",
        "etcd-0",
        "unix:///run/etcd.sock",
        "https://10.0.0.1:2379/metrics",
        "https://10.0.0.1",
        "https://:2379",
        "https://10.0.0.1:99999",
        "https://10.0.0.1:port",
        "https://[::1:2379",
    ],
)
def test_rejects_an_invalid_url_and_shows_the_expected_format(url: str) -> None:
    with pytest.raises(ConfigError) as raised:
        parse_endpoint(url)

    assert raised.value.subject == url
    assert "https://host:port" in raised.value.next_step


def test_suggests_brackets_for_an_ipv6_address() -> None:
    with pytest.raises(ConfigError) as raised:
        parse_endpoint("https://fd00::5:2379")

    assert "https://[fd00::5]:2379" in raised.value.next_step


def test_rejects_a_url_with_a_password_without_revealing_it() -> None:
    with pytest.raises(ConfigError) as raised:
        parse_endpoint("https://root:hunter2@10.0.0.1:2379")

    assert "hunter2" not in f"{raised.value} {raised.value.next_step} {raised.value.context}"


def test_reads_an_expired_certificate_and_omits_the_key_from_repr(tmp_path: Path) -> None:
    """The member checks validity by its own clock. The expiry date is kept to explain a rejection."""
    expiry = datetime(2020, 2, 1, tzinfo=UTC)
    expired_files = create_authority(tmp_path).issue("old", valid_from=expiry.replace(month=1), valid_until=expiry)

    material = read_material(expired_files)

    assert material.ca_pem == expired_files.ca.read_bytes()
    assert "CN=old" in material.identity.certificate.subject.rfc4514_string()
    assert material.identity.certificate.not_valid_after_utc == expiry
    assert "PRIVATE KEY" not in repr(material)


def test_uses_the_system_trust_store_by_default(files: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcdctl does the same, and also honors SSL_CERT_FILE. gRPC would use its bundled CAs."""
    assert read_material().ca_file is None
    assert read_material().identity is None

    monkeypatch.setenv("SSL_CERT_FILE", str(files.ca))

    assert read_material().ca_pem == files.ca.read_bytes()


def convert_to_utf16(path: Path) -> None:
    path.write_bytes(path.read_text().encode("utf-16"))


@pytest.mark.parametrize("setting", ["cacert", "cert", "key"])
def test_reports_a_missing_tls_file(files: TlsFiles, tmp_path: Path, setting: str) -> None:
    path = tmp_path / "missing.pem"

    with pytest.raises(ConfigError) as raised:
        read_material(files, **{setting: path})

    assert raised.value.subject == str(path)


@pytest.mark.parametrize("setting", ["cacert", "cert", "key"])
def test_reports_a_tls_file_that_is_not_pem(files: TlsFiles, tmp_path: Path, setting: str) -> None:
    path = tmp_path / "invalid.pem"
    path.write_text("x\n")

    with pytest.raises(ConfigError) as raised:
        read_material(files, **{setting: path})

    assert raised.value.subject == str(path)


def test_rejects_a_key_that_does_not_match_the_certificate(files: TlsFiles, tmp_path: Path) -> None:
    other_files = create_authority(tmp_path / "other").issue("other")
    files.key.write_bytes(other_files.key.read_bytes())

    with pytest.raises(ConfigError) as raised:
        read_material(files)

    assert raised.value.subject == str(files.key)
    assert "openssl" in raised.value.next_step


def test_rejects_a_key_with_a_passphrase(files: TlsFiles) -> None:
    """The operator runs unattended and cannot prompt for a passphrase."""
    key = pem.load_pem_private_key(files.key.read_bytes(), password=None)
    files.key.write_bytes(
        key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.BestAvailableEncryption(b"x"))
    )

    with pytest.raises(ConfigError) as raised:
        read_material(files)

    assert raised.value.subject == str(files.key)
    assert "passphrase" in raised.value.message


def test_rejects_a_utf16_client_certificate(files: TlsFiles) -> None:
    """OpenSSL reads this file directly, so it cannot be converted in memory."""
    convert_to_utf16(files.certificate)

    with pytest.raises(ConfigError) as raised:
        read_material(files)

    assert raised.value.subject == str(files.certificate)
    assert "UTF-16" in raised.value.message
    assert "iconv" in raised.value.next_step


def test_detects_that_certificate_and_key_are_swapped(files: TlsFiles) -> None:
    with pytest.raises(ConfigError) as raised:
        read_material(replace(files, certificate=files.key, key=files.certificate))

    assert "private key" in raised.value.message


def test_reads_a_utf16_ca_file(files: TlsFiles) -> None:
    original_pem = files.ca.read_bytes()
    convert_to_utf16(files.ca)

    assert read_material(cacert=files.ca).ca_pem == original_pem


@pytest.mark.parametrize(
    "content", [b"sesame", b"sesame\n", b"sesame\n\n", b"sesame\r\n", "sesame\r\n".encode("utf-16")]
)
def test_strips_line_endings_from_a_password(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "password").write_bytes(content)

    assert read_password(tmp_path / "password") == "sesame"


@pytest.mark.parametrize("content", [b"", b"\n", b"\xff\xfe"])
def test_rejects_an_empty_password(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "password").write_bytes(content)

    with pytest.raises(ConfigError):
        read_password(tmp_path / "password")


def make_login(tmp_path: Path, password: str) -> ConfiguredLogin:
    (tmp_path / "password").write_text(f"{password}\n")
    return ConfiguredLogin(etcd_section(["https://m1:2379"], username="root", password_file=tmp_path / "password"))


def test_hash_uses_the_etcd_format_and_matches_only_its_password(tmp_path: Path) -> None:
    password = "pässword" + "long" * 30  # exceeds the length limit of bcrypt

    hashed = make_login(tmp_path, password).hash_password()

    assert len(hashed) == BCRYPT_HASH_BYTES
    assert hashed.startswith(b"$2a$10$")
    assert make_login(tmp_path, password).matches_hash(hashed)
    assert not make_login(tmp_path, "another").matches_hash(hashed)


@pytest.mark.parametrize(
    "password_hash",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"no hash", id="not bcrypt"),
        pytest.param(b"$2a$31$" + b"." * 53, id="cost factor that would take days"),
        pytest.param(b"$2a$10$" + b"!" * 53, id="invalid characters"),
    ],
)
def test_password_does_not_match_an_unusable_hash(tmp_path: Path, password_hash: bytes) -> None:
    assert not make_login(tmp_path, "x").matches_hash(password_hash)


def test_reports_a_user_without_a_password_file() -> None:
    login = ConfiguredLogin(etcd_section(["https://m1:2379"], username="root"))

    with pytest.raises(ConfigError, match="root"):
        login.hash_password()


@pytest.mark.parametrize(
    ("path", "sentence", "command"),
    [
        (Path("/pki/my ca.crt"), "Inspect the file:", "openssl x509 -in '/pki/my ca.crt'"),
        (InMemoryFile("cp1:/pki/ca.crt"), "Inspect the file on cp1:", "openssl x509 -in /pki/ca.crt"),
        (
            ResourceKeyFile("secret/shop/tls[ca]"),
            "Inspect the file:",
            "kubectl -n shop get secret tls -o 'jsonpath={.data.ca}' | base64 -d | openssl x509",
        ),
    ],
)
def test_openssl_hint_has_a_runnable_command_for_each_location(path: Path, sentence: str, command: str) -> None:
    text = openssl_hint("Inspect the file", path, "x509")

    assert text.splitlines()[0] == sentence
    assert hint_commands(text) == [command]
