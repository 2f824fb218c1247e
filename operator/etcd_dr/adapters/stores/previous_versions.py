"""Restores a previous version in a store that cannot make it the current version again.

The version is downloaded and uploaded again. Unlike Azure's server-side copy, which creates an empty blob first, an
upload is atomic. It is also create-only, and has the store's checksums, retries and lock settings.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from etcd_dr.errors import ObjectExists
from etcd_dr.ports.object_store import ObjectStore


def upload_previous_version(store: ObjectStore, key: str, chunks: Iterable[bytes]) -> None:
    """Create the object `key` from the content of its previous version, unless the object exists."""
    upload = store.begin_upload(key)
    try:
        for chunk in chunks:
            upload.write(chunk)
        with suppress(ObjectExists):
            upload.commit()
    finally:
        upload.abort()
