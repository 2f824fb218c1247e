"""Fault injection for control-plane nodes: lost disks, torn databases, expired certificates and full disks."""

from __future__ import annotations

import base64
import contextlib
import re
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

from builders.torn_database import zero_newest_root_page
from real.kubeadm.machines import Machine

ALL_CERTIFICATES = ("etc/kubernetes/pki/**/*.crt", "etc/kubernetes/*.conf")
"""The files that kubeadm renews. The kubelet rotates its own certificate."""
_PKI = "etc/kubernetes/pki"
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\n", re.DOTALL)
# Move etcd's data to a small file system, and fill that file system with an unrelated file.
_FILL_DISK_SCRIPT = """\
set -eu
mv /etc/kubernetes/manifests/etcd.yaml /root/
until [ -z "$(crictl ps -q --name '^etcd$')" ]; do sleep 0.5; done
cp -a /var/lib/etcd /var/lib/before
mount -t tmpfs -o mode=700,size=256m etcd /var/lib/etcd
cp -a /var/lib/before/. /var/lib/etcd/
rm -r /var/lib/before
! dd if=/dev/zero of=/var/lib/etcd/something-else bs=1M 2> /dev/null
mv /root/etcd.yaml /etc/kubernetes/manifests/
"""


def lose_data(*machines: Machine) -> None:
    """Delete etcd's data on machines that are powered off, as if their disks had been replaced."""
    for machine in machines:
        assert not machine.is_on, f"{machine.name} is on"
        shutil.rmtree(machine.disk / "var/lib/etcd/member")


def tear_last_transaction(*machines: Machine) -> None:
    """Zero the root page of the last transaction on machines that are powered off, as if it had not been written."""
    for machine in machines:
        assert not machine.is_on, f"{machine.name} is on"
        zero_newest_root_page(machine.disk / "var/lib/etcd/member/snap/db")


def delete_data_of_running(machine: Machine) -> None:
    """Delete etcd's files while the process still has them open."""
    machine.run("sh", "-c", "rm -rf /var/lib/etcd/*")


def fill_disk(machine: Machine) -> None:
    """Use up all disk space in etcd's data directory. `free_disk` reverts this."""
    machine.run("sh", "-c", _FILL_DISK_SCRIPT)


def free_disk(machine: Machine) -> None:
    machine.run("rm", "/var/lib/etcd/something-else")


def end_container(machine: Machine, name: str) -> None:
    """Stop a container of a static pod, unless it has already exited. The kubelet restarts it."""
    if running := machine.run("crictl", "ps", "-q", "--name", name).split():
        machine.run("crictl", "--timeout", "60s", "stop", "--timeout", "2", *running)


def expire(machine: Machine, certificate_pem: bytes) -> bytes:
    """Return a copy of a certificate that expired yesterday, signed by the same kubeadm CA."""
    original = x509.load_pem_x509_certificate(certificate_pem)
    authorities = (machine.disk / _PKI / name for name in ("ca.crt", "front-proxy-ca.crt", "etcd/ca.crt"))
    issuer = next(
        ca for ca in authorities if x509.load_pem_x509_certificate(ca.read_bytes()).subject == original.issuer
    )
    key = serialization.load_pem_private_key(issuer.with_suffix(".key").read_bytes(), None)
    assert isinstance(key, RSAPrivateKey)
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(original.subject)
        .issuer_name(original.issuer)
        .public_key(original.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=366))
        .not_valid_after(now - timedelta(days=1))
    )
    for extension in original.extensions:
        builder = builder.add_extension(extension.value, critical=extension.critical)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def expire_files(machine: Machine, *patterns: str) -> None:
    """Expire the leaf certificates in the matching files, which can be PEM files or kubeconfigs."""

    def expire_embedded(match: re.Match[bytes]) -> bytes:
        return base64.b64encode(expire(machine, base64.b64decode(match[0])))

    paths = [path for pattern in patterns for path in machine.disk.glob(pattern) if not path.name.endswith("ca.crt")]
    assert paths, patterns
    for path in paths:
        text = re.sub(rb"(?<=client-certificate-data: )\S+", expire_embedded, path.read_bytes())
        path.write_bytes(_CERTIFICATE.sub(lambda match: expire(machine, match[0]), text))


@contextlib.contextmanager
def expired_certificate(machine: Machine, name: str) -> Iterator[None]:
    """Temporarily replace a kubeadm certificate, such as `apiserver-etcd-client`, with an expired copy."""
    path = machine.disk / _PKI / f"{name}.crt"
    original_pem = path.read_bytes()
    path.write_bytes(expire(machine, original_pem))
    try:
        yield
    finally:
        path.write_bytes(original_pem)
