"""Fingerprints of a node's service account keys and CA certificates.

A fingerprint is the hex SHA-256 digest of the DER-encoded public key (SubjectPublicKeyInfo), as printed by `openssl
pkey -pubout -outform DER | sha256sum`. It is not secret and is the same for all formats (PKCS#1, PKCS#8, SEC 1, public
key or certificate).

A file can contain several keys. Unreadable PEM blocks are skipped, as in kube-apiserver (client-go, util/keyutil,
ParsePublicKeysPEM).
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pydantic import Field

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.sealed import pseudonym

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
    from cryptography.x509 import Certificate

SIGNING_KEY_FLAG = "service-account-signing-key-file"
VERIFICATION_KEY_FLAG = "service-account-key-file"
ENCRYPTION_CONFIG_FLAG = "encryption-provider-config"
API_SERVER_FLAGS = (
    "service-account-issuer",
    VERIFICATION_KEY_FLAG,
    SIGNING_KEY_FLAG,
    ENCRYPTION_CONFIG_FLAG,
    "etcd-prefix",
    "api-audiences",
    "service-cluster-ip-range",
)
"""The kube-apiserver flags that must be compatible with the data in etcd."""
_READABLE_FLAGS = (
    VERIFICATION_KEY_FLAG,
    SIGNING_KEY_FLAG,
    ENCRYPTION_CONFIG_FLAG,
    "etcd-prefix",
    "service-cluster-ip-range",
)
"""The flags with paths and address ranges, which a check without the key cannot compare by their pseudonyms."""

_FLAG = re.compile(rf"""(?:^|[\s,\['"])--({"|".join(API_SERVER_FLAGS)})[= ]['"]?([^\s'"]+)""")
_TOKEN_KEY = re.compile(r"/(sa|service|service\.current|service[-_]?accounts?([-_]key)?)\.(key|pub|pem|crt)$")
"""Common service account key filenames: sa.key and sa.pub (kubeadm), service.key (k3s) and service-account.pem."""
_MAX_CAS_PER_DIRECTORY = 16
"""A directory with more CAs than this is assumed to be the system trust store and is ignored."""
_PEM_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]{3,40})-----.*?-----END \1-----", re.DOTALL)


class KeyFile(StoredRecord):
    """The SHA-256 fingerprints of the public keys and CA certificates in a file, hashed in DER form."""

    path: str
    keys: tuple[str, ...]
    is_private: bool = False
    certificates: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)


class NodeFingerprints(StoredRecord):
    """The key fingerprints and API server flags of one node.

    `node` is the node name used as the prefix of its control-plane files.
    """

    node: str
    token_keys: tuple[KeyFile, ...] = ()
    """The keys that sign and verify service account tokens."""
    authorities: tuple[KeyFile, ...] = ()
    flags: Mapping[str, tuple[str, ...]] = Field(default_factory=dict)
    """The flags of the node's API server, without leading dashes."""

    @property
    def verification_keys(self) -> frozenset[str]:
        """The fingerprints of the keys that the API server uses to verify tokens. Empty if unknown."""
        public = [file for file in self.token_keys if not file.is_private]
        return self._keys_for_flag(VERIFICATION_KEY_FLAG, public or self.token_keys)

    @property
    def signing_keys(self) -> frozenset[str]:
        """The fingerprints of the keys that sign new tokens. Empty if unknown."""
        return self._keys_for_flag(SIGNING_KEY_FLAG, [file for file in self.token_keys if file.is_private])

    def without_names(self) -> NodeFingerprints:
        flags = dict(self.flags)
        for flag in flags.keys() - _READABLE_FLAGS:
            flags[flag] = tuple(",".join(map(pseudonym, value.split(","))) for value in flags[flag])
        return self.replace(flags=flags)

    def authority_keys(self, path: str) -> frozenset[str]:
        return frozenset(key for file in self.authorities if file.path == path for key in file.keys)

    def _keys_for_flag(self, flag: str, default_files: Iterable[KeyFile]) -> frozenset[str]:
        key_paths = self.flags.get(flag, ())
        files = [file for file in self.token_keys if file.path in key_paths]
        return frozenset(key for file in files or default_files for key in file.keys)


def fingerprint_node_files(
    node: str, files: Mapping[str, bytes], *, token_paths: Iterable[str] = ()
) -> NodeFingerprints:
    """Extract key fingerprints and API server flags from a node's files, which are keyed by absolute path."""
    flags: dict[str, tuple[str, ...]] = {}
    for body in files.values():
        flags |= read_flags(body)
    key_paths = {*token_paths, *flags.get(VERIFICATION_KEY_FLAG, ()), *flags.get(SIGNING_KEY_FLAG, ())}
    tokens = []
    authorities = []
    for path, body in sorted(files.items()):
        is_token_key = path in key_paths or _TOKEN_KEY.search(path) is not None
        parts = fingerprint_pem(body, validate=is_token_key)  # Other private keys are not recorded.
        if not parts:
            continue
        keys = tuple(dict.fromkeys(part.key for part in parts))
        if is_token_key:
            tokens.append(KeyFile(path=path, keys=keys, is_private=any(part.is_private for part in parts)))
        elif all(part.is_authority for part in parts):
            authorities.append(KeyFile(path=path, keys=keys, certificates=tuple(part.certificate for part in parts)))

    ca_counts: Counter[str] = Counter()
    for file in authorities:
        ca_counts[file.path.rpartition("/")[0]] += len(file.keys)
    cluster_cas = tuple(
        file for file in authorities if ca_counts[file.path.rpartition("/")[0]] <= _MAX_CAS_PER_DIRECTORY
    )
    return NodeFingerprints(node=node, token_keys=tuple(tokens), authorities=cluster_cas, flags=flags)


def read_flags(body: bytes) -> dict[str, tuple[str, ...]]:
    if b"kube-apiserver" not in body:
        return {}
    flags: dict[str, tuple[str, ...]] = {}
    lines = body.decode(errors="replace").splitlines()
    for flag, value in _FLAG.findall("\n".join(line for line in lines if not line.lstrip().startswith("#"))):
        flags[flag] = (*flags.get(flag, ()), value.rstrip(",]"))
    return flags


@dataclass(frozen=True, slots=True)
class PemFingerprint:
    """The fingerprints of one PEM block. `certificate` is empty if the block contains only a key."""

    key: str
    is_private: bool = False
    certificate: str = ""
    is_authority: bool = False


def fingerprint_pem(body: bytes, *, validate: bool = True) -> tuple[PemFingerprint, ...]:
    """Fingerprint the readable blocks. `validate` also tests private RSA keys, which is slow for large keys."""
    return tuple(_fingerprint_blocks(body, validate=validate)) if b"-----BEGIN " in body else ()


def _fingerprint_blocks(body: bytes, *, validate: bool) -> Iterator[PemFingerprint]:
    # cryptography is slow to import, and most commands do not read keys.
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import (  # noqa: PLC0415
        Encoding,
        PublicFormat,
        load_pem_private_key,
        load_pem_public_key,
    )
    from cryptography.x509 import load_pem_x509_certificate  # noqa: PLC0415

    for block in _PEM_BLOCK.finditer(body):
        kind = block[1]
        text = block[0]
        key: PublicKeyTypes
        certificate = ""
        is_authority = False
        try:
            if kind == b"CERTIFICATE":
                parsed = load_pem_x509_certificate(text)
                certificate = hashlib.sha256(parsed.public_bytes(Encoding.DER)).hexdigest()
                key = parsed.public_key()
                is_authority = _is_ca(parsed)
            elif kind.endswith(b"PRIVATE KEY"):
                key = load_pem_private_key(
                    text, password=None, unsafe_skip_rsa_key_validation=not validate
                ).public_key()
            elif kind.endswith(b"PUBLIC KEY"):
                key = load_pem_public_key(text)
            else:
                continue  # For example, an EC PARAMETERS block that precedes a key.
            der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            continue
        yield PemFingerprint(
            key=hashlib.sha256(der).hexdigest(),
            is_private=kind.endswith(b"PRIVATE KEY"),
            certificate=certificate,
            is_authority=is_authority,
        )


def _is_ca(certificate: Certificate) -> bool:
    from cryptography.x509 import BasicConstraints, ExtensionNotFound  # noqa: PLC0415 - cryptography is slow to import

    try:
        return certificate.extensions.get_extension_for_class(BasicConstraints).value.ca
    except (ExtensionNotFound, ValueError):
        return False


def certificate_hosts(body: bytes) -> tuple[str, ...]:
    """Return the DNS names and IP addresses of the first certificate in a PEM file, or nothing if it is invalid."""
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import

    try:
        names = x509.load_pem_x509_certificate(body).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except (ValueError, x509.ExtensionNotFound):
        return ()
    return tuple(str(name.value) for name in names.value if isinstance(name, x509.DNSName | x509.IPAddress))
