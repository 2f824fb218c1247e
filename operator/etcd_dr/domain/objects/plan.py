"""The plan for restoring Kubernetes objects, the per-object results and the overall exit status."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from etcd_dr.domain.objects.blockers import add_kubectl_options
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.helm import HelmRelease
from etcd_dr.domain.objects.preparation import VOLUME_NAME
from etcd_dr.domain.objects.readable import FieldChange
from etcd_dr.domain.objects.rules import RestoreApproval, creation_stage, is_adopted, stateful_set_pvc_names
from etcd_dr.domain.objects.stored import SPEC, ObjectIdentity, StoredObject
from etcd_dr.errors import Busy, SnapshotVerificationFailed

_PRIORITY_CLASS = ObjectField(24, "priorityClassName")
_SERVICE_NAMESPACE = (ObjectField(1, "service"), ObjectField(1, "namespace"))


def strip_request_prefix(text: str) -> str:
    return re.sub(r"\b(GET|POST|PUT|PATCH|DELETE) /\S+: ", "", text)


class ObjectAction(StrEnum):
    """The action planned for an object. Only `CREATE` and `OVERWRITE` modify the cluster."""

    CREATE = "create"
    OVERWRITE = "put-back"
    EQUAL = "equal"
    CHANGED = "changed"
    SKIP = "skip"
    ASK = "ask"
    REFUSED = "refused"

    @property
    def writes(self) -> bool:
        return self in (ObjectAction.CREATE, ObjectAction.OVERWRITE)


@dataclass(frozen=True)
class PlannedObject:
    """An object in a restore plan.

    `stored` is sent to the API server after its owner references are updated. `required_approval` is the `--allow`
    value needed to restore the object, if any.
    """

    stored: StoredObject
    action: ObjectAction
    reason: str = ""
    required_approval: RestoreApproval | None = None
    replaced_uid: str = ""
    """The UID of the live object that the user agreed to delete first, or an empty string."""
    only_binds: bool = False
    """Whether the restore only binds the volume to the existing PVC, without changing the PVC itself."""
    is_awaiting_deletion: bool = False
    keeps_replicas: bool = False
    """Whether to keep the live replica count because an autoscaler controls it."""
    compared_version: str = ""
    """The `resourceVersion` of the live object at planning time, or an empty string if it did not exist.

    If the live object has changed since planning, it is overwritten only if its differences from the stored object are
    still the ones that the user was shown.
    """
    differences: tuple[FieldChange, ...] = ()
    allows_new_addresses: bool = False
    """Whether the user allowed a Service to get new addresses if the API server rejects the original ones."""
    is_overwrite_requested: bool = False
    next_step: str = ""
    is_recreated: bool = False
    """Whether the live object has a different UID, which means that the original and its contents were deleted."""
    gets_empty_volume: bool = False

    @property
    def creates_object(self) -> bool:
        return self.action is ObjectAction.CREATE or bool(self.replaced_uid)

    @property
    def needs_volume(self) -> bool:
        """Whether the object is a PVC that had a volume in the source."""
        is_pvc = self.stored.builtin_kind == "PersistentVolumeClaim"
        return is_pvc and (self.gets_empty_volume or bool(self.stored.body.text(SPEC, VOLUME_NAME)))

    @property
    def identity(self) -> ObjectIdentity:
        return self.stored.identity

    @property
    def needs_user_action(self) -> bool:
        needs_attention = self.is_overwrite_requested or bool(self.next_step)
        return self.action in (ObjectAction.ASK, ObjectAction.REFUSED) or (
            self.action is ObjectAction.CHANGED and needs_attention
        )


class ObjectOutcome(StrEnum):
    """The result of restoring one object.

    - `PENDING`: The API server could not accept the object yet.
    - `DELETED_AGAIN`: The object was deleted after it was restored.
    - `CHANGED_SINCE`: The live object was edited after planning, so it was not overwritten.
    """

    CREATED = "created"
    OVERWRITTEN = "put-back"
    EXISTS = "exists"
    PENDING = "waits"
    FAILED = "failed"
    DELETED_AGAIN = "gone-again"
    CHANGED_SINCE = "changed-since"

    @property
    def is_done(self) -> bool:
        return self in (ObjectOutcome.CREATED, ObjectOutcome.OVERWRITTEN, ObjectOutcome.EXISTS)


@dataclass(frozen=True)
class ObjectRestoreResult:
    """The outcome of a planned object restore. `uid` is the object's new UID."""

    planned: PlannedObject
    outcome: ObjectOutcome
    detail: str = ""
    uid: str = ""
    required_approval: RestoreApproval | None = None
    next_step: str = ""
    is_unbound: bool = False
    """Whether the object is a PVC that is not known to have a volume. If so, `next_step` is set."""

    def as_deleted_again(self, detail: str) -> ObjectRestoreResult:
        return replace(self, outcome=ObjectOutcome.DELETED_AGAIN, detail=detail)


def prerequisites_of(obj: StoredObject) -> tuple[ObjectIdentity, ...]:
    """Return the identities of the objects that must exist before `obj` can be created.

    The result can include identities that match no real object. For example, a cluster-scoped object gets a Namespace
    identity with an empty name.
    """
    priority = obj.body.text(SPEC, _PRIORITY_CLASS) if obj.builtin_kind == "Pod" else ""
    # An APIService without its Service would block the deletion of the Service's old namespace.
    namespace = obj.body.text(SPEC, *_SERVICE_NAMESPACE) if obj.builtin_kind == "APIService" else obj.namespace
    return (
        ObjectIdentity("", "Namespace", "", namespace),
        ObjectIdentity("scheduling.k8s.io", "PriorityClass", "", priority),
        ObjectIdentity("apiextensions.k8s.io", "CustomResourceDefinition", "", f"{obj.resource}.{obj.group}"),
        *(ObjectIdentity("", "PersistentVolumeClaim", obj.namespace, name) for name in stateful_set_pvc_names(obj)),
    )


def owner_identities(obj: StoredObject) -> Iterator[ObjectIdentity]:
    """Yield the owners that must be created before the object.

    An owner reference has no namespace, so both the namespaced and the cluster-scoped identity are yielded.
    """
    if is_adopted(obj):
        return
    for owner in obj.owners:
        yield from (ObjectIdentity(owner.group, owner.kind, namespace, owner.name) for namespace in {obj.namespace, ""})


def split_into_waves(plan: Iterable[PlannedObject]) -> list[list[PlannedObject]]:
    """Split a restore plan into batches, so that each object depends only on objects in earlier batches.

    `plan` must already be sorted with `sort_for_creation`, which also breaks ownership cycles.
    """
    positions: dict[ObjectIdentity, tuple[int, int]] = {}
    adopted: defaultdict[str, list[ObjectIdentity]] = defaultdict(list)
    by_position: defaultdict[tuple[int, int], list[PlannedObject]] = defaultdict(list)
    for planned in plan:
        obj = planned.stored
        position = (creation_stage(obj), 0)
        for dependency in (*prerequisites_of(obj), *owner_identities(obj), *adopted[obj.uid]):
            if dependency in positions:
                stage, depth = positions[dependency]
                position = max(position, (stage, depth + 1))
        positions[planned.identity] = position
        by_position[position].append(planned)

        if is_adopted(obj):
            for owner in obj.owners:
                adopted[owner.uid].append(planned.identity)
    return [by_position[position] for position in sorted(by_position)]


@dataclass(frozen=True, slots=True)
class DryRunResult:
    """The result of creating one object in a dry run.

    If the object's namespace is missing, the dry run uses a substitute namespace. A failure there does not set
    `is_rejected`, because it may be caused by the quotas or policies of the substitute namespace.
    """

    message: str
    is_rejected: bool = False


@dataclass(frozen=True, slots=True)
class ObjectRestoreReport:
    """The plan and results of an object restore.

    `missing_contents` maps each namespace or CRD (as KIND/NAME) to its missing objects that were not selected for the
    restore. `repeated_flags` contains the source and credential options to include in suggested commands.
    """

    source_label: str
    plan: Sequence[PlannedObject]
    results: Sequence[ObjectRestoreResult] = ()
    missing_contents: Mapping[str, Sequence[StoredObject]] = field(default_factory=dict)
    dry_run_results: Mapping[ObjectIdentity, DryRunResult] = field(default_factory=dict)
    repeated_flags: str = ""
    not_found: Mapping[str, str] = field(default_factory=dict)
    """Maps each KIND/NAME that was not found to the command arguments for searching for it in older data.

    The value is empty if no such search is suggested.
    """
    missing_from_releases: Mapping[HelmRelease, Sequence[StoredObject]] = field(default_factory=dict)
    """The objects of each restored release that are neither in the plan nor in the cluster."""

    def with_kubectl_options(self, options: str) -> ObjectRestoreReport:

        def update_planned(item: PlannedObject) -> PlannedObject:
            return replace(item, next_step=add_kubectl_options(options, item.next_step))

        def update_result(result: ObjectRestoreResult) -> ObjectRestoreResult:
            return replace(
                result, planned=update_planned(result.planned), next_step=add_kubectl_options(options, result.next_step)
            )

        return replace(
            self, plan=tuple(map(update_planned, self.plan)), results=tuple(map(update_result, self.results))
        )

    @property
    def blocked(self) -> list[PlannedObject]:
        return [planned for planned in self.plan if planned.needs_user_action or planned.identity in self._rejected]

    @property
    def _rejected(self) -> set[ObjectIdentity]:
        return {name for name, result in self.dry_run_results.items() if result.is_rejected}

    @property
    def exit_status(self) -> int:
        """The exit status: 0 on success, 75 if the user should retry later, or 1 if the user must intervene.

        An object does not count as a failure if it already exists or if a controller will recreate it. Repeating a
        successful restore therefore also exits with 0.
        """
        outcomes = {result.outcome for result in self.results}
        # A completed object can still need attention, for example a PVC that has no volume or the wrong volume.
        needs_attention = any(result.next_step and result.outcome.is_done for result in self.results)
        has_failed = not outcomes.isdisjoint(
            (ObjectOutcome.FAILED, ObjectOutcome.DELETED_AGAIN, ObjectOutcome.CHANGED_SINCE)
        )
        is_incomplete = self.missing_contents or self.missing_from_releases or self.not_found
        if self.blocked or self._rejected or is_incomplete or needs_attention or has_failed:
            return SnapshotVerificationFailed.exit_status
        return Busy.exit_status if ObjectOutcome.PENDING in outcomes else 0
