"""Parses the certificates that an inspection script has printed."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterator

from etcd_dr.domain.nodes.report import HostCertificate

_CA_FLAGS = ("trusted-ca-file", "peer-trusted-ca-file", "etcd-cafile", "client-ca-file")


def parse_certificates(path: str, text: str, flag: str) -> Iterator[HostCertificate]:
    """Yield every certificate of a CA bundle, or the first certificate of a chain."""
    # Both imports load cryptography, which is slow to import.
    from cryptography import x509  # noqa: PLC0415

    from etcd_dr.adapters.connections import parse_extensions  # noqa: PLC0415

    try:
        certificates = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        return
    is_authority = flag in _CA_FLAGS
    for certificate in certificates if is_authority else certificates[:1]:
        key_id, _, names = parse_extensions(certificate)
        yield HostCertificate(
            path=path,
            flag=flag,
            subject=certificate.subject.rfc4514_string(),
            not_before=certificate.not_valid_before_utc,
            not_after=certificate.not_valid_after_utc,
            names=frozenset(names),
            key_id=key_id,
            chain=(certificate,) if is_authority else tuple(certificates),
            is_authority=is_authority,
        )


def decode_embedded(text: str) -> str:
    """Return the PEM text in a kubeconfig's `client-certificate-data`, or an empty string if it is invalid."""
    try:
        return base64.b64decode(text).decode(errors="replace")
    except (binascii.Error, ValueError):
        return ""
