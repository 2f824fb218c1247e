"""Copies single objects between stores, and reads each one back.

Objects are identified by their path in the cluster's folder, because the stores may have different prefixes. A failure
of the source is wrapped in `SourceFailed`, so that the caller can try another source. All other errors come from the
destination.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import TypeVar

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    SnapshotDamaged,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.outcome import CopyOutcome, CopyProblem
from etcd_dr.workflows.transfer import Gmac, ReadBackResult

_STORE_WIDE_ERRORS = (StoreUnreachable, StoreMisconfigured, StoreDenied, StoreFull)
_ResultT = TypeVar("_ResultT")


class SourceFailed(Exception):
    """A source could not provide an intact object."""

    def __init__(self, error: EtcdDrError) -> None:
        super().__init__(str(error))
        self.error = error


@dataclass(frozen=True, slots=True)
class ExpectedObject:
    """An object whose size and digest are recorded in a manifest. `label` names it in progress output."""

    path: str
    digest: Digest
    size_bytes: int
    label: str


def key_of(archive: Archive, path: str) -> str:
    return archive.layout.root + path


def path_of(archive: Archive, key: str) -> str:
    return key.removeprefix(archive.layout.root)


def name_of(archive: Archive) -> str:
    return archive.name or archive.store.url(archive.layout.root)


@contextmanager
def reading_source() -> Iterator[None]:
    """Attribute any error in the `with` block to the source."""
    try:
        yield
    except Cancelled:
        raise
    except EtcdDrError as error:
        raise SourceFailed(error) from error


@contextmanager
def reporting_problems(destination: Archive, item: str, outcome: CopyOutcome) -> Iterator[None]:
    """Add a failure to `outcome` if it affects only one item. Failures of the entire destination propagate."""
    destination.context.raise_if_cancelled()
    try:
        yield
    except (Cancelled, *_STORE_WIDE_ERRORS):
        raise
    except SourceFailed as failure:
        outcome.problems.append(CopyProblem(item, failure.error))
    except EtcdDrError as error:
        outcome.problems.append(CopyProblem(item, error))


def from_any_source(
    sources: Sequence[Archive], action: Callable[[Archive], _ResultT], outcome: CopyOutcome
) -> _ResultT:
    """Call `action` with each source until it does not raise SourceFailed.

    A source that becomes unreachable is added to `outcome.source_errors` and is not contacted again.
    """
    errors = []
    for source in sources:
        if known_error := outcome.source_errors.get(name_of(source)):
            errors.append(known_error)
            continue
        try:
            return action(source)
        except SourceFailed as failure:
            errors.append(failure.error)
            if isinstance(failure.error, StoreUnreachable):
                outcome.source_errors[name_of(source)] = failure.error
    errors.sort(key=lambda error: isinstance(error, ObjectMissing))  # Any other cause is more informative.
    raise SourceFailed(errors[0] if errors else no_good_copy_error("no other store has an intact copy"))


def may_hold(source: Archive, snapshot_id: SnapshotId, outcome: CopyOutcome) -> bool:
    """Return whether a source still has a snapshot's manifest. The result is True if the source cannot be queried."""
    if name_of(source) not in outcome.source_errors:
        with suppress(StoreError):
            return source.size_of(source.layout.manifest(snapshot_id)) is not None
    return True


def no_good_copy_error(message: str, *, subject: str = "") -> SnapshotDamaged:
    return SnapshotDamaged(
        message,
        subject=subject,
        next_step=hint(
            "Damaged objects are not copied. Check that another snapshot is verified:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )


def put_verified(destination: Archive, path: str, body: bytes, *, overwrite: bool = False) -> None:
    """Write a small object and read it back. Raises ObjectExists if the object exists with different content."""
    key = key_of(destination, path)
    destination.cache.has_changed_snapshots |= key.startswith(destination.layout.snapshots)
    try:
        destination.store.put(key, body, if_absent=not overwrite)
    except ObjectExists:
        if _has_content(destination, key, body):
            return  # Another process copied the object, or the response to an earlier attempt was lost.
        raise
    if not _has_content(destination, key, body):
        with suppress(StoreError):
            destination.store.delete(key)
        raise _read_back_error(destination, key)


def replace_verified(destination: Archive, path: str, body: bytes) -> None:
    """Like `put_verified`, but replace different content. Identical content requires no permission to overwrite."""
    try:
        put_verified(destination, path, body)
    except ObjectExists:
        with explaining_denial():
            put_verified(destination, path, body, overwrite=True)


def _has_content(archive: Archive, key: str, body: bytes) -> bool:
    offset = 0
    with archive.store.read(key) as chunks:
        for chunk in chunks:
            if not body.startswith(chunk, offset):
                return False
            offset += len(chunk)
    return offset == len(body)


def is_intact(archive: Archive, expected: ExpectedObject) -> bool:
    """Return whether an object exists and has the expected digest. Raises StoreError if that cannot be determined."""
    if archive.size_of(key_of(archive, expected.path)) != expected.size_bytes:
        return False
    try:
        with archive.context.phase(f"verifying {expected.label}", total_bytes=expected.size_bytes):
            for _ in archive.context.track_chunks(_read_checked(archive, expected)):
                pass
    except (SnapshotDamaged, ObjectMissing):
        return False
    return True


def copy_object(source: Archive, destination: Archive, expected: ExpectedObject) -> None:
    """Stream an object to the destination, where it must be missing or damaged, and read it back.

    The upload is committed only if the source's bytes have the expected digest. A damaged object is deleted only after
    its replacement has been verified, because it may still contain data that can be salvaged.
    """
    key = key_of(destination, expected.path)
    context = destination.context
    if destination.size_of(key) is not None:
        _raise_if_locked(destination, key)
        with context.phase(f"checking the source of {expected.label}", total_bytes=expected.size_bytes):
            for _ in context.track_chunks(_read_source(source, expected)):
                pass
        if is_intact(destination, expected):
            return  # Another process copied or repaired the object in the meantime.
        with explaining_denial():
            destination.store.delete(key)

    secret = os.urandom(32)
    written = Gmac(secret)
    try:
        _upload(source, destination, expected, written)
    except ObjectExists:  # Another process copied the object first.
        is_verified = is_intact(destination, expected)
    else:
        is_verified = _read_tag(destination, expected, Gmac(secret)) == written.tag()
    if not is_verified:
        raise _read_back_error(destination, key)


def failed_check(error: EtcdDrError) -> ReadBackResult | None:
    """Return the failed `stored` check that an error from `copy_object` represents, or None for other errors."""
    finding = error.context.get("finding")
    return ReadBackResult(VerificationResult.FAILED, error.message, str(finding)) if finding else None


def _read_tag(archive: Archive, expected: ExpectedObject, gmac: Gmac) -> bytes:
    """Return an object's GMAC, which is much cheaper than a second SHA-256 (docs/decisions.md, 19)."""
    with (
        archive.context.phase(f"verifying {expected.label}", total_bytes=expected.size_bytes),
        archive.store.read(key_of(archive, expected.path)) as chunks,
    ):
        for chunk in archive.context.track_chunks(chunks):
            gmac.update(chunk)
    return gmac.tag()


def _upload(source: Archive, destination: Archive, expected: ExpectedObject, written: Gmac) -> None:
    context = destination.context
    upload = destination.store.begin_upload(key_of(destination, expected.path))
    try:
        with (
            context.phase(f"copying {expected.label}", total_bytes=expected.size_bytes),
            closing(_read_source(source, expected)) as chunks,
        ):
            for chunk in context.track_chunks(chunks):
                written.update(chunk)
                upload.write(chunk)
        upload.commit()
    except BaseException:
        upload.abort()
        raise


def _read_source(source: Archive, expected: ExpectedObject) -> Generator[bytes]:
    with reading_source():
        yield from _read_checked(source, expected)


def _read_checked(archive: Archive, expected: ExpectedObject) -> Iterator[bytes]:
    """Yield an object's chunks, and then raise SnapshotDamaged if they do not have the expected digest."""
    key = key_of(archive, expected.path)
    sha256 = hashlib.sha256()
    size_bytes = 0
    with archive.store.read(key) as chunks:
        for chunk in chunks:
            sha256.update(chunk)
            size_bytes += len(chunk)
            if size_bytes > expected.size_bytes:
                break
            yield chunk
    if Digest.of_sha256(sha256.digest()) != expected.digest:
        error = no_good_copy_error(
            "the object does not match the checksum in the manifest", subject=archive.store.url(key)
        )
        error.context = {"finding": "stored.digest" if size_bytes == expected.size_bytes else "stored.size"}
        raise error


def _raise_if_locked(archive: Archive, key: str) -> None:
    until = archive.store.head(key).locked_until
    if until is not None and until > archive.context.clock.now():
        raise ObjectLocked(
            f"cannot replace the damaged object, because it is locked until {until:%Y-%m-%d %H:%M} UTC",
            subject=archive.store.url(key),
            next_step="Keep the snapshot in another store until the lock expires.",
        )


@contextmanager
def explaining_denial() -> Iterator[None]:
    """Treat a denied replacement as a locked object, because append-only credentials can still add other objects."""
    try:
        yield
    except StoreDenied as error:
        raise ObjectLocked(
            f"cannot replace the object: {error.message}", subject=error.subject, next_step=error.next_step
        ) from error


def _read_back_error(destination: Archive, key: str) -> StoreError:
    return StoreError(
        "the copy failed verification: the store returned different bytes than were written",
        subject=destination.store.url(key),
        next_step="Check the store's disks and any proxy in front of the store. Then run the copy again.",
    )
