"""Restore a single Kubernetes object by creating it, reverting it or leaving it unchanged.

An object is sent as it was stored, except that its owner references are updated to the owners' new UIDs. The original
field manager is passed as a parameter, because the API server ignores field managers in the body of a new object.
Additional requests restore a custom resource's status, any other field managers and a PVC's volume binding. If an
object must be recreated, it is deleted only after its replacement passes a dry run.

Objects that were missing at planning time are created without an existence check, because the server reports name
conflicts. Retries read the object first. Objects edited since planning are reverted only if the user has already seen
all resulting changes.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Lock
from typing import Any

from etcd_dr.domain.objects.blockers import (
    SLOW_SERVER_HINT,
    ObjectBlocker,
    diagnose_stuck_deletion,
)
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.deletions import CRD_RESOURCE
from etcd_dr.domain.objects.plan import (
    ObjectAction,
    ObjectOutcome,
    ObjectRestoreResult,
    PlannedObject,
    prerequisites_of,
)
from etcd_dr.domain.objects.preparation import (
    FIELD_MANAGER,
    VOLUME_NAME,
    ManagedFieldsEntry,
    field_manager_key,
    is_ip_family_error,
    managed_fields,
    merge_managed_fields,
    prepare_for_create,
    prepare_for_replace,
    replace_uids,
    waits_for_volume,
    with_new_addresses,
    with_new_families,
    with_temporary_name,
)
from etcd_dr.domain.objects.readable import summarize_changes
from etcd_dr.domain.objects.resources import ApiResource, ApiResources
from etcd_dr.domain.objects.rules import RestoreApproval, is_adopted
from etcd_dr.domain.objects.stored import MANAGED_FIELDS, METADATA, SPEC, ObjectIdentity, OwnerReference, StoredObject
from etcd_dr.domain.text import format_count, singular_or_plural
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
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from etcd_dr.workflows.objects.dry_run import compare, convert_for_server, get_if_readable
from etcd_dr.workflows.objects.plan import detect_recreated_pvc

_CRD_TIMEOUT_SECONDS = 30.0
_ATTEMPTS = 5
_REJECTION_ERRORS = (ApiDenied, ResourceConflict, ResourceInvalid, ResourceMissing)


@dataclass
class ObjectWriter:
    """Writes objects to the API server and tracks their new UIDs.

    Methods raise KubernetesError on failure. Several threads may use the writer if they write different objects.
    """

    server: ObjectServer
    pause: Pause
    context: Context
    resources: ApiResources
    uids: dict[str, str] = field(default_factory=dict)
    """Maps each existing object's UID in the backup to its current UID in the cluster."""
    created: dict[ObjectIdentity, str] = field(default_factory=dict)
    _unconfirmed_creates: dict[ObjectIdentity, str] = field(default_factory=dict)
    """The field manager used in each create request that got no response but may have succeeded."""
    _missing_owners: set[str] = field(default_factory=set)
    """The stored UIDs of owners that are missing or unreadable."""
    _discovery_lock: Lock = field(default_factory=Lock)

    def resource_of(self, stored: StoredObject) -> ApiResource | None:
        """Return the API resource type of an object, or None if the server does not serve the object's kind.

        If the kind is not in the cache, API discovery is run again, because the CRD may have just been created.
        """
        cached = self.resources
        if cached.for_object(stored) is None:
            with self._discovery_lock:
                if self.resources is cached:  # Otherwise, another thread has just refreshed the resources.
                    self.resources = self.server.resources(refresh=True)
        return self.resources.for_object(stored)

    def has_created(self, stored: StoredObject, live: KubernetesObject) -> bool:
        """Return whether this writer created `live`, even if the create response was lost."""
        uid = str(live["metadata"]["uid"])
        manager = self._unconfirmed_creates.get(stored.identity)
        managers = live["metadata"].get("managedFields") or ()
        if manager and any(field_manager_key(entry) == (manager, "Update", None) for entry in managers):
            self.uids[stored.uid] = self.created[stored.identity] = uid
        return self.created.get(stored.identity) == uid

    def create(self, planned: PlannedObject, resource: ApiResource) -> ObjectRestoreResult:
        stored = planned.stored
        owners = {owner.uid for owner in stored.owners if self._owner_exists(owner, stored)}
        manager = _choose_field_manager(managed_fields(stored))
        try:
            created = self.server.create(
                resource, stored.namespace, self._encode_for_create(stored, resource, owners), manager=manager
            )
        except (ApiSlow, ResourceConflict) as error:
            # A retried request can conflict with its own first attempt.
            if isinstance(error, ApiSlow) or "attempts" in error.context:
                self._unconfirmed_creates[stored.identity] = manager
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
            detail = singular_or_plural(
                len(missing_owners),
                f"the object was created without its owner {names}, which could not be found",
                f"the object was created without its owners {names}, which could not be found",
            )
        return self.complete(replace(planned, reason=detail), created, resource)

    def dry_run_create(self, stored: StoredObject, resource: ApiResource) -> None:
        self.server.create(resource, stored.namespace, self._encode_for_create(stored, resource, ()), dry_run=True)

    def _encode_for_create(self, stored: StoredObject, resource: ApiResource, owners: Container[str]) -> bytes:
        served = convert_for_server(resource, prepare_for_create(stored, live_owner_uids=owners))
        body = served.with_body(served.body.without(METADATA, MANAGED_FIELDS)).encoded(api_version=resource.api_version)
        return replace_uids(body, self.uids)

    def complete(self, planned: PlannedObject, created: KubernetesObject, resource: ApiResource) -> ObjectRestoreResult:
        """Restore the fields that cannot be set on creation, such as the status and the volume binding.

        If the server rejects these updates, the object still exists and is reported as created.
        """
        stored = planned.stored
        location = (resource, planned.stored.namespace, planned.stored.name)
        detail = planned.reason
        unbound = ObjectBlocker()
        if stored.builtin_resource == CRD_RESOURCE:
            self._wait_until_served(stored)
        elif stored.builtin_kind == "PersistentVolumeClaim":
            unbound = self.bind(stored, created)
        # The old status of these kinds would advertise a backend that may no longer exist.
        restores_status = resource.has_status and stored.builtin_kind not in ("APIService", "Service")
        if restores_status and stored.body.is_json and stored.body.content.get("status"):
            with_status = ObjectBody({**created, "status": stored.body.content["status"]})
            body = stored.with_body(with_status).encoded(api_version=resource.api_version)
            with suppress(*_REJECTION_ERRORS):
                created = self.server.replace(*location, replace_uids(body, self.uids), status=True)
        with suppress(*_REJECTION_ERRORS):
            self._restore_managed_fields(
                stored, created, resource, written_as=_choose_field_manager(managed_fields(stored))
            )
        return ObjectRestoreResult(
            planned,
            ObjectOutcome.CREATED,
            unbound.cause or detail,
            str(created["metadata"]["uid"]),
            next_step=unbound.next_step,
            is_unbound=bool(unbound.cause),
        )

    def revert(self, planned: PlannedObject, live: KubernetesObject, resource: ApiResource) -> ObjectRestoreResult:
        stored = planned.stored
        if planned.replaced_uid:
            # The existing Service still holds the addresses, so the dry run must not request them.
            candidate = with_new_addresses(stored) if stored.builtin_kind == "Service" else stored
            renamed = with_temporary_name(candidate, token=self.context.tokens.token(), namespace=stored.namespace)
            body = convert_for_server(resource, renamed).encoded(api_version=resource.api_version)
            self.server.create(resource, stored.namespace, body, dry_run=True)
            self.server.delete(resource, stored.namespace, stored.name, uid=planned.replaced_uid)
            return self.create(planned, resource)
        served = prepare_for_replace(convert_for_server(resource, stored), live, keeps_replicas=planned.keeps_replicas)
        body = replace_uids(served.encoded(api_version=resource.api_version), self.uids)
        replaced = self.server.replace(resource, stored.namespace, stored.name, body)
        with suppress(*_REJECTION_ERRORS):
            self._restore_managed_fields(stored, replaced, resource, written_as=FIELD_MANAGER)
        return ObjectRestoreResult(planned, ObjectOutcome.OVERWRITTEN, planned.reason, str(live["metadata"]["uid"]))

    def bind(self, stored: StoredObject, claim: KubernetesObject) -> ObjectBlocker:
        """Bind a restored PVC to its original volume by writing the PVC's new UID to the volume's `claimRef`.

        Without this update, the volume would remain `Released` and the PVC would remain `Pending`. The returned
        `ObjectBlocker` is normally empty. If permission is denied, it describes how to bind the volume manually.
        """
        name = stored.body.text(SPEC, VOLUME_NAME)
        resource = self.resources.for_kind("", "PersistentVolume")
        if not name or resource is None:
            return ObjectBlocker()
        try:
            volume = self.server.get(resource, "", name)
            claim_ref = (volume["spec"].get("claimRef") or {}) if volume is not None else {}
            is_same_pvc = (claim_ref.get("namespace"), claim_ref.get("name")) == (stored.namespace, stored.name)
            uid = claim["metadata"]["uid"]
            if is_same_pvc and claim_ref.get("uid") not in (None, uid):
                self.server.merge(resource, "", name, {"spec": {"claimRef": {"uid": uid, "resourceVersion": None}}})
        except ApiDenied:
            patch = json.dumps({"spec": {"claimRef": {"uid": claim["metadata"]["uid"], "resourceVersion": None}}})
            return ObjectBlocker(
                f"no permission to bind volume {name} to this PVC",
                hint(
                    "Ask a user who can patch PersistentVolumes to bind the volume:",
                    ShellCommand(f"kubectl patch pv {name} -p '{patch}'"),
                ),
            )
        return ObjectBlocker()

    def merge_service_account(self, stored: StoredObject, resource: ApiResource) -> None:
        secrets = [
            {"name": part.text(ObjectField(1, "name"))}
            for part in stored.body.parts(ObjectField(3, "imagePullSecrets"))
        ]
        change = {"metadata": {"labels": stored.labels, "annotations": stored.annotations}, "imagePullSecrets": secrets}
        if secrets or stored.labels or stored.annotations:
            self.server.merge(resource, stored.namespace, stored.name, change)

    def _owner_exists(self, owner: OwnerReference, stored: StoredObject) -> bool:
        """Return whether an object's owner exists in the live cluster.

        A terminating owner counts as missing, because the restored object would be garbage collected together with that
        owner.
        """
        if owner.uid in self.uids or owner.uid in self._missing_owners:
            return owner.uid in self.uids
        resource = self.resources.for_kind(owner.group, owner.kind)
        # The owner may be cluster-scoped, and therefore unreadable for a user who is limited to a namespace.
        namespace = stored.namespace if resource is not None and resource.is_namespaced else ""
        live = get_if_readable(self.server, resource, namespace, owner.name)
        if live is None or "deletionTimestamp" in live["metadata"]:
            self._missing_owners.add(owner.uid)
            return False
        self.uids[owner.uid] = str(live["metadata"]["uid"])
        return True

    def _restore_managed_fields(
        self, stored: StoredObject, live: KubernetesObject, resource: ApiResource, *, written_as: str
    ) -> None:
        """Reset a restored object's `managedFields` to their original values.

        The update is retried on conflict, because controllers often modify a new object immediately.
        """
        location = (resource, stored.namespace, stored.name)
        managers = managed_fields(stored)
        if not managers or _fields_by_manager(managers) == _fields_by_manager(
            live["metadata"].get("managedFields") or ()
        ):
            return
        original = json.loads(replace_uids(json.dumps(managers).encode(), self.uids))
        for _ in range(_ATTEMPTS):
            metadata = live["metadata"]
            current = metadata.get("managedFields") or ()
            merged = merge_managed_fields(
                original, [entry for entry in current if field_manager_key(entry) != (written_as, "Update", None)]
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
        """Wait until the API server serves a new CRD's resources. This can take almost a second after creation."""
        clock = self.context.clock
        plural, _, group = definition.name.partition(".")
        deadline = clock.monotonic() + _CRD_TIMEOUT_SECONDS
        while clock.monotonic() < deadline:
            self.resources = self.server.resources(refresh=True)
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


def _fields_by_manager(managers: Sequence[ManagedFieldsEntry]) -> dict[tuple[Any, ...], Any]:
    return {field_manager_key(entry): (entry.get("apiVersion"), entry.get("fieldsV1")) for entry in managers}


def _choose_field_manager(managers: Sequence[ManagedFieldsEntry]) -> str:
    has_single_manager = len(managers) == 1 and field_manager_key(managers[0])[1:] == ("Update", None)
    return str((managers[0].get("manager") if has_single_manager else None) or FIELD_MANAGER)


def find_deletion_blocker(live: KubernetesObject, resource: ApiResource, server: ObjectServer) -> ObjectBlocker:
    if resource.plural != CRD_RESOURCE:
        return diagnose_stuck_deletion(live, resource)
    blocked: list[KubernetesObject] = []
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
        return diagnose_stuck_deletion(live, resource)
    blocker = diagnose_stuck_deletion(blocked[0], defined)
    metadata = blocked[0]["metadata"]
    location = f" in namespace {metadata['namespace']}" if metadata.get("namespace") else ""
    more = f" ({format_count(len(blocked) - 1, 'other custom resource')} also blocked)" if len(blocked) > 1 else ""
    return blocker._replace(cause=f"custom resource {metadata['name']}{location} is {blocker.cause}{more}")


class RestoreBlocked(Exception):
    """Raised if the API server cannot accept an object yet.

    `is_slow` is true if the request timed out, in which case it may still have succeeded.
    """

    def __init__(self, cause: str, next_step: str = "", *, is_slow: bool = False) -> None:
        super().__init__(cause)
        self.blocker = ObjectBlocker(cause, next_step)
        self.is_slow = is_slow


@dataclass
class ObjectRestorer:
    """Restores individual objects according to the plan. Different objects can be restored concurrently."""

    server: ObjectServer
    writer: ObjectWriter
    _tried: set[ObjectIdentity] = field(default_factory=set)

    def restore(self, planned: PlannedObject) -> ObjectRestoreResult:
        """Restore one object and return the result.

        Raises RestoreBlocked if the caller should retry later, and ApiUnreachable if the API server is down.
        """
        is_new = (
            planned.action is ObjectAction.CREATE
            and not planned.is_awaiting_deletion
            and planned.identity not in self._tried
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
            return self._handle_error(planned, error)

    def _try(self, planned: PlannedObject, *, is_new: bool) -> ObjectRestoreResult:
        stored = planned.stored
        resource = self.writer.resource_of(stored)
        if resource is None:
            raise RestoreBlocked(f"the API server does not support {stored.kind} yet")
        if not is_new:
            live = self.server.get(resource, stored.namespace, stored.name)
            return self._create(planned, resource) if live is None else self._handle_existing(planned, live, resource)
        try:
            return self._create(planned, resource)
        except (ApiDenied, ResourceInvalid):
            # A quota or policy can reject the request before the server detects that the object exists.
            live = get_if_readable(self.server, resource, stored.namespace, stored.name)
            if live is None:
                raise
            return self._handle_existing(planned, live, resource)

    def _create(self, planned: PlannedObject, resource: ApiResource) -> ObjectRestoreResult:
        return self._with_free_addresses(
            planned,
            lambda variant: self.writer.create(variant, resource),
            lambda variant: self.writer.dry_run_create(variant.stored, resource),
        )

    def _with_free_addresses(
        self,
        planned: PlannedObject,
        write: Callable[[PlannedObject], ObjectRestoreResult],
        dry_run: Callable[[PlannedObject], object],
    ) -> ObjectRestoreResult:
        """Write an object, retrying a rejected Service with new addresses if the user allows it.

        Address errors take many forms (already in use, out of range, dual-stack mismatch). A rejection is therefore
        attributed to the addresses only if the server accepts the Service without them.
        """
        try:
            return write(planned)
        except (ResourceInvalid, ApiUnreachable) as rejection:
            # A conflict on the health check port is reported as an internal server error.
            may_be_address_error = isinstance(rejection, ResourceInvalid) or "allocate" in rejection.message
            if planned.stored.builtin_kind != "Service" or not may_be_address_error:
                raise
            renew = with_new_families if is_ip_family_error(rejection.message) else with_new_addresses
            renewed = replace(planned, stored=renew(planned.stored))
            try:
                if planned.allows_new_addresses:
                    return replace(
                        write(renewed), planned=planned, detail=f"assigned new addresses: {rejection.message}"
                    )
                dry_run(renewed)
            except (ApiDenied, ResourceInvalid):  # The addresses were not the cause.
                raise rejection from None
            return ObjectRestoreResult(
                planned, ObjectOutcome.FAILED, rejection.message, required_approval=RestoreApproval.NEW_ADDRESSES
            )

    def _handle_existing(
        self, planned: PlannedObject, live: KubernetesObject, resource: ApiResource
    ) -> ObjectRestoreResult:
        stored = planned.stored
        writer = self.writer
        uid = str(live["metadata"]["uid"])
        if "deletionTimestamp" in live["metadata"]:
            blocker = find_deletion_blocker(live, resource, self.server)
            raise RestoreBlocked(
                f"the old object is still terminating{f': {blocker.cause}' if blocker.cause else ''}", blocker.next_step
            )
        writer.uids[stored.uid] = uid
        if writer.has_created(stored, live):  # An earlier attempt created the object but did not finish.
            return writer.complete(planned, live, resource)
        if planned.only_binds or (planned.action is ObjectAction.CREATE and waits_for_volume(stored, live)):
            unbound = writer.bind(stored, live) if waits_for_volume(stored, live) else ObjectBlocker()
            return ObjectRestoreResult(
                planned,
                ObjectOutcome.EXISTS,
                unbound.cause or "the original volume is reserved for this PVC",
                uid,
                next_step=unbound.next_step,
                is_unbound=bool(unbound.cause),
            )
        if planned.action is not ObjectAction.CREATE:
            return self._revert(planned, live, resource)
        if stored.builtin_kind == "ServiceAccount" and stored.name == "default":
            writer.merge_service_account(stored, resource)
            return ObjectRestoreResult(
                planned, ObjectOutcome.EXISTS, "Kubernetes created this object together with its namespace", uid
            )
        if (recreated := detect_recreated_pvc(stored, live, self.server)) is not None:
            return ObjectRestoreResult(
                planned, ObjectOutcome.EXISTS, recreated.cause, uid, next_step=recreated.next_step
            )
        return self._handle_concurrent_create(planned, live, resource)

    def _revert(self, planned: PlannedObject, live: KubernetesObject, resource: ApiResource) -> ObjectRestoreResult:
        uid = str(live["metadata"]["uid"])
        if planned.replaced_uid not in ("", uid):
            unconfirmed = "the object was deleted and recreated after the comparison"
        else:
            unconfirmed = self._unconfirmed_changes(planned, live, resource)
        if unconfirmed:
            return ObjectRestoreResult(planned, ObjectOutcome.CHANGED_SINCE, unconfirmed, uid)
        return self._with_free_addresses(
            planned,
            lambda variant: self.writer.revert(variant, live, resource),
            lambda variant: compare(variant.stored, live, resource, self.server),
        )

    def _unconfirmed_changes(self, planned: PlannedObject, live: KubernetesObject, resource: ApiResource) -> str:
        if planned.compared_version in ("", live["metadata"]["resourceVersion"]):
            return ""
        try:
            changes = compare(planned.stored, live, resource, self.server, scaled=planned.keeps_replicas)
        except ResourceInvalid:  # An object that must be recreated cannot be compared with an update.
            return "the object was modified after the comparison"
        return summarize_changes(
            planned.stored.kind, [change for change in changes if change not in planned.differences]
        )

    def _handle_concurrent_create(
        self, planned: PlannedObject, live: KubernetesObject, resource: ApiResource
    ) -> ObjectRestoreResult:
        """Return the restore result for an object that another client created after planning.

        The object is not modified. If it differs from the backup and an overwrite was requested, the result is
        `CHANGED_SINCE`, so that the user can review the differences first.
        """
        stored = planned.stored
        uid = str(live["metadata"]["uid"])
        outcome_if_different = ObjectOutcome.CHANGED_SINCE if planned.is_overwrite_requested else ObjectOutcome.EXISTS
        try:
            changes = compare(stored, live, resource, self.server)
        except ResourceInvalid as error:
            detail = f"another client created the object, and an immutable field differs: {error.message}"
            return ObjectRestoreResult(planned, outcome_if_different, detail, uid)
        except (ResourceConflict, ApiDenied) as error:
            detail = f"another client created the object, and it cannot be compared: {error.message}"
            return ObjectRestoreResult(planned, ObjectOutcome.EXISTS, detail, uid)
        if not changes:
            return ObjectRestoreResult(planned, ObjectOutcome.EXISTS, "another client created an identical object", uid)
        return ObjectRestoreResult(
            planned,
            outcome_if_different,
            f"another client created the object with different content: {summarize_changes(stored.kind, changes)}",
            uid,
        )

    def _handle_error(self, planned: PlannedObject, error: KubernetesError) -> ObjectRestoreResult:
        message = error.message
        if isinstance(error, ApiSlow):
            raise RestoreBlocked(message, SLOW_SERVER_HINT, is_slow=True) from error
        if isinstance(error, ApiUnreachable):
            if error.is_gone:
                raise error
            raise RestoreBlocked(message) from error
        if "being terminated" in message or isinstance(error, ResourceMissing):
            raise RestoreBlocked(message) from error
        if isinstance(error, ResourceConflict):
            raise RestoreBlocked("the object was modified concurrently by another client") from error
        # Admission reads PriorityClasses from a cache that can lag briefly (plugin/pkg/admission/priority).
        for dependency in prerequisites_of(planned.stored):
            if (
                dependency in self.writer.created
                and f"no {dependency.kind} with name {dependency.name} was found" in message
            ):
                raise RestoreBlocked(f"the API server has not registered {dependency} yet") from error
        return ObjectRestoreResult(planned, ObjectOutcome.FAILED, message)


@dataclass
class NamespaceTracker:
    """A thread-safe cache of which namespaces currently accept new objects."""

    server: ObjectServer
    writer: ObjectWriter
    _ready: set[str] = field(default_factory=set)
    _blocked: dict[str, ObjectBlocker] = field(default_factory=dict)
    _short_causes: dict[str, str] = field(default_factory=dict)
    _locks: defaultdict[str, Lock] = field(default_factory=lambda: defaultdict(Lock))

    def clear_blocked(self) -> None:
        self._blocked.clear()

    def require_ready(self, name: str) -> None:
        """Raise RestoreBlocked if a namespace is missing or terminating.

        An object that was restored into a terminating namespace would be deleted again.
        """
        if not name or name in self._ready:
            return
        with self._locks[name]:
            if name not in self._ready and name not in self._blocked:
                self._check(name)
            blocker = self._blocked.get(name)
            if blocker is not None:  # Only the first blocked object reports the full details.
                self._blocked[name] = blocker._replace(cause=self._short_causes[name])
        if blocker is not None:
            raise RestoreBlocked(*blocker)

    def _mark_blocked(self, name: str, cause: str, *, detail: str = "", next_step: str = "") -> None:
        self._short_causes[name] = cause
        self._blocked[name] = ObjectBlocker(f"{cause}: {detail}" if detail else cause, next_step)

    def _check(self, name: str) -> None:
        resource = self.writer.resources.for_kind("", "Namespace")
        try:
            live = self.server.get(resource, "", name) if resource is not None else {"metadata": {}}
        except ApiDenied:  # A user can have permissions in a namespace without permission to get it.
            live = {"metadata": {}}
        except ApiUnreachable as error:
            if error.is_gone:
                raise
            self._mark_blocked(name, f"cannot read namespace {name}", detail=error.message)
            return
        if live is None:
            self._mark_blocked(name, f"namespace {name} does not exist")
        elif resource is not None and "deletionTimestamp" in live["metadata"]:
            blocker = diagnose_stuck_deletion(live, resource)
            self._mark_blocked(
                name, f"namespace {name} is still terminating", detail=blocker.cause, next_step=blocker.next_step
            )
        else:
            self._ready.add(name)
