"""What is needed to reach a node: talosconfig found where talosctl finds it, addresses, and the TLS that Talos uses.

- Keys are base64 of PEM, and the private key's PEM says `ED25519 PRIVATE KEY` around a PKCS#8 body, which OpenSSL does
  not know: it is rewritten to `PRIVATE KEY` (siderolabs/crypto, x509.go).
- A context of Omni signs each request with a key of its own (`auth.siderov1`) and has no certificate: it is refused.
- Reading never creates anything. Go clients make an empty ~/.talos/config instead and fail over that.
- Talos' certificates have Ed25519 keys. OpenSSL, which Python's ssl stands on, verifies them; gRPC's own TLS does not
  (grpc/grpc#24252), which is why nothing here is grpcio's.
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
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID

from etcd_dr.adapters.connections import described
from etcd_dr.adapters.local_files import in_memory, read_named
from etcd_dr.domain.members.observation import Certificate, CertificateRole
from etcd_dr.domain.nodes.talos import API_PORT
from etcd_dr.domain.text import as_utf8, host_and_port
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

IN_CLUSTER_FILE = Path("/var/run/secrets/talos.dev/config")
_MAX_BYTES = 4 << 20
_KEY_HEADER = re.compile(r"-----(BEGIN|END) ED25519 PRIVATE KEY-----")


@dataclass(frozen=True, slots=True)
class TalosContext:
    """One context. `origin` is the file, for errors; PEM texts are as OpenSSL reads them."""

    name: str
    endpoints: tuple[str, ...]
    nodes: tuple[str, ...]
    ca_pem: str
    cert_pem: str
    key_pem: str = field(repr=False)
    origin: str = "talosconfig"


def find_talosconfig(environment: Mapping[str, str], *, named: Path | None = None, home: Path | None = None) -> Path:
    """Return the file that was named, or the first that exists of talosctl's places. Raises ConfigError."""
    places = [named] if named is not None else _places(environment, home)
    found = next((place for place in places if place.is_file()), None)
    if found is None:
        raise ConfigError(
            f"talosconfig not found (searched: {', '.join(map(str, places))})",
            subject="talos",
            next_step="Specify the file with --talosconfig FILE, talos.config_file or TALOSCONFIG. In a pod, mount "
            "the Secret that a talos.dev ServiceAccount creates (see deploy/talos/).",
        )
    return found


def _places(environment: Mapping[str, str], home: Path | None) -> list[Path]:
    said = environment.get("TALOSCONFIG")
    if said:
        return [Path(said)]
    talos_home = environment.get("TALOS_HOME")
    if talos_home:
        return [Path(talos_home) / "config", IN_CLUSTER_FILE]
    try:
        return [(home or Path.home()) / ".talos" / "config", IN_CLUSTER_FILE]
    except RuntimeError:  # a user without a name, and no HOME
        return [IN_CLUSTER_FILE]


def read_talosconfig(path: Path, *, context: str | None = None) -> TalosContext:
    """Return one context of a file: the one named, else the one it names itself. Raises ConfigError."""
    readable = "Make the file readable by the user that runs etcd-dr."
    body = read_named(path, "the talosconfig", kind=ConfigError, limit_bytes=_MAX_BYTES + 1, next_step=readable)
    return parse_talosconfig(as_utf8(body).decode("utf-8", "replace"), origin=str(path), context=context)


def parse_talosconfig(text: str, *, origin: str, context: str | None = None) -> TalosContext:
    """Return one context of a talosconfig. Raises ConfigError, which says why and never shows a key."""
    try:
        document = yaml.safe_load(text)
    except (yaml.YAMLError, RecursionError) as error:
        raise _unusable(origin, "the talosconfig is not valid YAML") from error
    contexts = document.get("contexts") if isinstance(document, dict) else None
    if not isinstance(contexts, dict) or not contexts:
        raise _unusable(origin, "the talosconfig has no contexts")
    name = context or str(document.get("context") or "") or (str(next(iter(contexts))) if len(contexts) == 1 else "")
    chosen = contexts.get(name)
    if not isinstance(chosen, dict):
        known = ", ".join(sorted(map(str, contexts)))[:200]
        raise _unusable(
            origin,
            f"the talosconfig has no context {name!r}" if name else "the talosconfig has no current context",
            f"Select one of the available contexts: {known}.",
        )
    _refuse_other_logins(chosen, name, origin)
    return TalosContext(
        name=name,
        endpoints=_texts(chosen.get("endpoints")) or _texts(chosen.get("target")),
        nodes=_texts(chosen.get("nodes")),
        ca_pem=_pem(chosen, "ca", name, origin),
        cert_pem=_pem(chosen, "crt", name, origin),
        key_pem=_KEY_HEADER.sub(r"-----\1 PRIVATE KEY-----", _pem(chosen, "key", name, origin)),
        origin=origin,
    )


def _refuse_other_logins(chosen: Mapping[str, Any], name: str, origin: str) -> None:
    auth = chosen.get("auth")
    if isinstance(auth, dict) and "siderov1" in auth:
        raise _unusable(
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
        raise _unusable(origin, f"context {name!r} uses password authentication, which Talos nodes do not support")
    if chosen.get("proxy-url"):
        raise _unusable(
            origin,
            f"context {name!r} uses proxy-url, which etcd-dr does not support",
            "If the nodes are directly reachable, use a copy of the talosconfig without proxy-url.",
        )


def _texts(value: object) -> tuple[str, ...]:
    if isinstance(value, str):
        return (value,) if value else ()
    return tuple(str(item) for item in value if item) if isinstance(value, list) else ()


def _pem(chosen: Mapping[str, Any], key: str, name: str, origin: str) -> str:
    encoded = chosen.get(key)
    if not isinstance(encoded, str) or not encoded:
        raise _unusable(origin, f"context {name!r} has no {key} field")
    try:
        pem = base64.b64decode(encoded, validate=False).decode("ascii")
    except (binascii.Error, UnicodeDecodeError) as error:
        raise _unusable(origin, f"the {key} field of context {name!r} is not base64-encoded PEM") from error
    if "-----BEGIN " not in pem:
        raise _unusable(origin, f"the {key} field of context {name!r} is not base64-encoded PEM")
    return pem


def _pem_unusable(context: TalosContext, what: str) -> ConfigError:
    return _unusable(context.origin, f"context {context.name!r}: {what}")


def _unusable(origin: str, what: str, next_step: str = "") -> ConfigError:
    return ConfigError(
        what,
        subject=origin,
        next_step=next_step
        or hint(
            "Create a new talosconfig with the required role:",
            ShellCommand("talosctl config new --roles os:etcd:backup talosconfig"),
        ),
    )


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """`forward_to` is the node that the one at host and port shall pass calls on to; empty: none."""

    host: str
    port: int = API_PORT
    forward_to: str = ""

    def __str__(self) -> str:
        return host_and_port(self.host, self.port)


def parse_address(text: str) -> NodeAddress:
    """Return the address. Without a port it is 50000, and 443 for `https://host`, as Talos' own client has it.

    The client URL of an etcd member (`https://host:2379`) is that node's API: nothing else listens there. Raises
    ConfigError.
    """
    written = text.strip().removeprefix("talos://")
    if written.count(":") > 1 and "[" not in written and "://" not in written:
        written = f"[{written}]"  # a bare IPv6 address
    with contextlib.suppress(ValueError):
        parts = urlsplit(written if "://" in written else f"//{written}")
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
class OwnCertificate:
    """Our client certificate, and what it allows."""

    roles: tuple[str, ...]
    certificate: Certificate


def own_certificate(context: TalosContext) -> OwnCertificate:
    """Return what the client certificate says; its roles stand for its subject. Raises ConfigError."""
    try:
        loaded = x509.load_pem_x509_certificate(context.cert_pem.encode())
        found = described(loaded, CertificateRole.CLIENT, context.origin)
    except ValueError as error:
        raise _pem_unusable(context, "the crt field is not a valid certificate") from error
    roles = tuple(str(item.value) for item in loaded.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME))
    return OwnCertificate(roles, replace(found, subject=", ".join(roles)))


def tls_context(context: TalosContext) -> ssl.SSLContext:
    """Return the client side of mutual TLS. Nothing of the key touches a disk. Raises ConfigError."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.minimum_version = ssl.TLSVersion.TLSv1_2
    tls.set_alpn_protocols(["h2"])
    try:
        tls.load_verify_locations(cadata=context.ca_pem)
    except (ssl.SSLError, ValueError) as error:
        raise _pem_unusable(context, "the ca field is not a valid certificate") from error
    # OpenSSL takes a certificate from a file only: one in memory will do.
    try:
        with in_memory(f"{context.cert_pem.rstrip()}\n{context.key_pem}".encode()) as file:
            tls.load_cert_chain(f"/proc/self/fd/{file}")
    except (ssl.SSLError, ValueError, OSError) as error:
        raise _pem_unusable(context, "the crt and key fields do not match, or the key type is not supported") from error
    return tls


def authority_id(context: TalosContext) -> int:
    """Return 64 bits that stand for the cluster: of the SHA-256 over the public key of its Talos authority.

    The authority lives in the machines' secrets, so it stays through a recovery, unlike etcd's cluster id.
    """
    try:
        authority = x509.load_pem_x509_certificate(context.ca_pem.encode())
    except ValueError as error:
        raise _pem_unusable(context, "the ca field is not a valid certificate") from error
    key = authority.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return int.from_bytes(hashlib.sha256(key).digest()[:8], "big")
