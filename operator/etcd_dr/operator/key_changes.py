"""Notices that the operator has received another signing key.

The operator then starts again, because its caches hold decisions about which records to trust. If the key disappears, as
after the restore of an older Secret, the operator continues to sign with the key that it has loaded.
"""

from __future__ import annotations

from threading import Event

from etcd_dr.adapters.key_files import read_key_file
from etcd_dr.config.store_keys import StoreKeys

_INTERVAL_SECONDS = 2.0


class KeyChanges:
    def __init__(self, keys: StoreKeys) -> None:
        self._path = keys.signing_key
        self._initial = self._read()

    def wait(self, *, until: Event) -> bool:
        """Wait for a new key or for the event, and return whether a new key has arrived."""
        while not until.wait(_INTERVAL_SECONDS):
            if (current := self._read()) and current != self._initial:
                return True
        return False

    def _read(self) -> tuple[str, ...]:
        """Return the signers that the key file lists. The first is the file's own key."""
        return tuple(read_key_file(self._path).listed_keys) if self._path is not None else ()
