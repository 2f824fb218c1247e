"""Decide for each object what a restore will do, by asking the server what is there now; nothing is written.

1. What its controllers make again is left to them.
2. What is there is compared: by a dry run of the old state over it, which shows what the server would really change.
3. What is missing is created, unless that would run a Job twice, start a workload on empty disks, or take an address
   that another Service has by now. Then a person must say the word.

Addresses and node ports of another Service are found in the list of all, so that the owner is named. What may not be
listed only the server knows: a dry run asks for it. Of ranges of cluster IPs that tells nothing on 1.20 and 1.37. Since
1.33 they are listed (ServiceCIDR); before, the first address of the only one tells what cannot be of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from etcd_dr.domain.objects.deletions import DEFINITIONS
from etcd_dr.domain.objects.holds import Hold, made_anew
from etcd_dr.domain.objects.plan import ObjectAction, Planned
from etcd_dr.domain.objects.preparing import (
    CLUSTER_IP,
    CLUSTER_IPS,
    HEALTH_PORT,
    NODE_PORTS,
    VOLUME_NAME,
    as_stranger,
    for_create,
    refuses_address,
    refuses_family,
    waits_for_volume,
    with_empty_volume,
    with_new_addresses,
    with_new_families,
)
from etcd_dr.domain.objects.readable import changes_between, changes_told
from etcd_dr.domain.objects.resources import Resource, Resources, as_served
from etcd_dr.domain.objects.rules import (
    SECRET_TYPE,
    SELECTOR,
    TOKEN_TYPE,
    Word,
    claim_names,
    finished_by,
    in_order,
    made_again,
)
from etcd_dr.domain.objects.stored import SPEC, Body, Identity, Step, StoredObject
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

_MOST_BITS = 20
"""kube-apiserver takes no larger range (--service-cluster-ip-range)."""
_SETTLED = ("Pod", "ReplicaSet")
"""What exists of these is as its owner or its node has it now."""
_REPLACEABLE = ("ClusterRoleBinding", "ConfigMap", "PriorityClass", "RoleBinding", "Secret", "Service", "StorageClass")
_RECLAIM_POLICY = Step(5, "persistentVolumeReclaimPolicy")
_MANY = 50


class Addresses:
    """What Services have now, asked for once."""

    def __init__(self, server: ObjectServer, resources: Resources) -> None:
        self._server = server
        self._resource = resources.of_kind("", "Service")
        self._range_resource = resources.of_kind("networking.k8s.io", "ServiceCIDR")

    @cached_property
    def _services(self) -> dict[str, Document]:
        """What there is, as far as it may be read."""
        listed = self._listed(self._resource)
        return {f"{each['metadata'].get('namespace')}/{each['metadata']['name']}": each["spec"] for each in listed}

    def _listed(self, resource: Resource | None) -> list[Document]:
        with suppress(ApiDenied):
            return list(self._server.list(resource)) if resource is not None else []
        return []

    @cached_property
    def _owners(self) -> dict[str | int, str]:
        owners: dict[str | int, str] = {}
        for name, spec in self._services.items():
            ports = [port.get("nodePort") for port in spec.get("ports") or ()]
            addresses = spec.get("clusterIPs") or [spec.get("clusterIP")]
            owners |= {each: name for each in (*addresses, *ports, spec.get("healthCheckNodePort")) if each}
        return owners

    @cached_property
    def _ranges(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The ranges of cluster IPs; empty where they are not known."""
        listed = self._listed(self._range_resource)
        return tuple(ip_network(each) for one in listed for each in (one.get("spec") or {}).get("cidrs") or ())

    def _foreign(self, address: str) -> str:
        """Return why an address cannot be of this cluster, although that has some of its family; empty: nothing says so."""
        ranges = [each for each in self._ranges if each.version == ip_address(address).version]
        if ranges and not any(ip_address(address) in each for each in ranges):
            return f"address {address} is outside this cluster's Service ranges ({', '.join(map(str, ranges))})"
        first = self._services.get("default/kubernetes", {}).get("clusterIP")
        if self._range_resource is None and first and not _may_follow(address, first):
            return f"address {address} is outside this cluster's Service range, which starts at {first}"
        return ""

    def lost(self, found: StoredObject) -> str:
        """Return which address another Service has by now, or which is of no range of this cluster; empty: none is known."""
        itself = f"{found.namespace}/{found.name}"  # it is still there while its namespace goes
        addresses = dict.fromkeys((found.body.text(SPEC, CLUSTER_IP), *found.body.texts(SPEC, CLUSTER_IPS)))
        told: dict[str | int, str] = {each: f"address {each}" for each in addresses if each not in ("", "None")}
        told |= {each: f"node port {each}" for each in found.body.numbers(SPEC, *NODE_PORTS) if each}
        told |= {each: f"health check port {each}" for each in found.body.numbers(SPEC, HEALTH_PORT) if each}
        for each, what in told.items():
            if self._owners.get(each, itself) != itself:
                return f"{what} is now used by {self._owners[each]}"
        foreign = (why for each in told if isinstance(each, str) and (why := self._foreign(each)))
        return next(foreign, "")

    def refusal(self, found: StoredObject, *, is_there: bool) -> str:
        """Return what the server says against the addresses in a dry run; empty: nothing. `is_there`: the namespace is."""
        if self._resource is None:
            return ""
        sent = for_create(found, living_owners=()) if is_there else as_stranger(found, token=found.uid)
        body = sent.encoded(api_version=self._resource.api_version)
        try:
            self._server.create(self._resource, sent.namespace, body, dry_run=True)
        except KubernetesError as error:
            if isinstance(error, ApiUnreachable) and error.is_gone:
                raise
            return error.message.replace(sent.name, found.name) if refuses_address(error.message) else ""
        return ""


def _may_follow(address: str, first: str) -> bool:
    """Whether an address may be of the range whose first one is given: a range begins at a multiple of its size."""
    wanted = ip_address(address)
    known = ip_address(first)
    begin = int(known) - 1
    return wanted.version != known.version or 0 <= int(wanted) - begin < min(begin & -begin, 1 << _MOST_BITS)


def claim_made_anew(found: StoredObject, live: Document, server: ObjectServer) -> Hold | None:
    """Return what to tell of a claim that lives on another volume than it had; None for what is none, or has lost nothing.

    A StatefulSet or an operator makes such a claim as soon as the old one is gone. Raises KubernetesError.
    """
    if found.own_kind != "PersistentVolumeClaim" or waits_for_volume(found, live):
        return None
    old = found.body.text(SPEC, VOLUME_NAME)
    new = str((live.get("spec") or {}).get("volumeName") or "")
    if old in ("", new):
        return None
    resources = server.resources()
    volume = seen(server, resources.of_kind("", "PersistentVolume"), "", old)
    claim = ((volume or {}).get("spec") or {}).get("claimRef") or {}
    is_free = not claim or (claim.get("namespace"), claim.get("name")) == (found.namespace, found.name)
    if volume is None or not is_free:
        return None
    return made_anew(
        claim=found.name,
        namespace=found.namespace,
        old_volume=old,
        new_volume=new,
        user=_stateful_set(found, resources, server),
    )


def _stateful_set(claim: StoredObject, resources: Resources, server: ObjectServer) -> tuple[str, int] | None:
    """Return the StatefulSet that a claim belongs to, and how many pods it has."""
    resource = resources.of_kind("apps", "StatefulSet")
    if resource is None:
        return None
    with suppress(ApiDenied, ResourceMissing):
        for each in server.list(resource, claim.namespace):
            live = resource.holding(each)
            if claim.name in claim_names(live):
                return live.name, int((each.get("spec") or {}).get("replicas", 1))
    return None


@dataclass(frozen=True, slots=True)
class RestoreTerms:
    """What a person has said. `puts_back`: what exists and differs gets its old state. Without it, only what `named` names
    itself does: not what is in a namespace of that name, nor one of several in different namespaces."""

    puts_back: bool = False
    named: Wanted = field(default_factory=Wanted)
    allowed: frozenset[Word] = frozenset()


def plan_restore(found: FoundObjects, *, server: ObjectServer, terms: RestoreTerms) -> tuple[Planned, ...]:
    """Return what will happen with each object, in the order in which it will. Raises ApiUnreachable, ApiDenied."""
    planner = _Planner(server, terms, server.resources(), found)
    return tuple(planner.plan())


def live_system_uid(server: ObjectServer) -> str:
    """Return the uid of the namespace kube-system, by which a cluster is known; empty where it may not be read."""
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
    """Claims that do not come back yet, by the uids of their owners: the operator of a database would make them anew."""
    listed: dict[tuple[Resource, str], dict[str, Document] | None] = field(default_factory=dict)
    """What there is by name; None: it is asked for one by one."""

    def __post_init__(self) -> None:
        self.addresses = Addresses(self.server, self.resources)
        self.services = {(each.namespace, each.name): each for each in self.found.objects if each.own_kind == "Service"}

    def plan(self) -> Iterator[Planned]:
        meant = {each.identity for each in self.found.objects}
        for each in in_order(self._with_support()):
            try:
                planned = self._judge(each)
            except (ApiDenied, ApiUnreachable, ResourceInvalid) as error:
                if isinstance(error, ApiUnreachable) and error.is_gone:
                    raise
                planned = Planned(each, ObjectAction.REFUSED, error.message)
            if each.own_kind == "Service" and Word.NEW_ADDRESSES in self.terms.allowed:
                planned = replace(planned, takes_new_addresses=True)
            planned = replace(planned, is_asked_for=each.identity in meant and self._puts_back(each))
            self.decided[each.identity] = planned
            if each.own_kind == "PersistentVolumeClaim" and planned.action in (ObjectAction.ASK, ObjectAction.REFUSED):
                self.unfilled |= {owner.uid: each.name for owner in each.owners}
            yield planned

    def _with_support(self) -> Sequence[StoredObject]:
        """Return the objects with the namespaces and definitions that the server lacks for them."""
        wanted = {each.identity: each for each in self.found.objects}
        support = {(each.own_resource, each.name): each for each in self.found.support}
        for each in self.found.objects:
            if each.namespace and self._namespace(each.namespace) is None:
                namespace = support.get(("namespaces", each.namespace)) or StoredObject(
                    "v1", "Namespace", "namespaces", Body({"metadata": {"name": each.namespace}})
                )
                wanted.setdefault(namespace.identity, namespace)
            definition = support.get((DEFINITIONS, f"{each.resource}.{each.group}"))
            if definition is not None and self.resources.of(each) is None:
                wanted.setdefault(definition.identity, definition)
        return list(wanted.values())

    def _namespace(self, name: str) -> Document | None:
        """Return a namespace as it is; None for one that is missing, or about to be."""
        if name not in self.namespaces:
            resource = self.resources.of_kind("", "Namespace")
            try:
                live = self.server.get(resource, "", name) if resource is not None else None
            except ApiDenied:  # a person may have rights in a namespace, and none to read it
                live = {"metadata": {"name": name}}
            self.namespaces[name] = live
        known = self.namespaces[name]
        return None if known is not None and _is_going(known) else known

    def _judge(self, found: StoredObject) -> Planned:
        resource = self.resources.of(found)
        if (planned := self._without_server(found, resource)) is not None or resource is None:
            return planned or Planned(found, ObjectAction.REFUSED)
        if found.namespace and self._namespace(found.namespace) is None:
            return self._missing(found)
        there = self._namespace(found.name) if found.own_kind == "Namespace" else None
        if there is not None and "uid" not in there["metadata"]:
            return Planned(
                found,
                ObjectAction.SKIP,
                "no permission to get the namespace; its objects may still be readable",
            )
        live = self._live(found, resource)
        if live is None:
            return self._missing(found)
        if _is_going(live):
            return Planned(
                found,
                ObjectAction.CREATE,
                "the object is terminating and will be recreated after the deletion finishes",
                is_in_the_way=True,
            )
        planned = self._existing(found, live, resource)
        is_another = found.uid not in ("", live["metadata"].get("uid"))
        return replace(planned, is_another=is_another)

    def _live(self, found: StoredObject, resource: Resource) -> Document | None:
        """Return an object as it is; of a kind that many are meant of, all are asked for at once."""
        place = resource, found.namespace
        if place not in self.listed:
            alike = sum(
                (each.group, each.kind, each.namespace) == (found.group, found.kind, found.namespace)
                for each in self.found.objects
            )
            self.listed[place] = None
            if alike >= _MANY:
                with suppress(ApiDenied):
                    rows = self.server.list(resource, found.namespace)
                    # What is listed does not say its kind.
                    self.listed[place] = {row["metadata"]["name"]: {**row, "kind": found.kind} for row in rows}
        known = self.listed[place]
        return self.server.get(resource, found.namespace, found.name) if known is None else known.get(found.name)

    def _encrypted(self, found: StoredObject, resource: Resource | None) -> Planned:
        """Judge an object of which only the name can be read: what is there, and is to stay as it is, needs no more."""
        is_open = not found.namespace or self._namespace(found.namespace) is not None
        if resource is not None and is_open and not self._puts_back(found):
            live = self._live(found, resource)
            if live is not None and not _is_going(live):
                return Planned(
                    found,
                    ObjectAction.EQUAL,
                    f"the object was not compared, because its stored version is encrypted with {found.encrypted}",
                )
        reason = (
            f"the object is encrypted with {found.encrypted}; use --encryption-config to specify the file that "
            "contains this key"
        )
        return Planned(found, ObjectAction.REFUSED, reason)

    def _without_server(self, found: StoredObject, resource: Resource | None) -> Planned | None:
        """Return what is settled whether the object exists or not; None: that counts."""
        if found.encrypted:
            return self._encrypted(found, resource)
        if reason := made_again(found, has_selector=self._has_selector):
            return Planned(found, ObjectAction.SKIP, reason)
        if resource is None:
            name = f"{found.resource}.{found.group}"
            definition = self.decided.get(Identity("apiextensions.k8s.io", "CustomResourceDefinition", "", name))
            if definition is not None and definition.action is not ObjectAction.REFUSED:
                planned = self._missing(found)
                return (
                    planned if planned.reason else replace(planned, reason="the object will be created after its CRD")
                )
            return Planned(
                found, ObjectAction.REFUSED, f"the API server does not support {found.kind} in {found.api_version}"
            )
        if as_served(found, resource) is None or self._needs_webhook(found, resource):
            reason = f"cannot convert the stored version {found.api_version} to {resource.api_version}"
            return Planned(found, ObjectAction.REFUSED, reason)
        return None

    def _needs_webhook(self, found: StoredObject, resource: Resource) -> bool:
        """Whether only a webhook knows what a custom resource is in a version that is served: fields would be lost."""
        definitions = self.resources.of_kind("apiextensions.k8s.io", "CustomResourceDefinition")
        is_custom = found.body.is_json and found.own_resource != DEFINITIONS
        if not is_custom or found.api_version == resource.api_version or definitions is None:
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

    def _missing(self, found: StoredObject) -> Planned:
        if said := finished_by(found):
            reason = (
                (
                    f"the volume snapshot is already complete ({said}), so restoring it would take a new "
                    "snapshot of the current data"
                )
                if said.endswith(".readyToUse")
                else f"the workload has already finished ({said}), so restoring it would run it again"
            )
            return self._ask(found, Word.RUN_AGAIN, reason)
        if found.own_kind == "PersistentVolumeClaim":
            return self._claim(found)
        if found.own_kind == "PersistentVolume" and found.body.text(SPEC, _RECLAIM_POLICY) == "Delete":
            return Planned(
                found, ObjectAction.CREATE, "the disk may have been deleted, because the reclaim policy is Delete"
            )
        if lacking := self.unfilled.get(found.uid) or self._lacking_claims(found):
            reason = f"the workload would start on an empty volume, because PVC {lacking} does not exist"
            if Identity("", "PersistentVolumeClaim", found.namespace, lacking) not in self.decided:
                reason += f"; to recover the data, also restore pvc/{lacking}"
            return self._ask(found, Word.EMPTY_VOLUMES, reason)
        return self._service(found) if found.own_kind == "Service" else Planned(found, ObjectAction.CREATE)

    def _ask(self, found: StoredObject, word: Word, reason: str) -> Planned:
        """Return what a person must allow, or the creation if they have."""
        if word in self.terms.allowed:
            return Planned(found, ObjectAction.CREATE, reason)
        return Planned(found, ObjectAction.ASK, reason, word)

    def _claim(self, found: StoredObject) -> Planned:
        """Judge a claim by its volume: without that, it would get an empty disk."""
        name = found.body.text(SPEC, VOLUME_NAME)
        if not name:
            return Planned(found, ObjectAction.CREATE)
        decided = self.decided.get(Identity("", "PersistentVolume", "", name))
        if decided is not None and decided.action is ObjectAction.CREATE:
            return Planned(found, ObjectAction.CREATE, f"the PVC will be restored with its volume {name}")
        resource = self.resources.of_kind("", "PersistentVolume")
        try:
            volume = self.server.get(resource, "", name) if resource is not None else None
        except ApiDenied:
            return self._empty(found, f"no permission to check whether volume {name} still exists")
        if volume is None or _is_going(volume):
            return self._empty(
                found,
                f"the PVC would get an empty volume, because volume {name} no longer exists; if the disk still "
                f"exists, also restore pv/{name}",
            )
        claim = volume["spec"].get("claimRef") or {}
        if claim and (claim.get("namespace"), claim.get("name")) != (found.namespace, found.name):
            return self._empty(found, f"volume {name} now belongs to {claim.get('namespace')}/{claim.get('name')}")
        return Planned(found, ObjectAction.CREATE, f"volume {name} still exists")

    def _empty(self, found: StoredObject, reason: str) -> Planned:
        planned = self._ask(found, Word.EMPTY_VOLUMES, reason)
        return (
            planned
            if planned.needs
            else Planned(with_empty_volume(found), ObjectAction.CREATE, "the PVC gets a new, empty volume")
        )

    def _lacking_claims(self, found: StoredObject) -> str:
        """Return a claim of a StatefulSet that is neither there nor will be; empty: none is lacking.

        The StatefulSet would make it anew, with an empty disk, and look healthy.
        """
        resource = self.resources.of_kind("", "PersistentVolumeClaim")
        for name in claim_names(found):
            decided = self.decided.get(Identity("", "PersistentVolumeClaim", found.namespace, name))
            stays_away = (ObjectAction.ASK, ObjectAction.REFUSED, ObjectAction.SKIP)
            is_there = decided is not None and decided.action not in stays_away
            if decided is None and self._namespace(found.namespace) is not None:
                live = seen(self.server, resource, found.namespace, name)
                is_there = live is not None and not _is_going(live)
            if not is_there:
                return name
        return ""

    def _service(self, found: StoredObject) -> Planned:
        """Judge a Service by its addresses."""
        is_allowed = Word.NEW_ADDRESSES in self.terms.allowed
        if lost := self.addresses.lost(found):
            if not is_allowed:
                return Planned(found, ObjectAction.ASK, lost, Word.NEW_ADDRESSES)
            found = with_new_addresses(found)
        refusal = self.addresses.refusal(found, is_there=self._namespace(found.namespace) is not None)
        if "already allocated" in refusal and self.namespaces[found.namespace] != self._namespace(found.namespace):
            refusal = ""  # the old one may have it until its namespace is gone
        if refusal and not is_allowed:
            return Planned(found, ObjectAction.ASK, refusal, Word.NEW_ADDRESSES)
        if refuses_family(refusal):
            found = with_new_families(found)
        elif "already allocated" in refusal:
            found = with_new_addresses(found)
        # Of a cluster with several ranges, a dry run looks at one: an address that it refuses is tried all the same.
        return Planned(found, ObjectAction.CREATE, "the Service gets new addresses" if lost or refusal else "")

    def _existing(self, found: StoredObject, live: Document, resource: Resource) -> Planned:
        if found.own_kind in _SETTLED or (found.own_kind == "Secret" and found.body.text(SECRET_TYPE) == TOKEN_TYPE):
            return Planned(found, ObjectAction.EQUAL)
        if waits_for_volume(found, live):
            return Planned(
                found,
                ObjectAction.PUT_BACK,
                "the unbound PVC will be bound to its original volume",
                only_binds=True,
            )
        keeps_replicas = is_scaled(found, self.server)
        try:
            # It may have been written since it was read; what is returned is what was compared.
            then, live = over_live(found, live, resource, self.server, scaled=keeps_replicas)
        except KubernetesError as error:
            return self._incomparable(found, live, resource, error)
        version = str(live["metadata"]["resourceVersion"])
        if not (changes := changes_between(then, live)):
            return Planned(found, ObjectAction.EQUAL, compared_version=version)
        puts_back = self._puts_back(found)
        told = changes_told(found.kind, changes)
        return Planned(
            found,
            ObjectAction.PUT_BACK if puts_back else ObjectAction.CHANGED,
            told if puts_back else f"{told}; use --put-back to revert",
            keeps_replicas=keeps_replicas,
            compared_version=version,
            shown=changes,
        )

    def _puts_back(self, found: StoredObject) -> bool:
        if found.identity in self.found.owned:
            return False
        named = self.terms.named
        if self.terms.puts_back or not named.names or not named.exactly().has(found):
            return self.terms.puts_back
        alike = [
            each
            for each in self.found.objects
            if (each.group, each.kind, each.name) == (found.group, found.kind, found.name)
        ]
        return bool(named.namespaces) or len(alike) == 1

    def _incomparable(self, found: StoredObject, live: Document, resource: Resource, error: KubernetesError) -> Planned:
        """Return what happens with an object that could not be compared. Raises what concerns all of them."""
        if isinstance(error, ResourceMissing):  # it went meanwhile
            return self._missing(found)
        if isinstance(error, ResourceInvalid | ResourceConflict):
            return self._immutable(found, live, resource, error)
        if isinstance(error, ApiUnreachable) and not error.is_gone:  # such as a webhook that does not answer
            return Planned(found, ObjectAction.CHANGED, f"the object exists, but cannot be compared: {error.message}")
        raise error

    def _immutable(self, found: StoredObject, live: Document, resource: Resource, error: KubernetesError) -> Planned:
        """What differs cannot be changed in place; a few kinds can be deleted and created without harm."""
        if (anew := claim_made_anew(found, live, self.server)) is not None:
            return Planned(found, ObjectAction.CHANGED, anew.cause, way_on=anew.way_on)
        if not self._puts_back(found) or found.own_kind not in _REPLACEABLE:
            return Planned(
                found,
                ObjectAction.CHANGED,
                f"the object differs from the source and cannot be updated in place: {error.message}",
            )
        is_free = found.own_kind != "Service" or Word.NEW_ADDRESSES in self.terms.allowed
        if not is_free and (lost := self.addresses.lost(found)):
            return Planned(
                found, ObjectAction.CHANGED, f"the object differs from the source and cannot be recreated: {lost}"
            )
        changes = changes_if_anew(found, live, resource, self.server)
        told = f"{changes_told(found.kind, changes) if changes else error.message}; "
        if Word.REPLACE in self.terms.allowed:
            uid = str(live["metadata"]["uid"])
            version = str(live["metadata"]["resourceVersion"])
            reason = f"{told}the object will be deleted and recreated"
            return Planned(found, ObjectAction.PUT_BACK, reason, replaces=uid, compared_version=version, shown=changes)
        return Planned(found, ObjectAction.ASK, f"{told}the object must be deleted and recreated", Word.REPLACE)


def _is_going(live: Document) -> bool:
    return "deletionTimestamp" in live["metadata"]
