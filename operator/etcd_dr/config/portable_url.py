"""Formats a store's URL for use on another machine."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path

from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection

PLACEHOLDER_DIRECTORY = Path("/PATH/TO")


def placeholder_for(path: Path) -> Path:
    return PLACEHOLDER_DIRECTORY / path.name


def portable_url(section: StoreSection, locate: Callable[[Path], Path], *, without: Collection[str] = ()) -> str:
    """Return the URL with all settings, except those that select credentials. `locate` translates each file's path."""
    url = location_of(section).url
    settings = section.settings
    if not isinstance(settings, BucketSection):
        return url.removeprefix("file://")
    changes: dict[str, Path | None] = {}
    for name, value in settings:
        if name in ("profile", *without) or value in settings.credential_paths:
            changes[name] = None
        elif isinstance(value, Path):
            changes[name] = locate(value)
    return settings.model_copy(update=changes).url_with_settings(url, include_all=True)
