"""The part of a pin that describes which keys were deleted, for data that does not belong to Kubernetes."""

from __future__ import annotations

import re
from typing import Annotated, Self

from pydantic import AfterValidator, Field, NonNegativeInt, PositiveInt

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.manifest import StageFacts

MAX_LOST_PREFIXES = 3
_MAX_PREFIX_CHARACTERS = 120
_SAFE_CHARACTER = re.compile(r"[\w/.:=+,-]")
_SAFE_PREFIX = re.compile(rf"(?!-)({_SAFE_CHARACTER.pattern}|\\x[0-9a-f]{{2}})*")


def format_alert_prefix(prefix: bytes) -> str:
    """Return a prefix in the notation of `--escaped`, shortened if it is too long for a chat message.

    Any etcd client can choose key names, and alerts are rendered as Markdown and pasted into shells. Spaces and most
    punctuation are therefore escaped too.
    """
    text = ""
    for character in prefix.decode(errors="surrogateescape"):
        escaped = character
        if not _SAFE_CHARACTER.match(character) or (character == "-" and not text):
            escaped = "".join(f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape"))
        if len(text) + len(escaped) > _MAX_PREFIX_CHARACTERS:
            break
        text += escaped
    return text


def _validate_prefix(text: str) -> str:
    if len(text) > _MAX_PREFIX_CHARACTERS or not _SAFE_PREFIX.fullmatch(text):
        raise ValueError("must be an escaped key prefix")
    return text


class LostPrefix(StoredRecord):
    """A key prefix that lost many keys."""

    prefix: Annotated[str, AfterValidator(_validate_prefix)] | None = None
    """The prefix in the notation of `--escaped`. Empty if the keys have no common prefix, or None if the snapshot is
    encrypted and `snapshot.plaintext_names` is not set."""
    keys: NonNegativeInt
    """The number of deleted keys."""
    revision: PositiveInt | None = None
    """The last revision before the deletion, or None if it is unknown."""


class KeyLoss(StoredRecord):
    """The deleted keys that are not Kubernetes objects."""

    prefixes: tuple[LostPrefix, ...] = Field(default=(), max_length=MAX_LOST_PREFIXES)
    """The prefixes that lost the most keys, starting with the largest loss."""
    history_id: str | None = None
    """The later snapshot whose history contains the revisions in `prefixes`. Retention keeps it while the pin
    exists."""
    leased_keys: NonNegativeInt = 0
    """The number of deleted keys that are known to have had a lease."""
    other_keys: NonNegativeInt = 0
    """The number of deleted keys that are not counted in any other field."""
    object_keys: NonNegativeInt = 0
    """The number of Kubernetes keys that were deleted in the same period, or 0 if there were only a few."""
    encrypted_names: str | None = Field(default=None, exclude_if=lambda value: value is None)
    """Written by earlier releases in place of `sealed`: the names that `prefixes` omits, separated by newlines, encoded
    with `stages` and then with base64."""
    stages: tuple[StageFacts, ...] = Field(default=(), exclude_if=lambda value: not value)
    """The compression and encryption of `encrypted_names`."""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(entry.prefix for entry in self.prefixes if entry.prefix)

    @property
    def has_hidden_names(self) -> bool:
        return any(entry.prefix is None for entry in self.prefixes)

    def without_names(self) -> Self:
        return self.replace(
            prefixes=tuple(entry.replace(prefix=None) if entry.prefix else entry for entry in self.prefixes)
        )
