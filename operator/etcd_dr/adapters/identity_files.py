"""Determine which encryption keys are available, without decrypting anything.

This module does not raise errors for unusable identity files. `codec.age` reports them when they are used. To keep
`snapshot list` fast, this module does not import the codec.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from pyrage import IdentityError, x25519

from etcd_dr.domain.key_text import IdentityEntry, decode_key_file, find_identity_entries
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.text import as_utf8
from etcd_dr.input_files import read_input_file

if TYPE_CHECKING:  # `snapshot list` avoids loading the configuration models
    from etcd_dr.config.model import EncryptionSection

_MAX_FILE_BYTES = 1 << 20


def known_keys(encryption: EncryptionSection) -> AvailableKeys:
    """Return the public keys of the available identities, along with the configured recipients.

    If no public key can be derived from an identity file, as with an age plugin identity, the result lists the path of
    the file instead.
    """
    recipients: set[str] = set()
    unidentified_files: list[str] = []
    for path in encryption.identity_files:
        try:
            recipients.update(_derive_recipients(path))
        except FileNotFoundError:
            continue
        except (OSError, ValueError):
            unidentified_files.append(str(path))
    return AvailableKeys(
        frozenset(recipients),
        tuple(unidentified_files),
        _configured_recipients(encryption) if encryption.enabled else frozenset(),
    )


def recipient_of(identity: IdentityEntry) -> str:
    """Return an identity's recipient. For a post-quantum key, that is the one in the file's comment, if any."""
    try:
        return str(x25519.Identity.from_str(identity.text).to_public())
    except IdentityError:
        return identity.recipient


def _configured_recipients(encryption: EncryptionSection) -> frozenset[str]:
    """Return the configured encryption recipients, formatted as they appear in snapshot manifests.

    Returns an empty set if a recipients file is unreadable. The set is also empty if any entry is invalid, because that
    entry could be a secret that was added by mistake.
    """
    entries = list(encryption.recipients)
    try:
        for path in encryption.recipients_files:
            entries += _content_lines(_read_text(path))
    except OSError:
        return frozenset()
    recipients = frozenset(_normalize_recipient(entry.strip()) for entry in entries)
    if all(recipient.startswith(("age1", "ssh-")) for recipient in recipients):
        return recipients
    return frozenset()


def _normalize_recipient(text: str) -> str:
    if text.startswith("ssh-"):
        return " ".join(text.split()[:2])  # drop the key comment
    return text.lower()


def _read_text(path: Path) -> str:
    return as_utf8(read_input_file(path, limit_bytes=_MAX_FILE_BYTES)).decode("utf-8", errors="replace")


def _content_lines(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]


def _derive_recipients(path: Path) -> Iterator[str]:
    text = decode_key_file(read_input_file(path, limit_bytes=_MAX_FILE_BYTES))
    if "-----BEGIN" in text and "PRIVATE KEY-----" in text:
        yield _ssh_recipient(text)
        return
    entries = find_identity_entries(text)
    if not entries:
        raise ValueError("the file contains no identities")
    for entry in entries:
        try:
            yield str(x25519.Identity.from_str(entry.text).to_public())
        except IdentityError:
            # Suppress the original error, because its message may contain the private key.
            raise ValueError("cannot derive the recipient from this identity") from None


def _ssh_recipient(text: str) -> str:
    """Return the public key that corresponds to an SSH private key.

    The OpenSSH private key format includes an unencrypted copy of the public key (PROTOCOL.key).
    """
    from etcd_dr.adapters.sshsig import format_public_key, parse_private_key_header  # noqa: PLC0415 - loads cryptography

    if "BEGIN OPENSSH" not in text:
        return _pem_recipient(text)
    body = base64.b64decode("".join(line for line in text.splitlines() if line and not line.startswith("-----")))
    return format_public_key(parse_private_key_header(body)[1])


def _pem_recipient(text: str) -> str:
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - cryptography is slow to load
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    try:
        key = serialization.load_pem_private_key(text.encode(), password=None)
        public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    except (TypeError, UnsupportedAlgorithm):
        raise ValueError("the key is protected by a passphrase or has an unsupported type") from None
    return public.decode("ascii")
