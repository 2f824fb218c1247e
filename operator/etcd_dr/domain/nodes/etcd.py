"""The startup configuration and data directory of etcd on one node."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.leftover_data import RECOVERY_PATH_MARKER
from etcd_dr.errors import NodeFault

COPY_DELETED_DATABASE = (
    "for f in /proc/$(pidof -s etcd)/fd/*; do case $(readlink $f) in "
    "*snap/db*) cp --backup=numbered $f /root/etcd.db;; esac; done"
)
"""The command that copies a deleted database file while a running etcd still has it open.

Run this command before trying to take a snapshot. To send a snapshot, etcd reopens the database by its path. If the
file was deleted, the request fails or hangs on releases up to 3.5.16, and can crash etcd 3.4 (api/v3rpc/maintenance.go,
Snapshot).
"""
LISTENER_FLAGS = ("listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")
_BOOLEAN_FLAGS = ("force-new-cluster",)
"""Boolean flags that must not consume the next argument as their value."""


def parse_flags(arguments: Sequence[str]) -> dict[str, str]:
    flags: dict[str, str] = {}
    pending_flag: str | None = None
    for argument in arguments:
        if argument.startswith("-") and argument.strip("-"):
            name, equals, value = argument.lstrip("-").partition("=")
            flags[name] = value if equals else "true"
            pending_flag = None if equals or name in _BOOLEAN_FLAGS else name
        elif pending_flag is not None:
            flags[pending_flag] = argument
            pending_flag = None
    return flags


@dataclass(frozen=True, slots=True)
class SettingsBySource:
    """etcd's settings, grouped into flags, environment variables and configuration file entries.

    They are kept separate because etcd handles an unknown setting differently depending on where it is set. If
    --config-file is used, etcd ignores environment variables and `variables` is empty.
    """

    flags: Mapping[str, str] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)
    config: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class LaunchConfig:
    """A node's etcd startup configuration, read from its manifest, systemd unit or command line.

    If the name, data directory or URLs are not configured, those fields contain etcd's default values.
    """

    member_name: str
    data_dir: str
    peer_urls: tuple[str, ...]
    """The URLs in --initial-advertise-peer-urls."""
    client_urls: tuple[str, ...]
    """The URLs in --advertise-client-urls."""
    wal_dir: str | None = None
    """The dedicated WAL directory, or None if the WAL is in the data directory."""
    problem: str = ""
    """The reason why etcd cannot be reconfigured to join as a learner, or an empty string if it can be.

    One possible reason is that a wrapper script starts etcd.
    """
    forces_new_cluster: str = ""
    """The location of --force-new-cluster, as `FILE, line N`. Empty if the flag is not set."""
    liveness_seconds: int | None = None
    """How long the liveness probe can fail before the kubelet restarts etcd, or None if there is no limit."""
    peer_listeners: tuple[str, ...] = ()
    """The URLs in --listen-peer-urls."""
    config_file: str = ""
    server: DistributionServer | None = None
    """The k3s, RKE2 or k0s server that manages etcd, if any. These servers must be recovered manually."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """The explicitly configured settings, without defaults."""
    settings_by_source: SettingsBySource = field(default_factory=SettingsBySource)
    ignored: tuple[str, ...] = ()
    """The flags and variables that --config-file overrides, each with the effective value."""
    uncertainty: str = ""
    """The reason why etcd's actual settings may differ from this configuration, if any."""
    force_flag_file: str = ""
    listener_files: tuple[str, ...] = field(default=(), compare=False)
    """The files that contain a URL on which etcd listens."""

    def urls(self, flag: str) -> tuple[str, ...]:
        return tuple(url.strip() for url in self.settings.get(flag, "").split(",") if url.strip())

    @property
    def initial_members(self) -> Mapping[str, tuple[str, ...]]:
        members: dict[str, tuple[str, ...]] = {}
        for part in self.settings.get("initial-cluster", "").split(","):
            name, equals, url = part.strip().partition("=")
            if equals:
                members[name] = (*members.get(name, ()), url)
        return members


@dataclass(frozen=True, slots=True)
class SettingsTrial:
    """Whether a node's etcd has started with its settings on scratch data. `reason` explains False and None (unknown)."""

    is_accepted: bool | None
    reason: str = ""


def raise_if_forces_new_cluster(launch: LaunchConfig | None, *, node: str) -> None:
    """Raise NodeFault if etcd would start with --force-new-cluster, which removes all other members."""
    if launch is not None and launch.forces_new_cluster:
        raise NodeFault(
            f"etcd would start with --force-new-cluster (set in {launch.forces_new_cluster}), which removes all "
            "other members from the cluster",
            subject=node,
            next_step=f"Remove --force-new-cluster from {launch.forces_new_cluster}, then continue. The flag is left "
            "over from an earlier recovery.",
        )


@dataclass(frozen=True, slots=True)
class ConfigFileFault:
    """A failure to read etcd's --config-file.

    `problem` is the text to print after the file's path, such as `does not exist`. `line` is the line number of a YAML
    syntax error, or None for other errors.
    """

    path: str
    problem: str
    line: int | None = None
    is_missing: bool = False


@dataclass(frozen=True, slots=True)
class DataState:
    """The observed state of an etcd data directory.

    `cluster_id` and `member_id` come from the metadata record of a WAL file. Times use the node's clock.

    Shared checks depend on the IDs and on `created_at`, so these fields have no default. None means unknown.
    """

    directory: str
    exists: bool
    has_wal: bool = False
    database_bytes: int | None = None
    cluster_id: int | None = field(kw_only=True)
    """None on Talos, where the CA identifies the cluster. Compare `AssessmentInput.data_cluster_id` instead."""
    member_id: int | None = field(kw_only=True)
    peek: DatabasePeek | None = None
    damage: str = ""
    """A description of the detected damage. An empty string does not guarantee that the data is intact."""
    set_aside: tuple[str, ...] = ()
    """The paths of old data directories that a recovery or a user moved aside."""
    written_at: datetime | None = None
    """The last modification time of the newest WAL file or the database. The member was active until then."""
    has_deleted_open_files: bool = False
    """Whether a running etcd still has a deleted database or WAL open. If so, `peek` describes the open database."""
    deleted_database_bytes: int | None = None
    will_exit_soon: bool = False
    """Whether the directory itself was deleted, which makes etcd exit within 30 seconds."""
    is_unused: bool = False
    """Whether etcd exited before it stored any cluster data, as after an interrupted first start or a failed join."""
    created_at: datetime | None = field(kw_only=True)
    """The creation time of the `member` directory or the WAL directory, whichever is later."""

    @classmethod
    def empty(cls, directory: str, *, exists: bool) -> DataState:
        return cls(directory, exists, cluster_id=None, member_id=None, created_at=None)

    @property
    def is_empty(self) -> bool:
        """Whether the directory is missing or contains neither a WAL nor a database.

        An unreadable directory counts as damaged rather than empty, because it may contain data.
        """
        return not self.exists or (not self.has_wal and self.database_bytes is None and not self.damage)

    @property
    def is_complete(self) -> bool:
        """Whether both the WAL and the database exist.

        If either is missing while etcd is running, it was deleted after startup.
        """
        return self.has_wal and self.database_bytes is not None

    @property
    def is_usable(self) -> bool:
        """Whether the directory has a cluster's data, and no damage was detected."""
        return self.is_complete and not self.damage and not self.is_unused

    @property
    def moved_by_recoveries(self) -> tuple[str, ...]:
        return tuple(path for path in self.set_aside if RECOVERY_PATH_MARKER in path)

    @property
    def moved_manually(self) -> tuple[str, ...]:
        return tuple(path for path in self.set_aside if RECOVERY_PATH_MARKER not in path)

    @property
    def is_lost_on_exit(self) -> bool:
        """Whether the database file is deleted but still open, and will be lost when etcd exits."""
        return self.has_deleted_open_files and self.database_bytes is None


@dataclass(frozen=True, slots=True)
class MissingDisk:
    """A data disk that is listed in /etc/fstab but is not mounted.

    Any files in the data directory belong to the underlying file system, not to the data disk.
    """

    mount_point: str
    directory: str

    def __str__(self) -> str:
        return (
            f"{self.mount_point} is listed in /etc/fstab but is not mounted, so the contents of {self.directory} are "
            "unknown"
        )
