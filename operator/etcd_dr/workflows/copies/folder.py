"""Copies and repairs the objects of one snapshot.

A verification result at the `stored` level describes the object in one store. Such a result is copied only together
with the data, and never if it failed. Otherwise, it could hide damage in the destination or mark a good copy as damaged.
Results at the other levels describe the snapshot's content, so they apply to every store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.domain.copies.manifests import manifest_explains_damage
from etcd_dr.domain.layout import (
    ATTESTATION_NAME,
    CONTROL_PLANE_FILES_NAME,
    DATA_NAME,
    MANIFEST_NAME,
    PIN_NAME,
    VERIFICATIONS_FOLDER,
)
from etcd_dr.domain.records import Record, canonical_json
from etcd_dr.domain.snapshots.catalog import Attestation
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel, VerificationResult
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown, ObjectLocked, ObjectMissing, SnapshotNotVouched
from etcd_dr.workflows.archive import Archive, LoadedRecord
from etcd_dr.workflows.copies.inventory import HeldSnapshot
from etcd_dr.workflows.copies.objects import (
    ExpectedObject,
    SourceFailed,
    copy_object,
    explaining_denial,
    failed_check,
    from_any_source,
    is_intact,
    key_of,
    no_good_copy_error,
    path_of,
    put_verified,
    reading_source,
    replace_verified,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome, CopyProblem
from etcd_dr.workflows.snapshots.commit import record_verifications
from etcd_dr.workflows.snapshots.pin_records import has_pin_chain, is_pinned, read_pin_chain, remove_pin
from etcd_dr.workflows.transfer import ReadBackResult

_STORED_RESULTS = f"{VERIFICATIONS_FOLDER}{VerificationLevel.STORED}-"


class FolderCopier:
    """Writes one snapshot's objects to a destination.

    The manifest of `reference` defines the expected content. Sources with a different manifest are ignored.
    """

    def __init__(
        self,
        reference: HeldSnapshot,
        sources: Sequence[HeldSnapshot],
        destination: CopyDestination,
        outcome: CopyOutcome,
    ) -> None:
        self._reference = reference
        self._manifest = reference.snapshot.manifest
        self._sources = [source for source in sources if source.snapshot.manifest == self._manifest]
        self._archive = destination.archive
        self._requires_trust = destination.requires_trust
        self._outcome = outcome
        self._folder = path_of(self._archive, self._archive.layout.folder(self._manifest.snapshot_id))

    def copy(self, *, before_manifest: Callable[[], object] = lambda: None, replaces_manifest: bool = False) -> None:
        """Copy the snapshot and write its manifest last. Intact objects from an interrupted run are reused."""
        manifest_body = self._read_manifest()
        self._ensure_data()
        try:
            self._ensure_control_plane_files()
        except SourceFailed as failure:
            if not (failed_check(failure.error) or isinstance(failure.error, ObjectMissing)):
                raise
            # The database is worth copying even if no store has intact control-plane files.
            self._outcome.problems.append(CopyProblem(self._folder + CONTROL_PLANE_FILES_NAME, failure.error))
        names = {name for source in self._sources for name in source.names}
        self._copy_results(names | _commit_results(self._manifest))
        self._copy_attestation()
        self._copy_pin()
        before_manifest()
        write = replace_verified if replaces_manifest else put_verified
        write(self._archive, self._folder + MANIFEST_NAME, manifest_body)

    def update_records(self, present: HeldSnapshot) -> None:
        """Copy the records that were added to the snapshot in other stores."""
        self._outcome.records += self._copy_results(missing_results(present, self._sources))
        if has_newer_pin(present, self._sources):
            self._outcome.records += self._copy_pin()
        if lacks_attestation(present, self._sources):
            self._outcome.records += self._copy_attestation()

    def repair(self, present: HeldSnapshot, *, checks_data: bool) -> None:
        """Read the snapshot's objects in the destination, and replace the damaged and missing ones."""
        names = present.names | _commit_results(self._manifest)
        is_unchecked = not any(name.startswith(_STORED_RESULTS) for name in names)
        with reporting_problems(self._archive, self._folder + DATA_NAME, self._outcome):
            if (checks_data or is_unchecked or present.snapshot.has_damaged_bytes) and self._ensure_data():
                self._report_repair(DATA_NAME)
            if is_unchecked:  # An older manifest has no embedded result that could replace the lost one.
                names |= {name for source in self._sources for name in source.names}
            if present.snapshot.has_damaged_bytes:
                self._record_intact_data(present)
        with reporting_problems(self._archive, self._folder + CONTROL_PLANE_FILES_NAME, self._outcome):
            if self._ensure_control_plane_files():
                self._report_repair(CONTROL_PLANE_FILES_NAME)
        for name in sorted(names):
            if name.startswith(VERIFICATIONS_FOLDER) and not self._is_valid_result(name) and self._copy_results([name]):
                self._report_repair(name)

    def repair_manifest(self, present: HeldSnapshot | None) -> None:
        """Replace the manifest. `present` is None if the current manifest is unreadable."""
        self.copy(before_manifest=lambda: self._delete_false_failures(present), replaces_manifest=True)
        self._report_repair(MANIFEST_NAME)

    def _delete_false_failures(self, present: HeldSnapshot | None) -> None:
        """Delete the failed results that a corrupted manifest caused, or they would be copied to every store."""
        if present is None or not manifest_explains_damage(present.snapshot, correct=self._manifest):
            return
        for name in sorted(present.names.difference(*(source.names for source in self._sources))):
            if name.startswith(VERIFICATIONS_FOLDER):
                key = key_of(self._archive, self._folder + name)
                with suppress(ManifestInvalid, ObjectMissing), explaining_denial():
                    if self._archive.read(Verification, key).unverified.result is VerificationResult.FAILED:
                        self._archive.store.delete(key)

    def _read_manifest(self) -> bytes:
        def read(source: Archive) -> bytes:
            body, loaded = self._read_record(source, Manifest, MANIFEST_NAME)
            if loaded.unverified != self._manifest:  # The catalog may have come from the index or the cache.
                raise SourceFailed(no_good_copy_error("the manifest has changed", subject=source.store.url(loaded.key)))
            return body

        sources = [source for source in self._sources if source.is_trusted or not self._reference.is_trusted]
        return from_any_source([source.archive for source in sources], read, self._outcome)

    def _ensure_data(self) -> bool:
        manifest = self._manifest
        expected = ExpectedObject(
            self._folder + DATA_NAME, manifest.stored_digest, manifest.stored_size_bytes, manifest.id
        )

        def copy_from(source: Archive) -> None:
            try:
                copy_object(source, self._archive, expected)
            except SourceFailed as failure:
                if check := failed_check(failure.error):  # Record the damage, so that it is reported and repaired.
                    record_verifications(source, manifest.snapshot_id, [self._to_verification(check)])
                raise

        sources = [source.archive for source in self._sources if not source.snapshot.has_damaged_bytes]
        return self._ensure(expected, sources, copy_from)

    def _ensure_control_plane_files(self) -> bool:
        facts = self._manifest.control_plane_files
        if facts is None:
            return False
        expected = ExpectedObject(
            self._folder + CONTROL_PLANE_FILES_NAME,
            facts.stored_digest,
            facts.stored_size_bytes,
            "the control-plane files",
        )
        sources = [source.archive for source in self._sources]
        return self._ensure(expected, sources, lambda source: copy_object(source, self._archive, expected))

    def _ensure(self, expected: ExpectedObject, sources: list[Archive], copy_from: Callable[[Archive], None]) -> bool:
        """Copy an object unless it is already intact in the destination. Return whether it was copied."""
        if is_intact(self._archive, expected):
            return False
        from_any_source(sources, copy_from, self._outcome)
        self._outcome.size_bytes += expected.size_bytes
        return True

    def _record_intact_data(self, present: HeldSnapshot) -> None:
        """Supersede the result that reported the damage, if there is one."""
        if not replace(present.snapshot, data=DataPresence.PRESENT).has_damaged_bytes:
            return
        signatures = self._archive.store.signatures
        if signatures.are_required and present.is_trusted and not signatures.public_key:
            raise SnapshotNotVouched(
                "the data is now intact, but it is still listed as damaged because the result cannot be signed",
                subject=self._archive.store.url(key_of(self._archive, self._folder)),
                next_step="Run the command again with --signing-key FILE.",
            )
        detail = f"read back {self._manifest.stored_size_bytes} bytes after a repair, checksum matches"
        check = ReadBackResult(VerificationResult.PASSED, detail, digest=self._manifest.stored_digest)
        if error := record_verifications(self._archive, self._manifest.snapshot_id, [self._to_verification(check)]):
            raise error

    def _to_verification(self, check: ReadBackResult) -> Verification:
        return check.to_verification(at=self._archive.context.clock.now(), plain_digest=self._manifest.plain_digest)

    def _copy_results(self, names: Iterable[str]) -> int:
        count = 0
        for name in sorted(names):
            if name.startswith(VERIFICATIONS_FOLDER) and (body := self._read_result(name)) is not None:
                replace_verified(self._archive, self._folder + name, body)
                count += 1
        return count

    def _read_result(self, name: str) -> bytes | None:
        """Return a verification result, or None if it is invalid in all sources or does not apply to the destination."""
        sources = [source.archive for source in self._sources if name in source.names]
        embedded = self._manifest.verifications_at_commit.get(name.removeprefix(VERIFICATIONS_FOLDER))
        if record := self._find_record(sources, Verification, name):
            body, loaded = record
            return body if self._applies_to_destination(loaded) else None
        with suppress(ValueError):  # Readers use the manifest's copy of a result, but only if the object exists.
            return canonical_json(Verification.model_validate(embedded))
        return None

    def _applies_to_destination(self, loaded: LoadedRecord[Verification]) -> bool:
        result = loaded.unverified
        if result.result is not VerificationResult.FAILED:
            return True
        if result.describes_one_store:
            return False
        return loaded.signature.is_acceptable or not self._requires_trust

    def _is_valid_result(self, name: str) -> bool:
        try:
            self._archive.read(Verification, key_of(self._archive, self._folder + name)).validate()
        except ManifestVersionUnknown:
            return True
        except (ManifestInvalid, ObjectMissing):
            return False
        return True

    def _copy_attestation(self) -> bool:
        sources = [source.archive for source in self._sources if source.is_trusted and ATTESTATION_NAME in source.names]
        record = self._find_record(sources, Attestation, ATTESTATION_NAME)
        if record is not None:
            replace_verified(self._archive, self._folder + ATTESTATION_NAME, record[0])
        return record is not None

    def _copy_pin(self) -> bool:
        pins = [(source.snapshot.pin, source.archive) for source in self._sources if source.snapshot.pin is not None]
        if not pins:
            return False
        pin, source = max(pins, key=lambda pair: pair[0].precedence)
        snapshot_id = self._manifest.snapshot_id
        body = from_any_source([source], self._read_pin, self._outcome)
        if body is None:
            return False
        try:
            LoadedRecord(source, Pin, source.layout.pin(snapshot_id), body).validate()
        except ManifestInvalid:
            if is_pinned(self._archive, snapshot_id):
                return False
            body = canonical_json(pin)  # An unreadable pin still protects its snapshot, so its placeholder is written.
        self._write_pin(body)
        with reading_source():
            is_still_pinned = is_pinned(source, snapshot_id)
        if not is_still_pinned:  # Otherwise, the next run would copy the pin back and undo a concurrent `unpin`.
            remove_pin(self._archive, snapshot_id, supersedes_locked=True)
        return is_still_pinned

    def _read_pin(self, source: Archive) -> bytes | None:
        with reading_source():
            return read_pin_chain(source, self._manifest.snapshot_id).body

    def _write_pin(self, body: bytes) -> None:
        if not has_pin_chain(self._archive, self._manifest.snapshot_id):
            with suppress(ObjectLocked):
                replace_verified(self._archive, self._folder + PIN_NAME, body)
                return
        chain = read_pin_chain(self._archive, self._manifest.snapshot_id)
        if chain.body != body:
            put_verified(self._archive, path_of(self._archive, chain.next_key), body)

    def _find_record(
        self, sources: Sequence[Archive], kind: type[Record], name: str
    ) -> tuple[bytes, LoadedRecord[Record]] | None:
        """Return the first valid instance of a record, or None if it is missing or invalid in all sources."""
        try:
            return from_any_source(sources, lambda source: self._read_record(source, kind, name), self._outcome)
        except SourceFailed as failure:
            if sources and not isinstance(failure.error, ManifestInvalid | ObjectMissing):
                raise
            return None

    def _read_record(self, source: Archive, kind: type[Record], name: str) -> tuple[bytes, LoadedRecord[Record]]:
        return read_source_record(source, kind, self._folder + name)

    def _report_repair(self, name: str) -> None:
        self._outcome.repaired.append(self._folder + name)
        self._archive.emit("copy.repaired", level="warning", snapshot_id=self._manifest.id, object=name)


def read_source_record(source: Archive, kind: type[Record], path: str) -> tuple[bytes, LoadedRecord[Record]]:
    """Return a record's stored bytes and its parsed form. Raises SourceFailed if the record is missing or invalid."""
    key = key_of(source, path)
    with reading_source():
        body = source.store.get(key, limit_bytes=MAX_MANIFEST_BYTES)
        loaded = LoadedRecord(source, kind, key, body)
        loaded.validate()
    return body, loaded


def missing_results(present: HeldSnapshot, sources: Sequence[HeldSnapshot]) -> set[str]:
    """Return the names of the verification results about the content that only other stores have."""
    names = {name for source in sources for name in source.names} - present.names
    return {name for name in names if name.startswith(VERIFICATIONS_FOLDER) and not name.startswith(_STORED_RESULTS)}


def has_newer_pin(present: HeldSnapshot, sources: Sequence[HeldSnapshot]) -> bool:
    current = present.snapshot.pin
    pins = [source.snapshot.pin for source in sources if source.snapshot.pin is not None]
    return any(current is None or pin.precedence > current.precedence for pin in pins)


def lacks_attestation(present: HeldSnapshot, sources: Sequence[HeldSnapshot]) -> bool:
    if present.is_trusted and ATTESTATION_NAME in present.names:
        return False
    return any(source.is_trusted and ATTESTATION_NAME in source.names for source in sources)


def _commit_results(manifest: Manifest) -> set[str]:
    return {VERIFICATIONS_FOLDER + name for name in manifest.verifications_at_commit}
