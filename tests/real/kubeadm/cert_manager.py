"""Runs cert-manager on a cluster's first node, with a private CA in the namespace `default`."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from string import Template
from typing import Any

from cryptography import x509

from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import wait_for
from tools.cert_manager import VERSION
from tools.container_image import pack_programs
from tools.node_disk import REGISTRY

CA = "ca"
_IMAGE = f"{REGISTRY}/cert-manager:{VERSION}"
_NAMESPACE_FLAG = "--namespace=cert-manager"


class CertManager:
    """Each Certificate has a Secret of the same name. The Certificate and the Issuer `CA` sign the other ones."""

    def __init__(self, cluster: KubeadmCluster) -> None:
        self._cluster = cluster

    def install(self, build: Path) -> None:
        """Install the directory that `tools.cert_manager` has built, and create the CA."""
        cluster = self._cluster
        archive = cluster.network.directory / "cert-manager.tar"
        cluster.import_image("cp1", pack_programs(archive, name=_IMAGE, programs=[build / "cert-manager"]))
        cluster.kubectl("create", "-f", build / "crds")
        cluster.kubectl("wait", "crds", "--all", "--for=condition=Established", "--timeout=100s")
        manifests = Template(Path(__file__).with_suffix(".yaml").read_text()).substitute(image=_IMAGE)
        cluster.kubectl("create", "-f", "-", stdin=manifests)
        cluster.kubectl(
            "wait", "deployments", "--all", "-A", "--for=condition=Available", "--timeout=300s", seconds=330
        )
        self._apply("Issuer", "self-signed", {"selfSigned": {}})
        self._issue(CA, {"isCA": True, "commonName": "Example CA", "issuerRef": {"name": "self-signed"}})
        self._apply("Issuer", CA, {"ca": {"secretName": CA}})

    def issue(self, name: str, dns_name: str) -> None:
        """Create or change a Certificate, and wait until the CA has signed it."""
        self._issue(name, {"dnsNames": [dns_name], "issuerRef": {"name": CA}})

    def wait_until_issued(self, name: str) -> None:
        wait_for(f"the certificate {name}", lambda: self._is_issued(name), seconds=300, every=1)

    def replace_pod(self) -> None:
        """Roll out a new ReplicaSet, and wait until the old pod is gone."""
        [old_pod] = self._cluster.kubectl(_NAMESPACE_FLAG, "get", "pods", "-o", "name").split()
        self._cluster.kubectl(_NAMESPACE_FLAG, "rollout", "restart", "deployment/cert-manager")
        self._cluster.kubectl(_NAMESPACE_FLAG, "wait", "--for=delete", old_pod, "--timeout=300s", seconds=330)

    def certificate_specs(self) -> dict[str, dict[str, Any]]:
        return {item["metadata"]["name"]: item["spec"] for item in self._cluster.get_json("certificates")["items"]}

    def secrets(self) -> dict[str, dict[str, str]]:
        """Return the data of the Secrets that contain a certificate, by name."""
        items = self._cluster.get_json("secrets", "--field-selector=type=kubernetes.io/tls")["items"]
        return {item["metadata"]["name"]: item["data"] for item in items}

    def _issue(self, name: str, spec: dict[str, Any]) -> None:
        self._apply("Certificate", name, {"secretName": name, "privateKey": {"algorithm": "ECDSA"}, **spec})
        self.wait_until_issued(name)

    def _is_issued(self, name: str) -> bool:
        # A Certificate remains Ready for a moment after its Secret is deleted.
        if not self._cluster.get_json("secret", name):
            return False
        certificate = self._cluster.get_json("certificate", name)
        conditions = {
            condition["type"]: condition["observedGeneration"]
            for condition in certificate.get("status", {}).get("conditions", ())
            if condition["status"] == "True"
        }
        return bool(certificate) and conditions == {"Ready": certificate["metadata"]["generation"]}

    def _apply(self, kind: str, name: str, spec: dict[str, Any]) -> None:
        manifest = {"apiVersion": "cert-manager.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        self._cluster.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))


def parse_certificate(secret: dict[str, str]) -> x509.Certificate:
    return x509.load_pem_x509_certificate(base64.b64decode(secret["tls.crt"]))
