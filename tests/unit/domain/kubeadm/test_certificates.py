"""kubeadm renews Kubespray's certificates through the symbolic link at its default directory."""

from __future__ import annotations

import pytest

from etcd_dr.domain.kubeadm.certificates import can_renew
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport
from fakes.host_observations import NOW, YESTERDAY


@pytest.mark.parametrize(
    ("path", "key_directories", "is_renewable"),
    [
        pytest.param("/etc/kubernetes/ssl/apiserver.crt", ("pki", "ssl"), True, id="link"),
        pytest.param("/etc/kubernetes/ssl/apiserver.crt", ("pki",), False, id="separate directories"),
        pytest.param("/etc/ssl/etcd/ssl/node-cp1.pem", ("pki", "ssl"), False, id="external etcd"),
    ],
)
def test_renews_only_the_files_that_kubeadm_writes(
    path: str, key_directories: tuple[str, ...], is_renewable: bool
) -> None:
    node = NodeReport(
        "cp1", signing_keys=frozenset(f"/etc/kubernetes/{name}/ca.key" for name in key_directories), addresses=None
    )
    expired = HostCertificate(path, "tls-cert-file", "CN=a", YESTERDAY, YESTERDAY)

    assert can_renew(node, expired, now=NOW) is is_renewable
