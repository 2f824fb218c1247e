"""The plan for restoring Kubernetes objects, the per-object results and the overall exit status."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from etcd_dr.domain.objects.body import Step
from etcd_dr.domain.objects.holds import led_to
from etcd_dr.domain.objects.readable import FieldChange
from etcd_dr.domain.objects.rules import Word, claim_names, is_adopted, stage_of
from etcd_dr.domain.objects.stored import SPEC, Identity, StoredObject
from etcd_dr.errors import Busy, ProofFailed

_PRIORITY_CLASS = Step(24, "priorityClassName")


def without_request(text: str) -> str:
    """Remove the HTTP method and path from an API error message."""
    return re.sub(r"\b(GET|POST|PUT|PATCH|DELETE) /\S+: ", "", text)


class ObjectAction(StrEnum):
    """The action planned for an object. Only `CREATE` and `OVERWRITE` modify the cluster."""

    CREATE = "create"
    PUT_BACK = "put-back"
    EQUAL = "equal"
    CHANGED = "changed"
    SKIP = "skip"
    ASK = "ask"
    REFUSED = "refused"

    @property
    def writes(self) -> bool:
        return self in (ObjectAction.CREATE, ObjectAction.PUT_BACK)


@dataclass(frozen=True)
class Planned:
    """One object in a restore plan.

    `stored` is sent to the API server after its owner references are adjusted. `required_approval` is the `--allow`
    value that the user must specify first, if any.
    """

    found: StoredObject
    action: ObjectAction
    reason: str = ""
    needs: Word | None = None
    replaces: str = ""
    """The UID of the live object that the user agreed to delete first, or an empty string."""
    only_binds: bool = False
    """Whether to leave the existing PVC unchanged and only bind its volume to it."""
    is_in_the_way: bool = False
    """Whether an object with the same name is still terminating."""
    keeps_replicas: bool = False
    """Whether to keep the live replica count because an autoscaler controls it."""
    compared_version: str = ""
    """The `resourceVersion` of the live object at planning time, or an empty string if it did not exist.

    The restore overwrites a newer version only if the differences still match those shown to the user.
    """
    shown: tuple[FieldChange, ...] = ()
    """All differences between the stored and the live object. `reason` summarizes only the first few."""
    takes_new_addresses: bool = False
    """Whether the user allowed a Service to get new addresses if the API server rejects the original ones."""
    is_asked_for: bool = False
    """Whether the user asked to overwrite the live object with its stored state."""
    way_on: str = ""
    """A hint for a problem that no `--allow` value resolves, such as a PVC that was recreated on an empty volume."""
    is_another: bool = False
    """Whether the live object has a different UID, which means that the original and its contents were deleted."""

    @property
    def identity(self) -> Identity:
        return self.found.identity

    @property
    def is_left_out(self) -> bool:
        """Whether restoring this object requires an approval or a manual step from the user."""
        needs_attention = self.is_asked_for or bool(self.way_on)
        return self.action in (ObjectAction.ASK, ObjectAction.REFUSED) or (
            self.action is ObjectAction.CHANGED and needs_attention
        )


class Outcome(StrEnum):
    """The result of restoring one object.

    - `PENDING`: The API server could not accept the object yet.
    - `DELETED_AGAIN`: The object was deleted after it was restored.
    - `CHANGED_SINCE`: The live object was edited after planning, so it was not overwritten.
    """

    CREATED = "created"
    PUT_BACK = "put-back"
    EXISTS = "exists"
    WAITS = "waits"
    FAILED = "failed"
    GONE_AGAIN = "gone-again"
    CHANGED_SINCE = "changed-since"

    @property
    def is_done(self) -> bool:
        return self in (Outcome.CREATED, Outcome.PUT_BACK, Outcome.EXISTS)


@dataclass(frozen=True)
class Restored:
    """The outcome of a planned object restore. `uid` is the object's new UID."""

    planned: Planned
    outcome: Outcome
    detail: str = ""
    uid: str = ""
    needs: Word | None = None
    way_on: str = ""
    """A hint for unblocking the object. Several objects may share the same hint."""
    is_unbound: bool = False
    """The PVC exists, but the user has no permission to bind its volume. This does not affect the exit status."""

    def gone_again(self, detail: str) -> Restored:
        return replace(self, outcome=Outcome.GONE_AGAIN, detail=detail)


def needed(obj: StoredObject) -> tuple[Identity, ...]:
    """Return the object's prerequisites: its namespace and CRD, a pod's PriorityClass, and a StatefulSet's PVCs.

    A prerequisite that does not apply is still returned, but its name matches no object.
    """
    priority = obj.body.text(SPEC, _PRIORITY_CLASS) if obj.own_kind == "Pod" else ""
    return (
        Identity("", "Namespace", "", obj.namespace),
        Identity("scheduling.k8s.io", "PriorityClass", "", priority),
        Identity("apiextensions.k8s.io", "CustomResourceDefinition", "", f"{obj.resource}.{obj.group}"),
        *(Identity("", "PersistentVolumeClaim", obj.namespace, name) for name in claim_names(obj)),
    )


def owners(obj: StoredObject) -> Iterator[Identity]:
    """Yield the owners that must be created before the object.

    An owner reference has no namespace, so both the namespaced and the cluster-scoped identity are yielded.
    """
    if is_adopted(obj):
        return
    for owner in obj.owners:
        yield from (Identity(owner.group, owner.kind, namespace, owner.name) for namespace in {obj.namespace, ""})


def waves(plan: Iterable[Planned]) -> list[list[Planned]]:
    """Split a plan into waves, so that each object depends only on objects in earlier waves.

    `plan` must be ordered by `sort_for_creation`, which also breaks ownership cycles.
    """
    positions: dict[Identity, tuple[int, int]] = {}
    adopted: defaultdict[str, list[Identity]] = defaultdict(list)
    by_position: defaultdict[tuple[int, int], list[Planned]] = defaultdict(list)
    for planned in plan:
        obj = planned.found
        position = (stage_of(obj), 0)
        for dependency in (*needed(obj), *owners(obj), *adopted[obj.uid]):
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

    `is_rejected` is true only if the server rejected the object in its own namespace. A failure in a substitute
    namespace may be caused by that namespace's quotas or policies.
    """

    message: str
    is_rejected: bool = False


@dataclass(frozen=True, slots=True)
class Account:
    """The plan and results of an object restore.

    `missing_contents` maps the KIND/NAME of a namespace or CRD to its objects that were not selected and remain
    missing. `repeated_flags` holds the source and credential options to include in suggested commands.
    """

    place: str
    plan: Sequence[Planned]
    results: Sequence[Restored] = ()
    kept_away: Mapping[str, Sequence[StoredObject]] = field(default_factory=dict)
    tried: Mapping[Identity, DryRunResult] = field(default_factory=dict)
    again: str = ""
    unmet: Mapping[str, str] = field(default_factory=dict)
    """Maps each KIND/NAME that was not found to command arguments that search older data, or to an empty string."""

    def led_to(self, options: str) -> Account:
        """Return a copy whose hints include the kubectl options for the target API server."""

        def update_planned(item: Planned) -> Planned:
            return replace(item, way_on=led_to(options, item.way_on))

        def update_result(result: Restored) -> Restored:
            return replace(result, planned=update_planned(result.planned), way_on=led_to(options, result.way_on))

        return replace(
            self, plan=tuple(map(update_planned, self.plan)), results=tuple(map(update_result, self.results))
        )

    @property
    def left_out(self) -> list[Planned]:
        return [planned for planned in self.plan if planned.is_left_out or planned.identity in self._refused]

    @property
    def _refused(self) -> set[Identity]:
        return {name for name, result in self.tried.items() if result.is_rejected}

    @property
    def exit_status(self) -> int:
        """The exit status: 0 on success, 75 if retrying later is enough, or 1 if the user must intervene.

        Objects that already exist or that a controller recreates are not failures, so repeating a successful restore
        also exits with 0.
        """
        outcomes = {result.outcome for result in self.results}
        # A completed object can still need attention, for example a PVC that was recreated on an empty volume.
        needs_attention = any(
            result.way_on and result.outcome.is_done and not result.is_unbound for result in self.results
        )
        has_failed = not outcomes.isdisjoint((Outcome.FAILED, Outcome.GONE_AGAIN, Outcome.CHANGED_SINCE))
        if self.left_out or self._refused or self.kept_away or self.unmet or needs_attention or has_failed:
            return ProofFailed.exit_status
        return Busy.exit_status if Outcome.WAITS in outcomes else 0
