"""The input and the output of the rules: the objects at a restore point and in a newer state, effects and edits."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ClusterKeys, is_built_in_group
from etcd_dr.domain.objects.stored import OwnerReference, StoredObject, read_object
from etcd_dr.domain.workloads.impact import EffectCode

ROUTINE_RESOURCES = frozenset(
    [
        "certificatesigningrequests",
        "controllerrevisions",
        "csinodes",
        "csistoragecapacities",
        "endpoints",
        "endpointslices",
        "events",
        "ipaddresses",
        "leases",
        "nodes",
        "pods",
        "replicasets",
        "volumeattachments",
    ]
)
"""The resources that Kubernetes itself keeps changing."""


class ObjectName(NamedTuple):
    """`resource` includes the API group of a custom resource, as in `certificates.cert-manager.io`."""

    resource: str
    namespace: str
    name: str

    @classmethod
    def of_key(cls, key: bytes, keys: ClusterKeys) -> ObjectName | None:
        parsed = keys.parse_key(key)
        if parsed is None or len(parsed.rest) > 2:
            return None
        return cls(parsed.built_in_resource or f"{parsed.resource}.{parsed.group}", *("", *parsed.rest)[-2:])

    @property
    def is_custom(self) -> bool:
        return "." in self.resource

    def is_in_group(self, group: str) -> bool:
        """The key of a built-in object does not contain its API group."""
        return self.resource.partition(".")[2] == ("" if is_built_in_group(group) else group)


class Effect(NamedTuple):
    """`is_prevented` is true if the restore prevents the effect, normally through the edits of the same rule."""

    code: EffectCode
    subject: ObjectName
    detail: str = ""
    is_prevented: bool = False


class Edit(NamedTuple):
    """A change to the restored data. The object is deleted if `result` is None."""

    subject: ObjectName
    result: StoredObject | None
    description: str


RuleResults = Iterator[Effect | Edit]


@dataclass(frozen=True, slots=True)
class ComparedRecords:
    """The records that the rules can read. The mappings may load their values on demand.

    Attributes:
        restored: The records of the restore point that have changed or that `RecordSelector` selects.
        newer: The records of the newer state that have changed, or None if there is no such state.
        changed: The keys that were created, modified or deleted.
        is_current: Whether the newer state is that of a running cluster, so that nothing else can have happened.
        diverged_before: The time of the restore point, if the other state was restored from an earlier one.
        find_restored: Returns all records of the restore point whose keys end with a name, including unselected ones.
        shared_revision: The revision of that earlier restore point, if it is known.
    """

    restored: Mapping[bytes, KeyVersion]
    newer: Mapping[bytes, KeyVersion] | None = None
    changed: Collection[bytes] = field(default_factory=frozenset)
    is_current: bool = False
    diverged_before: datetime | None = None
    find_restored: Callable[[str], Mapping[bytes, KeyVersion]] = lambda _: {}
    shared_revision: int | None = None

    def without_newer_state(self) -> ComparedRecords:
        return ComparedRecords(self.restored, find_restored=self.find_restored)


class Change(NamedTuple):
    name: ObjectName
    before: StoredObject | None
    after: StoredObject | None

    @property
    def is_same_object(self) -> bool:
        return self.before is not None and self.after is not None and self.before.uid == self.after.uid


class ClusterStates:
    """The objects of one Kubernetes cluster. They are decoded on each access, because they may not fit into memory.

    An object that cannot be decoded is treated as absent, and is added to `unreadable`. If the other state does not
    continue from the restore point, only the changes that it has made since its own restore count.
    """

    def __init__(self, records: ComparedRecords, keys: ClusterKeys, *, now: datetime) -> None:
        self.now = now
        self.is_current = records.is_current and records.diverged_before is None
        self.has_diverged = records.diverged_before is not None
        self.unreadable: set[ObjectName] = set()
        self._restored = records.restored
        self._newer = records.newer if records.newer is not None else {}
        self._changed = records.changed
        self._find_restored = records.find_restored
        self._shared_revision = records.shared_revision or 0
        self._cluster_keys = keys
        self._keys: dict[str, dict[ObjectName, bytes]] = defaultdict(dict)
        for key in sorted({*records.restored, *records.changed}):
            if (name := ObjectName.of_key(key, keys)) is not None:
                self._keys[name.resource][name] = key
        if (time := records.diverged_before) is not None:
            self._changed = {key for key in records.changed if self._is_later(key, time)}

    def _is_later(self, key: bytes, time: datetime) -> bool:
        if key not in self._newer:  # The object was deleted there only if it is from before the histories diverged.
            return key in self._restored and self._restored[key].create_revision <= self._shared_revision
        old, new = (self._read(key, records) for records in (self._restored, self._newer))
        if new is None:
            return False
        if old is not None and old.uid == new.uid:
            return new.generation >= old.generation
        return new.created_at is None or new.created_at >= time

    @property
    def resources(self) -> list[str]:
        return list(self._keys)

    def key_of(self, name: ObjectName) -> bytes:
        if name.resource == "nodes":  # A Node is the only object that a rule creates.
            return f"{self._cluster_keys.prefix}/minions/{name.name}".encode()
        return self._keys[name.resource].get(name, b"")

    def existed(self, name: ObjectName) -> bool:
        return self.key_of(name) in self._restored

    def has_changed(self, name: ObjectName) -> bool:
        return self.key_of(name) in self._changed

    def newer_record(self, name: ObjectName) -> KeyVersion | None:
        """Return the record of an object that was created or modified, even if it is unreadable."""
        return self._newer.get(self.key_of(name)) if self.has_changed(name) else None

    def restored_names(self, resource: str) -> list[ObjectName]:
        return [name for name, key in self._keys[resource].items() if key in self._restored]

    def changed_names(self, resource: str) -> list[ObjectName]:
        return [name for name, key in self._keys[resource].items() if key in self._changed]

    def before(self, name: ObjectName) -> StoredObject | None:
        return self._decode(name, self._restored)

    def after(self, name: ObjectName) -> StoredObject | None:
        """Return the last known version, which is that of the restore point if there is no newer state."""
        return self._decode(name, self._newer if self.has_changed(name) else self._restored)

    def find_latest(self, name: ObjectName) -> StoredObject | None:
        """Like `after`, but also find an unchanged object that `RecordSelector` has not selected."""
        if self.key_of(name):
            return self.after(name)
        records = self._find_restored(name.name)
        keys = (key for key in records if ObjectName.of_key(key, self._cluster_keys) == name)
        return next((self._read(key, records) for key in keys), None)

    def find_owner(self, owner: OwnerReference, namespace: str) -> tuple[ObjectName, StoredObject] | None:
        """Return an owner at the restore point. If it is encrypted, only its name and API group are compared."""
        records = self._find_restored(owner.name)
        unreadable = None
        for key in records:
            name = ObjectName.of_key(key, self._cluster_keys)
            if name is None or name.namespace not in (namespace, "") or not name.is_in_group(owner.group):
                continue
            stored = self._read(key, records)
            if stored is not None and stored.uid == owner.uid:
                return name, stored
            if stored is not None and stored.encrypted:
                unreadable = (name, stored)
        return unreadable

    def restored(self, resource: str) -> Iterator[tuple[ObjectName, StoredObject]]:
        return ((name, stored) for name in self.restored_names(resource) if (stored := self.before(name)))

    def changes(self, resource: str) -> Iterator[Change]:
        for name in self.changed_names(resource):
            change = Change(name, self.before(name), self.after(name))
            if name not in self.unreadable:
                yield change

    def _decode(self, name: ObjectName, records: Mapping[bytes, KeyVersion]) -> StoredObject | None:
        key = self.key_of(name)
        if key not in records:
            return None
        stored = self._read(key, records)
        if stored is None or stored.encrypted:
            self.unreadable.add(name)
            return None
        return stored

    def _read(self, key: bytes, records: Mapping[bytes, KeyVersion]) -> StoredObject | None:
        return read_object(key, records[key].value or b"", keys=self._cluster_keys) if key in records else None
