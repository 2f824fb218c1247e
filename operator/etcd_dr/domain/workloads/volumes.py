"""Keeps Kubernetes from deleting the data of a volume, and names the volumes that were created or deleted later.

- A volume is protected even if its PersistentVolume is gone from the newer state, because its disk may have been kept.
- A newer PersistentVolume is never copied. Without its claim, Kubernetes would reclaim it.
"""

from __future__ import annotations

import re

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import METADATA, NAME, SPEC, StoredObject
from etcd_dr.domain.workloads.deletions import PendingDeletions
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

CLAIM_TEMPLATES = (SPEC, ObjectField(4, "volumeClaimTemplates"))
REPLICAS = (SPEC, ObjectField(1, "replicas"))
_POLICY = (SPEC, ObjectField(5, "persistentVolumeReclaimPolicy"))
_CLAIM = (SPEC, ObjectField(4, "claimRef"))
_CLAIM_UID = (*_CLAIM, ObjectField(4, "uid"))
_VOLUME_NAME = (SPEC, ObjectField(3, "volumeName"))
_WHEN_SCALED = (SPEC, ObjectField(10, "persistentVolumeClaimRetentionPolicy"), ObjectField(2, "whenScaled"))
_FIRST_ORDINAL = (SPEC, ObjectField(11, "ordinals"), ObjectField(1, "start"))
_ORDINAL_SUFFIX = re.compile(r"(.+)-([0-9]+)")
_KeptOrdinals = dict[tuple[str, str], range]


def check_volumes(states: ClusterStates, deletions: PendingDeletions) -> RuleResults:
    kept_ordinals = _find_kept_ordinals(states)
    for name, volume in states.restored("persistentvolumes"):
        policy = volume.body.text(*_POLICY)
        if policy not in ("Delete", "Recycle"):
            continue
        if cause := _deletion_cause(volume, states, deletions, kept_ordinals):
            yield Effect(EffectCode.VOLUME_DELETED, name, cause, is_prevented=True)
        elif cause := _later_protection(name, volume, states):
            yield Effect(EffectCode.VOLUME_UNPROTECTED, name, cause, is_prevented=True)
        else:
            continue
        retained = volume.with_body(volume.body.with_value(*_POLICY, value="Retain"))
        yield Edit(name, retained, f"change the reclaim policy from {policy} to Retain")
    yield from _check_encrypted_volumes(states, deletions)

    for name, before, after in states.changes("persistentvolumes"):
        if after is not None and (before is None or before.uid != after.uid):
            yield Effect(EffectCode.VOLUME_FORGOTTEN, name, _describe_claim(after))
        elif before is not None and after is None:
            yield Effect(EffectCode.VOLUME_RETURNS, name, _describe_claim(before))
    for name, before, after in states.changes("persistentvolumeclaims"):
        if after is not None and after.body.text(*_VOLUME_NAME) and (before is None or before.uid != after.uid):
            yield Effect(EffectCode.VOLUME_FORGOTTEN, name)


def _claim_of(volume: StoredObject) -> ObjectName:
    namespace = volume.body.text(*_CLAIM, ObjectField(2, "namespace"))
    return ObjectName("persistentvolumeclaims", namespace, volume.body.text(*_CLAIM, ObjectField(3, "name")))


def _describe_claim(volume: StoredObject) -> str:
    claim = _claim_of(volume)
    return f"claim {claim.namespace}/{claim.name}" if claim.name else ""


def _find_kept_ordinals(states: ClusterStates) -> _KeptOrdinals:
    """Return the ordinals of the StatefulSets that delete all other claims, by the claims' namespace and name prefix."""
    ordinals = {}
    for name, stateful_set in states.restored("statefulsets"):
        body = stateful_set.body
        if body.text(*_WHEN_SCALED) == "Delete":
            first = body.number(*_FIRST_ORDINAL)
            for template in body.texts(*CLAIM_TEMPLATES, METADATA, NAME):
                ordinals[name.namespace, f"{template}-{name.name}"] = range(first, first + body.number(*REPLICAS))
    return ordinals


def _deletion_cause(
    volume: StoredObject, states: ClusterStates, deletions: PendingDeletions, kept_ordinals: _KeptOrdinals
) -> str:
    if volume.is_terminating:
        return "it was being deleted"
    uid = volume.body.text(*_CLAIM_UID)
    if not uid:
        return ""
    name = _claim_of(volume)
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
            return ""
        if newer.body.text(*_POLICY) == "Retain":
            return "it was set to Retain later"
        if newer.body.text(*_CLAIM_UID) != volume.body.text(*_CLAIM_UID):
            return "its claim changed later"
    claim = _claim_of(volume)
    if states.has_changed(claim) and (before := states.before(claim)) and (after := states.after(claim)):
        return "its claim was detached from an owner later" if set(before.owners) - set(after.owners) else ""
    return ""


def _check_encrypted_volumes(states: ClusterStates, deletions: PendingDeletions) -> RuleResults:
    encrypted = {name for name in states.unreadable if name.resource == "persistentvolumes"}
    for claim_name, claim in states.restored("persistentvolumeclaims") if encrypted else ():
        name = ObjectName("persistentvolumes", "", claim.body.text(*_VOLUME_NAME))
        if name in encrypted and (cause := deletions.cause(claim_name, claim)):
            yield Effect(EffectCode.VOLUME_DELETED, name, f"{cause}, and the reclaim policy is unreadable")
