"""Selects the public keys for the snapshots that a recovery takes.

In an outage, the user often has only the private key. The settings are then derived from that key or from the store.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.toolset import RecoveryToolset
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.encryption import derive_encryption


def lacks_recipients(encryption: EncryptionSection) -> bool:
    return encryption.enabled and not encryption.recipients and not encryption.recipients_files


def inherit_encryption(
    configured: EncryptionSection, plan: Plan, archive: Archive, tools: RecoveryToolset
) -> EncryptionSection:
    """Derive the settings from the private keys, and from the plan's snapshot or else the newest verified snapshot."""
    catalog = read_catalog(archive).with_trusted(plan.trusted_unsigned)
    restored = (snapshot for snapshot in catalog.trusted if str(snapshot.id) == plan.facts.snapshot_id)
    return derive_encryption(configured, tools.available_keys, catalog, next(restored, catalog.newest_verified))


def encryption_warnings(
    configured: EncryptionSection, effective: EncryptionSection, *, keys: AvailableKeys, archive: Archive | None
) -> Iterator[str]:
    """Yield a warning for each derived setting that the user may not expect."""
    if configured.enabled and not effective.enabled:
        yield (
            "the stored snapshots are unencrypted, so this recovery also saves unencrypted snapshots. To "
            "encrypt them, specify a public key with --recipient KEY."
        )
    user_recipients = {*configured.recipients, *keys.recipients}
    if from_store := [recipient for recipient in effective.recipients if recipient not in user_recipients]:
        yield (
            "no recipient (public key) is configured, so new snapshots will be encrypted to the same "
            f"public key as an earlier snapshot ({escape_unprintable(', '.join(from_store))}). If this key is not "
            "yours, specify your public key with --recipient KEY or your private key with --identity FILE."
        )
    is_derived = effective.recipients != configured.recipients
    if is_derived and archive is not None and _has_rotated_key(archive, effective.recipients):
        yield (
            f"this recovery will encrypt new snapshots to {escape_unprintable(', '.join(effective.recipients))}, but "
            "the newest snapshot uses a different key. If you have rotated the key, specify your current public "
            "key with --recipient KEY."
        )


def _has_rotated_key(archive: Archive, recipients: Sequence[str]) -> bool:
    newest = read_catalog(archive).newest
    current = recipients_of(newest.manifest.stages) if newest is not None else frozenset()
    return bool(current) and current.isdisjoint(recipients)
