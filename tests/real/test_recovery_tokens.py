"""A recovery after the key for service accounts has changed."""

from __future__ import annotations

import json
import ssl
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import yaml

from etcd_dr.adapters.processes import find_process
from fakes.node_keys import NodeKey
from real.kubeadm.machines import wait_for
from real.local_nodes import LocalNodes
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


class NodeWithTokens:
    """An API server on a local node, and a token that it issued. Snapshots include the signing key."""

    def __init__(self, server: KubeApiserver, directory: Path) -> None:
        self.server = server
        self.nodes = LocalNodes(server.etcd, directory)
        node_file = next((directory / "nodes").glob("*/node.json"))
        writer = {"name": "kube-apiserver", "command": server.command}
        node_file.write_text(json.dumps({**json.loads(node_file.read_text()), "writers": [writer]}))
        unit = directory / "kube-apiserver.service"
        unit.write_text(f"[Service]\nExecStart={' '.join(server.command)}\n")
        recipient = self.nodes.cli("config", "keygen", "--to", directory / "age.key").out.split()[0]
        self.nodes.document["encryption"] = {"recipients": [recipient], "identity_files": [str(directory / "age.key")]}
        control_plane_files = {"node_files": [str(unit), str(server.token_key)]}
        self.nodes.document["clusters"][0]["control_plane_files"] = control_plane_files
        self.nodes.write()
        kubeconfig = yaml.safe_load(server.service_account_kubeconfig("default", self._make_account()).read_text())
        self._token = kubeconfig["users"][0]["user"]["token"]

    def _make_account(self) -> str:
        from kubernetes.client import CoreV1Api  # noqa: PLC0415 - the import takes a second

        with self.server.client() as api:
            CoreV1Api(api).create_namespaced_service_account("default", {"metadata": {"name": "robot"}})
        return "robot"

    def token_status(self) -> int:
        """Return the HTTP status of a request with the token: 401 if it is invalid, and 403 if it is valid."""
        request = urllib.request.Request(
            f"{self.server.url}/api/v1/secrets", headers={"Authorization": f"Bearer {self._token}"}
        )
        context = ssl.create_default_context(cafile=str(self.server.ca))
        with pytest.raises(HTTPError) as raised:
            urllib.request.urlopen(request, timeout=10, context=context)
        return raised.value.code

    def recover(self, *args: str) -> dict[str, Any]:
        """Delete etcd's data, run a recovery with these flags, and return its plan."""
        self.nodes.wipe(*(member.name for member in self.server.etcd.members))
        plan, _ = self.nodes.recover(*args)
        wait_for("an API server that is ready", self.server.is_ready, seconds=120)
        return plan

    def close(self) -> None:
        """Stop the processes that a recovery started."""
        while (process := find_process(lambda args: args == tuple(self.server.command))) is not None:
            process.terminate(until=time.monotonic() + 20)
            process.close()
        self.server.etcd.kill()


@pytest.fixture
def node(fresh_kube_apiserver: Callable[..., KubeApiserver], tmp_path: Path) -> Iterator[NodeWithTokens]:
    node = NodeWithTokens(fresh_kube_apiserver(), tmp_path)
    yield node
    node.close()


def test_old_token_is_accepted_only_if_the_signing_key_is_restored(node: NodeWithTokens) -> None:
    """The second recovery specifies the snapshot, because the first recovery saves a snapshot with the new key."""
    assert node.token_status() == 403
    snapshot_id = node.nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]
    key = node.server.token_key
    key.write_bytes(NodeKey().traditional)

    planned = node.recover()
    status_with_new_key = node.token_status()
    node.recover("--snapshot", snapshot_id, "--restore-file", str(key))

    assert [difference["code"] for difference in planned["surroundings"]] == ["tokens.refused"]
    assert status_with_new_key == 401
    assert node.token_status() == 403
