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
from real.peers.etcd_tools import StockTools
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import LocalCluster
from real.recovering_nodes import Nodes


class NodeWithTokens:
    """An API server on a local node, a token that it gave out, and a snapshot that keeps its key."""

    def __init__(self, server: KubeApiserver, directory: Path) -> None:
        self.server = server
        self.nodes = Nodes(server.etcd, directory)
        described = next((directory / "nodes").glob("*/node.json"))
        writer = {"name": "kube-apiserver", "command": server.command}
        described.write_text(json.dumps({**json.loads(described.read_text()), "writers": [writer]}))
        unit = directory / "kube-apiserver.service"
        unit.write_text(f"[Service]\nExecStart={' '.join(server.command)}\n")
        recipient = self.nodes.cli("keygen", "--to", directory / "age.key").out.split()[0]
        self.nodes.document["encryption"] = {"recipients": [recipient], "identity_files": [str(directory / "age.key")]}
        companions = {"node_files": [str(unit), str(server.token_key)]}
        self.nodes.document["clusters"][0]["companions"] = companions
        self.nodes.write()
        login = yaml.safe_load(server.service_account_kubeconfig("default", self._make_account()).read_text())
        self._token = login["users"][0]["user"]["token"]

    def _make_account(self) -> str:
        from kubernetes.client import CoreV1Api  # noqa: PLC0415 - a second of work

        with self.server.client() as api:
            CoreV1Api(api).create_namespaced_service_account("default", {"metadata": {"name": "robot"}})
        return "robot"

    def answer(self) -> int:
        """Return what the API server says to the token: 401, it is refused; 403, it is known, and has no rights."""
        asked = urllib.request.Request(
            f"{self.server.url}/api/v1/secrets", headers={"Authorization": f"Bearer {self._token}"}
        )
        context = ssl.create_default_context(cafile=str(self.server.ca))
        with pytest.raises(HTTPError) as refusal:
            urllib.request.urlopen(asked, timeout=10, context=context)
        return refusal.value.code

    def recover(self, *words: str) -> dict[str, Any]:
        """Lose etcd's data, carry out the plan that these words ask for, and return it."""
        self.nodes.wipe(*(member.name for member in self.server.etcd.members))
        plan, _ = self.nodes.recover(*words)
        wait_for("an API server that is ready", self.server.is_ready, seconds=120)
        return plan

    def end(self) -> None:
        """End what a recovery started."""
        while (found := find_process(lambda words: words == tuple(self.server.command))) is not None:
            found.terminate(until=time.monotonic() + 20)
            found.close()
        self.server.etcd.kill()


@pytest.fixture
def node(fresh_kube_apiserver: Callable[..., KubeApiserver], tmp_path: Path) -> Iterator[NodeWithTokens]:
    node = NodeWithTokens(fresh_kube_apiserver(), tmp_path)
    yield node
    node.end()


def test_token_of_before_is_accepted_where_the_snapshots_key_is_put_back(node: NodeWithTokens) -> None:
    """The plan says that it will be refused otherwise, and so it is. What a recovery saves has the new key already."""
    assert node.answer() == 403
    saved = node.nodes.cli("snapshot", "save", "-o", "json").document["snapshot"]["id"]
    key = node.server.token_key
    key.write_bytes(NodeKey().traditional)

    planned = node.recover()
    refused = node.answer()
    node.recover("--snapshot", saved, "--put-back", str(key))

    assert [each["code"] for each in planned["surroundings"]] == ["tokens.refused"]
    assert refused == 401
    assert node.answer() == 403


def test_login_of_today_opens_the_recovered_cluster(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """A drill finds that it was changed, the plan says so, and the run gives it to the cluster that it makes."""
    cluster, password = fresh_cluster(size=1), tmp_path / "password"
    for words in ("put /registry/1 v", "user add root:before", "user grant-role root root", "user add bob:before"):
        stock_tools.change(cluster, *words.split())
    stock_tools.change(cluster, "auth", "enable")
    nodes, nobody = Nodes(cluster, tmp_path), cluster.authority.issue("nobody", serves=False)
    login = {"cert": nobody.certificate, "key": nobody.key, "username": "root", "password_file": password}
    nodes.document["clusters"][0]["etcd"] |= {key: str(value) for key, value in login.items()}
    nodes.write()
    password.write_text("before\n")
    assert nodes.cli("snapshot", "save").status == 0
    change = [cluster.binaries.etcdctl, "user", "passwd", "root", "--interactive=false"]
    subprocess.run(change, input=b"after\n", capture_output=True, check=True, env=etcdctl_environment(cluster))
    password.write_text("after\n")

    drilled = nodes.cli("drill", "run", "-o", "json")
    nodes.wipe("m1")
    plan, run = nodes.recover()

    assert [each["code"] for each in drilled.document["differences"]] == ["login.changed"], drilled.err
    assert "password of etcd user root was changed" in str(plan)
    assert run["report"]["verification"]["is_as_predicted"] is True
    assert any("bob" in line for line in run["report"]["afterwards"])
    kept = [path.read_text(errors="replace") for path in tmp_path.rglob("*.json") if path.is_file()]
    assert kept
    assert "$2a$" not in "".join(kept)
