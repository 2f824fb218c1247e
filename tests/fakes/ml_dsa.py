"""Creates ML-DSA certificates, as kubeadm 1.38 does if `encryptionAlgorithm` selects them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import mldsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.domain.kubeadm.etcd_service import KeyPairPaths
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.workflows.kubeadm.etcd_service_setup import issue_key_pair

KEY_TYPES = (mldsa.MLDSA44PrivateKey, mldsa.MLDSA65PrivateKey, mldsa.MLDSA87PrivateKey)
OLD_OPENSSL = (3, 0, 0, 19, 0)
NEW_OPENSSL = (3, 5, 0, 0, 0)


def create_ml_dsa_authority(key_type: Any = mldsa.MLDSA65PrivateKey) -> tuple[bytes, bytes]:
    """Return the certificate and the key of a CA that is valid at the real time, which `ssl` uses for validation."""
    key = key_type.generate()
    name = x509.Name.from_rfc4514_string("CN=etcd-ca")
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=365))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, None)
    )
    return certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def write_ml_dsa_files(directory: Path, key_type: Any = mldsa.MLDSA65PrivateKey) -> TlsFiles:
    """Write a new CA, and the certificate that a recovery issues from it for a member at 127.0.0.1."""
    certificate, key = create_ml_dsa_authority(key_type)
    pair = KeyPairPaths("member.crt", "member.key", "ca.crt")
    files = {pair.authority: MachineFile(0o644, certificate), pair.authority_key: MachineFile(0o600, key)}
    files |= issue_key_pair(pair, files, host_name="cp1", address="127.0.0.1")
    directory.mkdir(exist_ok=True)
    for name, file in files.items():
        (directory / name).write_bytes(file.body)
    return TlsFiles(ca=directory / pair.authority, certificate=directory / pair.certificate, key=directory / pair.key)
