"""Detection of etcd settings that a newer minor version no longer supports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.nodes.etcd import WrittenSettings

_GATES = {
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
GONE: Mapping[tuple[int, int], Mapping[str, str]] = {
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
        **{name: f"feature-gates={gate}=" for name, gate in _GATES.items()},
    },
}
"""The settings that each minor version removes, mapped to their replacements (empty if there is no replacement).

etcd 3.6 accepts both the `--experimental-*` flags and their new names, so users can rename them before upgrading to
3.7. tests/real/test_upgrade_settings.py checks this table against real etcd binaries.
"""
_FILE_NAMES = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
"""The --config-file keys that are spelled differently from the corresponding flags."""
_OFF = ("", "false", "off", "0")
_SWITCHED_ON = ("log-level=debug",)
"""Replacements that apply only if the removed Boolean flag was enabled."""


class Written(StrEnum):
    """The source of an etcd setting."""

    FLAG = "flag"
    VARIABLE = "variable"
    FILE = "file"


_REFUSED: Mapping[tuple[int, int], frozenset[tuple[str, str, Written]]] = {
    (3, 5): frozenset(("logger", "capnslog", written) for written in Written),
    (3, 6): frozenset(("v2-deprecation", "not-yet", written) for written in (Written.FLAG, Written.VARIABLE)),
}
"""Values that prevent a minor version from starting, although the setting itself still exists."""


@dataclass(frozen=True, slots=True)
class GoneSetting:
    """A configured setting that the target etcd version no longer supports.

    `successor` is the setting that replaces it, if any. A removed flag prevents startup regardless of its value. etcd
    ignores a removed environment variable with a warning, and a removed configuration file key silently.
    """

    name: str
    value: str
    written: Written
    instead: str
    ends_etcd: bool

    @property
    def said(self) -> str:
        """The setting and its value, formatted as a flag, environment variable or configuration file entry."""
        return self._as_written(self.name, self.value)

    @property
    def replacement(self) -> str:
        """The replacement setting in the same syntax as the original, or an empty string if there is no replacement."""
        if not self.instead:
            return ""
        name, equals, value = self.instead.partition("=")
        if value.endswith("=") or not equals:
            value += self.value
        return self._as_written(name, value)

    def _as_written(self, name: str, value: str) -> str:
        if self.written is Written.VARIABLE:
            return f"ETCD_{name.upper().replace('-', '_')}={value}"
        return f"--{name}={value}" if self.written is Written.FLAG else f"{name}: {value}"


def gone_settings(settings: WrittenSettings, minors: Sequence[tuple[int, int]]) -> tuple[GoneSetting, ...]:
    """Return the configured settings that are removed in any of the given minor versions.

    A disabled setting with no replacement is harmless unless it is a flag, so it is reported only in that case.
    """
    sources = ((Written.FLAG, settings.flags), (Written.VARIABLE, settings.variables), (Written.FILE, settings.config))
    removed = []
    for minor in minors:
        for source, values in sources:
            for name, value in values.items():
                if (setting := _judged(name, value, source, minor)) is not None:
                    removed.append(setting)
    return tuple(removed)


def serves_v2(settings: WrittenSettings) -> bool:
    """Return whether the v2 API is enabled. If so, etcd 3.5 makes a v2 request for every health probe."""
    sources = (settings.flags, settings.variables, settings.config)
    return any(values.get("enable-v2", "").lower() not in _OFF for values in sources)


def _judged(name: str, value: str, source: Written, minor: tuple[int, int]) -> GoneSetting | None:
    if (name, value, source) in _REFUSED.get(minor, ()):
        return GoneSetting(name, value, source, "", ends_etcd=True)
    successor = GONE.get(minor, {}).get(_FILE_NAMES.get(name, name))
    is_off = value.lower() in _OFF
    if is_off and successor in _SWITCHED_ON:
        successor = ""
    if successor is None or (source is not Written.FLAG and not successor and is_off):
        return None
    return GoneSetting(name, value, source, successor, ends_etcd=source is Written.FLAG)
