"""Bring one object back: create it, complete what a create leaves out, leave the one that is there, or give that its
old state.

**What is sent**
- An object is sent as it was stored, with the new uids of its owners in it, and in the name of who managed its fields:
  a server takes that from no body of a new object.
- Then come the status of a custom resource, who manages which fields where that were several, and the way from a volume
  to its claim.
- What is replaced is deleted only once the server has taken the new one in a dry run.

**What is there already**
- What the plan has seen to be missing is created without another question: the server says itself that a name is taken,
  and then the object is looked at. So it is before every further try.
- The old state is written over what was compared, and over no other version: one that somebody has edited since stays,
  unless the old state would change nothing in it but what a person was shown.
- What cannot be taken yet raises `Waits`, with its cause and the way on.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Lock
from typing import Any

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
from etcd_dr.domain.objects.stored import MANAGERS, METADATA, SPEC, Body, Identity, Owner, Step, StoredObject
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
    """Writes objects, and remembers the uids that they got. Methods raise KubernetesError. Safe from several threads, each with
    an object of its own."""

    server: ObjectServer
    pause: Pause
    context: Context
    resources: Resources
    uids: dict[str, str] = field(default_factory=dict)
    """New uids by old ones, of what is there."""
    created: dict[Identity, str] = field(default_factory=dict)
    """The uids of what was created here."""
    _unheard: dict[Identity, str] = field(default_factory=dict)
    """What may have been created here although no answer came, with the manager of its fields."""
    _gone: set[str] = field(default_factory=set)
    """Old uids of owners that are not there, or may not be read."""
    _discovery: Lock = field(default_factory=Lock)

    def resource_of(self, found: StoredObject) -> Resource | None:
        """Return where an object belongs; the server may know its kind only since its definition was created."""
        known = self.resources
        if known.of(found) is None:
            with self._discovery:
                if self.resources is known:  # else another thread has just asked
                    self.resources = self.server.resources(afresh=True)
        return self.resources.of(found)

    def is_ours(self, found: StoredObject, live: Document) -> bool:
        """Whether a live object was created here, also by a request whose answer never came."""
        uid = str(live["metadata"]["uid"])
        manager = self._unheard.get(found.identity)
        managers = live["metadata"].get("managedFields") or ()
        if manager and any(label_of(each) == (manager, "Update", None) for each in managers):
            self.uids[found.uid] = self.created[found.identity] = uid
        return self.created.get(found.identity) == uid

    def create(self, planned: Planned, resource: Resource) -> Restored:
        found = planned.found
        owners = {owner.uid for owner in found.owners if self._lives(owner, found)}
        manager = _written_as(managed_fields(found))
        try:
            created = self.server.create(resource, found.namespace, self._new(found, resource, owners), manager=manager)
        except (ApiSlow, ResourceConflict) as error:
            if isinstance(error, ApiSlow) or "attempts" in error.context:  # sent twice, it meets its own first one
                self._unheard[found.identity] = manager
            raise
        self.uids[found.uid] = self.created[found.identity] = str(created["metadata"]["uid"])
        lost = [f"{o.kind.lower()}/{o.name}" for o in found.owners if o.uid not in owners and not is_adopted(found)]
        detail = (
            for_count(
                len(lost),
                f"the object was created without its owner {', '.join(lost)}, which could not be found",
                f"the object was created without its owners {', '.join(lost)}, which could not be found",
            )
            if lost
            else planned.reason
        )
        return self.complete(replace(planned, reason=detail), created, resource)

    def would_create(self, found: StoredObject, resource: Resource) -> None:
        """Return where the server would take an object. Raises what it says otherwise."""
        self.server.create(resource, found.namespace, self._new(found, resource, ()), dry_run=True)

    def _new(self, found: StoredObject, resource: Resource, owners: Container[str]) -> bytes:
        served = in_version_of(resource, for_create(found, living_owners=owners))
        body = served.with_body(served.body.without(METADATA, MANAGERS)).encoded(api_version=resource.api_version)
        return with_new_uids(body, self.uids)

    def complete(self, planned: Planned, created: Document, resource: Resource) -> Restored:
        """Add what a create leaves out. The object is there: what is refused here takes nothing from that."""
        found = planned.found
        place = (resource, planned.found.namespace, planned.found.name)
        detail = planned.reason
        unbound = Hold()
        if found.own_resource == DEFINITIONS:
            self._wait_until_served(found)
        elif found.own_kind == "PersistentVolumeClaim":
            unbound = self.bind(found, created)
        if resource.has_status and found.body.is_json and found.body.content.get("status"):
            whole = Body({**created, "status": found.body.content["status"]})
            body = found.with_body(whole).encoded(api_version=resource.api_version)
            with suppress(*_REFUSALS):
                created = self.server.replace(*place, with_new_uids(body, self.uids), status=True)
        with suppress(*_REFUSALS):
            self._name_managers(found, created, resource, written_as=_written_as(managed_fields(found)))
        return Restored(
            planned,
            Outcome.CREATED,
            unbound.cause or detail,
            str(created["metadata"]["uid"]),
            way_on=unbound.way_on,
            is_unbound=bool(unbound.cause),
        )

    def put_back(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Give a live object its old state."""
        found = planned.found
        if planned.replaces:
            # The old Service still has the addresses.
            tried = with_new_addresses(found) if found.own_kind == "Service" else found
            stranger = as_stranger(tried, token=self.context.tokens.token(), namespace=found.namespace)
            body = in_version_of(resource, stranger).encoded(api_version=resource.api_version)
            self.server.create(resource, found.namespace, body, dry_run=True)
            self.server.delete(resource, found.namespace, found.name, uid=planned.replaces)
            return self.create(planned, resource)
        served = for_replace(in_version_of(resource, found), live, keeps_replicas=planned.keeps_replicas)
        body = with_new_uids(served.encoded(api_version=resource.api_version), self.uids)
        replaced = self.server.replace(resource, found.namespace, found.name, body)
        with suppress(*_REFUSALS):
            self._name_managers(found, replaced, resource, written_as=OURS)
        return Restored(planned, Outcome.PUT_BACK, planned.reason, str(live["metadata"]["uid"]))

    def bind(self, found: StoredObject, claim: Document) -> Hold:
        """Lead the volume of a claim to its new uid: it would stay `Released`, and the claim `Pending`.

        Returns the manual step that remains, or an empty `Hold`.
        """
        name = found.body.text(SPEC, VOLUME_NAME)
        resource = self.resources.of_kind("", "PersistentVolume")
        if not name or resource is None:
            return Hold()
        try:
            volume = self.server.get(resource, "", name)
            said = (volume["spec"].get("claimRef") or {}) if volume is not None else {}
            is_meant = (said.get("namespace"), said.get("name")) == (found.namespace, found.name)
            uid = claim["metadata"]["uid"]
            if is_meant and said.get("uid") not in (None, uid):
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
        """Give the account that every new namespace has its pull secrets, labels and annotations again."""
        secrets = [{"name": part.text(Step(1, "name"))} for part in found.body.parts(Step(3, "imagePullSecrets"))]
        change = {"metadata": {"labels": found.labels, "annotations": found.annotations}, "imagePullSecrets": secrets}
        if secrets or found.labels or found.annotations:
            self.server.merge(resource, found.namespace, found.name, change)

    def _lives(self, owner: Owner, found: StoredObject) -> bool:
        """Whether an owner is there, under its old uid or another one. One that goes would take the object along."""
        if owner.uid in self.uids or owner.uid in self._gone:
            return owner.uid in self.uids
        resource = self.resources.of_kind(owner.group, owner.kind)
        # It may belong to no namespace, and the person to one.
        place = found.namespace if resource is not None and resource.is_namespaced else ""
        live = seen(self.server, resource, place, owner.name)
        if live is None or "deletionTimestamp" in live["metadata"]:
            self._gone.add(owner.uid)
            return False
        self.uids[owner.uid] = str(live["metadata"]["uid"])
        return True

    def _name_managers(self, found: StoredObject, live: Document, resource: Resource, *, written_as: str) -> None:
        """Say again who set which fields, in place of what we wrote. Controllers write to a new object at once: that is no reason
        to leave it, so the object is read and written again."""
        place = (resource, found.namespace, found.name)
        managers = managed_fields(found)
        if not managers or _fields(managers) == _fields(live["metadata"].get("managedFields") or ()):
            return
        stored = json.loads(with_new_uids(json.dumps(managers).encode(), self.uids))
        for _ in range(_ATTEMPTS):
            metadata = live["metadata"]
            now = metadata.get("managedFields") or ()
            both = managers_of_both(stored, [each for each in now if label_of(each) != (written_as, "Update", None)])
            change = {"managedFields": both, "resourceVersion": metadata["resourceVersion"]}
            try:
                self.server.merge(*place, {"metadata": change})
            except ResourceConflict:
                found_again = self.server.get(*place)
                if found_again is None or found_again["metadata"]["uid"] != metadata["uid"]:
                    return
                live = found_again
            else:
                return

    def _wait_until_served(self, definition: StoredObject) -> None:
        """Wait until the server takes resources of a new definition, which is most of a second after it said so."""
        clock = self.context.clock
        plural, _, group = definition.name.partition(".")
        ends_at = clock.monotonic() + _SERVED_SECONDS
        while clock.monotonic() < ends_at:
            self.resources = self.server.resources(afresh=True)
            served = next((each for each in self.resources.all if (each.plural, each.group) == (plural, group)), None)
            with suppress(ResourceMissing, ApiUnreachable):
                if served is not None:
                    with suppress(ApiDenied):  # who may not list may create all the same
                        next(iter(self.server.list(served)), None)
                    return
            self.pause(0.2)


def _fields(managers: Sequence[Entry]) -> dict[tuple[Any, ...], Any]:
    """Return who manages which fields, whenever they wrote them."""
    return {label_of(each): (each.get("apiVersion"), each.get("fieldsV1")) for each in managers}


def _written_as(managers: Sequence[Entry]) -> str:
    """Return who set all fields with ordinary writes, as `kubectl create` does; where these were several, or none: we."""
    is_one = len(managers) == 1 and label_of(managers[0])[1:] == ("Update", None)
    return str((managers[0].get("manager") if is_one else None) or OURS)


def find_hold(live: Document, resource: Resource, server: ObjectServer) -> Hold:
    """Return why an object stays, with the way on. Of many resources that hold a definition, the first one is told."""
    if resource.plural != DEFINITIONS:
        return what_holds(live, resource)
    held: list[Document] = []
    defined = next((each for each in server.resources().all if each.label == live["metadata"]["name"]), None)
    if defined is not None:
        with suppress(KubernetesError):  # who may not list them is told how to look
            held = [each for each in server.list(defined) if each["metadata"].get("finalizers")]
    if defined is None or not held:
        return what_holds(live, resource)
    hold = what_holds(held[0], defined)
    metadata = held[0]["metadata"]
    place = f" in namespace {metadata['namespace']}" if metadata.get("namespace") else ""
    more = f" ({count(len(held) - 1, 'other custom resource')} also blocked)" if len(held) > 1 else ""
    return hold._replace(cause=f"custom resource {metadata['name']}{place} is {hold.cause}{more}")


class Waits(Exception):
    """The server cannot take an object yet. `is_slow`: it did not answer in time, and may have taken it."""

    def __init__(self, cause: str, way_on: str = "", *, is_slow: bool = False) -> None:
        super().__init__(cause)
        self.hold = Hold(cause, way_on)
        self.is_slow = is_slow


@dataclass
class Attempts:
    """Tries one object after the other. Safe from several threads, each with an object of its own."""

    server: ObjectServer
    writer: ObjectWriter
    _tried: set[Identity] = field(default_factory=set)

    def bring_back(self, planned: Planned) -> Restored:
        """Return what became of an object. Raises Waits, and ApiUnreachable where the server is gone."""
        is_new = (
            planned.action is ObjectAction.CREATE and not planned.is_in_the_way and planned.identity not in self._tried
        )
        self._tried.add(planned.identity)
        try:
            for _ in range(_ATTEMPTS - 1):
                try:
                    return self._try(planned, is_new=is_new)
                except ResourceConflict:  # a controller or a tool wrote it since it was asked for: ask again
                    is_new = False
            return self._try(planned, is_new=False)
        except KubernetesError as error:
            return self._refused(planned, error)

    def _try(self, planned: Planned, *, is_new: bool) -> Restored:
        """Create an object, or decide what becomes of the one that is there. Raises KubernetesError."""
        found = planned.found
        resource = self.writer.resource_of(found)
        if resource is None:
            raise Waits(f"the API server does not support {found.kind} yet")
        if not is_new:
            live = self.server.get(resource, found.namespace, found.name)
            return self._create(planned, resource) if live is None else self._there(planned, live, resource)
        try:
            return self._create(planned, resource)
        except (ApiDenied, ResourceInvalid):
            # A quota or a policy may say no before the server sees that the object is there.
            live = seen(self.server, resource, found.namespace, found.name)
            if live is None:
                raise
            return self._there(planned, live, resource)

    def _create(self, planned: Planned, resource: Resource) -> Restored:
        return self._with_free_addresses(
            planned,
            lambda each: self.writer.create(each, resource),
            lambda each: self.writer.would_create(each.found, resource),
        )

    def _with_free_addresses(
        self, planned: Planned, write: Callable[[Planned], Restored], ask: Callable[[Planned], object]
    ) -> Restored:
        """Write a Service, with new addresses where the server refuses the old ones and a person has allowed that.

        Why it does has many names: taken, out of the range of this cluster, one of two. So the same Service is tried without them.
        """
        try:
            return write(planned)
        except (ResourceInvalid, ApiUnreachable) as refusal:
            # A taken port for health checks comes as an error of the server, as its faults do.
            may_mean_address = isinstance(refusal, ResourceInvalid) or "allocate" in refusal.message
            if planned.found.own_kind != "Service" or not may_mean_address:
                raise
            renew = with_new_families if refuses_family(refusal.message) else with_new_addresses
            renewed = replace(planned, found=renew(planned.found))
            try:
                if planned.takes_new_addresses:
                    return replace(write(renewed), planned=planned, detail=f"assigned new addresses: {refusal.message}")
                ask(renewed)
            except (ApiDenied, ResourceInvalid):  # it is refused for another reason
                raise refusal from None
            return Restored(planned, Outcome.FAILED, refusal.message, needs=Word.NEW_ADDRESSES)

    def _there(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Decide about an object that is there: bring it to its old state, where the plan says so."""
        found = planned.found
        writer = self.writer
        uid = str(live["metadata"]["uid"])
        if "deletionTimestamp" in live["metadata"]:
            hold = find_hold(live, resource, self.server)
            raise Waits(f"the old object is still terminating{f': {hold.cause}' if hold.cause else ''}", hold.way_on)
        writer.uids[found.uid] = uid
        if writer.is_ours(found, live):  # what comes after the create had to wait
            return writer.complete(planned, live, resource)
        if planned.only_binds or (planned.action is ObjectAction.CREATE and waits_for_volume(found, live)):
            left = writer.bind(found, live) if waits_for_volume(found, live) else Hold()
            return Restored(
                planned,
                Outcome.EXISTS,
                left.cause or "the original volume is reserved for this PVC",
                uid,
                way_on=left.way_on,
                is_unbound=bool(left.cause),
            )
        if planned.action is not ObjectAction.CREATE:
            return self._put_back(planned, live, resource)
        if found.own_kind == "ServiceAccount" and found.name == "default":
            writer.merge_account(found, resource)
            return Restored(planned, Outcome.EXISTS, "Kubernetes created this object together with its namespace", uid)
        if (anew := claim_made_anew(found, live, self.server)) is not None:
            return Restored(planned, Outcome.EXISTS, anew.cause, uid, way_on=anew.way_on)
        return self._met(planned, live, resource)

    def _put_back(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        uid = str(live["metadata"]["uid"])
        is_another = planned.replaces not in ("", uid)
        unseen = (
            "the object was deleted and recreated after the comparison"
            if is_another
            else self._edited_since(planned, live, resource)
        )
        if unseen:
            return Restored(planned, Outcome.CHANGED_SINCE, unseen, uid)
        return self._with_free_addresses(
            planned,
            lambda each: self.writer.put_back(each, live, resource),
            lambda each: compare(each.found, live, resource, self.server),
        )

    def _edited_since(self, planned: Planned, live: Document, resource: Resource) -> str:
        """Return what the old state would overwrite that no person was shown; empty: nothing."""
        if planned.compared_version in ("", live["metadata"]["resourceVersion"]):
            return ""
        try:
            changes = compare(planned.found, live, resource, self.server, scaled=planned.keeps_replicas)
        except ResourceInvalid:  # it is to be replaced, because it cannot be changed in place
            return "the object was modified after the comparison"
        return changes_told(planned.found.kind, [each for each in changes if each not in planned.shown])

    def _met(self, planned: Planned, live: Document, resource: Resource) -> Restored:
        """Leave an object that was made since the plan: by a person, a controller, or a tool that restores, too.

        Where a person asked for the old state, and it has another one, that is as good as an edit: they must see it first.
        """
        found = planned.found
        uid = str(live["metadata"]["uid"])
        differs = Outcome.CHANGED_SINCE if planned.is_asked_for else Outcome.EXISTS
        try:
            changes = compare(found, live, resource, self.server)
        except ResourceInvalid as error:
            told = f"another client created the object, and an immutable field differs: {error.message}"
            return Restored(planned, differs, told, uid)
        except (ResourceConflict, ApiDenied) as error:
            told = f"another client created the object, and it cannot be compared: {error.message}"
            return Restored(planned, Outcome.EXISTS, told, uid)
        if not changes:
            return Restored(planned, Outcome.EXISTS, "another client created an identical object", uid)
        return Restored(
            planned,
            differs,
            f"another client created the object with different content: {changes_told(found.kind, changes)}",
            uid,
        )

    def _refused(self, planned: Planned, error: KubernetesError) -> Restored:
        """Return the result of a refusal, or raise what is none: Waits for later, the error where the server is gone."""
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
        # Admission looks for priority classes in a cache, which has new ones a moment later (plugin/pkg/admission/priority).
        for each in needed(planned.found):
            if each in self.writer.created and f"no {each.kind} with name {each.name} was found" in message:
                raise Waits(f"the API server has not registered {each} yet") from error
        return Restored(planned, Outcome.FAILED, message)


@dataclass
class Namespaces:
    """Which namespaces take objects now. Each is asked for once, until it does. Safe from several threads."""

    server: ObjectServer
    writer: ObjectWriter
    _open: set[str] = field(default_factory=set)
    _closed: dict[str, Hold] = field(default_factory=dict)
    _short_causes: dict[str, str] = field(default_factory=dict)
    _looking: defaultdict[str, Lock] = field(default_factory=lambda: defaultdict(Lock))

    def look_again(self) -> None:
        """Forget those that did not take objects."""
        self._closed.clear()

    def need(self, name: str) -> None:
        """Raise Waits while a namespace is missing or being deleted; what is in it then is about to go, too."""
        if not name or name in self._open:
            return
        with self._looking[name]:
            if name not in self._open and name not in self._closed:
                self._look_at(name)
            hold = self._closed.get(name)
            if hold is not None:  # the first object tells all of it
                self._closed[name] = hold._replace(cause=self._short_causes[name])
        if hold is not None:
            raise Waits(*hold)

    def _close(self, name: str, cause: str, *, detail: str = "", way_on: str = "") -> None:
        """Record why a namespace does not accept objects. Only the first object that waits for it reports `detail`."""
        self._short_causes[name] = cause
        self._closed[name] = Hold(f"{cause}: {detail}" if detail else cause, way_on)

    def _look_at(self, name: str) -> None:
        resource = self.writer.resources.of_kind("", "Namespace")
        try:
            live = self.server.get(resource, "", name) if resource is not None else {"metadata": {}}
        except ApiDenied:  # a person may have rights in a namespace, and none to read it
            live = {"metadata": {}}
        except ApiUnreachable as error:
            if error.is_gone:
                raise
            self._close(name, f"cannot read namespace {name}", detail=error.message)
            return
        if live is None:
            self._close(name, f"namespace {name} does not exist")
        elif resource is not None and "deletionTimestamp" in live["metadata"]:
            hold = what_holds(live, resource)
            self._close(name, f"namespace {name} is still terminating", detail=hold.cause, way_on=hold.way_on)
        else:
            self._open.add(name)
