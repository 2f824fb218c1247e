"""`recover run` offers to block pod scheduling for a StatefulSet, unless it is already blocked."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from kubernetes.client import AppsV1Api

from builders.command_line import CommandLine
from etcd_dr.workflows.recovery import restore
from fakes.statefulset import StatefulSetDocuments
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


@pytest.mark.parametrize("is_blocked", [True, False])
def test_prompt_appears_only_if_scheduling_is_not_already_blocked(
    fresh_kube_cluster: Callable[..., KubeApiserver],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_blocked: bool,
) -> None:
    server = fresh_kube_cluster()
    namespace = server.make_namespace("shop")
    documents = StatefulSetDocuments(namespace)
    if is_blocked:
        documents.block_scheduling()
    pvc_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    documents.spec["volumeClaimTemplates"][0]["spec"] = pvc_spec
    statefulset = {"metadata": {"name": "etcd"}, "spec": documents.spec}
    AppsV1Api(server.client()).create_namespaced_stateful_set(namespace, statefulset)
    # The assessment after the prompt needs a kubelet.
    monkeypatch.setattr(restore, "inspect_cluster", lambda *_: None)
    monkeypatch.setattr(restore, "choose_method", lambda *_: None)
    flags = ("--statefulset", f"{namespace}/etcd", "--pods-kubeconfig", server.admin_kubeconfig)

    result = CommandLine(tmp_path)("recover", "run", *flags, "--state-dir", tmp_path / "state", stdin="no\n")

    assert result.status == 0, result.err
    assert ("Block pod scheduling for StatefulSet" in result.err) == (not is_blocked)
    assert ("is already blocked" in result.err) == is_blocked
