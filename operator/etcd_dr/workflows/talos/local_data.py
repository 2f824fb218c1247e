"""Finds the files on a node's EPHEMERAL partition that a wipe would delete permanently, and the claims that own them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.talos.local_data import (
    EPHEMERAL_ROOTS,
    SHARED_DIRECTORIES,
    LocalVolume,
    consent_to_erase,
    describe_owners,
    is_recreated,
    local_data_risk,
    parent_directories,
    parse_local_volume,
)
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.steps import TalosLeave, TalosWipe
from etcd_dr.errors import EtcdError, FileUnreadable, LocalStorageFull, MemberTimeout, SnapshotDamaged
from etcd_dr.ports.talos import TalosNode
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import source_file
from etcd_dr.workflows.talos.access import open_talos_node

_VOLUME_KEYS = b"/persistentvolumes/"


def find_local_data(
    node: TalosNode,
    deadline: float,
    *,
    volumes: Collection[LocalVolume] = (),
    is_accepted: Callable[[str], bool] = lambda _: False,
) -> tuple[str, ...]:
    """Return the paths that hold files, one for each of `volumes` and for each other top-level directory.

    Other file systems and accepted paths are skipped. `deadline` applies to each request.
    """
    devices = {mount.mounted_on: mount.device for mount in node.mounts(deadline=deadline)}
    other_mounts = {path for path, device in devices.items() if device != devices.get("/var", device)}
    volume_paths = {volume.path for volume in volumes}
    search = _Search(
        node,
        deadline,
        volume_paths=volume_paths,
        parents=SHARED_DIRECTORIES.union(*map(parent_directories, volume_paths)),
        is_skipped=lambda path: path in other_mounts or is_accepted(path),
    )
    return tuple(path for root in EPHEMERAL_ROOTS for path in search.find(root))


@dataclass(frozen=True, slots=True)
class _Search:
    node: TalosNode
    deadline: float
    volume_paths: Collection[str]
    parents: Collection[str]
    is_skipped: Callable[[str], bool]

    def find(self, directory: str) -> Iterator[str]:
        for path, is_directory in self._list(directory).items():
            if is_directory and path in self.parents and path not in self.volume_paths:
                yield from self.find(path)
            elif (path in self.volume_paths or not is_recreated(path)) and (not is_directory or self._has_files(path)):
                yield path

    def _has_files(self, directory: str) -> bool:
        pending = [directory]
        while pending:
            try:
                entries = self._list(pending.pop())
            except MemberTimeout:  # A directory can be too large to list in time, so it must not count as empty.
                return True
            if not all(entries.values()):
                return True
            pending += entries
        return False

    def _list(self, directory: str) -> dict[str, bool]:
        """Return the paths in a directory, and whether each of them is a directory."""
        entries = self.node.list_directory(directory, deadline=self.deadline) or ()
        paths = {f"{directory}/{entry.name}": entry.is_directory for entry in entries}
        return {path: paths[path] for path in sorted(paths) if not self.is_skipped(path)}


def find_local_data_risks(nodes: Sequence[TalosReport], execution: RecoveryExecution) -> list[Risk]:
    """Return the risk of wiping these nodes, if that erases files without the user's consent."""
    at_risk = [talos for talos in nodes if not talos.has_etcd_volume]
    if not at_risk:
        return []
    volumes = _read_volumes(source_file(execution), execution)
    owners = _find_owners(at_risk, volumes, execution)
    if not all(owner for paths in owners.values() for owner in paths.values()):
        # The recovery may have no snapshot, or one that is older than the claims.
        volumes += _download_volumes(at_risk[0], execution)
        owners = _find_owners(at_risk, volumes, execution)
    steps = execution.plan.steps
    planned = {step.node for step in steps if isinstance(step, TalosWipe)}
    planned -= {step.node for step in steps if isinstance(step, TalosLeave)}
    groups = {
        True: {node: paths for node, paths in owners.items() if node in planned},
        False: {node: paths for node, paths in owners.items() if node not in planned},
    }
    return [local_data_risk(group, is_planned=is_planned) for is_planned, group in groups.items() if group]


def _find_owners(
    nodes: Sequence[TalosReport], volumes: Collection[LocalVolume], execution: RecoveryExecution
) -> dict[str, Mapping[str, str]]:
    consents = execution.consents

    def find(talos: TalosReport) -> dict[str, str]:
        with open_talos_node(execution, talos.address) as node:
            paths = find_local_data(
                node,
                execution.limits.call_deadline,
                volumes=volumes,
                is_accepted=lambda path: consent_to_erase(talos.address, path) in consents,
            )
        host = talos.launch.member_name if talos.launch is not None else ""
        return {path: describe_owners(path, volumes, host=host) for path in paths}

    return {talos.address: owners for talos in nodes if (owners := find(talos))}


def _download_volumes(wiped: TalosReport, execution: RecoveryExecution) -> list[LocalVolume]:
    """Read the volumes from a member that was responding, because the node's own database may be damaged."""
    emptied = {step.node for step in execution.position.started if step.removes_data}
    responding = (member.node for member in execution.plan.facts.members if member.verdict == MemberVerdict.ANSWERS)
    name = next((node for node in responding if node and node not in emptied), wiped.address)
    data = wiped.data_directory.value
    size_bytes = (data.database_bytes or 0) if data is not None else 0
    with suppress(EtcdError, LocalStorageFull), execution.ports.tools.scratch.create(expected_bytes=size_bytes) as file:
        execution.ports.access.read_database(name, file.append, execution)
        return _read_volumes(file.path, execution)
    return []


def _read_volumes(database: Path, execution: RecoveryExecution) -> list[LocalVolume]:
    """Return the local volumes in a database, as far as it exists and is readable."""
    volumes = []
    with suppress(FileUnreadable, SnapshotDamaged, MalformedProtobuf):
        for key, record in boltdb.records_with(database, [_VOLUME_KEYS], stop=execution.context.raise_if_cancelled):
            stored = read_object(key, KeyVersion.parse(record).value or b"")
            if stored is not None and (volume := parse_local_volume(stored)) is not None:
                volumes.append(volume)
    return volumes
