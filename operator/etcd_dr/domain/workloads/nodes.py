"""Keeps the Nodes that have joined, and finds the lost Nodes.

A restore does not create or remove machines. If a Node is forgotten, an autoscaler terminates its machine,
and another Node gets its pod range. A control-plane Node registers again without the taint that protects its keys.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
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
    OWNERS,
    SPEC,
    STATUS,
    UID,
    OwnerReference,
    StoredObject,
)
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import condition_status
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

_POD_RANGE = (SPEC, ObjectField(1, "podCIDR"))
_POD_RANGES = (SPEC, ObjectField(7, "podCIDRs"))
_PROVIDER_ID = (SPEC, ObjectField(3, "providerID"))
_CORDON = (SPEC, ObjectField(4, "unschedulable"))
_DEFINED_VERSIONS = (SPEC, ObjectField(7, "versions"), NAME)
_TAINTS = (SPEC, ObjectField(5, "taints"))
_TAINT_KEY = ObjectField(1, "key")
_CONDITIONS = (STATUS, ObjectField(4, "conditions"))
_ADDRESSES = (STATUS, ObjectField(5, "addresses"), ObjectField(2, "address"))
_ROLES = {CONTROL_PLANE_LABEL, "node-role.kubernetes.io/master"}
_Network = IPv4Network | IPv6Network


class LostNodes:
    """The Nodes of the restore point whose machines were removed or down in the newer state.

    Attributes:
        schedulable: Those that the restored data shows as ready. The scheduler uses such a Node until Kubernetes
            notices that it is lost.
    """

    def __init__(self, states: ClusterStates) -> None:
        self._states = states
        self.names: set[str] = set()
        self.schedulable: list[ObjectName] = []
        for name, before, after in states.changes("nodes"):
            if before is None or (after is not None and not _is_down(after)):
                continue
            self.names.add(name.name)
            if not _is_down(before):
                self.schedulable.append(name)

    def is_down(self, name: str) -> bool:
        """Return whether a Node was lost, or was down in the newer state for any other reason."""
        node = self._states.after(ObjectName("nodes", "", name))
        return name in self.names or (node is not None and _is_down(node))


def closed_to_new_pods(node: StoredObject) -> StoredObject:
    """Return a Node that accepts no pods until its kubelet reports, and whose pods are not affected.

    Kubernetes keeps this taint exactly as long as the condition, which a kubelet corrects with its next status. A cordon
    would stay, and `Ready` would also take the pods out of their Services.
    """
    empty = node.body.empty()
    type_field = ObjectField(1, "type")
    condition = (
        empty.with_value(type_field, value="PIDPressure")
        .with_value(ObjectField(2, "status"), value="True")
        .with_value(ObjectField(5, "reason"), value="LostBeforeEtcdRestore")
    )
    taint = empty.with_value(_TAINT_KEY, value="node.kubernetes.io/pid-pressure")
    taint = taint.with_value(ObjectField(3, "effect"), value="NoSchedule")
    others = (part.content for part in node.body.parts(*_CONDITIONS) if part.text(type_field) != "PIDPressure")
    body = node.body.with_value(*_CONDITIONS, value=[*others, condition.content])
    return _with_marks(node.with_body(body), {}, [taint])


def check_nodes(states: ClusterStates, *, deleted_nodes: Collection[str]) -> RuleResults:
    """`deleted_nodes` are the removed Nodes that the user does not want back."""
    removed: dict[ObjectName, StoredObject] = {}
    taken_ranges: set[_Network] = set()
    unexplained_ranges = _list_unexplained_ranges(states)
    for name, before, after in states.changes("nodes"):
        is_same_node = before is not None and after is not None and before.uid == after.uid
        if after is None or after.is_terminating:
            if before is not None and not is_same_node:
                removed[name] = before
        elif before is None or not is_same_node:
            if _overlaps(after, unexplained_ranges):
                yield Effect(EffectCode.NODE_FORGOTTEN, name, "a restored Node has its pod range")
                continue
            taken_ranges |= _pod_ranges(after)
            yield from _keep_node(name, _with_marks_of(before, after), states)
        else:
            with_role = _with_role_of(after, before)
            edited = _with_ranges_of(after, with_role)
            if with_role is not before:
                yield Effect(EffectCode.NODE_LOSES_ROLE, name, is_prevented=True)
            if edited is not with_role:
                taken_ranges |= _pod_ranges(after)
                yield Effect(EffectCode.NODE_FORGOTTEN, name, is_prevented=True)
            if edited is not before:
                yield Edit(name, edited, "keep the role and the pod ranges that it received later")
    yield from _check_removed_nodes(removed, taken_ranges, deleted_nodes)


def _check_removed_nodes(
    removed: Mapping[ObjectName, StoredObject], taken_ranges: Collection[_Network], deleted_nodes: Collection[str]
) -> RuleResults:
    for name, node in removed.items():
        if name.name in deleted_nodes:
            yield Effect(EffectCode.NODE_RETURNS, name, is_prevented=True)
            yield Edit(name, None, "delete it, as confirmed")
        elif not _overlaps(node, taken_ranges):
            yield Effect(EffectCode.NODE_RETURNS, name)
        else:
            yield Effect(EffectCode.NODE_RETURNS, name, "without its pod range")
            body = node.body.without(*_POD_RANGE).without(*_POD_RANGES)
            yield Edit(name, node.with_body(body), "release its pod ranges, which a newer Node uses")


def _list_unexplained_ranges(states: ClusterStates) -> set[_Network]:
    """A cluster that was restored from an earlier point does not know every restored Node, and reuses their ranges."""
    nodes = (node for name, node in states.restored("nodes") if not states.has_changed(name))
    return {pod_range for node in nodes for pod_range in _pod_ranges(node)} if states.has_diverged else set()


def _overlaps(node: StoredObject, ranges: Collection[_Network]) -> bool:
    return any(own.overlaps(other) for own in _pod_ranges(node) for other in ranges)


def _is_down(node: StoredObject) -> bool:
    is_unreachable = UNREACHABLE_TAINT in node.body.texts(*_TAINTS, _TAINT_KEY)
    is_unready = condition_status(node.body, _CONDITIONS, "Ready") in ("False", "Unknown")
    return is_unreachable or is_unready or node.is_terminating


def _pod_ranges(node: StoredObject) -> set[_Network]:
    texts = (*node.body.texts(*_POD_RANGE), *node.body.texts(*_POD_RANGES))
    return {ip_network(text, strict=False) for text in texts if text}


def _with_ranges_of(source: StoredObject, node: StoredObject) -> StoredObject:
    """Add the pod ranges that were assigned later. If there are none, return `node` itself."""
    if _pod_ranges(node) or not _pod_ranges(source):
        return node
    body = node.body.with_value(*_POD_RANGE, value=source.body.text(*_POD_RANGE))
    return node.with_body(body.with_value(*_POD_RANGES, value=list(source.body.texts(*_POD_RANGES))))


def _with_marks_of(old: StoredObject | None, node: StoredObject) -> StoredObject:
    """Give a Node that has registered again the labels, taints and cordon of its predecessor.

    A newer cordon is always reverted. The taints of a new Node may be those with which it has registered, so they remain.
    """
    if old is None:
        return node.with_body(node.body.without(*_CORDON))
    own_keys = (*CONDITION_TAINTS, *_ROLES)
    body = node.body.without(*_TAINTS, predicate=lambda taint: not taint.text(_TAINT_KEY).startswith(own_keys))
    if not old.body.is_true(*_CORDON):
        body = body.without(*_CORDON)
    taints = [taint for taint in old.body.parts(*_TAINTS) if not taint.text(_TAINT_KEY).startswith(CONDITION_TAINTS)]
    return _with_marks(node.with_body(body), old.labels, taints)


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


def _keep_node(name: ObjectName, node: StoredObject, states: ClusterStates) -> RuleResults:
    """Keep a Node, its CSINode and its direct owners. The owners of those can be settings that the user wants undone."""
    kept_uids = set()
    for owner in node.owners:
        if (match := _find_new_owner(owner, states)) is not None:
            kept_uids.add(owner.uid)
            yield Edit(match[0], _without_missing_owners(match[1], states), "keep it, because it owns a kept Node")
    csi_name = ObjectName("csinodes", "", name.name)
    if states.has_changed(csi_name) and (csi_node := states.after(csi_name)) is not None:
        yield Edit(csi_name, csi_node, "keep it with its Node")
    taints = [key for key in node.body.texts(*_TAINTS, _TAINT_KEY) if not key.startswith((*CONDITION_TAINTS, *_ROLES))]
    yield Effect(EffectCode.NODE_FORGOTTEN, name, f"tainted {', '.join(taints)}" if taints else "", is_prevented=True)
    yield Edit(name, _without_missing_owners(node, states, kept_uids), "keep it with its labels, taints and pod ranges")


def _find_new_owner(owner: OwnerReference, states: ClusterStates) -> tuple[ObjectName, StoredObject] | None:
    """Return a custom resource that was created later, if the restored definition has the version that it is stored in."""
    for resource in states.resources:
        name = ObjectName(resource, "", owner.name)
        if not name.is_custom or not name.is_in_group(owner.group) or states.existed(name):
            continue
        stored = states.after(name)
        definition = states.before(ObjectName("customresourcedefinitions", "", resource))
        if stored is None or stored.uid != owner.uid or definition is None:
            continue
        if stored.api_version.rpartition("/")[2] in definition.body.texts(*_DEFINED_VERSIONS):
            return name, stored
    return None


def _without_missing_owners(
    stored: StoredObject, states: ClusterStates, kept_uids: Collection[str] = ()
) -> StoredObject:
    """The garbage collector would delete an object whose owners are missing."""
    uids = {owner.uid for owner in stored.owners if owner.uid in kept_uids or states.find_owner(owner, "") is not None}
    body = stored.body.without(METADATA, OWNERS, predicate=lambda owner: owner.text(ObjectField(4, "uid")) not in uids)
    return stored.with_body(body)


def add_control_plane_nodes(states: ClusterStates, machines: Sequence[MachineName]) -> RuleResults:
    """Create the Node of each control-plane machine that no state knows. Its kubelet would register it without a role.

    Another machine's Node serves as the model, and shows that Nodes are named like the machines. A cloud controller
    initializes only a Node that its kubelet has created, so in such a cluster, the Node is only named.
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
        if model.body.text(*_PROVIDER_ID):
            yield Effect(EffectCode.NODE_LOSES_ROLE, name)
            continue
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
