"""etcd on one node: how it is started there, and what its data directory holds.

Every platform's adapter fills these in; what they mean is for the doctor, recoveries and upgrades to say.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.nodes.distributions import Server
from etcd_dr.errors import NodeFault

COPY_HELD_OPEN = (
    "for f in /proc/$(pidof -s etcd)/fd/*; do case $(readlink $f) in *snap/db*) cp $f /root/etcd.db;; esac; done"
)
"""Saves a database that was deleted under a running etcd. Nothing else may be tried first: etcd opens the file by
its name to send a snapshot, which up to 3.5.16 fails or hangs, and etcd 3.4 may end from it
(api/v3rpc/maintenance.go, Snapshot)."""
_BY_RECOVERY = ".etcd-dr-"
_SWITCHES = ("force-new-cluster",)
"""Flags that take no word after them, where it matters."""


def parse_flags(arguments: Sequence[str]) -> dict[str, str]:
    """Return flags by name: `--name=v`, `--name v`, `-name v`, and `--name` alone, which is "true"."""
    flags: dict[str, str] = {}
    waiting: str | None = None
    for argument in arguments:
        if argument.startswith("-") and argument.strip("-"):
            name, equals, value = argument.lstrip("-").partition("=")
            flags[name] = value if equals else "true"
            waiting = None if equals or name in _SWITCHES else name
        elif waiting is not None:
            flags[waiting] = argument
            waiting = None
    return flags


@dataclass(frozen=True, slots=True)
class WrittenSettings:
    """etcd's settings by the place that each is made in: what a newer release does with one that it does not know depends on that.

    Beside a --config-file, variables do nothing and are left out.
    """

    flags: Mapping[str, str] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)
    config: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Launch:
    """How this node starts etcd, read from its manifest, its unit or its command line.

    `peer_urls` are --initial-advertise-peer-urls, `client_urls` --advertise-client-urls, `peer_listeners`
    --listen-peer-urls. `wal_dir` is None where the WAL lies in the data directory. `problem` says why etcd cannot be
    started differently (as a learner that joins) on this node, for instance because a script hides its flags; empty: it
    can. `config_file` is the --config-file that all settings are in, by the node's own path. `server`: a distribution's
    server runs it, such as k3s, which no recovery drives.

    `forces_new_cluster` is where --force-new-cluster is set (`FILE, line N`), empty where it is not: an etcd that is
    started with it throws every other member out. `liveness_seconds` is how long the kubelet lets it fail its liveness
    probe, None where nothing ends it for that.

    These have etcd's defaults; `settings` are only what was set, and `written` says where. `ignored` are flags and
    variables that a --config-file overrules, each with what is in force instead. `hidden`: why it may be started with
    something else.
    """

    member_name: str
    data_dir: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    wal_dir: str | None = None
    problem: str = ""
    forces_new_cluster: str = ""
    liveness_seconds: int | None = None
    peer_listeners: tuple[str, ...] = ()
    config_file: str = ""
    server: Server | None = None
    settings: Mapping[str, str] = field(default_factory=dict)
    written: WrittenSettings = field(default_factory=WrittenSettings)
    ignored: tuple[str, ...] = ()
    hidden: str = ""
    force_flag_file: str = ""
    """The file that sets --force-new-cluster. Empty if the flag is not set or the file is unknown."""

    def urls(self, flag: str) -> tuple[str, ...]:
        return tuple(url.strip() for url in self.settings.get(flag, "").split(",") if url.strip())

    @property
    def initial_members(self) -> Mapping[str, tuple[str, ...]]:
        """The members of --initial-cluster: name to peer URLs."""
        found: dict[str, tuple[str, ...]] = {}
        for part in self.settings.get("initial-cluster", "").split(","):
            name, equals, url = part.strip().partition("=")
            if equals:
                found[name] = (*found.get(name, ()), url)
        return found


def refuse_forced(launch: Launch | None, *, node: str) -> None:
    """Raise NodeFault where etcd would be started with --force-new-cluster: the others would be told to end."""
    if launch is not None and launch.forces_new_cluster:
        raise NodeFault(
            f"etcd would start with --force-new-cluster (set in {launch.forces_new_cluster}), which removes all "
            "other members from the cluster",
            subject=node,
            next_step=f"Remove --force-new-cluster from {launch.forces_new_cluster}, then continue. The flag is left "
            "over from an earlier recovery.",
        )


@dataclass(frozen=True, slots=True)
class ConfigFault:
    """Why etcd's --config-file tells nothing. `problem` ends a sentence that begins with `path`: `does not exist`.

    `line` is the one that is no YAML, None where that is not the fault.
    """

    path: str
    problem: str
    line: int | None = None
    is_missing: bool = False


@dataclass(frozen=True, slots=True)
class DataState:
    """A data directory. `cluster_id` and `member_id` are of the metadata record of its first WAL file.

    `damage` says what is wrong with it (no WAL, no database, a page that cannot be read), empty where nothing was
    seen to be wrong; that is not a proof. `set_aside` are data directories that recoveries or people moved aside.
    `written_at` is when its newest WAL file or its database was last changed, by the node's clock: until then the
    member took part. `is_held_open`: the database or the WAL was deleted, and a running etcd still has it open; then
    `held_bytes` is the size of that database, and `peek` is of it. `ends_soon`: its directory is gone as well, and
    etcd ends within 30 s of that. `is_unused`: etcd made its files and ended before anything of a cluster came into
    them, as in a first start that was cut off, or one that finds nobody to join. `begun_at` is when its directory
    `member` was made, by the node's clock; None: not known.
    """

    directory: str
    exists: bool
    has_wal: bool = False
    database_bytes: int | None = None
    cluster_id: int | None = None
    member_id: int | None = None
    peek: DatabasePeek | None = None
    damage: str = ""
    set_aside: tuple[str, ...] = ()
    written_at: datetime | None = None
    is_held_open: bool = False
    held_bytes: int | None = None
    ends_soon: bool = False
    is_unused: bool = False
    begun_at: datetime | None = None

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing of a member: no directory, or one with neither WAL nor database.

        A directory that cannot be read is damaged, and may have everything.
        """
        return not self.exists or (not self.has_wal and self.database_bytes is None and not self.damage)

    @property
    def is_whole(self) -> bool:
        """Whether both parts of a member are there; a running etcd that lacks one lost it after it started."""
        return self.has_wal and self.database_bytes is not None

    @property
    def kept_by_recoveries(self) -> tuple[str, ...]:
        """What recoveries moved aside."""
        return tuple(path for path in self.set_aside if _BY_RECOVERY in path)

    @property
    def moved_by_people(self) -> tuple[str, ...]:
        """What lies beside it and looks like etcd's directory `member`, without what recoveries moved aside."""
        return tuple(path for path in self.set_aside if _BY_RECOVERY not in path)

    @property
    def lives_in_process(self) -> bool:
        """Whether its database is gone with the process that still has it open."""
        return self.is_held_open and self.database_bytes is None


@dataclass(frozen=True, slots=True)
class MissingDisk:
    """The disk of a data directory is in /etc/fstab and not mounted: what lies there now is below its mount point."""

    mount_point: str
    directory: str

    def __str__(self) -> str:
        return (
            f"{self.mount_point} is listed in /etc/fstab but is not mounted, so the contents of {self.directory} are "
            "unknown"
        )
