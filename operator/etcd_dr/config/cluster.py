"""Per-cluster settings.

Schedules are five-field cron expressions. Other notations, such as `@every 6h`, are accepted only if they have an exact
cron equivalent.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Annotated, Literal, Self
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError
from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from etcd_dr.config.connections import (
    ControlPlaneSection,
    EtcdSection,
    PodsSection,
    TalosSection,
    suggest_ipv6_brackets,
)
from etcd_dr.config.durations import (
    Duration,
    LongDuration,
    PositiveDuration,
    format_config_duration,
    format_long_duration,
    parse_duration,
)
from etcd_dr.config.fields import (
    ClusterName,
    CorrectableValue,
    Count,
    KeyFilePath,
    Number,
    Section,
    Text,
    TimeZoneName,
)
from etcd_dr.domain.cron_aliases import CRON_ALIASES
from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import ConfigError

if TYPE_CHECKING:
    from etcd_dr.domain.retention.policy import RetentionPolicy

_ZONE = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.+)")
_EVERY = re.compile(r"(?:@?every\s+)?((?:\d+(?:\.\d+)?\s*[a-z]+\s*)+|P[\dTWDHMS.]+)", re.IGNORECASE | re.ASCII)
_MINUTE = timedelta(minutes=1)
_HOUR = timedelta(hours=1)
_DAY = timedelta(days=1)
_TIME_OF_DAY = re.compile(r"([01]?\d|2[0-4]):([0-5]\d)(?::00)?", re.ASCII)
_USER = re.compile(r"(?!(?:mon|tue|wed|thu|fri|sat|sun)\b)[a-z_][\w-]+", re.IGNORECASE | re.ASCII)
_GAP_SAMPLE_SLOTS = 200
_MIN_UPLOAD_INTERVAL = timedelta(seconds=1)
_MAX_UPLOAD_INTERVAL = timedelta(minutes=2)
_MIN_CHANGE_RETENTION = timedelta(hours=1)


def normalize_cron(text: str) -> str:
    expression = " ".join(text.split())
    if zone := _ZONE.fullmatch(expression):
        raise CorrectableValue(f'{text!r} must not include a time zone; use cron: "{zone[2]}" and time_zone: {zone[1]}')
    if every := _EVERY.fullmatch(expression):
        return _interval_to_cron(text, every[1])
    if clock := _TIME_OF_DAY.fullmatch(expression):
        raise CorrectableValue(
            f'{text!r} is a time of day, not a cron expression; use "{int(clock[2])} {int(clock[1]) % 24} * * *"'
        )
    fields = CRON_ALIASES.get(f"@{expression.lower().removeprefix('@')}", expression)
    parts = fields.split()
    if len(parts) == 6 and (extra_field := _identify_extra_field(parts)):
        field_name, cron_fields = extra_field
        raise CorrectableValue(
            f'{text!r} has an unsupported {field_name} field; use "{" ".join(cron_fields).replace("?", "*")}"'
        )
    if len(parts) != 5:
        comma_hint = (
            "; in a YAML flow mapping, a comma ends the value, so quote the expression"
            if 1 < len(parts) < 5 and expression[-1].isdigit()
            else ""
        )
        raise ValueError(
            f"{text!r} must have five fields (minute hour day-of-month month day-of-week) or be an alias such as "
            f"@daily{comma_hint}"
        )
    fields = " ".join("*" if part == "?" else part for part in parts)
    try:
        next(CronSim(fields, datetime(2024, 1, 1, tzinfo=UTC)))
    except CronSimError as error:
        raise ValueError(
            f"invalid cron expression {text!r}: {error}; use values and dates that exist, and split a descending "
            "range such as 22-6 into 22-23,0-6"
        ) from error
    except StopIteration as error:
        raise ValueError(f"the cron expression {text!r} never matches a date") from error
    return fields


def _identify_extra_field(parts: list[str]) -> tuple[str, list[str]] | None:
    if _USER.fullmatch(parts[5]):
        return "user", parts[:5]
    # `?` is valid only as the day of the month or week, so its position shows that there is no seconds field.
    if "?" in (parts[2], parts[4]) or re.fullmatch(r"20\d\d.*", parts[5]):
        return "year", parts[:5]
    return ("seconds", parts[1:]) if parts[0] in ("0", "00") else None


def _interval_to_cron(text: str, interval: str) -> str:
    duration = parse_duration(interval)
    if duration < _MINUTE:
        raise ValueError(f'{text!r} is shorter than the minimum interval of one minute; use "* * * * *"')
    for unit, units_per_cycle, pattern in ((_MINUTE, 60, "{} * * * *"), (_HOUR, 24, "0 {} * * *")):
        if duration < unit * units_per_cycle:
            steps = max(
                count
                for count in range(1, units_per_cycle)
                if units_per_cycle % count == 0 and unit * count <= duration
            )
            fields = pattern.format("*" if steps == 1 else f"*/{steps}")
            if unit * steps != duration:
                raise CorrectableValue(
                    f"cron cannot express {text!r}, because the interval must be a number of minutes that divides "
                    f'60 or a number of hours that divides 24; use "{fields}"'
                )
            return fields
    if duration != _DAY:
        raise CorrectableValue(
            f'cron cannot express the interval {text!r}; use "0 0 * * *" for daily or "0 0 * * 0" for weekly runs'
        )
    return CRON_ALIASES["@daily"]


def _reject_number(value: object) -> object:
    if isinstance(value, int | float):
        raise CorrectableValue(
            'a cron expression that contains a comma must be quoted, as in "0,30 * * * *"; otherwise, YAML ends the '
            "value at the comma"
        )
    return value


Cron = Annotated[str, BeforeValidator(_reject_number), AfterValidator(normalize_cron)]


def shortest_gap(fields: str) -> timedelta:
    slots = islice(CronSim(fields, datetime(2024, 1, 1, tzinfo=UTC)), _GAP_SAMPLE_SLOTS)
    return min((later - earlier for earlier, later in pairwise(slots)), default=timedelta.max)


class ControlPlaneFilesSection(Section):
    """Control-plane files that a recovery needs in addition to the database. They are encrypted in the same way as the
    snapshot and stored as a separate object."""

    files: tuple[str, ...] = ()
    """Absolute paths of files and directories on the machine that runs the command. Supports the patterns `*`, `?`,
    `[…]` and `**`."""
    node_files: tuple[str, ...] = ()
    """Absolute paths of files to collect from each node in `control_plane`, such as the EncryptionConfiguration."""
    kubeadm: bool = False
    """Collect the files needed to reprovision a kubeadm control plane: the PKI, the static pod manifests and the files
    that they refer to. They come from each node in `control_plane`, or from this machine if that section is not set. By
    default, `snapshot save` collects them if it detects the nodes itself and encryption is enabled."""
    required: bool = False
    """Fail the snapshot if a file cannot be read. If false, the file is recorded as missing."""
    max_total_bytes: int = Field(default=16 << 20, ge=1, le=256 << 20)
    """Maximum total size of the files for one snapshot. Files that exceed the limit are recorded as missing."""
    max_files: int = Field(default=1000, ge=1, le=2000)
    """Maximum number of files for one snapshot."""
    allow_unencrypted: bool = False
    """Allow the files, which contain private keys, to be stored unencrypted if encryption is disabled."""

    encryption_config: KeyFilePath | None = None
    """Path of the API server's EncryptionConfiguration, if you keep it elsewhere. It is tested against the Secrets in
    snapshots, and a restore reads encrypted objects with it. It is not stored."""

    @field_validator("files", "node_files")
    @classmethod
    def _require_absolute_paths(cls, paths: tuple[str, ...]) -> tuple[str, ...]:
        for path in paths:
            if not path.startswith("/") or "\0" in path or ".." in path.split("/"):
                raise ValueError(f"{path!r} is not an absolute path")
        return paths

    @field_validator("node_files")
    @classmethod
    def _reject_patterns(cls, paths: tuple[str, ...]) -> tuple[str, ...]:
        for path in paths:
            if set("*?[") & set(path) or path.endswith("/"):
                raise ValueError(
                    f"{path!r} must be a single file; patterns and directories are supported only in "
                    "control_plane_files.files"
                )
        return paths

    @property
    def is_enabled(self) -> bool:
        return bool(self.files or self.node_files or self.kubeadm)


class DrillSection(Section):
    """Drills restore the newest verified snapshot into a temporary etcd and compare the data (see
    docs/how-to/run-drills.md)."""

    cron: Cron | None = None
    """Schedule for the operator's drills, in the same format as `schedule.cron`. If unset, drills run only with
    `etcd-dr drill run`."""
    time_zone: TimeZoneName = "UTC"
    """Time zone of the schedule."""
    max_age: PositiveDuration | None = None
    """Maximum age of the last successful drill before the health check warns. Defaults to two intervals of `cron`. If
    neither is set, the age is not checked."""
    sample_keys: int = Field(default=200, ge=0, le=100_000)
    """Number of randomly selected keys to compare byte for byte."""
    start_timeout: PositiveDuration = timedelta(minutes=10)
    """Maximum time to wait for etcd to serve the restored data."""

    @model_validator(mode="before")
    @classmethod
    def _reject_renamed_key(cls, settings: object) -> object:
        if isinstance(settings, Mapping) and "objective" in settings:
            raise ValueError("drill.objective has been renamed; use clusters[].objectives.rto instead")
        return settings


class ObjectivesSection(Section):
    """Recovery point and recovery time objectives (see docs/how-to/set-objectives.md)."""

    rpo: PositiveDuration | None = None
    """Maximum acceptable data loss, measured as the time since the newest verified snapshot was taken. If unset, the
    RPO is not evaluated."""
    rto: PositiveDuration | None = None
    """Maximum acceptable restore time, as measured by drills. A slower drill reports the violation. If unset, the RTO
    is not evaluated."""
    rpo_target_ratio: float = Field(default=0.99, gt=0, le=1)
    """Fraction of the time during which the RPO must be met. The remainder is the error budget."""
    window: PositiveDuration = timedelta(days=30)
    """Period over which `rpo_target_ratio` is measured."""


class MaintenanceSection(Section):
    """Maintenance that keeps the members' databases small (see docs/how-to/defragment.md)."""

    defragment: Literal["never", "when-needed"] = "never"
    """With `when-needed`, the operator defragments members that have enough reclaimable space, one at a time, and only
    while the cluster can tolerate an unavailable member."""


class MassDeletionSection(Section):
    """Mass-deletion detection. If many keys are deleted, the operator pins the last good snapshot and takes a new one
    (see docs/how-to/detect-mass-deletion.md)."""

    enabled: bool = True
    """Monitor the number of live keys."""
    threshold_percent: float = Field(default=30.0, gt=0, le=100)
    """Percentage of all keys that must be deleted to trigger the detection."""
    min_keys: int | None = Field(default=None, ge=1)
    """Minimum number of keys that must be deleted to trigger the detection. Defaults to 500, or to 50 if at least 90%
    of all keys are deleted."""
    within: PositiveDuration = timedelta(hours=1)
    """Period in which the deletions must occur. A slower decline is ignored."""
    interval: PositiveDuration = timedelta(minutes=1)
    """Time between key counts. After a slow count, the operator waits at least 200 times as long as the count took."""
    timeout: PositiveDuration = timedelta(seconds=10)
    """Timeout for one key count."""
    ignore_prefixes: tuple[Annotated[str, Field(min_length=1)], ...] = ("/registry/events/",)
    """Prefixes of short-lived keys to exclude from the count. Kubernetes events are always excluded, regardless of
    their prefix."""
    alert_duration: PositiveDuration = timedelta(days=7)
    """How long a mass deletion is reported, unless the snapshot is unpinned earlier. The pin does not expire."""

    @model_validator(mode="after")
    def _check_window(self) -> Self:
        """Check that `within` is at least twice `interval`.

        Detecting a drop in the key count requires at least two samples per window.
        """
        if self.within < 2 * self.interval:
            raise ValueError(
                f"`within` ({format_config_duration(self.within)}) must be at least twice `interval` "
                f"({format_config_duration(self.interval)}) because mass-deletion detection needs two samples"
            )
        return self


class ScheduleSection(Section):
    """Schedule for the operator's snapshots."""

    cron: Cron
    """A five-field cron expression as in Debian's cron, or @hourly, @daily, @weekly, @monthly or @yearly."""
    time_zone: TimeZoneName = "UTC"
    """Time zone of the schedule, such as Europe/Berlin."""
    jitter: Duration = timedelta(0)
    """Maximum delay added to each run, so that many clusters do not start at the same time."""

    @model_validator(mode="after")
    def _check_jitter(self) -> Self:
        shortest = shortest_gap(self.cron)
        if self.jitter and self.jitter >= shortest:
            raise ValueError(
                f"jitter ({format_config_duration(self.jitter)}) must be shorter than the time between two runs "
                f"({format_config_duration(shortest)}), or runs could start out of order"
            )
        return self

    def for_cluster(self, name: str) -> CronSchedule:
        return CronSchedule(self.cron, self.time_zone, name, self.jitter)


class SnapshotSection(Section):
    """Settings for taking and verifying snapshots."""

    stall_timeout: PositiveDuration = timedelta(seconds=30)
    """Maximum time without data before the snapshot stream is aborted."""
    total_timeout: PositiveDuration | None = None
    """Timeout for the entire snapshot stream. Defaults to 5 minutes plus 5 minutes per GiB of database size."""
    endpoint: str | None = None
    """Endpoint to take snapshots from. By default, the most suitable member is selected."""
    attempts: int = Field(default=3, ge=1, le=10)
    """Maximum number of members to try in one run."""
    hash_live_members: bool = True
    """Query the members' HashKV for the `consistent` verification level. The query stalls a member for 1-4 s per GB."""
    hash_max_bytes: int = Field(default=4 << 30, ge=0)
    """Database size above which HashKV is queried on only one follower and never on the leader. Above this size,
    snapshots of a single-member cluster do not reach `consistent`."""
    plaintext_names: bool = False
    """Store the cluster's names unencrypted in the records of encrypted snapshots and of recoveries, so that commands
    show them without the key. This also lists the largest namespaces and key prefixes in the manifests of encrypted
    snapshots and external backups."""


class RetentionSection(Section):
    """Retention policy. A snapshot is kept if any rule matches it. If no rule is set, all snapshots are kept."""

    keep_last: Count = 0
    """Number of most recent snapshots to keep."""
    keep_hourly: Count = 0
    """Number of hours for which to keep the newest snapshot. Hours without a snapshot are not counted."""
    keep_daily: Count = 0
    """Number of days for which to keep the newest snapshot. Days without a snapshot are not counted."""
    keep_weekly: Count = 0
    """Number of ISO weeks (starting on Monday) for which to keep the newest snapshot. Weeks without a snapshot are not
    counted."""
    keep_monthly: Count = 0
    """Number of months for which to keep the newest snapshot. Months without a snapshot are not counted."""
    keep_yearly: Count = 0
    """Number of years for which to keep the newest snapshot. Years without a snapshot are not counted."""
    keep_within: LongDuration | None = None
    """Keep all snapshots taken within this duration before the newest verified snapshot, such as 180d. If this is the
    only rule, it must be at least the schedule interval."""
    min_restore_points: int = Field(default=1, ge=1)
    """Number of most recent verified snapshots that are always kept."""
    time_zone: TimeZoneName = "UTC"
    """Time zone that defines the boundaries of hours, days, weeks and months."""

    @field_validator("keep_within")
    @classmethod
    def _treat_zero_as_unset(cls, within: timedelta | None) -> timedelta | None:
        """Convert a `keep_within` value of zero to None, which disables the rule.

        This is consistent with the other retention rules. A literal zero duration would delete all older snapshots.
        """
        return within or None

    @property
    def policy(self) -> RetentionPolicy:
        # Imported here, because every command loads the configuration, and few commands apply a retention policy.
        from etcd_dr.domain.retention.policy import RetentionPolicy  # noqa: PLC0415

        return RetentionPolicy(**{**dict(self), "time_zone": ZoneInfo(self.time_zone)})

    def check_against(self, schedule: ScheduleSection | None) -> None:
        counts = (
            self.keep_last,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_yearly,
        )
        if self.keep_within is None or schedule is None or any(counts) or self.min_restore_points > 1:
            return
        interval = shortest_gap(schedule.cron)
        if self.keep_within < interval:
            raise ValueError(
                f"keep_within ({format_long_duration(self.keep_within)}) is shorter than the snapshot interval "
                f"({format_config_duration(interval)}), so only the newest snapshot would be kept; increase "
                "keep_within, or use "
                "keep_last: 1"
            )


class CopySection(Section):
    """An additional store that receives a verified copy of the cluster's snapshots and change log."""

    store: str
    """Name of an entry in `stores`."""
    retention: RetentionSection | None = None
    """Retention policy for this store. Defaults to the cluster's policy. If set, it replaces that policy entirely."""

    @property
    def name(self) -> str:
        return self.store


class HealthSection(Section):
    """Health checks for the operator and `etcd-dr status health`."""

    interval: PositiveDuration = timedelta(seconds=30)
    """Time between health checks in the operator and in `health --watch`."""
    timeout: PositiveDuration = timedelta(seconds=3)
    """Timeout for each member. A complete health check takes only slightly longer."""
    http_urls: dict[str, Text] = Field(default_factory=dict)
    """Maps an endpoint to the URL that serves its /metrics and /health, if etcd uses --listen-metrics-urls."""
    thresholds: dict[str, Number] = Field(default_factory=dict)
    """Thresholds of individual health rules, by name (see docs/reference/health-thresholds.md)."""

    @field_validator("http_urls")
    @classmethod
    def _check_ipv6_brackets(cls, urls: dict[str, str]) -> dict[str, str]:
        for url in (*urls, *urls.values()):
            if corrected := suggest_ipv6_brackets(url):
                raise ValueError(f"an IPv6 address must be enclosed in brackets: {corrected}")
        return urls

    @field_validator("thresholds")
    @classmethod
    def _check_thresholds(cls, values: dict[str, float]) -> dict[str, float]:
        if not values:
            return values
        try:
            Thresholds().with_overrides(values)
        except ConfigError as error:
            raise ValueError(error.message) from error
        return values


class VerifySection(Section):
    """Periodic verification of stored snapshots by the operator."""

    cron: Cron = "17 3 * * *"
    """Schedule for the verification, in the same format as `schedule.cron`."""
    time_zone: TimeZoneName = "UTC"
    """Time zone of the schedule."""
    fraction: float = Field(default=0.1, gt=0, le=1)
    """Fraction of all snapshots to verify in one run, starting with the least recently verified."""


class ExternalBackupsSection(Section):
    """External backups that another tool writes. etcd-dr finds, verifies and monitors them in place, with read-only
    access (see docs/how-to/monitor-external-backups.md)."""

    store: str
    """Name of the entry in `stores` that contains the backups. Only list and get permissions are required."""
    drill: Cron | None = None
    """Schedule for drills of the newest backup, such as weekly. Shorthand for the cluster's `drill.cron`."""
    interval: PositiveDuration = timedelta(minutes=5)
    """Time between checks for new files."""
    limit: int = Field(default=100, ge=1, le=10_000)
    """Number of most recent files to read. Each file is read once. Older files are only counted."""
    token_file: KeyFilePath | None = None
    """File with the k3s or RKE2 server token, which is required to restore their snapshots. etcd-dr checks that the
    token matches."""


class ChangeLogSection(Section):
    """Change log for point-in-time recovery. Records every change between snapshots (see
    docs/how-to/record-changes.md)."""

    enabled: bool = False
    """Enable continuous recording in the operator."""
    interval: PositiveDuration = timedelta(seconds=10)
    """Time between uploads to the store. This is the maximum data loss if all members are lost."""
    retention: LongDuration = timedelta(days=7)
    """Length of the point-in-time recovery window."""
    max_waiting_bytes: int = Field(default=1 << 30, ge=16 << 20)
    """Maximum size of the changes buffered in `scratch_dir` while the store is unreachable (at most 64 MiB with
    `scratch: false`). When the buffer is full, recording stops until the store is reachable again. The change log then
    restarts from a new snapshot, and the gap is reported."""

    @field_validator("interval")
    @classmethod
    def _check_interval(cls, interval: timedelta) -> timedelta:
        """Check that the interval between change log uploads is within the supported range.

        The interval is capped for two reasons. After a crash, the operator must re-read any unsaved changes before etcd
        compacts them. Also, recording is reported as stopped if the change log is not updated within
        `MAX_ACTIVE_LOG_AGE`.
        """
        if not _MIN_UPLOAD_INTERVAL <= interval <= _MAX_UPLOAD_INTERVAL:
            raise ValueError(
                f"the interval must be between {format_config_duration(_MIN_UPLOAD_INTERVAL)} and "
                f"{format_config_duration(_MAX_UPLOAD_INTERVAL)}, not {format_config_duration(interval)} (Kubernetes "
                "compacts etcd's "
                "history after five minutes)"
            )
        return interval

    @field_validator("retention")
    @classmethod
    def _check_retention(cls, retention: timedelta) -> timedelta:
        """Reject a change log retention period that is shorter than the minimum.

        A user might specify `0s` to mean "keep forever", but that value would delete all recorded changes.
        """
        if retention < _MIN_CHANGE_RETENTION:
            raise CorrectableValue(
                f"{format_long_duration(retention)} is shorter than the minimum retention of "
                f"{format_long_duration(_MIN_CHANGE_RETENTION)}; older changes are deleted, so use a large value such "
                "as "
                "3650d for long-term retention"
            )
        return retention


class ClusterSection(Section):
    """An etcd cluster to protect."""

    name: ClusterName
    """Name of the cluster and of its folder in the store. 1 to 63 characters from a-z, 0-9, '.', '_' and '-'."""
    etcd: EtcdSection | None = None
    """Required unless `talos` or `external_backups` is set, in which case it is used to query the members' HashKV. On
    the `pods` platform, omitted settings are read from the StatefulSet and its Secrets."""
    talos: TalosSection | None = None
    """Take snapshots through the Talos machine API."""
    store: str = ""
    """Name of an entry in `stores`. Required unless `external_backups` is set, in which case it defaults to the only
    other store."""
    copies: tuple[CopySection, ...] = ()
    """Additional stores. Each store is sufficient for a recovery."""
    external_backups: ExternalBackupsSection | None = None
    """Verify the snapshots of another tool in place. etcd-dr then takes no snapshots of this cluster."""
    schedule: ScheduleSection | None = None
    """If unset, snapshots are taken only on demand. With `external_backups`, this is the other tool's schedule, which
    is otherwise inferred from its files."""
    snapshot: SnapshotSection = SnapshotSection.model_construct()
    retention: RetentionSection = RetentionSection.model_construct()
    health: HealthSection = HealthSection.model_construct()
    verify: VerifySection | None = VerifySection.model_construct()
    """Set to `null` to disable periodic verification."""
    control_plane: ControlPlaneSection | None = None
    """The nodes that run etcd. Used for recovery."""
    objectives: ObjectivesSection = ObjectivesSection.model_construct()
    mass_deletion: MassDeletionSection = MassDeletionSection.model_construct()
    drill: DrillSection = DrillSection.model_construct()
    control_plane_files: ControlPlaneFilesSection = ControlPlaneFilesSection.model_construct()
    change_log: ChangeLogSection = ChangeLogSection.model_construct()
    maintenance: MaintenanceSection = MaintenanceSection.model_construct()
    labels: dict[str, Text] = Field(default_factory=dict)
    """Labels to add to every snapshot manifest."""

    @property
    def pods(self) -> PodsSection | None:
        return self.control_plane.active_pods if self.control_plane is not None else None

    def describe_connection(self) -> str:
        if self.etcd is not None and self.etcd.endpoints:
            return ", ".join(self.etcd.endpoints)
        if self.etcd is not None and self.etcd.kubeadm:
            return "the members of this kubeadm node's cluster"
        if self.pods is not None:
            return f"the pods of StatefulSet {self.pods.statefulset}"
        return "the Talos machine API" if self.talos is not None else "no endpoints (the members are not monitored)"

    @model_validator(mode="after")
    def _check_sections(self) -> Self:
        if self.pods is not None and self.talos is not None:
            raise ValueError("talos cannot be combined with the pods platform; remove control_plane or talos")
        if self.etcd is not None and not (self.etcd.endpoints or self.etcd.kubeadm) and self.pods is None:
            raise ValueError("etcd.endpoints is required; specify the client URLs of the members")
        if self.external_backups is None:
            if self.etcd is None and self.talos is None and self.pods is None:
                raise ValueError(
                    "no connection to the cluster is configured; add an `etcd` section, a `talos` section or both"
                )
            if not self.store:
                raise ValueError("a store is required; set `store` to the name of an entry in `stores`")
        elif self.external_backups.drill is not None and self.drill.cron is not None:
            raise ValueError("external_backups.drill and drill.cron are mutually exclusive; remove one of them")
        self.retention.check_against(self.schedule)
        if self.maintenance.defragment != "never" and self.etcd is None and self.talos is None:
            raise ValueError(
                "defragmentation requires a connection to the members; specify etcd or talos, or remove maintenance"
            )
        if self.change_log.enabled:
            self._check_change_log()
        if self.control_plane_files.node_files and self.control_plane is None:
            raise ValueError("control_plane_files.node_files requires node access; configure control_plane")
        return self

    @model_validator(mode="after")
    def _check_copies(self) -> Self:
        if self.copies and self.external_backups is not None:
            raise ValueError("external backups cannot be copied to other stores; remove `copies` or `external_backups`")
        names = {self.store}
        for copy in self.copies:
            if copy.store in names:
                raise ValueError(f"copies: the cluster already uses store {copy.store!r}; specify each store only once")
            names.add(copy.store)
            if copy.retention is not None:
                copy.retention.check_against(self.schedule)
        return self

    def _check_change_log(self) -> None:
        if self.external_backups is not None:
            raise ValueError(
                "the change log cannot be used with external backups because it requires snapshots taken by "
                "etcd-dr; remove `change_log` or `external_backups`"
            )
        if self.etcd is None and self.pods is None:
            raise ValueError(
                "the change log cannot be recorded through the Talos machine API; set etcd.endpoints and a client "
                "certificate, or remove `change_log`"
            )
