"""Reads the machine configurations for new Talos machines, from the store or from the user's files.

A configuration is never written to disk. The plan identifies it by its origin and its digest.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.assessment import NodeInspection
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.file_coverage import machine_config_host
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos.machine_config import StoredConfig, control_plane_file_host, parse_machine_config
from etcd_dr.domain.talos.reports import maintenance_machine, with_maintenance_machine
from etcd_dr.domain.talos.secrets import fingerprint_machine_config, read_authority
from etcd_dr.domain.talos.steps import TalosConfigStep
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    RecoveryError,
    SnapshotDamaged,
    SnapshotNotFound,
)
from etcd_dr.hints import hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import read_control_plane_files
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.talos.access import talos_access

_MAX_SNAPSHOTS = 200
"""The number of snapshots with control-plane files whose manifests are searched for a node's configuration."""


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A configuration and its Talos CA. The key is empty in the configuration of a worker."""

    stored: StoredConfig
    authority_pem: str
    authority_key_pem: str = field(repr=False)


def read_stored_configs(
    archive: Archive, catalog: Catalog, *, decoder: Callable[[], Decoder], accepts: Callable[[ConfigFile], bool]
) -> Iterator[ConfigFile]:
    """Yield the newest accepted machine configuration of each node, newest first.

    The newest snapshot is not enough, because the operator omits the configurations by default, and a snapshot omits
    those of unreachable nodes. An unreadable snapshot is skipped. Its error is raised only if no configuration can be
    read.
    """
    snapshots = [snapshot for snapshot in catalog.snapshots if snapshot.summary.machine_config_hosts]
    seen: set[str] = set()
    errors: list[EtcdDrError] = []
    for snapshot in reversed(snapshots[-_MAX_SNAPSHOTS:]):
        hosts = set(snapshot.summary.machine_config_hosts) - seen
        if not hosts or (facts := snapshot.manifest.control_plane_files) is None:
            continue
        try:
            files = read_control_plane_files(archive, snapshot.id, facts, decoder=decoder())
            configs = [_parse(file, snapshot, catalog) for file in files if machine_config_host(file.name) in hosts]
        except Cancelled:
            raise
        except EtcdDrError as error:
            errors.append(error)
            continue
        for config in filter(accepts, configs):
            seen.add(config.stored.host)
            yield config
    if errors and not seen:
        raise errors[0]


def parse_user_config(path: str, body: bytes) -> ConfigFile:
    """Describe a valid configuration in one of the user's files."""
    return ConfigFile(StoredConfig("", "", _digest(body), parse_machine_config(body), path=path), *read_authority(body))


def _parse(file: ControlPlaneFile, snapshot: Snapshot, catalog: Catalog) -> ConfigFile:
    try:
        settings = parse_machine_config(file.body)
        fingerprint_machine_config(file.name, file.body)
        certificate, key = read_authority(file.body)
    except ValueError as error:
        message = f"the machine configuration {file.name} is invalid: {error}"
        raise SnapshotDamaged(message, subject=f"snapshot {snapshot.id}") from None
    host = machine_config_host(file.name)
    members = (m.name for m in snapshot.manifest.topology if control_plane_file_host(m.talos_address) == host)
    stored = StoredConfig(
        snapshot_id=str(snapshot.id),
        host=host,
        member=next(members, ""),
        digest=_digest(file.body),
        settings=settings,
        is_in_newest_snapshot=snapshot is catalog.newest,
    )
    return ConfigFile(stored, certificate, key)


def _digest(body: bytes) -> str:
    return str(Digest.of_sha256(hashlib.sha256(body).digest()))


def with_stored_configs(
    inspections: Sequence[NodeInspection], read_configs: Callable[[], Sequence[StoredConfig]]
) -> tuple[NodeInspection, ...]:
    """Add the stored configurations to the machines in maintenance mode. If there are none, the store is not read."""
    if not any(maintenance_machine(inspection.report) for inspection in inspections):
        return tuple(inspections)
    configs: Sequence[StoredConfig] = ()
    problem = ""
    try:
        configs = read_configs()
    except Cancelled:
        raise
    except EtcdDrError as error:
        problem = hint(f"cannot read the machine configurations: {error.message}", error.next_step)

    def complete(inspection: NodeInspection) -> NodeInspection:
        report = inspection.report
        if report is None or (machine := maintenance_machine(report)) is None:
            return inspection
        machine = replace(machine, stored_configs=tuple(configs), store_problem=problem)
        state = replace(inspection.node_state, value=with_maintenance_machine(report, machine))
        return replace(inspection, node_state=state)

    return tuple(map(complete, inspections))


def read_planned_config(step: TalosConfigStep, ports: RecoveryPorts) -> bytes:
    """Return the configuration with the step's digest, which authenticates it regardless of its origin."""
    if not step.snapshot_id:
        for body in talos_access(ports).read_config_files().values():
            if _digest(body) == step.digest:
                return body
        raise RecoveryError(
            "the machine configuration in the plan is missing or has changed",
            subject=step.file,
            next_step="Specify the original file with --machine-config FILE. To use a changed file, abort this "
            "recovery and start again.",
        )
    archive = ports.tools.archive if ports.has_store else None
    snapshots = read_catalog(archive).all_snapshots if archive is not None else ()
    snapshot = next((snapshot for snapshot in snapshots if snapshot.summary.id == step.snapshot_id), None)
    facts = snapshot.manifest.control_plane_files if snapshot is not None else None
    if archive is None or snapshot is None or facts is None:
        raise SnapshotNotFound("the snapshot is unavailable or has no control-plane files", subject=step.snapshot_id)
    files = read_control_plane_files(archive, snapshot.id, facts, decoder=ports.tools.decoder)
    body = next((file.body for file in files if file.name == step.file), b"")
    if _digest(body) != step.digest:
        raise RecoveryError(
            f"the machine configuration {step.file} has changed since the plan was created",
            subject=f"snapshot {step.snapshot_id}",
            next_step="Find out who modified the store. Then abort this recovery, and create a new plan.",
        )
    return body
