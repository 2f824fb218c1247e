"""Tests whether the API server's EncryptionConfiguration files can decrypt the values in a snapshot."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, ControlPlaneFileLimits
from etcd_dr.domain.snapshots.key_files import ENCRYPTED_PREFIXES, is_key_file, key_files_in_use
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.encryption_at_rest import ReadKeys, ValueDecryptor
from etcd_dr.ports.files import ControlPlaneFileSource, GatheredFiles
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import read_control_plane_files

_SAMPLES_PER_KEY = 5
_QUICK_SCAN_KEYS = 5000
_MAX_QUICK_SCAN_KEYS = 10_000
"""The number of etcd keys after which a quick scan stops if it has found no encrypted value."""
_CANCEL_CHECK_INTERVAL = 1000
_HEAD_BYTES = 256
"""The number of bytes to inspect at the start of each record.

This is enough to include the header fields and the name of the key that encrypted the value.
"""


class KeyFileDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def key_files(self) -> KeyFiles | None: ...


@dataclass(frozen=True, slots=True)
class KeyFiles:
    """The inputs for testing EncryptionConfiguration files.

    `read` parses a file. `configured` is an optional local file that is tested but is not stored with the snapshots.
    """

    read: ReadKeys
    configured: ControlPlaneFileSource | None = None


@dataclass(frozen=True, slots=True)
class EncryptedSample:
    """An encrypted etcd value. `encryption_key` holds the encryption provider and key name."""

    key: bytes
    value: bytes
    encryption_key: str
    revision: int


def try_key_files(
    plain: Path, files: Sequence[ControlPlaneFile], *, key_files: KeyFiles, context: Context, is_quick: bool = False
) -> tuple[KeyFileTrial, ...]:
    """Test each EncryptionConfiguration file against a sample of the database's encrypted values.

    The sample includes every resource kind and encryption key, because older objects may still need a key that has been
    removed from the configuration. The result is empty if there are no configuration files or no encrypted values.

    `files` contains the snapshot's control-plane files. If `is_quick` is set, only the newest etcd keys are scanned,
    which takes less than 0.1 seconds. Errors other than Cancelled are only logged.
    """
    try:
        configured = GatheredFiles()
        if key_files.configured is not None:
            configured = key_files.configured.gather(limits=ControlPlaneFileLimits(), cancellation=context.cancellation)
        in_use = key_files_in_use(files) | {file.name for file in configured.files}
        by_name = {file.name: file for file in (*files, *configured.files)}
        candidates = [file for file in by_name.values() if file.name in in_use or is_key_file(file)]
        samples = _sample_database(plain, context, is_quick=is_quick) if candidates or configured.missing else ()
        if not samples:
            return ()
        unreadable = (
            KeyFileTrial(
                name=file.name,
                tried=len(samples),
                opened=0,
                problem=f"cannot read the file: {file.reason}",
                is_in_use=True,
            )
            for file in configured.missing
        )
        return (
            *(try_key_file(file, samples, key_files.read, is_in_use=file.name in in_use) for file in candidates),
            *unreadable,
        )
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - a failure of this test must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("key_files.not_tried", level="warning", error_code=code, reason=str(error)[:200])
        return ()


def try_stored_key_files(
    plain: Path, manifest: Manifest, *, dependencies: KeyFileDependencies, node_files: Sequence[ControlPlaneFile] = ()
) -> tuple[KeyFileTrial, ...]:
    """Test whether the EncryptionConfiguration files stored with a snapshot can decrypt its values.

    If the stored files cannot be read, the earlier test results from the manifest are returned. `node_files` are
    the current files of the nodes, which are tested in place of their stored versions.
    """
    files: Sequence[ControlPlaneFile] = ()
    if dependencies.key_files is None:
        return manifest.key_files
    if manifest.control_plane_files is not None:
        try:
            files = read_control_plane_files(
                dependencies.archive, manifest.snapshot_id, manifest.control_plane_files, decoder=dependencies.decoder
            )
        except Cancelled:
            raise
        except EtcdDrError:  # `verify_snapshot` reports problems with the control-plane files
            return manifest.key_files
    return (
        try_key_files(plain, (*files, *node_files), key_files=dependencies.key_files, context=dependencies.context)
        or manifest.key_files
    )


def _sample_database(plain: Path, context: Context, *, is_quick: bool) -> Sequence[EncryptedSample]:
    with boltdb.open_versions(plain, in_place=False) as versions:
        all_records = boltdb.living_records(plain, scratch=plain.parent, stop=context.raise_if_cancelled)
        return sample_encrypted_values(versions.live() if is_quick else all_records, context, is_quick=is_quick)


def sample_encrypted_values(
    records: Iterable[tuple[bytes, bytes | memoryview]], context: Context, *, is_quick: bool = False
) -> Sequence[EncryptedSample]:
    """Return the first few values for each resource kind and encryption key. Values encrypted with a KMS are skipped."""
    samples: list[EncryptedSample] = []
    counts: Counter[tuple[bytes, str]] = Counter()
    sampled_prefixes: dict[bytes, tuple[bytes, ...]] = {}
    for number, (key, record) in enumerate(records):
        if number % _CANCEL_CHECK_INTERVAL == 0:
            context.raise_if_cancelled()
            if is_quick and number >= (_QUICK_SCAN_KEYS if samples else _MAX_QUICK_SCAN_KEYS):
                break
        # Check only the start of the record, because parsing every value would dominate the run time.
        head = bytes(record[: len(key) + _HEAD_BYTES])
        kind = b"/".join(key.split(b"/", 3)[:3])
        start = head.find(b"k8s:enc:")
        if start < 0 or head.startswith(sampled_prefixes.get(kind, ()), start):
            continue
        version = KeyVersion.parse(record)
        value = version.value or b""
        stored_object = read_object(key, value) if value.startswith(ENCRYPTED_PREFIXES) else None
        if stored_object is None:
            continue
        counts[kind, stored_object.encrypted] += 1
        if counts[kind, stored_object.encrypted] <= _SAMPLES_PER_KEY:
            samples.append(EncryptedSample(key, value, stored_object.encrypted, version.revision))
        if counts[kind, stored_object.encrypted] == _SAMPLES_PER_KEY:
            prefix = f"k8s:enc:{stored_object.encrypted.replace(' ', ':v1:', 1)}:".encode()
            sampled_prefixes[kind] = (*sampled_prefixes.get(kind, ()), prefix)
    return samples


def try_key_file(
    file: ControlPlaneFile, samples: Sequence[EncryptedSample], read: ReadKeys, *, is_in_use: bool
) -> KeyFileTrial:
    try:
        keys = read(file.body, file.name)
    except ConfigError as error:
        undecrypted = samples
        problem = error.message
    else:
        undecrypted = [sample for sample in samples if keys.decrypt(sample.key, sample.value) == sample.value]
        problem = _describe_key_problem(undecrypted, keys)
    return KeyFileTrial(
        name=file.name, tried=len(samples), opened=len(samples) - len(undecrypted), problem=problem, is_in_use=is_in_use
    )


def _describe_key_problem(undecrypted: Sequence[EncryptedSample], keys: ValueDecryptor) -> str:
    names = {sample.encryption_key: keys.has_key_for(sample.value) for sample in undecrypted}
    missing = [name for name, exists in names.items() if not exists]
    mismatched = [name for name, exists in names.items() if exists]
    problems = [f"missing key {', '.join(missing[:3])}"] if missing else []
    if mismatched:
        problems.append(f"wrong value for key {', '.join(mismatched[:3])}")
    return " and ".join(problems)
