"""The actions of bucket lifecycle rules, in one form for all kinds of store."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.layout import DATA_NAME, MANIFEST_NAME


@dataclass(frozen=True, slots=True, kw_only=True)
class LifecycleAction:
    """An action of an enabled bucket lifecycle rule, which either expires or archives objects.

    Either `after_days` or `from_date` is set. Once `from_date` has passed, the action applies even to newly created
    objects.
    """

    rule_id: str
    prefix: str = ""
    after_days: int | None = None
    from_date: datetime | None = None
    archive_class: str | None = None
    """The target storage class of a transition, or None for an expiration."""
    larger_than_bytes: int | None = None
    smaller_than_bytes: int | None = None
    suffix: str = ""
    created_before: datetime | None = None

    @property
    def has_object_filter(self) -> bool:
        return any((self.larger_than_bytes, self.smaller_than_bytes, self.suffix, self.created_before))

    def matches_folder(self, folder: str) -> bool:
        """Return whether the lifecycle rule's prefix could match an object in `folder`.

        Assumes that every object name in it starts with a snapshot ID.
        """
        if folder.startswith(self.prefix):
            return True
        return self.prefix.startswith(folder) and self.prefix[len(folder)].isdigit()

    def matches_new_objects(self, now: datetime) -> bool:
        """Return whether the object filters could match a snapshot of unknown size that is saved now."""
        has_suffix = any(f"/{name}".endswith(self.suffix) for name in (DATA_NAME, MANIFEST_NAME))
        return has_suffix and (self.created_before is None or now < self.created_before)

    def matches_object(self, key: str, size_bytes: int, created_at: datetime) -> bool:
        if not key.endswith(self.suffix) or (self.created_before is not None and created_at >= self.created_before):
            return False
        if self.larger_than_bytes is not None and size_bytes <= self.larger_than_bytes:
            return False
        return self.smaller_than_bytes is None or size_bytes < self.smaller_than_bytes
