"""Whose keys are at hand, by the public halves of identity files, and whose will be needed: for what
is said before anything is opened.

- Nothing is refused here. A file that does not tell its public half (it has a passphrase, or belongs to a plug-in) is
  named as such, and one that is not on this machine is not at hand; `codec.age` says what is wrong with either when it
  is used.
- `snapshot list` asks this, so of the codec nothing is loaded.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.domain.snapshots.keys import KeysAtHand
from etcd_dr.domain.text import as_utf8

if TYPE_CHECKING:
    from etcd_dr.config.model import EncryptionSection

_MOST_BYTES = 1 << 20


def known_keys(encryption: EncryptionSection) -> KeysAtHand:
    """Return the recipients that the identity files belong to, the files of which that is not known, and whom the next
    snapshot is encrypted to."""
    recipients: set[str] = set()
    untold: list[str] = []
    for path in encryption.identity_files:
        try:
            recipients.update(_recipients(path))
        except FileNotFoundError:
            continue
        except (OSError, ValueError):
            untold.append(str(path))
    return KeysAtHand(
        frozenset(recipients), tuple(untold), _configured(encryption) if encryption.enabled else frozenset()
    )


def _configured(encryption: EncryptionSection) -> frozenset[str]:
    """Return the recipients as snapshots name them; none where one is no recipient, which may be a
    secret in the wrong place."""
    said = list(encryption.recipients)
    try:
        for path in encryption.recipients_files:
            said += _lines(_text(path))
    except OSError:
        return frozenset()
    found = {" ".join(each.split()[:2]) if each.startswith("ssh-") else each.lower() for each in map(str.strip, said)}
    return frozenset(found) if all(each.startswith(("age1", "ssh-")) for each in found) else frozenset()


def _text(path: Path) -> str:
    with path.open("rb") as file:
        return as_utf8(file.read(_MOST_BYTES)).decode("utf-8", errors="replace")


def _lines(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]


def _recipients(path: Path) -> Iterator[str]:
    """Yield the public half of each key. Raises OSError, and ValueError where one is not told."""
    text = _text(path)
    if "-----BEGIN" in text and "PRIVATE KEY-----" in text:
        yield _ssh_recipient(text)
        return
    from pyrage import IdentityError, x25519  # noqa: PLC0415 - only where there is a file to read

    lines = _lines(text)
    if not lines:
        raise ValueError("the file contains no identities")
    for line in lines:
        try:
            yield str(x25519.Identity.from_str(line).to_public())
        except IdentityError:
            raise ValueError(
                "cannot derive the recipient from this identity"
            ) from None  # the library may quote the secret


def _ssh_recipient(text: str) -> str:
    """Return the public half of an SSH key, which OpenSSH writes in clear before the private one (PROTOCOL.key)."""
    from etcd_dr.adapters.sshsig import key_text, public_half  # noqa: PLC0415 - most keys are age's own

    if "BEGIN OPENSSH" not in text:
        return _recipient_of_pem(text)
    body = base64.b64decode("".join(line for line in text.splitlines() if line and not line.startswith("-----")))
    return key_text(public_half(body)[1])


def _recipient_of_pem(text: str) -> str:
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - heavy, and few keys are written so
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    try:
        key = serialization.load_pem_private_key(text.encode(), password=None)
    except (TypeError, UnsupportedAlgorithm):
        raise ValueError("the key is protected by a passphrase or has an unsupported type") from None
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return public.decode("ascii")
