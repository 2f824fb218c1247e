"""The folders of snapshots: what a listing shows of each, and what the records in one of them say.

- Of the proofs only those are read that decide: the newest of each level, and an older one where that was inconclusive,
  or where nobody vouches for it.
- Nothing found in a store is trusted. A name that we would not make (shown escaped), a manifest that does not parse or
  contradicts its place becomes an UnreadableEntry; a folder without a manifest an UncommittedEntry. None of them hides
  the others. A proof that does not parse is reported. A pin that does not parse is a pin.
- Whether the data are there, with the size that the manifest says, is known from the listing; their content is the
  matter of proofs.
- What disappears between listing and reading was deleted meanwhile, and is left out.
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

from etcd_dr.domain.layout import (
    DATA_NAME,
    MANIFEST_NAME,
    PIN_NAME,
    PROOFS_FOLDER,
    VOUCHED_NAME,
    SnapshotId,
)
from etcd_dr.domain.snapshots.catalogue import UncommittedEntry, UnreadableEntry
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.proof import Proof, ProofLevel, ProofName, ProofResult
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.text import believed
from etcd_dr.errors import (
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    StoreError,
)
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.archive import Archive, Attested, ReadRecord, RecordReader

_NOT_READABLE = (ManifestInvalid, StoreError)
_SIZE_AND_TIME = struct.Struct(">xqd").pack


@dataclass(slots=True)
class SnapshotFolder:
    """What the listing says about one snapshot folder. `begin`: where the names below it begin in their keys."""

    name: str
    snapshot_id: SnapshotId
    begin: int
    objects: list[StoreEntry] = field(default_factory=list)
    manifest: StoreEntry | None = None
    _digest: str = ""

    @property
    def digest(self) -> str:
        """Of the names, sizes and times of its objects, wherever the store lies."""
        if not self._digest:
            begin = self.begin - len(self.name) - 1
            shown = [key[begin:].encode() + _SIZE_AND_TIME(size, at.timestamp()) for key, size, at, _ in self.objects]
            self._digest = hashlib.blake2b(b"".join(sorted(shown)), digest_size=12).hexdigest()
        return self._digest

    def find(self, name: str) -> StoreEntry | None:
        return next((each for each in self.objects if each.key[self.begin :] == name), None)

    @property
    def proofs(self) -> Iterator[tuple[ProofName, StoreEntry]]:
        """Those that have the name of one."""
        for stored in self.objects:
            if stored.key.startswith(PROOFS_FOLDER, self.begin):
                with suppress(ValueError):
                    yield ProofName.parse(stored.key[self.begin + len(PROOFS_FOLDER) :]), stored


def list_folders(archive: Archive) -> tuple[list[SnapshotFolder], list[UnreadableEntry]]:
    """Return the folders in order of time, and the names in their place that etcd-dr does not give."""
    folders: dict[str, SnapshotFolder] = {}
    strange: dict[str, UnreadableEntry] = {}
    top = archive.layout.snapshots
    for stored in archive.store.list(top):
        name, slash, rest = stored.key.removeprefix(top).partition("/")
        if name in strange:
            continue
        if (folder := folders.get(name)) is None:
            snapshot_id = parse_folder_name(name) if slash else None
            if snapshot_id is None:
                reason = "the name is not a valid snapshot ID"
                strange[name] = UnreadableEntry(_shown(name), ManifestInvalid.code, reason)
                continue
            folder = folders[name] = SnapshotFolder(name, snapshot_id, len(top) + len(name) + 1)
        folder.objects.append(stored)
        if rest == MANIFEST_NAME:
            folder.manifest = stored
    return [folders[name] for name in sorted(folders)], list(strange.values())


def list_uncommitted(archive: Archive) -> tuple[UncommittedEntry, ...]:
    """Return the folders that have no manifest, from one listing and without reading anything."""
    return uncommitted(list_folders(archive)[0])


def uncommitted(folders: list[SnapshotFolder]) -> tuple[UncommittedEntry, ...]:
    """Return those of these folders that have no manifest."""
    return tuple(
        UncommittedEntry(
            name=folder.name,
            newest_object_at=max(o.modified_at for o in folder.objects),
            object_count=len(folder.objects),
            size_bytes=sum(o.size_bytes for o in folder.objects),
        )
        for folder in folders
        if folder.manifest is None
    )


def parse_folder_name(name: str) -> SnapshotId | None:
    """Return the snapshot whose folder has this name, None for a name that etcd-dr would not give."""
    try:
        return SnapshotId.parse(name)
    except ValueError:
        return None


def _shown(name: str) -> str:
    """Return a hostile name so that it can be printed: escaped, and not without end."""
    return name[:100].encode("unicode_escape").decode("ascii")


class FolderEntry(NamedTuple):
    """The result of reading one snapshot folder. It is empty if the folder was deleted during the read.

    `refused` is the store's error, if any. `is_unsure` is true if a manifest exists but its content is unknown.
    A snapshot without `manifest` comes from the index and is already validated. `digest` is then its manifest's digest.
    `has_missing_proof` is true if the store listed a verification result but did not return it.
    """

    snapshot: Snapshot | None = None
    unreadable: tuple[UnreadableEntry, ...] = ()
    refused: StoreError | None = None
    is_unsure: bool = False
    manifest: ReadRecord[Manifest] | None = None
    attested: Attested | None = None
    unsigned_proofs: frozenset[int] = frozenset()
    digest: str = ""
    has_missing_proof: bool = False


@dataclass(slots=True)
class _Proofs:
    """The verification results that determine the state of one snapshot."""

    read: list[Proof] = field(default_factory=list)
    unsigned: list[Proof] = field(default_factory=list)
    """The results in `read` that have no trusted signature."""
    unreadable: list[UnreadableEntry] = field(default_factory=list)
    has_missing: bool = False


@dataclass(slots=True)
class FolderReader:
    """Reads one folder's records; used from several threads."""

    records: RecordReader
    with_proofs: bool
    now: datetime

    def read(self, folder: SnapshotFolder) -> FolderEntry:
        if folder.manifest is None:
            raise AssertionError("the folder must have a manifest")
        try:
            attested = self.records.attested(folder.find(VOUCHED_NAME))
            read = self._manifest(folder, folder.manifest)
        except ObjectMissing:
            return FolderEntry()
        except _NOT_READABLE as error:
            return FolderEntry(
                unreadable=(UnreadableEntry(folder.name, error.code, error.message),),
                refused=error if isinstance(error, StoreError) else None,
                is_unsure=isinstance(error, StoreError | ManifestVersionUnknown),
            )
        manifest = read.record
        proofs = self._deciding_proofs(folder, manifest, attested) if self.with_proofs else _Proofs()
        snapshot = Snapshot.of(
            manifest,
            tuple(sorted(proofs.read, key=lambda p: p.at)),
            self._pin(folder),
            self._data_state(folder, manifest),
            manifest.finished_at - self._believed(manifest.finished_at, folder.manifest),
        )
        return FolderEntry(
            snapshot,
            tuple(proofs.unreadable),
            manifest=read,
            attested=attested,
            unsigned_proofs=frozenset(map(id, proofs.unsigned)),
            has_missing_proof=proofs.has_missing,
        )

    def _believed(self, recorded: datetime, stored: StoreEntry) -> datetime:
        return believed(recorded, stored_at=stored.modified_at, now=self.now)

    def _data_state(self, folder: SnapshotFolder, manifest: Manifest) -> DataPresence:
        if (data := folder.find(DATA_NAME)) is not None:
            is_whole = data.size_bytes == manifest.stored_size_bytes
            return DataPresence.PRESENT if is_whole else DataPresence.SIZE_DIFFERS
        archive = self.records.archive
        try:
            archive.store.head(archive.layout.data(manifest.snapshot_id))
        except ObjectMissing:
            return DataPresence.MISSING
        except StoreError:  # not known now: reading the data will tell
            return DataPresence.PRESENT
        return DataPresence.PRESENT  # it arrived between the pages of the listing, and its manifest after it

    def _manifest(self, folder: SnapshotFolder, stored: StoreEntry) -> ReadRecord[Manifest]:
        read = self.records.read(stored, Manifest)
        manifest = read.record
        if manifest.id != folder.name or manifest.cluster != self.records.archive.cluster:
            raise ManifestInvalid(
                f"the manifest belongs to another snapshot, {_shown(manifest.cluster)}/{_shown(manifest.id)}",
                subject=self._url(stored),
                next_step="The manifest was copied or edited. Compare it with the snapshot data in the same folder "
                "before you use either.",
            )
        return read

    def _deciding_proofs(self, folder: SnapshotFolder, manifest: Manifest, attested: Attested | None) -> _Proofs:
        by_level: defaultdict[ProofLevel, list[tuple[ProofName, StoreEntry]]] = defaultdict(list)
        for name, stored in folder.proofs:
            by_level[name.level].append((name, stored))
        proofs = _Proofs()
        for level, named in by_level.items():
            decided_at = None
            dated = [(self._believed(name.at, stored), name, stored) for name, stored in named]
            for at, name, stored in sorted(dated, key=lambda each: (each[0], each[1].token), reverse=True):
                if decided_at is not None and at < decided_at:
                    break  # names count whole seconds: of the second that decides, all are read
                try:
                    proof = _known_proof(manifest, name)
                    is_signed = True
                    if proof is None:
                        proof, is_signed = self._proof(stored, level, manifest, attested)
                except ObjectMissing:
                    proofs.has_missing = True
                    continue
                except _NOT_READABLE as error:
                    place = f"{folder.snapshot_id}/{PROOFS_FOLDER}{name}"
                    proofs.unreadable.append(UnreadableEntry(place, error.code, error.message))
                    continue
                if at != name.at:
                    proof = proof.replace(at=at)
                proofs.read.append(proof)
                if not is_signed:
                    proofs.unsigned.append(proof)
                if proof.result is ProofResult.FAILED or (is_signed and proof.passed):
                    decided_at = at
        return proofs

    def _proof(
        self, stored: StoreEntry, level: ProofLevel, manifest: Manifest, attested: Attested | None
    ) -> tuple[Proof, bool]:
        """Return a proof, and whether it is vouched for and about these very bytes."""
        read = self.records.read(stored, Proof)
        proof = read.record
        if proof.level is not level:
            raise ManifestInvalid(
                f"verification level mismatch: the record has {proof.level}, but its file name has {level}",
                subject=self._url(stored),
            )
        vouching = read.vouching if attested is None else attested.vouching_of(read)
        if vouching.is_enough:
            return proof, not proof.passed or proof.is_about(manifest)
        return proof.replace(expects=None), False  # its word on the surroundings is not taken

    def _pin(self, folder: SnapshotFolder) -> Pin | None:
        if (stored := folder.find(PIN_NAME)) is None:
            return None
        try:
            read = self.records.read(stored, Pin, can_change=True)
        except ObjectMissing:
            return None
        except _NOT_READABLE as error:
            return Pin(at=stored.modified_at, by="unknown", reason=f"cannot read the pin: {error.message}")
        pin = read.record
        if pin.fall is None:
            return pin
        if not read.vouching.is_enough:  # it keeps the snapshot, and raises no alarm
            return pin.replace(fall=None)
        at = self._believed(pin.fall.at, stored)
        return pin if at == pin.fall.at else pin.replace(fall=pin.fall.replace(at=at))

    def _url(self, stored: StoreEntry) -> str:
        return self.records.archive.store.url(stored.key)


def _known_proof(manifest: Manifest, name: ProofName) -> Proof | None:
    """Return a proof that the manifest holds a copy of: each object less is a request less."""
    copied = manifest.proofs_at_commit.get(str(name))
    if copied is None:
        return None
    with suppress(ValueError):
        proof = Proof.model_validate(copied)
        return proof if proof.level is name.level else None
    return None
