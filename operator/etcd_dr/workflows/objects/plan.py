"""Plan an object restore by comparing each stored object with the live cluster. Nothing is written.

1. Objects that controllers recreate are skipped.
2. Existing objects are compared through a dry-run update, which shows the changes that the server would apply.
3. Missing objects are created. The user must explicitly allow a creation that would rerun a Job, start a workload on
   empty volumes, or need an address that another Service now uses.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.deletions import DEFINITIONS
from etcd_dr.domain.objects.finished_tasks import finished_by
from etcd_dr.domain.objects.holds import Hold, made_anew
from etcd_dr.domain.objects.plan import ObjectAction, Planned
from etcd_dr.domain.objects.preparing import (
    VOLUME_NAME,
    refuses_family,
    waits_for_volume,
    with_empty_volume,
    with_new_addresses,
    with_new_families,
)
from etcd_dr.domain.objects.readable import changes_between, changes_told
from etcd_dr.domain.objects.resources import Resource, Resources, as_served
from etcd_dr.domain.objects.rules import SECRET_TYPE, SELECTOR, TOKEN_TYPE, Word, claim_names, in_order, made_again
from etcd_dr.domain.objects.stored import SPEC, Identity, StoredObject
from etcd_dr.domain.objects.wanted import Wanted
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.ports.kubernetes import Document, ObjectServer
from etcd_dr.workflows.objects.dry_run import changes_if_anew, is_scaled, over_live, seen
from etcd_dr.workflows.objects.find import FoundObjects
from etcd_dr.workflows.objects.service_addresses import Addresses

_SETTLED = ("Pod", "ReplicaSet")
"""Existing objects of these kinds are left unchanged, because their controller or node manages their state."""
_REPLACEABLE = ("ClusterRoleBinding", "ConfigMap", "PriorityClass", "RoleBinding", "Secret", "Service", "StorageClass")
_RECLAIM_POLICY = Step(5, "persistentVolumeReclaimPolicy")
_MANY = 50


def claim_made_anew(stored: StoredObject, live: Document, server: ObjectServer) -> Hold | None:
    """Return a warning if a PVC was recreated without its original volume, which is still available, or else None.

    A StatefulSet or an operator recreates a PVC as soon as the old PVC is deleted. Raises KubernetesError if a request
    fails.
    """
    if stored.own_kind != "PersistentVolumeClaim" or waits_for_volume(stored, live):
        return None
    old = stored.body.text(SPEC, VOLUME_NAME)
    new = str((live.get("spec") or {}).get("volumeName") or "")
    if old in ("", new):
        return None
    resources = server.resources()
    volume = seen(server, resources.of_kind("", "PersistentVolume"), "", old)
    claim = ((volume or {}).get("spec") or {}).get("claimRef") or {}
    is_free = not claim or (claim.get("namespace"), claim.get("name")) == (stored.namespace, stored.name)
    if volume is None or not is_free:
        return None
    return made_anew(
        claim=stored.name,
        namespace=stored.namespace,
        old_volume=old,
        new_volume=new,
        user=_stateful_set(stored, resources, server),
    )


def _stateful_set(claim: StoredObject, resources: Resources, server: ObjectServer) -> tuple[str, int] | None:
    """Return the name and replica count of the StatefulSet that uses a PVC, or None."""
    resource = resources.of_kind("apps", "StatefulSet")
    if resource is None:
        return None
    with suppress(ApiDenied, ResourceMissing):
        for document in server.list(resource, claim.namespace):
            live = resource.holding(document)
            if claim.name in claim_names(live):
                return live.name, int((document.get("spec") or {}).get("replicas", 1))
    return None


@dataclass(frozen=True, slots=True)
class RestoreTerms:
    """The user's options for an object restore.

    `revert_changed` reverts all modified objects to their stored state. Without it, an object is reverted only if
    `selection` identifies it unambiguously by name. That excludes the contents of a selected namespace, and names that
    match in several namespaces.
    """

    puts_back: bool = False
    named: Wanted = field(default_factory=Wanted)
    allowed: frozenset[Word] = frozenset()


def plan_restore(matches: FoundObjects, *, server: ObjectServer, terms: RestoreTerms) -> tuple[Planned, ...]:
    """Return the planned action for each object, in execution order.

    Raises ApiUnreachable or ApiDenied if the API server cannot be queried.
    """
    planner = _Planner(server, terms, server.resources(), matches)
    return tuple(planner.plan())


def live_system_uid(server: ObjectServer) -> str:
    """Return the UID of the `kube-system` namespace, which identifies the cluster, or an empty string if unreadable."""
    live = seen(server, server.resources().of_kind("", "Namespace"), "", "kube-system")
    return str(live["metadata"]["uid"]) if live is not None else ""


@dataclass(slots=True)
class _Planner:
    server: ObjectServer
    terms: RestoreTerms
    resources: Resources
    found: FoundObjects
    decided: dict[Identity, Planned] = field(default_factory=dict)
    namespaces: dict[str, Document | None] = field(default_factory=dict)
    addresses: Addresses = field(init=False)
    services: dict[tuple[str, str], StoredObject] = field(default_factory=dict)
    unfilled: dict[str, str] = field(default_factory=dict)
    """The names of PVCs that cannot be restored yet, by owner UID.

    If the owner were restored first, a database operator would recreate the PVC with an empty volume.
    """
    listed: dict[tuple[Resource, str], dict[str, Document] | None] = field(default_factory=dict)
    """Cached live objects by name, for each resource and namespace. None means that they are fetched individually."""

    def __post_init__(self) -> None:
        self.addresses = Addresses(self.server, self.resources)
        self.services = {
            (stored.namespace, stored.name): stored for stored in self.found.objects if stored.own_kind == "Service"
        }

    def plan(self) -> Iterator[Planned]:
        selected = {stored.identity for stored in self.found.objects}
        for stored in in_order(self._with_support()):
            try:
                planned = self._judge(stored)
            except (ApiDenied, ApiUnreachable, ResourceInvalid) as error:
                if isinstance(error, ApiUnreachable) and error.is_gone:
                    raise
                planned = Planned(stored, ObjectAction.REFUSED, error.message)
            if stored.own_kind == "Service" and Word.NEW_ADDRESSES in self.terms.allowed:
                planned = replace(planned, takes_new_addresses=True)
            planned = replace(planned, is_asked_for=stored.identity in selected and self._puts_back(stored))
            self.decided[stored.identity] = planned
            if stored.own_kind == "PersistentVolumeClaim" and planned.action in (
                ObjectAction.ASK,
                ObjectAction.REFUSED,
            ):
                self.unfilled |= {owner.uid: stored.name for owner in stored.owners}
            yield planned

    def _with_support(self) -> Sequence[StoredObject]:
        """Return the selected objects, plus any required namespaces and CRDs that are missing from the cluster."""
        objects = {stored.identity: stored for stored in self.found.objects}
        prerequisites = {(stored.own_resource, stored.name): stored for stored in self.found.support}
        for stored in self.found.objects:
            if stored.namespace and self._namespace(stored.namespace) is None:
                namespace = prerequisites.get(("namespaces", stored.namespace)) or StoredObject(
                    "v1", "Namespace", "namespaces", Body({"metadata": {"name": stored.namespace}})
                )
                objects.setdefault(namespace.identity, namespace)
            definition = prerequisites.get((DEFINITIONS, f"{stored.resource}.{stored.group}"))
            if definition is not None and self.resources.of(stored) is None:
                objects.setdefault(definition.identity, definition)
        return list(objects.values())

    def _namespace(self, name: str) -> Document | None:
        """Return a live namespace, or None if it is missing or terminating."""
        if name not in self.namespaces:
            resource = self.resources.of_kind("", "Namespace")
            try:
                live = self.server.get(resource, "", name) if resource is not None else None
            except ApiDenied:  # A user can have permissions in a namespace without permission to get it.
                live = {"metadata": {"name": name}}
            self.namespaces[name] = live
        cached = self.namespaces[name]
        return None if cached is not None and _is_going(cached) else cached

    def _judge(self, stored: StoredObject) -> Planned:
        resource = self.resources.of(stored)
        if (planned := self._without_server(stored, resource)) is not None or resource is None:
            return planned or Planned(stored, ObjectAction.REFUSED)
        if stored.namespace and self._namespace(stored.namespace) is None:
            return self._missing(stored)
        namespace = self._namespace(stored.name) if stored.own_kind == "Namespace" else None
        if namespace is not None and "uid" not in namespace["metadata"]:
            return Planned(
                stored,
                ObjectAction.SKIP,
                "no permission to get the namespace; its objects may still be readable",
            )
        live = self._live(stored, resource)
        if live is None:
            return self._missing(stored)
        if _is_going(live):
            return Planned(
                stored,
                ObjectAction.CREATE,
                "the object is terminating and will be recreated after the deletion finishes",
                is_in_the_way=True,
            )
        planned = self._existing(stored, live, resource)
        was_recreated = stored.uid not in ("", live["metadata"].get("uid"))
        return replace(planned, is_another=was_recreated)

    def _live(self, stored: StoredObject, resource: Resource) -> Document | None:
        """Return the live object, or None. If many objects of its kind are selected, one list request fetches all."""
        collection = resource, stored.namespace
        if collection not in self.listed:
            object_count = sum(
                (other.group, other.kind, other.namespace) == (stored.group, stored.kind, stored.namespace)
                for other in self.found.objects
            )
            self.listed[collection] = None
            if object_count >= _MANY:
                with suppress(ApiDenied):
                    rows = self.server.list(resource, stored.namespace)
                    # List items have no `kind` field.
                    self.listed[collection] = {row["metadata"]["name"]: {**row, "kind": stored.kind} for row in rows}
        listing = self.listed[collection]
        return self.server.get(resource, stored.namespace, stored.name) if listing is None else listing.get(stored.name)

    def _encrypted(self, stored: StoredObject, resource: Resource | None) -> Planned:
        """Plan an object that cannot be decrypted. It is rejected unless it exists and does not need to be reverted."""
        namespace_exists = not stored.namespace or self._namespace(stored.namespace) is not None
        if resource is not None and namespace_exists and not self._puts_back(stored):
            live = self._live(stored, resource)
            if live is not None and not _is_going(live):
                return Planned(
                    stored,
                    ObjectAction.EQUAL,
                    f"the object was not compared, because its stored version is encrypted with {stored.encrypted}",
                )
        reason = (
            f"the object is encrypted with {stored.encrypted}; use --encryption-config to specify the file that "
            "contains this key"
        )
        return Planned(stored, ObjectAction.REFUSED, reason)

    def _without_server(self, stored: StoredObject, resource: Resource | None) -> Planned | None:
        """Plan an object that is encrypted, recreated by a controller or not served. Return None for other objects."""
        if stored.encrypted:
            return self._encrypted(stored, resource)
        if reason := made_again(stored, has_selector=self._has_selector):
            return Planned(stored, ObjectAction.SKIP, reason)
        if resource is None:
            name = f"{stored.resource}.{stored.group}"
            definition = self.decided.get(Identity("apiextensions.k8s.io", "CustomResourceDefinition", "", name))
            if definition is not None and definition.action is not ObjectAction.REFUSED:
                planned = self._missing(stored)
                return (
                    planned if planned.reason else replace(planned, reason="the object will be created after its CRD")
                )
            return Planned(
                stored, ObjectAction.REFUSED, f"the API server does not support {stored.kind} in {stored.api_version}"
            )
        if as_served(stored, resource) is None or self._needs_webhook(stored, resource):
            reason = f"cannot convert the stored version {stored.api_version} to {resource.api_version}"
            return Planned(stored, ObjectAction.REFUSED, reason)
        return None

    def _needs_webhook(self, stored: StoredObject, resource: Resource) -> bool:
        """Return whether a custom resource needs a conversion webhook to reach the served version without data loss."""
        definitions = self.resources.of_kind("apiextensions.k8s.io", "CustomResourceDefinition")
        is_custom = stored.body.is_json and stored.own_resource != DEFINITIONS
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
        resource = self.resources.of_kind("", "Service")
        live = self.server.get(resource, namespace, name) if resource is not None else None
        return live is not None and bool((live.get("spec") or {}).get("selector"))

    def _missing(self, stored: StoredObject) -> Planned:
        if evidence := finished_by(stored):
            if evidence.endswith(".readyToUse"):
                reason = (
                    f"the volume snapshot is already complete ({evidence}), so restoring it would take a new "
                    "snapshot of the current data"
                )
            else:
                reason = f"the workload has already finished ({evidence}), so restoring it would run it again"
            return self._ask(stored, Word.RUN_AGAIN, reason)
        if stored.own_kind == "PersistentVolumeClaim":
            return self._claim(stored)
        if stored.own_kind == "PersistentVolume" and stored.body.text(SPEC, _RECLAIM_POLICY) == "Delete":
            return Planned(
                stored, ObjectAction.CREATE, "the disk may have been deleted, because the reclaim policy is Delete"
            )
        if missing_pvc := self.unfilled.get(stored.uid) or self._lacking_claims(stored):
            reason = f"the workload would start on an empty volume, because PVC {missing_pvc} does not exist"
            if Identity("", "PersistentVolumeClaim", stored.namespace, missing_pvc) not in self.decided:
                reason += f"; to recover the data, also restore pvc/{missing_pvc}"
            return self._ask(stored, Word.EMPTY_VOLUMES, reason)
        return self._service(stored) if stored.own_kind == "Service" else Planned(stored, ObjectAction.CREATE)

    def _ask(self, found: StoredObject, word: Word, reason: str) -> Planned:
        """Plan to create the object if the user has granted `permission`, or else mark it as needing approval."""
        if word in self.terms.allowed:
            return Planned(found, ObjectAction.CREATE, reason)
        return Planned(found, ObjectAction.ASK, reason, word)

    def _claim(self, stored: StoredObject) -> Planned:
        """Plan a missing PVC. If its original volume is unavailable, the PVC would get an empty volume."""
        name = stored.body.text(SPEC, VOLUME_NAME)
        if not name:
            return Planned(stored, ObjectAction.CREATE)
        decided = self.decided.get(Identity("", "PersistentVolume", "", name))
        if decided is not None and decided.action is ObjectAction.CREATE:
            return Planned(stored, ObjectAction.CREATE, f"the PVC will be restored with its volume {name}")
        resource = self.resources.of_kind("", "PersistentVolume")
        try:
            volume = self.server.get(resource, "", name) if resource is not None else None
        except ApiDenied:
            return self._empty(stored, f"no permission to check whether volume {name} still exists")
        if volume is None or _is_going(volume):
            return self._empty(
                stored,
                f"the PVC would get an empty volume, because volume {name} no longer exists; if the disk still "
                f"exists, also restore pv/{name}",
            )
        claim = volume["spec"].get("claimRef") or {}
        if claim and (claim.get("namespace"), claim.get("name")) != (stored.namespace, stored.name):
            return self._empty(stored, f"volume {name} now belongs to {claim.get('namespace')}/{claim.get('name')}")
        return Planned(stored, ObjectAction.CREATE, f"volume {name} still exists")

    def _empty(self, stored: StoredObject, reason: str) -> Planned:
        planned = self._ask(stored, Word.EMPTY_VOLUMES, reason)
        if planned.needs:
            return planned
        return Planned(with_empty_volume(stored), ObjectAction.CREATE, "the PVC gets a new, empty volume")

    def _lacking_claims(self, stored: StoredObject) -> str:
        """Return the name of a StatefulSet's PVC that is missing and will not be restored, or an empty string.

        The StatefulSet would recreate that PVC with an empty volume and appear healthy.
        """
        resource = self.resources.of_kind("", "PersistentVolumeClaim")
        for name in claim_names(stored):
            decided = self.decided.get(Identity("", "PersistentVolumeClaim", stored.namespace, name))
            not_restored = (ObjectAction.ASK, ObjectAction.REFUSED, ObjectAction.SKIP)
            is_available = decided is not None and decided.action not in not_restored
            if decided is None and self._namespace(stored.namespace) is not None:
                live = seen(self.server, resource, stored.namespace, name)
                is_available = live is not None and not _is_going(live)
            if not is_available:
                return name
        return ""

    def _service(self, stored: StoredObject) -> Planned:
        """Plan a missing Service, depending on whether its addresses are still available."""
        is_allowed = Word.NEW_ADDRESSES in self.terms.allowed
        if address_problem := self.addresses.lost(stored):
            if not is_allowed:
                return Planned(stored, ObjectAction.ASK, address_problem, Word.NEW_ADDRESSES)
            stored = with_new_addresses(stored)
        rejection = self.addresses.refusal(stored, is_there=self._namespace(stored.namespace) is not None)
        if "already allocated" in rejection and self.namespaces[stored.namespace] != self._namespace(stored.namespace):
            rejection = ""  # The old Service may hold the address until its namespace is deleted.
        if rejection and not is_allowed:
            return Planned(stored, ObjectAction.ASK, rejection, Word.NEW_ADDRESSES)
        if refuses_family(rejection):
            stored = with_new_families(stored)
        elif "already allocated" in rejection:
            stored = with_new_addresses(stored)
        # A dry run checks only one of the cluster's IP ranges, so an out-of-range address is still attempted.
        return Planned(
            stored, ObjectAction.CREATE, "the Service gets new addresses" if address_problem or rejection else ""
        )

    def _existing(self, stored: StoredObject, live: Document, resource: Resource) -> Planned:
        if stored.own_kind in _SETTLED or (stored.own_kind == "Secret" and stored.body.text(SECRET_TYPE) == TOKEN_TYPE):
            return Planned(stored, ObjectAction.EQUAL)
        if waits_for_volume(stored, live):
            return Planned(
                stored,
                ObjectAction.PUT_BACK,
                "the unbound PVC will be bound to its original volume",
                only_binds=True,
            )
        keeps_replicas = is_scaled(stored, self.server)
        try:
            # The object may have changed since it was read, so continue with the version that was compared.
            restored, live = over_live(stored, live, resource, self.server, scaled=keeps_replicas)
        except KubernetesError as error:
            return self._incomparable(stored, live, resource, error)
        version = str(live["metadata"]["resourceVersion"])
        if not (changes := changes_between(restored, live)):
            return Planned(stored, ObjectAction.EQUAL, compared_version=version)
        should_revert = self._puts_back(stored)
        summary = changes_told(stored.kind, changes)
        return Planned(
            stored,
            ObjectAction.PUT_BACK if should_revert else ObjectAction.CHANGED,
            summary if should_revert else f"{summary}; use --put-back to revert",
            keeps_replicas=keeps_replicas,
            compared_version=version,
            shown=changes,
        )

    def _puts_back(self, stored: StoredObject) -> bool:
        if stored.identity in self.found.owned:
            return False
        selection = self.terms.named
        if self.terms.puts_back or not selection.names or not selection.exactly().has(stored):
            return self.terms.puts_back
        same_name = [
            other
            for other in self.found.objects
            if (other.group, other.kind, other.name) == (stored.group, stored.kind, stored.name)
        ]
        return bool(selection.namespaces) or len(same_name) == 1

    def _incomparable(
        self, stored: StoredObject, live: Document, resource: Resource, error: KubernetesError
    ) -> Planned:
        """Plan an object whose comparison failed. Errors that are not specific to the object are re-raised."""
        if isinstance(error, ResourceMissing):  # The object was deleted in the meantime.
            return self._missing(stored)
        if isinstance(error, ResourceInvalid | ResourceConflict):
            return self._immutable(stored, live, resource, error)
        if isinstance(error, ApiUnreachable) and not error.is_gone:  # For example, a webhook is not responding.
            return Planned(stored, ObjectAction.CHANGED, f"the object exists, but cannot be compared: {error.message}")
        raise error

    def _immutable(self, stored: StoredObject, live: Document, resource: Resource, error: KubernetesError) -> Planned:
        """Plan an object that differs in an immutable field. A few kinds can safely be deleted and recreated."""
        if (recreated := claim_made_anew(stored, live, self.server)) is not None:
            return Planned(stored, ObjectAction.CHANGED, recreated.cause, way_on=recreated.way_on)
        if not self._puts_back(stored) or stored.own_kind not in _REPLACEABLE:
            return Planned(
                stored,
                ObjectAction.CHANGED,
                f"the object differs from the source and cannot be updated in place: {error.message}",
            )
        is_free = stored.own_kind != "Service" or Word.NEW_ADDRESSES in self.terms.allowed
        if not is_free and (address_problem := self.addresses.lost(stored)):
            return Planned(
                stored,
                ObjectAction.CHANGED,
                f"the object differs from the source and cannot be recreated: {address_problem}",
            )
        changes = changes_if_anew(stored, live, resource, self.server)
        summary = f"{changes_told(stored.kind, changes) if changes else error.message}; "
        if Word.REPLACE in self.terms.allowed:
            uid = str(live["metadata"]["uid"])
            version = str(live["metadata"]["resourceVersion"])
            reason = f"{summary}the object will be deleted and recreated"
            return Planned(stored, ObjectAction.PUT_BACK, reason, replaces=uid, compared_version=version, shown=changes)
        return Planned(stored, ObjectAction.ASK, f"{summary}the object must be deleted and recreated", Word.REPLACE)


def _is_going(live: Document) -> bool:
    return "deletionTimestamp" in live["metadata"]
