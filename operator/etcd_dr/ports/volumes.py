"""The protocol for reserving, binding and annotating the PersistentVolumes of a StatefulSet.

- Volumes are never deleted. A volume's reclaim policy is set to Retain before its PVC is removed.
- A volume is bound only to its previous PVC. NodeFault is raised if the volume is missing or belongs to another PVC.
- Every operation is idempotent. Failures raise KubernetesError, and concurrent updates raise ResourceConflict.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol


class Volumes(Protocol):
    """Manages the volumes of one StatefulSet. The owner must close it."""

    def reserve(self, volume: str, claim: str) -> None:
        """Reserve the volume for the next PVC with this name, regardless of who creates the PVC."""

    def bind(self, volume: str, claim: str) -> str:
        """Take the next steps to bind the volume to the PVC, without waiting.

        Returns a description of the pending step, or an empty string once the volume is bound. Stop etcd first, because
        a PVC that is bound to another volume is deleted and recreated.
        """

    def release(self, volume: str, claim: str) -> str:
        """Take the next steps to remove the volume's binding and reservation, without waiting.

        Returns a description of the pending step, or an empty string once the volume is released.
        """

    def bound_to(self, claim: str) -> str:
        """Return the name of the PVC's volume, or an empty string if the PVC is unbound or missing."""

    def annotate(self, volume: str, notes: Mapping[str, str]) -> None:
        """Set annotations on the volume if it exists. An empty value removes the annotation."""

    def close(self) -> None: ...
