"""Who vouches for a record in the store: where its signature stands, what it is about, and what comes of judging it.

- The signature is the last member of the JSON object: `…,"signature":"<base64>"}`. What is signed are the bytes before
  it and the closing brace, so one object holds both, a reader that knows nothing of signatures passes over it, and
  `sed` takes it out.
- It is a signature as `ssh-keygen -Y sign` makes it (SSHSIG, OpenSSH's PROTOCOL.sshsig), and holds for one place alone:
  its namespace is `etcd-dr:<cluster>/<key below the cluster's folder>`. A record that was copied elsewhere is not
  signed there.
- Digests prove that bytes did not change. Only this proves who wrote them.
- Nothing is judged where no signer is trusted by name: then all is as it was before there were signatures.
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

NAMESPACE = "etcd-dr:"
"""What the namespaces of our signatures begin with; a key can be bound to it in an `allowed_signers` file."""
KEY_TYPES = (
    "ssh-ed25519",
    "sk-ssh-ed25519@openssh.com",
    "ecdsa-sha2-nistp256",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)
"""The keys that sign, as OpenSSH calls them; those that begin with `sk-` live in hardware."""
SIGNERS_NAME = "allowed_signers"
"""What the file is called in which `ssh-keygen -Y verify` looks up whose signature counts."""

_MEMBER = re.compile(rb',"signature":"([A-Za-z0-9+/]{40,8000}={0,2})"\}\Z')


@dataclass(frozen=True)
class SignedRecord:
    """A record as it is stored, taken apart. `signature` is the binary form of SSHSIG; empty: there is none."""

    body: bytes
    signature: bytes = b""

    @classmethod
    def of(cls, stored: bytes) -> SignedRecord:
        """Return the record that `stored` holds. What only looks like a signature is left in the body."""
        found = _MEMBER.search(stored)
        if found is None:
            return cls(stored)
        try:
            return cls(stored[: found.start()] + b"}", base64.b64decode(found[1], validate=True))
        except binascii.Error:
            return cls(stored)

    def stored(self) -> bytes:
        """Return the one object that holds both."""
        if not self.signature:
            return self.body
        return self.body[:-1] + b',"signature":"' + base64.b64encode(self.signature) + b'"}'

    @cached_property
    def digest(self) -> str:
        """What a later record names this one by: SHA-256 of what is signed, as hex."""
        return hashlib.sha256(self.body).hexdigest()


class Standing(StrEnum):
    """What is known of who wrote a record."""

    NOT_ASKED = "not-asked"
    SIGNED = "signed"
    UNSIGNED = "unsigned"
    UNTRUSTED = "untrusted"
    BROKEN = "broken"


@dataclass(frozen=True, slots=True)
class Vouching:
    """`signer` is the name of a trusted signer, else the fingerprint of the key that signed; `key` its public key as
    text. `is_later`: somebody looked at it and vouched for it after it was written."""

    standing: Standing
    signer: str = ""
    key: str = ""
    is_later: bool = False

    @property
    def is_enough(self) -> bool:
        """Whether what it is about may be used without asking a person."""
        return self.standing in (Standing.NOT_ASKED, Standing.SIGNED)

    @property
    def signed_by(self) -> str | None:
        """The name, for documents, in which what is not known is null."""
        return self.signer or None

    @property
    def summary(self) -> str:
        """What a person reads."""
        match self.standing:
            case Standing.NOT_ASKED:
                return "signature not checked (no trusted signers are configured)"
            case Standing.SIGNED:
                return f"signed by {self.signer}"
            case Standing.UNSIGNED:
                return "not signed"
            case Standing.UNTRUSTED:
                return f"signed by untrusted signer {self.signer}"
            case Standing.BROKEN:
                return "invalid signature (the record was modified or copied from another location)"


NOT_ASKED = Vouching(Standing.NOT_ASKED)
UNSIGNED = Vouching(Standing.UNSIGNED)


def sign_it_elsewhere(cluster: str, snapshot_id: str) -> str:
    """Return what is to be done about a snapshot that was saved here, where signers are trusted and
    our key is none of theirs."""
    return hint(
        f"Snapshot {snapshot_id} has no trusted signature and will not be selected automatically for recovery. This "
        "machine has no trusted signing key. Sign the snapshot on a machine that has the key:",
        ShellCommand(f"etcd-dr snapshot sign --cluster {cluster} {snapshot_id}"),
    )


@dataclass(frozen=True, slots=True)
class Signer:
    """A key whose signatures count: `ssh-ed25519 AAAA…`, and the name that its line gives it."""

    key: str
    name: str

    @classmethod
    def parse(cls, line: str) -> Signer:
        """Return the signer of a line as a `.pub` file has it; without a comment the name is the fingerprint.

        Raises ValueError for another kind of key, a private one, and what is no key.
        """
        kind, _, rest = line.strip().partition(" ")
        text, _, comment = rest.strip().partition(" ")
        if "PRIVATE KEY" in line or kind.startswith(("AGE-SECRET", "-----")):
            raise ValueError("this is a private key; specify the public key, such as `ssh-ed25519 AAAA… operator@prod`")
        if kind not in KEY_TYPES:
            known = "ssh-ed25519, ecdsa-sha2-nistp256, or their hardware-backed variants (sk-…)"
            what = kind if re.fullmatch(r"(ssh|ecdsa|sk)-[a-z0-9@.-]{1,60}", kind) else "this"  # which may be a secret
            raise ValueError(f"{what} is not a supported signing key type; use {known}")
        try:
            blob = base64.b64decode(text, validate=True)
        except binascii.Error as error:
            raise ValueError(f"the {kind} key is truncated or is not valid base64") from error
        if not blob.startswith(len(kind).to_bytes(4, "big") + kind.encode()):
            raise ValueError(f"the key data is truncated or does not match the key type {kind}")
        return cls(f"{kind} {text}", comment.strip() or fingerprint(blob))

    @property
    def line(self) -> str:
        """The key with its name, where it has one, as a `.pub` file and `trust.signers` have it."""
        return self.key if self.name.startswith("SHA256:") else f"{self.key} {self.name}"


def principal(name: str) -> str:
    """Return a signer's name as `allowed_signers` and every shell take it for a name; of a key
    without one it is etcd-dr."""
    plain = "" if name.startswith("SHA256:") else re.sub(r"[^A-Za-z0-9@._-]+", "-", name).strip("-")
    return plain or "etcd-dr"


def fingerprint(blob: bytes) -> str:
    """Return what `ssh-keygen -l` calls a public key: `SHA256:…`."""
    return "SHA256:" + base64.b64encode(hashlib.sha256(blob).digest()).decode().rstrip("=")
