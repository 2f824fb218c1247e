"""Move the bytes of a snapshot: from a member, into the store, and back out of it.

- Nothing is stored in part: a stream counts with its trailer, an upload when it was committed, a fetched file when its
  bytes have the digests that the manifest names.
- What is written is read back and compared, which is the proof `stored`. An object that is missing, shorter, longer or
  different fails it; a store that cannot be read just now leaves the question open.
- The writer compares by a GMAC of both sides (`_Gmac`); everyone else has only the SHA-256 in the manifest.
- An object without a manifest is no snapshot: what is stored here does not exist for anyone yet, and the sweep removes
  it if it never does.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from etcd_dr import __version__
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.proof import Proof, ProofLevel, ProofOrigin, ProofResult
from etcd_dr.domain.snapshots.stream import CheckedStream, StreamCheck
from etcd_dr.errors import ObjectExists, ObjectMissing, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Phase
from etcd_dr.ports.etcd import SnapshotStream
from etcd_dr.ports.machine import FileSink, whole_file
from etcd_dr.ports.object_store import Decoder, Encoder, Write
from etcd_dr.workflows.archive import Archive

BLOCK_BYTES = 1 << 20
"""etcd sends messages of 32 KiB; hashing, writing and compressing cost less per byte in larger blocks, and each block
gives other threads the interpreter while it is worked on."""


def receive_stream(
    stream: SnapshotStream,
    write: Callable[[bytes], object],
    *,
    subject: str,
    context: Context,
    on_first_message: Callable[[], object] = lambda: None,
) -> CheckedStream:
    """Push the blocks of an open stream to `write`, the trailer last and only when it is right.

    `on_first_message` is called once the member has begun to send: from then on its content is fixed. Raises
    StreamBroken for what is not a whole snapshot, Cancelled, and what the stream or `write` raises. The caller leaves
    the stream's context.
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
class StoredAnswer:
    """What the object said when it was read; `digest` is None where it could not be."""

    result: ProofResult
    detail: str
    finding: str = ""
    digest: Digest | None = None

    def as_proof(self, *, at: datetime, plain_digest: Digest | None = None) -> Proof:
        """Return the answer as a proof. `plain_digest` is what the stored bytes are known to hold."""
        return Proof(
            level=ProofLevel.STORED,
            result=self.result,
            at=at,
            made_from=ProofOrigin.STORED_OBJECT,
            detail=self.detail,
            tool_version=__version__,
            plain_digest=plain_digest,
            stored_digest=self.digest,
            findings=(self.finding,) if self.finding else (),
        )


class _HashedChunks:
    """The chunks of a stored object on their way to a reader, with the digest of all that passed."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._sha256 = hashlib.sha256()
        self._size_bytes = 0

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            self._sha256.update(chunk)
            self._size_bytes += len(chunk)
            yield chunk

    def compare(self, *, digest: Digest, size_bytes: int) -> StoredAnswer:
        """Read what is left, and compare the whole with what was written."""
        for _ in self:
            pass
        found = Digest.of_sha256(self._sha256.digest())
        if self._size_bytes != size_bytes:
            return _other_size(self._size_bytes, size_bytes, found)
        if found != digest:
            detail = f"the object has checksum {found}, expected {digest}"
            return StoredAnswer(ProofResult.FAILED, detail, "stored.digest", found)
        return _as_written(size_bytes, digest)


def _other_size(found_bytes: int, size_bytes: int, found: Digest | None = None) -> StoredAnswer:
    detail = f"the object has {found_bytes} bytes, expected {size_bytes}"
    return StoredAnswer(ProofResult.FAILED, detail, "stored.size", found)


def _as_written(size_bytes: int, digest: Digest) -> StoredAnswer:
    return StoredAnswer(ProofResult.PASSED, f"read back {size_bytes} bytes, checksum matches", "", digest)


def read_back(archive: Archive, key: str, *, digest: Digest, size_bytes: int, is_shown: bool = False) -> StoredAnswer:
    """Return whether the object holds what was written. Raises Cancelled, and nothing of the store's.

    `is_shown`: the reading counts as progress of the phase that is under way.
    """
    try:
        with archive.store.read(key) as chunks:
            passed = _HashedChunks(archive.context.follow(chunks, is_shown=is_shown))
            return passed.compare(digest=digest, size_bytes=size_bytes)
    except StoreError as error:
        return unreadable(error)


def unreadable(error: StoreError) -> StoredAnswer:
    """Return the answer for an object that could not be read."""
    if isinstance(error, ObjectMissing):
        return StoredAnswer(ProofResult.FAILED, "the object is missing", "stored.missing")
    return StoredAnswer(ProofResult.INCONCLUSIVE, f"cannot read the object: {error.message} ({error.code})")


@dataclass(frozen=True, slots=True)
class StoredCopy:
    """What was written, what came back, and how long both took; storing includes waiting for the stream."""

    digest: Digest
    size_bytes: int
    answer: StoredAnswer
    phases: tuple[Phase, Phase]


class _Gmac:
    """Tells whether two sequences of bytes are equal, ten times as fast as SHA-256 (NIST SP 800-38D).

    `key` is random, serves one comparison and never leaves the process. Then different bytes of up to 4 TiB have equal
    tags with a probability below 2^-89, whoever chose them.
    """

    def __init__(self, key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes  # noqa: PLC0415 - only writers need it

        self._cipher = Cipher(algorithms.AES(key), modes.GCM(bytes(12))).encryptor()
        self.size_bytes = 0

    def update(self, data: bytes) -> None:
        self._cipher.authenticate_additional_data(data)
        self.size_bytes += len(data)

    def tag(self) -> bytes:
        self._cipher.finalize()
        return self._cipher.tag


class StoreStream:
    """Encodes blocks, uploads them, makes the object visible and reads it back; in a thread beside the receiving one.

    `may_be_visible` says, once it ended, whether our object may be in the store: also when the answer to its commit
    was lost.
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
        self._written = _Gmac(self._secret)

    def run(self, blocks: Iterable[bytes]) -> StoredCopy:
        """Store all blocks and read them back. The upload is ended in any case."""
        clock = self._context.clock
        begun = clock.monotonic()
        self._upload_all(blocks)
        digest = Digest.of_sha256(self._sha256.digest())
        size_bytes = self._written.size_bytes
        stored = clock.monotonic()
        answer = self._read_back(digest)
        storing = Phase("storing", stored - begun, size_bytes)
        reading = Phase("reading back", clock.monotonic() - stored, size_bytes)
        return StoredCopy(digest, size_bytes, answer, (storing, reading))

    def _read_back(self, digest: Digest) -> StoredAnswer:
        """As `read_back`: bytes that equal those that were written have their digest."""
        written = self._written
        found = _Gmac(self._secret)
        try:
            with self._archive.store.read(self._key) as chunks:
                for chunk in self._context.follow(chunks, is_shown=False):
                    found.update(chunk)
        except StoreError as error:
            return unreadable(error)
        if found.size_bytes != written.size_bytes:
            return _other_size(found.size_bytes, written.size_bytes)
        if found.tag() != written.tag():
            return StoredAnswer(ProofResult.FAILED, "the checksum of the object does not match", "stored.digest")
        return _as_written(found.size_bytes, digest)

    def _upload_all(self, blocks: Iterable[bytes]) -> None:
        is_committed = False
        try:
            self._encoder.encode(iter(blocks), self._write)
            self._context.raise_if_cancelled()
            self.may_be_visible = True
            self._upload.commit()
            is_committed = True
        except ObjectExists:
            self.may_be_visible = False  # what is there is another writer's
            raise
        finally:
            if not is_committed:
                self._upload.abort()

    def _write(self, piece: bytes) -> None:
        self._context.raise_if_cancelled()
        self._sha256.update(piece)
        self._written.update(piece)
        self._upload.write(piece)


@dataclass(frozen=True, slots=True)
class Decoded:
    """What came out of one stored object. `broken` is the decoder's complaint where the envelope did not hold."""

    subject: str
    stored: StoredAnswer
    plain_digest: Digest | None
    plain_bytes: int
    broken: SnapshotDamaged | None = None

    def problem(self, manifest: Manifest) -> SnapshotDamaged | None:
        """Return the error when this is not what the manifest describes; a changed object explains the rest."""
        detail = self.stored.detail
        if not self.stored.finding:
            if self.broken is not None:
                return self.broken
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


def read_plain(
    archive: Archive, manifest: Manifest, write: Write, *, decoder: Decoder, what: str, is_examined: bool = False
) -> Decoded:
    """Push the plain bytes of a stored snapshot to `write`, as `decode_stored`, and raise what is wrong with them.

    `what` tells a person what goes on.
    """
    with archive.context.phase(what, total_bytes=manifest.stored_size_bytes):
        decoded = decode_stored(archive, manifest, write, decoder=decoder, is_examined=is_examined)
    if (problem := decoded.problem(manifest)) is not None:
        raise problem
    return decoded


def decode_stored(
    archive: Archive,
    manifest: Manifest,
    write: Write,
    *,
    decoder: Decoder,
    is_examined: bool = False,
) -> Decoded:
    """Push the plain bytes of a stored snapshot to `write` and return what became of them, unjudged.

    `is_examined`: whoever gets them looks at every record, so the digest of the stored bytes will do, and half a second
    for each GB is saved.

    Raises StoreError, IdentityMissing, DecryptionFailed, UnsupportedFormat, Cancelled and what `write` raises. An
    envelope that is broken is a value, and the rest of the object is read all the same: it says whose fault it is.
    """
    key = archive.layout.data(manifest.snapshot_id)
    url = archive.store.url(key)
    sha256 = hashlib.sha256()
    plain_bytes = 0
    broken: SnapshotDamaged | None = None

    def take(piece: bytes) -> None:
        nonlocal plain_bytes
        if not is_examined:
            sha256.update(piece)
        plain_bytes += len(piece)
        write(piece)

    with archive.store.read(key) as stored:
        chunks = _HashedChunks(archive.context.follow(stored))
        try:
            decoder.decode(
                iter(chunks),
                take,
                stages=manifest.stages,
                subject=url,
                limit_bytes=manifest.database.size_bytes,
            )
        except SnapshotDamaged as error:
            broken = error
        answer = chunks.compare(digest=manifest.stored_digest, size_bytes=manifest.stored_size_bytes)
    plain_digest = None if is_examined else Digest.of_sha256(sha256.digest())
    return Decoded(url, answer, plain_digest, plain_bytes, broken)


@dataclass(frozen=True, slots=True)
class FetchedSnapshot:
    """A plain file with the digest that the manifest names."""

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
) -> FetchedSnapshot:
    """Write the plain snapshot to `destination` (mode 0600), as `etcdutl snapshot restore` takes it, and return it.

    Raises SnapshotDamaged, ObjectMissing and other StoreErrors, IdentityMissing, DecryptionFailed, UnsupportedFormat,
    LocalStorageFull, UsageError (the file exists), Cancelled; then nothing is left at the destination.
    """
    expected_bytes = manifest.database.size_bytes
    with whole_file(files, destination, overwrite=overwrite, expected_bytes=expected_bytes) as part:
        decoded = read_plain(archive, manifest, part.write, decoder=decoder, what="fetching")
    return FetchedSnapshot(destination, decoded.plain_bytes, manifest.plain_digest)
