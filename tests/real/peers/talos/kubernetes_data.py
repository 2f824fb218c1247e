"""Gives a simulated cluster the Kubernetes data that depends on its secrets: published CAs and encrypted Secrets."""

from __future__ import annotations

from pathlib import Path
from typing import Self

from fakes.encrypted_values import encrypt_value, encryption_config
from fakes.objects import etcd_entry
from real.peers.kube_apiserver import KubeApiserver
from real.peers.server import Server
from real.peers.talos.node import Node
from real.peers.talos.simulator import TalosSimulator

_SECRETBOX_KEY_NAME = "key2"


class NodeApiserver(KubeApiserver):
    """A real kube-apiserver on a node's etcd, with the keys that Talos takes from the node's configuration."""

    def __init__(self, directory: Path, *, program: Path, node: Node) -> None:
        encryption = directory / "encryptionconfig.yaml"
        super().__init__(directory, program=program, etcd_binaries=node.settings.binaries, encryption_config=encryption)
        self._node = node
        key = node.config.secretbox_key
        encryption.write_bytes(encryption_config(("secretbox", _SECRETBOX_KEY_NAME, key)))
        self.token_key.write_bytes(node.config.service_account_key)
        (directory / "aggregator-ca.crt").write_bytes(node.config.aggregator_ca.certificate)
        # The second CA has issued the certificate of the test's client.
        (directory / "ca.crt").write_bytes(node.config.kubernetes_ca.certificate + self.ca.read_bytes())

    def __enter__(self) -> Self:
        return Server.__enter__(self)

    def __exit__(self, *_: object) -> None:
        self.kill()

    def command_line(self) -> list[str | Path]:
        etcd = self._node.etcd_tls
        return [
            *(argument for argument in super().command_line() if not str(argument).startswith("--etcd-")),
            f"--etcd-servers={self._node.client_url}",
            f"--etcd-cafile={etcd.ca}",
            f"--etcd-certfile={etcd.certificate}",
            f"--etcd-keyfile={etcd.key}",
            f"--client-ca-file={self.directory / 'ca.crt'}",
            f"--requestheader-client-ca-file={self.directory / 'aggregator-ca.crt'}",
        ]


def write_kubernetes_data(simulator: TalosSimulator, *, cluster_uid: str = "original") -> None:
    """Write the entries that matter without starting a `NodeApiserver`. The Secret shop/db has the password `hunter2`."""
    node = simulator.control_planes[0].node
    authorities = {
        "client-ca-file": node.config.kubernetes_ca.certificate.decode(),
        "requestheader-client-ca-file": node.config.aggregator_ca.certificate.decode(),
    }
    simulator.put(*etcd_entry("Namespace/kube-system", uid=cluster_uid))
    simulator.put(
        *etcd_entry("ConfigMap/extension-apiserver-authentication", namespace="kube-system", data=authorities)
    )
    key, value = etcd_entry("Secret/db", namespace="shop", data={"password": "aHVudGVyMg=="})
    secret = node.config.secretbox_key
    simulator.put(key, encrypt_value("secretbox", secret, name=_SECRETBOX_KEY_NAME, value=value))
