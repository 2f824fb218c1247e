"""`--restore-file` with the files of the one machine that took the snapshot."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from builders.kubeadm_files import PKI, as_control_plane_files, kubeadm_node
from etcd_dr.errors import UsageError
from etcd_dr.workflows.control_plane_files import choose_replacement_files
from fakes.control_plane import FakeControlPlane

CERTIFICATE = f"{PKI}/apiserver.crt"


def node_files(cluster: str, *hosts: str) -> dict[str, bytes]:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=kube-apiserver")
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, datetime(2000, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
    )
    names = x509.SubjectAlternativeName(map(x509.DNSName, ("kubernetes", *hosts)))
    certificate = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    return kubeadm_node(cluster=cluster) | {CERTIFICATE: certificate.public_bytes(serialization.Encoding.PEM)}


def reinstalled(*names: str) -> FakeControlPlane:
    plane = FakeControlPlane.of(*names)
    for name in names:
        for path, body in node_files("other", name).items():
            plane.node(name).put_file(path, body, mode=0o600, deadline=1.0)
    return plane


@pytest.mark.parametrize("requested", ["all", PKI])
def test_node_does_not_get_the_certificates_of_another_machine(requested: str) -> None:
    files = as_control_plane_files(node_files("prod", "cp1"))

    with pytest.raises(UsageError, match=r"apiserver\.crt on cp2"):
        choose_replacement_files(reinstalled("cp1", "cp2"), files, [requested], deadline=1.0)


@pytest.mark.parametrize(("hosts", "nodes"), [(("cp1", "api.example"), ("cp1",)), (("cp1", "cp2"), ("cp1", "cp2"))])
def test_node_gets_a_certificate_that_is_valid_for_it(hosts: tuple[str, ...], nodes: tuple[str, ...]) -> None:
    files = as_control_plane_files(node_files("prod", *hosts))

    chosen = choose_replacement_files(reinstalled(*nodes), files, ["all"], deadline=1.0)

    assert all(CERTIFICATE in chosen[node] for node in nodes)
