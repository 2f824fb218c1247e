"""Endpoints, tunnels and client credentials for connections to etcd members.

Credential files are read on every use, because certificates are rotated while the process runs. Key material never
appears in reprs, errors or logs.

The cryptography library is imported lazily, because it is slow to load and only TLS needs it.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import shlex
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path, PosixPath
from typing import TYPE_CHECKING, Protocol
from urllib.parse import urlsplit

from pydantic import Field

from etcd_dr.adapters.local_files import read_user_file
from etcd_dr.config.connections import EtcdSection, suggest_ipv6_brackets
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.ml_dsa import NEWER_OPENSSL_HINT, has_ml_dsa_key, has_ml_dsa_signature, supports_ml_dsa
from etcd_dr.domain.text import as_utf8, join_host_port
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.linux import memfd_create

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificatePublicKeyTypes,
        PrivateKeyTypes,
        PublicKeyTypes,
    )


# The CA bundle paths that etcdctl searches (Go: crypto/x509/root_linux.go, certFiles).
_CA_BUNDLE_PATHS = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_MAX_CA_CERTIFICATES = 1000


class Tunnel(Protocol):
    """An indirect route to a member's port, such as a port-forward or an SSH tunnel."""

    def open(self, seconds: float) -> socket.socket:
        """Start connecting to the member through the tunnel, and return a socket immediately.

        The connection is closed if the member is not reached within `seconds`.
        """

    @property
    def failure(self) -> EtcdError | None:
        """The cause of dropped or stalled connections, or None if the member is reachable."""

    def slow_open_error(self, seconds: float) -> EtcdError | None:
        """Return an error if slow tunnel setup caused a timeout, or None otherwise.

        Setup is considered slow if it consumed most of the timeout (`seconds`).
        """


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The parsed URL of an etcd member.

    `host` does not include the brackets around an IPv6 address. If the host is not directly reachable, connections use
    the alternative address in `alias` or go through `tunnel`.
    """

    url: str
    host: str
    port: int
    uses_tls: bool
    alias: str = ""
    tunnel: Tunnel | None = None

    @property
    def address(self) -> str:
        return join_host_port(self.host, self.port)

    def dial(self, seconds: float) -> socket.socket:
        """Open a socket with a timeout of `seconds` per operation. Raises OSError or UnicodeError on failure."""
        if self.tunnel is not None:
            return self.tunnel.open(seconds)
        return socket.create_connection((self.alias or self.host, self.port), timeout=seconds)

    @property
    def failure(self) -> EtcdError | None:
        """The tunnel error, if any. It takes precedence over other connection errors."""
        return self.tunnel.failure if self.tunnel is not None else None


class InMemoryFile(PosixPath):
    """An in-memory file whose content comes from a Secret, a ConfigMap or a file on a node (`NODE:PATH`)."""

    body: bytes

    @property
    def print_command(self) -> str:
        """The command that prints the content on this machine, or an empty string if the file is on a node."""
        return ""


class DeferredFile(InMemoryFile):
    """An in-memory file that does not exist yet. `load` returns its content, or raises ConfigError."""

    load: Callable[[], bytes]

    @property
    def body(self) -> bytes:  # type: ignore[override]  # The content cannot be assigned.
        return self.load()


class TunneledEtcd(EtcdSection):
    """Connection settings for a cluster in which some members are reachable only through a tunnel.

    `tunnel_to` returns None for a member that is directly reachable.
    """

    tunnel_to: Callable[[Endpoint], Tunnel | None] = Field(exclude=True)


def parse_endpoint(url: str) -> Endpoint:
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.username is not None or parts.password is not None:
            raise ConfigError(
                "the endpoint URL must not contain a username or password",
                subject=f"{parts.scheme}://...@{parts.hostname}",
                next_step="Remove the credentials from the URL. Set username and password_file instead.",
            )
        if (
            parts.scheme in ("http", "https")
            and parts.hostname
            and parts.port is not None
            and not parts.path.strip("/")
        ):
            host = parts.hostname.replace("%25", "%")  # the zone separator of a link-local address (RFC 6874)
            return Endpoint(url=url, host=host, port=parts.port, uses_tls=parts.scheme == "https")
    if corrected_url := suggest_ipv6_brackets(url):
        raise ConfigError(
            "invalid endpoint URL", subject=url, next_step=f"Enclose the IPv6 address in brackets: {corrected_url}"
        )
    raise ConfigError(
        "invalid endpoint URL",
        subject=url,
        next_step="Use the format https://host:port, or http://host:port if etcd does not use TLS.",
    )


@dataclass(frozen=True, slots=True)
class ClientIdentity:
    """A client certificate and its private key. `certificate_pem` includes any chain in the certificate file."""

    cert_file: Path
    key_file: Path
    certificate: x509.Certificate
    certificate_pem: bytes
    key_pem: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class TlsMaterial:
    """The certificates and verification settings for a TLS connection.

    If `ca_file` is None, `ca_pem` contains the system CA bundle. If the system has no CA bundle either, `ca_pem` is
    None.
    """

    ca_file: Path | None
    ca_pem: bytes | None
    identity: ClientIdentity | None
    expected_name: str | None
    skips_verification: bool = False
    uses_ml_dsa: bool = False
    """Whether the client certificate or a certificate in `ca_file` has an ML-DSA key."""


def read_tls_material(section: EtcdSection) -> TlsMaterial:
    """Read the configured CA file, client certificate and key. Raises ConfigError if any is unusable.

    As in etcdctl, the default is the system CA bundle, not the one built into gRPC. A client certificate that appears
    to have expired is still used, because the member checks expiration against its own clock.
    """
    uses_ml_dsa = False
    if section.cacert is None:
        ca_pem = _read_system_ca_bundle()
    else:
        ca_pem = _read_file(section.cacert, description="CA file")
        authorities = _parse_certificates(ca_pem, section.cacert, description="CA file")
        uses_ml_dsa = any(map(has_ml_dsa_key, authorities))
    identity = None
    if section.cert is not None and section.key is not None:
        # Retry once, because the files may have been rotated between reading the certificate and reading the key.
        identity = _read_key_pair(section.cert, section.key) or _read_key_pair(section.cert, section.key)
        if identity is None:
            raise ConfigError(
                f"the private key does not match the certificate in {section.cert}",
                subject=str(section.key),
                next_step=hint(
                    "Specify a matching certificate and private key.",
                    openssl_hint("Show the public key of the certificate", section.cert, "x509 -noout -pubkey"),
                    openssl_hint("Compare it with the public key of the key file", section.key, "pkey -pubout"),
                ),
            )
        if has_ml_dsa_key(identity.certificate):
            _require_ml_dsa_support(identity)
            uses_ml_dsa = True
    return TlsMaterial(
        section.cacert, ca_pem, identity, section.server_name, section.insecure_skip_tls_verify, uses_ml_dsa
    )


def _require_ml_dsa_support(identity: ClientIdentity) -> None:
    """Raise ConfigError instead of OpenSSL's misleading "ee key too small" or "ca md too weak"."""
    if not supports_ml_dsa(ssl.OPENSSL_VERSION_INFO):
        raise ConfigError(
            f"cannot use the client certificate: ML-DSA is not supported by this Python's {ssl.OPENSSL_VERSION}",
            subject=str(identity.cert_file),
            next_step=NEWER_OPENSSL_HINT,
        )


def read_configured_password(section: EtcdSection) -> str:
    if section.password_file is None:
        raise ConfigError(
            f"password_file is not set for user {section.username}",
            subject="etcd",
            next_step="Set password_file to a file that contains the password. Make the file readable only by the "
            "current user.",
        )
    return read_password(section.password_file)


def read_password(path: Path) -> str:
    try:
        password = _read_file(path, description="password file").decode()
    except UnicodeDecodeError as error:
        raise ConfigError(
            "the password file is not valid UTF-8",
            subject=str(path),
            next_step="Save the file as UTF-8. It must contain only the password.",
        ) from error
    password, _, rest = password.partition("\n")
    password = password.removesuffix("\r")
    if rest.strip():
        raise ConfigError(
            "the password file contains more than one line",
            subject=str(path),
            next_step="The file must contain only the etcd user's password. Remove the extra lines.",
        )
    if not password:
        raise ConfigError(
            "the password file is empty",
            subject=str(path),
            next_step="Write only the etcd user's password to the file.",
        )
    return password


def create_verifying_context(material: TlsMaterial, *, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Create a TLS context with gRPC's server verification rules.

    Intermediate CAs in the CA file are trust anchors, and hostname verification ignores the common name.
    """
    if material.skips_verification:
        return create_unverified_context(material, protocols=protocols)
    if material.ca_file is None and material.identity is None:
        return _shared_verifying_context(material, tuple(protocols))
    return _new_verifying_context(material, protocols)


@lru_cache(maxsize=4)
def _shared_verifying_context(material: TlsMaterial, protocols: tuple[str, ...]) -> ssl.SSLContext:
    """Load the system's CA bundle only once, because that takes about 0.1 s."""
    return _new_verifying_context(material, protocols)


def _new_verifying_context(material: TlsMaterial, protocols: Sequence[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    if material.ca_pem is None:
        context.load_default_certs()
    else:
        with _translate_load_errors(material.ca_file, description="CA file"):
            context.load_verify_locations(cadata=material.ca_pem.decode("ascii", errors="ignore"))
    return _configure_client(context, material, protocols)


def create_unverified_context(material: TlsMaterial | None = None, *, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Create a TLS context that accepts any server certificate.

    Do not send secrets over a connection that uses this context unless the user has disabled certificate verification.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return _configure_client(context, material, protocols)


def read_certificates(path: Path, role: CertificateRole) -> tuple[Certificate, ...]:
    """Return details of the certificates in a file.

    All certificates in a CA file are included. For a client certificate file, only the first certificate is included.
    """
    is_ca = role is CertificateRole.CA
    description = "CA file" if is_ca else "client certificate"
    pem = _read_file(path, description=description, rejects_utf16=not is_ca)
    limit = _MAX_CA_CERTIFICATES if is_ca else 1
    certificates = _parse_certificates(pem, path, description=description)[:limit]
    with _translate_load_errors(path, description=description):
        return tuple(describe_certificate(certificate, role, str(path)) for certificate in certificates)


def describe_certificate(certificate: x509.Certificate, role: CertificateRole, source: str) -> Certificate:
    key_id, issuer_key_id, _ = parse_extensions(certificate)
    return Certificate(
        role=role,
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        serial=f"{certificate.serial_number:x}",
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        source=source,
        key_id=key_id,
        issuer_key_id=issuer_key_id,
    )


def parse_extensions(certificate: x509.Certificate) -> tuple[str, str, tuple[str, ...]]:
    """Return a certificate's subject key ID, authority key ID and subject alternative names.

    The key IDs are hexadecimal strings.
    """
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import

    key_id = issuer_key_id = ""
    names: tuple[str, ...] = ()
    with contextlib.suppress(x509.DuplicateExtension, ValueError):
        for value in (extension.value for extension in certificate.extensions):
            if isinstance(value, x509.SubjectKeyIdentifier):
                key_id = value.digest.hex()
            elif isinstance(value, x509.AuthorityKeyIdentifier):
                issuer_key_id = (value.key_identifier or b"").hex()
            elif isinstance(value, x509.SubjectAlternativeName):
                names = tuple(str(name.value) for name in value if isinstance(name, x509.DNSName | x509.IPAddress))
    return key_id, issuer_key_id, names


def _read_system_ca_bundle() -> bytes | None:
    openssl_bundle = ssl.get_default_verify_paths().cafile
    for path in ([openssl_bundle] if openssl_bundle else []) + list(_CA_BUNDLE_PATHS):
        with contextlib.suppress(OSError):
            return Path(path).read_bytes()
    return None


def _configure_client(
    context: ssl.SSLContext, material: TlsMaterial | None, protocols: Sequence[str]
) -> ssl.SSLContext:
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if material is not None and material.identity is not None:
        identity = material.identity
        if has_ml_dsa_signature(identity.certificate):
            _require_ml_dsa_support(identity)
        with _translate_load_errors(identity.cert_file, description="client certificate or its key"):
            files = (identity.cert_file, identity.key_file)
            if any(isinstance(path, InMemoryFile) or not path.is_file() for path in files):
                with os.fdopen(memfd_create("etcd-dr-client"), "wb", buffering=0) as file:  # `ssl` reads only files
                    file.write(identity.certificate_pem + b"\n" + identity.key_pem)
                    context.load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")
            else:
                # The empty password prevents OpenSSL from prompting if the key was encrypted after it was read.
                context.load_cert_chain(identity.cert_file, identity.key_file, password="")
    return context


def _read_key_pair(cert_file: Path, key_file: Path) -> ClientIdentity | None:
    """Read a certificate and its private key. Return None if they do not match."""
    certificate_pem = _read_file(cert_file, description="client certificate", rejects_utf16=True)
    key_pem = _read_file(key_file, description="client key", rejects_utf16=True)
    leaf = _parse_certificates(certificate_pem, cert_file, description="client certificate")[0]
    if _public_bytes(leaf.public_key()) != _public_bytes(_parse_private_key(key_pem, key_file).public_key()):
        return None
    return ClientIdentity(cert_file, key_file, leaf, certificate_pem, key_pem)


def _read_file(path: Path, *, description: str, rejects_utf16: bool = False) -> bytes:
    if isinstance(path, InMemoryFile):
        return path.body
    next_step = hint("Check the path and its permissions:", ShellCommand(f"ls -lL {shlex.quote(str(path))}"))
    body = read_user_file(path, f"the {description}", error_type=ConfigError, next_step=next_step)
    if rejects_utf16 and body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ConfigError(  # OpenSSL reads these files itself
            f"the {description} is encoded as UTF-16 (the PowerShell default) instead of UTF-8",
            subject=str(path),
            next_step=hint(
                "Convert the file to UTF-8:",
                ShellCommand(f"iconv -f UTF-16 -t UTF-8 {shlex.quote(str(path))} > NEW-FILE"),
            ),
        )
    return as_utf8(body)


def _parse_certificates(pem: bytes, path: Path, *, description: str) -> list[x509.Certificate]:
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, UnsupportedAlgorithm) as error:
        key_note = " (the file contains a private key)" if b"PRIVATE KEY-----" in pem else ""
        raise ConfigError(
            f"no valid PEM certificate found in the {description}{key_note}",
            subject=str(path),
            next_step=_inspect_hint(path),
        ) from error


@contextlib.contextmanager
def _translate_load_errors(path: Path | None, *, description: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot load the {description}: {getattr(error, 'strerror', None) or error}",
            subject=str(path or "system CA bundle"),
            next_step=_inspect_hint(path)
            if path
            else "Specify the CA that signed etcd's certificates with --cacert FILE.",
        ) from error


def _inspect_hint(path: Path) -> str:
    return openssl_hint("Inspect the file", path, "x509 -noout -subject -dates")


def openssl_hint(instruction: str, path: Path, arguments: str) -> str:
    file = str(path)
    if isinstance(path, InMemoryFile):
        if command := path.print_command:
            return hint(f"{instruction}:", ShellCommand(f"{command} | openssl {arguments}"))
        node, _, file = file.partition(":")
        instruction += f" on {node}"
    return hint(f"{instruction}:", ShellCommand(f"openssl {arguments} -in {shlex.quote(file)}"))


@lru_cache(maxsize=16)
def _parse_private_key(pem: bytes, path: Path) -> PrivateKeyTypes:
    """Parse a PEM private key.

    The result is cached, because every connection rereads the file and validating an RSA key takes 50 to 130 ms.
    """
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - cryptography is slow to import
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    try:
        return serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ConfigError(
            "the client key is encrypted with a passphrase",
            subject=str(path),
            next_step=hint(
                "Create an unencrypted copy of the key, readable only by the current user:",
                ShellCommand(f"openssl pkey -in {shlex.quote(str(path))} -out NEW-FILE"),
            ),
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ConfigError(
            "the client key is not a valid PEM private key",
            subject=str(path),
            next_step="Specify the private key of the client certificate, in PEM format.",
        ) from error


def _public_bytes(key: CertificatePublicKeyTypes | PublicKeyTypes) -> bytes:
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415 - cryptography is slow to import

    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
