"""Specs of utility pods and joining members, for layouts that tests/real/test_pods.py does not cover."""

from __future__ import annotations

from typing import Any

from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.pods.control_plane import _container_overrides
from etcd_dr.adapters.pods.scheduling_gate import _template_patch
from etcd_dr.adapters.pods.utility_pod import build_utility_pod
from etcd_dr.domain.pods.statefulset import STATEFULSET_LABEL, StatefulSet
from fakes.statefulset import StatefulSetDocuments

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def utility_pod_spec(documents: StatefulSetDocuments, *, writes: bool = False) -> Any:
    return build_utility_pod(StatefulSet(documents.document), documents.report(), "etcd-1", image="sh", writes=writes)[
        "spec"
    ]


def test_inspection_pod_is_read_only_and_runs_on_the_node_of_its_member() -> None:
    documents = StatefulSetDocuments()
    documents.container["volumeMounts"][0]["subPathExpr"] = "$(POD)"

    spec = utility_pod_spec(documents)

    assert spec["containers"][0]["volumeMounts"] == [
        {"name": "data", "mountPath": "/data", "subPath": "etcd-1", "readOnly": True}
    ]
    assert spec["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"][0]["matchFields"][0]["values"] == ["node-1"]


def test_utility_pods_for_new_pvcs_inherit_the_anti_affinity_of_the_members() -> None:
    """Otherwise, all three volumes could be provisioned on a node that can run only one member."""
    documents = StatefulSetDocuments()
    anti_affinity = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "etcd"}}}
    documents.template["spec"]["affinity"] = {"podAntiAffinity": {REQUIRED: [anti_affinity]}}
    documents.block_scheduling()
    documents.make_pod("etcd-1")

    terms = utility_pod_spec(documents, writes=True)["affinity"]["podAntiAffinity"][REQUIRED]

    assert terms == [
        anti_affinity,
        {"topologyKey": "zone", "labelSelector": {"matchLabels": {STATEFULSET_LABEL: "etcd"}}},
    ]


def test_bitnami_member_joins_without_its_script_and_keeps_the_original_template() -> None:
    """The script would remove the learner. Variables are used because arguments would replace the image's command."""
    documents = StatefulSetDocuments()
    del documents.container["command"]
    documents.container["env"] = [
        {"name": "ETCD_ON_K8S", "value": "yes"},
        {"name": "ETCD_INITIAL_CLUSTER", "value": "old"},
    ]
    statefulset = StatefulSet(documents.document)
    original_template = statefulset.template
    join_settings = EtcdSettings((), {"ETCD_INITIAL_CLUSTER": "old"}).join_settings({"a": ["http://a:2380"]})

    patch = _template_patch(statefulset, is_held=True, overrides=_container_overrides(statefulset, join_settings))
    documents.template["metadata"] |= patch["metadata"]
    documents.template["spec"] |= patch["spec"]

    [etcd] = patch["spec"]["containers"]
    assert etcd["command"] == ["etcd"]
    assert "args" not in etcd
    assert [entry["value"] for entry in etcd["env"]] == ["yes", "a=http://a:2380", "existing"]
    assert statefulset.is_scheduling_blocked is True
    assert statefulset.template == original_template
