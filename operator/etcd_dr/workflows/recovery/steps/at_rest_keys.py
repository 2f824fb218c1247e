"""Decrypts the objects that a comparison reads, and encrypts its edits, with the API server's keys.

The keys come from the configured file, the snapshot and the nodes. Each source is read only if an object needs a key that
the earlier sources lack. Secrets are never decrypted, because the rules need only their names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, islice

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.domain.snapshots.key_files import ENCRYPTED_PREFIXES, is_key_file
from etcd_dr.domain.workloads.states import ComparedRecords
from etcd_dr.errors import Cancelled, EtcdDrError, RecoveryError
from etcd_dr.ports.encryption_at_rest import ConfiguredKeys
from etcd_dr.workflows.control_plane_files import read_control_plane_files
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_steps import trusted_snapshots


class AtRestKeys:
    def __init__(self, execution: RecoveryExecution) -> None:
        self._loaded: list[ConfiguredKeys] = []
        self._remaining = _read_keys(execution)

    def decrypt(self, version: KeyVersion) -> KeyVersion:
        """Return the record with its plaintext, or unchanged if no key fits."""
        value = version.value or b""
        if not value.startswith(ENCRYPTED_PREFIXES) or b"secrets" in version.key.rsplit(b"/", 3)[-3:-2]:
            return version
        for keys in self._all_keys():
            if (plaintext := keys.decrypt(version.key, value)) != value:
                return version._replace(value=plaintext)
        return version

    def decrypt_records(self, records: ComparedRecords) -> ComparedRecords:
        return replace(
            records,
            restored=DecryptedRecords(records.restored, self),
            newer=DecryptedRecords(records.newer, self) if records.newer is not None else None,
            find_restored=lambda name: DecryptedRecords(records.find_restored(name), self),
        )

    def encrypt_edit(self, key: bytes, value: bytes, records: ComparedRecords) -> bytes:
        """Store an object like the restored ones, because an API server that lacks its key could not list its kind."""
        folder = key[: key.rindex(b"/") + 1]
        siblings = (records.restored[other] for other in records.restored if other.startswith(folder))
        models = chain([records.restored.get(key)], islice(siblings, 1), [(records.newer or {}).get(key)])
        for model in filter(None, models):
            if not (model.value or b"").startswith(b"k8s:enc:"):
                return value
            for keys in self._all_keys():
                if (encrypted := keys.encrypt_like(key, value, model)) is not None:
                    return encrypted
        raise RecoveryError("cannot encrypt an edited object")

    def _all_keys(self) -> Iterator[ConfiguredKeys]:
        yield from self._loaded
        for keys in self._remaining:
            self._loaded.append(keys)
            yield keys


class DecryptedRecords(Mapping[bytes, KeyVersion]):
    def __init__(self, records: Mapping[bytes, KeyVersion], keys: AtRestKeys) -> None:
        self._records = records
        self._keys = keys

    def __getitem__(self, key: bytes) -> KeyVersion:
        return self._keys.decrypt(self._records[key])

    def __contains__(self, key: object) -> bool:
        return key in self._records

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._records)

    def __len__(self) -> int:
        return len(self._records)


def _read_keys(execution: RecoveryExecution) -> Iterator[ConfiguredKeys]:
    key_files = execution.ports.tools.key_files
    if key_files is None:
        return
    seen = set()
    for body in _read_key_files(execution):
        if body not in seen:
            seen.add(body)
            with _ignoring_failure():
                yield key_files.read(body, "the EncryptionConfiguration")


def _read_key_files(execution: RecoveryExecution) -> Iterator[bytes]:
    tools = execution.ports.tools
    if tools.key_files is not None and (configured := tools.key_files.configured) is not None:
        gathered = configured.gather(limits=ControlPlaneFileLimits(), cancellation=execution.context.cancellation)
        yield from (file.body for file in gathered.files)
    with _ignoring_failure():
        for snapshot in trusted_snapshots(execution):
            facts = (
                snapshot.manifest.control_plane_files if str(snapshot.id) == execution.plan.facts.snapshot_id else None
            )
            if facts is not None:
                files = read_control_plane_files(execution.archive(), snapshot.id, facts, decoder=tools.decoder)
                yield from (file.body for file in files if is_key_file(file))
    for node in execution.plan.required_nodes:
        with _ignoring_failure():
            yield from execution.ports.access.read_key_files(node, execution)


@contextmanager
def _ignoring_failure() -> Iterator[None]:
    """The plan reports the objects that stay unreadable."""
    try:
        yield
    except Cancelled:
        raise
    except EtcdDrError:
        pass
