"""A fake Kubernetes API for the PVCs and persistent volumes of an etcd StatefulSet."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

from builders.planning import PlanningHarness
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.reports import with_statefulset
from etcd_dr.domain.pods.statefulset import ABANDONED_ANNOTATION
from etcd_dr.errors import ApiUnreachable, Failure, ResourceMissing
from fakes.control_plane import FakeNode
from fakes.statefulset import Document, StatefulSetDocuments

ALL_PODS = ("etcd-0", "etcd-1", "etcd-2")


class FakeVolumeApi:
    """Turns the members of `planning` into pods. Pod etcd-N has used volume pv-N for 30 days. PVCs bind immediately."""

    namespace = "shop"

    def __init__(self, planning: PlanningHarness) -> None:
        planning.set_members(*ALL_PODS)
        self.data_by_volume = {f"pv-{ordinal}": planning.node(pod).data for ordinal, pod in enumerate(ALL_PODS)}
        self.can_list_volumes = True
        self.failing_write: int | None = None
        """The number of the one write request that fails, starting at 1."""
        self._planning = planning
        self._documents = StatefulSetDocuments()
        self._has_statefulset = True
        self._write_count = 0
        for pod in ALL_PODS:
            node = planning.node(pod)
            node._report = partial(self._inspect_pod, node._report)  # type: ignore[method-assign]
            node.on_start = self._start_member
            node.on_stop = self._stop_member

    def recreate_pvcs(
        self, *pods: str, hours_ago: float = 0.1, volume_prefix: str = "new", running_at_revision: int | None = None
    ) -> None:
        """Release the volume of each pod etcd-N, and bind a new PVC to the empty volume `<volume_prefix>-N`.

        The members exit, unless `running_at_revision` specifies the revision that they have reached on the new volumes.
        """
        released_at = self._planning.clock.now() - timedelta(hours=hours_ago)
        for pod in pods:
            old_volume = self._documents.volumes[self._documents.claims[f"data-{pod}"]["spec"]["volumeName"]]
            self._documents.make_claim(pod, f"{volume_prefix}-{pod[-1]}", days=hours_ago / 24, policy="Delete")
            old_volume["status"]["lastPhaseTransitionTime"] = released_at.isoformat()
            if running_at_revision is None:
                self._planning.wipe(pod)
            else:
                self._planning.update_data(pod, revision=running_at_revision)
                self._planning.member(pod).revision = running_at_revision

    def delete_namespace(self) -> None:
        self.recreate_pvcs(*ALL_PODS, volume_prefix="last")
        self._documents.claims = {}
        self._has_statefulset = False

    def delete_volume(self, name: str) -> None:
        del self._documents.volumes[name]

    @property
    def bound(self) -> list[str]:
        """The names of the bound volumes, in pod order."""
        return [pvc["spec"]["volumeName"] for _, pvc in sorted(self._documents.claims.items())]

    @property
    def abandoned(self) -> list[str]:
        """The names of the volumes that are marked as abandoned."""
        return [
            name
            for name, volume in self._documents.volumes.items()
            if ABANDONED_ANNOTATION in volume["metadata"].get("annotations", ())
        ]

    # The client interface that StatefulSetApi uses

    def get(self, path: str) -> Document:
        *_, resource, name = path.split("/")
        objects = {"statefulsets": {"etcd": self._documents.document}, "persistentvolumes": self._documents.volumes}
        document = objects.get(resource, self._documents.claims).get(name)
        if document is None:
            raise ResourceMissing(path)
        document["metadata"]["resourceVersion"] = "1"
        return copy.deepcopy(document) | {"spec": {"accessModes": [], "capacity": {}} | document["spec"]}

    def pages(self, path: str) -> Iterator[Document]:
        yield {"items": []}

    def merge(self, path: str, change: Document) -> Document:
        self._count_write()
        volume = _apply_merge_patch(self.get(path), change)
        self._documents.volumes[path.rpartition("/")[2]] = volume
        return dict(volume)

    def delete(self, path: str, *, uid: str) -> None:
        self._count_write()
        pvc = self._documents.claims.pop(path.rpartition("/")[2])
        node = self._node_of(pvc)
        volume = pvc["spec"]["volumeName"]
        assert uid == pvc["metadata"]["uid"]
        assert not node.is_running
        assert self._documents.volumes[volume]["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        self.data_by_volume[volume] = node.data
        node.data = None

    def create(self, path: str, pvc: Document) -> None:
        self._count_write()
        name = pvc["metadata"]["name"]
        volume = pvc["spec"]["volumeName"]
        metadata = self._documents.metadata(name, days=0)
        metadata["uid"] = self._planning.tokens.token()
        claim_ref = self._documents.volumes[volume]["spec"]["claimRef"]
        assert "uid" not in claim_ref
        claim_ref["uid"] = metadata["uid"]
        self._documents.claims[name] = {**pvc, "metadata": metadata, "status": {"phase": "Bound"}}
        self._node_of(pvc).data = self.data_by_volume[volume]

    def close(self) -> None:
        pass

    def _count_write(self) -> None:
        self._write_count += 1
        if self._write_count == self.failing_write:
            raise ApiUnreachable("connection lost")

    def _node_of(self, pvc: Document) -> FakeNode:
        return self._planning.node(pvc["metadata"]["name"].removeprefix("data-"))

    def _inspect_pod(self, inspect_node: Callable[[], NodeReport]) -> NodeReport:
        pods = self._documents.report()
        if not self._has_statefulset:
            pods = replace(pods, statefulset=None)
        if not self.can_list_volumes:
            pods = replace(pods, volumes=ProbeResult.failed(Failure("kubernetes.denied", "forbidden")))
        return with_statefulset(inspect_node(), pods)

    def _start_member(self, node: FakeNode) -> None:
        member = self._planning.member(node.name)
        member.start()
        member.revision = node.data.revision if node.data else None

    def _stop_member(self, node: FakeNode) -> None:
        self._planning.member(node.name).stop()


def _apply_merge_patch(original: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    patched = {key: _apply_merge_patch(original.get(key, {}), value) for key, value in patch.items()}
    return {key: value for key, value in (original | patched).items() if value is not None}
