"""What is done for one cluster: when snapshots are taken, proven, kept, rehearsed and watched, and what a recovery may cost.

When things run is said with five cron fields, or with what people from other schedulers write instead:
- What means exactly one set of five fields is taken: `@daily`, `daily`, `@every 6h`, `PT6H`, `?` for `*`.
- What means something else, or nothing, is refused with the line to write.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Annotated, Literal, Self
from zoneinfo import ZoneInfo

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from etcd_dr.config.connections import ControlPlaneSection, EtcdSection, PodsSection, TalosSection, in_brackets
from etcd_dr.config.fields import (
    ClusterName,
    CorrectableValue,
    Count,
    Duration,
    FilePath,
    LongDuration,
    Number,
    PositiveDuration,
    Section,
    Text,
    TimeZoneName,
    duration_text,
    long_duration_text,
    parse_duration,
)
from etcd_dr.errors import ConfigError

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.retention import RetentionPolicy
    from etcd_dr.domain.snapshots.schedule import CronSchedule


CRON_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_ZONE = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.+)")
_EVERY = re.compile(r"(?:@?every\s+)?((?:\d+(?:\.\d+)?\s*[a-z]+\s*)+|P[\dTWDHMS.]+)", re.IGNORECASE | re.ASCII)
_MINUTE, _HOUR, _DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
_TIME_OF_DAY = re.compile(r"([01]?\d|2[0-4]):([0-5]\d)(?::00)?", re.ASCII)
_USER = re.compile(r"(?!(?:mon|tue|wed|thu|fri|sat|sun)\b)[a-z_][\w-]+", re.IGNORECASE | re.ASCII)
_GAP_SAMPLE_SLOTS = 200
_SHORTEST_INTERVAL, _LONGEST_INTERVAL = timedelta(seconds=1), timedelta(minutes=2)
_SHORTEST_KEPT = timedelta(hours=1)


def check_cron(text: str) -> str:
    """Return the five cron fields that `text` means. Raises ValueError for what never runs or does not parse."""
    from cronsim import CronSim, CronSimError  # noqa: PLC0415 - only when a schedule is configured

    said = " ".join(text.split())
    if zone := _ZONE.fullmatch(said):
        raise CorrectableValue(f'{text!r} must not include a time zone; use cron: "{zone[2]}" and time_zone: {zone[1]}')
    if every := _EVERY.fullmatch(said):
        return _fields_for(text, every[1])
    if clock := _TIME_OF_DAY.fullmatch(said):
        raise CorrectableValue(
            f'{text!r} is a time of day, not a cron expression; use "{int(clock[2])} {int(clock[1]) % 24} * * *"'
        )
    fields = CRON_ALIASES.get(f"@{said.lower().removeprefix('@')}", said)
    parts = fields.split()
    if len(parts) == 6 and (reason := _sixth_field(parts)):
        what, five = reason
        raise CorrectableValue(f'{text!r} has an unsupported {what} field; use "{" ".join(five).replace("?", "*")}"')
    if len(parts) != 5:
        comma = (
            "; inside { }, quote the expression because YAML ends the value at a comma"
            if 1 < len(parts) < 5 and said[-1].isdigit()
            else ""
        )
        raise ValueError(
            f"{text!r} must have five fields (minute hour day-of-month month day-of-week) or be an alias such as "
            f"@daily{comma}"
        )
    fields = " ".join("*" if part == "?" else part for part in parts)
    try:
        next(CronSim(fields, datetime(2024, 1, 1, tzinfo=UTC)))
    except CronSimError as error:
        raise ValueError(f"invalid cron expression {text!r}: {error}") from error
    except StopIteration as error:
        raise ValueError(f"the cron expression {text!r} never matches a date") from error
    return fields


def _sixth_field(parts: list[str]) -> tuple[str, list[str]] | None:
    """Return what the field is that cron does not have, and the other five."""
    if _USER.fullmatch(parts[5]):
        return "user", parts[:5]
    if "?" in (parts[2], parts[4]) or re.fullmatch(r"20\d\d.*", parts[5]):  # `?` stands for one of the two days
        return "year", parts[:5]
    return ("seconds", parts[1:]) if parts[0] in ("0", "00") else None


def _fields_for(text: str, interval: str) -> str:
    """Return the fields of an interval that divides the hour or the day. Raises ValueError with the next shorter one."""
    length = parse_duration(interval)
    if length < _MINUTE:
        raise ValueError(f'{text!r} is shorter than the minimum interval of one minute; use "* * * * *"')
    for unit, whole, pattern in ((_MINUTE, 60, "{} * * * *"), (_HOUR, 24, "0 {} * * *")):
        if length < unit * whole:
            steps = max(count for count in range(1, whole) if whole % count == 0 and unit * count <= length)
            fields = pattern.format("*" if steps == 1 else f"*/{steps}")
            if unit * steps != length:
                raise CorrectableValue(
                    f'{text!r} does not divide an hour or a day evenly, so cron cannot express it; use "{fields}"'
                )
            return fields
    if length != _DAY:
        raise CorrectableValue(
            f'cron cannot express the interval {text!r}; use "0 0 * * *" for daily or "0 0 * * 0" for weekly runs'
        )
    return CRON_ALIASES["@daily"]


def _text(value: object) -> object:
    if isinstance(value, int | float):
        raise CorrectableValue(
            'the cron expression must be quoted, as in "0,30 * * * *", because YAML ends the value at a comma'
        )
    return value


Cron = Annotated[str, BeforeValidator(_text), AfterValidator(check_cron)]


def shortest_gap(fields: str) -> timedelta:
    """Return the shortest time between two runs of fields that `check_cron` returned."""
    from cronsim import CronSim  # noqa: PLC0415 - only when a schedule is configured

    slots = islice(CronSim(fields, datetime(2024, 1, 1, tzinfo=UTC)), _GAP_SAMPLE_SLOTS)
    return min((later - earlier for earlier, later in pairwise(slots)), default=timedelta.max)


class CompanionsSection(Section):
    """Files that a recovery needs beside the database; they are encrypted like it, in an object of their own."""

    files: tuple[str, ...] = ()
    """On the machine where the command runs: absolute paths of files and directories; `*`, `?`, `[…]`, `**` match."""
    node_files: tuple[str, ...] = ()
    """On each node of `control_plane`: absolute paths of files, such as the EncryptionConfiguration."""
    kubeadm: bool = False
    """On each node of `control_plane`: what kubeadm put there (PKI, static pod manifests, kubeconfigs)."""
    required: bool = False
    """Take no snapshot where one of the files cannot be read; otherwise it is noted as missing."""
    max_total_bytes: int = Field(default=16 << 20, ge=1, le=256 << 20)
    """The most that is kept with one snapshot; what does not fit is noted as missing."""
    max_files: int = Field(default=1000, ge=1, le=2000)
    """The most files that are kept with one snapshot."""
    allow_unencrypted: bool = False
    """Keep private keys in the store in clear, where snapshots are stored in clear."""

    encryption_config: FilePath | None = None
    """The API server's EncryptionConfiguration, if it is kept elsewhere: tried on the Secrets of snapshots, and not stored."""

    @field_validator("files", "node_files")
    @classmethod
    def _absolute(cls, paths: tuple[str, ...]) -> tuple[str, ...]:
        for path in paths:
            if not path.startswith("/") or "\0" in path or ".." in path.split("/"):
                raise ValueError(f"{path!r} is not an absolute path")
        return paths

    @field_validator("node_files")
    @classmethod
    def _exact(cls, paths: tuple[str, ...]) -> tuple[str, ...]:
        for path in paths:
            if set("*?[") & set(path) or path.endswith("/"):
                raise ValueError(
                    f"{path!r} must be a single file; patterns and directories are supported only in companions.files"
                )
        return paths

    @property
    def is_asked_for(self) -> bool:
        """Whether anything is kept at all."""
        return bool(self.files or self.node_files or self.kubeadm)


class DrillSection(Section):
    """Restores the newest proven snapshot into a throw-away etcd and compares it (docs/drills.md)."""

    cron: Cron | None = None
    """When the operator drills; written as in `schedule`. Unset: only by hand, with `etcd-dr drill run`."""
    time_zone: TimeZoneName = "UTC"
    """The zone in which the fields are read."""
    max_age: PositiveDuration | None = None
    """Health warns when the last good drill is older than this; unset: two intervals of `cron`, and without one it does not ask."""
    sample_keys: int = Field(default=200, ge=0, le=100_000)
    """How many keys, chosen by chance, are compared byte for byte."""
    start_timeout: PositiveDuration = timedelta(minutes=10)
    """Longest wait for etcd to serve the restored data."""

    @model_validator(mode="before")
    @classmethod
    def _objective_has_moved(cls, said: object) -> object:
        if isinstance(said, Mapping) and "objective" in said:
            raise ValueError("drill.objective has been renamed; set objectives.rto in the cluster instead")
        return said


class ObjectivesSection(Section):
    """What a recovery may lose and how long it may take (docs/objectives.md)."""

    rpo: PositiveDuration | None = None
    """The most that may be lost: the time since the newest proven snapshot was taken. Unset: not judged."""
    rto: PositiveDuration | None = None
    """The longest that a restore may take, as drills measure it; a slower drill says so. Unset: not judged."""
    rpo_share: float = Field(default=0.99, gt=0, le=1)
    """Share of the time in which the RPO is meant to be kept; the rest is the budget that may be missed."""
    window: PositiveDuration = timedelta(days=30)
    """The time over which that share is counted."""


class UpkeepSection(Section):
    """What the operator does to keep the members' databases small (docs/upkeep.md)."""

    defragment: Literal["never", "when-needed"] = "never"
    """`when-needed`: members with enough reclaimable space, one after the other, while one can be spared."""


class TripwireSection(Section):
    """Pins the last good snapshot and takes another one when keys vanish (docs/objectives.md)."""

    enabled: bool = True
    """Whether the number of live keys is watched."""
    fall_percent: float = Field(default=30.0, gt=0, le=100)
    """It trips when so much of all keys is gone …"""
    min_keys: int = Field(default=500, ge=1)
    """… and at least so many."""
    within: PositiveDuration = timedelta(hours=1)
    """Only what goes within this time counts: what dwindles over weeks is no accident."""
    interval: PositiveDuration = timedelta(minutes=1)
    """Time between two counts; after a slow one at least two hundred times as long as it took."""
    timeout: PositiveDuration = timedelta(seconds=10)
    """Deadline of one count."""
    ignore_prefixes: tuple[Annotated[str, Field(min_length=1)], ...] = ("/registry/events/",)
    """Keys that come and go in numbers and are not counted. Kubernetes' events never are, whatever its prefix is."""
    hold: PositiveDuration = timedelta(days=7)
    """How long a trip is told, unless the pin is taken away before; the pin itself stays."""

    @model_validator(mode="after")
    def _two_counts_within(self) -> Self:
        """One count alone is compared with nothing, so the wire would never trip."""
        if self.within < 2 * self.interval:
            raise ValueError(
                f"within ({duration_text(self.within)}) must be at least twice the interval "
                f"({duration_text(self.interval)}), so that two key counts can be compared"
            )
        return self


class ScheduleSection(Section):
    """When snapshots are taken by the operator."""

    cron: Cron
    """Five cron fields, or @hourly, @daily, @weekly, @monthly, @yearly; as Debian's cron reads them."""
    time_zone: TimeZoneName = "UTC"
    """The zone in which the fields are read, such as Europe/Berlin."""
    jitter: Duration = timedelta(0)
    """Each run starts up to this much later, so that many clusters do not start together."""

    @model_validator(mode="after")
    def _not_later_than_the_next(self) -> Self:
        shortest = shortest_gap(self.cron)
        if self.jitter and self.jitter >= shortest:
            raise ValueError(
                f"jitter ({duration_text(self.jitter)}) must be shorter than the time between two runs "
                f"({duration_text(shortest)}), or runs could start out of order"
            )
        return self

    def of_cluster(self, name: str) -> CronSchedule:
        """Return when snapshots of this cluster are due."""
        from etcd_dr.domain.snapshots.schedule import CronSchedule  # noqa: PLC0415 - a command loads what it uses

        return CronSchedule(self.cron, self.time_zone, name, self.jitter)


class SnapshotSection(Section):
    """How a snapshot is taken and proven."""

    stall_timeout: PositiveDuration = timedelta(seconds=30)
    """Longest silence within the stream before it is given up."""
    total_timeout: PositiveDuration | None = None
    """Longest time for the whole stream; unset: 5 minutes and 5 minutes more for each GiB of the database."""
    endpoint: str | None = None
    """Take it from this endpoint instead of the best member."""
    attempts: int = Field(default=3, ge=1, le=10)
    """How many members are tried in one run."""
    hash_live_members: bool = True
    """Ask members for HashKV for the `consistent` proof; it holds up a member for 1-4 s per GB."""
    hash_max_bytes: int = Field(default=4 << 30, ge=0)
    """Above this database size only one follower is asked, and never the leader: a single member's snapshots do not become `consistent`."""
    names_in_clear: bool = False
    """Name the largest namespaces and key prefixes in the manifests of encrypted and watched snapshots, too; manifests are never encrypted."""


class RetentionSection(Section):
    """What is kept. A snapshot stays when any rule keeps it; nothing set: everything stays."""

    keep_last: Count = 0
    """The newest ones."""
    keep_hourly: Count = 0
    """The newest one of each of so many hours; hours without a snapshot do not count."""
    keep_daily: Count = 0
    """Likewise for days."""
    keep_weekly: Count = 0
    """Likewise for weeks (ISO: from Monday)."""
    keep_monthly: Count = 0
    """Likewise for months."""
    keep_yearly: Count = 0
    """Likewise for years."""
    keep_within: LongDuration | None = None
    """Everything taken within this time before the newest proven one, such as 180d; at least the schedule's interval."""
    min_restore_points: int = Field(default=1, ge=1)
    """So many of the newest proven snapshots stay in any case."""
    time_zone: TimeZoneName = "UTC"
    """The zone in which hours, days, weeks and months are counted."""

    @field_validator("keep_within")
    @classmethod
    def _none_is_off(cls, within: timedelta | None) -> timedelta | None:
        """Nothing is what 0 means for the other rules, so it must not remove all but the newest here."""
        return within or None

    @property
    def policy(self) -> RetentionPolicy:
        """These rules as they are applied: field by field the same."""
        from etcd_dr.domain.snapshots.retention import RetentionPolicy  # noqa: PLC0415 - a command loads what it uses

        return RetentionPolicy(**{**dict(self), "time_zone": ZoneInfo(self.time_zone)})

    def check_against(self, schedule: ScheduleSection | None) -> None:
        """Raise ValueError where `keep_within` ends before the snapshot before the newest one."""
        if self.keep_within is None or schedule is None:
            return
        interval = shortest_gap(schedule.cron)
        if self.keep_within < interval:
            raise ValueError(
                f"keep_within ({long_duration_text(self.keep_within)}) is shorter than the snapshot interval "
                f"({duration_text(interval)}), so it would keep only the newest snapshot; increase it, or use "
                "keep_last: 1"
            )


class HealthSection(Section):
    """Health rounds of the operator and of `etcd-dr health`."""

    interval: PositiveDuration = timedelta(seconds=30)
    """Time between two rounds of the operator and of `health --watch`."""
    timeout: PositiveDuration = timedelta(seconds=3)
    """Deadline for each member; a round never takes much longer."""
    http_urls: dict[str, Text] = Field(default_factory=dict)
    """Where an endpoint's /metrics and /health are served elsewhere (--listen-metrics-urls): endpoint to URL."""
    thresholds: dict[str, Number] = Field(default_factory=dict)
    """Limits of single rules by name (docs/health.md)."""

    @field_validator("http_urls")
    @classmethod
    def _in_brackets(cls, urls: dict[str, str]) -> dict[str, str]:
        for url in (*urls, *urls.values()):
            if right := in_brackets(url):
                raise ValueError(f"an IPv6 address must be enclosed in brackets: {right}")
        return urls

    @field_validator("thresholds")
    @classmethod
    def _known(cls, values: dict[str, float]) -> dict[str, float]:
        if not values:
            return values
        from etcd_dr.domain.health.report import Thresholds  # noqa: PLC0415 - only where limits are configured

        try:
            Thresholds().with_overrides(values)
        except ConfigError as error:
            raise ValueError(error.message) from error
        return values


class VerifySection(Section):
    """Re-verification of stored snapshots by the operator."""

    cron: Cron = "17 3 * * *"
    """When it runs; written as in `schedule`."""
    time_zone: TimeZoneName = "UTC"
    """The zone in which the fields are read."""
    fraction: float = Field(default=0.1, gt=0, le=1)
    """Share of all snapshots that one run verifies, oldest proof first."""


class WatchSection(Section):
    """Backups that another tool writes: found, proven and watched where they lie, read-only (docs/watching.md)."""

    store: str
    """Name of the store under `stores` that they lie in. Rights to list and to get are enough; nothing is written there."""
    drill: Cron | None = None
    """When the operator rehearses a recovery from the newest one, such as weekly; short for `drill.cron` of the cluster."""
    interval: PositiveDuration = timedelta(minutes=5)
    """Time between two looks for new files."""
    newest: int = Field(default=100, ge=1, le=10_000)
    """How many of the newest files are read, each once; older ones are counted only."""
    token_file: FilePath | None = None
    """The server token of k3s or RKE2, without which their snapshots restore nothing: says whether it is the right one."""


class ChangesSection(Section):
    """Records every change between snapshots, so that any moment can be recovered (docs/changes.md)."""

    enabled: bool = False
    """Whether the operator records."""
    interval: PositiveDuration = timedelta(seconds=10)
    """How often changes are put into the store: the most that the loss of all members can cost."""
    keep: LongDuration = timedelta(days=7)
    """How long any moment can be recovered."""
    max_waiting_bytes: int = Field(default=1 << 30, ge=16 << 20)
    """The most that waits in `scratch_dir` while the store is away, and 64 MiB at most with `scratch: false`. Then nothing is recorded
    until the store answers: a new snapshot begins the log anew, and the gap is named."""

    @field_validator("interval")
    @classmethod
    def _within_what_etcd_keeps(cls, interval: timedelta) -> timedelta:
        """What a killed operator had not stored must still be in etcd when another one goes on, and a log that stands still for longer than
        `STILL_RECORDED` (domain/changes/change_log.py) counts as stopped."""
        if not _SHORTEST_INTERVAL <= interval <= _LONGEST_INTERVAL:
            raise ValueError(
                f"the interval must be between {duration_text(_SHORTEST_INTERVAL)} and "
                f"{duration_text(_LONGEST_INTERVAL)}, not {duration_text(interval)}, because Kubernetes compacts "
                "etcd's history after five minutes"
            )
        return interval

    @field_validator("keep")
    @classmethod
    def _long_enough(cls, keep: timedelta) -> timedelta:
        """Retention removes what is older, so a word that was meant as `for ever` must not remove everything."""
        if keep < _SHORTEST_KEPT:
            raise CorrectableValue(
                f"{long_duration_text(keep)} is shorter than the minimum of {long_duration_text(_SHORTEST_KEPT)}; "
                "older changes are deleted, so to keep them long-term use a value such as 3650d"
            )
        return keep


class ClusterSection(Section):
    """One protected cluster."""

    name: ClusterName
    """Names the cluster's folder in the store: 1 to 63 of a-z, 0-9, '.', '_', '-'."""
    etcd: EtcdSection | None = None
    """Required, except where `talos` or `watch` is given; beside them, members are asked for HashKV this way. On the
    platform `pods`, what is left out comes from the StatefulSet and its Secrets."""
    talos: TalosSection | None = None
    """Take snapshots through Talos' machine API."""
    store: str = ""
    """Name of the store under `stores`. Required, except beside `watch`, where the only other store is meant."""
    watch: WatchSection | None = None
    """Another tool takes the snapshots: etcd-dr proves them where they lie, and takes none itself."""
    schedule: ScheduleSection | None = None
    """Unset: snapshots on demand only. Beside `watch`: when the other tool writes; unset, its files tell."""
    snapshot: SnapshotSection = SnapshotSection.model_construct()
    retention: RetentionSection = RetentionSection.model_construct()
    health: HealthSection = HealthSection.model_construct()
    verify: VerifySection | None = VerifySection.model_construct()
    """`null` turns re-verification off."""
    control_plane: ControlPlaneSection | None = None
    """The nodes that run etcd, for recovery."""
    objectives: ObjectivesSection = ObjectivesSection.model_construct()
    tripwire: TripwireSection = TripwireSection.model_construct()
    drill: DrillSection = DrillSection.model_construct()
    companions: CompanionsSection = CompanionsSection.model_construct()
    changes: ChangesSection = ChangesSection.model_construct()
    upkeep: UpkeepSection = UpkeepSection.model_construct()
    labels: dict[str, Text] = Field(default_factory=dict)
    """Copied into every manifest."""

    @property
    def pods(self) -> PodsSection | None:
        """The StatefulSet that runs it, if one does."""
        return self.control_plane.in_pods if self.control_plane is not None else None

    @model_validator(mode="after")
    def _reachable(self) -> Self:
        if self.pods is not None and self.talos is not None:
            raise ValueError("talos cannot be combined with the pods platform; remove control_plane or talos")
        if self.etcd is not None and not self.etcd.endpoints and self.pods is None:
            raise ValueError("etcd.endpoints is required; specify the client URLs of the members")
        if self.watch is None:
            if self.etcd is None and self.talos is None and self.pods is None:
                raise ValueError("no connection to the cluster is configured; specify etcd, talos or both")
            if not self.store:
                raise ValueError("store is required; specify the name of an entry in stores")
        elif self.watch.drill is not None and self.drill.cron is not None:
            raise ValueError("watch.drill and drill.cron are mutually exclusive; remove one of them")
        self.retention.check_against(self.schedule)
        if self.upkeep.defragment != "never" and self.etcd is None and self.talos is None:
            raise ValueError("upkeep requires a connection to the members; specify etcd or talos, or remove upkeep")
        if self.changes.enabled:
            self._can_record()
        if (self.companions.node_files or self.companions.kubeadm) and self.control_plane is None:
            raise ValueError(
                "companions.node_files and companions.kubeadm require the nodes to be configured in control_plane"
            )
        return self

    def _can_record(self) -> None:
        """Raise ValueError where changes cannot be recorded."""
        if self.watch is not None:
            raise ValueError(
                "the change log requires snapshots taken by etcd-dr, but this cluster uses external backups; remove "
                "changes or watch"
            )
        if self.etcd is None and self.pods is None:
            raise ValueError(
                "the change log cannot be recorded through the Talos machine API; specify etcd with endpoints and a "
                "client certificate, or remove changes"
            )
