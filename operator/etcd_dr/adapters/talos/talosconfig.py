"""Parsing of talosconfig files and node addresses, and the TLS setup for the Talos API.

- Credentials are base64-encoded PEM. The private key is PKCS#8 with the label `ED25519 PRIVATE KEY` (siderolabs/crypto,
  x509.go). OpenSSL does not recognize that label, so it is changed to `PRIVATE KEY`.
- Omni contexts (`auth.siderov1`) are rejected, because they sign each request instead of using a client certificate.
- Unlike the Go client, this module never creates an empty ~/.talos/config.
- Certificates follow the key type of the Talos CA. That is Ed25519 before Talos 1.15, which Python's `ssl` module
  supports but grpcio does not (grpc/grpc#24252). Later releases generate ECDSA P-384, or ML-DSA with `--with-pqc`.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import hashlib
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_dr.adapters.connections import describe_certificate
from etcd_dr.adapters.local_files import memory_file, read_user_file
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.talos.node_state import API_PORT, TalosRole
from etcd_dr.domain.text import as_utf8, join_host_port
from etcd_dr.domain.yaml_loader import exceeded_limit, load_yaml
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.redaction import path_or_redacted

IN_CLUSTER_FILE = Path("/var/run/secrets/talos.dev/config")
_MAX_BYTES = 4 << 20
_KEY_HEADER = re.compile(r"-----(BEGIN|END) ED25519 PRIVATE KEY-----")
_ISSUED_LIFETIME = timedelta(days=7)
_CLOCK_TOLERANCE = timedelta(days=1)
_OPENSSL_WITH_ML_DSA = (3, 5)
_ML_DSA_PUBLIC_KEY = mldsa.MLDSA44PublicKey | mldsa.MLDSA65PublicKey | mldsa.MLDSA87PublicKey
_ML_DSA_PRIVATE_KEY = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey


@dataclass(frozen=True, slots=True)
class TalosContext:
    """A talosconfig context with its credentials decoded to standard PEM. `origin` identifies the file in errors."""

    name: str
    endpoints: tuple[str, ...]
    nodes: tuple[str, ...]
    ca_pem: str
    cert_pem: str
    key_pem: str = field(repr=False)
    origin: str = "talosconfig"


def find_talosconfig(
    environment: Mapping[str, str], *, explicit_path: Path | None = None, home: Path | None = None
) -> Path:
    candidates = [explicit_path] if explicit_path is not None else _default_paths(environment, home)
    path = next((candidate for candidate in candidates if candidate.exists() and not candidate.is_dir()), None)
    if path is None:
        raise ConfigError(
            f"talosconfig not found (searched: {', '.join(map(str, candidates))})",
            subject="talos",
            next_step="Specify the file with --talosconfig FILE, talos.config_file or TALOSCONFIG. In a pod, mount "
            "the Secret that a talos.dev ServiceAccount creates (see deploy/talos/).",
        )
    return path


def _default_paths(environment: Mapping[str, str], home: Path | None) -> list[Path]:
    configured = environment.get("TALOSCONFIG")
    if configured:
        return [Path(path_or_redacted(configured))]
    talos_home = environment.get("TALOS_HOME")
    if talos_home:
        return [Path(talos_home) / "config", IN_CLUSTER_FILE]
    try:
        return [(home or Path.home()) / ".talos" / "config", IN_CLUSTER_FILE]
    except RuntimeError:  # HOME is unset, and the user has no passwd entry
        return [IN_CLUSTER_FILE]


def read_talosconfig(path: Path, *, context: str | None = None) -> TalosContext:
    next_step = "Make the file readable by the user that runs etcd-dr."
    body = read_user_file(
        path, "the talosconfig", error_type=ConfigError, limit_bytes=_MAX_BYTES + 1, next_step=next_step
    )
    return parse_talosconfig(as_utf8(body).decode("utf-8", "replace"), origin=str(path), context=context)


def parse_talosconfig(text: str, *, origin: str, context: str | None = None) -> TalosContext:
    """Parse a talosconfig and return the named context, or the current context if no name is given.

    Error messages never include key material.
    """
    try:
        document = load_yaml(text)
    except yaml.YAMLError as error:
        raise _config_error(origin, f"the talosconfig is not valid YAML{exceeded_limit(error)}") from error
    contexts = document.get("contexts") if isinstance(document, dict) else None
    if not isinstance(contexts, dict) or not contexts:
        raise _config_error(
            origin,
            "the talosconfig has no contexts",
            "Specify the cluster's talosconfig with --talosconfig FILE. talosctl creates an empty file if it finds none.",
        )

    name = context or str(document.get("context") or "")
    if not name and len(contexts) == 1:
        name = str(next(iter(contexts)))
    entry = contexts.get(name)
    if not isinstance(entry, dict):
        available = ", ".join(sorted(map(str, contexts)))[:200]
        raise _config_error(
            origin,
            f"the talosconfig has no context {name!r}" if name else "the talosconfig has no current context",
            f"Select one of the available contexts: {available}.",
        )
    _reject_unsupported_settings(entry, name, origin)
    return TalosContext(
        name=name,
        endpoints=_as_strings(entry.get("endpoints")) or _as_strings(entry.get("target")),
        nodes=_as_strings(entry.get("nodes")),
        ca_pem=_decode_pem(entry, "ca", name, origin),
        cert_pem=_decode_pem(entry, "crt", name, origin),
        key_pem=_KEY_HEADER.sub(r"-----\1 PRIVATE KEY-----", _decode_pem(entry, "key", name, origin)),
        origin=origin,
    )


def _reject_unsupported_settings(entry: Mapping[str, Any], name: str, origin: str) -> None:
    auth = entry.get("auth")
    if isinstance(auth, dict) and "siderov1" in auth:
        raise _config_error(
            origin,
            f"context {name!r} uses Omni authentication (signed requests without a client certificate), which is not "
            "supported",
            hint(
                "In the cluster, use a talos.dev ServiceAccount Secret. Otherwise, download a talosconfig for "
                "direct node access:",
                ShellCommand("omnictl talosconfig --break-glass"),
            ),
        )
    if isinstance(auth, dict) and auth.get("basic"):
        raise _config_error(origin, f"context {name!r} uses password authentication, which Talos nodes do not support")
    if entry.get("proxy-url"):
        raise _config_error(
            origin,
            f"context {name!r} uses proxy-url, which etcd-dr does not support",
            "If the nodes are directly reachable, use a copy of the talosconfig without proxy-url.",
        )


def _as_strings(value: object) -> tuple[str, ...]:
    if isinstance(value, str):
        return (value,) if value else ()
    return tuple(str(item) for item in value if item) if isinstance(value, list) else ()


def _decode_pem(entry: Mapping[str, Any], key: str, name: str, origin: str) -> str:
    encoded = entry.get(key)
    if not isinstance(encoded, str) or not encoded:
        raise _config_error(origin, f"context {name!r} has no {key} field")
    try:
        pem = base64.b64decode(encoded, validate=False).decode("ascii")
    except (binascii.Error, UnicodeDecodeError) as error:
        raise _config_error(origin, f"the {key} field of context {name!r} is not base64-encoded PEM") from error
    if "-----BEGIN " not in pem:
        raise _config_error(origin, f"the {key} field of context {name!r} is not base64-encoded PEM")
    return pem


def _credentials_error(context: TalosContext, message: str) -> ConfigError:
    return _config_error(context.origin, f"context {context.name!r}: {message}")


def _config_error(origin: str, message: str, next_step: str = "") -> ConfigError:
    return ConfigError(
        message,
        subject=origin,
        next_step=next_step
        or hint(
            "Create a new talosconfig with the required role:",
            ShellCommand("talosctl config new --roles os:etcd:backup talosconfig"),
        ),
    )


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """The address of a Talos API endpoint. If `forward_to` is set, the endpoint forwards calls to that node."""

    host: str
    port: int = API_PORT
    forward_to: str = ""

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)


def parse_address(text: str) -> NodeAddress:
    """Parse the address of a Talos node. Raises ConfigError if it is invalid.

    As in the Talos client, the default port is 50000, or 443 for `https://host`. An etcd client URL (port 2379) is
    mapped to the Talos API on the same host.
    """
    address = text.strip().removeprefix("talos://")
    if address.count(":") > 1 and "[" not in address and "://" not in address:
        address = f"[{address}]"  # a bare IPv6 address
    with contextlib.suppress(ValueError):
        parts = urlsplit(address if "://" in address else f"//{address}")
        host = parts.hostname
        port = parts.port
        if host and "@" not in parts.netloc and parts.path in ("", "/"):
            default = 443 if parts.scheme == "https" else API_PORT
            return NodeAddress(host, API_PORT if port == 2379 else port or default)
    raise ConfigError(
        "invalid Talos node address",
        subject=text[:100],
        next_step="Specify an address such as 10.0.0.2, [2001:db8::2]:50000 or cp-1.example.org.",
    )


@dataclass(frozen=True, slots=True)
class TalosIdentity:
    roles: tuple[str, ...]
    certificate: Certificate


def parse_client_identity(context: TalosContext) -> TalosIdentity:
    try:
        certificate = x509.load_pem_x509_certificate(context.cert_pem.encode())
        details = describe_certificate(certificate, CertificateRole.CLIENT, context.origin)
    except ValueError as error:
        raise _credentials_error(context, "the crt field is not a valid certificate") from error
    roles = tuple(str(item.value) for item in certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME))
    return TalosIdentity(roles, replace(details, subject=", ".join(roles)))


def create_tls_context(context: TalosContext) -> ssl.SSLContext:
    """Create a mutual TLS context without writing the key to disk. Raises ConfigError for invalid credentials."""
    if ssl.OPENSSL_VERSION_INFO < _OPENSSL_WITH_ML_DSA and _has_ml_dsa_key(context.ca_pem):
        raise _config_error(
            context.origin,
            "the Talos CA has a post-quantum ML-DSA key, which requires OpenSSL 3.5 or later, but this Python uses "
            f"{ssl.OPENSSL_VERSION}",
            hint(
                "Run etcd-dr with a Python that uses OpenSSL 3.5 or later. See:",
                ShellCommand("etcd-dr docs talos-support/key-types"),
            ),
        )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.minimum_version = ssl.TLSVersion.TLSv1_2
    tls.set_alpn_protocols(["h2"])
    try:
        tls.load_verify_locations(cadata=context.ca_pem)
    except (ssl.SSLError, ValueError) as error:
        raise _credentials_error(context, "the ca field is not a valid certificate") from error
    # The `ssl` module loads certificates only from files, so use an in-memory file.
    try:
        with memory_file(f"{context.cert_pem.rstrip()}\n{context.key_pem}".encode()) as file:
            tls.load_cert_chain(f"/proc/self/fd/{file}")
    except (ssl.SSLError, ValueError, OSError) as error:
        raise _credentials_error(
            context, "the crt and key fields do not match, or the key type is not supported"
        ) from error
    return tls


def _has_ml_dsa_key(certificate_pem: str) -> bool:
    with contextlib.suppress(ValueError, UnsupportedAlgorithm):  # The caller reports an invalid certificate.
        return isinstance(x509.load_pem_x509_certificate(certificate_pem.encode()).public_key(), _ML_DSA_PUBLIC_KEY)
    return False


def authority_id(context: TalosContext) -> int:
    """Return a cluster identifier: the first 64 bits of the SHA-256 hash of the Talos CA's public key.

    The CA is part of the machine secrets, so this identifier survives a recovery, unlike etcd's cluster ID.
    """
    identifier = certificate_id(context.ca_pem)
    if identifier is None:
        raise _credentials_error(context, "the ca field is not a valid certificate")
    return identifier


def certificate_id(authority_pem: str) -> int | None:
    """Return the `authority_id` of a CA certificate, or None if the certificate is invalid."""
    try:
        authority = x509.load_pem_x509_certificate(authority_pem.encode())
    except ValueError:
        return None
    key = authority.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return int.from_bytes(hashlib.sha256(key).digest()[:8], "big")


def issue_admin_context(authority_pem: str, authority_key_pem: str, *, origin: str, now: datetime) -> TalosContext:
    """Return a context with a new os:admin certificate from the Talos CA. Raises ConfigError if the CA is unusable.

    Talos requires a client certificate whose only extended key usage is client authentication.
    """
    next_step = "Specify a valid machine configuration with --machine-config FILE."
    try:
        authority = x509.load_pem_x509_certificate(authority_pem.encode())
        authority_key = load_pem_private_key(
            _KEY_HEADER.sub(r"-----\1 PRIVATE KEY-----", authority_key_pem).encode(), password=None
        )
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise _config_error(origin, "machine.ca does not contain a valid certificate and key", next_step) from error
    if isinstance(authority_key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        digest = hashes.SHA256()
    elif isinstance(authority_key, ed25519.Ed25519PrivateKey | _ML_DSA_PRIVATE_KEY):
        digest = None
    else:
        raise _config_error(origin, "the key type in machine.ca is not supported", next_step)

    key = ed25519.Ed25519PrivateKey.generate()
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, TalosRole.ADMIN.value)]))
        .issuer_name(authority.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_TOLERANCE)
        .not_valid_after(now + _ISSUED_LIFETIME)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .sign(authority_key, digest)
    )
    return TalosContext(
        name="etcd-dr",
        endpoints=(),
        nodes=(),
        ca_pem=authority_pem,
        cert_pem=certificate.public_bytes(Encoding.PEM).decode(),
        key_pem=key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
        origin=origin,
    )
