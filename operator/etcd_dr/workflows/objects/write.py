"""Restore a single Kubernetes object by creating it, reverting it or leaving the existing object unchanged.

An object is sent as it was stored, with its owners' new UIDs. The request specifies the original field manager, because
the API server ignores field managers in the body of a new object. Follow-up requests restore a custom resource's
status, multiple field managers and a PVC's volume binding. An object that must be recreated is deleted only after its
replacement passes a dry run.

An object that was missing during planning is created without a prior read, because the server reports name conflicts.
Every retry reads the object first. If an object was edited after planning, it is reverted only if all resulting changes
were already shown to the user.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Lock
from typing import Any

from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.deletions import DEFINITIONS
from etcd_dr.domain.objects.holds import SLOW_WAY_ON, Hold, way_past_webhook, what_holds
from etcd_dr.domain.objects.plan import ObjectAction, Outcome, Planned, Restored, needed
from etcd_dr.domain.objects.preparing import (
    OURS,
    VOLUME_NAME,
    Entry,
    as_stranger,
    for_create,
    for_replace,
    label_of,
    managed_fields,
    managers_of_both,
    refuses_family,
    waits_for_volume,
    with_new_addresses,
    with_new_families,
    with_new_uids,
)
from etcd_dr.domain.objects.readable import changes_told
from etcd_dr.domain.objects.resources import Resource, Resources
from etcd_dr.domain.objects.rules import Word, is_adopted
from etcd_dr.domain.objects.stored import MANAGERS, METADATA, SPEC, Identity, Owner, StoredObject
from etcd_dr.domain.text import count, for_count
from etcd_dr.errors import (
    ApiDenied,
    ApiSlow,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.kubernetes import Document, ObjectServer
from etcd_dr.workflows.objects.dry_run import compare, in_version_of, seen
from etcd_dr.workflows.objects.plan import claim_made_anew

_SERVED_SECONDS = 30.0
_ATTEMPTS = 5
_REFUSALS = (ApiDenied, ResourceConflict, ResourceInvalid, ResourceMissing)


@dataclass
class ObjectWriter:
    """Writes objects to the API server and tracks their new UIDs.

    Methods raise KubernetesError on failure. Several threads may use the writer if they write different objects.
    """

    server: ObjectServer
    pause: Pause
    context: Context
    resources: Resources
    uids: dict[str, str] = field(default_factory=dict)
    """Maps the stored UID of each existing object to its live UID."""
    created: dict[Identity, str] = field(default_factory=dict)
    """The UIDs of the objects that this writer created."""
    _unheard: dict[Identity, str] = field(default_factory=dict)
    """The field manager used in each create request that got no response but may have succeeded."""
    _gone: set[str] = field(default_factory=set)
    """The stored UIDs of owners that are missing or unreadable."""
    _discovery: Lock = field(default_factory=Lock)

    def resource_of(self, found: StoredObject) -> Resource | None:
        """Return an object's API resource, or None. An unknown kind triggers rediscovery, as its CRD may be new."""
        cached = self.resources
        if cached.of(found) is None:
            with self._discovery:
                if self.resources is cached:  # Otherwise, another thread has just refreshed the resources.
                    self.resources = self.server.resources(afresh=True)
        return self.resources.of(found)

    def is_ours(self, found: StoredObject, live: Document) -> bool:
        """Return whether this writer created a live object, even if the response to the request was lost."""
        uid = str(live["metadata"]["uid"])
        manager = self._unheard.get(found.identity)
        managers = live["metadata"].get("managedFields") or ()
        if manager and any(label_of(entry) == (manager, "Update", None) for entry in managers):
            self.uids[found.uid] = self.created[found.identity] = uid
        return self.created.get(found.identity) == uid

    def create(self, planned: Planned, resource: Resource) -> Restored:
        stored = planned.found
        owners = {owner.uid for owner in stored.owners if self._lives(owner, stored)}
        manager = _written_as(managed_fields(stored))
        try:
            created = self.server.create(
                resource, stored.namespace, self._new(stored, resource, owners), manager=manager
            )
        except (ApiSlow, ResourceConflict) as error:
            # A retried request can conflict with its own first attempt.
            if isinstance(error, ApiSlow) or "attempts" in error.context:
                self._unheard[stored.identity] = manager
            raise
        self.uids[stored.uid] = self.created[stored.identity] = str(created["metadata"]["uid"])
        missing_owners = [
            f"{owner.kind.lower()}/{owner.name}"
            for owner in stored.owners
            if owner.uid not in owners and not is_adopted(stored)
        ]
        detail = planned.reason
        if missing_owners:
            names = ", ".join(missing_owners)
            detail = for_count(
                len(missing_owners),
                f"the object was created without its owner {names}, which could not be found",
                f"the object was created without its owners {names}, which could not be found",
            )
        return self.complete(replace(planned, reason=detail), created, resource)

    def would_create(self, found: StoredObject, resource: Resource) -> None:
        """Create an object in a dry run. Raises KubernetesError if the server rejects it."""
        self.server.create(resource, found.namespace, self._new(found, resource, ()), dry_run=True)

    def _new(self, stored: StoredObject, resource: Resource, owners: Container[str]) -> bytes:
        served = in_version_of(resource, for_create(stored, living_owners=owners))
        body = served.with_body(served.body.without(METADATA, MANAGERS)).encoded(api_version=resource.api_version)
        return with_new_uids(body, self.uids)

    def complete(self, planned: Planned, created: Document, resource: Resource) -> Restored:
        """Restore the state that a create request cannot set, such as the status and the volume binding.

        The object already exists, so it is reported as created even if these updates are denied.
        """
        stored = planned.found
        location = (resource, planned.found.namespace, planned.found.name)
        detail = planned.reason
        unbound = Hold()
        if stored.own_resource == DEFINITIONS:
            self._wait_until_served(stored)
        elif stored.own_kind == "PersistentVolumeClaim":
            unbound = self.bind(stored, created)
        if resource.has_status and stored.body.is_json and stored.body.content.get("status"):
            with_status = Body({**created, "status": stored.body.content["status"]})
            body = stored.with_body(with_status).encoded(api_version=resource.api_version)
            with suppress(*_REFUSALS):
                created = self.server.replace(*location, with_new_uids(body, self.uids), status=True)
        with suppress(*_REFUSALS):
            self._name_managers(stored, created, resource, written_as=_written_as(managed_fields(stored)))
        return Restored(
            planned,
            Outcome.CREATED,
            unbound.cause or detail,
            str(created["metadata"]["uid"]),
            way_on=unbound.way_on,
            is_unbound=bool(unbound.cause),
        )

    def put_back(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Revert a live object to its stored state, deleting and recreating it if the plan requires that."""
        stored = planned.found
        if planned.replaces:
            # The existing Service still holds the addresses, so the dry run must not request them.
            candidate = with_new_addresses(stored) if stored.own_kind == "Service" else stored
            renamed = as_stranger(candidate, token=self.context.tokens.token(), namespace=stored.namespace)
            body = in_version_of(resource, renamed).encoded(api_version=resource.api_version)
            self.server.create(resource, stored.namespace, body, dry_run=True)
            self.server.delete(resource, stored.namespace, stored.name, uid=planned.replaces)
            return self.create(planned, resource)
        served = for_replace(in_version_of(resource, stored), live, keeps_replicas=planned.keeps_replicas)
        body = with_new_uids(served.encoded(api_version=resource.api_version), self.uids)
        replaced = self.server.replace(resource, stored.namespace, stored.name, body)
        with suppress(*_REFUSALS):
            self._name_managers(stored, replaced, resource, written_as=OURS)
        return Restored(planned, Outcome.PUT_BACK, planned.reason, str(live["metadata"]["uid"]))

    def bind(self, found: StoredObject, claim: Document) -> Hold:
        """Point a PVC's volume at the PVC's new UID. Otherwise, the volume stays `Released` and the PVC `Pending`.

        The result describes the required manual step if permission is denied, and is otherwise empty.
        """
        name = found.body.text(SPEC, VOLUME_NAME)
        resource = self.resources.of_kind("", "PersistentVolume")
        if not name or resource is None:
            return Hold()
        try:
            volume = self.server.get(resource, "", name)
            claim_ref = (volume["spec"].get("claimRef") or {}) if volume is not None else {}
            is_same_pvc = (claim_ref.get("namespace"), claim_ref.get("name")) == (found.namespace, found.name)
            uid = claim["metadata"]["uid"]
            if is_same_pvc and claim_ref.get("uid") not in (None, uid):
                self.server.merge(resource, "", name, {"spec": {"claimRef": {"uid": uid, "resourceVersion": None}}})
        except ApiDenied:
            patch = json.dumps({"spec": {"claimRef": {"uid": claim["metadata"]["uid"], "resourceVersion": None}}})
            return Hold(
                f"no permission to bind volume {name} to this PVC",
                hint(
                    "Ask a user who can patch PersistentVolumes to bind the volume:",
                    ShellCommand(f"kubectl patch pv {name} -p '{patch}'"),
                ),
            )
        return Hold()

    def merge_account(self, found: StoredObject, resource: Resource) -> None:
        """Restore the image pull secrets, labels and annotations of a namespace's `default` ServiceAccount."""
        secrets = [{"name": part.text(Step(1, "name"))} for part in found.body.parts(Step(3, "imagePullSecrets"))]
        change = {"metadata": {"labels": found.labels, "annotations": found.annotations}, "imagePullSecrets": secrets}
        if secrets or found.labels or found.annotations:
            self.server.merge(resource, found.namespace, found.name, change)

    def _lives(self, owner: Owner, stored: StoredObject) -> bool:
        """Return whether an owner exists, under any UID.

        A terminating owner counts as missing, because the restored object would be garbage collected with it.
        """
        if owner.uid in self.uids or owner.uid in self._gone:
            return owner.uid in self.uids
        resource = self.resources.of_kind(owner.group, owner.kind)
        # The owner may be cluster-scoped, and therefore unreadable for a user who is limited to a namespace.
        namespace = stored.namespace if resource is not None and resource.is_namespaced else ""
        live = seen(self.server, resource, namespace, owner.name)
        if live is None or "deletionTimestamp" in live["metadata"]:
            self._gone.add(owner.uid)
            return False
        self.uids[owner.uid] = str(live["metadata"]["uid"])
        return True

    def _name_managers(self, stored: StoredObject, live: Document, resource: Resource, *, written_as: str) -> None:
        """Replace the `managedFields` entry of this writer's request with the object's original entries.

        Conflicts are retried, because controllers often update a new object immediately.
        """
        location = (resource, stored.namespace, stored.name)
        managers = managed_fields(stored)
        if not managers or _fields(managers) == _fields(live["metadata"].get("managedFields") or ()):
            return
        original = json.loads(with_new_uids(json.dumps(managers).encode(), self.uids))
        for _ in range(_ATTEMPTS):
            metadata = live["metadata"]
            current = metadata.get("managedFields") or ()
            merged = managers_of_both(
                original, [entry for entry in current if label_of(entry) != (written_as, "Update", None)]
            )
            change = {"managedFields": merged, "resourceVersion": metadata["resourceVersion"]}
            try:
                self.server.merge(*location, {"metadata": change})
            except ResourceConflict:
                refreshed = self.server.get(*location)
                if refreshed is None or refreshed["metadata"]["uid"] != metadata["uid"]:
                    return
                live = refreshed
            else:
                return

    def _wait_until_served(self, definition: StoredObject) -> None:
        """Wait until the API server serves a new CRD, which can take almost a second after it accepts the CRD."""
        clock = self.context.clock
        plural, _, group = definition.name.partition(".")
        deadline = clock.monotonic() + _SERVED_SECONDS
        while clock.monotonic() < deadline:
            self.resources = self.server.resources(afresh=True)
            served = next(
                (resource for resource in self.resources.all if (resource.plural, resource.group) == (plural, group)),
                None,
            )
            with suppress(ResourceMissing, ApiUnreachable):
                if served is not None:
                    with suppress(ApiDenied):  # A user without `list` permission may still have `create` permission.
                        next(iter(self.server.list(served)), None)
                    return
            self.pause(0.2)


def _fields(managers: Sequence[Entry]) -> dict[tuple[Any, ...], Any]:
    """Return the fields that each manager owns, without timestamps."""
    return {label_of(entry): (entry.get("apiVersion"), entry.get("fieldsV1")) for entry in managers}


def _written_as(managers: Sequence[Entry]) -> str:
    """Return the field manager name to use in a create request.

    This is the original manager if a single manager set all fields with ordinary updates, as `kubectl create` does.
    Otherwise, it is etcd-dr's own manager name.
    """
    has_single_manager = len(managers) == 1 and label_of(managers[0])[1:] == ("Update", None)
    return str((managers[0].get("manager") if has_single_manager else None) or OURS)


def find_hold(live: Document, resource: Resource, server: ObjectServer) -> Hold:
    """Return the reason that an object is still terminating, with a hint.

    For a CRD, the reason describes the first custom resource that has finalizers.
    """
    if resource.plural != DEFINITIONS:
        return what_holds(live, resource)
    blocked: list[Document] = []
    defined = next(
        (candidate for candidate in server.resources().all if candidate.label == live["metadata"]["name"]), None
    )
    if defined is not None:
        with suppress(KubernetesError):  # If listing fails, the fallback hint explains how to investigate.
            blocked = [
                custom_resource
                for custom_resource in server.list(defined)
                if custom_resource["metadata"].get("finalizers")
            ]
    if defined is None or not blocked:
        return what_holds(live, resource)
    blocker = what_holds(blocked[0], defined)
    metadata = blocked[0]["metadata"]
    location = f" in namespace {metadata['namespace']}" if metadata.get("namespace") else ""
    more = f" ({count(len(blocked) - 1, 'other custom resource')} also blocked)" if len(blocked) > 1 else ""
    return blocker._replace(cause=f"custom resource {metadata['name']}{location} is {blocker.cause}{more}")


class Waits(Exception):
    """Raised if the API server cannot accept an object yet.

    `is_slow` is true if the request timed out, in which case it may still have succeeded.
    """

    def __init__(self, cause: str, way_on: str = "", *, is_slow: bool = False) -> None:
        super().__init__(cause)
        self.hold = Hold(cause, way_on)
        self.is_slow = is_slow


@dataclass
class Attempts:
    """Applies the planned action to individual objects. Several threads may restore different objects at once."""

    server: ObjectServer
    writer: ObjectWriter
    _tried: set[Identity] = field(default_factory=set)

    def bring_back(self, planned: Planned) -> Restored:
        """Restore one object and return the result.

        Raises RestoreBlocked if the caller should retry later, and ApiUnreachable if the API server is down.
        """
        is_new = (
            planned.action is ObjectAction.CREATE and not planned.is_in_the_way and planned.identity not in self._tried
        )
        self._tried.add(planned.identity)
        try:
            for _ in range(_ATTEMPTS - 1):
                try:
                    return self._try(planned, is_new=is_new)
                except ResourceConflict:  # Another client wrote the object, so read it again.
                    is_new = False
            return self._try(planned, is_new=False)
        except KubernetesError as error:
            return self._refused(planned, error)

    def _try(self, planned: Planned, *, is_new: bool) -> Restored:
        """Make one attempt to create the object or handle the existing object. Raises KubernetesError on failure."""
        stored = planned.found
        resource = self.writer.resource_of(stored)
        if resource is None:
            raise Waits(f"the API server does not support {stored.kind} yet")
        if not is_new:
            live = self.server.get(resource, stored.namespace, stored.name)
            return self._create(planned, resource) if live is None else self._there(planned, live, resource)
        try:
            return self._create(planned, resource)
        except (ApiDenied, ResourceInvalid):
            # A quota or policy can reject the request before the server detects that the object exists.
            live = seen(self.server, resource, stored.namespace, stored.name)
            if live is None:
                raise
            return self._there(planned, live, resource)

    def _create(self, planned: Planned, resource: Resource) -> Restored:
        return self._with_free_addresses(
            planned,
            lambda variant: self.writer.create(variant, resource),
            lambda variant: self.writer.would_create(variant.found, resource),
        )

    def _with_free_addresses(
        self, planned: Planned, write: Callable[[Planned], Restored], dry_run: Callable[[Planned], object]
    ) -> Restored:
        """Write an object. If a Service's addresses are rejected, retry with new addresses if the user allows it.

        Address errors have many forms (in use, out of range, dual-stack), so the cause is confirmed by retrying the
        Service without its addresses.
        """
        try:
            return write(planned)
        except (ResourceInvalid, ApiUnreachable) as rejection:
            # A conflict on the health check port is reported as an internal server error.
            may_be_address_error = isinstance(rejection, ResourceInvalid) or "allocate" in rejection.message
            if planned.found.own_kind != "Service" or not may_be_address_error:
                raise
            renew = with_new_families if refuses_family(rejection.message) else with_new_addresses
            renewed = replace(planned, found=renew(planned.found))
            try:
                if planned.takes_new_addresses:
                    return replace(
                        write(renewed), planned=planned, detail=f"assigned new addresses: {rejection.message}"
                    )
                dry_run(renewed)
            except (ApiDenied, ResourceInvalid):  # The addresses were not the cause.
                raise rejection from None
            return Restored(planned, Outcome.FAILED, rejection.message, needs=Word.NEW_ADDRESSES)

    def _there(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Handle an object that already exists, and revert it if the plan requires that."""
        stored = planned.found
        writer = self.writer
        uid = str(live["metadata"]["uid"])
        if "deletionTimestamp" in live["metadata"]:
            blocker = find_hold(live, resource, self.server)
            raise Waits(
                f"the old object is still terminating{f': {blocker.cause}' if blocker.cause else ''}", blocker.way_on
            )
        writer.uids[stored.uid] = uid
        if writer.is_ours(stored, live):  # An earlier attempt created the object but did not finish.
            return writer.complete(planned, live, resource)
        if planned.only_binds or (planned.action is ObjectAction.CREATE and waits_for_volume(stored, live)):
            unbound = writer.bind(stored, live) if waits_for_volume(stored, live) else Hold()
            return Restored(
                planned,
                Outcome.EXISTS,
                unbound.cause or "the original volume is reserved for this PVC",
                uid,
                way_on=unbound.way_on,
                is_unbound=bool(unbound.cause),
            )
        if planned.action is not ObjectAction.CREATE:
            return self._put_back(planned, live, resource)
        if stored.own_kind == "ServiceAccount" and stored.name == "default":
            writer.merge_account(stored, resource)
            return Restored(planned, Outcome.EXISTS, "Kubernetes created this object together with its namespace", uid)
        if (recreated := claim_made_anew(stored, live, self.server)) is not None:
            return Restored(planned, Outcome.EXISTS, recreated.cause, uid, way_on=recreated.way_on)
        return self._met(planned, live, resource)

    def _put_back(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        uid = str(live["metadata"]["uid"])
        if planned.replaces not in ("", uid):
            unconfirmed = "the object was deleted and recreated after the comparison"
        else:
            unconfirmed = self._edited_since(planned, live, resource)
        if unconfirmed:
            return Restored(planned, Outcome.CHANGED_SINCE, unconfirmed, uid)
        return self._with_free_addresses(
            planned,
            lambda variant: self.writer.put_back(variant, live, resource),
            lambda variant: compare(variant.found, live, resource, self.server),
        )

    def _edited_since(self, planned: Planned, live: Document, resource: Resource) -> str:
        """Describe the changes that a revert would make but the user has not confirmed, or return an empty string."""
        if planned.compared_version in ("", live["metadata"]["resourceVersion"]):
            return ""
        try:
            changes = compare(planned.found, live, resource, self.server, scaled=planned.keeps_replicas)
        except ResourceInvalid:  # An object that must be recreated cannot be compared with an update.
            return "the object was modified after the comparison"
        return changes_told(planned.found.kind, [change for change in changes if change not in planned.shown])

    def _met(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Report an object that another client created after planning, without modifying it.

        If the user requested the stored state and the object differs, the difference needs a new confirmation.
        """
        stored = planned.found
        uid = str(live["metadata"]["uid"])
        outcome_if_different = Outcome.CHANGED_SINCE if planned.is_asked_for else Outcome.EXISTS
        try:
            changes = compare(stored, live, resource, self.server)
        except ResourceInvalid as error:
            detail = f"another client created the object, and an immutable field differs: {error.message}"
            return Restored(planned, outcome_if_different, detail, uid)
        except (ResourceConflict, ApiDenied) as error:
            detail = f"another client created the object, and it cannot be compared: {error.message}"
            return Restored(planned, Outcome.EXISTS, detail, uid)
        if not changes:
            return Restored(planned, Outcome.EXISTS, "another client created an identical object", uid)
        return Restored(
            planned,
            outcome_if_different,
            f"another client created the object with different content: {changes_told(stored.kind, changes)}",
            uid,
        )

    def _refused(self, planned: Planned, error: KubernetesError) -> Restored:
        """Return a failed result for a permanent error.

        Raises RestoreBlocked for a temporary error, and re-raises the error if the API server is down.
        """
        message = error.message
        if isinstance(error, ApiSlow):
            raise Waits(message, SLOW_WAY_ON, is_slow=True) from error
        if isinstance(error, ApiUnreachable):
            if error.is_gone:
                raise error
            raise Waits(message, way_past_webhook(message)) from error
        if "being terminated" in message or isinstance(error, ResourceMissing):
            raise Waits(message) from error
        if isinstance(error, ResourceConflict):
            raise Waits("the object was modified concurrently by another client") from error
        # Admission reads PriorityClasses from a cache that can lag briefly (plugin/pkg/admission/priority).
        for dependency in needed(planned.found):
            if (
                dependency in self.writer.created
                and f"no {dependency.kind} with name {dependency.name} was found" in message
            ):
                raise Waits(f"the API server has not registered {dependency} yet") from error
        return Restored(planned, Outcome.FAILED, message)


@dataclass
class Namespaces:
    """A thread-safe cache of which namespaces currently accept new objects."""

    server: ObjectServer
    writer: ObjectWriter
    _open: set[str] = field(default_factory=set)
    _closed: dict[str, Hold] = field(default_factory=dict)
    _short_causes: dict[str, str] = field(default_factory=dict)
    _looking: defaultdict[str, Lock] = field(default_factory=lambda: defaultdict(Lock))

    def look_again(self) -> None:
        """Clear the cached state of blocked namespaces, so that they are checked again."""
        self._closed.clear()

    def need(self, name: str) -> None:
        """Raise RestoreBlocked if a namespace is missing, or is terminating and would delete the restored object."""
        if not name or name in self._open:
            return
        with self._looking[name]:
            if name not in self._open and name not in self._closed:
                self._look_at(name)
            blocker = self._closed.get(name)
            if blocker is not None:  # Only the first blocked object reports the full details.
                self._closed[name] = blocker._replace(cause=self._short_causes[name])
        if blocker is not None:
            raise Waits(*blocker)

    def _close(self, name: str, cause: str, *, detail: str = "", way_on: str = "") -> None:
        """Record why a namespace does not accept objects. Only the first blocked object reports `detail`."""
        self._short_causes[name] = cause
        self._closed[name] = Hold(f"{cause}: {detail}" if detail else cause, way_on)

    def _look_at(self, name: str) -> None:
        resource = self.writer.resources.of_kind("", "Namespace")
        try:
            live = self.server.get(resource, "", name) if resource is not None else {"metadata": {}}
        except ApiDenied:  # A user can have permissions in a namespace without permission to get it.
            live = {"metadata": {}}
        except ApiUnreachable as error:
            if error.is_gone:
                raise
            self._close(name, f"cannot read namespace {name}", detail=error.message)
            return
        if live is None:
            self._close(name, f"namespace {name} does not exist")
        elif resource is not None and "deletionTimestamp" in live["metadata"]:
            blocker = what_holds(live, resource)
            self._close(name, f"namespace {name} is still terminating", detail=blocker.cause, way_on=blocker.way_on)
        else:
            self._open.add(name)
