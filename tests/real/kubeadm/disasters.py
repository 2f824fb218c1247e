"""What happens to control planes: lost disks, expired certificates, full disks."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

from real.kubeadm.machines import Machine

_PKI = "etc/kubernetes/pki"
# etcd's data move to a small disk of its own, which something else then fills.
_FULL = """\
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
    """Delete what these machines, which are off, have of etcd's data, as if they had new disks."""
    for machine in machines:
        assert not machine.is_on, f"{machine.name} is on"
        shutil.rmtree(machine.disk / "var/lib/etcd/member")


def delete_data_of_running(machine: Machine) -> None:
    """Delete the files that a running etcd goes on to use."""
    machine.run("sh", "-c", "rm -rf /var/lib/etcd/*")


def fill_disk(machine: Machine) -> None:
    """Leave etcd no room to write; `free_disk` makes some again."""
    machine.run("sh", "-c", _FULL)


def free_disk(machine: Machine) -> None:
    machine.run("rm", "/var/lib/etcd/something-else")


def end_container(machine: Machine, name: str) -> None:
    """Stop a container of a static pod, unless it has already exited. The kubelet restarts it."""
    if running := machine.run("crictl", "ps", "-q", "--name", name).split():
        machine.run("crictl", "--timeout", "60s", "stop", "--timeout", "2", *running)


@contextlib.contextmanager
def expired_certificate(machine: Machine, name: str, *, authority: str) -> Iterator[None]:
    """Have a certificate of kubeadm's, such as `apiserver-etcd-client`, that ended yesterday; then the good one again."""
    path = machine.disk / _PKI / f"{name}.crt"
    good = path.read_bytes()
    issuer = machine.disk / _PKI / authority
    key = serialization.load_pem_private_key(issuer.with_suffix(".key").read_bytes(), None)
    assert isinstance(key, RSAPrivateKey)
    now, old = datetime.now(UTC), x509.load_pem_x509_certificate(good)
    new = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(old.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=366))
        .not_valid_after(now - timedelta(days=1))
    )
    for extension in old.extensions:
        new = new.add_extension(extension.value, critical=extension.critical)
    path.write_bytes(new.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    try:
        yield
    finally:
        path.write_bytes(good)
