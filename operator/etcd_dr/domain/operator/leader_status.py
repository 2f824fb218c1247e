"""The status that the leader publishes in its Lease, so that standby replicas can report the same state.

Sharing the status requires no additional API requests, because every replica already reads the Leases every few
seconds. The status contains information that exists only in the leader's memory. It also contains a digest of the
store's contents, which a standby replica uses to decide when to read the store again.
"""

from __future__ import annotations

import json
from datetime import datetime
from hashlib import sha256

from pydantic import AwareDatetime, BaseModel, ConfigDict, NonNegativeInt, ValidationError, field_validator

from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import Failure
from etcd_dr.hints import truncate_hint

# The Lease is rewritten with every renewal, so the status has to stay small.
_MAX_TEXT_LENGTH = 1000


class VanishedObjects(BaseModel):
    """The Kubernetes objects that disappeared between two snapshots. The fields mirror `SnapshotObjects`."""

    model_config = ConfigDict(frozen=True)

    taken_at: AwareDatetime
    since: AwareDatetime | None
    was_counted: bool
    is_kubernetes: bool
    is_shared: bool
    vanished: tuple[NamespaceLoss, ...]
    namespace_count: NonNegativeInt
    """The number of namespaces that lost objects. `vanished` is empty in a status from the Lease."""

    @classmethod
    def summarize(cls, objects: SnapshotObjects) -> VanishedObjects:
        return cls(
            taken_at=objects.taken_at,
            since=objects.since,
            was_counted=objects.counts is not None,
            is_kubernetes=objects.is_kubernetes,
            is_shared=objects.is_shared,
            vanished=objects.vanished,
            namespace_count=len(objects.vanished),
        )


class RecordedProgress(BaseModel):
    """The leader's progress in storing the change log. The fields mirror `RecordingState`."""

    model_config = ConfigDict(frozen=True)

    stretch: str
    covered_until: AwareDatetime
    revision: NonNegativeInt

    @field_validator("stretch")
    @classmethod
    def _validate_base_id(cls, text: str) -> str:
        return str(SnapshotId.parse(text))

    @classmethod
    def summarize(cls, state: RecordingState | None) -> RecordedProgress | None:
        if state is None or state.recording_id is None or state.covered_until is None:
            return None
        return cls(stretch=str(state.recording_id), covered_until=state.covered_until, revision=state.revision)

    def as_state(self) -> RecordingState:
        return RecordingState(self.covered_until, self.revision, recording_id=SnapshotId.parse(self.stretch))


class LeaderStatus(BaseModel):
    """The state that a leader shares with the standby replicas.

    Unknown fields are ignored, so replicas of different releases can run side by side.
    """

    model_config = ConfigDict(frozen=True)

    store_digest: str = ""
    """A digest of the store's contents when the leader last read them, or empty if it has not read them yet."""
    can_read_store: bool = True
    next_start_at: AwareDatetime | None = None
    failures: NonNegativeInt = 0
    last_failure: Failure | None = None
    objects: VanishedObjects | None = None
    recording: RecordedProgress | None = None

    def encode(self) -> str:
        """Encode the status as size-limited JSON. Names from etcd are omitted, because others can read Leases."""
        failure = self.last_failure
        if failure is not None:
            failure = Failure(
                failure.code, failure.message[:_MAX_TEXT_LENGTH], truncate_hint(failure.next_step, _MAX_TEXT_LENGTH)
            )
        objects = self.objects.model_copy(update={"vanished": ()}) if self.objects is not None else None
        document = self.model_copy(update={"last_failure": failure, "objects": objects}).model_dump()
        # Unlike pydantic, `json` accepts a badly encoded error message, which must not cause a Lease renewal to fail.
        return json.dumps(document, default=datetime.isoformat)

    @classmethod
    def decode(cls, text: str) -> LeaderStatus | None:
        try:
            return cls.model_validate_json(text)
        except ValidationError:
            return None


def digest_store_contents(catalog: Catalog, *records: object) -> str:
    digest = sha256(repr((catalog.unreadable, catalog.vanished, records)).encode())
    for snapshot in catalog.all_snapshots:
        verifications = sorted(
            (verification.level.value, verification.result.value, verification.at)
            for verification in snapshot.summary.verifications
        )
        facts = (snapshot.summary.id, snapshot.pin, snapshot.data, snapshot.signature.is_acceptable, verifications)
        digest.update(repr(facts).encode())
    return digest.hexdigest()[:16]
