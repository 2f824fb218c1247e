"""Reads the signers that key files list, and derives signing keys from age identities.

A *signer comment* in an identity file or a signing key file lists a trusted public key, and makes signatures mandatory
for every user of that file. The comment is not kept in the store, because anyone with write access could delete it there.

A signing key is derived from an identity with HKDF, which cannot be reversed. The operator can therefore sign with the
derived key, but cannot decrypt. The derivation is part of the stored format (docs/stored-format.md).

Unreadable files are skipped. They are reported when a command needs them to decrypt or to sign.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.domain.key_text import IdentityEntry, decode_key_file, find_identity_entries
from etcd_dr.domain.signatures import Signer
from etcd_dr.domain.text import as_utf8
from etcd_dr.input_files import read_input_file

if TYPE_CHECKING:
    from etcd_dr.adapters.signing_key import Ed25519SigningKey

_MAX_FILE_BYTES = 1 << 20
_DERIVATION_INFO = b"etcd-dr signing key v1"
_COMMENT_LABEL = "etcd-dr signer:"
_SIGNER_COMMENT = re.compile(
    rf"{_COMMENT_LABEL}\s+(ssh-ed25519)\s+(AAAAC3NzaC1lZDI1NTE5[A-Za-z0-9+/]{{48}})(?: for (age1[a-z0-9]+))?"
)


@dataclass(frozen=True, slots=True)
class SignerFile:
    """The content of a key file that concerns signatures."""

    path: Path
    requires_signatures: bool = False
    listed_keys: Mapping[str, str] = field(default_factory=dict)
    """Maps each listed public key to the recipient of the identity that it is derived from, if the file states it."""
    identities: tuple[IdentityEntry, ...] = ()
    """The secret age identities. A plugin's identity is omitted, because it may only refer to a hardware key."""

    def derive_keys(self) -> tuple[Ed25519SigningKey, ...]:
        return tuple(derive_signing_key(identity.text) for identity in self.identities)

    def signers(self) -> tuple[Signer, ...]:
        """Return the listed signers and the derived signers, named after the file."""
        keys = (*self.listed_keys, *(key.public_key for key in self.derive_keys()))
        return tuple(Signer(key, self.path.name) for key in dict.fromkeys(keys))


def read_key_file(path: Path) -> SignerFile:
    try:
        return parse_key_file(read_input_file(path, limit_bytes=_MAX_FILE_BYTES), path)
    except OSError:
        return SignerFile(path)


def parse_key_file(body: bytes, path: Path) -> SignerFile:
    decoded = decode_key_file(body)
    # For a signing key, `decode_key_file` returns only the key.
    text = as_utf8(body).decode(errors="replace") if "PRIVATE KEY-----" in decoded else decoded
    entries = find_identity_entries(decoded)
    return SignerFile(
        path,
        requires_signatures=_COMMENT_LABEL in text,
        listed_keys={f"{kind} {key}": recipient for kind, key, recipient in _SIGNER_COMMENT.findall(text)},
        identities=tuple(entry for entry in entries if entry.text.startswith("AGE-SECRET-KEY-")),
    )


def derive_signing_key(identity: str) -> Ed25519SigningKey:
    """Return the signing key of an age identity, which is given in uppercase."""
    # cryptography is slow to import, and commands without an identity do not need it.
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey  # noqa: PLC0415
    from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF  # noqa: PLC0415

    from etcd_dr.adapters.signing_key import Ed25519SigningKey  # noqa: PLC0415

    seed = HKDF(SHA256(), length=32, salt=None, info=_DERIVATION_INFO).derive(identity.encode())
    return Ed25519SigningKey(Ed25519PrivateKey.from_private_bytes(seed))


def format_signer_comments(public_keys: Iterable[str]) -> str:
    return "".join(f"# {_COMMENT_LABEL} {key}\n" for key in public_keys)


def format_operator_key(key: Ed25519SigningKey, recipients_by_key: Mapping[str, str]) -> str:
    """Return the content of the operator's key file, which lists its own public key first.

    The comments follow the key, because ssh-keygen rejects a file that starts with a comment.
    """
    ordered = {key.public_key: "", **recipients_by_key}
    lines = (f"{public_key} for {recipient}" if recipient else public_key for public_key, recipient in ordered.items())
    return key.private_text + format_signer_comments(lines)


def add_signer_comments(file: SignerFile, public_keys: Sequence[str]) -> bool:
    """Append the missing signer comments to an identity file, and return whether the file now lists all the keys.

    The existing content is never rewritten, because the file may be the only copy of the identity.
    """
    missing = [key for key in public_keys if key not in file.listed_keys]
    if not missing:
        return True
    try:
        if not file.path.is_file() or b"\0" in (body := file.path.read_bytes()):  # a pipe, or UTF-16
            return False
        with file.path.open("a", encoding="ascii") as stream:
            stream.write(("" if body.endswith(b"\n") else "\n") + format_signer_comments(missing))
            stream.flush()
            os.fsync(stream.fileno())
    except OSError:
        return False
    return True
