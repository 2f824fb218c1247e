"""Makes the restored Nodes match the machines. A restore does not bring back a machine, and does not remove one."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from uuid import NAMESPACE_OID, uuid5

from etcd_dr.domain.nodes.node_objects import (
    CONDITION_TAINTS,
    CONTROL_PLANE_LABEL,
    NO_LOAD_BALANCER_LABEL,
    UNREACHABLE_TAINT,
    MachineName,
)
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import (
    ANNOTATIONS,
    CREATION_TIMESTAMP,
    LABELS,
    METADATA,
    NAME,
    SPEC,
    STATUS,
    UID,
    StoredObject,
)
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import PodChanges, move_pods, stop_newer_stateful_pods
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

_POD_RANGES = (ObjectField(1, "podCIDR"), ObjectField(7, "podCIDRs"))
_TAINTS = (SPEC, ObjectField(5, "taints"))
_TAINT_KEY = ObjectField(1, "key")
_CONDITIONS = (STATUS, ObjectField(4, "conditions"))
_ADDRESSES = (STATUS, ObjectField(5, "addresses"), ObjectField(2, "address"))
_ROLES = {CONTROL_PLANE_LABEL, "node-role.kubernetes.io/master"}
_Network = IPv4Network | IPv6Network


def check_nodes(states: ClusterStates, pods: PodChanges, *, deleted_nodes: Collection[str]) -> RuleResults:
    """`deleted_nodes` are the removed Nodes that the user does not want back."""
    joined: dict[str, StoredObject] = {}
    gone = set()
    down = set()
    taken_ranges: set[_Network] = set()
    for name, before, after in states.changes("nodes"):
        if before is not None and (after is None or after.uid != before.uid):
            gone.add(name.name)
        if after is None or after.is_terminating:
            continue
        if before is None or after.uid != before.uid or _pod_ranges(after) != _pod_ranges(before):
            joined[name.name] = after
            taken_ranges |= _pod_ranges(after)
            yield Effect(EffectCode.NODE_FORGOTTEN, name, is_prevented=True)
            yield Edit(name, _with_marks_of(before, after), "keep it with its labels, taints and pod ranges")
        elif (with_role := _with_role_of(after, before)) is not before:
            yield Effect(EffectCode.NODE_LOSES_ROLE, name, is_prevented=True)
            yield Edit(name, with_role, "keep its control-plane role and taints")
        elif _is_unreachable(after) and not _is_unreachable(before):
            down.add(name.name)
            yield _mark_unreachable(name, before, ())
    yield from _keep_related_objects(states, list(joined.values()))

    for name in (ObjectName("nodes", "", node) for node in sorted(gone - joined.keys())):
        yield Effect(EffectCode.NODE_RETURNS, name, is_prevented=name.name in deleted_nodes)
        if name.name in deleted_nodes:
            yield Edit(name, None, "delete it, as confirmed")
        elif (node := states.before(name)) is not None:
            yield _mark_unreachable(name, node, taken_ranges)
    yield from move_pods(states, pods, joined_nodes=joined, gone_nodes=gone | down)
    yield from stop_newer_stateful_pods(states, pods, gone_nodes=gone | down)


def _is_unreachable(node: StoredObject) -> bool:
    return UNREACHABLE_TAINT in node.body.texts(*_TAINTS, _TAINT_KEY)


def _pod_ranges(node: StoredObject) -> set[_Network]:
    return {ip_network(text, strict=False) for field in _POD_RANGES for text in node.body.texts(SPEC, field) if text}


def _with_marks_of(old: StoredObject | None, node: StoredObject) -> StoredObject:
    """Add the labels and taints that a Node has lost by registering again."""
    if old is None:
        return node
    taints = [taint for taint in old.body.parts(*_TAINTS) if not taint.text(_TAINT_KEY).startswith(CONDITION_TAINTS)]
    return _with_marks(node, old.labels, taints)


def _with_role_of(source: StoredObject, node: StoredObject) -> StoredObject:
    if _ROLES.isdisjoint(source.labels):
        return node
    keys = (*_ROLES, NO_LOAD_BALANCER_LABEL) if _ROLES.isdisjoint(node.labels) else ()
    labels = {key: value for key, value in source.labels.items() if key in keys}
    taints = [taint for taint in source.body.parts(*_TAINTS) if taint.text(_TAINT_KEY) in _ROLES]
    return _with_marks(node, labels, taints)


def _with_marks(node: StoredObject, labels: Mapping[str, str], taints: Sequence[ObjectBody]) -> StoredObject:
    """Add any missing labels and taints. If nothing changes, return `node` itself."""
    present = node.body.texts(*_TAINTS, _TAINT_KEY)
    added = [taint for taint in taints if taint.text(_TAINT_KEY) not in present]
    if not added and labels.keys() <= node.labels.keys():
        return node
    body = node.body.with_entries(METADATA, LABELS, entries={**labels, **node.labels})
    all_taints = [taint.content for taint in (*body.parts(*_TAINTS), *added)]
    return node.with_body(body.with_value(*_TAINTS, value=all_taints))


def _keep_related_objects(states: ClusterStates, nodes: Sequence[StoredObject]) -> Iterator[Edit]:
    """Keep the CSINodes, and the owners without which the garbage collector would delete the Nodes."""
    for name in (ObjectName("csinodes", "", node.name) for node in nodes):
        if states.has_changed(name) and (csi_node := states.after(name)) is not None:
            yield Edit(name, csi_node, "keep it with its Node")
    owners = [owner for node in nodes for owner in node.owners]
    kept = set()
    while owners:
        owner = owners.pop()
        for resource in (resource for resource in states.resources if resource.partition(".")[2] == owner.group):
            name = ObjectName(resource, "", owner.name)
            if name in kept or not states.has_changed(name):
                continue
            before, after = states.before(name), states.after(name)
            if after is not None and after.uid == owner.uid and (before is None or before.uid != owner.uid):
                kept.add(name)
                owners += after.owners
                yield Edit(name, after, "keep it, because a Node depends on it")


def _mark_unreachable(name: ObjectName, node: StoredObject, taken_ranges: Collection[_Network]) -> Edit:
    """Keep the scheduler away from a lost machine. Kubernetes reverts this as soon as the Node's kubelet reports."""
    conditions = [
        condition.with_value(ObjectField(2, "status"), value="Unknown").content
        for condition in node.body.parts(*_CONDITIONS)
        if condition.text(ObjectField(1, "type")) == "Ready"
    ]
    taint = node.body.empty().with_value(_TAINT_KEY, value=UNREACHABLE_TAINT)
    taint = taint.with_value(ObjectField(3, "effect"), value="NoSchedule")
    body = _with_marks(node, {}, [taint]).body.with_value(*_CONDITIONS, value=conditions)
    description = "mark it as unreachable"
    if any(own.overlaps(taken) for own in _pod_ranges(node) for taken in taken_ranges):
        for field in _POD_RANGES:
            body = body.without(SPEC, field)
        description += ", and release its pod ranges, which a newer Node uses"
    return Edit(name, node.with_body(body), description)


def add_control_plane_nodes(states: ClusterStates, machines: Sequence[MachineName]) -> RuleResults:
    """Create the Node of each control-plane machine that no state knows. Its kubelet would register it without a role.

    Another machine's Node serves as the model, and shows that Nodes are named like the machines.
    """
    names = {ObjectName("nodes", "", machine.name): machine for machine in machines}
    missing = [name for name in names if not states.existed(name) and not states.has_changed(name)]
    models = (node for name in names if (node := states.after(name)) and not _ROLES.isdisjoint(node.labels))
    if not missing or (model := next(models, None)) is None:
        return
    known = (states.after(name) for name in {*states.restored_names("nodes"), *states.changed_names("nodes")})
    addresses = {address for node in known if node is not None for address in node.body.texts(*_ADDRESSES)}
    annotations = {key: value for key, value in model.annotations.items() if key.startswith("kubeadm.")}
    for name in (name for name in missing if addresses.isdisjoint(names[name].addresses)):
        body = (
            model.body.empty()
            .with_empty(METADATA)
            .with_empty(SPEC)
            .with_value(METADATA, NAME, value=name.name)
            .with_value(METADATA, UID, value=str(uuid5(NAMESPACE_OID, f"{name.name} {states.now}")))
            .with_timestamp(METADATA, CREATION_TIMESTAMP, at=states.now)
            .with_entries(METADATA, ANNOTATIONS, entries=annotations)
        )
        yield Effect(EffectCode.NODE_LOSES_ROLE, name, "its other labels and taints are unknown", is_prevented=True)
        yield Edit(name, _with_role_of(model, model.with_body(body)), f"create it with the role of {model.name}")
