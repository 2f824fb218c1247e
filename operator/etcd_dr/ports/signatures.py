"""The protocol for signing and verifying stored records, and its no-op implementation."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from etcd_dr.domain.signatures import NOT_ASKED, SignedRecord, Vouching
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

MAKE_ONE = hint("To create a signing key, run:", ShellCommand("etcd-dr keygen --signing --to signing.key"))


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
