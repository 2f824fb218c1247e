"""Encrypts and decrypts the namespaces and key prefixes in a mass deletion's pin."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.sealed import SealedValues
from etcd_dr.domain.snapshots.key_loss import KeyLoss, LostPrefix
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.ports.codec import Encoder
from etcd_dr.workflows.sealing import Unsealer, seal

_MAX_BYTES = 40 << 10  # Many recipients must not make the pin too large to read.


def seal_drop(drop: KeyCountDrop, encoder: Encoder) -> KeyCountDrop:
    return seal(drop, encoder, limit_bytes=_MAX_BYTES)


def unseal_deletion(deletion: MassDeletion, unsealer: Unsealer) -> MassDeletion:
    """Decrypt the names if possible. A failure must not hide the deletion."""
    drop = unsealer.unseal(deletion.drop)
    loss = deletion.key_loss if drop is deletion.drop else drop.key_loss
    return replace(deletion, drop=drop, key_loss=loss and _with_earlier_names(loss, unsealer))


def _with_earlier_names(loss: KeyLoss, unsealer: Unsealer) -> KeyLoss:
    """Decrypt the prefixes in the pin of an earlier release."""
    if loss.encrypted_names is None:
        return loss
    names = unsealer.decrypt(SealedValues(stages=loss.stages, data=loss.encrypted_names))
    if names is None:
        return loss
    try:
        pairs = zip(names.decode().split("\n"), loss.prefixes, strict=True)
        return loss.replace(
            prefixes=tuple(LostPrefix(prefix=name, keys=e.keys, revision=e.revision) for name, e in pairs)
        )
    except ValueError:
        return loss
