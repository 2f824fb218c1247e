"""The secrets of a Talos cluster, as the smallest machine configurations that contain them."""

from __future__ import annotations

import os
from base64 import b64encode
from dataclasses import dataclass, field

import yaml

from fakes.node_keys import NodeAuthority, NodeKey


def encode(body: bytes) -> str:
    return b64encode(body).decode()


def _pair(authority: NodeAuthority) -> dict[str, str]:
    return {"crt": encode(authority.certificate), "key": encode(authority.key.traditional)}


@dataclass(frozen=True)
class TalosSecrets:
    talos_ca: NodeAuthority = field(default_factory=NodeAuthority)
    kubernetes_ca: NodeAuthority = field(default_factory=NodeAuthority)
    aggregator_ca: NodeAuthority = field(default_factory=NodeAuthority)
    etcd_ca: NodeAuthority = field(default_factory=NodeAuthority)
    service_account: NodeKey = field(default_factory=NodeKey)
    secretbox: str = field(default_factory=lambda: encode(os.urandom(32)))

    def config(self, *documents: dict, **cluster: object) -> bytes:
        """Return a configuration in the format of Talos 1.13 and earlier."""
        secrets = {
            "ca": _pair(self.kubernetes_ca),
            "aggregatorCA": _pair(self.aggregator_ca),
            "serviceAccount": {"key": encode(self.service_account.traditional)},
            "secretboxEncryptionSecret": self.secretbox,
        }
        return self._dump(secrets | cluster, *documents)

    def config_1_14(self) -> bytes:
        return self._dump({}, *self._kubernetes_documents())

    def config_1_15(self, *accepted_etcd_cas: NodeAuthority) -> bytes:
        etcd_ca = {
            "kind": "EtcdCAConfig",
            "issuingCA": {"cert": self.etcd_ca.certificate.decode(), "key": self.etcd_ca.key.traditional.decode()},
            "acceptedCAs": [authority.certificate.decode() for authority in accepted_etcd_cas],
        }
        return self._dump({"etcd": None}, etcd_ca, *self._kubernetes_documents())

    def _kubernetes_documents(self) -> tuple[dict, ...]:
        providers = [{"secretbox": {"keys": [{"name": "key2", "secret": self.secretbox}]}}]
        resources = [{"resources": ["secrets"], "providers": providers}]
        return (
            {"kind": "KubeAPIServerCAConfig", "issuingCA": {"cert": self.kubernetes_ca.certificate.decode()}},
            {"kind": "KubeAggregatorCAConfig", "issuingCA": {"cert": self.aggregator_ca.certificate.decode()}},
            {"kind": "KubeServiceAccountConfig", "issuer": {"privateKey": self.service_account.traditional.decode()}},
            {"kind": "KubeEtcdEncryptionConfig", "config": {"resources": resources}},
        )

    def _dump(self, cluster: dict, *documents: dict) -> bytes:
        machine = {"type": "controlplane", "ca": _pair(self.talos_ca)}
        main = {"version": "v1alpha1", "machine": machine, "cluster": {"etcd": {"ca": _pair(self.etcd_ca)}, **cluster}}
        return yaml.safe_dump_all([main, *documents]).encode()
