"""Protocols for the object stores that contain snapshots.

- Keys are relative to the store's root, use `/` as the separator and have no leading slash. The store adds no prefix.
- Stores have read-after-write consistency, which S3 has provided since 2020.
- Writes are atomic. An aborted or interrupted upload is never visible.
- All failures, including those during iteration, raise StoreUnreachable, StoreDenied, StoreMisconfigured, StoreFull,
  ObjectMissing, ObjectExists, ObjectLocked or StoreError, with `url(key)` as `subject`.
- Adapters retry transient failures a limited number of times before they raise an error.
- Stores are thread-safe, but each `Upload` belongs to one thread.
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
    """The metadata of a stored object.

    `modified_at` is an aware UTC datetime. `locked_until` is the end of the Object Lock retention, if the store reports
    it.
    """

    key: str
    size_bytes: int
    modified_at: datetime
    locked_until: datetime | None = None


@dataclass(frozen=True, slots=True)
class UnfinishedUpload:
    """An upload that was started but neither committed nor aborted. `token` is the store's upload ID."""

    key: str
    token: str
    begun_at: datetime


@dataclass(frozen=True, slots=True)
class StoreGuarantees:
    """The capabilities of a store, as determined by probing it.

    `put_if_absent` means that exactly one of several concurrent writers can create a key. `detail` is a human-readable
    summary of the probe. `can_write` is false for read-only credentials.
    """

    put_if_absent: bool
    object_lock: bool
    detail: str
    can_write: bool = True


@dataclass(frozen=True, slots=True)
class PresignedUrl:
    """A URL that grants temporary read access to one object.

    `ca_bundle` contains the server's CA certificates in PEM format. If it is empty, the system's bundle is used.
    """

    url: str = field(repr=False)
    ca_bundle: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class Download:
    """The information that another machine needs to download and decrypt one snapshot, without access to any other.

    `file_key` is empty for an unencrypted snapshot. `stages` are decoded after decryption, and `size_bytes` is the size
    of the result.
    """

    presigned: PresignedUrl
    file_key: bytes = field(repr=False)
    stages: tuple[StageFacts, ...]
    size_bytes: int


class Upload(Protocol):
    """A streaming upload of one object, with bounded memory use.

    Finish it with either `commit` or `abort`. `abort` is safe to call twice and after a failed `commit`.
    """

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append bytes, blocking if the store cannot keep up. The caller can reuse the buffer afterward."""

    def commit(self) -> StoreEntry:
        """Make the object visible.

        Raises ObjectExists if the store detects that the key is taken. Snapshot keys are unique, so this indicates a
        bug or an attack.
        """

    def abort(self) -> None:
        """Discard the upload. If the store is unreachable, no error is raised and a later sweep removes the parts."""


class ObjectStore(Protocol):
    signatures: Signatures
    """Signs and verifies the records in this store. Defaults to `NO_SIGNATURES`."""

    def url(self, key: str = "") -> str:
        """Return the display URL of an object or of the store, such as `s3://bucket/key` or `file:///dir/key`."""

    def guarantees(self) -> StoreGuarantees:
        """Return the store's capabilities. They are probed under `.etcd-dr-probe/` on first use and then cached."""

    def advice(self) -> str:
        """Return a recommendation for the store's own settings.

        The result is empty if no problem is known or the credentials cannot read the settings.
        """

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        """Write a small object.

        With `if_absent`, ObjectExists is raised if the key is taken. That check is atomic only if
        `guarantees().put_if_absent` is true.
        """

    def check_writable(self, key: str) -> None:
        """Raise the StoreError that an upload to `key` would raise now. Creates no object, and caches no result."""

    def begin_upload(self, key: str) -> Upload:
        """Start uploading a large object of unknown size."""

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        """Return the contents of a small object. Raises StoreError without reading it if it exceeds `limit_bytes`."""

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        """Open an object as an iterator of chunks of up to 1 MiB.

        A broken connection is resumed or raises StoreUnreachable, so the data is never silently truncated.
        """

    def head(self, key: str) -> StoreEntry:
        """Return an object's metadata, including its retention, or raise ObjectMissing."""

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Return a URL for reading the object without credentials, or raise StoreError if that is unsupported."""

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield all objects under `prefix` in key order. For `on_omitted`, see `ReadableStore.list`."""

    def list_folders(self, prefix: str) -> Iterator[str]:
        """Yield the names, without slashes, of the non-empty folders directly under `prefix`, which must end with
        `/`.
        """

    def delete(self, key: str) -> None:
        """Delete an object if it exists. Raises ObjectLocked if retention or a legal hold protects it."""

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield the unfinished uploads under `prefix`, including those of other clients."""

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        """Discard an unfinished upload if it still exists."""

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
    """Read-only access to another tool's store, which requires only list and get permissions."""

    def url(self, key: str = "") -> str: ...

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the objects below `prefix`. Pass the names of hidden files and symbolic links to `on_omitted`."""

    def head(self, key: str) -> StoreEntry: ...

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]: ...

    def presign(self, key: str, *, seconds: int) -> PresignedUrl: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class JudgedObject:
    """The cached result of checking whether an object has a trusted signature.

    The result is valid while the object's size and modification time are unchanged. `names` lists the other objects
    that it refers to.
    """

    size_bytes: int
    modified_at: datetime
    is_signed: bool
    names: tuple[str, ...] = ()

    def is_still(self, size_bytes: int, modified_at: datetime) -> bool:
        return (self.size_bytes, self.modified_at) == (size_bytes, modified_at)


class Signatures(Protocol):
    """Signs and verifies stored records (see `domain/signatures.py`).

    A signature is valid only for one `record_path`, which starts at the cluster name. Key files are read once. All
    methods are thread-safe.
    """

    @property
    def are_asked_for(self) -> bool:
        """Whether trusted signers are configured. If not, `verify` reports that no signature is required."""

    @property
    def judged(self) -> dict[str, JudgedObject]:
        """Cached signature checks of immutable objects, keyed by URL.

        The entries remain valid as long as the trusted signers do not change.
        """

    @property
    def own_key(self) -> str:
        """The public key of the signing key, or an empty string if records are not signed."""

    def try_out(self) -> None:
        """Raise any error that `sign` would raise, so that a command can fail early.

        This may prompt for a passphrase, but never requires touching a hardware token.
        """

    def sign(self, record: bytes, *, place: str) -> bytes:
        """Return the record with an embedded signature, or unchanged if there is no signing key.

        Raises ToolFailed if a hardware token or an SSH agent fails to sign. Can also raise FileUnreadable or
        ToolMissing.
        """

    def judge(self, record: SignedRecord, *, place: str) -> Vouching:
        """Check a record's signature against the trusted signers. Malformed records never cause an exception."""

    def trusts(self, key: str) -> Vouching | None:
        """Return the check result for a record signed by this public key, or None if the key is untrusted or empty."""

    def known_key(self, record: SignedRecord, *, place: str) -> str:
        """Return the public key that signed a record if it is the local key or a trusted key, or else an empty string.

        Use this before signing data that is derived from the record. Unlike `verify`, it does not accept arbitrary
        records when no signers are configured.
        """

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        """Return a detached signature in the format of `ssh-keygen -Y sign -n PURPOSE`.

        Raises ConfigError if there is no signing key, in addition to the errors of `sign`.
        """


def no_signing_key() -> ConfigError:
    return ConfigError(
        "no signing key is configured",
        subject="trust.signing_key",
        next_step=hint(MAKE_ONE, "Then specify the key with --signing-key signing.key."),
    )


class NoSignatures:
    """The default `Signatures` implementation, which signs nothing and accepts every record."""

    are_asked_for = False
    judged: dict[str, JudgedObject] = {}  # noqa: RUF012 - The cache stays empty.
    own_key = ""

    def try_out(self) -> None:
        pass

    def sign(self, record: bytes, *, place: str) -> bytes:  # noqa: ARG002
        return record

    def judge(self, record: SignedRecord, *, place: str) -> Vouching:  # noqa: ARG002
        return NOT_ASKED

    def trusts(self, key: str) -> Vouching | None:  # noqa: ARG002
        return NOT_ASKED

    def known_key(self, record: SignedRecord, *, place: str) -> str:  # noqa: ARG002
        return ""

    def sign_file(self, body: bytes, *, purpose: str) -> str:  # noqa: ARG002
        raise no_signing_key()


NO_SIGNATURES = NoSignatures()


class Encoder(Protocol):
    """Compresses and then encrypts a stream.

    - Each call makes one pass from `chunks` to `write` in constant memory. This matches the API of the age library, so
      it needs no thread or pipe.
    - Output chunks are at most a few MiB, and their boundaries are arbitrary.
    - Exceptions from `chunks`, `write` or a signal handler, including KeyboardInterrupt, propagate unchanged.
    - All methods are thread-safe.
    """

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        """The stages that `encode` applies, in order, for the manifest. Empty if the data is stored unchanged."""

    def encode(self, chunks: Iterator[bytes], write: Write) -> None:
        """Encode the chunks and pass the output to `write`."""


class Decoder(Protocol):
    """Decrypts and decompresses a stream, with the same streaming and threading guarantees as `Encoder`."""

    @property
    def has_identities(self) -> bool:
        """Whether any private key is available for decryption."""

    def file_key(self, head: bytes, *, subject: str) -> bytes:
        """Return the age file key of the object that starts with `head`. The key decrypts only that object.

        Raises UnsupportedFormat if no available identity can export the key, even though `decode` may still work.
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
        """Decode `stages` in reverse order, and pass at most `limit_bytes` of output to `write`.

        For a committed snapshot, the limit is the manifest's `database.size_bytes`. The supported stages are `zstd` and
        `age`, plus `gzip`, `zlib`, `xz` and `bzip2` for files from other tools. `subject` identifies the object in
        errors. Discard the output after any of these errors:

        - IdentityMissing or DecryptionFailed, if no identity is available or none matches.
        - SnapshotDamaged, if the data is corrupt, is truncated, has trailing bytes or exceeds the limit.
        - UnsupportedFormat, if this release cannot decode a stage.
        """
