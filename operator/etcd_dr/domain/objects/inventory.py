"""What a snapshot tells of the Kubernetes in it: how many objects it has of each kind, what has vanished since the one
before, and what may be gone from the world when it wakes up.

- Objects are counted by their keys, and one of each collection is read to know its kind. What controllers make and
  remove by themselves is no loss.
- Of what may be gone (`domain/left_behind.py`) a few collections tell. Their keys are known by the collection's name,
  below any prefix; each cluster of an etcd has Services of its own.
- What is encrypted is not judged: nobody is told that a webhook is closed because its Service could not be read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.left_behind import MOST, ClosedWebhook, KeptNode, KubernetesLeft, address_of, is_name
from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    MARKS,
    USUAL_PREFIX,
    is_own_group,
    is_usual,
    keys_of_each,
    likely_prefix,
    prefixes_among,
)
from etcd_dr.domain.objects.deletions import BY_THEMSELVES
from etcd_dr.domain.objects.stored import STATUS, Body, Step, StoredObject, is_mark, read_object, sealed_object
from etcd_dr.domain.objects.wanted import kind_names
from etcd_dr.domain.packed import PackedRows
from etcd_dr.domain.protobuf import Malformed, message_of
from etcd_dr.domain.usage import UsageTable

_MADE_AGAIN = BY_THEMSELVES | {
    *("nodes", "csinodes", "volumeattachments", "certificatesigningrequests", "csistoragecapacities"),
}
"""Collections of Kubernetes' own whose size changes with the work of controllers."""
_TOLD_APART = ("namespaces", "")
"""`Vanished.is_gone` says so."""
_FOLDERS_WITHOUT_OBJECTS = 10_000
"""After so many, what etcd holds is not Kubernetes'."""
_NOTABLE_SHARE = 0.1
_MOST_TRIED = 5
"""So many values of a collection are read until one is an object."""
_ADDRESSES = b"/masterleases/"
_NODES = b"/minions/"
_WEBHOOKS = b"webhookconfigurations/"
_SERVICES = b"/services/specs/"
_ENDPOINTS = b"/services/endpoints/"
_SLICES = b"/endpointslices/"
WORDS = (_ADDRESSES, _NODES, _WEBHOOKS, _SERVICES, _ENDPOINTS, _SLICES)
"""What is in the keys that `find_left` is given."""
_CONTROL_PLANE = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_LABELS_WITHIN = 16_384
_LEASE = 6  # mvccpb.KeyValue
_CLIENT = Step(2, "clientConfig")
_SERVICE = Step(1, "service")


class Collection(NamedTuple):
    """All objects of one kind in one namespace; an empty `namespace`: of the whole cluster. `prefix` tells apart the clusters
    that share an etcd."""

    namespace: str
    resource: str
    kind: str
    group: str
    prefix: str = USUAL_PREFIX

    @property
    def place(self) -> tuple[str, str, str, str]:
        """What stays the same when the objects become encrypted: then kind and group are a guess by the key, and the keys
        of Kubernetes' own kinds name no group."""
        return self.prefix, self.namespace, self.resource, "" if is_own_group(self.group) else self.group

    @property
    def is_made_again(self) -> bool:
        """Whether its size changes with the work of controllers."""
        return self.resource in _MADE_AGAIN and is_own_group(self.group)


Counts = Mapping[Collection, int]


def count_objects(live: Iterable[tuple[bytes, memoryview]]) -> Counts:
    """Count objects by their keys, which are given with their records, as `count_folders` does."""
    counted: Counter[Collection] = Counter()
    for collection, number in count_folders(live):
        counted[collection] += number
    return counted


def count_folders(
    live: Iterable[tuple[bytes, memoryview]], *, unread: Callable[[bytes], object] = lambda _: None
) -> Iterator[tuple[Collection, int]]:
    """Yield the collection of each folder of keys, and how many objects are in it. One of each is read to know its kind.

    `unread` is given keys of objects that cannot be read: a folder of which that is so of all that were tried is not counted.
    Nothing is counted where etcd serves something else than Kubernetes.
    """
    numbers: dict[bytes, int] = {}
    samples = PackedRows[tuple[bytes, str, str, str, str]]()
    marks: list[bytes] = []
    closed: dict[bytes, list[bytes]] = {}
    for key, record in live:
        if key.endswith(MARKS) and is_mark(key, KeyVersion.parse(record).value or b""):
            marks.append(key)
        folder = key[: key.rfind(b"/")]
        before = numbers.get(folder, 0)
        numbers[folder] = before + 1
        if before >= _MOST_TRIED or before > len(closed.get(folder, ())):  # else none before it could be read
            continue
        if len(numbers) > _FOLDERS_WITHOUT_OBJECTS and not samples:
            return
        if (found := read_object(key, KeyVersion.parse(record).value or b"")) is not None:
            samples.append((key, found.namespace, found.kind, found.group, found.encrypted))
        else:
            closed.setdefault(folder, []).append(key)
    clusters = keys_of_each(prefixes_among(marks))
    for key in chain.from_iterable(closed.values()):
        if is_usual(key) or any(each.place_of(key) for each in clusters):
            unread(key)
    for key, namespace, kind, group, encrypted in samples:
        keys = next((each for each in clusters if each.place_of(key) is not None), ANY_PREFIX)
        if (place := keys.place_of(key)) is None:  # no object after all
            continue
        prefix = likely_prefix(key) if keys.prefix is None else keys.prefix
        collection = Collection(namespace, place.resource, kind, group, prefix)
        if encrypted:  # all that is known of it is told by its key, below the right prefix
            found = sealed_object(place, encrypted)
            collection = Collection(found.namespace, place.resource, found.kind, found.group, prefix)
        yield collection, numbers.pop(key[: key.rfind(b"/")])


@dataclass(frozen=True, slots=True)
class Vanished:
    """What one namespace has lost; an empty name: the whole cluster. `kinds`: how many fewer of each, most first."""

    namespace: str
    kinds: tuple[tuple[str, int], ...]
    is_gone: bool = False
    """Whether the namespace itself is gone."""
    prefix: str = USUAL_PREFIX
    """Of the cluster that it is in; an etcd may hold several."""

    @property
    def lost(self) -> int:
        return sum(number for _, number in self.kinds)


def vanished(before: Counts, after: Counts) -> tuple[Vanished, ...]:
    """Return which namespaces have fewer objects than before, the greatest loss first.

    What controllers make and remove by themselves is left out.
    """
    left: Counter[tuple[str, str, str, str]] = Counter()
    for collection, number in after.items():
        left[collection.place] += number
    lost: dict[tuple[str, str], Counter[tuple[str, str]]] = {}
    for collection, number in before.items():
        fewer = number - left[collection.place]
        if fewer > 0 and not collection.is_made_again and collection.place[2:] != _TOLD_APART:
            place = collection.prefix, collection.namespace
            lost.setdefault(place, Counter())[collection.kind, collection.group] += fewer
    alive = {(collection.prefix, collection.namespace) for collection in after}
    rows = [
        Vanished(name, _named(kinds), bool(name) and (prefix, name) not in alive, prefix)
        for (prefix, name), kinds in lost.items()
    ]
    return tuple(sorted(rows, key=lambda row: (-row.lost, row.namespace, row.prefix)))


def _named(lost: Counter[tuple[str, str]]) -> tuple[tuple[str, int], ...]:
    """Return kinds by their names, most first, with the group of each of which another one has the name, too."""
    common = Counter(kind for kind, _ in lost)
    names = kind_names(each for each in lost if common[each[0]] > 1)
    return tuple((names.get(each, each[0]), number) for each, number in lost.most_common())


def lost_by_namespace(changes: Iterable[KeyVersion], *, prefixes: Iterable[str] = ()) -> Mapping[str, int]:
    """Return how many objects each namespace lost by what changed last, the newest first; `vanished` says what counts.

    `prefixes` are those of the clusters that are known.
    """
    clusters = keys_of_each(prefixes) or (ANY_PREFIX,)
    lost: Counter[str] = Counter()
    seen = set()
    for change in changes:
        if change.key in seen:
            continue
        seen.add(change.key)
        if change.value is not None:
            continue
        place = next((place for keys in clusters if (place := keys.place_of(change.key)) is not None), None)
        if place is not None and len(place.rest) > 1 and place.own_resource not in _MADE_AGAIN:
            lost[place.rest[0]] += 1
    return lost


def hit_hardest(lost: Mapping[str, int]) -> tuple[str, ...]:
    """Return the namespaces that lost most, the greatest loss first, without those that lost little beside it."""
    inside = {name: number for name, number in lost.items() if name}
    notable = _NOTABLE_SHARE * max(inside.values(), default=0)
    return tuple(name for name, number in sorted(inside.items(), key=lambda pair: -pair[1]) if number >= notable)


@dataclass(frozen=True, slots=True)
class SnapshotObjects:
    """The objects of the snapshot that was taken last, and what had vanished since the one before.

    `counts` None: they could not be counted; empty: there are none. `since`: when the one before was taken, None: that
    one was not counted. `hit_hardest`: the namespaces that lost most, by the last minutes of etcd where `since` is None.
    """

    snapshot_id: str
    taken_at: datetime
    counts: Counts | None
    since: datetime | None = None
    vanished: tuple[Vanished, ...] = ()
    hit_hardest: tuple[str, ...] = ()
    usage: UsageTable | None = None
    """What fills it, with the names that its manifest may not have."""

    @property
    def is_kubernetes(self) -> bool:
        """Whether there are objects, or were any before."""
        return self.counts is None or bool(self.counts) or bool(self.vanished)

    @property
    def is_shared(self) -> bool:
        """Whether several Kubernetes clusters lie in this etcd, so that a namespace alone does not say which one is meant."""
        return len({each.prefix for each in (*(self.counts or ()), *self.vanished)}) > 1

    def compared_with(self, earlier: SnapshotObjects | None) -> SnapshotObjects:
        """Return the same with what had vanished since `earlier`; as it is where one of the two was not counted."""
        if self.counts is None or earlier is None or earlier.counts is None:
            return self
        rows = vanished(earlier.counts, self.counts)
        lost: Counter[str] = Counter()
        for row in rows:  # of which several clusters may have one
            lost[row.namespace] += row.lost
        return replace(self, since=earlier.taken_at, vanished=rows, hit_hardest=hit_hardest(lost))


def find_left(records: Iterable[tuple[bytes, bytes | memoryview]], leases: Container[int]) -> KubernetesLeft:
    """Return what there is among these living keys, those with one of `WORDS`. `leases` are the ids that the database has."""
    addresses: list[str] = []
    nodes: list[KeptNode] = []
    held: dict[bytes, bytes] = {}
    configurations: list[tuple[bytes, StoredObject | None]] = []
    for key, record in records:
        if _ADDRESSES in key:
            text = key.decode(errors="replace")
            if address_of(text) and message_of(bytes(record)).integers.get(_LEASE, 0) not in leases:
                addresses.append(text)
        elif _NODES in key:
            if b"node-role.kubernetes.io/" in bytes(record[:_LABELS_WITHIN]):
                nodes += _node(_read(key, record))
        elif _WEBHOOKS in key:
            configurations.append((key, _read(key, record)))
        else:
            held[key] = bytes(record)
    webhooks = (
        webhook
        for key, found in configurations
        if found is not None
        for webhook in _closed_webhooks(found, held, prefix=_prefix(key))
    )
    return KubernetesLeft(
        addresses=tuple(addresses[:MOST]),
        nodes=tuple(sorted(nodes, key=lambda node: node.name)[:MOST]),
        webhooks=tuple(webhook for webhook, _ in zip(webhooks, range(MOST), strict=False)),
    )


def _read(key: bytes, record: bytes | memoryview) -> StoredObject | None:
    try:
        return read_object(key, KeyVersion.parse(record).value or b"")
    except Malformed:
        return None


def _node(found: StoredObject | None) -> Iterator[KeptNode]:
    if found is None or found.own_kind != "Node" or not is_name(found.name):
        return
    if any(label in found.labels for label in _CONTROL_PLANE):
        said = found.body.texts(STATUS, Step(5, "addresses"), Step(2, "address"))
        yield KeptNode(name=found.name, addresses=tuple(dict.fromkeys(said))[:MOST])


def _closed_webhooks(found: StoredObject, held: Mapping[bytes, bytes], *, prefix: bytes) -> Iterator[ClosedWebhook]:
    """Yield the webhooks of a configuration that must answer and cannot. `held` are Services and endpoints."""
    if not found.own_kind or not is_name(found.name):
        return
    webhooks: Iterator[Body] = found.body.parts(Step(2, "webhooks"))
    for place, webhook in enumerate(webhooks):
        namespace, name = (webhook.text(_CLIENT, _SERVICE, step) for step in (Step(1, "namespace"), Step(2, "name")))
        must_answer = webhook.text(Step(4, "failurePolicy")) == "Fail"
        if not must_answer or not (is_name(namespace) and is_name(name)):
            continue
        path = f"{namespace}/{name}".encode()
        is_missing = prefix + _SERVICES + path not in held
        if is_missing or not _leads_somewhere(namespace, name, held, prefix=prefix):
            yield ClosedWebhook(
                kind=found.kind, configuration=found.name, place=place, service=path.decode(), is_missing=is_missing
            )


def _leads_somewhere(namespace: str, name: str, held: Mapping[bytes, bytes], *, prefix: bytes) -> bool:
    """Whether a Service has an endpoint that is ready, or nobody can tell."""
    path = f"{namespace}/{name}".encode()
    service = _read(key := prefix + _SERVICES + path, held[key])
    endpoints = _read(key, held[key]) if (key := prefix + _ENDPOINTS + path) in held else None
    if service is None or service.encrypted or (endpoints is not None and endpoints.encrypted):
        return True
    if service.body.text(Step(2, "spec"), Step(4, "type")) == "ExternalName":
        return True
    if endpoints is not None and endpoints.body.has(Step(2, "subsets"), Step(1, "addresses")):
        return True
    folder = prefix + _SLICES + namespace.encode() + b"/"
    slices = (_read(key, record) for key, record in held.items() if key.startswith(folder))
    return any(
        each is None
        or bool(each.encrypted)
        or (each.labels.get("kubernetes.io/service-name") == name and _has_ready(each.body))
        for each in slices
    )


def _has_ready(endpoint_slice: Body) -> bool:
    """Whether an endpoint is ready: one that does not say is (discovery/v1, EndpointConditions)."""
    ready = (Step(2, "conditions"), Step(1, "ready"))
    return any(not each.has(*ready) or each.is_set(*ready) for each in endpoint_slice.parts(Step(2, "endpoints")))


def _prefix(key: bytes) -> bytes:
    """Return the prefix of the cluster whose webhooks this key is of."""
    return key[: key.rindex(_WEBHOOKS)].rpartition(b"/")[0]
