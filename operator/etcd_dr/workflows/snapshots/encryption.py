"""Chooses how to encrypt the data that a restore saves if the user specified no recipient."""

from __future__ import annotations

from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.keys import AvailableKeys, derive_recipients
from etcd_dr.domain.snapshots.snapshot import Snapshot


def derive_encryption(
    section: EncryptionSection, keys: AvailableKeys, catalog: Catalog, restored: Snapshot | None
) -> EncryptionSection:
    """Return `section` with the user's own key, the key of the stored snapshots, or no encryption if they have none."""
    recipients = derive_recipients(keys, restored) or derive_recipients(keys, catalog.newest)
    if not recipients and can_skip_encryption(section, catalog):
        return section.model_copy(update={"enabled": False})
    return section.model_copy(update={"recipients": recipients})


def can_skip_encryption(section: EncryptionSection, catalog: Catalog) -> bool:
    """Return whether the newest snapshot is unencrypted and nothing in the user's settings calls for encryption."""
    is_requested = "enabled" in section.model_fields_set or bool(section.identity_files)
    return not is_requested and catalog.newest is not None and not catalog.newest.is_encrypted
