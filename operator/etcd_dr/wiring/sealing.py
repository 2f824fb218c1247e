"""Finds the keys that encrypt and decrypt the names in stored records."""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.wiring.toolset import make_decoder, make_encoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.sealing import Unsealer
from etcd_dr.workflows.snapshots.catalog import read_catalog

if TYPE_CHECKING:
    from etcd_dr.workflows.journal.sealing import SealingKeys


def make_unsealer(target: Target) -> Unsealer:
    return Unsealer(
        cache(partial(_own_recipients, target)), cache(partial(make_decoder, target.encryption, tools=target.tools))
    )


def find_sealing_keys(target: Target, archive: Archive) -> SealingKeys | None:
    """Return the keys for the records of a recovery, or None if the store may show the names.

    Without configured recipients, the records get those of the newest snapshot. The user's own keys take their place
    if they are not among them.
    """
    from etcd_dr.workflows.journal.sealing import SealingKeys

    encryption = target.encryption
    if not encryption.enabled or target.snapshot.plaintext_names:
        return None
    own = _own_recipients(target)
    try:
        if not encryption.recipients and not encryption.recipients_files:
            newest = read_catalog(archive).newest
            if not (own if newest is None else newest.manifest.hides_names):
                return None
            stored = recipients_of(newest.manifest.stages) if newest is not None else frozenset()
            recipients = own if own and own.isdisjoint(stored) else stored
            encryption = encryption.model_copy(update={"recipients": tuple(sorted(recipients))})
        encoder = make_encoder(encryption, target.compression, tools=target.tools)
    except Cancelled:
        raise
    except EtcdDrError:
        return SealingKeys()
    return SealingKeys(encoder, can_decrypt=not own.isdisjoint(recipients_of(encoder.stages)))


def _own_recipients(target: Target) -> frozenset[str]:
    from etcd_dr.adapters.identity_files import known_keys

    return known_keys(target.encryption).recipients
