"""Which objects are meant: what people write for namespaces, kinds, names and labels, as kubectl's users know them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.object_keys import KeyPlace, is_own_group
from etcd_dr.domain.objects.stored import StoredObject

_SHORT_NAMES = (
    "cm=configmaps cj=cronjobs crd=customresourcedefinitions crds=customresourcedefinitions csr=certificatesigningrequests "
    "deploy=deployments ds=daemonsets ep=endpoints ev=events hpa=horizontalpodautoscalers ing=ingresses limits=limitranges "
    "netpol=networkpolicies no=nodes ns=namespaces pc=priorityclasses pdb=poddisruptionbudgets po=pods "
    "psp=podsecuritypolicies "
    "pv=persistentvolumes pvc=persistentvolumeclaims quota=resourcequotas rc=replicationcontrollers rs=replicasets "
    "sa=serviceaccounts sc=storageclasses sts=statefulsets svc=services"
)
"""What kubectl's users call the built-in kinds."""
_TAKEN = frozenset(
    [
        "configmaps",
        "cronjobs",
        "daemonsets",
        "deployments",
        "endpoints",
        "events",
        "ingresses",
        "jobs",
        "leases",
        "namespaces",
        "networkpolicies",
        "nodes",
        "persistentvolumeclaims",
        "persistentvolumes",
        "pods",
        "replicasets",
        "rolebindings",
        "roles",
        "secrets",
        "serviceaccounts",
        "services",
        "statefulsets",
    ]
)
"""Words that mean Kubernetes' own kind unless a group is said: `service` is not Knative's, to kubectl neither."""
_DEFINITIONS = "customresourcedefinitions"
_RESOURCE_OF = dict(pair.split("=") for pair in _SHORT_NAMES.split())
_VERSION = re.compile(r"^v\d+((alpha|beta)\d+)?(\.|$)")


@dataclass(frozen=True, slots=True)
class Wanted:
    """Which objects are meant; an empty field means any. `kinds` are as people write them, `names` are KIND/NAME."""

    namespaces: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    names: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    only_itself: bool = False
    """A namespace or a definition that is named does not stand for what is in it."""

    @property
    def is_all(self) -> bool:
        return self == Wanted()

    def exactly(self) -> Wanted:
        """Return the same, where a namespace or a definition that is named means only itself."""
        return replace(self, only_itself=True)

    @property
    def words_in_keys(self) -> tuple[bytes, ...]:
        """Words of which one is in the key of each object that can be meant. None is empty: a search would not find it."""
        if not self.names:
            return tuple(each.encode() for each in self.namespaces) or (b"/",)
        # What belongs to a definition has its group and its plural in the key, the other way round.
        groups = (name.partition(".")[2] for _, name in self.names)
        return tuple(each.encode() for each in (*(name for _, name in self.names), *groups) if each)

    def may_have(self, key: bytes) -> bool:
        """Whether an object under this key can be meant, before its value is looked at."""
        if self.names:
            return any(word in key for word in self.words_in_keys)
        return not self.namespaces or any(each.encode() in key for each in self.namespaces)

    def may_be_at(self, place: KeyPlace) -> bool:
        """Whether an object can be meant of which only the key is known, as of one that was deleted; its labels are not."""
        inside = place.rest[0] if len(place.rest) > 1 else ""
        own = place.rest[-1]
        collection = f"{place.resource}.{place.group}"
        is_namespace = place.own_resource == "namespaces"
        return self._means(
            inside, own, collection, lambda word: _is_kind_of_key(word, place), is_namespace=is_namespace
        )

    def has(self, found: StoredObject) -> bool:
        """Whether an object is meant. What belongs to no namespace is meant where it is named."""
        collection = f"{found.resource}.{found.group}"
        is_namespace = found.own_kind == "Namespace"
        return self._means(
            found.namespace, found.name, collection, lambda word: is_kind(word, found), is_namespace=is_namespace
        ) and all(found.labels.get(name) == value for name, value in self.labels)

    def _means(
        self, inside: str, own: str, collection: str, is_kind: Callable[[str], bool], *, is_namespace: bool
    ) -> bool:
        """Whether an object is meant of this name, in this namespace, and of a collection that a definition may be called after."""
        if self.namespaces and inside not in self.namespaces:
            is_itself = is_namespace and own in self.namespaces
            if inside or not (self.names or is_itself):
                return False
        if self.kinds and not any(map(is_kind, self.kinds)):
            return False
        holders = {} if self.only_itself else {"namespaces": inside, _DEFINITIONS: collection}
        return not self.names or any(
            (name == own and is_kind(word)) or (name and name == holders.get(_holder(word)))
            for word, name in self.names
        )


def _holder(word: str) -> str:
    """Return the collection that a word means, in the plural where others may be in it."""
    plain = word.lower().partition(".")[0]  # kubectl prints customresourcedefinition.apiextensions.k8s.io/NAME
    meant = _RESOURCE_OF.get(plain, plain)
    return f"{meant}s" if meant in ("namespace", "customresourcedefinition") else meant


def is_kind(word: str, found: StoredObject) -> bool:
    """Whether a word such as `deploy`, `Deployment`, `deployments.apps` or `deployments.v1.apps` names its kind."""
    name, _, group = word.lower().partition(".")
    if group and found.group not in _groups(group):
        return False
    if not group and not found.own_kind and found.resource in _TAKEN:
        return False
    name = _RESOURCE_OF.get(name, name)
    return name in (found.resource, found.kind.lower(), f"{found.kind.lower()}s")


def _is_kind_of_key(word: str, place: KeyPlace) -> bool:
    """The same, of an object of which only the key is known: that has no group for most of Kubernetes' own kinds."""
    group = word.lower().partition(".")[2]
    if group and place.group not in _groups(group) and (place.group or not any(map(is_own_group, _groups(group)))):
        return False
    if not group and not place.own_resource and place.resource in _TAKEN:
        return False
    return place.resource in _resources(word)


def _groups(said: str) -> tuple[str, str]:
    """Return the group that a person's word names: with a version before it, or without."""
    return said, _VERSION.sub("", said, count=1)


def kind_names(kinds: Iterable[tuple[str, str]]) -> dict[tuple[str, str], str]:
    """Return what to call each kind, which is given with its group: with that, where the kind alone would mean another one."""
    asked = set(kinds)
    groups = Counter(kind for kind, _ in asked)
    return {
        (kind, group): f"{kind}.{group}"
        if not is_own_group(group) and (groups[kind] > 1 or not _TAKEN.isdisjoint(_plurals(kind.lower())))
        else kind
        for kind, group in asked
    }


def _resources(word: str) -> tuple[str, ...]:
    """Return the collections that a person's word for a kind can mean."""
    plain = word.lower().partition(".")[0]
    return _plurals(_RESOURCE_OF.get(plain, plain))


def _plurals(word: str) -> tuple[str, ...]:
    return word, f"{word}s", f"{word}es", f"{word[:-1]}ies"


def parse_names(words: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Return KIND/NAME of each word. Raises ValueError with the first that is none."""
    found = []
    for word in words:
        kind, separator, name = word.partition("/")
        if not separator or not kind or not name:
            raise ValueError(word)
        found.append((kind, name))
    return tuple(found)
