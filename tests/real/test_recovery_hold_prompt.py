"""`recover run` offers to hold a StatefulSet only if it is not held already."""

from __future__ import annotations

from pathlib import Path

import pytest
from kubernetes.client import AppsV1Api

from fakes.statefulset import SetDocuments
from real.peers.kube_apiserver import KubeApiserver
from scenarios.command_line import CommandLine


@pytest.mark.parametrize("is_held", [True, False])
def test_prompt_appears_only_if_the_statefulset_is_not_held(
    kube_apiserver: KubeApiserver, kube_namespace: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_held: bool
) -> None:
    if kube_apiserver.release < (1, 27):
        pytest.skip("scheduling gates need Kubernetes 1.27")
    documents = SetDocuments(kube_namespace)
    if is_held:
        documents.hold()
    statefulset = {"metadata": {"name": "etcd"}, "spec": documents.spec | {"volumeClaimTemplates": []}}
    AppsV1Api(kube_apiserver.client()).create_namespaced_stateful_set(kube_namespace, statefulset)
    # The assessment after the prompt needs a kubelet.
    monkeypatch.setattr("etcd_dr.cli.recovery.run.agree_on_plan", lambda *_: None)
    flags = ("--statefulset", f"{kube_namespace}/etcd", "--pods-kubeconfig", kube_apiserver.admin_kubeconfig)

    result = CommandLine(tmp_path)("recover", "run", *flags, "--state-dir", tmp_path / "state", stdin="no\n")

    assert result.status == 0, result.err
    assert ("Hold StatefulSet" in result.err, "is already held" in result.err) == (not is_held, is_held)
