"""Recognizes ML-DSA (FIPS 204) certificates, which kubeadm 1.38 can create, and the TLS libraries that can use them.

The cryptography library includes its own OpenSSL, so it can always read and issue these certificates. A connection
depends on the OpenSSL of Python's `ssl` module instead, because gRPC does not offer ML-DSA in its handshake.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:  # cryptography is slow to import
    from cryptography.x509 import Certificate

NEWER_OPENSSL_HINT = hint(
    "For a cluster with ML-DSA keys, run etcd-dr with a Python that uses OpenSSL 3.5 or later. See `etcd-dr docs "
    "installer-support/key-types`. To show a Python's OpenSSL version, run:",
    ShellCommand("python3 -c 'import ssl; print(ssl.OPENSSL_VERSION)'"),
)
_FIRST_OPENSSL_VERSION = (3, 5)
# ML-DSA-44, ML-DSA-65 and ML-DSA-87. Keys and signatures have the same identifiers.
_OBJECT_IDS = frozenset(f"2.16.840.1.101.3.4.3.{number}" for number in (17, 18, 19))


def supports_ml_dsa(openssl_version: Sequence[int]) -> bool:
    """Return whether an OpenSSL release, in the form of `ssl.OPENSSL_VERSION_INFO`, can use ML-DSA in TLS."""
    return tuple(openssl_version) >= _FIRST_OPENSSL_VERSION


def has_ml_dsa_key(certificate: Certificate) -> bool:
    return certificate.public_key_algorithm_oid.dotted_string in _OBJECT_IDS


def has_ml_dsa_signature(certificate: Certificate) -> bool:
    return certificate.signature_algorithm_oid.dotted_string in _OBJECT_IDS


def is_ml_dsa_authority(pem: bytes) -> bool:
    """Return whether the first certificate of a CA file, which signs new certificates, has an ML-DSA key."""
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import

    try:
        return has_ml_dsa_key(x509.load_pem_x509_certificate(pem))
    except ValueError:
        return False
