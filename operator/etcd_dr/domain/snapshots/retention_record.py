"""The part of a manifest that records the retention settings, so that a restore cannot silently revert them.

The operator's configuration is stored in etcd, so a restore can bring back older settings. The settings that they
replace are then *held*: both apply until the settings change again. Every snapshot repeats this state, so pruning
cannot lose it.
"""

from __future__ import annotations

from datetime import timedelta
from hashlib import sha256
from typing import Annotated, Any

from pydantic import AwareDatetime, Field

from etcd_dr.domain.records import StoredRecord, canonical_json

COUNTS = ("keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly", "min_restore_points")
_MAX_EARLIER = 16
_SECOND = timedelta(seconds=1)
_Count = Annotated[int, Field(ge=0, exclude_if=lambda value: not value)]
_Seconds = Annotated[int, Field(ge=0, le=timedelta.max.days * 86400, exclude_if=lambda value: not value)]


class RetentionSettings(StoredRecord):
    """One store's `retention` settings, and the retention period of the change log. A missing rule is disabled."""

    keep_last: _Count = 0
    keep_hourly: _Count = 0
    keep_daily: _Count = 0
    keep_weekly: _Count = 0
    keep_monthly: _Count = 0
    keep_yearly: _Count = 0
    keep_within_seconds: _Seconds = 0
    min_restore_points: _Count = 1
    time_zone: str = "UTC"
    change_log_seconds: _Seconds = 0
    """The value of `change_log.retention` when recording was last enabled."""

    @classmethod
    def of(cls, policy: Any, log_period: timedelta | None = None) -> RetentionSettings:
        """Convert a `RetentionPolicy` or a `RetentionSection`, which have the same fields."""
        return cls(
            **{name: getattr(policy, name) for name in COUNTS},
            keep_within_seconds=policy.keep_within // _SECOND if policy.keep_within else 0,
            time_zone=str(policy.time_zone),
            change_log_seconds=log_period // _SECOND if log_period else 0,
        )

    @property
    def digest(self) -> str:
        return sha256(canonical_json(self)).hexdigest()[:8]


class StoreRetention(StoredRecord):
    """The retention settings of one store, and the settings that a restore has replaced."""

    store: str
    """The name of the store in the configuration."""
    settings: RetentionSettings
    held: tuple[RetentionSettings, ...] = Field(default=(), exclude_if=lambda value: not value)
    """The settings from before a restore. They apply in addition to `settings`."""
    pending: RetentionSettings | None = Field(default=None, exclude_if=lambda value: value is None)
    """Other settings that a command has used since the operator's last snapshot. The operator may have them too."""
    history: str | None = None
    """The history in which `settings` were last recorded."""
    changed_in: str | None = Field(default=None, exclude_if=lambda value: value is None)
    """The history in which the settings last changed."""
    earlier: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)
    """Short digests of the most recent earlier settings, which a restore could bring back."""
    by_operator_at: AwareDatetime | None = Field(default=None, exclude_if=lambda value: value is None)
    """When the operator recorded `settings`, or None if a command recorded them."""

    def followed_by(
        self, settings: RetentionSettings, *, history: str | None, is_early: bool = False
    ) -> StoreRetention:
        """Return the state after `settings` appear in `history`.

        Other settings count as restored if they are the first in a new history. An operator can outlive a restore for a
        while, so earlier settings also count as restored if they are the first change in that history. Set `is_early`
        if a restore may have happened that no snapshot shows yet.
        """
        if not settings.change_log_seconds:
            settings = settings.replace(change_log_seconds=self.settings.change_log_seconds)
        pending = [self.pending] if self.pending and self.pending != settings and history != self.history else []
        if settings == self.settings:
            return self.replace(history=history, held=tuple(dict.fromkeys((*self.held, *pending))), pending=None)
        has_returned = settings.digest in self.earlier and (is_early or history != self.changed_in)
        is_reapplied = settings in self.held and history == self.history
        held: tuple[RetentionSettings, ...] = ()
        if (history != self.history or has_returned) and not is_reapplied:
            held = tuple(other for other in (*self.held, self.settings, *pending) if other != settings)
        earlier = (*(digest for digest in self.earlier if digest != self.settings.digest), self.settings.digest)
        return self.replace(
            settings=settings,
            held=held,
            pending=None,
            history=history,
            changed_in=None if is_reapplied else history,  # Replicas with both settings can take turns.
            earlier=earlier[-_MAX_EARLIER:],
        )
