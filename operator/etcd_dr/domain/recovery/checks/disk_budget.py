"""Calculates the peak disk usage of a recovery on each file system.

- Each user occupies its space for a range of the plan's phases, so users that never overlap are not added up.
- Locations with the same file system ID share one budget. A location without an ID has a budget of its own.
- etcd exits if it cannot allocate its next WAL file, so a member is a user of its file system whenever it runs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from types import UnionType

from etcd_dr.domain.nodes.disk_space import WAL_BYTES, restored_size_bytes
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan

MARGIN_BYTES = 64 << 20
"""The space that remains free on a node and in the state directory, for logs, the journal and a growing database."""
_EVICTION_FRACTION = 0.15
"""By default, the kubelet evicts pods if less than this part of its image file system is free (imagefs.available)."""


class Area(Enum):
    WORKSPACE = auto()
    SCRATCH = auto()
    STORE = auto()
    NODE = auto()


@dataclass(frozen=True, slots=True)
class Location:
    """A directory to which a recovery writes. `name` is its path, or the name of the node."""

    area: Area
    name: str
    disk: DiskSpace

    def shares_file_system_with(self, other: Location) -> bool:
        return self == other or self.disk.is_same_file_system(other.disk)


@dataclass(frozen=True, slots=True)
class DiskUser:
    """Data that occupies `size_bytes` from `first_phase` to `last_phase`. `held_bytes` of it exist already."""

    description: str
    location: Location
    size_bytes: int
    first_phase: int
    last_phase: int
    held_bytes: int = 0

    def bytes_in(self, phase: int) -> int:
        if phase < self.first_phase:
            return self.held_bytes
        return self.size_bytes if phase <= self.last_phase else 0


@dataclass(frozen=True, slots=True)
class DiskBudget:
    """The users of one file system."""

    users: tuple[DiskUser, ...]

    @property
    def locations(self) -> tuple[Location, ...]:
        return tuple(dict.fromkeys(user.location for user in self.users))

    @property
    def free_bytes(self) -> int:
        return min(location.disk.free_bytes for location in self.locations)

    @property
    def held_bytes(self) -> int:
        return sum(user.held_bytes for user in self.users)

    @property
    def needed_bytes(self) -> int:
        """The free space that the recovery needs in addition to the space that it holds."""
        return max(0, sum(self.peak_usage.values()) - self.held_bytes) + self.margin_bytes

    @property
    def margin_bytes(self) -> int:
        return MARGIN_BYTES if self.includes(Area.NODE) or self.includes(Area.WORKSPACE) else 0

    @property
    def fits(self) -> bool:
        return self.needed_bytes <= self.free_bytes

    @property
    def peak_usage(self) -> dict[DiskUser, int]:
        """The bytes of each user in the phase with the highest total."""
        phases = sorted({user.first_phase for user in self.users})
        peak_phase = max(phases, key=lambda phase: sum(user.bytes_in(phase) for user in self.users))
        return {user: user.bytes_in(peak_phase) for user in self.users if user.bytes_in(peak_phase)}

    def includes(self, area: Area) -> bool:
        return any(location.area is area for location in self.locations)

    def limited_to(self, area: Area) -> DiskBudget:
        return DiskBudget(tuple(user for user in self.users if user.location.area is area))


@dataclass(frozen=True, slots=True)
class NodeDisk:
    location: Location
    is_etcd_running: bool = False
    staged_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskObservation:
    """The locations whose free space is known, and the data that the recovery has already written to them.

    `scratch` and `store` are None if they are not directories, or if the recovery saves no snapshots. `stored_ratio` is
    the size of a stored snapshot divided by the size of its database.
    """

    workspace: Location | None = None
    scratch: Location | None = None
    store: Location | None = None
    nodes: Mapping[str, NodeDisk] = field(default_factory=dict)
    stored_ratio: float = 1.0
    source_bytes: int = 0
    early_copy_bytes: int = 0
    built_bytes: int = 0


def plan_disk_budgets(plan: Plan, preflight: steps.PreflightStep, observation: DiskObservation) -> list[DiskBudget]:
    """Return the budget of each file system to which the plan writes."""
    forecast = _Forecast(plan, preflight, observation)
    users = (*forecast.workspace_users(), *forecast.snapshot_users(), *forecast.node_users())
    return group_by_file_system(user for user in users if user.size_bytes > 0)


def group_by_file_system(users: Iterable[DiskUser]) -> list[DiskBudget]:
    groups: list[list[DiskUser]] = []
    for user in users:
        group = next((group for group in groups if group[0].location.shares_file_system_with(user.location)), None)
        if group is None:
            groups.append([user])
        else:
            group.append(user)
    return [DiskBudget(tuple(group)) for group in groups]


def etcd_reserve_bytes(disk: DiskSpace | None, reports: Iterable[NodeReport | None]) -> int:
    """Return the space for the next WAL files of the members that are running on a file system."""
    if disk is None:
        return 0
    running = [report for report in reports if report is not None and report.is_running]
    return WAL_BYTES * sum(report.disk is not None and disk.is_same_file_system(report.disk) for report in running)


def safety_copy_reserve_bytes(preflight: steps.PreflightStep, disk: DiskSpace | None, *, is_used_by_etcd: bool) -> int:
    """Return the space that must remain free in the state directory after the old data has been copied to it.

    The copies are optional, so they leave disk space for another recovery. On etcd's disk, that space also lets the
    database grow and be defragmented.
    """
    reserved_bytes = MARGIN_BYTES + preflight.local_bytes_needed
    if is_used_by_etcd and disk is not None:
        reserved_bytes += WAL_BYTES + int(disk.total_bytes * _EVICTION_FRACTION)
    return reserved_bytes


class _Forecast:
    """Derives the users from the steps, so that it also fits the step order of other platforms and older plans."""

    def __init__(self, plan: Plan, preflight: steps.PreflightStep, observation: DiskObservation) -> None:
        self._plan = plan
        self._preflight = preflight
        self._observation = observation
        self._end = max((step.phase for step in plan.steps), default=0)
        self._source_bytes = (plan.source.plain_size_bytes or 0) if plan.source is not None else 0
        self._current_bytes = preflight.database_bytes or self._source_bytes
        self._uses_local_files = get_platform(plan.platform).advice.uses_local_files

    def workspace_users(self) -> Iterator[DiskUser]:
        held = self._observation
        workspace = held.workspace
        fetches = self._phases(steps.FetchSnapshot | steps.FetchSurvivor)
        builds = self._phases(steps.BuildData)
        if workspace is None or not fetches or not builds:
            return
        yield DiskUser("the downloaded data", workspace, self._source_bytes, fetches[0], self._end, held.source_bytes)
        if self._uses_local_files and self._phases(steps.FetchSnapshot):  # The build turns them into directories.
            size_bytes = self._source_bytes * (len(builds) - 1)
            description = "the members' copies of the download"
            yield DiskUser(description, workspace, size_bytes, fetches[0], builds[0] - 1, held.early_copy_bytes)
        for phase in self._phases(steps.ProtectWorkloads) if self._phases(steps.FetchSnapshot) else ():
            yield DiskUser("the newer data for the comparison", workspace, self._current_bytes, phase, phase)
        yield from self._built_users(workspace, builds[0])
        # etcdutl preallocates a second WAL file for a moment (server/storage/wal, filePipeline). All builds except the
        # first run concurrently, and the margin covers one of these files.
        yield DiskUser("etcdutl's temporary WAL files", workspace, WAL_BYTES * (len(builds) - 2), builds[0], builds[0])

    def _built_users(self, workspace: Location, build_phase: int) -> Iterator[DiskUser]:
        size_bytes = self._preflight.local_bytes_needed - self._source_bytes
        held_bytes = self._observation.built_bytes
        built = DiskUser("the built data directories", workspace, size_bytes, build_phase, self._end, held_bytes)
        if stagings := self._phases(steps.StageData):
            yield replace(built, last_phase=stagings[-1])
            return
        # On Talos, the plan's figure includes the copies that back up the old members and verify the new members.
        built = replace(built, size_bytes=min(size_bytes, restored_size_bytes(self._source_bytes)))
        phases = self._phases(steps.CopyDataStep | steps.VerifyClusterStep) or [build_phase]
        yield built
        yield DiskUser("copies of the members' data", workspace, size_bytes - built.size_bytes, phases[0], phases[-1])

    def snapshot_users(self) -> Iterator[DiskUser]:
        """Yield the snapshots' files. The cluster is back before its new snapshot, which counts only next to etcd."""
        for step in self._plan.steps:
            if not isinstance(step, steps.TakeSnapshot):
                continue
            scratch, store = (
                location if step.cluster_id or self._is_on_node(location) else None
                for location in (self._observation.scratch, self._observation.store)
            )
            name = "the safety snapshot" if step.cluster_id else "a new snapshot"
            size_bytes = self._current_bytes if step.cluster_id or not self._source_bytes else self._source_bytes
            if scratch is not None:
                yield DiskUser(f"the scratch copy of {name}", scratch, size_bytes, step.phase, step.phase)
            if store is not None:
                stored_bytes = int(size_bytes * self._observation.stored_ratio)
                yield DiskUser(f"{name} in the store", store, stored_bytes, step.phase, self._end)

    def _is_on_node(self, location: Location | None) -> bool:
        nodes = self._observation.nodes.values()
        return location is not None and any(location.shares_file_system_with(node.location) for node in nodes)

    def node_users(self) -> Iterator[DiskUser]:
        needed_bytes = self._preflight.node_bytes_needed if isinstance(self._preflight, steps.Preflight) else {}
        for name, node in self._observation.nodes.items():
            start = _first(self._phases(steps.StartEtcd, node=name), default=self._end)
            next_wal = DiskUser(f"etcd's next WAL file on {name}", node.location, WAL_BYTES, start, self._end)
            if needed_bytes.get(name):
                yield self._new_data(node, needed_bytes[name], start)
                yield next_wal
            if node.is_etcd_running and any(needed_bytes.values()):
                stop = _first(self._phases(steps.StopEtcd, node=name), default=self._end)
                yield replace(next_wal, first_phase=0, last_phase=min(stop, start - 1))

    def _new_data(self, node: NodeDisk, needed_bytes: int, start_phase: int) -> DiskUser:
        name = node.location.name
        workspace = self._observation.workspace
        writes = self._phases(steps.UploadSource | steps.StageData | steps.PlaceData, node=name)
        first_phase = _first(writes, default=start_phase)
        if not self._uses_local_files:
            needed_bytes -= WAL_BYTES  # The first WAL file is sparse, because its zeros are not sent.
        elif workspace is not None and workspace.shares_file_system_with(node.location):
            first_phase += bool(self._phases(steps.StageData))  # Staging only creates hard links to the built files.
        description = f"the new data on {name}"
        return DiskUser(description, node.location, needed_bytes, first_phase, self._end, node.staged_bytes)

    def _phases(self, step_type: type[steps.PlanStep] | UnionType, *, node: str = "") -> list[int]:
        return [step.phase for step in self._plan.steps if isinstance(step, step_type) and node in ("", step.node)]


def _first(phases: Sequence[int], *, default: int) -> int:
    return phases[0] if phases else default
