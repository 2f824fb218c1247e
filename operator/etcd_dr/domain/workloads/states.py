"""The input and the output of the rules: the objects at a restore point and in a newer state, effects and edits."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ClusterKeys
from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.workloads.impact import EffectCode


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


class Effect(NamedTuple):
    """`is_prevented` is true if the rule also yields the edits that prevent the effect."""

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
    """

    restored: Mapping[bytes, KeyVersion]
    newer: Mapping[bytes, KeyVersion] | None = None
    changed: Collection[bytes] = field(default_factory=frozenset)
    is_current: bool = False


class Change(NamedTuple):
    name: ObjectName
    before: StoredObject | None
    after: StoredObject | None

    @property
    def is_same_object(self) -> bool:
        return self.before is not None and self.after is not None and self.before.uid == self.after.uid


class ClusterStates:
    """The objects of one Kubernetes cluster. They are decoded on each access, because they may not fit into memory.

    An object that cannot be decoded is treated as absent, and is added to `unreadable`.
    """

    def __init__(self, records: ComparedRecords, keys: ClusterKeys, *, now: datetime) -> None:
        self.now = now
        self.is_current = records.is_current
        self.unreadable: set[ObjectName] = set()
        self._restored = records.restored
        self._newer = records.newer if records.newer is not None else {}
        self._changed = records.changed
        self._cluster_keys = keys
        self._keys: dict[str, dict[ObjectName, bytes]] = defaultdict(dict)
        for key in sorted({*records.restored, *records.changed}):
            if (name := ObjectName.of_key(key, keys)) is not None:
                self._keys[name.resource][name] = key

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

    def was_deleted(self, name: ObjectName) -> bool:
        return self.has_changed(name) and self.key_of(name) not in self._newer

    def restored_names(self, resource: str) -> list[ObjectName]:
        return [name for name, key in self._keys[resource].items() if key in self._restored]

    def changed_names(self, resource: str) -> list[ObjectName]:
        return [name for name, key in self._keys[resource].items() if key in self._changed]

    def before(self, name: ObjectName) -> StoredObject | None:
        return self._decode(name, self._restored)

    def after(self, name: ObjectName) -> StoredObject | None:
        """Return the last known version, which is that of the restore point if there is no newer state."""
        return self._decode(name, self._newer if self.has_changed(name) else self._restored)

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
        stored = read_object(key, records[key].value or b"", keys=self._cluster_keys)
        if stored is None or stored.encrypted:
            self.unreadable.add(name)
            return None
        return stored
