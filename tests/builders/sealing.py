"""Decrypts the names in records that the fake encoder has encrypted."""

from __future__ import annotations

from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.sealing import Unsealer
from fakes.codec import FakeDecoder


def unsealer_with(*identities: str) -> Unsealer:
    return Unsealer(lambda: frozenset(identities), lambda: FakeDecoder(identities))


def unsealer_for(snapshot: Snapshot) -> Unsealer:
    """Return the unsealer of a user who has the key of this snapshot."""
    return unsealer_with(*recipients_of(snapshot.manifest.stages))
