"""Chooses how to encrypt the data that a restore saves if the user specified no recipient."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.recipients import RecipientChoice, choose_recipients
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.ports.codec import Decoder, Encoder

_PROBE = b"etcd-dr"


class Codec(Protocol):
    @property
    def encoder(self) -> Encoder: ...

    @property
    def decoder(self) -> Decoder: ...


def derive_recipients(
    section: EncryptionSection,
    keys: AvailableKeys,
    catalog: Catalog,
    *,
    make_codec: Callable[[EncryptionSection], Codec],
    is_configured: Callable[[str], bool] = lambda _: False,
) -> RecipientChoice:
    """Choose the recipients for `section`. `is_configured` returns whether the cluster's operator has a recipient."""

    def is_confirmed(recipient: str) -> bool:
        if is_configured(recipient):
            return True
        # An identity with a passphrase or a plugin does not reveal its public key.
        codec = make_codec(apply_choice(section, RecipientChoice((recipient,))))
        return bool(keys.opaque_identities) and _can_decrypt(codec)

    is_requested = "enabled" in section.model_fields_set or bool(section.identity_files or keys.recipients)
    return choose_recipients(catalog, keys.recipients, requires_encryption=is_requested, is_confirmed=is_confirmed)


def apply_choice(section: EncryptionSection, choice: RecipientChoice) -> EncryptionSection:
    return section.model_copy(update={"enabled": False} if choice.is_unencrypted else {"recipients": choice.recipients})


def _can_decrypt(codec: Codec) -> bool:
    """Return whether the decoder reads what the encoder writes."""
    encoded = bytearray()
    try:
        codec.encoder.encode(iter([_PROBE]), encoded.extend)
        stages = codec.encoder.stages
        codec.decoder.decode(
            iter([bytes(encoded)]), lambda _: None, stages=stages, subject="a test message", limit_bytes=len(_PROBE)
        )
    except Cancelled:
        raise
    except EtcdDrError:
        return False
    return True
