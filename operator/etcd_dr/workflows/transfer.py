"""Streams snapshot data from a member to the store, and from the store to a local file.

Partial data is never accepted. A stream must end with a valid checksum, an upload must be committed, and a download
must match the digests in the manifest.

Every uploaded object is read back and compared with the data that was sent. This check is the `stored` verification
level. If the object is missing or different, the verification fails. If any other read error occurs, the result is
inconclusive.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from pathlib import Path

from etcd_dr import __version__
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.stream import CheckedStream, StreamCheck
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.errors import (
    DecryptionFailed,
    Failure,
    ObjectExists,
    ObjectMissing,
    SnapshotDamaged,
    StoreError,
    UnsupportedFormat,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder, Encoder, Write
from etcd_dr.ports.context import Context, Phase
from etcd_dr.ports.etcd import SnapshotStream
from etcd_dr.ports.files import FileSink, atomic_file
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import try_each_store

BLOCK_BYTES = 1 << 20
"""The size of the blocks that are assembled from etcd's 32 KiB snapshot messages.

Hashing, writing and compressing are more efficient with large blocks, and these operations release the GIL.
"""


def receive_stream(
    stream: SnapshotStream,
    write: Callable[[bytes], object],
    *,
    subject: str,
    context: Context,
    on_first_message: Callable[[], object] = lambda: None,
    report_progress: bool = True,
) -> CheckedStream:
    """Receive a snapshot stream and pass it to `write` in blocks.

    The trailing checksum is written only if it is valid. `on_first_message` is called when the member starts sending,
    at which point the snapshot's content is fixed. The caller must close the stream.

    Raises StreamBroken if the snapshot is incomplete or corrupt, and Cancelled on cancellation. Errors from the stream
    and from `write` are propagated.
    """
    check = StreamCheck(subject=subject)
    pending: list[bytes] = []
    pending_bytes = 0

    def flush() -> None:
        nonlocal pending_bytes
        block = b"".join(pending)
        pending.clear()
        pending_bytes = 0
        check.digest(block)
        write(block)
        if report_progress:
            context.progress.advance(len(block))

    with context.cancellation.on_cancel(stream.cancel):
        for number, chunk in enumerate(stream):
            context.raise_if_cancelled()
            if number == 0:
                on_first_message()
            if data := check.admit(chunk.blob, chunk.remaining_bytes):
                pending.append(data)
                pending_bytes += len(data)
            if pending_bytes >= BLOCK_BYTES:
                flush()
    if pending:
        flush()
    checked = check.finish()
    write(checked.trailer)
    return checked


@dataclass(frozen=True, slots=True)
class ReadBackResult:
    """The result of reading back a stored object.

    `digest` is None if the object's digest was not determined. `failure` is the cause of an inconclusive result.
    """

    result: VerificationResult
    detail: str
    finding: str = ""
    digest: Digest | None = None
    failure: Failure | None = None

    def to_verification(self, *, at: datetime, plain_digest: Digest | None = None) -> Verification:
        return Verification(
            level=VerificationLevel.STORED,
            result=self.result,
            at=at,
            made_from=VerificationOrigin.STORED_OBJECT,
            detail=self.detail,
            tool_version=__version__,
            plain_digest=plain_digest,
            stored_digest=self.digest,
            findings=(self.finding,) if self.finding else (),
        )


class _HashedChunks:
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._sha256 = hashlib.sha256()
        self._size_bytes = 0

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            self._sha256.update(chunk)
            self._size_bytes += len(chunk)
            yield chunk

    def compare(self, *, digest: Digest, size_bytes: int) -> ReadBackResult:
        for _ in self:
            pass
        actual_digest = Digest.of_sha256(self._sha256.digest())
        if self._size_bytes != size_bytes:
            return _size_mismatch_result(self._size_bytes, size_bytes, actual_digest)
        if actual_digest != digest:
            detail = f"the object has checksum {actual_digest}, expected {digest}"
            return ReadBackResult(VerificationResult.FAILED, detail, "stored.digest", actual_digest)
        return _matching_result(size_bytes, digest)


def _size_mismatch_result(actual_bytes: int, size_bytes: int, actual_digest: Digest | None = None) -> ReadBackResult:
    detail = f"the object has {actual_bytes} bytes, expected {size_bytes}"
    return ReadBackResult(VerificationResult.FAILED, detail, "stored.size", actual_digest)


def _matching_result(size_bytes: int, digest: Digest) -> ReadBackResult:
    return ReadBackResult(VerificationResult.PASSED, f"read back {size_bytes} bytes, checksum matches", "", digest)


def read_back(
    archive: Archive, key: str, *, digest: Digest, size_bytes: int, report_progress: bool = False
) -> ReadBackResult:
    """Verify an object's size and digest. Store errors are reported in the result."""
    try:
        with archive.store.read(key) as chunks:
            hashed = _HashedChunks(archive.context.track_chunks(chunks, report_progress=report_progress))
            return hashed.compare(digest=digest, size_bytes=size_bytes)
    except StoreError as error:
        return read_error_result(error)


def read_error_result(error: StoreError) -> ReadBackResult:
    if isinstance(error, ObjectMissing):
        return ReadBackResult(VerificationResult.FAILED, "the object is missing", "stored.missing")
    detail = f"cannot read the object: {error.message} ({error.code})"
    return ReadBackResult(VerificationResult.INCONCLUSIVE, detail, failure=Failure.of(error))


@dataclass(frozen=True, slots=True)
class StoredCopy:
    """An uploaded object and the result of reading it back.

    `phases` contains the upload and read-back timings. The upload timing includes time spent waiting for input.
    """

    digest: Digest
    size_bytes: int
    read_back_result: ReadBackResult
    phases: tuple[Phase, Phase]


class Gmac:
    """Computes a GMAC (NIST SP 800-38D) to compare two byte streams. GMAC is about 10 times as fast as SHA-256.

    `key` must be random, must be used for only one comparison, and must never leave the process. Under these
    conditions, the probability that two different streams of up to 4 TiB have the same tag is below 2^-89, even if an
    attacker chose the streams.
    """

    def __init__(self, key: bytes) -> None:
        # cryptography is slow to import, and only uploads need it.
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes  # noqa: PLC0415

        self._cipher = Cipher(algorithms.AES(key), modes.GCM(bytes(12))).encryptor()
        self.size_bytes = 0

    def update(self, data: bytes) -> None:
        self._cipher.authenticate_additional_data(data)
        self.size_bytes += len(data)

    def tag(self) -> bytes:
        self._cipher.finalize()
        return self._cipher.tag


class SnapshotUploader:
    """Encodes, uploads and reads back a snapshot that another thread is downloading.

    After `run` finishes, `may_be_visible` is true if the object may exist in the store, either because the upload was
    committed or because the commit response was lost.
    """

    def __init__(self, archive: Archive, key: str, *, encoder: Encoder) -> None:
        self.may_be_visible = False
        self._archive = archive
        self._context = archive.context
        self._key = key
        self._encoder = encoder
        self._upload = archive.store.begin_upload(key)
        self._sha256 = hashlib.sha256()
        self._secret = os.urandom(32)
        self._written = Gmac(self._secret)
        self._downloaded = Gmac(self._secret)
        self._encoded_bytes = 0
        self._is_uploaded = False

    def run(self, blocks: Iterable[bytes]) -> StoredCopy:
        """Upload all blocks and read them back. The upload is always either committed or aborted."""
        clock = self._context.clock
        started_at = clock.monotonic()
        self._upload_all(self._count_blocks(blocks))
        self._is_uploaded = True
        digest = Digest.of_sha256(self._sha256.digest())
        size_bytes = self._written.size_bytes
        uploaded_at = clock.monotonic()
        check = self._read_back(digest)
        storing = Phase("storing", uploaded_at - started_at, size_bytes)
        reading = Phase("reading back", clock.monotonic() - uploaded_at, size_bytes)
        return StoredCopy(digest, size_bytes, check, (storing, reading))

    def show_progress(self, wait_until_done: Callable[[], bool], *, plain_bytes: int) -> None:
        """Show the rest of a `run` in another thread. `wait_until_done` waits briefly, and returns whether it ended."""
        is_done = wait_until_done()
        while not is_done:
            is_uploaded = self._is_uploaded
            label = "verifying the upload" if is_uploaded else "uploading the snapshot"
            with self._context.phase(label, total_bytes=self._written.size_bytes if is_uploaded else plain_bytes):
                shown_bytes = 0
                while not is_done and is_uploaded == self._is_uploaded:
                    done_bytes = self._downloaded.size_bytes if is_uploaded else self._encoded_bytes
                    self._context.progress.advance(done_bytes - shown_bytes)
                    shown_bytes = done_bytes
                    is_done = wait_until_done()

    def _count_blocks(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        for block in blocks:
            yield block
            self._encoded_bytes += len(block)

    def _read_back(self, digest: Digest) -> ReadBackResult:
        """Verify an upload by downloading the object and comparing GMACs.

        If they match, `digest` is reported as the stored object's digest.
        """
        written = self._written
        downloaded = self._downloaded
        try:
            with self._archive.store.read(self._key) as chunks:
                for chunk in self._context.track_chunks(chunks, report_progress=False):
                    downloaded.update(chunk)
        except StoreError as error:
            return read_error_result(error)
        if downloaded.size_bytes != written.size_bytes:
            return _size_mismatch_result(downloaded.size_bytes, written.size_bytes)
        if downloaded.tag() != written.tag():
            return ReadBackResult(
                VerificationResult.FAILED, "the checksum of the object does not match", "stored.digest"
            )
        return _matching_result(downloaded.size_bytes, digest)

    def _upload_all(self, blocks: Iterable[bytes]) -> None:
        is_committed = False
        try:
            self._encoder.encode(self._probe_store_early(blocks), self._write)
            self._context.raise_if_cancelled()
            self.may_be_visible = True
            self._upload.commit()
            is_committed = True
        except ObjectExists:
            self.may_be_visible = False  # The existing object belongs to another writer.
            raise
        finally:
            if not is_committed:
                self._upload.abort()

    def _probe_store_early(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the blocks, and probe the store after the first one, while the rest is still being received.

        The store caches the result. The probe's round trips would otherwise delay the commit.
        """
        remaining = iter(blocks)
        yield from islice(remaining, 1)
        self._archive.store.guarantees()
        yield from remaining

    def _write(self, piece: bytes) -> None:
        self._context.raise_if_cancelled()
        self._sha256.update(piece)
        self._written.update(piece)
        self._upload.write(piece)


@dataclass(frozen=True, slots=True)
class DecodedSnapshot:
    """The result of decoding a stored snapshot. `decode_error` is set if the decoder found damaged data."""

    subject: str
    stored: ReadBackResult
    plain_digest: Digest | None
    plain_bytes: int
    decode_error: SnapshotDamaged | None = None

    @classmethod
    def of_fetched(cls, manifest: Manifest) -> DecodedSnapshot:
        """Return the result that a successful `fetch_snapshot` implies."""
        stored = _matching_result(manifest.stored_size_bytes, manifest.stored_digest)
        return cls(manifest.id, stored, manifest.plain_digest, manifest.database.size_bytes)

    def problem(self, manifest: Manifest) -> SnapshotDamaged | None:
        """Return an error if the snapshot could not be decoded or does not match its manifest, or None if valid.

        If the stored bytes are damaged, that damage is reported instead of any decoding error, because it is the
        underlying cause.
        """
        detail = self.stored.detail
        if not self.stored.finding:
            if self.decode_error is not None:
                return self.decode_error
            digest = self.plain_digest or manifest.plain_digest
            if (digest, self.plain_bytes) == (manifest.plain_digest, manifest.database.size_bytes):
                return None
            detail = (
                f"the decoded snapshot has {self.plain_bytes} bytes and checksum {self.plain_digest}, but the "
                f"manifest has {manifest.database.size_bytes} bytes and checksum {manifest.plain_digest}"
            )
        return SnapshotDamaged(
            detail,
            subject=self.subject,
            next_step=hint(
                "This snapshot is unusable. Choose a verified snapshot:", ShellCommand("etcd-dr snapshot list")
            ),
        )


OnDamage = Callable[[Archive, ReadBackResult], object]
"""Called for each store in which a snapshot's data is damaged or missing."""


def read_plain(
    archive: Archive,
    manifest: Manifest,
    write: Write,
    *,
    decoder: Decoder,
    phase_name: str,
    skip_plain_digest: bool = False,
    restart: Callable[[], object] | None = None,
    on_damage: OnDamage | None = None,
) -> DecodedSnapshot:
    """Decode a stored snapshot and stream the data to `write`.

    If a store fails, the download starts again from the next store. An archive with copies therefore requires
    `restart`, which must discard the data written so far. Raises SnapshotDamaged if the data does not match the
    manifest.
    """
    if restart is None:
        archive.require_single_store()

    def read(store: Archive) -> DecodedSnapshot:
        if restart is not None and archive.copies:
            restart()
        try:
            with store.context.phase(phase_name, total_bytes=manifest.stored_size_bytes):
                decoded = decode_stored(
                    store,
                    manifest,
                    write,
                    decoder=decoder,
                    skip_plain_digest=skip_plain_digest,
                    checks_undecodable=bool(archive.copies) or on_damage is not None,
                )
        except ObjectMissing as error:
            if on_damage is not None:
                on_damage(store, read_error_result(error))
            raise
        if decoded.stored.finding and (damage := decoded.problem(manifest)) is not None:
            if on_damage is not None:
                on_damage(store, decoded.stored)
            raise damage
        return decoded

    decoded = try_each_store(archive, read, description=f"snapshot {manifest.id}", item=manifest.id)
    # The stored bytes match the manifest, so any remaining problem is the same in all stores.
    if (problem := decoded.problem(manifest)) is not None:
        raise problem
    return decoded


def decode_stored(
    archive: Archive,
    manifest: Manifest,
    write: Write,
    *,
    decoder: Decoder,
    skip_plain_digest: bool = False,
    checks_undecodable: bool = False,
) -> DecodedSnapshot:
    """Decode a stored snapshot, pass the data to `write`, and return sizes and digests for verification.

    If `skip_plain_digest` is set, the decoded data is not hashed, which saves about half a second per GB. Use this
    option if the caller validates every database record.

    A damaged header can look like a wrong key or an unknown format. If `checks_undecodable` is set, those errors are
    raised only if the stored bytes match the manifest.

    Data corruption is reported in the result. The rest of the object is still read, to determine whether it was
    modified in the store. Raises StoreError, IdentityMissing, DecryptionFailed, UnsupportedFormat or Cancelled. Errors
    from `write` propagate.
    """
    key = archive.layout.data(manifest.snapshot_id)
    url = archive.store.url(key)
    sha256 = hashlib.sha256()
    plain_bytes = 0
    decode_error: SnapshotDamaged | None = None

    def hash_and_write(piece: bytes) -> None:
        nonlocal plain_bytes
        if not skip_plain_digest:
            sha256.update(piece)
        plain_bytes += len(piece)
        write(piece)

    with archive.store.read(key) as stored:
        chunks = _HashedChunks(archive.context.track_chunks(stored))
        try:
            decoder.decode(
                iter(chunks),
                hash_and_write,
                stages=manifest.stages,
                subject=url,
                limit_bytes=manifest.database.size_bytes,
            )
        except SnapshotDamaged as error:
            decode_error = error
        except (DecryptionFailed, UnsupportedFormat):
            if not checks_undecodable:
                raise
            if not chunks.compare(digest=manifest.stored_digest, size_bytes=manifest.stored_size_bytes).finding:
                raise
        check = chunks.compare(digest=manifest.stored_digest, size_bytes=manifest.stored_size_bytes)
    plain_digest = None if skip_plain_digest else Digest.of_sha256(sha256.digest())
    return DecodedSnapshot(url, check, plain_digest, plain_bytes, decode_error)


@dataclass(frozen=True, slots=True)
class FetchedSnapshot:
    """A downloaded and decoded snapshot file that matches the digest in its manifest."""

    path: Path
    size_bytes: int
    digest: Digest


def fetch_snapshot(
    archive: Archive,
    manifest: Manifest,
    destination: Path,
    *,
    decoder: Decoder,
    files: FileSink,
    overwrite: bool = False,
    on_damage: OnDamage | None = None,
) -> FetchedSnapshot:
    """Download and decode a snapshot to a file (mode 0600) that `etcdutl snapshot restore` accepts.

    A failure leaves no partial file. See `read_plain` for the download errors.
    """
    expected_bytes = manifest.database.size_bytes
    with atomic_file(files, destination, overwrite=overwrite, expected_bytes=expected_bytes) as part:
        decoded = read_plain(
            archive,
            manifest,
            part.write,
            decoder=decoder,
            phase_name="fetching",
            restart=part.clear,
            on_damage=on_damage,
        )
    return FetchedSnapshot(destination, decoded.plain_bytes, manifest.plain_digest)
