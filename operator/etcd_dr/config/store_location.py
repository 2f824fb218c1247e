"""Compares the locations of stores, regardless of their names and credentials."""

from __future__ import annotations

import os
from typing import NamedTuple

from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection


class StoreLocation(NamedTuple):
    """The address of a store. `endpoint` and `account` are empty if the environment or the credentials specify them."""

    url: str
    endpoint: str = ""
    account: str = ""
    connection_string_file: str = ""

    def may_equal(self, other: StoreLocation) -> bool:
        """Return whether the locations agree in every part that both of them specify."""
        return all(left == right for left, right in zip(self, other, strict=True) if left and right)


def location_of(section: StoreSection) -> StoreLocation:
    """Return a store's location without accessing the network or the file system, either of which may hang."""
    settings = section.settings
    values = dict(settings)
    if not isinstance(settings, BucketSection):
        return StoreLocation(f"file://{os.path.normpath(values['path'].absolute() / section.prefix)}")
    scheme = settings.url_example.partition("://")[0]
    return StoreLocation(
        url=f"{scheme}://{values[settings.name_setting]}/{section.prefix}".rstrip("/"),
        endpoint=(values.get("endpoint") or "").rstrip("/").lower(),
        account=values.get("account") or "",
        connection_string_file=str(values.get("connection_string_file") or ""),
    )
