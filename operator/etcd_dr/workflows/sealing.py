"""Encrypts and decrypts the names in stored records (see domain/sealed.py).

Neither direction raises an error, because a backup or a recovery matters more than the names in its records.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from dataclasses import dataclass

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.sealed import SealableT, SealedValues, with_withheld_values, withheld_values
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.ports.codec import Decoder, Encoder

_MAX_VALUES_BYTES = 64 << 20
_SIGNATURE_BYTES = 8 << 10


def seal(
    record: SealableT, encoder: Encoder | None, *, limit_bytes: int, readable: SealableT | None = None
) -> SealableT:
    """Return the form of a record for the store. `readable` defaults to the record without its names.

    If the names cannot be encrypted, or if the result would exceed `limit_bytes`, they are only omitted.
    """
    if record.sealed is not None:
        return record
    readable = readable or record.without_names()
    if readable == record or encoder is None or not recipients_of(encoder.stages):
        return readable
    encoded = bytearray()
    try:
        encoder.encode(iter([withheld_values(record, readable)]), encoded.extend)
    except Cancelled:
        raise
    except EtcdDrError:
        return readable
    sealed = readable.replace(sealed=SealedValues(stages=encoder.stages, data=base64.b64encode(encoded).decode()))
    return sealed if len(canonical_json(sealed)) + _SIGNATURE_BYTES <= limit_bytes else readable


@dataclass(frozen=True, slots=True)
class Unsealer:
    """Decrypts the names in records with the user's identities. Both functions are called only for a sealed record.

    `own_recipients` returns the public keys of the identities that need no age plugin.
    """

    own_recipients: Callable[[], frozenset[str]]
    decoder: Callable[[], Decoder]

    def unseal(self, record: SealableT, *, may_prompt: bool = False) -> SealableT:
        """Return the complete record, or the record as it is if the names cannot be decrypted."""
        values = self.decrypt(record.sealed, may_prompt=may_prompt) if record.sealed is not None else None
        try:
            return record if values is None else with_withheld_values(record, values)
        except ValueError:
            return record

    def unseal_snapshot(self, snapshot: Snapshot) -> Snapshot:
        """Decrypt the names in the manifest. The verification results omit the same names, and get them from there."""
        manifest = self.unseal(snapshot.manifest)
        if manifest is snapshot.manifest:
            return snapshot
        complete = manifest.expects
        verifications = tuple(
            result.replace(expects=result.expects.with_names_of(complete)) if result.expects and complete else result
            for result in snapshot.verifications
        )
        return snapshot.with_records(manifest=manifest, verifications=verifications)

    def decrypt(self, sealed: SealedValues, *, may_prompt: bool = False) -> bytes | None:
        """An age plugin can wait for a PIN or a touch, so it is used only with `may_prompt`."""
        if not may_prompt and self.own_recipients().isdisjoint(recipients_of(sealed.stages)):
            return None
        values = bytearray()
        try:
            chunks = iter([base64.b64decode(sealed.data)])
            self.decoder().decode(
                chunks, values.extend, stages=sealed.stages, subject="the record", limit_bytes=_MAX_VALUES_BYTES
            )
        except Cancelled:
            raise
        except (EtcdDrError, ValueError):
            return None
        return bytes(values)
