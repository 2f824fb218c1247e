"""A node behind a shell: the service that runs etcd there, and the data directory that the service names.

What differs between platforms is an `EtcdService`: how etcd and what writes to it are found, stopped, started and
started differently, and what is read. Everything that can lose data is shared.

- The promises are the port's (ports/control_plane.py, Node).
- What is noted on a node between two calls is at a place named by the recovery's id.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePosixPath

from etcd_dr.adapters.platforms import scripts
from etcd_dr.adapters.platforms.data_directory import DataDirectory
from etcd_dr.adapters.platforms.examination import Probe
from etcd_dr.adapters.platforms.member_files import ShellMemberFiles, read_member_records
from etcd_dr.adapters.platforms.settings import config_to_join
from etcd_dr.adapters.platforms.shell import Shell, Visit
from etcd_dr.adapters.platforms.this_host import open_shell
from etcd_dr.adapters.programs import Write
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.domain.health.log_causes import has_served
from etcd_dr.domain.nodes.etcd import DataState, Launch
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.upgrades.member_records import FILES, MemberRecords
from etcd_dr.errors import NodeError, NodeFault, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.kubernetes import ApiAccess

KUBELET = "kubelet.service"


class EtcdService(ABC):
    """How one platform runs etcd on a node, for one visit. The calls are those of the port's Node."""

    def __init__(self, visit: Visit) -> None:
        self.visit = visit

    @abstractmethod
    def read(self, probe: Probe) -> NodeReport:
        """Ask what the probe is for, and return what it means. Changes nothing. Raises as the probe does, and
        ConfigError for a recovery."""

    @abstractmethod
    def runs(self) -> bool | None:
        """Return whether etcd runs; None where that is not known."""

    @abstractmethod
    def launch(self) -> tuple[Launch | None, str]:
        """Return how etcd is started, running or stopped by us, and whom its data belongs to (`user:group`)."""

    @abstractmethod
    def fence_writers(self) -> tuple[str, ...]: ...

    @abstractmethod
    def lift_fence(self) -> tuple[str, ...]: ...

    def start_writers(self) -> None:
        """Most platforms fence nothing but writers."""
        self.lift_fence()

    @abstractmethod
    def writer_log(self, name: str) -> tuple[str, ...]: ...

    def restart_kubelet(self) -> bool:
        """One that somebody stopped stays stopped."""
        done = self.visit.wait(scripts.RESTART_UNIT, KUBELET)
        if done.status == scripts.STILL_RUNS:
            raise self.visit.fault(
                "timed out waiting for the kubelet to restart",
                next_step=hint(
                    "systemd is still restarting the kubelet. To find the cause of the delay, run on the node:",
                    ShellCommand("systemctl status kubelet"),
                    ShellCommand("journalctl -u kubelet -n 50"),
                ),
            )
        return done.status != scripts.IS_ABSENT

    def api_access(self) -> ApiAccess | None:
        return None

    @abstractmethod
    def stop(self) -> bool: ...

    @abstractmethod
    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None: ...

    @abstractmethod
    def restore_launch(self) -> None: ...

    def data(self) -> DataDirectory:
        """Return the data directory that etcd is set up with. Raises NodeFault where it is not known."""
        launch, owner = self.launch()
        if launch is None:
            raise self.visit.fault(
                "cannot determine the data directory because the node's etcd startup configuration is unknown",
                next_step="Check the node's etcd manifest or systemd unit, and the control_plane section of the "
                "configuration.",
            )
        return DataDirectory.of(launch, self.visit, owner=owner)

    def look_at_data(self, seen: NodeReport, launch: Launch, *, is_for_doctor: bool) -> NodeReport:
        """Return the report with what lies there.

        For the doctor nothing is changed. Pages are read of a member that does not run, and for half of the time that
        is left: each is a call of its own, and the answer should not be lost for them on a slow line. (`_with_pages`
        has the others.)
        """
        directory = DataDirectory.of(launch, self.visit)
        # What may be running is treated as running: its database changes under the reader.
        is_running = seen.is_running is not False
        peeks = not (is_running and is_for_doctor)
        found = directory.look(seen, is_running=is_running, peeks=peeks, is_hurried=is_for_doctor)
        if found.data is None:
            return found
        if found.data.damage and not is_running and self.runs() is not False:
            # It was started meanwhile, as a unit that fails and is restarted is: what was read was in motion.
            return directory.look(seen, is_running=True, is_hurried=is_for_doctor)
        if is_running and not found.data.is_whole:
            return replace(found, data=directory.look_at_deleted(found.data, keeps_alive=not is_for_doctor))
        return found


class ShellNode:
    """Implements ports.control_plane.Node and ExaminedNode. `serve` returns how etcd is run there, for one visit."""

    def __init__(self, shell: Shell, serve: Callable[[Visit], EtcdService]) -> None:
        self._shell = shell
        self._serve = serve

    @property
    def name(self) -> str:
        return self._shell.node

    @property
    def place(self) -> str:
        return self._shell.place

    def _at(self, deadline: float, recovery_id: str | None = None) -> EtcdService:
        return self._serve(Visit.begin(self._shell, deadline=deadline, recovery_id=recovery_id))

    def look(self, *, deadline: float) -> NodeReport:
        service = self._at(deadline)
        return service.read(Probe(service.visit, is_for_doctor=False))

    def examine(self, *, reads_log: bool = False, deadline: float) -> NodeReport:
        service = self._at(deadline)
        probe = Probe(service.visit, is_for_doctor=True)
        seen = service.read(probe)
        launch = seen.etcd
        if probe.failure is None and launch is not None and seen.data is not None and seen.data.is_whole:
            seen = _with_pages(seen, launch, service.visit)
            seen = _with_records(seen, launch, service.visit, reads_log=reads_log)
        return replace(seen, failure=probe.failure, silent_at=probe.silent_at)

    def room(self, *, deadline: float) -> int | None:
        service = self._at(deadline)
        launch, _ = service.launch()
        if launch is None:
            return None
        found = DataDirectory.of(launch, service.visit).look(is_running=True, peeks=False)
        if found.fixed:
            raise NodeFault(
                f"{found.fixed} is a mount point, so the old data cannot be moved aside",
                subject=self.name,
                next_step=hint(
                    "Nothing has been changed yet. The recovery needs to rename this directory, but mount points "
                    "cannot be renamed.",
                    f"With etcd stopped on this node, mount the disk at {PurePosixPath(found.fixed).parent} instead, "
                    f"and move the disk's files into {found.fixed}. Then resume the recovery.",
                    "Alternatively, download a snapshot with `etcd-dr snapshot fetch` and restore this member "
                    "manually.",
                ),
            )
        return found.disk.free_bytes if found.disk is not None else None

    def fence_writers(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        return self._at(deadline, recovery_id).fence_writers()

    def lift_fence(self, *, recovery_id: str, deadline: float) -> tuple[str, ...]:
        return self._at(deadline, recovery_id).lift_fence()

    def start_writers(self, *, recovery_id: str, deadline: float) -> None:
        self._at(deadline, recovery_id).start_writers()

    def writer_log(self, name: str, *, deadline: float) -> tuple[str, ...]:
        return self._at(deadline).writer_log(name)

    def restart_kubelet(self, *, deadline: float) -> bool:
        return self._at(deadline).restart_kubelet()

    def api_access(self, *, deadline: float) -> ApiAccess | None:
        return self._at(deadline).api_access()

    def stop_etcd(self, *, recovery_id: str, deadline: float) -> bool:
        return self._at(deadline, recovery_id).stop()

    def etcd_runs(self, *, deadline: float) -> bool:
        return self._at(deadline).runs() is True

    def start_etcd(
        self, *, recovery_id: str, joins: Mapping[str, Sequence[str]] | None = None, deadline: float
    ) -> None:
        service = self._at(deadline, recovery_id)
        visit = service.visit
        if joins is not None and (config := _config_file(service)) and service.runs() is not True:
            body = config_to_join(visit.output(scripts.READ_WHOLE, config), joins)
            self.replace_file(config, body, mode=0o600, recovery_id=recovery_id, deadline=visit.seconds_left)
            joins = None
        service.start(joins)

    def restore_launch(self, *, recovery_id: str, deadline: float) -> None:
        service = self._at(deadline, recovery_id)
        if config := _config_file(service):
            self.bring_file_back(config, recovery_id=recovery_id, deadline=service.visit.seconds_left)
        service.restore_launch()

    def export_data(self, write: Write, *, deadline: float) -> None:
        self._at(deadline).data().export(write)

    def read_database(self, write: Write, *, deadline: float) -> None:
        self._at(deadline).data().read_database(write)

    def set_data_aside(self, *, recovery_id: str, deadline: float) -> str | None:
        return self._at(deadline, recovery_id).data().set_aside()

    def place_data(self, source: Path, *, recovery_id: str, deadline: float) -> DataState:
        directory = self._at(deadline, recovery_id).data()
        directory.put(source)
        placed = directory.look(is_running=False, peeks=False)
        if placed.data is None:
            raise NodeFault(
                f"the data was written to the wrong file system: {placed.missing_disk}",
                subject=self.name,
                next_step=hint(
                    "Abort this recovery:",
                    ShellCommand("etcd-dr recover abort"),
                    "Mount the disk, then assess the cluster again:",
                    ShellCommand("etcd-dr recover assess"),
                ),
            )
        return placed.data

    def put_data_back(self, *, recovery_id: str, deadline: float) -> bool:
        return self._at(deadline, recovery_id).data().put_back()

    def member_files(self, *, deadline: float) -> ShellMemberFiles:
        return self._at(deadline).data().files()

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes | None:
        done = self._shell.run(scripts.READ_HEAD, path, str(limit_bytes + 1), deadline=deadline)
        if done.status == scripts.IS_ABSENT:
            return None
        if len(done.output) > limit_bytes:
            raise NodeFault(f"the file is larger than {limit_bytes} bytes", subject=f"{self.name}:{path}")
        return done.output

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        if not path.startswith("/"):
            raise UsageError("the path must be absolute", subject=path)
        done = self._shell.run(scripts.PUT_FILE, path, f"{mode:o}", deadline=deadline, feed=lambda write: write(body))
        return done.status != scripts.IS_THERE

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        visit = Visit.begin(self._shell, deadline=deadline, recovery_id=recovery_id)
        done = visit.run(scripts.REPLACE_FILE, path, f"{mode:o}", recovery_id, feed=lambda write: write(body))
        return done.status != scripts.IS_THERE

    def bring_file_back(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        visit = Visit.begin(self._shell, deadline=deadline, recovery_id=recovery_id)
        return visit.run(scripts.BRING_FILE_BACK, path, recovery_id).status != scripts.IS_ABSENT

    def close(self) -> None:
        self._shell.close()


def _config_file(service: EtcdService) -> str:
    launch, _ = service.launch()
    return launch.config_file if launch is not None else ""


def _with_pages(seen: NodeReport, launch: Launch, visit: Visit) -> NodeReport:
    """Return the report with what the database of a member tells that runs and may never have come to serve.

    It may be looked for at an address that it had before, and etcd itself tells nobody.
    """
    if seen.is_running is not True or has_served(seen.log_tail):
        return seen
    try:
        return DataDirectory.of(launch, visit.share(1 / 2)).look(seen, is_running=True)
    except NodeError:
        return seen


def _with_records(seen: NodeReport, launch: Launch, visit: Visit, *, reads_log: bool) -> NodeReport:
    """Return the report with what the member's next start will go by, as far as its files can be read."""
    member_id = seen.data.member_id if seen.data is not None else None
    try:
        files = DataDirectory.of(launch, visit.share(3 / 4)).files()
        records = read_member_records(files, member_id=member_id, reads_log=reads_log)
    except NodeError as error:
        records = MemberRecords(member_id, unread=dict.fromkeys(FILES, error.message))
    return replace(seen, records=records)


@dataclass(frozen=True, slots=True)
class NodeGroup:
    """Implements ports.control_plane.ControlPlane; owns its nodes, in the configured order."""

    platform: str
    nodes: Sequence[ShellNode]

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:  # noqa: ARG002 - there is nothing to hold
        return False

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:  # noqa: ARG002 - as above
        return ()

    def close(self) -> None:
        for node in self.nodes:
            node.close()


def open_over_ssh(
    section: ControlPlaneSection, cancellation: Cancellation, *, make: Callable[..., EtcdService]
) -> NodeGroup:
    """Return the nodes of a platform that is reached over ssh; nothing is connected yet. `make` takes
    a visit and the address. A node that is this machine is driven without ssh."""
    nodes = []
    for node in section.nodes:
        address = node.address or node.name
        shell = open_shell(node, section.ssh, cancellation)
        nodes.append(ShellNode(shell, partial(make, address=address.rpartition("@")[2])))
    return NodeGroup(section.platform, nodes)
