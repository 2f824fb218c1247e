"""Issues real certificates for the rules that verify chains. A name stands for a subject and its key."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec


@cache
def _key_of(_name: str) -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


@cache
def issue(
    name: str, *, by: str, is_authority: bool = False, from_year: int = 2000, until_year: int = 2100
) -> x509.Certificate:
    """The subject is the part of the name before any `#`, so that two keys can have the same subject."""
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={text.partition('#')[0]}") for text in (name, by))
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(_key_of(name).public_key())
        .serial_number(1)
        .not_valid_before(datetime(from_year, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(until_year, 1, 1, tzinfo=UTC))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .sign(_key_of(by), hashes.SHA256())
    )
