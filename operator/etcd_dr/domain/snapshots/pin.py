"""Pins, which exempt snapshots from retention."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AwareDatetime, BeforeValidator, Field, ValidationError

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.sealed import SealableRecord
from etcd_dr.domain.snapshots.key_loss import KeyLoss

_NAMESPACE = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")  # An RFC 1123 label.
_MAX_NAMESPACES = 3


def is_namespace(name: object) -> bool:
    """Return whether `name` is a valid Kubernetes namespace name, and therefore safe to use in a shell command."""
    return isinstance(name, str) and _NAMESPACE.fullmatch(name) is not None


def sanitize_namespaces(value: Any) -> tuple[str, ...]:
    """Return the first few valid namespace names from an untrusted list.

    Invalid names are silently dropped to prevent shell injection. Raising an error would let an attacker hide a mass
    deletion by invalidating its record.
    """
    return tuple(filter(is_namespace, value))[:_MAX_NAMESPACES] if isinstance(value, list | tuple) else ()


def _parse_key_loss(value: Any) -> KeyLoss | None:
    """Ignore invalid details, so that they cannot hide the mass deletion itself."""
    try:
        return KeyLoss.model_validate(value)
    except ValidationError:
        return None


class KeyCountDrop(SealableRecord):
    """The number of keys before and after a mass deletion, with the time of each count. `namespaces` lists the
    namespaces that lost the most keys, starting with the largest loss. It is empty until a snapshot of the remaining
    data exists, and if the names are encrypted."""

    keys_before: int
    before_at: AwareDatetime
    keys_after: int
    at: AwareDatetime
    namespaces: Annotated[tuple[str, ...], BeforeValidator(sanitize_namespaces)] = ()
    key_loss: Annotated[KeyLoss | None, BeforeValidator(_parse_key_loss)] = Field(
        default=None, exclude_if=lambda value: value is None
    )
    """The deleted keys that are not Kubernetes objects, or None if no such keys are known."""

    def without_names(self) -> KeyCountDrop:
        return self.replace(sealed=None, namespaces=(), key_loss=self.key_loss and self.key_loss.without_names())

    @property
    def lost(self) -> int:
        return self.keys_before - self.keys_after

    @property
    def percent(self) -> float:
        return 100.0 * self.lost / self.keys_before if self.keys_before else 0.0


class Pin(StoredRecord):
    """A pin exempts a snapshot from retention until the pin is removed. The snapshot is protected even if the pin
    record is unreadable. The `fall` field is set if a mass deletion occurred after the snapshot was taken."""

    version: Literal[1] = 1
    at: AwareDatetime
    by: str
    reason: str = ""
    fall: KeyCountDrop | None = None
    accepts_history: bool | None = Field(default=None, exclude_if=lambda value: value is None)
    """Whether the pin also accepts the snapshot's history, as `snapshot pin` does. If the field is missing, any pin does
    so unless it was set for a mass deletion or an upgrade."""

    @property
    def history_id(self) -> str | None:
        """The ID of a later snapshot that this pin also protects."""
        return self.fall.key_loss.history_id if self.fall is not None and self.fall.key_loss is not None else None

    def if_untrusted(self) -> UntrustedPin:
        return UntrustedPin(at=self.at, by=self.by, reason=self.reason)

    @property
    def precedence(self) -> tuple[bool, datetime]:
        """The sort key that decides which of a snapshot's pins in different stores applies."""
        return self.is_trusted, self.at


class UntrustedPin(Pin):
    """A pin that is unreadable or lacks a required signature. It only keeps its snapshot."""

    is_trusted: ClassVar[bool] = False
    fall: None = None
    accepts_history: Literal[False] = False


class PinRelease(StoredRecord):
    """A release removes a pin that cannot be deleted because the store has locked it."""

    version: Literal[1] = 1
    released_at: AwareDatetime
