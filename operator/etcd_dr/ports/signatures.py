"""The protocol for signing and verifying stored records, and its no-op implementation."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, START_SIGNING_HINT, SignatureCheck, SignedRecord, Signer
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

CREATE_SIGNING_KEY_HINT = hint(
    "To create a signing key, run:", ShellCommand("etcd-dr config keygen --signing --to signing.key")
)


@dataclass(frozen=True, slots=True)
class CachedSignatureCheck:
    """The cached result of checking whether an object has a trusted signature.

    The result is valid as long as the object's size and modification time are unchanged. `names` lists the other
    objects that the checked object refers to.
    """

    size_bytes: int
    modified_at: datetime
    is_signed: bool
    names: tuple[str, ...] = ()

    def matches(self, size_bytes: int, modified_at: datetime) -> bool:
        return (self.size_bytes, self.modified_at) == (size_bytes, modified_at)


class Signatures(Protocol):
    """Signs and verifies stored records (see `domain/signatures.py`).

    A signature is valid only for one `record_path`, which is the record's path in the store, beginning with the cluster
    name. Key files are read only once. All methods are thread-safe.

    If an identity file has no signer comment, the store determines whether its key is in use. The first use of any
    member can then raise StoreError.
    """

    @property
    def signers(self) -> tuple[Signer, ...]:
        """The trusted signers, including the local key. The tuple is empty if signatures are not required."""

    @property
    def expects_encryption(self) -> bool:
        """Whether an unencrypted snapshot that follows encrypted ones is untrusted, unless it has a trusted signature."""

    @property
    def are_required(self) -> bool:
        """Whether signatures are required, which is the case if trusted signers are configured."""

    @property
    def check_cache(self) -> dict[str, CachedSignatureCheck]:
        """Cached signature checks of immutable objects, keyed by URL.

        The entries remain valid as long as the trusted signers do not change.
        """

    @property
    def public_key(self) -> str:
        """The signer's public key, or an empty string if signing is disabled."""

    def check_can_sign(self) -> None:
        """Check that records can be signed, so that a command can fail early.

        Raises the same errors as `sign`. May prompt for a passphrase, but never requires touching a hardware token.
        """

    def sign(self, record: bytes, *, record_path: str) -> bytes:
        """Return the record with an embedded signature, or unchanged if there is no signing key.

        Raises ToolFailed if a hardware token or an SSH agent fails to sign. Can also raise FileUnreadable or
        ToolMissing.
        """

    def verify(self, record: SignedRecord, *, record_path: str) -> SignatureCheck:
        """Check a record's signature against the trusted signers. Malformed records never cause an exception."""

    def trusts(self, key: str) -> SignatureCheck | None:
        """Return the verification result for records signed with `key`.

        Returns None if the public key is untrusted or empty.
        """

    def known_key(self, record: SignedRecord, *, record_path: str) -> str:
        """Return the public key that signed a record, or an empty string if the key is unknown.

        Known keys are the local signing key and the trusted keys. Use this method instead of `verify` before signing
        data derived from the record, because `verify` accepts every record if no trusted signers are configured.
        """

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        """Return a detached signature in the format of `ssh-keygen -Y sign -n PURPOSE`.

        Raises the same errors as `sign`, plus ConfigError if there is no signing key.
        """


def no_signing_key_error() -> ConfigError:
    return ConfigError(
        "no signing key is configured",
        subject="trust.signing_key",
        next_step=hint(
            "If the store is signed, specify your key with --identity FILE, or a separate key with --signing-key FILE.",
            START_SIGNING_HINT,
        ),
    )


class NoSignatures:
    """The default `Signatures` implementation, which signs nothing and accepts every record."""

    are_required = False
    signers: tuple[Signer, ...] = ()
    check_cache: dict[str, CachedSignatureCheck] = {}  # noqa: RUF012 - The cache stays empty.
    public_key = ""

    def __init__(self, *, expects_encryption: bool = False) -> None:
        self.expects_encryption = expects_encryption

    def check_can_sign(self) -> None:
        pass

    def sign(self, record: bytes, *, record_path: str) -> bytes:
        return record

    def verify(self, record: SignedRecord, *, record_path: str) -> SignatureCheck:
        return SIGNATURE_NOT_CHECKED

    def trusts(self, key: str) -> SignatureCheck | None:
        return SIGNATURE_NOT_CHECKED

    def known_key(self, record: SignedRecord, *, record_path: str) -> str:
        return ""

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        raise no_signing_key_error()


NO_SIGNATURES = NoSignatures()
