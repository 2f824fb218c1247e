"""Which Nodes a recovery deletes, and which labels and taints a new machine inherits."""

from __future__ import annotations

import pytest

from etcd_dr.domain.nodes.node_objects import (
    CONTROL_PLANE_LABEL,
    NO_LOAD_BALANCER_LABEL,
    MachineName,
    NodeMarks,
    NodeObject,
    find_old_nodes,
)

LOST = MachineName(name="cp1", addresses=("10.0.0.1",))
KEPT = MachineName(name="cp2", addresses=("10.0.0.2",))


def node(name: str, address: str, *, is_worker: bool = False) -> NodeObject:
    return NodeObject(name, labels={} if is_worker else {CONTROL_PLANE_LABEL: ""}, addresses=frozenset({address}))


@pytest.mark.parametrize(
    ("candidate", "is_deleted"),
    [
        pytest.param(node("cp1", "10.0.0.1"), True, id="the lost machine"),
        pytest.param(node("ip-10-0-0-1", "10.0.0.1"), True, id="the lost machine under another name"),
        pytest.param(node("new", "10.0.0.9"), True, id="a former control-plane node with the new name"),
        pytest.param(node("cp2", "10.0.0.2"), False, id="a survivor"),
        pytest.param(node("new", "10.0.0.2"), False, id="a survivor with the new name"),
        pytest.param(node("worker", "10.0.0.1", is_worker=True), False, id="a worker at the lost address"),
        pytest.param(node("new", "10.0.0.9", is_worker=True), False, id="a worker with the new name"),
        pytest.param(node("cp9", "10.0.0.9"), False, id="an unrelated control-plane node"),
    ],
)
def test_deletes_only_the_nodes_of_lost_machines(candidate: NodeObject, is_deleted: bool) -> None:
    assert bool(find_old_nodes([candidate], lost=[LOST], kept=[KEPT], new_names=["new"])) == is_deleted


def test_inherits_only_the_labels_and_taints_that_users_have_set() -> None:
    old = NodeObject(
        "cp1",
        labels={CONTROL_PLANE_LABEL: "", "rack": "a", "kubernetes.io/hostname": "cp1", "kubernetes.io/arch": "arm64"},
        taints=[
            {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"},
            {"key": "owner", "value": "ops", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"},
        ],
    )

    marks = NodeMarks.inherited_from(old)

    assert marks.labels == {CONTROL_PLANE_LABEL: "", "rack": "a"}
    assert marks.taints == ({"key": "owner", "value": "ops", "effect": "NoExecute"},)


def test_keeps_the_removal_of_a_default_label_and_the_labels_of_the_new_machine() -> None:
    marks = NodeMarks(labels={CONTROL_PLANE_LABEL: "", "zone": "old"})
    new = NodeObject("cp1", labels={"zone": "new", NO_LOAD_BALANCER_LABEL: ""})

    assert marks.label_changes(new) == {CONTROL_PLANE_LABEL: "", NO_LOAD_BALANCER_LABEL: None}
