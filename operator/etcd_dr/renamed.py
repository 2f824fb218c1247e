"""The former names of commands, options, settings and Helm values, each mapped to its current name.

A former name is a permanent alias. It is accepted wherever the current name is, but the help and the manual show only
the current name. `docs/reference/renamed.md` is generated from this module.
"""

from __future__ import annotations

from collections.abc import Mapping

COMMANDS: Mapping[str, str] = {
    "config unit": "config systemd-unit",
    "health": "status health",
    "keygen": "config keygen",
    "kit": "recover kit",
    "notify": "operator notify",
    "objectives": "status objectives",
    "readiness": "status readiness",
    "recover hold": "recover block-pods",
    "recover release": "recover unblock-pods",
    "report": "status report",
    "request": "operator request",
    "snapshot fetch": "snapshot download",
    "upgrade back": "upgrade rollback-plan",
    "upgrade rehearse": "upgrade test",
    "watch": "snapshot verify-external",
}
"""The subcommands of a group move with the group."""

GLOBAL_OPTIONS: Mapping[str, str] = {"--context": "--talos-context", "--nodes": "--talos-nodes"}

_MEMBER_OPTIONS = {"--intact": "--assume-intact", "--lost": "--assume-lost"}
_PLAN_OPTIONS = {
    **_MEMBER_OPTIONS,
    "--foreign-snapshot": "--allow-cluster-mismatch",
    "--other-minor": "--allow-version-mismatch",
    "--put-back": "--restore-file",
    "--roll-back": "--allow-data-loss",
}
_STORE_OPTIONS = {"--without-store": "--no-store-writes"}
_LOCK_OPTIONS = {**_STORE_OPTIONS, "--take-over": "--force-unlock"}

OPTIONS: Mapping[str, Mapping[str, str]] = {
    "config keygen": {"--public-of": "--show-public-key"},
    "members defragment": {"--when-needed": "--if-needed"},
    "objects restore": {"--put-back": "--overwrite"},
    "recover abort": _LOCK_OPTIONS,
    "recover assess": _MEMBER_OPTIONS,
    "recover plan": {**_PLAN_OPTIONS, "--way": "--method"},
    "recover resume": _LOCK_OPTIONS,
    "recover run": {**_PLAN_OPTIONS, **_STORE_OPTIONS, "--way": "--method"},
    "restore": {**_PLAN_OPTIONS, **_STORE_OPTIONS},
    "snapshot delete": {"--broken": "--corrupt"},
    "snapshot download": {"--companions": "--control-plane-files", "--raised": "--with-revision-bump"},
    "snapshot save": {"--disaster-copy": "--from-data-dir"},
    "snapshot verify-external": {"--newest": "--limit"},
    "upgrade check": {"--keep": "--pin-snapshot"},
}
"""The options of each command, by the command's current name."""

RECOVERY_METHODS: Mapping[str, str] = {"reserve": "reserve-volumes"}
"""The values of `--method`. JSON and stored plans use the former name."""

SETTINGS: Mapping[str, Mapping[str, str]] = {
    "": {"page": "status_page"},
    "clusters[]": {
        "changes": "change_log",
        "companions": "control_plane_files",
        "tripwire": "mass_deletion",
        "upkeep": "maintenance",
        "watch": "external_backups",
    },
    "clusters[].change_log": {"keep": "retention"},
    "clusters[].control_plane.pods": {"job_from_bytes": "job_threshold_bytes", "keeper_image": "utility_image"},
    "clusters[].external_backups": {"newest": "limit"},
    "clusters[].mass_deletion": {"fall_percent": "threshold_percent", "hold": "alert_duration"},
    "clusters[].objectives": {"rpo_share": "rpo_target_ratio"},
    "clusters[].snapshot": {"names_in_clear": "plaintext_names"},
    "kubernetes": {"records": "snapshot_history_limit"},
    "kubernetes.leases": {"claim_life": "claim_ttl"},
    "notifications[]": {"settle": "pending_period"},
    "operator": {"catalogue_interval": "catalog_interval"},
}
"""The keys of each section of the configuration, by the section's current path."""

HELM_VALUES: Mapping[str, Mapping[str, str]] = {
    "": {"fixedUser": "setUserAndGroup", "page": "statusPage", "spread": "podAntiAffinityPreset"},
    "metrics.prometheusRule": {
        "databaseFullShare": "databaseFullRatio",
        "sizeAnomalyShare": "sizeAnomalyRatio",
        "watchStaleMinutes": "healthCheckStaleMinutes",
    },
    "networkPolicy": {"pageFrom": "statusPageFrom"},
}
"""The keys of each section of the chart's values, by the section's current path."""
