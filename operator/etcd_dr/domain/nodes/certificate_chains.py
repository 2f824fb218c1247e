"""Asks cryptography's X.509 verifier whether a CA file accepts a certificate file.

As in Go, every certificate in the CA file is a trust anchor, whether it is a root, an intermediate or the leaf itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

from etcd_dr.domain.ml_dsa import has_ml_dsa_key
from etcd_dr.domain.nodes.report import HostCertificate

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


def is_trusted(certificate: HostCertificate, authorities: Sequence[HostCertificate], *, now: datetime) -> bool | None:
    """Return whether the certificate's chain leads to one of the authorities, or None if that cannot be judged.

    Another rule reports an expired certificate or CA, so only the signatures of its chain are verified. If the CA was
    reissued, there may be no time at which all certificates were valid.
    """
    chain = certificate.chain
    anchors = [anchor for authority in authorities for anchor in authority.chain]
    if not chain or not anchors:
        return None
    if chain[0] in anchors or _verifies(chain, anchors, at=now):
        return True
    is_current = all(file.not_before <= now <= file.not_after for file in (certificate, *authorities))
    if not is_current and _signatures_lead_to(anchors, chain):
        return True
    return False if all(map(_is_supported, (*chain, *anchors))) else None


def _verifies(chain: Sequence[Certificate], anchors: list[Certificate], *, at: datetime) -> bool:
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import
    from cryptography.x509 import verification  # noqa: PLC0415

    # The default policies are for the public web, and require extensions that Go does not.
    lenient = verification.ExtensionPolicy.permit_all()
    for extension in (x509.KeyUsage, x509.ExtendedKeyUsage, x509.SubjectAlternativeName):
        lenient = lenient.may_be_present(extension, verification.Criticality.AGNOSTIC, None)
    for_authorities = lenient.require_present(x509.BasicConstraints, verification.Criticality.AGNOSTIC, None)
    builder = verification.PolicyBuilder().store(verification.Store(anchors)).time(at)
    verifier = builder.extension_policies(ca_policy=for_authorities, ee_policy=lenient).build_client_verifier()
    with suppress(verification.VerificationError, x509.UnsupportedGeneralNameType, ValueError):
        verifier.verify(chain[0], list(chain[1:]))
        return True
    return False


def _signatures_lead_to(anchors: Sequence[Certificate], chain: Sequence[Certificate]) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm  # noqa: PLC0415 - slow to import

    reached = [chain[0]]
    for link in reached:
        for issuer in {*anchors, *chain}.difference(reached):
            with suppress(InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
                link.verify_directly_issued_by(issuer)
                reached.append(issuer)
    return any(anchor in reached for anchor in anchors)


def _is_supported(certificate: Certificate) -> bool:
    """Return False for a certificate that Go may accept, but that is outside the verifier's profile."""
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec, rsa  # noqa: PLC0415

    usual = (x509.BasicConstraints, x509.KeyUsage, x509.ExtendedKeyUsage, x509.SubjectAlternativeName)
    try:
        key = certificate.public_key()
        extensions = list(certificate.extensions)
    except (UnsupportedAlgorithm, ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return False
    is_usual_rsa = isinstance(key, rsa.RSAPublicKey) and key.key_size >= 2048
    is_usual_curve = isinstance(key, ec.EllipticCurvePublicKey) and key.key_size >= 256
    return (
        certificate.version is x509.Version.v3
        and (is_usual_rsa or is_usual_curve or has_ml_dsa_key(certificate))
        and all(isinstance(extension.value, usual) for extension in extensions if extension.critical)
        and not any(isinstance(extension.value, x509.NameConstraints) for extension in extensions)
    )
