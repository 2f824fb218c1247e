"""What is read before a member is asked: its URL, TLS files and password. Each defect is named with its file."""

from __future__ import annotations

from collections.abc import Callable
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
from etcd_dr.domain.auth_users import BCRYPT_HASH_BYTES
from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint_commands
from fakes.etcd_section import authority_in, etcd_section

URLS = {
    "https://10.0.0.1:2379": ("10.0.0.1:2379", True),
    "http://127.0.0.1:2379": ("127.0.0.1:2379", False),
    "https://etcd-0.etcd.svc:2379/": ("etcd-0.etcd.svc:2379", True),
    "https://[2001:db8::7]:2379": ("[2001:db8::7]:2379", True),
}
NO_URLS = [
    *("", "10.0.0.1:2379", "etcd-0", "unix:///run/etcd.sock", "https://10.0.0.1:2379/metrics"),
    *("https://10.0.0.1", "https://:2379", "https://10.0.0.1:99999", "https://10.0.0.1:port", "https://[::1:2379"),
]


def complaint(read: Callable[..., object], *given: object) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        read(*given)
    return caught.value


def material(files: TlsFiles | None = None, **more: object) -> TlsMaterial:
    return read_tls_material(etcd_section(["https://10.0.0.1:2379"], files, **more))


@pytest.fixture
def files(tmp_path: Path) -> TlsFiles:
    return authority_in(tmp_path / "pki").issue("client", serves=False)


@pytest.mark.parametrize("url", URLS)
def test_client_urls_are_taken_apart(url: str) -> None:
    endpoint = parse_endpoint(url)

    assert (endpoint.url, endpoint.address, endpoint.uses_tls) == (url, *URLS[url])


@pytest.mark.parametrize("url", NO_URLS)
def test_anything_else_is_refused_with_the_form_to_write(url: str) -> None:
    error = complaint(parse_endpoint, url)

    assert error.subject == url
    assert "https://host:port" in error.next_step


def test_ipv6_address_is_named_with_its_brackets_and_a_password_not_at_all() -> None:
    with_password = complaint(parse_endpoint, "https://root:hunter2@10.0.0.1:2379")

    assert "https://[fd00::5]:2379" in complaint(parse_endpoint, "https://fd00::5:2379").next_step
    assert "hunter2" not in f"{with_password} {with_password.next_step} {with_password.context}"


def test_files_are_read_even_where_expired_and_the_key_stays_out_of_logs(tmp_path: Path) -> None:
    """The member's clock decides; the date is kept so that its refusal can be explained."""
    ended = datetime(2020, 2, 1, tzinfo=UTC)
    old = authority_in(tmp_path).issue("old", valid_from=ended.replace(month=1), valid_until=ended)

    read = material(old)

    assert read.ca_pem == old.ca.read_bytes()
    assert "CN=old" in read.identity.certificate.subject.rfc4514_string()
    assert read.identity.certificate.not_valid_after_utc == ended
    assert "PRIVATE KEY" not in repr(read)


def test_without_files_this_machines_authorities_are_trusted(files: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    """As etcdctl does it, and not the list that gRPC brings along; SSL_CERT_FILE counts for both."""
    assert (material().ca_file, material().identity) == (None, None)

    monkeypatch.setenv("SSL_CERT_FILE", str(files.ca))

    assert material().ca_pem == files.ca.read_bytes()


def as_utf16(path: Path) -> None:
    path.write_bytes(path.read_text().encode("utf-16"))


def with_passphrase(path: Path) -> None:
    key = pem.load_pem_private_key(path.read_bytes(), password=None)
    path.write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.BestAvailableEncryption(b"x")))


@pytest.mark.parametrize(
    ("which", "spoil", "message", "step"),
    [
        *[pytest.param(name, Path.unlink, "", "", id=f"no {name}") for name in ("ca", "certificate", "key")],
        *[
            pytest.param(name, lambda path: path.write_text("x\n"), "", "", id=f"{name} is no PEM")
            for name in ("ca", "certificate", "key")
        ],
        pytest.param(
            "key",
            lambda path: authority_in(path.parent / "x").issue("x").key.replace(path),
            "",
            "openssl",
            id="another's key",
        ),
        pytest.param("key", with_passphrase, "passphrase", "", id="no operator can be asked for a passphrase"),
        pytest.param("certificate", as_utf16, "UTF-16", "iconv", id="OpenSSL reads it itself"),
    ],
)
def test_spoilt_file_is_named(files: TlsFiles, which: str, spoil: Callable[..., None], message: str, step: str) -> None:
    spoil(getattr(files, which))

    error = complaint(material, files)

    assert error.subject == str(getattr(files, which))
    assert message in error.message
    assert step in error.next_step


def test_swapped_certificate_and_key_are_told(files: TlsFiles) -> None:
    assert "private key" in complaint(material, replace(files, certificate=files.key, key=files.certificate)).message


def test_ca_from_windows_is_read(files: TlsFiles) -> None:
    plain = files.ca.read_bytes()
    as_utf16(files.ca)

    assert material(cacert=files.ca).ca_pem == plain


def test_password_ends_before_the_line_does_and_is_not_empty(tmp_path: Path) -> None:
    file = tmp_path / "password"

    for content in (b"sesame", b"sesame\n", b"sesame\n\n", b"sesame\r\n", "sesame\r\n".encode("utf-16")):
        file.write_bytes(content)
        assert read_password(file) == "sesame"
    for content in (b"", b"\n", b"\xff\xfe"):
        file.write_bytes(content)
        complaint(read_password, file)


def login(tmp_path: Path, password: str) -> ConfiguredLogin:
    (tmp_path / "password").write_text(f"{password}\n")
    return ConfiguredLogin(etcd_section(["https://m1:2379"], username="root", password_file=tmp_path / "password"))


def test_new_hash_is_one_of_etcds_and_opens_with_its_password_alone(tmp_path: Path) -> None:
    password = "pässword" + "long" * 30  # more than bcrypt takes

    hashed = login(tmp_path, password).hash_password()

    assert (len(hashed), hashed[:7]) == (BCRYPT_HASH_BYTES, b"$2a$10$")
    assert login(tmp_path, password).matches_hash(hashed)
    assert not login(tmp_path, "another").matches_hash(hashed)


def test_what_is_no_hash_or_would_take_days_fits_nothing(tmp_path: Path) -> None:
    assert not any(
        map(login(tmp_path, "x").matches_hash, (b"", b"no hash", b"$2a$31$" + b"." * 53, b"$2a$10$" + b"!" * 53))
    )


def test_user_without_a_password_file_is_named() -> None:
    assert "root" in str(complaint(ConfiguredLogin(etcd_section(["https://m1:2379"], username="root")).hash_password))


@pytest.mark.parametrize(
    ("path", "sentence", "command"),
    [
        (Path("/pki/my ca.crt"), "Inspect the file:", "openssl x509 -in '/pki/my ca.crt'"),
        (InMemoryFile("cp1:/pki/ca.crt"), "Inspect the file on cp1:", "openssl x509 -in /pki/ca.crt"),
        (
            InMemoryFile("secret/shop/tls[ca]"),
            "Inspect the file:",
            "kubectl -n shop get secret tls -o 'jsonpath={.data.ca}' | base64 -d | openssl x509",
        ),
    ],
)
def test_openssl_hint_has_a_runnable_command_for_each_location(path: Path, sentence: str, command: str) -> None:
    text = openssl_hint("Inspect the file", path, "x509")

    assert text.splitlines()[0] == sentence
    assert hint_commands(text) == [command]
