"""A scripted provisioner of network disks, and a controller that finishes pending deletions."""

from __future__ import annotations

from comparison.api import Api, Object, View, is_terminating, name_of, namespace_of, uid_of
from comparison.world import World

DRIVER = "disks.example.org"
FINALIZER = "example.org/last-backup"
IMMEDIATE = "immediate"
ON_FIRST_USE = "on-first-use"
SIZE = {"storage": "1Gi"}


def create_storage_classes(api: Api) -> None:
    for name, mode in ((IMMEDIATE, "Immediate"), (ON_FIRST_USE, "WaitForFirstConsumer")):
        api.create("storageclasses", {"metadata": {"name": name}, "provisioner": DRIVER, "volumeBindingMode": mode})


def create_volume(api: Api, world: World, name: str, *, is_durable: bool = True, **spec: object) -> None:
    """Create a disk and a PersistentVolume, which have the same name."""
    metadata = {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}}
    source = {"capacity": SIZE, "accessModes": ["ReadWriteOnce"], "csi": {"driver": DRIVER, "volumeHandle": name}}
    world.disks[name] = is_durable
    document = {"metadata": metadata, "spec": {"persistentVolumeReclaimPolicy": "Delete", **source, **spec}}
    api.create("persistentvolumes", document)


def find_claims(pod: Object, view: View) -> list[Object | None]:
    claims = []
    for volume in pod["spec"].get("volumes", ()):
        name = volume.get("persistentVolumeClaim", {}).get("claimName", f"{name_of(pod)}-{volume['name']}")
        claims.append(view.get("persistentvolumeclaims", name, namespace_of(pod)))
    return claims


def find_disks(pod: Object, view: View) -> list[str]:
    """Return the disks that a pod mounts. A claim that is missing or unbound has an empty name."""
    return [claim["spec"].get("volumeName", "") if claim else "" for claim in find_claims(pod, view)]


def run_storage(api: Api, view: View, world: World) -> None:
    for claim in view.list("persistentvolumeclaims"):
        _provision(api, view, world, claim)
    for volume in view.list("persistentvolumes"):
        if volume["status"]["phase"] == "Released" and volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete":
            world.disks.pop(name_of(volume), None)
            api.delete("persistentvolumes", volume)
    for resource in ("configmaps", "persistentvolumeclaims"):
        for item in filter(is_terminating, view.list(resource)):
            is_held = f"{namespace_of(item)}/{name_of(item)}" in world.held_deletions and not world.finishes_work
            if FINALIZER in item["metadata"].get("finalizers", ()) and not is_held:
                api.patch(resource, item, {"metadata": {"finalizers": None}})


def _provision(api: Api, view: View, world: World, claim: Object) -> None:
    storage_class = claim["spec"]["storageClassName"]
    has_node = "volume.kubernetes.io/selected-node" in claim["metadata"].get("annotations", {})
    is_due = storage_class == IMMEDIATE or (storage_class == ON_FIRST_USE and has_node)
    name = f"{namespace_of(claim)}-{name_of(claim)}-{uid_of(claim)[:8]}"
    if is_due and not claim["spec"].get("volumeName") and view.get("persistentvolumes", name) is None:
        is_ephemeral = any(owner["kind"] == "Pod" for owner in claim["metadata"].get("ownerReferences", ()))
        reference = {"namespace": namespace_of(claim), "name": name_of(claim), "uid": uid_of(claim)}
        create_volume(api, world, name, is_durable=not is_ephemeral, storageClassName=storage_class, claimRef=reference)
