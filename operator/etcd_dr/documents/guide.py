"""JSON output of the `version` and `docs` commands."""

from __future__ import annotations

from etcd_dr.documents.base import JsonDocument


class VersionDocument(JsonDocument):
    version: str
    python: str
    platform: str
    libraries: dict[str, str]


class ManualEntryDocument(JsonDocument):
    name: str
    title: str


class ManualIndexDocument(JsonDocument):
    """The output of `etcd-dr docs` for an empty query or multiple matches."""

    pages: list[ManualEntryDocument]


class ManualPageDocument(ManualEntryDocument):
    """The output of `etcd-dr docs` if exactly one page matches."""

    text: str
