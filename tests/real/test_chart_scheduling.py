"""The nodes on which the chart's pods can be scheduled."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from real.helm_chart import KUBEADM, Chart, Manifest, Overrides

pytestmark = pytest.mark.suite("integration")

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
MASTER = "node-role.kubernetes.io/master"
RKE1_CONTROL_PLANE = "node-role.kubernetes.io/controlplane"
ETCD = "node-role.kubernetes.io/etcd"


@dataclass(frozen=True)
class Node:
    """A node with its labels, and the effect of each of its taints by key."""

    labels: dict[str, str]
    taints: dict[str, str] = field(default_factory=dict)
    name: str = "node1"

    def accepts(self, pod: Manifest) -> bool:
        """Apply the scheduler's NodeAffinity and TaintToleration filters."""
        matches_selector = pod.get("nodeSelector", {}).items() <= self.labels.items()
        required = pod.get("affinity", {}).get("nodeAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution")
        matches_affinity = required is None or any(map(self._matches_term, required["nodeSelectorTerms"]))
        tolerates_taints = all(_tolerates(pod, key, effect) for key, effect in self.taints.items())
        return matches_selector and matches_affinity and tolerates_taints

    def _matches_term(self, term: Manifest) -> bool:
        results = [_matches(expression, self.labels) for expression in term.get("matchExpressions", [])]
        results += [_matches(expression, {"metadata.name": self.name}) for expression in term.get("matchFields", [])]
        return bool(results) and all(results)


def _matches(expression: Manifest, labels: dict[str, str]) -> bool:
    if expression["operator"] == "Exists":
        return expression["key"] in labels
    assert expression["operator"] == "In"
    return labels.get(expression["key"]) in expression["values"]


def _tolerates(pod: Manifest, key: str, effect: str) -> bool:
    return any(
        (toleration["key"], toleration["operator"], toleration.get("effect", effect)) == (key, "Exists", effect)
        for toleration in pod.get("tolerations", [])
    )


def accepts_pods(chart: Chart, node: Node, values: Overrides | None = None) -> bool:
    """Return whether the node accepts the operator's pod, and check that the same is true for the test pod."""
    rendered = chart.render(KUBEADM, values)
    assert node.accepts(rendered["Pod"][0]["spec"]) is node.accepts(rendered.pod)
    return node.accepts(rendered.pod)


def required_node_affinity(*terms: Manifest) -> Overrides:
    return {"affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms": terms}


CONTROL_PLANE_NODES = {
    "kubeadm and Talos": Node({CONTROL_PLANE: ""}, {CONTROL_PLANE: "NoSchedule"}),
    "k3s and RKE2": Node({CONTROL_PLANE: "true", ETCD: "true"}),
    "k3s and RKE2, reserved servers": Node({CONTROL_PLANE: "true"}, {"CriticalAddonsOnly": "NoExecute"}),
    "Rancher": Node({CONTROL_PLANE: "true", ETCD: "true"}, {CONTROL_PLANE: "NoSchedule", ETCD: "NoExecute"}),
    "dedicated etcd node": Node({ETCD: "true"}, {ETCD: "NoExecute"}),
    "RKE1": Node({RKE1_CONTROL_PLANE: "true"}, {RKE1_CONTROL_PLANE: "NoSchedule"}),
    "OpenShift": Node({CONTROL_PLANE: "", MASTER: ""}, {MASTER: "NoSchedule"}),
    "only the master label": Node({MASTER: ""}, {MASTER: "NoSchedule"}),
}


@pytest.mark.suite("quick")
@pytest.mark.parametrize("distribution", CONTROL_PLANE_NODES)
def test_pods_run_on_control_plane_nodes(chart: Chart, distribution: str) -> None:
    assert accepts_pods(chart, CONTROL_PLANE_NODES[distribution])


@pytest.mark.suite("chart")
def test_pods_avoid_workers_and_cordoned_nodes(chart: Chart) -> None:
    assert not accepts_pods(chart, Node({"node-role.kubernetes.io/worker": "true"}))
    assert not accepts_pods(chart, Node({CONTROL_PLANE: ""}, {"node.kubernetes.io/unschedulable": "NoSchedule"}))


def test_pods_run_on_workers_if_on_control_plane_is_false(chart: Chart) -> None:
    values = {"onControlPlane": False}

    assert accepts_pods(chart, Node({}), values)
    assert not accepts_pods(chart, CONTROL_PLANE_NODES["kubeadm and Talos"], values)


def test_node_selector_and_tolerations_apply_in_addition_to_the_roles(chart: Chart) -> None:
    values = {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "dedicated", "operator": "Exists"}]}
    taints = {"dedicated": "NoSchedule", MASTER: "NoSchedule"}

    assert accepts_pods(chart, Node({MASTER: "", "disk": "ssd"}, taints), values)
    assert not accepts_pods(chart, Node({MASTER: ""}), values)
    assert not accepts_pods(chart, Node({"disk": "ssd"}), values)


def test_node_must_match_a_role_and_one_term_of_the_affinity(chart: Chart) -> None:
    values = required_node_affinity(
        {"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a"]}]},
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["chosen"]}]},
        {},
    )

    assert accepts_pods(chart, Node({CONTROL_PLANE: "true", "zone": "a"}), values)
    assert accepts_pods(chart, Node({MASTER: ""}, name="chosen"), values)
    assert not accepts_pods(chart, Node({CONTROL_PLANE: "", "zone": "b"}), values)
    assert not accepts_pods(chart, Node({"zone": "a"}, name="chosen"), values)


def test_other_affinity_rules_are_kept(chart: Chart) -> None:
    preferred = [{"weight": 1, "preference": {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}}]
    pod_affinity = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}
    node_affinity = {"preferredDuringSchedulingIgnoredDuringExecution": preferred}

    rendered = chart.render(KUBEADM, {"affinity": {"nodeAffinity": node_affinity, "podAffinity": pod_affinity}})

    assert rendered.pod["affinity"]["podAffinity"] == pod_affinity
    assert rendered.pod["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] == preferred
    assert not Node({"disk": "ssd"}).accepts(rendered.pod)
