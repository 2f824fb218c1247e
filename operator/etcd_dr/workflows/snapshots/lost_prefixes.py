"""Encrypts and decrypts the key prefixes in a mass deletion's pin, because the pin itself is not encrypted."""

from __future__ import annotations

import base64

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.key_loss import KeyLoss, LostPrefix
from etcd_dr.ports.codec import Decoder, Encoder

_MAX_BYTES = 32 << 10  # Many recipients must not make the pin too large to read.


def encrypt_prefixes(loss: KeyLoss, encoder: Encoder) -> KeyLoss:
    if not loss.names:
        return loss
    names = "\n".join(entry.prefix or "" for entry in loss.prefixes)
    encoded = bytearray()
    encoder.encode(iter([names.encode()]), encoded.extend)
    hidden = loss.without_names()
    encrypted = hidden.replace(encrypted_names=base64.b64encode(encoded).decode(), stages=encoder.stages)
    return encrypted if len(canonical_json(encrypted)) <= _MAX_BYTES else hidden


def decrypt_prefixes(loss: KeyLoss, decoder: Decoder) -> KeyLoss:
    """Return the loss with its prefixes. Raises the decoder's errors, or ValueError if the names are invalid."""
    if loss.encrypted_names is None:
        return loss
    names = bytearray()
    chunks = iter([base64.b64decode(loss.encrypted_names)])
    decoder.decode(chunks, names.extend, stages=loss.stages, subject="the pin", limit_bytes=_MAX_BYTES)
    prefixes = tuple(
        LostPrefix(prefix=name, keys=entry.keys, revision=entry.revision)
        for name, entry in zip(names.decode().split("\n"), loss.prefixes, strict=True)
    )
    return loss.replace(prefixes=prefixes)
