"""What a node signs and trusts with, read from its files without their secrets.

- Keys are compared by their public parts, so nobody needs a private one. A key is the same whatever form it has: PKCS#1,
  PKCS#8, SEC 1, a public key, or a certificate around it. A file may hold several, and kube-apiserver passes over what
  is none (client-go, util/keyutil, ParsePublicKeysPEM).
- A fingerprint is SHA-256 over the public key in DER (SubjectPublicKeyInfo), in hex, as `openssl pkey -pubout -outform
  DER | sha256sum` has it. There is none of anything secret.
- What cannot be read is left out.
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

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
    from cryptography.x509 import Certificate

SIGNS = "service-account-signing-key-file"
ACCEPTS = "service-account-key-file"
ENCRYPTS = "encryption-provider-config"
FLAGS = (
    "service-account-issuer",
    ACCEPTS,
    SIGNS,
    ENCRYPTS,
    "etcd-prefix",
    "api-audiences",
    "service-cluster-ip-range",
)
"""Those of kube-apiserver that matter to what a database has."""

_FLAG = re.compile(rf"""(?:^|[\s,\['"])--({"|".join(FLAGS)})[= ]['"]?([^\s'"]+)""")
_TOKEN_KEY = re.compile(r"/(sa|service|service\.current|service[-_]?accounts?([-_]key)?)\.(key|pub|pem|crt)$")
"""kubeadm has sa.key and sa.pub, k3s service.key, others service-account.pem."""
_MOST_AUTHORITIES = 16
"""A directory with more has the list of the whole world's, which comes with the system."""
_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]{3,40})-----.*?-----END \1-----", re.DOTALL)


class KeyFile(StoredRecord):
    """The fingerprints of one file: the SHA-256 of each public key and each CA certificate in DER encoding."""

    path: str
    keys: tuple[str, ...]
    is_private: bool = False
    certificates: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)


class NodeFiles(StoredRecord):
    """What one node signs and trusts with. `node` is the origin of the files, as companions have it."""

    node: str
    token_keys: tuple[KeyFile, ...] = ()
    """The keys that sign and verify service account tokens."""
    authorities: tuple[KeyFile, ...] = ()
    flags: Mapping[str, tuple[str, ...]] = Field(default_factory=dict)
    """The flags of the node's API server, without leading dashes."""

    @property
    def accepted(self) -> frozenset[str]:
        """The keys whose tokens its API server takes; empty: not known."""
        public = [file for file in self.token_keys if not file.is_private]
        return self._keys_by(ACCEPTS, public or self.token_keys)

    @property
    def signing(self) -> frozenset[str]:
        """The key with which new tokens are signed; empty: not known."""
        return self._keys_by(SIGNS, [file for file in self.token_keys if file.is_private])

    def _keys_by(self, flag: str, usual: Iterable[KeyFile]) -> frozenset[str]:
        named = self.flags.get(flag, ())
        files = [file for file in self.token_keys if file.path in named]
        return frozenset(key for file in files or usual for key in file.keys)


def describe_files(node: str, files: Mapping[str, bytes], *, token_paths: Iterable[str] = ()) -> NodeFiles:
    """Return the public parts of a node's files, by their absolute paths. `token_paths` are known to sign or accept tokens."""
    flags: dict[str, tuple[str, ...]] = {}
    for body in files.values():
        flags |= read_flags(body)
    named = {*token_paths, *flags.get(ACCEPTS, ()), *flags.get(SIGNS, ())}
    tokens = []
    authorities = []
    for path, body in sorted(files.items()):
        parts = read_public_parts(body)
        if not parts:
            continue
        keys = tuple(dict.fromkeys(part.key for part in parts))
        if path in named or _TOKEN_KEY.search(path):
            tokens.append(KeyFile(path=path, keys=keys, is_private=any(part.is_private for part in parts)))
        elif all(part.is_authority for part in parts):
            authorities.append(KeyFile(path=path, keys=keys, certificates=tuple(part.certificate for part in parts)))
    count = Counter(directory for file in authorities for directory in [file.path.rpartition("/")[0]] * len(file.keys))
    own = tuple(file for file in authorities if count[file.path.rpartition("/")[0]] <= _MOST_AUTHORITIES)
    return NodeFiles(node=node, token_keys=tuple(tokens), authorities=own, flags=flags)


def read_flags(body: bytes) -> dict[str, tuple[str, ...]]:
    """Return the flags that matter, where a file starts a kube-apiserver: a static pod's manifest, or a unit."""
    if b"kube-apiserver" not in body:
        return {}
    found: dict[str, tuple[str, ...]] = {}
    lines = body.decode(errors="replace").splitlines()
    for flag, value in _FLAG.findall("\n".join(line for line in lines if not line.lstrip().startswith("#"))):
        found[flag] = (*found.get(flag, ()), value.rstrip(",]"))
    return found


@dataclass(frozen=True, slots=True)
class PublicPart:
    """One block of a file. `certificate` is the fingerprint of the certificate that it is, empty for a mere key."""

    key: str
    is_private: bool = False
    certificate: str = ""
    is_authority: bool = False


def read_public_parts(body: bytes) -> tuple[PublicPart, ...]:
    """Return what a file has, in its order; nothing where it is no PEM."""
    return tuple(_parts(body)) if b"-----BEGIN " in body else ()


def _parts(body: bytes) -> Iterator[PublicPart]:
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - many commands never read a key
    from cryptography.hazmat.primitives.serialization import (  # noqa: PLC0415
        Encoding,
        PublicFormat,
        load_pem_private_key,
        load_pem_public_key,
    )
    from cryptography.x509 import load_pem_x509_certificate  # noqa: PLC0415

    for block in _BLOCK.finditer(body):
        kind = block[1]
        text = block[0]
        key: PublicKeyTypes
        certificate = ""
        is_authority = False
        try:
            if kind == b"CERTIFICATE":
                read = load_pem_x509_certificate(text)
                certificate = hashlib.sha256(read.public_bytes(Encoding.DER)).hexdigest()
                key, is_authority = read.public_key(), _may_sign(read)
            elif kind.endswith(b"PRIVATE KEY"):
                key = load_pem_private_key(text, password=None).public_key()
            elif kind.endswith(b"PUBLIC KEY"):
                key = load_pem_public_key(text)
            else:
                continue  # such as EC PARAMETERS, before a key
            plain = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            continue
        yield PublicPart(
            key=hashlib.sha256(plain).hexdigest(),
            is_private=kind.endswith(b"PRIVATE KEY"),
            certificate=certificate,
            is_authority=is_authority,
        )


def _may_sign(certificate: Certificate) -> bool:
    from cryptography.x509 import BasicConstraints, ExtensionNotFound  # noqa: PLC0415

    try:
        return certificate.extensions.get_extension_for_class(BasicConstraints).value.ca
    except (ExtensionNotFound, ValueError):
        return False
