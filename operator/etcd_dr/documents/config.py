"""JSON output of the `config` commands."""

from __future__ import annotations

from typing import Any

from pydantic import ConfigDict, Field

from etcd_dr.documents.base import JsonDocument, Timestamp, only_with_copies


class ConfiguredCopyDocument(JsonDocument):
    store: str
    retention: str


class ConfiguredClusterDocument(JsonDocument):
    cluster: str
    reached_at: str
    store: str
    snapshots: str
    next_runs: list[Timestamp]
    kept: str
    changes: str
    encryption: str
    warnings: list[str]
    copies: tuple[ConfiguredCopyDocument, ...] = only_with_copies()


class TrustCheckDocument(JsonDocument):
    signers: list[str]
    missing: str
    next_step: str


class CheckedStoreDocument(JsonDocument):
    url: str
    seen: str
    advice: str


class ConfigCheckDocument(JsonDocument):
    clusters: list[ConfiguredClusterDocument]
    stores: list[str]
    warnings: list[str]
    trust: TrustCheckDocument
    asked_store: CheckedStoreDocument | None


class SettingDocument(JsonDocument):
    key: str
    value: Any
    source: str = Field(serialization_alias="from")


class SettingListDocument(JsonDocument):
    """The output of `etcd-dr config show`."""

    # By default, pydantic would replace an infinite value with null.
    model_config = ConfigDict(ser_json_inf_nan="constants")

    settings: list[SettingDocument]


class SystemdUnitDocument(JsonDocument):
    """The output of `etcd-dr config systemd-unit`."""

    unit: str
