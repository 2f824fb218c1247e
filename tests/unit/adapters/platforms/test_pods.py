"""What keepers and joining members are made of, for layouts that tests/real/test_pods.py does not have."""

from __future__ import annotations

from typing import Any

from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.platforms.pods import _container_overrides
from etcd_dr.adapters.platforms.scheduling_gate import _template_patch
from etcd_dr.adapters.platforms.utility_pod import build_utility_pod
from etcd_dr.domain.nodes.statefulset import STATEFULSET_LABEL, StatefulSet
from fakes.statefulset import SetDocuments

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def keeper(made: SetDocuments, *, writes: bool = False) -> Any:
    return build_utility_pod(StatefulSet(made.document), made.report(), "etcd-1", image="sh", writes=writes)["spec"]


def test_keeper_of_a_look_reads_only_and_runs_on_the_node_of_its_member() -> None:
    made = SetDocuments()
    made.container["volumeMounts"][0]["subPathExpr"] = "$(POD)"

    spec = keeper(made)

    assert spec["containers"][0]["volumeMounts"] == [
        {"name": "data", "mountPath": "/data", "subPath": "etcd-1", "readOnly": True}
    ]
    assert spec["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"][0]["matchFields"][0]["values"] == ["node-1"]


def test_keepers_on_new_claims_keep_apart_as_their_members_must() -> None:
    """Else three volumes could be made on one node, where only one member may run."""
    made, apart = SetDocuments(), {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "etcd"}}}
    made.template["spec"]["affinity"] = {"podAntiAffinity": {REQUIRED: [apart]}}
    made.hold()
    made.make_pod("etcd-1")

    terms = keeper(made, writes=True)["affinity"]["podAntiAffinity"][REQUIRED]

    assert terms == [apart, {"topologyKey": "zone", "labelSelector": {"matchLabels": {STATEFULSET_LABEL: "etcd"}}}]


def test_member_of_bitnami_joins_by_variables_without_the_script_and_the_template_is_its_own_again() -> None:
    """The script would remove the learner, and arguments would replace the image's command."""
    made = SetDocuments()
    del made.container["command"]
    made.container["env"] = [{"name": "ETCD_ON_K8S", "value": "yes"}, {"name": "ETCD_INITIAL_CLUSTER", "value": "old"}]
    found = StatefulSet(made.document)
    own, joining = (
        found.template,
        EtcdSettings((), {"ETCD_INITIAL_CLUSTER": "old"}).join_settings({"a": ["http://a:2380"]}),
    )

    patch = _template_patch(found, is_held=True, overrides=_container_overrides(found, joining))
    made.template["metadata"] |= patch["metadata"]
    made.template["spec"] |= patch["spec"]

    [etcd] = patch["spec"]["containers"]
    assert (etcd["command"], "args" in etcd) == (["etcd"], False)
    assert [entry["value"] for entry in etcd["env"]] == ["yes", "a=http://a:2380", "existing"]
    assert (found.is_scheduling_blocked, found.template) == (True, own)
