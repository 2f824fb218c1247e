"""The protocol for reserving, binding and annotating the PersistentVolumes of a StatefulSet.

- Volumes are never deleted. A volume's reclaim policy is set to Retain before its PVC is removed.
- A volume can be bound only to the PVC that it previously belonged to. NodeFault is raised if the volume is missing or
  belongs to another PVC.
- Every operation is idempotent. An operation raises ResourceConflict if it conflicts with a concurrent update, and
  KubernetesError if it fails.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol, runtime_checkable


@runtime_checkable
class Volumes(Protocol):
    """Manages the volumes of one StatefulSet. Call `close` when done."""

    def reserve(self, volume: str, claim: str) -> None:
        """Reserve the volume for the next PVC named `claim`, regardless of which client creates it."""

    def bind(self, volume: str, claim: str) -> str:
        """Start or continue binding the volume to the PVC, without waiting for the binding to complete.

        Returns a description of the pending step, or an empty string once the volume is bound. Stop etcd before calling
        this method, because the PVC is deleted and recreated if it is bound to another volume.
        """

    def release(self, volume: str, claim: str) -> str:
        """Unbind the volume and remove its reservation, without waiting for completion.

        Call repeatedly. Returns a description of the pending step, or an empty string once the volume is released.
        """

    def bound_to(self, claim: str) -> str:
        """Return the name of the PVC's volume, or an empty string if the PVC is unbound or missing."""

    def annotate(self, volume: str, notes: Mapping[str, str]) -> None:
        """Set annotations on the volume if it exists. An empty value removes the annotation."""

    def close(self) -> None: ...
