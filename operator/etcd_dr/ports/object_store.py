"""Where snapshots are stored: objects under flat keys, who vouches for the small ones, and the
envelope around the large ones.

A store:
- Keys are relative to its root, use `/`, and never begin with one. The store adds nothing to them.
- Reads after a successful write see it (S3 has been strongly consistent since 2020; a directory is).
- An object is visible whole or not at all. An upload that was aborted, or whose process died, is never visible.
- Every lower-level error is translated, also inside iteration: StoreUnreachable, StoreDenied, StoreMisconfigured,
  StoreFull, ObjectMissing, ObjectExists, ObjectLocked, or StoreError. `subject` is `url(key)`.
- Adapters retry transient failures themselves, bounded; what they raise is final for this call.

Signatures of records (domain/signatures.py):
- `place` is where a record lies, from the cluster's name on (`ClusterLayout.place`): a signature holds for one place.
- Keys in files are read once.

The envelope (compress, then encrypt; and back):
- Both directions are pull-from-reader, push-to-writer in one call and one pass, with memory that does not depend on
  the size: that is the shape of the age library, and it needs no thread and no pipe.
- Pieces pushed to `write` have at most some MiB; their borders mean nothing.
- What `chunks` or `write` raise passes through unchanged, whatever library stands in between; so does an exception of
  a signal handler (KeyboardInterrupt among them).

All of them may be called from several threads at once; one Upload belongs to one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from etcd_dr.domain.signatures import NOT_ASKED, SignedRecord, Vouching
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.domain.retention.lifecycle import LifecycleAction
    from etcd_dr.domain.snapshots.hidden import HiddenObject

MAKE_ONE = hint("To create a signing key, run:", ShellCommand("etcd-dr keygen --signing --to signing.key"))
OnOmitted = Callable[[str], object]
Write = Callable[[bytes], object]


class StoreEntry(NamedTuple):
    """`locked_until` is the Object Lock retention, where the store shows it; `modified_at` is aware UTC."""

    key: str
    size_bytes: int
    modified_at: datetime
    locked_until: datetime | None = None


@dataclass(frozen=True, slots=True)
class UnfinishedUpload:
    """An upload that was begun and neither committed nor aborted. `token` is the store's own id for it."""

    key: str
    token: str
    begun_at: datetime


@dataclass(frozen=True, slots=True)
class StoreGuarantees:
    """What this store really does, found by probing once, never assumed.

    `put_if_absent`: two writers of one key have exactly one winner. `detail` says for a person what was seen.
    `can_write` False: these credentials only read.
    """

    put_if_absent: bool
    object_lock: bool
    detail: str
    can_write: bool = True


@dataclass(frozen=True, slots=True)
class PresignedUrl:
    """Lets whoever has it read one object for a while. `ca_bundle` (PEM) is for its server; empty: the system's."""

    url: str = field(repr=False)
    ca_bundle: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class Download:
    """All that another machine needs to fetch one snapshot in clear, and nothing that leads to another one.

    `file_key` is empty where it is not encrypted. `stages` are undone after that, which leaves `size_bytes`.
    """

    presigned: PresignedUrl
    file_key: bytes = field(repr=False)
    stages: tuple[StageFacts, ...]
    size_bytes: int


class Upload(Protocol):
    """One object in the making. Exactly one of `commit` and `abort` ends it; `abort` is safe after a failed `commit`
    and safe to call twice. Memory is bounded whatever the size."""

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append bytes; the buffer may be reused by the caller afterwards. Blocks when the store is slower."""

    def commit(self) -> StoreEntry:
        """Make the object visible, replacing nothing: raises ObjectExists where the store can tell that the key is
        taken (snapshot keys are unique, so this is a bug or an attack, never routine)."""

    def abort(self) -> None:
        """Discard everything. Never raises for a store that is gone: the sweep finds what is left."""


class ObjectStore(Protocol):
    signatures: Signatures
    """How small records are signed here, and whose signatures count; `NO_SIGNATURES` unless whoever
    opened the store says it."""

    def url(self, key: str = "") -> str:
        """Return what a person would call this object or the store itself: `s3://bucket/key`, `file:///dir/key`."""

    def guarantees(self) -> StoreGuarantees:
        """Return what the store guarantees; probed on first use below `.etcd-dr-probe/`, then remembered."""

    def advice(self) -> str:
        """Return what should be set on the store itself, for a person; empty where nothing is known to be wrong, or
        where these credentials may not ask."""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        """Write a small object whole. With `if_absent`, ObjectExists when the key is taken: atomically where
        `guarantees().put_if_absent`, otherwise by looking first, which a racing writer can slip through."""

    def check_writable(self, key: str) -> None:
        """Raise the StoreError that an upload to `key` would raise now. Creates no object, and caches no result."""

    def begin_upload(self, key: str) -> Upload:
        """Begin a large object of unknown size."""

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        """Return a small object whole. Raises StoreError when it is larger than `limit_bytes` (unread)."""

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        """Open an object as an iterator of chunks (up to 1 MiB each). A connection that breaks is resumed or raises
        StoreUnreachable; a short object is never passed off as whole."""

    def head(self, key: str) -> StoreEntry:
        """Return what is known of one object, retention included. Raises ObjectMissing."""

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Return a URL that reads this object without credentials. Raises StoreError where the store has no such."""

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the objects below `prefix` in order of key, paging as needed. `on_omitted` is as in ReadableStore."""

    def list_folders(self, prefix: str) -> Iterator[str]:
        """Yield the names (no slashes) directly below `prefix`, which ends with `/`, that have objects below them."""

    def delete(self, key: str) -> None:
        """Remove one object; missing is success. Raises ObjectLocked when retention or a legal hold forbids it."""

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield uploads below `prefix` that were begun and not ended, by anyone."""

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        """Discard one of them; already gone is success."""

    def close(self) -> None:
        """Release connections. Safe to call twice."""


@runtime_checkable
class BucketStore(Protocol):
    """The additional operations of an object store that can have object versions and lifecycle rules."""

    def is_versioned(self) -> bool | None:
        """Return whether versioning is or was enabled, or None if the credentials cannot find out."""

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        """Yield the folder names directly below `prefix`, including folders in which all objects are hidden."""

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        """Yield the objects below `prefix` that delete markers hide, in key order."""

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        """Return the content of a small hidden object. Raises StoreError if it is larger than `limit_bytes`."""

    def remove_delete_markers(self, hidden: HiddenObject) -> None:
        """Make a hidden object visible again. It is not an error if the markers were already removed."""

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        """Return the enabled expirations and archive transitions whose tag filter matches the objects we write."""


class ReadableStore(Protocol):
    """What is asked of a store that belongs to another tool: the rights to list and to get are
    enough, and nothing here can write."""

    def url(self, key: str = "") -> str: ...

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the objects below `prefix`. Pass the names of hidden files and symbolic links to `on_omitted`."""

    def head(self, key: str) -> StoreEntry: ...

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]: ...

    def presign(self, key: str, *, seconds: int) -> PresignedUrl: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class JudgedObject:
    """Whether a trusted signer signed an object of this size and age, and which others it names."""

    size_bytes: int
    modified_at: datetime
    is_signed: bool
    names: tuple[str, ...] = ()

    def is_still(self, size_bytes: int, modified_at: datetime) -> bool:
        return (self.size_bytes, self.modified_at) == (size_bytes, modified_at)


class Signatures(Protocol):
    @property
    def are_asked_for(self) -> bool:
        """Whether signers are trusted by name. False: `judge` always says that nobody is asked."""

    @property
    def judged(self) -> dict[str, JudgedObject]:
        """What was found of objects that are not to change, by URL (workflows/changes/read.py). It holds for as long as
        the same signers are trusted."""

    @property
    def own_key(self) -> str:
        """The public key that `sign` signs with, as text; empty: there is none, and records stay unsigned."""

    def try_out(self) -> None:
        """Raise what `sign` would raise, before any work is done for it. May ask a person for a
        passphrase, never for a touch."""

    def sign(self, record: bytes, *, place: str) -> bytes:
        """Return the record with our signature in it; as it is where there is no key.

        Raises FileUnreadable, ToolMissing, ToolFailed (a key in hardware or an agent that did not sign).
        """

    def judge(self, record: SignedRecord, *, place: str) -> Vouching:
        """Return who vouches for a record. Never raises for what it holds."""

    def trusts(self, key: str) -> Vouching | None:
        """Return what it means that a record was signed by this public key; None: it is not trusted, or empty."""

    def known_key(self, record: SignedRecord, *, place: str) -> str:
        """Return the public key that signed a record, where it is our own or a trusted one; else empty.

        For what our own signature is going to repeat. Unlike `judge`, it believes nobody where no signer is named.
        """

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        """Return a detached signature, as `ssh-keygen -Y sign -n PURPOSE` writes it. Raises
        ConfigError where there is no key, and as `sign`."""


def no_signing_key() -> ConfigError:
    """Return the error for what cannot be done without a signature."""
    return ConfigError(
        "no signing key is configured",
        subject="trust.signing_key",
        next_step=hint(MAKE_ONE, "Then specify the key with --signing-key signing.key."),
    )


class NoSignatures:
    """Signs nothing and trusts anybody: where nothing is configured."""

    are_asked_for = False
    judged: dict[str, JudgedObject] = {}  # noqa: RUF012 - nothing is judged
    own_key = ""

    def try_out(self) -> None:
        """There is nothing to try."""

    def sign(self, record: bytes, *, place: str) -> bytes:  # noqa: ARG002 - as the contract has it
        return record

    def judge(self, record: SignedRecord, *, place: str) -> Vouching:  # noqa: ARG002 - likewise
        return NOT_ASKED

    def trusts(self, key: str) -> Vouching | None:  # noqa: ARG002 - likewise
        return NOT_ASKED

    def known_key(self, record: SignedRecord, *, place: str) -> str:  # noqa: ARG002 - likewise
        return ""

    def sign_file(self, body: bytes, *, purpose: str) -> str:  # noqa: ARG002 - likewise
        raise no_signing_key()


NO_SIGNATURES = NoSignatures()


class Encoder(Protocol):
    @property
    def stages(self) -> tuple[StageFacts, ...]:
        """What `encode` applies, in order, for the manifest. Empty: stored as it is."""

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        """Push the encoded form of all chunks to `write`."""


class Decoder(Protocol):
    @property
    def has_identities(self) -> bool:
        """Whether encrypted objects can be opened at all."""

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        """Return the key of the one encrypted object that begins with `head`; it opens no other.

        Raises UnsupportedFormat where no identity at hand gives it away, though `decode` may open the object.
        """

    def decompress(self, chunks: Iterator[bytes], *, stage: StageFacts, subject: str) -> Iterator[bytes]:
        """Yield the output of one compression stage, unbuffered and without a size limit.

        Raises SnapshotDamaged or UnsupportedFormat after yielding the output of all earlier chunks.
        """

    def decode(
        self,
        chunks: Iterator[bytes],
        write: Write,
        *,
        stages: tuple[StageFacts, ...],
        subject: str,
        limit_bytes: int,
    ) -> None:
        """Undo `stages` in reverse order and push the plain bytes to `write`, never more than `limit_bytes` of them.

        For a committed snapshot the limit is the manifest's `database.size_bytes`. Besides `zstd` and `age` the stages
        `gzip`, `zlib`, `xz` and `bzip2` are undone, for files that other tools wrote. `subject` names the object for
        errors. Raises IdentityMissing, DecryptionFailed (no identity fits), SnapshotDamaged (envelope broken,
        truncated, followed by other bytes, or larger than the limit), UnsupportedFormat (a stage or a variant of it
        that this version cannot undo). Bytes pushed before an error are not to be trusted.
        """
