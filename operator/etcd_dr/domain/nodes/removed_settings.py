"""Detection of etcd settings that a newer minor version no longer supports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.nodes.etcd import SettingsBySource

_FEATURE_GATES = {
    "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "experimental-initial-corrupt-check": "InitialCorruptCheck",
    "experimental-compact-hash-check-enabled": "CompactHashCheck",
    "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
    "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
    "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
}
_RENAMED = (
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
)
REMOVED_SETTINGS: Mapping[tuple[int, int], Mapping[str, str]] = {
    (3, 5): {
        "debug": "log-level=debug",
        "log-output": "log-outputs",
        "log-package-levels": "",
        "experimental-backend-bbolt-freelist-type": "backend-bbolt-freelist-type",
    },
    (3, 6): dict.fromkeys(
        (
            "enable-v2",
            "experimental-enable-v2v3",
            "proxy",
            "proxy-dial-timeout",
            "proxy-failure-wait",
            "proxy-read-timeout",
            "proxy-refresh-interval",
            "proxy-write-timeout",
        ),
        "",
    ),
    (3, 7): {
        **dict.fromkeys(("discovery", "discovery-proxy"), ""),  # A member with existing data ignores both.
        **{f"experimental-{name}": name for name in _RENAMED},
        **{name: f"feature-gates={gate}=" for name, gate in _FEATURE_GATES.items()},
    },
}
"""The settings that each minor version removes, mapped to their replacements (empty if there is no replacement).

etcd 3.6 accepts both the `--experimental-*` flags and their new names, so users can rename them before upgrading to
3.7. tests/real/test_upgrade_settings.py checks this table against real etcd binaries.
"""
_CONFIG_KEY_ALIASES = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
"""The --config-file keys that are spelled differently from the corresponding flags."""
_DISABLED_VALUES = ("", "false", "off", "0")
_REPLACEMENTS_IF_ENABLED = ("log-level=debug",)
"""Replacements that apply only if the removed Boolean flag was enabled."""


class EtcdSettingSource(StrEnum):
    FLAG = "flag"
    VARIABLE = "variable"
    FILE = "file"


_REJECTED_VALUES: Mapping[tuple[int, int], frozenset[tuple[str, str, EtcdSettingSource]]] = {
    (3, 5): frozenset(("logger", "capnslog", written) for written in EtcdSettingSource),
    (3, 6): frozenset(
        ("v2-deprecation", "not-yet", written) for written in (EtcdSettingSource.FLAG, EtcdSettingSource.VARIABLE)
    ),
}
"""For each etcd minor version, the values that it rejects at startup for settings that it still supports."""


@dataclass(frozen=True, slots=True)
class RemovedSetting:
    """A configured setting that the target etcd version no longer supports.

    `successor` is the setting that replaces it, if any. A removed flag prevents etcd from starting, regardless of its
    value. A removed environment variable only causes a warning, and a removed configuration file key is silently
    ignored.
    """

    name: str
    value: str
    source: EtcdSettingSource
    successor: str
    prevents_startup: bool

    @property
    def text(self) -> str:
        return self._format(self.name, self.value)

    @property
    def replacement(self) -> str:
        if not self.successor:
            return ""
        name, equals, value = self.successor.partition("=")
        if value.endswith("=") or not equals:
            value += self.value
        return self._format(name, value)

    def _format(self, name: str, value: str) -> str:
        if self.source is EtcdSettingSource.VARIABLE:
            return f"ETCD_{name.upper().replace('-', '_')}={value}"
        return f"--{name}={value}" if self.source is EtcdSettingSource.FLAG else f"{name}: {value}"


def find_removed_settings(settings: SettingsBySource, minors: Sequence[tuple[int, int]]) -> tuple[RemovedSetting, ...]:
    """Return the configured settings that were removed in the given etcd minor versions.

    Disabled environment variables and configuration file keys with no replacement are harmless, so they are skipped.
    Removed flags are always reported, because they prevent etcd from starting.
    """
    sources = (
        (EtcdSettingSource.FLAG, settings.flags),
        (EtcdSettingSource.VARIABLE, settings.variables),
        (EtcdSettingSource.FILE, settings.config),
    )
    removed = []
    for minor in minors:
        for source, values in sources:
            for name, value in values.items():
                if (setting := _check_setting(name, value, source, minor)) is not None:
                    removed.append(setting)
    return tuple(removed)


def serves_v2(settings: SettingsBySource) -> bool:
    """Return whether the v2 API is enabled. If so, etcd 3.5 makes a v2 request for every health probe."""
    sources = (settings.flags, settings.variables, settings.config)
    return any(values.get("enable-v2", "").lower() not in _DISABLED_VALUES for values in sources)


def _check_setting(name: str, value: str, source: EtcdSettingSource, minor: tuple[int, int]) -> RemovedSetting | None:
    if (name, value, source) in _REJECTED_VALUES.get(minor, ()):
        return RemovedSetting(name, value, source, "", prevents_startup=True)
    successor = REMOVED_SETTINGS.get(minor, {}).get(_CONFIG_KEY_ALIASES.get(name, name))
    is_off = value.lower() in _DISABLED_VALUES
    if is_off and successor in _REPLACEMENTS_IF_ENABLED:
        successor = ""
    if successor is None or (source is not EtcdSettingSource.FLAG and not successor and is_off):
        return None
    return RemovedSetting(name, value, source, successor, prevents_startup=source is EtcdSettingSource.FLAG)
