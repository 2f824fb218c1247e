"""Credentials that changed since the snapshot: the key for service accounts, and the passwords of etcd."""

from __future__ import annotations

import json
import ssl
import subprocess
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
from real.etcd_command_line import etcdctl_environment
from real.kubeadm.machines import wait_for
from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import LocalCluster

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


def test_current_password_works_after_restoring_a_snapshot_with_the_old_password(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """The drill and the plan report the change, and the recovery sets the current password in the new cluster."""
    cluster = fresh_cluster(size=1)
    password = tmp_path / "password"
    stock_tools.etcdctl_with_retries(cluster, "put", "/registry/1", "v")
    stock_tools.etcdctl_with_retries(cluster, "user", "add", "root:before")
    stock_tools.etcdctl_with_retries(cluster, "user", "grant-role", "root", "root")
    stock_tools.etcdctl_with_retries(cluster, "user", "add", "bob:before")
    stock_tools.etcdctl_with_retries(cluster, "auth", "enable")
    nodes = LocalNodes(cluster, tmp_path)
    unprivileged = cluster.authority.issue("nobody", serves=False)
    login = {"cert": unprivileged.certificate, "key": unprivileged.key, "username": "root", "password_file": password}
    nodes.document["clusters"][0]["etcd"] |= {key: str(value) for key, value in login.items()}
    nodes.write()
    password.write_text("before\n")
    assert nodes.cli("snapshot", "save").status == 0
    change = [cluster.binaries.etcdctl, "user", "passwd", "root", "--interactive=false"]
    subprocess.run(change, input=b"after\n", capture_output=True, check=True, env=etcdctl_environment(cluster))
    password.write_text("after\n")

    drill = nodes.cli("drill", "run", "-o", "json")
    nodes.wipe("m1")
    plan, run = nodes.recover()

    assert [difference["code"] for difference in drill.document["differences"]] == ["login.changed"], drill.err
    assert "password of etcd user root was changed" in str(plan)
    assert run["report"]["verification"]["is_as_predicted"] is True
    assert any("bob" in line for line in run["report"]["afterwards"])
    stored_records = [path.read_text(errors="replace") for path in tmp_path.rglob("*.json") if path.is_file()]
    assert stored_records
    assert "$2a$" not in "".join(stored_records)
