"""Selects an etcd client certificate from a node's files. Files read from a remote node are kept only in memory."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from etcd_dr.adapters.connections import InMemoryFile
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.nodes.discovery import NodeClientFiles

_MAX_FILE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The TLS files used to connect to etcd. `cert` and `key` are either both set or both None."""

    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    is_expired: bool = False

    @property
    def is_usable(self) -> bool:
        return self.cert is not None and not self.is_expired

    def or_better(self, other: ClientTls) -> ClientTls:
        """Return the files of another node if they are more likely to work than these."""
        return other if self.cert is None or (self.is_expired and other.is_usable) else self


def read_client_tls(
    session: NodeSession, candidates: Sequence[NodeClientFiles], *, is_local: bool, now: datetime
) -> ClientTls:
    """Read the CA bundle and the first usable client certificate from a node.

    If all client certificates have expired, the first certificate is returned anyway, so that the resulting connection
    error mentions the expiration. Only the private key of the selected certificate is read. Raises NodeError if the
    node cannot be queried.
    """

    def read(path: str) -> InMemoryFile | None:
        if not path.startswith("/"):
            return None
        result = session.run(scripts.READ_HEAD, path, str(_MAX_FILE_BYTES))
        if result.status == scripts.EXIT_NOT_FOUND:
            return None
        file = InMemoryFile(path if is_local else f"{session.node}:{path}")
        file.body = result.output
        return file

    def reference(file: InMemoryFile | None) -> Path | None:
        return Path(file) if is_local and file is not None else file

    cacert = read(candidates[0].cacert) if candidates else None
    usable = []
    for files in candidates:
        cert = read(files.cert)
        certificate = _parse(cert.body) if cert is not None else None
        if certificate is not None and _allows_client_auth(certificate):
            is_expired = certificate.not_valid_after_utc <= now
            usable.append((is_expired, cert, files.key))

    for is_expired, cert, key_path in sorted(usable, key=lambda entry: entry[0]):
        if (key := read(key_path)) is not None:
            return ClientTls(reference(cacert), reference(cert), reference(key), is_expired)
    return ClientTls(reference(cacert))


def _parse(pem: bytes) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificates(pem)[0]
    except ValueError:
        return None


def _allows_client_auth(certificate: x509.Certificate) -> bool:
    try:
        usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    except (ValueError, x509.DuplicateExtension):
        return False
    return ExtendedKeyUsageOID.CLIENT_AUTH in usages
