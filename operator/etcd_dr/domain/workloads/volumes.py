"""Protects the data of volumes, and names the volumes that were created, deleted or moved later.

- A volume is protected even if its PersistentVolume is gone from the newer state, because its disk may have been kept.
- A newer PersistentVolume is never copied. Without its claim, Kubernetes would reclaim it.
"""

from __future__ import annotations

import re

from etcd_dr.domain.objects.body import FieldPath, ObjectField
from etcd_dr.domain.objects.stored import METADATA, NAME, SPEC, StoredObject
from etcd_dr.domain.workloads.deletions import PendingDeletions
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

CLAIM_TEMPLATES = (SPEC, ObjectField(4, "volumeClaimTemplates"))
REPLICAS = (SPEC, ObjectField(1, "replicas"))
_DELETING = ("Delete", "Recycle")
_POLICY = (SPEC, ObjectField(5, "persistentVolumeReclaimPolicy"))
_CLAIM = (SPEC, ObjectField(4, "claimRef"))
_CLAIM_NAMESPACE = (*_CLAIM, ObjectField(2, "namespace"))
_CLAIM_NAME = (*_CLAIM, ObjectField(3, "name"))
_CLAIM_UID = (*_CLAIM, ObjectField(4, "uid"))
VOLUME_NAME = (SPEC, ObjectField(3, "volumeName"))
_WHEN_SCALED = (SPEC, ObjectField(10, "persistentVolumeClaimRetentionPolicy"), ObjectField(2, "whenScaled"))
FIRST_ORDINAL = (SPEC, ObjectField(11, "ordinals"), ObjectField(1, "start"))
_ATTACHED_VOLUME = (SPEC, ObjectField(2, "source"), ObjectField(1, "persistentVolumeName"))
_ATTACHED_NODE = (SPEC, ObjectField(3, "nodeName"))
_ORDINAL_SUFFIX = re.compile(r"(.+)-([0-9]+)")
_KeptOrdinals = dict[tuple[str, str], range]


def check_volumes(states: ClusterStates, deletions: PendingDeletions) -> RuleResults:
    kept_ordinals = _find_kept_ordinals(states)
    for name, volume in states.restored("persistentvolumes"):
        body = volume.body
        changes = []
        policy = body.text(*_POLICY)
        if policy in _DELETING and (effect := _find_danger(name, volume, states, deletions, kept_ordinals)):
            yield effect
            body = body.with_value(*_POLICY, value="Retain")
            changes.append(f"change the reclaim policy from {policy} to Retain")
        if (claim := _later_claim(name, volume, states)) is not None:
            yield Effect(EffectCode.VOLUME_REUSED, name, f"claim {claim.namespace}/{claim.name}", is_prevented=True)
            # Without a UID, the reference is a reservation. It does not make Kubernetes reclaim the volume.
            body = body.with_empty(*_CLAIM).with_value(*_CLAIM_NAMESPACE, value=claim.namespace)
            body = body.with_value(*_CLAIM_NAME, value=claim.name)
            changes.append(f"reserve it for claim {claim.namespace}/{claim.name}")
        if changes:
            yield Edit(name, volume.with_body(body), ", and ".join(changes) + _describe_disk(volume))
    yield from _check_unreadable_volumes(states, deletions)
    yield from _check_attachments(states)

    for name, before, after in states.changes("persistentvolumes"):
        if before is not None and after is None:
            yield Effect(EffectCode.VOLUME_RETURNS, name, _describe_claim(before))


def check_forgotten_volumes(states: ClusterStates) -> RuleResults:
    for name, before, after in states.changes("persistentvolumes"):
        if after is not None and (before is None or before.uid != after.uid):
            yield Effect(EffectCode.VOLUME_FORGOTTEN, name, _describe_claim(after))
    for name, before, after in states.changes("persistentvolumeclaims"):
        if after is not None and after.body.text(*VOLUME_NAME) and (before is None or before.uid != after.uid):
            yield Effect(EffectCode.VOLUME_FORGOTTEN, name)


def claim_of(volume: StoredObject) -> ObjectName:
    return ObjectName("persistentvolumeclaims", volume.body.text(*_CLAIM_NAMESPACE), volume.body.text(*_CLAIM_NAME))


def volume_source(volume: StoredObject) -> FieldPath:
    return (SPEC,) if volume.body.is_json else (SPEC, ObjectField(2, "persistentVolumeSource"))


def _describe_disk(volume: StoredObject) -> str:
    """Identify the disk, because a PersistentVolume that was being deleted still vanishes."""
    handle = volume.body.text(*volume_source(volume), ObjectField(22, "csi"), ObjectField(2, "volumeHandle"))
    return f"; its volume handle is {handle}" if handle else ""


def _later_claim(name: ObjectName, volume: StoredObject, states: ClusterStates) -> ObjectName | None:
    """Return the claim that has used a volume that was available to any claim at the restore point."""
    if claim_of(volume).name or not states.has_changed(name) or (newer := states.after(name)) is None:
        return None
    return claim_of(newer) if newer.body.text(*_CLAIM_UID) else None


def _describe_claim(volume: StoredObject) -> str:
    claim = claim_of(volume)
    return f"claim {claim.namespace}/{claim.name}" if claim.name else ""


def _find_kept_ordinals(states: ClusterStates) -> _KeptOrdinals:
    """Return the ordinals of the StatefulSets that delete all other claims, by the claims' namespace and name prefix."""
    ordinals = {}
    for name, stateful_set in states.restored("statefulsets"):
        body = stateful_set.body
        if body.text(*_WHEN_SCALED) == "Delete":
            first = body.number(*FIRST_ORDINAL)
            for template in body.texts(*CLAIM_TEMPLATES, METADATA, NAME):
                ordinals[name.namespace, f"{template}-{name.name}"] = range(first, first + body.number(*REPLICAS))
    return ordinals


def _find_danger(
    name: ObjectName,
    volume: StoredObject,
    states: ClusterStates,
    deletions: PendingDeletions,
    kept_ordinals: _KeptOrdinals,
) -> Effect | None:
    if cause := deletions.cause(name, volume) or _claim_deletion_cause(volume, states, deletions, kept_ordinals):
        return Effect(EffectCode.VOLUME_DELETED, name, cause, is_prevented=True)
    if cause := _later_protection(name, volume, states):
        return Effect(EffectCode.VOLUME_UNPROTECTED, name, cause, is_prevented=True)
    return None


def _claim_deletion_cause(
    volume: StoredObject, states: ClusterStates, deletions: PendingDeletions, kept_ordinals: _KeptOrdinals
) -> str:
    uid = volume.body.text(*_CLAIM_UID)
    if not uid:
        return ""
    name = claim_of(volume)
    claim = states.before(name)
    if name in states.unreadable:
        return "its claim is unreadable"
    if claim is None or claim.uid != uid:
        return f"{_describe_claim(volume)} had been deleted"
    if (match := _ORDINAL_SUFFIX.fullmatch(name.name)) and (name.namespace, match[1]) in kept_ordinals:
        is_surplus = int(match[2]) not in kept_ordinals[name.namespace, match[1]]
        return "its StatefulSet was being scaled down" if is_surplus else deletions.cause(name, claim)
    return deletions.cause(name, claim)


def _later_protection(name: ObjectName, volume: StoredObject, states: ClusterStates) -> str:
    """Return the later change that shows that someone wants to keep the volume's data, or an empty string."""
    if states.has_changed(name):
        newer = states.after(name)
        if newer is None:
            return "its newer version is unreadable" if name in states.unreadable else ""
        if newer.body.text(*_POLICY) == "Retain":
            return "it was set to Retain later"
        newer_claim = newer.body.text(*_CLAIM_UID)
        # After a restore to an earlier point, the volume may not have had its claim yet, or may only be reserved for it.
        if newer_claim != volume.body.text(*_CLAIM_UID) and (newer_claim or not states.has_diverged):
            return "its claim changed later"
    claim = claim_of(volume)
    if states.has_changed(claim) and (before := states.before(claim)) and (after := states.after(claim)):
        return "its claim was detached from an owner later" if set(before.owners) - set(after.owners) else ""
    return ""


def _check_unreadable_volumes(states: ClusterStates, deletions: PendingDeletions) -> RuleResults:
    """Any change to an unreadable volume or its claim may have been a rescue, which the restore would undo."""
    unreadable = {name for name in states.restored_names("persistentvolumes") if states.before(name) is None}
    if not unreadable:
        return
    causes = {name: "it has changed, and is unreadable" for name in unreadable if states.has_changed(name)}
    for claim_name in states.restored_names("persistentvolumeclaims"):
        if (claim := states.before(claim_name)) is None:
            if states.newer_record(claim_name) is not None:
                causes[claim_name] = "it has changed, and is unreadable"
            continue
        name = ObjectName("persistentvolumes", "", claim.body.text(*VOLUME_NAME))
        if name in unreadable and (cause := deletions.cause(claim_name, claim)):
            causes[name] = f"{cause}, and the reclaim policy is unreadable"
    yield from (Effect(EffectCode.VOLUME_ENDANGERED, name, cause) for name, cause in causes.items())


def _check_attachments(states: ClusterStates) -> RuleResults:
    """Kubernetes never detaches a disk whose VolumeAttachment it has forgotten."""
    for _, before, after in states.changes("volumeattachments"):
        if before is None and after is not None:
            name = ObjectName("persistentvolumes", "", after.body.text(*_ATTACHED_VOLUME))
            if states.existed(name):
                yield Effect(EffectCode.VOLUME_ATTACHED, name, f"attached to {after.body.text(*_ATTACHED_NODE)}")
