"""Gives a claim of a StatefulSet a volume back that it had before (ports/volumes.py).

- A volume whose `claimRef` has a name and no uid is reserved: only a claim of that name is bound to it (Kubernetes,
  "Reserving a PersistentVolume").
- A claim's volume cannot be changed, so the claim is made anew. The set may be faster, and its claim gets the reserved
  volume as well; but it makes none for a pod that it has not made yet.
- A claim stays while a scheduled pod names it (pvc-protection). Our keepers are deleted for that, and no other pod.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from etcd_dr.adapters.kubernetes.statefulset import VOLUMES, StatefulSetApi
from etcd_dr.adapters.platforms.keeper import KEEPER_OF
from etcd_dr.domain.nodes.statefulset import Document
from etcd_dr.domain.text import for_count
from etcd_dr.errors import NodeFault, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

_CLAIMS = "persistentvolumeclaims"
_NO_CLAIM = "00000000-0000-0000-0000-000000000000"
_RETAIN = {"persistentVolumeReclaimPolicy": "Retain"}


class SetVolumes:
    """Implements ports.volumes.Volumes."""

    def __init__(self, statefulset: StatefulSetApi) -> None:
        self._set = statefulset
        self._api = statefulset.api

    def close(self) -> None:
        self._set.close()

    def bound_to(self, claim: str) -> str:
        found = self._set.find(_CLAIMS, claim)
        return str(found["spec"].get("volumeName") or "") if found else ""

    def annotate(self, volume: str, notes: Mapping[str, str]) -> None:
        with suppress(ResourceMissing):
            annotations = {name: text or None for name, text in notes.items()}
            self._api.merge(f"{VOLUMES}/{volume}", {"metadata": {"annotations": annotations}})

    def reserve(self, volume: str, claim: str) -> None:
        self._reserve(volume, claim)

    def bind(self, volume: str, claim: str) -> str:
        wanted, present = self._reserve(volume, claim)
        if present is None:
            self._make_claim(claim, wanted)
        elif present["metadata"].get("deletionTimestamp") or not _belongs_to(wanted, present):
            return self._delete(present)
        elif present["status"].get("phase") == "Bound":
            return ""
        return f"PVC {claim} is not bound yet"

    def release(self, volume: str, claim: str) -> str:
        try:
            found = self._api.get(f"{VOLUMES}/{volume}")
        except ResourceMissing:
            return ""
        named = found["spec"].get("claimRef") or {}
        present = self._set.find(_CLAIMS, claim)
        if present is not None and _belongs_to(found, present):
            return self._delete(present)
        if (named.get("namespace"), named.get("name"), named.get("uid")) == (self._set.namespace, claim, None):
            self._change(found, {"claimRef": {"uid": _NO_CLAIM}})
        return ""

    def _change(self, volume: Document, spec: Document) -> Document:
        unchanged = {"resourceVersion": volume["metadata"]["resourceVersion"]}
        return self._api.merge(f"{VOLUMES}/{volume['metadata']['name']}", {"metadata": unchanged, "spec": spec})

    def _reserve(self, name: str, claim: str) -> tuple[Document, Document | None]:
        """Return the volume and the claim, which is read later: a volume that was bound in between is not taken from it."""
        try:
            volume: Document = self._api.get(f"{VOLUMES}/{name}")
        except ResourceMissing as error:
            raise _not_free(name, "the PersistentVolume no longer exists") from error
        named = volume["spec"].get("claimRef") or {}
        if (named.get("namespace"), named.get("name")) != (self._set.namespace, claim):
            message = (
                (
                    f"the PersistentVolume is now assigned to PVC {named['namespace']}/{named['name']}, so its data "
                    "may have been modified"
                )
                if named
                else "the PersistentVolume is no longer reserved, so its data may have been modified"
            )
            raise _not_free(name, message)
        present = self._set.find(_CLAIMS, claim)
        if named.get("uid") and (present is None or not _belongs_to(volume, present)):
            volume = self._change(volume, {"claimRef": {"uid": None, "resourceVersion": None}, **_RETAIN})
        return volume, present

    def _delete(self, claim: Document) -> str:
        """Delete a claim and the keepers on it, and keep its volume. Return what is waited for."""
        name = claim["metadata"]["name"]
        users = []
        if volume := claim["spec"].get("volumeName"):
            with suppress(ResourceMissing):
                self._api.merge(f"{VOLUMES}/{volume}", {"spec": _RETAIN})
        with suppress(ResourceMissing):
            self._api.delete(self._set.path_of(_CLAIMS, name), uid=claim["metadata"]["uid"])
        for page in self._api.pages(self._set.path_of("pods")):
            for pod in page["items"]:
                metadata = pod["metadata"]
                mounted = pod["spec"].get("volumes") or ()
                claims = (each.get("persistentVolumeClaim", {}).get("claimName") for each in mounted)
                if name not in claims or not pod["spec"].get("nodeName"):
                    continue
                users.append(metadata["name"])
                if KEEPER_OF in metadata.get("labels", {}) and not metadata.get("deletionTimestamp"):
                    with suppress(ResourceMissing):
                        self._api.delete(self._set.path_of("pods", metadata["name"]), uid=metadata["uid"])
        return f"PVC {name} has not been deleted yet" + (
            f" (in use by {for_count(len(users), 'pod', 'pods')} {', '.join(users)})" if users else ""
        )

    def _make_claim(self, name: str, volume: Document) -> None:
        """Make it as the set would, with the class and the size of the volume: the template's may have changed since."""
        found = self._set.statefulset()
        has = volume["spec"]
        if found is None:
            raise NodeFault(
                "the StatefulSet no longer exists",
                subject=f"StatefulSet {self._set}",
                next_step="Recreate the StatefulSet, then resume the recovery.",
            )
        templates = found.spec.get("volumeClaimTemplates") or ()
        own = (each["metadata"] for each in templates if name.startswith(f"{each['metadata']['name']}-{found.name}-"))
        template: Document = next(own, {})
        labels = template.get("labels", {}) | found.spec["selector"].get("matchLabels", {})
        spec = {
            "volumeName": volume["metadata"]["name"],
            "storageClassName": has.get("storageClassName", ""),
            "accessModes": has["accessModes"],
            "resources": {"requests": has["capacity"]},
        }
        metadata = {"name": name, "labels": labels, "annotations": template.get("annotations", {})}
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
        self._api.create(self._set.path_of(_CLAIMS), claim)


def _belongs_to(volume: Document, claim: Document) -> bool:
    """Whether the two are bound, or are being bound: the controller writes the volume first, and the claim after it."""
    uid = (volume["spec"].get("claimRef") or {}).get("uid")
    is_named = claim["spec"].get("volumeName") == volume["metadata"]["name"]
    return bool(uid == claim["metadata"]["uid"] or (is_named and not uid))


def _not_free(name: str, why: str) -> NodeFault:
    return NodeFault(
        why,
        subject=f"PersistentVolume {name}",
        next_step=hint(
            "Check the state of the volume:",
            ShellCommand(f"kubectl describe persistentvolume {name}"),
            "Then abort the recovery and create a new plan.",
        ),
    )
