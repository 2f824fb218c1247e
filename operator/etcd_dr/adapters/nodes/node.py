"""Implements the `Node` interface for nodes that are accessed through a shell.

Platform-specific behavior is delegated to an `EtcdService`. Operations that could lose data have a single
implementation that all platforms share. Any state that is kept on a node between calls is stored under a path that
contains the recovery ID.

A platform that has optional operations adds them in a subclass of `ShellNode`. The subclass inherits from the optional
protocol, so that mypy checks its methods.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Any, ClassVar, Generic, TypeVar

from etcd_dr.adapters.etcd_settings import config_to_join
from etcd_dr.adapters.nodes import old_files, scripts
from etcd_dr.adapters.nodes.data_directory import DataDirectory
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.leftover_search import search_leftovers
from etcd_dr.adapters.nodes.member_files import ShellMemberFiles, read_member_records, read_v2_keys
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.settings_trial import NextStart, try_settings
from etcd_dr.adapters.nodes.shell import NodeSession, Shell
from etcd_dr.adapters.nodes.this_host import open_shell
from etcd_dr.adapters.programs import Write
from etcd_dr.config.connections import ControlPlaneSection, NodeSection
from etcd_dr.domain.health.log_causes import has_served
from etcd_dr.domain.members.member_records import FILES, MemberRecords
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig, SettingsTrial
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.old_files import OldFiles
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport, UnmetNeeds
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.errors import NodeError, NodeFault, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.control_plane import CheckableNode, FencingNode, SearchableNode

_UNMET_NEEDS = load_script(__file__, "unmet_needs")


class EtcdService(ABC):
    """Platform-specific control of etcd on one node, for the duration of one session.

    Methods follow the contracts of the corresponding methods of `ports.control_plane.Node`.
    """

    def __init__(self, session: NodeSession) -> None:
        self.session = session

    @abstractmethod
    def inspect(self, probe: NodeProbe) -> NodeReport:
        """Inspect the node and return a report.

        Failures raise NodeError or ConfigError, unless the caller is `etcd-dr doctor`.
        """

    @abstractmethod
    def is_running(self) -> bool | None:
        """Return whether etcd is running, or None if that cannot be determined."""

    @abstractmethod
    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        """Return etcd's startup configuration and the owner (`user:group`) of its data files.

        This works even if a recovery has stopped etcd.
        """

    @abstractmethod
    def stop(self) -> bool: ...

    @abstractmethod
    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None: ...

    @abstractmethod
    def restore_launch(self) -> None: ...

    def control_directories(self) -> tuple[str, ...]:
        """Return the directories in which the service writes files to stop and start etcd."""
        return ()

    def images(self) -> tuple[str, ...]:
        """Return the container images of the components that a recovery restarts."""
        return ()

    def data_directory(self) -> DataDirectory:
        launch, owner = self.read_launch()
        if launch is None:
            raise self.session.fault(
                "cannot determine the data directory because the node's etcd startup configuration is unknown",
                next_step="Check the node's etcd manifest or systemd unit, and the control_plane section of the "
                "configuration.",
            )
        return DataDirectory.from_launch(launch, self.session, owner=owner)

    def inspect_data(self, report: NodeReport, launch: LaunchConfig, probe: NodeProbe) -> NodeReport:
        """Inspect the data directory, and return a copy of `report` that includes its state.

        If the probe is for `doctor`, these restrictions apply:

        - Nothing on the node is modified.
        - Database pages are read only if etcd is stopped. `_with_database_metadata` handles running members.
        - Reading pages may use at most half of the remaining time. Each page requires a round trip, so a slow
          connection could make the entire inspection time out without this limit.
        """
        directory = DataDirectory.from_launch(launch, self.session)
        is_for_doctor = probe.is_for_doctor
        # If the state is unknown, assume that etcd is running and may modify the database during the read.
        is_running = report.is_running is not False
        reads_pages = probe.reads_database and not (is_running and is_for_doctor)
        inspected = directory.inspect(
            report, is_running=is_running, reads_pages=reads_pages, is_best_effort=is_for_doctor
        )
        if inspected.data is None or not probe.reads_database:
            return inspected
        if inspected.data.damage and not is_running and self.is_running() is not False:
            # etcd started during the read, as in a restart loop, so the apparent damage may be an inconsistent read.
            return directory.inspect(report, is_running=True, is_best_effort=is_for_doctor)
        if is_running and not inspected.data.is_complete:
            return replace(
                inspected, data=directory.inspect_deleted_files(inspected.data, keeps_alive=not is_for_doctor)
            )
        return inspected


class FencingService(EtcdService):
    """A service that also controls etcd's clients, as described in `ports.control_plane.FencingNode`."""

    @abstractmethod
    def read_next_start(self) -> NextStart | None:
        """Return how etcd will start, or None if its program cannot be run on the host."""

    @abstractmethod
    def fence_writers(self) -> tuple[str, ...]: ...

    @abstractmethod
    def lift_fence(self) -> tuple[str, ...]: ...


ServiceT = TypeVar("ServiceT", bound=EtcdService)
FencingServiceT = TypeVar("FencingServiceT", bound=FencingService)


class ShellNode(Generic[ServiceT]):
    """A node that is inspected and controlled through a shell."""

    def __init__(self, shell: Shell, create_service: Callable[[NodeSession], ServiceT]) -> None:
        self._shell = shell
        self._create_service = create_service

    @property
    def name(self) -> str:
        return self._shell.node

    @property
    def location(self) -> str:
        return self._shell.location

    def _open_service(self, deadline: float, recovery_id: str | None = None) -> ServiceT:
        return self._create_service(NodeSession.start(self._shell, deadline=deadline, recovery_id=recovery_id))

    def _open_for_transfer(self, stall_seconds: float, recovery_id: str | None = None) -> DataDirectory:
        session = NodeSession.start(self._shell, deadline=stall_seconds, recovery_id=recovery_id)
        return self._create_service(replace(session, stall_seconds=stall_seconds)).data_directory()

    def inspect(self, *, deadline: float) -> NodeReport:
        service = self._open_service(deadline)
        return service.inspect(NodeProbe(service.session, is_for_doctor=False))

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        service = self._open_service(deadline)
        probe = NodeProbe(service.session, is_for_doctor=True)
        report = service.inspect(probe)
        launch = report.etcd
        if probe.failure is None and launch is not None and report.data is not None and report.data.is_complete:
            report = _with_database_metadata(report, launch, service.session)
            report = _with_records(report, launch, service.session, reads_log=reads_log)
        return replace(report, failure=probe.failure, failed_section=probe.failed_section)

    def read_disk_space(self, *, deadline: float) -> DiskSpace | None:
        service = self._open_service(deadline)
        launch, _ = service.read_launch()
        if launch is None:
            # This is the preflight check, and the node may have changed since the plan was created.
            report = service.inspect(NodeProbe(service.session, is_for_doctor=False))
            if report.launch_advice:
                raise service.session.fault(report.unknown_launch_message, next_step=report.launch_advice)
            return None
        inspected = DataDirectory.from_launch(launch, service.session).inspect(is_running=True, reads_pages=False)
        if inspected.blocking_mount_point:
            raise NodeFault(
                f"{inspected.blocking_mount_point} is a mount point, so the old data cannot be moved aside",
                subject=self.name,
                next_step=hint(
                    "Nothing has been changed yet. The recovery needs to rename this directory, but mount points "
                    "cannot be renamed.",
                    "With etcd stopped on this node, mount the disk at "
                    f"{PurePosixPath(inspected.blocking_mount_point).parent} "
                    f"instead, and move the disk's files into {inspected.blocking_mount_point}.",
                ),
            )
        return inspected.disk

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        return self._open_service(deadline, recovery_id).stop()

    def is_etcd_running(self, *, deadline: float) -> bool:
        return self._open_service(deadline).is_running() is True

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        service = self._open_service(deadline, recovery_id)
        session = service.session
        if joins is not None and (config := _config_file(service)) and service.is_running() is not True:
            body = config_to_join(session.output(scripts.READ_FILE, config), joins)
            self.replace_file(config, body, mode=0o600, recovery_id=recovery_id, deadline=session.seconds_left)
            joins = None
        service.start(joins)

    def restore_launch_settings(self, *, recovery_id: str, deadline: float) -> None:
        service = self._open_service(deadline, recovery_id)
        if config := _config_file(service):
            self.revert_file(config, recovery_id=recovery_id, deadline=service.session.seconds_left)
        service.restore_launch()

    def export_data(self, write: Write, *, deadline: float) -> None:
        self._open_for_transfer(deadline).export(write)

    def export_old_data(self, write: Write, *, recovery_id: str, deadline: float) -> None:
        self._open_for_transfer(deadline, recovery_id).export_old_data(write)

    def read_database(self, write: Write, *, deadline: float) -> None:
        self._open_for_transfer(deadline).read_database(write)

    def read_records(self, revisions: Collection[int], *, deadline: float) -> Mapping[bytes, bytes]:
        return self._open_service(deadline).data_directory().read_records(revisions)

    def read_wal_position(self, *, applied_index: int, deadline: float) -> WalPosition:
        return self._open_service(deadline).data_directory().read_wal_position(applied_index=applied_index)

    def read_v2_keys(self, *, deadline: float) -> Collection[str]:
        return read_v2_keys(self.member_files(deadline=deadline))

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        return self._open_service(deadline, recovery_id).data_directory().set_aside()

    def upload_source(
        self, database: Path, on_progress: Callable[[int], object], *, recovery_id: str, deadline: float
    ) -> None:
        self._open_for_transfer(deadline, recovery_id).staging().upload_source(database, on_progress)

    def stage_data(self, source: Path, *, recovery_id: str, deadline: float) -> int:
        return self._open_for_transfer(deadline, recovery_id).staging().stage(source)

    def read_staged_bytes(self, *, recovery_id: str, deadline: float) -> int:
        return self._open_service(deadline, recovery_id).data_directory().staging().allocated_bytes()

    def discard_staged(self, *, recovery_id: str, deadline: float) -> None:
        self._open_service(deadline, recovery_id).data_directory().staging().discard()

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        directory = self._open_for_transfer(deadline, recovery_id)
        directory.staging().place(source)
        installed = directory.inspect(is_running=False, reads_pages=False)
        if installed.data is None:
            raise NodeFault(
                f"the data was written to the wrong file system: {installed.missing_disk}",
                subject=self.name,
                next_step=hint(
                    "Abort this recovery:",
                    ShellCommand("etcd-dr recover abort"),
                    "Mount the disk, then start again:",
                    ShellCommand("etcd-dr restore"),
                ),
            )
        return installed.data

    def revert_data(self, *, recovery_id: str, deadline: float) -> bool:
        return self._open_service(deadline, recovery_id).data_directory().revert()

    def list_old_files(self, replaced: Collection[str], *, deadline: float) -> Sequence[OldFiles]:
        service = self._open_service(deadline)
        return old_files.list_old_files(service.session, _launch_unless_without_etcd(service), replaced)

    def remove_old_files(self, files: OldFiles, *, deadline: float) -> None:
        service = self._open_service(deadline)
        old_files.remove_old_files(service.session, _launch_unless_without_etcd(service), files)

    def member_files(self, *, deadline: float) -> ShellMemberFiles:
        return self._open_service(deadline).data_directory().files()

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        result = self._shell.run(scripts.READ_HEAD, path, str(limit_bytes + 1), deadline=deadline)
        if result.status == scripts.EXIT_NOT_FOUND:
            return None
        if len(result.output) > limit_bytes:
            raise NodeFault(f"the file is larger than {limit_bytes} bytes", subject=f"{self.name}:{path}")
        return result.output

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        if not path.startswith("/"):
            raise UsageError("the path must be absolute", subject=path)
        result = self._shell.run(
            scripts.PUT_FILE, path, f"{mode:o}", str(len(body)), deadline=deadline, feed=lambda write: write(body)
        )
        return result.status != scripts.EXIT_ALREADY_EXISTS

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        session = NodeSession.start(self._shell, deadline=deadline, recovery_id=recovery_id)
        result = session.run(
            scripts.REPLACE_FILE, path, f"{mode:o}", recovery_id, str(len(body)), feed=lambda write: write(body)
        )
        return result.status != scripts.EXIT_ALREADY_EXISTS

    def revert_file(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        session = NodeSession.start(self._shell, deadline=deadline, recovery_id=recovery_id)
        return session.run(scripts.REVERT_FILE, path, recovery_id).status != scripts.EXIT_NOT_FOUND

    def close(self) -> None:
        self._shell.close()


class FencingShellNode(ShellNode[FencingServiceT], FencingNode, CheckableNode, SearchableNode):
    """A machine whose service can stop and restart etcd's clients."""

    backup_locations: ClassVar[Sequence[str]] = ()
    """The shell patterns to search for leftover data, in addition to the surroundings of the data directory."""

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        session = NodeSession.start(self._shell, deadline=deadline)
        report = super().examine(reads_log=reads_log, deadline=deadline)
        if report.failure is not None or report.is_api_server_only:
            return report
        needs_source = report.data is None or not report.data.is_usable
        seconds = session.with_time_fraction(3 / 4).seconds_left
        search = self.search_leftovers(report, needs_source=needs_source, deadline=seconds)
        return replace(report, leftover_search=search)

    def search_leftovers(self, report: NodeReport, *, needs_source: bool, deadline: float) -> LeftoverSearch:
        session = NodeSession.start(self._shell, deadline=deadline)
        return search_leftovers(session, report, locations=self.backup_locations, needs_source=needs_source)

    def examine_setup(self, *, deadline: float) -> NodeReport:
        service = self._open_service(deadline)
        probe = NodeProbe(service.session, is_for_doctor=True, reads_database=False)
        return replace(service.inspect(probe), failure=probe.failure, failed_section=probe.failed_section)

    def try_settings(self, *, gets_files: bool = False, deadline: float) -> SettingsTrial:
        service = self._open_service(deadline)
        start = service.read_next_start()
        if start is None:
            return SettingsTrial(None, "its program is not available on the host")
        return try_settings(replace(start, has_other_surroundings=True) if gets_files else start, service.session)

    def find_unmet_needs(
        self,
        *,
        programs: Collection[str],
        directories: Collection[str],
        controls_etcd: bool,
        images: Collection[str] = (),
        deadline: float,
    ) -> UnmetNeeds:
        service = self._open_service(deadline)
        needs = [*(f"program={name}" for name in programs), *(f"directory={path}" for path in directories)]
        if controls_etcd:
            needs += [f"directory={path}" for path in service.control_directories()]
            needs += [f"image={name}" for name in images or service.images()]
        sections = NodeProbe(service.session, is_for_doctor=False).query(_UNMET_NEEDS, *needs)
        return UnmetNeeds(
            programs=sections.all("program"),
            directories=tuple(dict.fromkeys(sections.all("directory"))),
            images=sections.all("image"),
        )

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        return self._open_service(deadline, recovery_id).fence_writers()

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        return self._open_service(deadline, recovery_id).lift_fence()


def _launch_unless_without_etcd(service: EtcdService) -> LaunchConfig | None:
    launch, _ = service.read_launch()
    if launch is None:
        report = service.inspect(NodeProbe(service.session, is_for_doctor=False))
        if not report.is_api_server_only:
            raise service.session.fault(report.unknown_launch_message)
    return launch


def _config_file(service: EtcdService) -> str:
    launch, _ = service.read_launch()
    return launch.config_file if launch is not None else ""


def _with_database_metadata(report: NodeReport, launch: LaunchConfig, session: NodeSession) -> NodeReport:
    """Add database metadata to the report if etcd is running but may never have served requests.

    The metadata shows whether the member is registered at an outdated address. It is read from disk because the member
    does not respond to requests.
    """
    if report.is_running is not True or has_served(report.log_tail):
        return report
    try:
        return DataDirectory.from_launch(launch, session.with_time_fraction(1 / 2)).inspect(report, is_running=True)
    except NodeError:
        return report


def _with_records(report: NodeReport, launch: LaunchConfig, session: NodeSession, *, reads_log: bool) -> NodeReport:
    member_id = report.data.member_id if report.data is not None else None
    try:
        files = DataDirectory.from_launch(launch, session.with_time_fraction(3 / 4)).files()
        records = read_member_records(files, member_id=member_id, reads_log=reads_log)
    except NodeError as error:
        records = MemberRecords(member_id, read_errors=dict.fromkeys(FILES, error.message))
    return replace(report, records=records)


@dataclass(frozen=True, slots=True)
class NodeGroup:
    """A `ControlPlane` backed by a fixed list of nodes, in configuration order."""

    platform: str
    nodes: Sequence[ShellNode[Any]]

    def close(self) -> None:
        for node in self.nodes:
            node.close()


def open_over_ssh(
    section: ControlPlaneSection,
    cancellation: Cancellation,
    create_node: Callable[[Shell, NodeSection], ShellNode[Any]],
) -> NodeGroup:
    """Return the configured nodes without connecting to them.

    Each node is accessed over ssh, unless it is the local machine.
    """
    nodes = [create_node(open_shell(node, section.ssh, cancellation), node) for node in section.nodes]
    return NodeGroup(section.platform, nodes)
