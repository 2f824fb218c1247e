"""Where a Kubernetes cluster keeps its objects in etcd: its prefix, and what a key says of its object.

- The API server's prefix may be any (`--etcd-prefix`), of one word or several, and one etcd may hold several clusters.
- Each cluster has the namespaces `default` and `kube-system`, which its API server makes again: where both are, a prefix ends.
- OpenShift has a second API server, whose objects lie below `/openshift.io`, beside those of Kubernetes.
- A key names a collection by its plural. The group is there for definitions of custom resources, and for what they define.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

_NO_OBJECTS = ("masterleases", "peerserverleases", "ranges")
_RESOURCES = {
    ("services", "specs"): ("services",),
    ("services", "endpoints"): ("endpoints",),
    ("minions",): ("nodes",),
    ("ingress",): ("ingresses",),
    ("controllers",): ("replicationcontrollers",),
    ("podsecuritypolicy",): ("podsecuritypolicies",),
}
"""What the API server calls otherwise in its keys."""
USUAL_PREFIX = "/registry"
_OPENSHIFT = ("/kubernetes.io", "/openshift.io")
_ROOTS = tuple(prefix.strip("/") for prefix in (USUAL_PREFIX, *_OPENSHIFT))
SYSTEM_NAMESPACE = b"/namespaces/kube-system"
MARKS = (SYSTEM_NAMESPACE, b"/namespaces/default")
_DEEPEST_PREFIX = 5
"""The words of the longest prefix that is looked for, and one before the first slash."""
_COLLECTIONS = frozenset(
    b"""certificatesigningrequests clusterrolebindings clusterroles configmaps
    controllerrevisions controllers cronjobs csidrivers csinodes csistoragecapacities daemonsets deployments endpointslices events
    flowschemas horizontalpodautoscalers ingress ingressclasses ipaddresses jobs leases limitranges masterleases minions
    mutatingwebhookconfigurations namespaces networkpolicies persistentvolumeclaims persistentvolumes poddisruptionbudgets pods
    podsecuritypolicy podtemplates priorityclasses prioritylevelconfigurations ranges replicasets resourcequotas rolebindings roles
    runtimeclasses secrets serviceaccounts servicecidrs services statefulsets storageclasses validatingadmissionpolicies
    validatingadmissionpolicybindings validatingwebhookconfigurations volumeattachments""".split()
)
"""The usual first words behind a prefix. One that is missing here costs some questions."""
USUAL_PREFIXES = frozenset(f"/{root}".encode() for root in _ROOTS)
BUILT_IN_FOLDERS = frozenset(
    b"%s/%s/" % (prefix, collection)
    for prefix in USUAL_PREFIXES
    for collection in (
        *(_COLLECTIONS - {b"services"}),
        *(b"services/specs", b"services/endpoints", b"apiregistration.k8s.io/apiservices"),
        b"apiextensions.k8s.io/customresourcedefinitions",
    )
)
"""Where Kubernetes keeps its own kinds: no user has chosen a word of these."""
_OWN_GROUPS = frozenset(
    (
        *("", "apps", "autoscaling", "batch", "extensions", "policy"),
        *("admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io", "certificates.k8s.io"),
        *("coordination.k8s.io", "discovery.k8s.io", "events.k8s.io", "flowcontrol.apiserver.k8s.io"),
        *("internal.apiserver.k8s.io", "networking.k8s.io", "node.k8s.io", "rbac.authorization.k8s.io"),
        *("resource.k8s.io", "scheduling.k8s.io", "storage.k8s.io", "storagemigration.k8s.io"),
    )
)


def is_own_group(group: str) -> bool:
    """Whether a group is one of Kubernetes itself. Definitions may be in any other, `gateway.networking.k8s.io` among them."""
    return group in _OWN_GROUPS


class KeyPlace(NamedTuple):
    """What a key says of its object: the words of its collection, and the rest of the path."""

    resource: str
    group: str
    rest: tuple[str, ...]

    @property
    def own_resource(self) -> str:
        """The collection, if it is one of Kubernetes itself; empty for that of a definition, which may be called the same."""
        return self.resource if is_own_group(self.group) else ""


@dataclass(frozen=True, slots=True)
class ClusterKeys:
    """The keys of one cluster. `prefix` None: it is not known, and any usual one counts, or else any one word.

    `inner` are the prefixes of other clusters that begin with this one.
    """

    prefix: str | None = None
    inner: tuple[str, ...] = ()

    def place_of(self, key: bytes) -> KeyPlace | None:
        """Return what a key says; None for one of another cluster, and where no object of the API lies."""
        text = key.decode(errors="replace")
        if self.prefix is None:
            words = text.strip("/").split("/")
            return _place(words[_end_of_prefix(words) :])
        for prefix in _OPENSHIFT if self.prefix in _OPENSHIFT else (self.prefix,):
            if text.startswith(f"{prefix}/") and not any(text.startswith(f"{other}/") for other in self.inner):
                return _place(text[len(prefix) + 1 :].split("/"))
        return None


ANY_PREFIX = ClusterKeys()


def _end_of_prefix(words: list[str]) -> int:
    if words[0] in _ROOTS:
        return 1
    # A namespace may be called `registry`, too, but then only a name follows.
    return next((number for number, word in enumerate(words[:-2]) if word in _ROOTS), 0) + 1


def likely_prefix(key: bytes) -> str:
    """Return the prefix of a key of a cluster that is not known otherwise; OpenShift's two are one."""
    words = key.decode(errors="replace").strip("/").split("/")
    prefix = f"/{'/'.join(words[: _end_of_prefix(words)])}"
    return _OPENSHIFT[0] if prefix in _OPENSHIFT else prefix


def _place(words: list[str]) -> KeyPlace | None:
    if len(words) < 2 or words[0] in _NO_OBJECTS:
        return None
    said = (words[0],) if (words[0],) in _RESOURCES else (words[0], words[1])
    if said in _RESOURCES:
        words = [*_RESOURCES[said], *words[len(said) :]]
    group = ""
    if "." in words[0] and len(words) > 2:
        group, *words = words
    return KeyPlace(words[0], group, tuple(words[1:])) if words[0] and len(words) > 1 else None


def kind_and_namespace(folder: str) -> tuple[str | None, str | None]:
    """Return what a folder below a cluster's prefix names, such as `/pods/shop/`; the kind as kubectl takes it."""
    words = folder.split("/")[1:]  # the last one is empty, and stands for the name of an object
    is_half = words[1:] == [""] and (words[0] == "services" or "." in words[0])  # a group, or Services with Endpoints
    place = None if is_half else _place(words)
    if place is None or len(place.rest) > 2:
        return None, None
    return place.own_resource or f"{place.resource}.{place.group}", place.rest[0] or None


def is_usual(key: bytes) -> bool:
    """Whether a key is that of an object where API servers keep them unless they are told otherwise."""
    return key.startswith(tuple(f"/{root}/".encode() for root in _ROOTS)) and ANY_PREFIX.place_of(key) is not None


def events_folder(key: bytes) -> bytes | None:
    """Return below what the cluster of a key keeps its events, which run out by themselves; None: it is no key of Kubernetes."""
    words = key.split(b"/")
    for number, word in enumerate(words[1:-1][:_DEEPEST_PREFIX], 1):
        if word in _COLLECTIONS or (number > 1 and b"." in word):
            return b"/".join([*words[:number], b"events", b""])
    return None


def is_event(key: bytes) -> bool:
    """Whether a key is that of an event."""
    folder = events_folder(key)
    return folder is not None and key.startswith(folder)


def normal_prefix(said: str) -> str:
    """Return a prefix as keys have it: kube-apiserver takes it with or without its slashes, and also none."""
    return f"/{said.strip('/')}".rstrip("/")


def marks_below(prefix: bytes) -> tuple[bytes, ...]:
    """Return the keys that are there where a cluster has this prefix."""
    return tuple(prefix + mark for mark in MARKS)


def prefixes_among(marks: Iterable[bytes]) -> tuple[str, ...]:
    """Return the prefixes of the clusters whose namespaces these living keys are, in the order of their names.

    Others may be among them. The resources of a definition may be called `namespaces`, too: `stored.is_mark` tells them apart.
    """
    found: dict[bytes, set[bytes]] = {mark: set() for mark in MARKS}
    for key in marks:
        if key.endswith(MARKS):
            mark = next(mark for mark in MARKS if key.endswith(mark))
            found[mark].add(key.removesuffix(mark))
    return tuple(sorted(prefix.decode(errors="replace") for prefix in set.intersection(*found.values())))


def possible_prefixes(key: bytes, known: Collection[bytes]) -> Iterator[bytes]:
    """Yield what may be the prefix of a key, the shortest first; `known` are those of clusters, and may grow meanwhile.

    A cluster may have `/k8s`, and another one `/k8s/prod` or `/k8s/eu/prod`: below a known one it is looked for up to the word
    that must be a collection.
    """
    words = key.split(b"/")
    is_below = False
    for number in range(1, min(len(words) - 1, _DEEPEST_PREFIX) + 1):
        prefix = b"/".join(words[:number])
        yield prefix
        if is_below and (words[number - 1] in _COLLECTIONS or b"." in words[number - 1]):
            return
        is_below |= prefix in known


def keys_of_each(prefixes: Iterable[str]) -> tuple[ClusterKeys, ...]:
    """Return the keys of several clusters, none of which has those of another."""
    known = tuple(prefixes)
    return tuple(
        ClusterKeys(prefix, tuple(other for other in known if other.startswith(f"{prefix}/"))) for prefix in known
    )
