"""The consequences of a restore for workloads, as they are stored in plans, journals and reports."""

from __future__ import annotations

import hashlib
from enum import StrEnum
from typing import Self

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.sealed import hide_text

DATA_DESTRUCTION_CHECK = "workloads.data"


class EffectCode(StrEnum):
    """The kinds of consequences, starting with the most harmful."""

    VOLUME_DELETED = "volume.deleted"
    RESOURCE_DELETED = "resource.deleted"
    VOLUME_ENDANGERED = "volume.endangered"
    POD_OVERLAPS = "pod.overlaps"
    DOWNGRADED = "workload.downgraded"
    VOLUME_REUSED = "volume.reused"
    VOLUME_UNPROTECTED = "volume.unprotected"
    DELETION_RESUMES = "deletion.resumes"
    UNREADABLE = "object.unreadable"
    WORK_REPEATS = "work.repeats"
    WORK_MAY_REPEAT = "work.may_repeat"
    RESULT_REVERTED = "work.result_reverted"
    WORKLOAD_REMOVED = "workload.removed"
    SCALED_DOWN = "workload.scaled_down"
    IMAGE_REVERTED = "image.reverted"
    WORKLOAD_RETURNS = "workload.returns"
    VOLUME_ATTACHED = "volume.attached"
    WEBHOOK_STRANDED = "webhook.stranded"
    POD_STRANDED = "pod.stranded"
    NODE_FORGOTTEN = "node.forgotten"
    NODE_LOSES_ROLE = "node.loses_role"
    NODE_RETURNS = "node.returns"
    VOLUME_FORGOTTEN = "volume.forgotten"
    VOLUME_RETURNS = "volume.returns"
    SECRET_FORGOTTEN = "secret.forgotten"  # noqa: S105 - not a password
    FINALIZER_FORGOTTEN = "finalizer.forgotten"
    OPERATOR_REVERTED = "operator.reverted"
    SUSPENSION_REVERTED = "suspension.reverted"
    SCALED_UP = "workload.scaled_up"


DESTRUCTIVE_EFFECTS = (
    EffectCode.VOLUME_DELETED,
    EffectCode.RESOURCE_DELETED,
    EffectCode.VOLUME_ENDANGERED,
    EffectCode.POD_OVERLAPS,
    EffectCode.DOWNGRADED,
)


class _ImpactRecord(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class AffectedObject(_ImpactRecord):
    resource: str = Field(description="the resource type as used by `kubectl get`")
    namespace: str = ""
    name: str
    detail: str = ""
    etcd_prefix: str = Field(default="", description="set only if several Kubernetes clusters share this etcd")


class EffectGroup(_ImpactRecord):
    """The objects for which a restore has the same consequence."""

    code: str
    is_prevented: bool = Field(description="whether etcd-dr prevents the consequence")
    count: int
    objects: tuple[AffectedObject, ...]


class WithheldObjects(_ImpactRecord):
    """A summary that replaces the lists of objects in a record without object names."""

    edits: int = Field(description="the number of changes to the restored data")
    destroyed_digest: str = Field(description="a digest of the list of objects whose data outside etcd is deleted")


class WorkloadImpact(_ImpactRecord):
    """The result of comparing a restore point with the newest readable state of the same cluster."""

    compared_with: str = Field(default="", description="the newer state; empty if there is none")
    source_flags: str = Field(default="", description="the flags that select the newer state, if it is in the store")
    effects: tuple[EffectGroup, ...] = Field(default=(), description="ordered by harm")
    edits: tuple[AffectedObject, ...] = Field(default=(), description="the changes to the restored data")
    other_changes: dict[str, int] = Field(
        default_factory=dict, description="the number of other changed objects, by resource type"
    )
    notes: tuple[str, ...] = ()
    withheld: WithheldObjects | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        description="set if the record is from a store that must not have the names of the objects",
    )

    def unprevented(self, *codes: EffectCode) -> list[AffectedObject]:
        groups = (group for group in self.effects if group.code in codes and not group.is_prevented)
        return [affected for group in groups for affected in group.objects]

    @property
    def destroyed(self) -> list[AffectedObject]:
        """The objects whose data outside etcd would or could be deleted or damaged."""
        return self.unprevented(*DESTRUCTIVE_EFFECTS)

    @property
    def destroyed_digest(self) -> str:
        if self.withheld is not None:
            return self.withheld.destroyed_digest
        return hashlib.sha256("\n".join(sorted(obj.model_dump_json() for obj in self.destroyed)).encode()).hexdigest()

    def without_names(self) -> Self:
        """Return a copy with only the number of objects in each list. The notes can quote any error."""
        notes = tuple(map(hide_text, self.notes))
        if not (self.effects or self.edits or self.other_changes) or self.withheld is not None:
            return self.model_copy(update={"notes": notes})
        return self.model_copy(
            update={
                "notes": notes,
                "effects": tuple(group.model_copy(update={"objects": ()}) for group in self.effects),
                "edits": (),
                "other_changes": {},
                "withheld": WithheldObjects(edits=len(self.edits), destroyed_digest=self.destroyed_digest),
            }
        )

    def limited_to(self, max_bytes: int) -> Self:
        """Return a copy whose JSON fits into a stored record. The counts stay complete."""
        limited = self
        length = max([len(self.edits), *(group.count for group in self.effects)])
        while length and len(limited.model_dump_json().encode()) > max_bytes:
            length //= 2
            effects = tuple(group.model_copy(update={"objects": group.objects[:length]}) for group in self.effects)
            notes = (*self.notes, f"each list is limited to {length} objects")
            limited = self.model_copy(update={"effects": effects, "edits": self.edits[:length], "notes": notes})
        return limited
