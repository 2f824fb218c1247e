"""Rebinds a StatefulSet's PVC to the PersistentVolume that it used before.

- The volume is reserved by giving its `claimRef` a name but no UID, so that only a PVC with that name can bind to it.
  See "Reserving a PersistentVolume" in the Kubernetes documentation.
- The PVC must be recreated, because the volume of an existing PVC cannot be changed. etcd-dr creates the new PVC
  itself, because the StatefulSet controller creates a PVC only when it creates a pod. If the controller happens to
  create the PVC first, that PVC still binds to the reserved volume.
- Kubernetes does not delete a PVC while a scheduled pod uses it (pvc-protection). To let the deletion finish, etcd-dr
  deletes its own utility pods, but never other pods.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from etcd_dr.adapters.pods.statefulset import VOLUMES_PATH, StatefulSetApi
from etcd_dr.domain.pods.statefulset import STATEFULSET_LABEL, Document
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import NodeFault, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

_PVCS = "persistentvolumeclaims"
_NONEXISTENT_PVC_UID = "00000000-0000-0000-0000-000000000000"
_RETAIN = {"persistentVolumeReclaimPolicy": "Retain"}


class StatefulSetVolumes:
    def __init__(self, statefulset: StatefulSetApi) -> None:
        self._statefulset = statefulset
        self._api = statefulset.api

    def close(self) -> None:
        self._statefulset.close()

    def bound_to(self, claim: str) -> str:
        pvc = self._statefulset.find(_PVCS, claim)
        return str(pvc["spec"].get("volumeName") or "") if pvc else ""

    def annotate(self, volume: str, notes: Mapping[str, str]) -> None:
        with suppress(ResourceMissing):
            annotations = {name: text or None for name, text in notes.items()}
            self._api.merge(f"{VOLUMES_PATH}/{volume}", {"metadata": {"annotations": annotations}})

    def reserve(self, volume: str, claim: str) -> None:
        self._reserve(volume, claim)

    def bind(self, volume: str, claim: str) -> str:
        reserved, pvc = self._reserve(volume, claim)
        if pvc is None:
            self._create_pvc(claim, reserved)
        elif pvc["metadata"].get("deletionTimestamp") or not _belongs_to(reserved, pvc):
            return self._delete_pvc(pvc)
        elif pvc["status"].get("phase") == "Bound":
            return ""
        return f"PVC {claim} is not bound yet"

    def release(self, volume: str, claim: str) -> str:
        try:
            document = self._api.get(f"{VOLUMES_PATH}/{volume}")
        except ResourceMissing:
            return ""
        claim_ref = document["spec"].get("claimRef") or {}
        pvc = self._statefulset.find(_PVCS, claim)
        if pvc is not None and _belongs_to(document, pvc):
            return self._delete_pvc(pvc)
        if (claim_ref.get("namespace"), claim_ref.get("name"), claim_ref.get("uid")) == (
            self._statefulset.namespace,
            claim,
            None,
        ):
            self._patch_volume(document, {"claimRef": {"uid": _NONEXISTENT_PVC_UID}})
        return ""

    def _patch_volume(self, volume: Document, spec: Document) -> Document:
        precondition = {"resourceVersion": volume["metadata"]["resourceVersion"]}
        return self._api.merge(f"{VOLUMES_PATH}/{volume['metadata']['name']}", {"metadata": precondition, "spec": spec})

    def _reserve(self, name: str, claim: str) -> tuple[Document, Document | None]:
        """Reserve a PersistentVolume for a PVC, and return both objects. The PVC is None if it does not exist.

        The volume must be read before the PVC. Otherwise, a binding created between the two reads could be missed and
        overwritten.
        """
        try:
            volume: Document = self._api.get(f"{VOLUMES_PATH}/{name}")
        except ResourceMissing as error:
            raise _volume_unavailable_error(name, "the PersistentVolume no longer exists") from error
        claim_ref = volume["spec"].get("claimRef") or {}
        if (claim_ref.get("namespace"), claim_ref.get("name")) != (self._statefulset.namespace, claim):
            if claim_ref:
                message = (
                    f"the PersistentVolume is now assigned to PVC {claim_ref['namespace']}/{claim_ref['name']}, so its "
                    "data may have been modified"
                )
            else:
                message = "the PersistentVolume is no longer reserved, so its data may have been modified"
            raise _volume_unavailable_error(name, message)
        pvc = self._statefulset.find(_PVCS, claim)
        if claim_ref.get("uid") and (pvc is None or not _belongs_to(volume, pvc)):
            volume = self._patch_volume(volume, {"claimRef": {"uid": None, "resourceVersion": None}, **_RETAIN})
        return volume, pvc

    def _delete_pvc(self, claim: Document) -> str:
        """Delete a PVC and the utility pods that use it, and return a progress message.

        The PersistentVolume that is bound to the PVC is retained.
        """
        name = claim["metadata"]["name"]
        pod_names = []
        if volume := claim["spec"].get("volumeName"):
            with suppress(ResourceMissing):
                self._api.merge(f"{VOLUMES_PATH}/{volume}", {"spec": _RETAIN})
        with suppress(ResourceMissing):
            self._api.delete(self._statefulset.path_of(_PVCS, name), uid=claim["metadata"]["uid"])
        for page in self._api.pages(self._statefulset.path_of("pods")):
            for pod in page["items"]:
                metadata = pod["metadata"]
                mounted = pod["spec"].get("volumes") or ()
                claims = (source.get("persistentVolumeClaim", {}).get("claimName") for source in mounted)
                if name not in claims or not pod["spec"].get("nodeName"):
                    continue
                pod_names.append(metadata["name"])
                if STATEFULSET_LABEL in metadata.get("labels", {}) and not metadata.get("deletionTimestamp"):
                    with suppress(ResourceMissing):
                        self._api.delete(self._statefulset.path_of("pods", metadata["name"]), uid=metadata["uid"])

        message = f"PVC {name} has not been deleted yet"
        if pod_names:
            message += f" (in use by {singular_or_plural(len(pod_names), 'pod', 'pods')} {', '.join(pod_names)})"
        return message

    def _create_pvc(self, name: str, volume: Document) -> None:
        """Create a PVC that matches an existing PersistentVolume.

        The storage class and size are copied from the volume, because the StatefulSet's claim template may have changed
        since the volume was created.
        """
        statefulset = self._statefulset.statefulset()
        volume_spec = volume["spec"]
        if statefulset is None:
            raise NodeFault(
                "the StatefulSet no longer exists",
                subject=f"StatefulSet {self._statefulset}",
                next_step="Recreate the StatefulSet, then resume the recovery.",
            )
        templates = statefulset.spec.get("volumeClaimTemplates") or ()
        matching = (
            entry["metadata"]
            for entry in templates
            if name.startswith(f"{entry['metadata']['name']}-{statefulset.name}-")
        )
        template: Document = next(matching, {})
        labels = template.get("labels", {}) | statefulset.spec["selector"].get("matchLabels", {})
        spec = {
            "volumeName": volume["metadata"]["name"],
            "storageClassName": volume_spec.get("storageClassName", ""),
            "accessModes": volume_spec["accessModes"],
            "resources": {"requests": volume_spec["capacity"]},
        }
        metadata = {"name": name, "labels": labels, "annotations": template.get("annotations", {})}
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
        self._api.create(self._statefulset.path_of(_PVCS), claim)


def _belongs_to(volume: Document, claim: Document) -> bool:
    """Return whether a volume and a PVC are bound to each other or are in the process of being bound.

    During binding, Kubernetes updates the volume before it updates the PVC.
    """
    uid = (volume["spec"].get("claimRef") or {}).get("uid")
    requests_volume = claim["spec"].get("volumeName") == volume["metadata"]["name"]
    return bool(uid == claim["metadata"]["uid"] or (requests_volume and not uid))


def _volume_unavailable_error(name: str, message: str) -> NodeFault:
    return NodeFault(
        message,
        subject=f"PersistentVolume {name}",
        next_step=hint(
            "Check the state of the volume:",
            ShellCommand(f"kubectl describe persistentvolume {name}"),
            "Then abort the recovery and create a new plan.",
        ),
    )
