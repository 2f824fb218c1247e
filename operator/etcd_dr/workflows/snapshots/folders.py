"""Lists snapshot folders and reads their records.

- Only the newest result for each verification level is read. If it is inconclusive, or passed but is untrusted, older
  results are read too.
- The store's contents are treated as untrusted input. An invalid folder does not affect the others.
- A pin protects its snapshot from pruning even if the pin record is invalid.
- The snapshot data is not downloaded. Only its existence and size are checked.
- Objects deleted between listing and reading are skipped.
"""

from __future__ import annotations

import hashlib
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from etcd_dr.domain.clock_skew import correct_for_clock_skew
from etcd_dr.domain.layout import (
    ATTESTATION_NAME,
    DATA_NAME,
    MANIFEST_NAME,
    PIN_NAME,
    PIN_SUCCESSOR_PREFIX,
    VERIFICATIONS_FOLDER,
    SnapshotId,
)
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.domain.snapshots.catalog import UncommittedEntry, UnreadableEntry
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin, UntrustedPin
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel, VerificationName, VerificationResult
from etcd_dr.errors import (
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    StoreError,
)
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.archive import Archive, LoadedRecord, RecordReader, TrustedAttestation
from etcd_dr.workflows.snapshots.pin_records import read_pin_chain

_READ_ERRORS = (ManifestInvalid, StoreError)
_pack_size_and_time = struct.Struct(">xqd").pack


@dataclass(slots=True)
class SnapshotFolder:
    """The objects in a snapshot folder. `prefix_length` is the length of their common key prefix."""

    name: str
    snapshot_id: SnapshotId
    prefix_length: int
    objects: list[StoreEntry] = field(default_factory=list)
    manifest: StoreEntry | None = None
    archived: ArchiveState | None = None
    """The state of the snapshot's data, if the listing shows it in an archive tier."""
    _digest: str = ""

    @property
    def digest(self) -> str:
        """A hash of the names, sizes and modification times of the objects in the folder.

        The hash does not depend on the location of the store.
        """
        if not self._digest:
            start = self.prefix_length - len(self.name) - 1
            encoded = [
                key[start:].encode() + _pack_size_and_time(size, at.timestamp()) for key, size, at, *_ in self.objects
            ]
            self._digest = hashlib.blake2b(b"".join(sorted(encoded)), digest_size=12).hexdigest()
        return self._digest

    def find(self, name: str) -> StoreEntry | None:
        return next((entry for entry in self.objects if entry.key[self.prefix_length :] == name), None)

    @property
    def verifications(self) -> Iterator[tuple[VerificationName, StoreEntry]]:
        for stored in self.objects:
            if stored.key.startswith(VERIFICATIONS_FOLDER, self.prefix_length):
                with suppress(ValueError):
                    yield VerificationName.parse(stored.key[self.prefix_length + len(VERIFICATIONS_FOLDER) :]), stored


def list_folders(archive: Archive) -> tuple[list[SnapshotFolder], list[UnreadableEntry]]:
    folders: dict[str, SnapshotFolder] = {}
    invalid: dict[str, UnreadableEntry] = {}
    prefix = archive.layout.snapshots
    for stored in archive.store.list(prefix):
        name, slash, rest = stored.key.removeprefix(prefix).partition("/")
        if name in invalid:
            continue
        if (folder := folders.get(name)) is None:
            snapshot_id = parse_folder_name(name) if slash else None
            if snapshot_id is None:
                reason = "the name is not a valid snapshot ID"
                invalid[name] = UnreadableEntry(_escape_name(name), ManifestInvalid.code, reason)
                continue
            folder = folders[name] = SnapshotFolder(name, snapshot_id, len(prefix) + len(name) + 1)
        folder.objects.append(stored)
        if rest == MANIFEST_NAME:
            folder.manifest = stored
        elif rest == DATA_NAME:
            folder.archived = stored.archived
    return [folders[name] for name in sorted(folders)], list(invalid.values())


def list_uncommitted(archive: Archive) -> tuple[UncommittedEntry, ...]:
    return uncommitted_entries(list_folders(archive)[0])


def uncommitted_entries(folders: list[SnapshotFolder]) -> tuple[UncommittedEntry, ...]:
    return tuple(
        UncommittedEntry(
            name=folder.name,
            newest_object_at=max(entry.modified_at for entry in folder.objects),
            object_count=len(folder.objects),
            size_bytes=sum(entry.size_bytes for entry in folder.objects),
            has_data=(data := folder.find(DATA_NAME)) is not None and data.size_bytes > 0,
        )
        for folder in folders
        if folder.manifest is None
    )


def parse_folder_name(name: str) -> SnapshotId | None:
    try:
        return SnapshotId.parse(name)
    except ValueError:
        return None


def _escape_name(name: str) -> str:
    """Truncate and escape an untrusted name so that it is safe to print."""
    return name[:100].encode("unicode_escape").decode("ascii")


class FolderEntry(NamedTuple):
    """The result of reading one snapshot folder. It is empty if the folder was deleted during the read.

    `is_manifest_unknown` is true if a manifest exists but could not be fetched or has a newer format.
    `has_missing_verification` is true if a listed verification result could not be fetched. `unsigned_verification_ids`
    contains the `id()` of each untrusted verification result.

    Entries loaded from the catalog index are already validated, and have a `digest` instead of a `manifest`.
    """

    snapshot: Snapshot | None = None
    unreadable: tuple[UnreadableEntry, ...] = ()
    store_error: StoreError | None = None
    is_manifest_unknown: bool = False
    manifest: LoadedRecord[Manifest] | None = None
    attestation: TrustedAttestation | None = None
    unsigned_verification_ids: frozenset[int] = frozenset()
    digest: str = ""
    has_missing_verification: bool = False


@dataclass(slots=True)
class _FolderVerifications:
    results: list[Verification] = field(default_factory=list)
    unsigned: list[Verification] = field(default_factory=list)
    unreadable: list[UnreadableEntry] = field(default_factory=list)
    has_missing: bool = False


@dataclass(slots=True)
class FolderReader:
    """A thread-safe reader for the records in snapshot folders."""

    records: RecordReader
    with_verifications: bool
    now: datetime

    def read(self, folder: SnapshotFolder) -> FolderEntry:
        if folder.manifest is None:
            raise AssertionError("the folder must have a manifest")
        try:
            attestation = self.records.read_attestation(folder.find(ATTESTATION_NAME))
            loaded = self._read_manifest(folder, folder.manifest)
        except ObjectMissing:
            return FolderEntry()
        except _READ_ERRORS as error:
            return FolderEntry(
                unreadable=(UnreadableEntry(folder.name, error.code, error.message),),
                store_error=error if isinstance(error, StoreError) else None,
                is_manifest_unknown=isinstance(error, StoreError | ManifestVersionUnknown),
            )
        manifest = loaded.unverified
        verifications = (
            self._read_current_verifications(folder, manifest, attestation)
            if self.with_verifications
            else _FolderVerifications()
        )
        snapshot = Snapshot.of(
            manifest,
            tuple(sorted(verifications.results, key=lambda verification: verification.at)),
            self._read_pin(folder, attestation),
            self._data_state(folder, manifest),
            manifest.finished_at - self._corrected_time(manifest.finished_at, folder.manifest),
        )
        return FolderEntry(
            snapshot,
            tuple(verifications.unreadable),
            manifest=loaded,
            attestation=attestation,
            unsigned_verification_ids=frozenset(map(id, verifications.unsigned)),
            has_missing_verification=verifications.has_missing,
        )

    def _corrected_time(self, recorded: datetime, stored: StoreEntry) -> datetime:
        return correct_for_clock_skew(recorded, stored_at=stored.modified_at, now=self.now)

    def _data_state(self, folder: SnapshotFolder, manifest: Manifest) -> DataPresence:
        if (data := folder.find(DATA_NAME)) is not None:
            has_expected_size = data.size_bytes == manifest.stored_size_bytes
            return DataPresence.PRESENT if has_expected_size else DataPresence.SIZE_DIFFERS
        archive = self.records.archive
        try:
            archive.store.head(archive.layout.data(manifest.snapshot_id))
        except ObjectMissing:
            return DataPresence.MISSING
        except StoreError:  # If the data is missing, a later read reports it.
            return DataPresence.PRESENT
        return DataPresence.PRESENT  # The data and the manifest were written between two pages of the listing.

    def _read_manifest(self, folder: SnapshotFolder, stored: StoreEntry) -> LoadedRecord[Manifest]:
        loaded = self.records.read(stored, Manifest)
        manifest = loaded.unverified
        if manifest.id != folder.name or manifest.cluster != self.records.archive.cluster:
            raise ManifestInvalid(
                "the manifest belongs to another snapshot, "
                f"{_escape_name(manifest.cluster)}/{_escape_name(manifest.id)}",
                subject=self._url(stored),
                next_step="The manifest was copied or edited. Compare it with the snapshot data in the same folder "
                "before you use either.",
            )
        return loaded

    def _read_current_verifications(
        self, folder: SnapshotFolder, manifest: Manifest, attestation: TrustedAttestation | None
    ) -> _FolderVerifications:
        by_level: defaultdict[VerificationLevel, list[tuple[VerificationName, StoreEntry]]] = defaultdict(list)
        for name, stored in folder.verifications:
            by_level[name.level].append((name, stored))
        verifications = _FolderVerifications()
        for level, entries in by_level.items():
            decided_at = None
            dated = [(self._corrected_time(name.at, stored), name, stored) for name, stored in entries]
            for at, name, stored in sorted(dated, key=lambda entry: (entry[0], entry[1].token), reverse=True):
                if decided_at is not None and at < decided_at:
                    break  # Names have one-second resolution, so all results from the same second are read.
                try:
                    verification = _embedded_verification(manifest, name)
                    is_signed = True
                    if verification is None:
                        verification, is_signed = self._read_verification(stored, level, manifest, attestation)
                except ObjectMissing:
                    verifications.has_missing = True
                    continue
                except _READ_ERRORS as error:
                    path = f"{folder.snapshot_id}/{VERIFICATIONS_FOLDER}{name}"
                    verifications.unreadable.append(UnreadableEntry(path, error.code, error.message))
                    continue
                if at != name.at:
                    verification = verification.replace(at=at)
                verifications.results.append(verification)
                if not is_signed:
                    verifications.unsigned.append(verification)
                if verification.result is VerificationResult.FAILED or (is_signed and verification.passed):
                    decided_at = at
        return verifications

    def _read_verification(
        self, stored: StoreEntry, level: VerificationLevel, manifest: Manifest, attestation: TrustedAttestation | None
    ) -> tuple[Verification, bool]:
        """Read a verification result, and return (result, is_trusted).

        A result is trusted if it passes the signature check. A successful result must also match the digests in the
        manifest.
        """
        loaded = self.records.read(stored, Verification)
        verification = loaded.unverified
        if verification.level is not level:
            raise ManifestInvalid(
                f"verification level mismatch: the record has {verification.level}, but its file name has {level}",
                subject=self._url(stored),
            )
        signature = loaded.signature if attestation is None else attestation.signature_for(loaded)
        if signature.is_acceptable:
            return verification, not verification.passed or verification.matches(manifest)
        # A passed result is listed only with an untrusted snapshot, so that the user can review it.
        return verification.if_untrusted() or verification.replace(expects=None), False

    def _read_pin(self, folder: SnapshotFolder, attestation: TrustedAttestation | None) -> Pin | None:
        if (stored := folder.find(PIN_NAME)) is None:
            return None
        successors = [
            entry for entry in folder.objects if entry.key.startswith(PIN_SUCCESSOR_PREFIX, folder.prefix_length)
        ]
        try:
            if successors:
                archive = self.records.archive
                body = self.records.request(stored.key, lambda: read_pin_chain(archive, folder.snapshot_id)).body
                if body is None:
                    return None
                loaded = LoadedRecord(archive, Pin, stored.key, body)
                stored = max(stored, *successors, key=lambda entry: entry.modified_at)
            else:
                loaded = self.records.read(stored, Pin, can_change=True)
            is_attested = attestation is not None and attestation.signature_for(loaded).is_acceptable
            pin = loaded.unverified if is_attested else loaded.record
        except ObjectMissing:
            return None
        except _READ_ERRORS as error:
            return UntrustedPin(at=stored.modified_at, by="unknown", reason=f"cannot read the pin: {error.message}")
        if pin is None:
            return UntrustedPin(at=stored.modified_at, by="unknown", reason="cannot read the pin: it is invalid")
        if pin.fall is None:
            return pin
        at = self._corrected_time(pin.fall.at, stored)
        return pin if at == pin.fall.at else pin.replace(fall=pin.fall.replace(at=at))

    def _url(self, stored: StoreEntry) -> str:
        return self.records.archive.store.url(stored.key)


def _embedded_verification(manifest: Manifest, name: VerificationName) -> Verification | None:
    """Return the manifest's embedded copy of a verification result, if any. Using the copy saves a request."""
    embedded = manifest.verifications_at_commit.get(str(name))
    if embedded is None:
        return None
    with suppress(ValueError):
        verification = Verification.model_validate(embedded)
        return verification if verification.level is name.level else None
    return None
