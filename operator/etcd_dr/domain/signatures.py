"""The format of signed records, and the results of signature checks.

A signature is stored as the last field of the record's JSON object: `…,"signature":"<base64>"}`. It covers the
preceding bytes and the closing brace. Readers without signature support ignore the field, and it can be extracted with
`sed`.

Signatures use the SSHSIG format of `ssh-keygen -Y sign` (OpenSSH's PROTOCOL.sshsig). The namespace is
`etcd-dr:<cluster>/<key relative to the cluster's folder>`, so copying a record to another object key invalidates its
signature.

Signatures are checked only if a signer is trusted (see `adapters/signatures.py`).
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property

from etcd_dr.hints import ShellCommand, hint

SIGNATURE_NAMESPACE_PREFIX = "etcd-dr:"
"""The prefix of all etcd-dr signature namespaces. An `allowed_signers` file can restrict a key to this prefix."""
KEY_TYPES = (
    "ssh-ed25519",
    "sk-ssh-ed25519@openssh.com",
    "ecdsa-sha2-nistp256",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)
ALLOWED_SIGNERS_NAME = "allowed_signers"

START_SIGNING_HINT = hint(
    "To get the command that starts signing, run `etcd-dr status` in the operator's pod or on its machine. See "
    "`etcd-dr docs sign-snapshots`."
)

_SIGNATURE_FIELD = re.compile(rb',"signature":"([A-Za-z0-9+/]{40,8000}={0,2})"\}\Z')


@dataclass(frozen=True)
class SignedRecord:
    """A stored record, split into its body and its binary SSHSIG signature.

    The signature is empty if the record is unsigned.
    """

    body: bytes
    signature: bytes = b""

    @classmethod
    def of(cls, stored: bytes) -> SignedRecord:
        """Split a stored record into body and signature. A malformed signature is treated as part of the body."""
        match = _SIGNATURE_FIELD.search(stored)
        if match is None:
            return cls(stored)
        try:
            return cls(stored[: match.start()] + b"}", base64.b64decode(match[1], validate=True))
        except binascii.Error:
            return cls(stored)

    def to_bytes(self) -> bytes:
        if not self.signature:
            return self.body
        return self.body[:-1] + b',"signature":"' + base64.b64encode(self.signature) + b'"}'

    @cached_property
    def digest(self) -> str:
        """The hexadecimal SHA-256 of the body, which later records use to reference this record."""
        return hashlib.sha256(self.body).hexdigest()


class SignatureStatus(StrEnum):
    """The outcome of checking a record's signature."""

    NOT_CHECKED = "not-asked"
    SIGNED = "signed"
    UNSIGNED = "unsigned"
    UNTRUSTED = "untrusted"
    BROKEN = "broken"


class UncheckedSigning(StrEnum):
    """How a store that has been signed appears to a machine that trusts no signer."""

    CONTINUES = "continues"
    STOPPED = "stopped"
    """The snapshot is unsigned, so the machines that check signatures reject it."""


@dataclass(frozen=True, slots=True)
class SignatureCheck:
    """The status of a record's signature and the identity of its signer.

    `signer` is the name of a trusted signer, or the fingerprint of an untrusted key. `key` is the public key.
    `is_attested` is true if the signature was added after the record was written. If signatures are not checked,
    `signing` is set for a store's newest snapshot, and for every snapshot after the last signed one.
    """

    status: SignatureStatus
    signer: str = ""
    key: str = ""
    is_attested: bool = False
    signing: UncheckedSigning | None = None
    checking_recipients: frozenset[str] = frozenset()
    """The recipients whose key files list this signer. Only a machine with the operator key knows them."""

    @property
    def is_acceptable(self) -> bool:
        """Whether the record can be used without confirmation from the user."""
        return self.status in (SignatureStatus.NOT_CHECKED, SignatureStatus.SIGNED)

    @property
    def signed_by(self) -> str | None:
        return self.signer or None

    @property
    def summary(self) -> str:
        match self.status:
            case SignatureStatus.NOT_CHECKED:
                return "signature not checked (no signer is trusted)"
            case SignatureStatus.SIGNED:
                return f"signed by {self.signer}"
            case SignatureStatus.UNSIGNED:
                return "not signed"
            case SignatureStatus.UNTRUSTED:
                return f"signed by untrusted signer {self.signer}"
            case SignatureStatus.BROKEN:
                return "invalid signature (the record was modified or copied from another location)"


SIGNATURE_NOT_CHECKED = SignatureCheck(SignatureStatus.NOT_CHECKED)
UNSIGNED = SignatureCheck(SignatureStatus.UNSIGNED)


def sign_elsewhere_hint(cluster: str, snapshot_id: str) -> str:
    return hint(
        f"Snapshot {snapshot_id} has no trusted signature and will not be selected automatically for recovery. This "
        "command had no trusted signing key. Sign the snapshot with --identity FILE, or where the operator runs:",
        ShellCommand(f"etcd-dr snapshot sign --cluster {cluster} {snapshot_id}"),
    )


@dataclass(frozen=True, slots=True)
class Signer:
    key: str
    name: str

    @classmethod
    def parse(cls, line: str) -> Signer:
        """Parse a line in OpenSSH `.pub` format, or raise ValueError."""
        key_type, _, rest = line.strip().partition(" ")
        encoded_key, _, comment = rest.strip().partition(" ")
        if "PRIVATE KEY" in line or key_type.startswith(("AGE-SECRET", "-----")):
            raise ValueError("this is a private key; specify the public key, such as `ssh-ed25519 AAAA… operator@prod`")
        if key_type not in KEY_TYPES:
            supported = "ssh-ed25519, ecdsa-sha2-nistp256, or their hardware-backed variants (sk-…)"
            # Do not echo unrecognized input, which may be a secret.
            subject = key_type if re.fullmatch(r"(ssh|ecdsa|sk)-[a-z0-9@.-]{1,60}", key_type) else "this"
            raise ValueError(f"{subject} is not a supported signing key type; use {supported}")
        try:
            blob = base64.b64decode(encoded_key, validate=True)
        except binascii.Error as error:
            raise ValueError(f"the {key_type} key is truncated or is not valid base64") from error
        if not blob.startswith(len(key_type).to_bytes(4, "big") + key_type.encode()):
            raise ValueError(f"the key data is truncated or does not match the key type {key_type}")
        return cls(f"{key_type} {encoded_key}", comment.strip() or fingerprint(blob))

    @property
    def line(self) -> str:
        return self.key if self.name.startswith("SHA256:") else f"{self.key} {self.name}"


def principal(name: str) -> str:
    """Convert a signer's name to a shell-safe `allowed_signers` principal."""
    sanitized = "" if name.startswith("SHA256:") else re.sub(r"[^A-Za-z0-9@._-]+", "-", name).strip("-")
    return sanitized or "etcd-dr"


def fingerprint(blob: bytes) -> str:
    return "SHA256:" + base64.b64encode(hashlib.sha256(blob).digest()).decode().rstrip("=")
