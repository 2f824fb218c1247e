"""Rehearses an upgrade by starting the new etcd version on an isolated copy of a member.

1. Start etcd with the node's settings, and let it replay the WAL. The copy has no quorum and never serves requests, but
   this step reveals causes of startup failures, such as unknown flags, v2 requests or a wrong member list.
2. Start etcd again as a single-member cluster. etcd then raises the cluster version, which migrates the database
   format.
3. Check that the database has the same HashKV at the same revision as before.

The rehearsal does not use a restored snapshot, because a restore creates a new member list and WAL, which would hide
the problems that step 1 detects.

The member keeps running while its files are copied. The copy is consistent only if the files are copied in this order:

1. The two newest Raft snapshots. Both are needed, because etcd falls back to the older one if the newest is damaged.
2. The database, which is read from a snapshot stream or copied from disk between two transactions. It is at least as
   new as the Raft snapshots, because etcd flushes its database before it creates a Raft snapshot (`snapshot` in
   server.go).
3. The WAL, starting at those Raft snapshots. It contains every entry that has been applied to the database. If the last
   record is incomplete, etcd truncates it (wal/repair.go).
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.source import TRAILER_BYTES
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.database import MEMBER_DATABASE_PATH, HashKv
from etcd_dr.domain.etcd_version import EtcdVersion, choose_version, install_etcd_hint
from etcd_dr.domain.members.cluster_view import status_of
from etcd_dr.domain.members.member_records import SNAPSHOT_NAME, wal_files_after
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.releases import UpgradeTarget, format_minor, minors_between, parse_minor
from etcd_dr.domain.nodes.removed_settings import find_removed_settings
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_size
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.domain.upgrades.rehearsal import (
    RehearsalStep,
    UpgradeRehearsal,
    choose_member_to_copy,
    explain_etcd_exit,
    extract_startup_warnings,
)
from etcd_dr.errors import SnapshotDamaged, ToolMissing, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.control_plane import MemberFiles
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.files import ScratchDirectories, ScratchSpace
from etcd_dr.ports.programs import EtcdProgram, EtcdPrograms
from etcd_dr.ports.rehearsal import IsolatedHost, IsolatedMember, StartProgress
from etcd_dr.workflows.keys.data_directory import database_at_rest
from etcd_dr.workflows.pinning import connect_to_member
from etcd_dr.workflows.snapshots.drill import DrillDependencies, drill_restore
from etcd_dr.workflows.transfer import receive_stream
from etcd_dr.workflows.upgrades.survey import LocalDataDirectory, NodeSurveyor

_NODE_TIMEOUT_SECONDS = 20.0
_EXTRA_DISK_SPACE_BYTES = 1 << 30
"""Extra disk space for the write-ahead log and for the data that etcd writes during a rehearsal."""
_POLL_INTERVAL_SECONDS = 0.2
_LEARNER_IDLE_POLLS = 50
_ELECTION_PATTERN = re.compile(r"starting a new election|became (pre-)?candidate")
_DAMAGED_DATABASE_HINT = hint(
    "Do not upgrade yet. Examine the original database file:",
    ShellCommand("etcd-dr snapshot status FILE"),
    "To examine the database of a running member, take a snapshot:",
    ShellCommand("etcd-dr snapshot save"),
)
_MEMBER_COPY_LIMITATIONS = (
    "The rehearsal tested a copy of only one member. To check the databases and logs of the other members, run "
    "`etcd-dr upgrade check`. The rehearsal did not test a mixed-version cluster or the peer and client "
    "certificates."
)
_WITHOUT_SETTINGS = "The node's settings are unknown and were not tested."
_SNAPSHOT_LIMITATIONS = (
    "The rehearsal used a snapshot because it could not copy any member's data. Restoring a snapshot creates a new "
    "member list and a new log. The rehearsal therefore cannot detect problems caused by previously removed "
    "members, learners, v2 API requests or removed settings."
)
ReadLog = Callable[[], Sequence[str]]
ReadyPredicate = Callable[[StartProgress, ReadLog], bool]
"""A function that returns whether a starting member has reached the expected state.

The function receives a callback to read etcd's log on demand, because the log can be long.
"""


class ClusterRehearsalDependencies(DrillDependencies, NodeSurveyor, Protocol):
    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    def open_member_files(self, node: str) -> AbstractContextManager[Callable[[], MemberFiles]]:
        """Yield a function that lists and opens the etcd data files on `node`."""


@dataclass(frozen=True, slots=True)
class RehearsalPorts:
    context: Context
    pause: Pause
    programs: EtcdPrograms
    host: IsolatedHost
    directories: ScratchDirectories


def choose_release(target_release: UpgradeTarget, programs: EtcdPrograms) -> EtcdProgram:
    """Return the installed etcd binary for the target version.

    If that exact version is not installed, the newest installed release of the same minor version is used. Raises
    ToolMissing if there is no such release.
    """
    installed = {program.version: program for program in programs.find("etcd")}
    if target_release.version in installed:
        return installed[target_release.version]
    wanted = EtcdVersion(*target_release.minor, 0)
    chosen = choose_version(list(installed), wanted)
    if chosen is None:
        raise ToolMissing(
            f"etcd {format_minor(target_release.minor)} was not found on this machine (found: "
            f"{', '.join(map(str, sorted(installed))) or 'none'}; searched: "
            f"{', '.join(programs.search_locations) or 'no directories'})",
            subject="etcd",
            next_step=install_etcd_hint(wanted),
        )
    return installed[chosen]


def rehearse_cluster(
    target_release: UpgradeTarget,
    inspection: UpgradeInspection,
    *,
    member_name: str | None,
    drill: DrillSection,
    dependencies: ClusterRehearsalDependencies,
    ports: RehearsalPorts,
    deadline: float,
) -> UpgradeRehearsal:
    """Rehearse an upgrade on a copy of a running member, or on the newest verified snapshot if none can be copied.

    Raises UsageError if neither is available, or if the member that `member_name` specifies cannot be copied.
    """
    nodes = dependencies.survey_nodes(inspection.cluster, deadline=_NODE_TIMEOUT_SECONDS)
    row = choose_member_to_copy(inspection.cluster, nodes, member_name)
    if row is None:
        snapshot = inspection.catalog.newest_verified if inspection.catalog is not None else None
        if snapshot is None:
            raise _no_source_error(target_release, has_node_access=bool(nodes))
        return _rehearse_snapshot(
            target_release, snapshot, dependencies=dependencies, settings=drill, programs=ports.programs
        )

    assert row.observation is not None  # noqa: S101 - Only responding members are chosen.
    node = nodes[row.member.id]
    status = status_of(row.observation)
    write_database = partial(
        _stream_database,
        endpoint=row.observation.endpoint,
        member_id=row.member.id,
        size_bytes=status.db_size_bytes,
        dependencies=dependencies,
    )
    with dependencies.open_member_files(node.node) as open_files:
        return rehearse_copy(
            target_release,
            lambda destination: copy_member(open_files, write_database, into=destination),
            settings=node.settings or SettingsBySource(),
            running=EtcdVersion.parse(status.version),
            expected_bytes=2 * status.db_size_bytes + _EXTRA_DISK_SPACE_BYTES,
            cluster=inspection.name,
            source=f"member {row.label}",
            dependencies=ports,
            deadline=deadline,
        )


def _no_source_error(target_release: UpgradeTarget, *, has_node_access: bool) -> UsageError:
    if not has_node_access:
        return UsageError(
            "cannot rehearse the upgrade: node access is not configured, and no verified snapshot is available",
            subject="upgrade test",
            next_step="Configure the nodes (control_plane or talos), or copy the data directory of a stopped member to "
            "this machine and specify it with --from.",
        )
    return UsageError(
        "cannot rehearse the upgrade: failed to copy any member's data, and no verified snapshot is available",
        subject="upgrade test",
        next_step=hint(
            "Find out why the members' files cannot be read:",
            ShellCommand(f"etcd-dr upgrade check --to {target_release}"),
        ),
    )


def rehearse_directory(
    target_release: UpgradeTarget,
    directory: LocalDataDirectory,
    *,
    cluster: str,
    scratch: ScratchSpace,
    ports: RehearsalPorts,
    deadline: float,
) -> UpgradeRehearsal:
    """Rehearse an upgrade on a copy of a local data directory. The copy is consistent even while etcd is writing."""

    def write_database(path: Path) -> None:
        with database_at_rest(directory.database, scratch=scratch, context=ports.context) as stable:
            shutil.copyfile(stable.path, path)

    return rehearse_copy(
        target_release,
        lambda destination: copy_member(directory.open_files, write_database, into=destination),
        settings=SettingsBySource(),
        running=None,
        expected_bytes=2 * directory.database.stat().st_size + _EXTRA_DISK_SPACE_BYTES,
        cluster=cluster,
        source=str(directory.path),
        dependencies=ports,
        deadline=deadline,
    )


def rehearse_copy(
    target_release: UpgradeTarget,
    copy: Callable[[Path], int],
    *,
    settings: SettingsBySource,
    running: EtcdVersion | None,
    expected_bytes: int,
    cluster: str,
    source: str,
    dependencies: RehearsalPorts,
    deadline: float,
) -> UpgradeRehearsal:
    """Rehearse an upgrade on a copy of a member's data directory.

    The `copy` callback copies the data to a given path and returns its size. `settings` and `running` are the node's
    etcd settings and version, if known. `deadline` is the etcd startup timeout in seconds.

    Raises ToolMissing, ToolFailed, LocalStorageFull, SnapshotDamaged, Cancelled or any error from `copy`.
    """
    program = choose_release(target_release, dependencies.programs)
    clock = dependencies.context.clock
    with dependencies.directories.open(expected_bytes=expected_bytes) as directory:
        started = clock.monotonic()
        data_dir = directory / "copy.etcd"
        copied = f"copied {format_size(copy(data_dir))} from {source}"
        start = StartRehearsal(program, data_dir, settings, dependencies, deadline)
        start.steps.append(RehearsalStep("copy", passed=True, detail=copied, seconds=clock.monotonic() - started))
        try:
            start.run()
        except SnapshotDamaged as error:  # report the source instead of the temporary copy
            raise SnapshotDamaged(error.message, subject=source, next_step=_DAMAGED_DATABASE_HINT) from error
    minors = minors_between(running.major_minor, target_release.minor) if running is not None else ()
    ignored = (setting.text for setting in find_removed_settings(settings, minors) if not setting.prevents_startup)
    warnings = [*start.warnings, *(f"the new version silently ignores {description}" for description in ignored)]
    if target_release.version not in (None, program.version):
        warnings.append(
            f"{target_release.description} is not installed on this machine, "
            f"so the rehearsal used etcd {program.version} instead"
        )
    limitations = (
        _MEMBER_COPY_LIMITATIONS if _has_settings(settings) else f"{_MEMBER_COPY_LIMITATIONS} {_WITHOUT_SETTINGS}"
    )
    return UpgradeRehearsal(
        cluster, source, str(program.version), tuple(start.steps), tuple(start.replaced), tuple(warnings), limitations
    )


def _rehearse_snapshot(
    target_release: UpgradeTarget,
    snapshot: Snapshot,
    *,
    dependencies: DrillDependencies,
    settings: DrillSection,
    programs: EtcdPrograms,
) -> UpgradeRehearsal:
    program = choose_release(target_release, programs)
    outcome = drill_restore(
        snapshot, dependencies=dependencies, settings=settings, record=False, server=program.version
    )
    steps = tuple(RehearsalStep(check.name, check.passed, check.detail) for check in outcome.checks)
    limitations = hint(
        _SNAPSHOT_LIMITATIONS,
        "Check the nodes for these problems:",
        ShellCommand(f"etcd-dr upgrade check --to {target_release}"),
    )
    return UpgradeRehearsal(
        dependencies.archive.cluster, f"snapshot {snapshot.id}", str(program.version), steps, limitations=limitations
    )


def _has_settings(settings: SettingsBySource) -> bool:
    return bool(settings.flags or settings.variables or settings.config)


@dataclass(slots=True)
class StartRehearsal:
    """Starts the new etcd version twice on a copied data directory, waiting up to `deadline` seconds each time."""

    program: EtcdProgram
    data_dir: Path
    settings: SettingsBySource
    dependencies: RehearsalPorts
    deadline: float
    steps: list[RehearsalStep] = field(default_factory=list)
    replaced: Sequence[str] = ()
    warnings: list[str] = field(default_factory=list)
    has_raft_snapshot: bool = True

    def run(self) -> None:
        self.has_raft_snapshot = any((self.data_dir / "member" / "snap").glob("*.snap"))
        before = self._hash()
        release = self.program.version
        minor = self.program.version.major_minor
        start_detail = (
            f"etcd {release} replayed the log{' with the settings of the node' if _has_settings(self.settings) else ''}"
        )
        serve_detail = (
            f"etcd served requests as a single-member cluster, and the cluster version changed to {format_minor(minor)}"
        )

        def is_upgraded(progress: StartProgress, _read_log: ReadLog) -> bool:
            return progress.has_leader and parse_minor(progress.cluster_version) == minor

        if not self._start("start", start_detail, _HasCaughtUp(), force_new_cluster=False):
            return
        if not self._start("serve", serve_detail, is_upgraded, force_new_cluster=True):
            return

        try:
            after = self._hash(before)
        except SnapshotDamaged as error:
            self.steps.append(RehearsalStep("data", passed=False, detail=error.message))
            return
        is_unchanged = after.hash == before.hash
        detail = f"HashKV at revision {before.revision} is {after.hash:08x}"
        if not is_unchanged:
            detail = (
                f"HashKV at revision {before.revision} changed from {before.hash:08x} to {after.hash:08x} during "
                "the upgrade"
            )
        self.steps.append(RehearsalStep("data", is_unchanged, detail))

    def _hash(self, reference: HashKv | None = None) -> HashKv:
        return boltdb.hash_kv(
            self.data_dir / MEMBER_DATABASE_PATH,
            revision=reference.revision if reference is not None else None,
            compact_revision=reference.compact_revision if reference is not None else None,
            stop=self.dependencies.context.raise_if_cancelled,
        )

    def _start(self, name: str, success_detail: str, is_ready: ReadyPredicate, *, force_new_cluster: bool) -> bool:
        clock = self.dependencies.context.clock
        started = self.dependencies.context.clock.monotonic()
        with (
            self.dependencies.context.phase(f"starting etcd {self.program.version}"),
            self.dependencies.host.run(
                self.program.path, self.data_dir, self.settings, force_new_cluster=force_new_cluster
            ) as member,
        ):
            problem = self._wait(member, is_ready, until=started + self.deadline)
            self.replaced = tuple(dict.fromkeys((*self.replaced, *member.overridden_settings)))
            log_warnings = extract_startup_warnings(
                member.log(), release=str(self.program.version), has_old_list=self.has_raft_snapshot
            )
            self.warnings += [warning for warning in log_warnings if warning not in self.warnings]
        seconds = clock.monotonic() - started
        self.steps.append(RehearsalStep(name, passed=not problem, detail=problem or success_detail, seconds=seconds))
        return not problem

    def _wait(self, member: IsolatedMember, is_ready: ReadyPredicate, *, until: float) -> str:
        """Wait until the member is ready. Return an empty string on success, or else a description of the failure."""
        while (status := member.exit_status) is None:
            progress = member.progress()
            if progress is not None and is_ready(progress, member.log):
                return ""
            if self.dependencies.context.clock.monotonic() > until:
                summary = (
                    f"{progress.applied} of {progress.committed} entries were applied"
                    if progress
                    else "etcd reported no progress"
                )
                version = (
                    f", and the cluster version is {progress.cluster_version}"
                    if progress and progress.cluster_version
                    else ""
                )
                return f"timed out after {self.deadline:g} s: {summary}{version}"
            self.dependencies.pause(_POLL_INTERVAL_SECONDS)
        return explain_etcd_exit(member.log(), status)


class _HasCaughtUp:
    """A stateful predicate that detects when etcd has applied its entire WAL.

    etcd applies all committed entries before it starts an election, so an election means that replay is complete. A
    learner never starts an election, so it is considered caught up after `_LEARNER_IDLE_POLLS` polls without progress.
    """

    def __init__(self) -> None:
        self._previous: StartProgress | None = None
        self._idle_polls = 0

    def __call__(self, progress: StartProgress, read_log: ReadLog) -> bool:
        is_unchanged = progress == self._previous
        self._previous = progress
        self._idle_polls = self._idle_polls + 1 if is_unchanged else 0
        if not is_unchanged or progress.applied < progress.committed:
            return False
        return (
            progress.has_leader
            or self._idle_polls > _LEARNER_IDLE_POLLS
            or any(map(_ELECTION_PATTERN.search, read_log()))
        )


def copy_member(open_files: Callable[[], MemberFiles], write_database: Callable[[Path], object], *, into: Path) -> int:
    """Copy a member's files to the new data directory `into`, and return the directory's size in bytes.

    The WAL files are listed again after the database is copied, because etcd may have created a new WAL file in the
    meantime. Raises NodeError, EtcdError or any error from `write_database`.
    """
    files = open_files()
    snap = into / "member" / "snap"
    wal = into / "member" / "wal"
    for directory in (into, into / "member", snap, wal):
        directory.mkdir(mode=0o700)
    newest = sorted(match[0] for name in files.snapshots if (match := SNAPSHOT_NAME.fullmatch(name)))[-2:]
    for name in newest:
        (snap / name).write_bytes(files.read(name))
    oldest = SNAPSHOT_NAME.fullmatch(newest[0]) if newest else None
    index = int(oldest[2], 16) if oldest is not None else 0
    write_database(snap / "db")
    files = open_files()
    for name in wal_files_after(files.logs, index):
        (wal / name).write_bytes(files.read(name))
    return sum(path.stat().st_size for path in into.rglob("*") if path.is_file())


def _stream_database(
    path: Path, *, endpoint: str, member_id: int, size_bytes: int, dependencies: ClusterRehearsalDependencies
) -> None:
    """Stream a snapshot from a member and save it as a database file.

    The trailing checksum is not written to the file, because the file is used in a data directory.
    """
    context = dependencies.context
    limits = dependencies.limits
    with (
        path.open("wb") as file,
        context.phase(f"reading from {endpoint}"),
        connect_to_member(dependencies.connector, endpoint, member_id) as member,
        member.snapshot(
            stall_deadline=limits.stall_deadline, total_deadline=limits.stream_deadline(size_bytes)
        ) as stream,
    ):
        receive_stream(stream, file.write, subject=endpoint, context=context)
        file.truncate(file.tell() - TRAILER_BYTES)
