"""Plan an object restore by comparing each stored object with the live cluster, without modifying it.

1. Objects that controllers recreate automatically are skipped.
2. Existing objects are compared through a dry-run update, which shows the changes that the server would apply.
3. Missing objects are marked for creation. The user must give explicit approval if creating an object would rerun a
   Job, start a workload on empty volumes, or require an address that another Service now uses.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.objects.blockers import ObjectBlocker, explain_recreated_pvc, explain_unbound_pvc
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.deletions import CRD_RESOURCE
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.load_balancers import describe_address_loss
from etcd_dr.domain.objects.plan import ObjectAction, PlannedObject
from etcd_dr.domain.objects.preparation import (
    VOLUME_NAME,
    is_ip_family_error,
    waits_for_volume,
    with_empty_volume,
    with_new_addresses,
    with_new_families,
)
from etcd_dr.domain.objects.readable import diff_manifests, summarize_changes
from etcd_dr.domain.objects.resources import ApiResource, ApiResources, convert_to_served_version
from etcd_dr.domain.objects.rules import (
    SECRET_TYPE,
    SELECTOR,
    TOKEN_TYPE,
    RestoreApproval,
    reason_to_skip,
    sort_for_creation,
    stateful_set_pvc_names,
)
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import SPEC, ObjectIdentity, StoredObject
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from etcd_dr.workflows.objects.dry_run import changes_if_recreated, dry_run_replace, get_if_readable, has_autoscaler
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.service_addresses import ServiceAddresses

_UNCOMPARED_KINDS = ("Lease", "Pod", "ReplicaSet")
"""Existing objects of these kinds are left unchanged, because their controller or node manages their state."""
_REPLACEABLE_KINDS = (
    "ClusterRoleBinding",
    "ConfigMap",
    "PriorityClass",
    "RoleBinding",
    "Secret",
    "Service",
    "StorageClass",
)
_RECLAIM_POLICY = ObjectField(5, "persistentVolumeReclaimPolicy")
_LIST_THRESHOLD = 50


def detect_recreated_pvc(stored: StoredObject, live: KubernetesObject, server: ObjectServer) -> ObjectBlocker | None:
    """Return a warning if a recreated PVC is not bound to its original, still available volume.

    This can happen because StatefulSets and operators recreate deleted PVCs immediately.
    """
    if stored.builtin_kind != "PersistentVolumeClaim" or waits_for_volume(stored, live):
        return None
    old = stored.body.text(SPEC, VOLUME_NAME)
    new = str((live.get("spec") or {}).get("volumeName") or "")
    if old in ("", new):
        return None
    resources = server.resources()
    volume = get_if_readable(server, resources.for_kind("", "PersistentVolume"), "", old)
    claim = ((volume or {}).get("spec") or {}).get("claimRef") or {}
    is_free = not claim or (claim.get("namespace"), claim.get("name")) == (stored.namespace, stored.name)
    if volume is None or not is_free:
        return None
    return explain_recreated_pvc(
        claim=stored.name,
        namespace=stored.namespace,
        old_volume=old,
        new_volume=new,
        stateful_set=_stateful_set(stored, resources, server),
    )


def _stateful_set(claim: StoredObject, resources: ApiResources, server: ObjectServer) -> tuple[str, int] | None:
    resource = resources.for_kind("apps", "StatefulSet")
    if resource is None:
        return None
    with suppress(ApiDenied, ResourceMissing):
        for document in server.list(resource, claim.namespace):
            live = resource.wrap(document)
            if claim.name in stateful_set_pvc_names(live):
                return live.name, int((document.get("spec") or {}).get("replicas", 1))
    return None


@dataclass(frozen=True, slots=True)
class ObjectRestoreOptions:
    """The user's options for an object restore.

    If `revert_changed` is set, all modified objects are reverted to their stored state. Otherwise, an object is
    reverted only if `selection` uniquely identifies it by name. Namespace selectors and names that match in several
    namespaces do not count.
    """

    revert_changed: bool = False
    selection: ObjectSelector = field(default_factory=ObjectSelector)
    allowed: frozenset[RestoreApproval] = frozenset()


def plan_restore(
    matches: MatchedObjects, *, server: ObjectServer, options: ObjectRestoreOptions
) -> tuple[PlannedObject, ...]:
    """Return the planned action for each object, in execution order."""
    planner = _ObjectPlanner(server, options, server.resources(), matches)
    return tuple(planner.plan())


def live_system_uid(server: ObjectServer) -> str:
    """Return the UID of the `kube-system` namespace, which identifies the cluster.

    Returns an empty string if the namespace cannot be read.
    """
    live = get_if_readable(server, server.resources().for_kind("", "Namespace"), "", "kube-system")
    return str(live["metadata"]["uid"]) if live is not None else ""


@dataclass(slots=True)
class _ObjectPlanner:
    server: ObjectServer
    options: ObjectRestoreOptions
    resources: ApiResources
    matches: MatchedObjects
    decided: dict[ObjectIdentity, PlannedObject] = field(default_factory=dict)
    namespaces: dict[str, KubernetesObject | None] = field(default_factory=dict)
    addresses: ServiceAddresses = field(init=False)
    services: dict[tuple[str, str], StoredObject] = field(default_factory=dict)
    blocked_pvcs: dict[str, str] = field(default_factory=dict)
    """The names of the PVCs that cannot be restored yet, keyed by the UID of each PVC's owner.

    The owner must not be restored before its PVC, because a database operator would then recreate the PVC with an empty
    volume.
    """
    listings: dict[tuple[ApiResource, str], dict[str, KubernetesObject] | None] = field(default_factory=dict)
    """Cached live objects by name, for each resource and namespace. None means that they are fetched individually."""

    def __post_init__(self) -> None:
        self.addresses = ServiceAddresses(self.server, self.resources)
        self.services = {
            (stored.namespace, stored.name): stored
            for stored in self.matches.objects
            if stored.builtin_kind == "Service"
        }

    def plan(self) -> Iterator[PlannedObject]:
        selected = {stored.identity for stored in self.matches.objects}
        for stored in sort_for_creation(self._with_prerequisites()):
            try:
                planned = self._plan_object(stored)
            except (ApiDenied, ApiUnreachable, ResourceInvalid) as error:
                if isinstance(error, ApiUnreachable) and error.is_gone:
                    raise
                planned = PlannedObject(stored, ObjectAction.REFUSED, error.message)
            if stored.builtin_kind == "Service" and RestoreApproval.NEW_ADDRESSES in self.options.allowed:
                planned = replace(planned, allows_new_addresses=True)
            if planned.creates_object and (loss := describe_address_loss(stored)):
                planned = replace(planned, reason="; ".join(filter(None, (planned.reason, loss))))
            planned = replace(
                planned, is_overwrite_requested=stored.identity in selected and self._should_revert(stored)
            )
            self.decided[stored.identity] = planned
            if stored.builtin_kind == "PersistentVolumeClaim" and planned.action in (
                ObjectAction.ASK,
                ObjectAction.REFUSED,
            ):
                self.blocked_pvcs |= {owner.uid: stored.name for owner in stored.owners}
            yield planned

    def _with_prerequisites(self) -> Sequence[StoredObject]:
        objects = {stored.identity: stored for stored in self.matches.objects}
        prerequisites = {(stored.builtin_resource, stored.name): stored for stored in self.matches.prerequisites}
        for stored in self.matches.objects:
            if stored.namespace and self._namespace(stored.namespace) is None:
                namespace = prerequisites.get(("namespaces", stored.namespace)) or StoredObject(
                    "v1", "Namespace", "namespaces", ObjectBody({"metadata": {"name": stored.namespace}})
                )
                objects.setdefault(namespace.identity, namespace)
            definition = prerequisites.get((CRD_RESOURCE, f"{stored.resource}.{stored.group}"))
            if definition is not None and self.resources.for_object(stored) is None:
                objects.setdefault(definition.identity, definition)
        return list(objects.values())

    def _namespace(self, name: str) -> KubernetesObject | None:
        """Fetch a namespace. Return None if it is missing or terminating."""
        if name not in self.namespaces:
            resource = self.resources.for_kind("", "Namespace")
            try:
                live = self.server.get(resource, "", name) if resource is not None else None
            except ApiDenied:  # A user can have permissions in a namespace without permission to get it.
                live = {"metadata": {"name": name}}
            self.namespaces[name] = live
        cached = self.namespaces[name]
        return None if cached is not None and _is_terminating(cached) else cached

    def _plan_object(self, stored: StoredObject) -> PlannedObject:
        resource = self.resources.for_object(stored)
        if (planned := self._plan_special_case(stored, resource)) is not None or resource is None:
            return planned or PlannedObject(stored, ObjectAction.REFUSED)
        if stored.namespace and self._namespace(stored.namespace) is None:
            return self._plan_missing(stored)
        namespace = self._namespace(stored.name) if stored.builtin_kind == "Namespace" else None
        if namespace is not None and "uid" not in namespace["metadata"]:
            return PlannedObject(
                stored,
                ObjectAction.SKIP,
                "no permission to get the namespace; its objects may still be readable",
            )
        live = self._get_live(stored, resource)
        if live is None:
            return self._plan_missing(stored)
        if _is_terminating(live):
            return PlannedObject(
                stored,
                ObjectAction.CREATE,
                "the object is terminating and will be recreated after the deletion finishes",
                is_awaiting_deletion=True,
            )
        planned = _flag_unbound_pvc(self._plan_existing(stored, live, resource), live)
        was_recreated = stored.uid not in ("", live["metadata"].get("uid"))
        return replace(planned, is_recreated=was_recreated)

    def _get_live(self, stored: StoredObject, resource: ApiResource) -> KubernetesObject | None:
        collection = resource, stored.namespace
        if collection not in self.listings:
            object_count = sum(
                (other.group, other.kind, other.namespace) == (stored.group, stored.kind, stored.namespace)
                for other in self.matches.objects
            )
            self.listings[collection] = None
            if object_count >= _LIST_THRESHOLD:
                with suppress(ApiDenied):
                    rows = self.server.list(resource, stored.namespace)
                    # List items have no `kind` field.
                    self.listings[collection] = {row["metadata"]["name"]: {**row, "kind": stored.kind} for row in rows}
        listing = self.listings[collection]
        return self.server.get(resource, stored.namespace, stored.name) if listing is None else listing.get(stored.name)

    def _plan_encrypted(self, stored: StoredObject, resource: ApiResource | None) -> PlannedObject:
        namespace_exists = not stored.namespace or self._namespace(stored.namespace) is not None
        if resource is not None and namespace_exists and not self._should_revert(stored):
            live = self._get_live(stored, resource)
            if live is not None and not _is_terminating(live):
                return PlannedObject(
                    stored,
                    ObjectAction.EQUAL,
                    f"the object was not compared, because its stored version is encrypted with {stored.encrypted}",
                )
        reason = (
            f"the object is encrypted with {stored.encrypted}; use --encryption-config to specify the file that "
            "contains this key"
        )
        return PlannedObject(stored, ObjectAction.REFUSED, reason)

    def _plan_special_case(self, stored: StoredObject, resource: ApiResource | None) -> PlannedObject | None:
        if stored.encrypted:
            return self._plan_encrypted(stored, resource)
        if reason := reason_to_skip(stored, has_selector=self._has_selector):
            return PlannedObject(stored, ObjectAction.SKIP, reason)
        if resource is None:
            name = f"{stored.resource}.{stored.group}"
            definition = self.decided.get(ObjectIdentity("apiextensions.k8s.io", "CustomResourceDefinition", "", name))
            if definition is not None and definition.action is not ObjectAction.REFUSED:
                planned = self._plan_missing(stored)
                return (
                    planned if planned.reason else replace(planned, reason="the object will be created after its CRD")
                )
            return PlannedObject(
                stored, ObjectAction.REFUSED, f"the API server does not support {stored.kind} in {stored.api_version}"
            )
        if convert_to_served_version(stored, resource) is None or self._needs_webhook(stored, resource):
            reason = f"cannot convert the stored version {stored.api_version} to {resource.api_version}"
            return PlannedObject(stored, ObjectAction.REFUSED, reason)
        return None

    def _needs_webhook(self, stored: StoredObject, resource: ApiResource) -> bool:
        """Return whether a webhook is needed to convert a custom resource losslessly to the served API version."""
        definitions = self.resources.for_kind("apiextensions.k8s.io", "CustomResourceDefinition")
        is_custom = stored.body.is_json and stored.builtin_resource != CRD_RESOURCE
        if not is_custom or stored.api_version == resource.api_version or definitions is None:
            return False
        try:
            definition = self.server.get(definitions, "", resource.label)
        except ApiDenied:
            return True
        conversion = ((definition or {}).get("spec") or {}).get("conversion") or {}
        return bool(conversion.get("strategy") == "Webhook")

    def _has_selector(self, namespace: str, name: str) -> bool:
        if (stored := self.services.get((namespace, name))) is not None:
            return bool(stored.body.entries(SPEC, SELECTOR))
        resource = self.resources.for_kind("", "Service")
        live = self.server.get(resource, namespace, name) if resource is not None else None
        return live is not None and bool((live.get("spec") or {}).get("selector"))

    def _plan_missing(self, stored: StoredObject) -> PlannedObject:
        if evidence := completion_evidence(stored):
            if evidence.endswith(".readyToUse"):
                reason = (
                    f"the volume snapshot is already complete ({evidence}), so restoring it would take a new "
                    "snapshot of the current data"
                )
            else:
                reason = f"the workload has already finished ({evidence}), so restoring it would run it again"
            return self._create_if_allowed(stored, RestoreApproval.RUN_AGAIN, reason)
        if stored.builtin_kind == "PersistentVolumeClaim":
            return self._plan_pvc(stored)
        if stored.builtin_kind == "PersistentVolume" and stored.body.text(SPEC, _RECLAIM_POLICY) == "Delete":
            return PlannedObject(
                stored, ObjectAction.CREATE, "the disk may have been deleted, because the reclaim policy is Delete"
            )
        if missing_pvc := self.blocked_pvcs.get(stored.uid) or self._find_missing_pvc(stored):
            reason = f"the workload would start on an empty volume, because PVC {missing_pvc} does not exist"
            if ObjectIdentity("", "PersistentVolumeClaim", stored.namespace, missing_pvc) not in self.decided:
                reason += f"; to recover the data, also restore pvc/{missing_pvc}"
            return self._create_if_allowed(stored, RestoreApproval.EMPTY_VOLUMES, reason)
        return (
            self._plan_service(stored)
            if stored.builtin_kind == "Service"
            else PlannedObject(stored, ObjectAction.CREATE)
        )

    def _create_if_allowed(self, stored: StoredObject, permission: RestoreApproval, reason: str) -> PlannedObject:
        if permission in self.options.allowed:
            return PlannedObject(stored, ObjectAction.CREATE, reason)
        return PlannedObject(stored, ObjectAction.ASK, reason, permission)

    def _plan_pvc(self, stored: StoredObject) -> PlannedObject:
        """Decide how to restore a missing PVC, depending on whether its original volume is still available.

        Without the original volume, the restored PVC would get a new, empty volume.
        """
        name = stored.body.text(SPEC, VOLUME_NAME)
        if not name:
            return PlannedObject(stored, ObjectAction.CREATE)
        decided = self.decided.get(ObjectIdentity("", "PersistentVolume", "", name))
        if decided is not None and decided.action is ObjectAction.CREATE:
            return PlannedObject(stored, ObjectAction.CREATE, f"the PVC will be restored with its volume {name}")
        resource = self.resources.for_kind("", "PersistentVolume")
        try:
            volume = self.server.get(resource, "", name) if resource is not None else None
        except ApiDenied:
            return self._plan_empty_pvc(stored, f"no permission to check whether volume {name} still exists")
        if volume is None or _is_terminating(volume):
            return self._plan_empty_pvc(
                stored,
                f"the PVC would get an empty volume, because volume {name} no longer exists; if the disk still "
                f"exists, also restore pv/{name}",
            )
        claim = volume["spec"].get("claimRef") or {}
        if claim and (claim.get("namespace"), claim.get("name")) != (stored.namespace, stored.name):
            return self._plan_empty_pvc(
                stored, f"volume {name} now belongs to {claim.get('namespace')}/{claim.get('name')}"
            )
        return PlannedObject(stored, ObjectAction.CREATE, f"volume {name} still exists")

    def _plan_empty_pvc(self, stored: StoredObject, reason: str) -> PlannedObject:
        planned = self._create_if_allowed(stored, RestoreApproval.EMPTY_VOLUMES, reason)
        if planned.required_approval:
            return planned
        return PlannedObject(
            with_empty_volume(stored), ObjectAction.CREATE, "the PVC gets a new, empty volume", gets_empty_volume=True
        )

    def _find_missing_pvc(self, stored: StoredObject) -> str:
        """Return the name of a required PVC that is missing from both the cluster and the plan, or "".

        A StatefulSet restored without its PVC would create an empty volume and still appear healthy.
        """
        resource = self.resources.for_kind("", "PersistentVolumeClaim")
        for name in stateful_set_pvc_names(stored):
            decided = self.decided.get(ObjectIdentity("", "PersistentVolumeClaim", stored.namespace, name))
            not_restored = (ObjectAction.ASK, ObjectAction.REFUSED, ObjectAction.SKIP)
            is_available = decided is not None and decided.action not in not_restored
            if decided is None and self._namespace(stored.namespace) is not None:
                live = get_if_readable(self.server, resource, stored.namespace, name)
                is_available = live is not None and not _is_terminating(live)
            if not is_available:
                return name
        return ""

    def _plan_service(self, stored: StoredObject) -> PlannedObject:
        is_allowed = RestoreApproval.NEW_ADDRESSES in self.options.allowed
        if address_problem := self.addresses.unavailable_reason(stored):
            if not is_allowed:
                return PlannedObject(stored, ObjectAction.ASK, address_problem, RestoreApproval.NEW_ADDRESSES)
            stored = with_new_addresses(stored)
        rejection = self.addresses.dry_run_error(stored, namespace_exists=self._namespace(stored.namespace) is not None)
        if "already allocated" in rejection and self.namespaces[stored.namespace] != self._namespace(stored.namespace):
            rejection = ""  # The old Service may hold the address until its namespace is deleted.
        if rejection and not is_allowed:
            return PlannedObject(stored, ObjectAction.ASK, rejection, RestoreApproval.NEW_ADDRESSES)
        if is_ip_family_error(rejection):
            stored = with_new_families(stored)
        elif "already allocated" in rejection:
            stored = with_new_addresses(stored)
        # A dry run checks only one of the cluster's IP ranges, so an out-of-range address is still attempted.
        return PlannedObject(
            stored, ObjectAction.CREATE, "the Service gets new addresses" if address_problem or rejection else ""
        )

    def _plan_existing(self, stored: StoredObject, live: KubernetesObject, resource: ApiResource) -> PlannedObject:
        if stored.builtin_kind in _UNCOMPARED_KINDS or (
            stored.builtin_kind == "Secret" and stored.body.text(SECRET_TYPE) == TOKEN_TYPE
        ):
            return PlannedObject(stored, ObjectAction.EQUAL)
        if waits_for_volume(stored, live):
            return PlannedObject(
                stored,
                ObjectAction.OVERWRITE,
                "the unbound PVC will be bound to its original volume",
                only_binds=True,
            )
        keeps_replicas = has_autoscaler(stored, self.server)
        try:
            # The object may have changed since it was read, so continue with the version that was compared.
            restored, live = dry_run_replace(stored, live, resource, self.server, scaled=keeps_replicas)
        except KubernetesError as error:
            return self._plan_incomparable(stored, live, resource, error)
        version = str(live["metadata"]["resourceVersion"])
        if not (changes := diff_manifests(restored, live)):
            return PlannedObject(stored, ObjectAction.EQUAL, compared_version=version)
        should_revert = self._should_revert(stored)
        summary = summarize_changes(stored.kind, changes)
        return PlannedObject(
            stored,
            ObjectAction.OVERWRITE if should_revert else ObjectAction.CHANGED,
            summary if should_revert else f"{summary}; use --overwrite to revert",
            keeps_replicas=keeps_replicas,
            compared_version=version,
            differences=changes,
        )

    def _should_revert(self, stored: StoredObject) -> bool:
        if stored.identity in self.matches.owned:
            return False
        selection = self.options.selection
        if self.options.revert_changed or not selection.names or not selection.without_contents().matches(stored):
            return self.options.revert_changed
        same_name = [
            other
            for other in self.matches.objects
            if (other.group, other.kind, other.name) == (stored.group, stored.kind, stored.name)
        ]
        return bool(selection.namespaces) or len(same_name) == 1

    def _plan_incomparable(
        self, stored: StoredObject, live: KubernetesObject, resource: ApiResource, error: KubernetesError
    ) -> PlannedObject:
        if isinstance(error, ResourceMissing):  # The object was deleted in the meantime.
            return self._plan_missing(stored)
        if isinstance(error, ResourceInvalid | ResourceConflict):
            return self._plan_immutable(stored, live, resource, error)
        if isinstance(error, ApiUnreachable) and not error.is_gone:  # For example, a webhook is not responding.
            return PlannedObject(
                stored, ObjectAction.CHANGED, f"the object exists, but cannot be compared: {error.message}"
            )
        raise error

    def _plan_immutable(
        self, stored: StoredObject, live: KubernetesObject, resource: ApiResource, error: KubernetesError
    ) -> PlannedObject:
        """Decide how to restore an object whose stored and live versions differ in an immutable field.

        Such an object can only be restored by deleting and recreating it, which is safe for only a few kinds of
        objects.
        """
        if (recreated := detect_recreated_pvc(stored, live, self.server)) is not None:
            return PlannedObject(stored, ObjectAction.CHANGED, recreated.cause, next_step=recreated.next_step)
        if not self._should_revert(stored) or stored.builtin_kind not in _REPLACEABLE_KINDS:
            return PlannedObject(
                stored,
                ObjectAction.CHANGED,
                f"the object differs from the source and cannot be updated in place: {error.message}",
            )
        is_free = stored.builtin_kind != "Service" or RestoreApproval.NEW_ADDRESSES in self.options.allowed
        if not is_free and (address_problem := self.addresses.unavailable_reason(stored)):
            return PlannedObject(
                stored,
                ObjectAction.CHANGED,
                f"the object differs from the source and cannot be recreated: {address_problem}",
            )
        changes = changes_if_recreated(stored, live, resource, self.server)
        summary = f"{summarize_changes(stored.kind, changes) if changes else error.message}; "
        if RestoreApproval.REPLACE in self.options.allowed:
            uid = str(live["metadata"]["uid"])
            version = str(live["metadata"]["resourceVersion"])
            reason = f"{summary}the object will be deleted and recreated"
            return PlannedObject(
                stored, ObjectAction.OVERWRITE, reason, replaced_uid=uid, compared_version=version, differences=changes
            )
        return PlannedObject(
            stored, ObjectAction.ASK, f"{summary}the object must be deleted and recreated", RestoreApproval.REPLACE
        )


def _flag_unbound_pvc(planned: PlannedObject, live: KubernetesObject) -> PlannedObject:
    """Add a next step for an existing PVC that the restore would otherwise leave without a volume."""
    if not planned.needs_volume or planned.action.writes or planned.next_step:
        return planned
    if (live.get("status") or {}).get("phase") not in ("Pending", "Lost"):
        return planned
    unbound = explain_unbound_pvc(claim=planned.stored.name, namespace=planned.stored.namespace)
    return replace(planned, action=ObjectAction.CHANGED, reason=unbound.cause, next_step=unbound.next_step)


def _is_terminating(live: KubernetesObject) -> bool:
    return "deletionTimestamp" in live["metadata"]
