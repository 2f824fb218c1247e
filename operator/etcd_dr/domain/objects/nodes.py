"""Reads the identity, labels and taints of a Node object."""

from __future__ import annotations

from etcd_dr.domain.nodes.node_objects import NodeObject
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import ANNOTATIONS, METADATA, SPEC, STATUS, StoredObject

_TAINT_FIELDS = (ObjectField(1, "key"), ObjectField(2, "value"), ObjectField(3, "effect"))


def parse_node(node: StoredObject) -> NodeObject:
    taints = node.body.parts(SPEC, ObjectField(5, "taints"))
    return NodeObject(
        name=node.name,
        uid=node.uid,
        labels=node.labels,
        taints=[{field.name: taint.text(field) for field in _TAINT_FIELDS if taint.text(field)} for taint in taints],
        addresses=frozenset(node.body.texts(STATUS, ObjectField(5, "addresses"), ObjectField(2, "address"))),
        provider_id=node.body.text(SPEC, ObjectField(3, "providerID")),
        cri_socket=node.body.entries(METADATA, ANNOTATIONS).get("kubeadm.alpha.kubernetes.io/cri-socket", ""),
    )
