"""Builds the dependencies for recovery and break-glass kits from the configuration.

If only Talos access is configured, nodes are inspected and controlled through the Talos API. Adapters and workflows are
imported lazily, so each command loads only the modules it needs.
"""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ConfigError
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane, InspectableControlPlane
from etcd_dr.ports.encryption_at_rest import EncryptionKey
from etcd_dr.ports.files import JournalStore
from etcd_dr.wiring.health import node_access
from etcd_dr.wiring.members import cluster_observer, connect_members, open_control_plane, require_statefulset
from etcd_dr.wiring.snapshot_files import current_machine_configs
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.toolset import ConfiguredToolset, etcd_programs, make_decoder, make_member_host, snapshot_limits
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.readiness.settings import readiness_settings, schedule_interval
from etcd_dr.workflows.snapshots.catalog import read_catalog

if TYPE_CHECKING:
    from etcd_dr.workflows.journal.replicated import ReplicatedJournal
    from etcd_dr.workflows.journal.store import StoreJournal
    from etcd_dr.workflows.readiness.kit import KitPorts
    from etcd_dr.workflows.recovery.assess import AssessPorts
    from etcd_dr.workflows.recovery.past_recoveries import JournalSource


def kit_ports(target: Target, archive: Archive, environ: Mapping[str, str]) -> KitPorts:
    from etcd_dr.adapters.identity_files import known_keys
    from etcd_dr.adapters.release_archive import extract_and_start
    from etcd_dr.adapters.restorer import EtcdutlRestorer
    from etcd_dr.adapters.scratch import LocalScratchDirectories
    from etcd_dr.workflows.readiness.kit import KitPorts
    from etcd_dr.workflows.readiness.ownership import identify_running_cluster

    scratch = LocalScratchDirectories(target.scratch_dir or Path(tempfile.gettempdir()))
    programs = etcd_programs(target, environ)
    context = archive.context
    now = archive.context.clock.now()
    return KitPorts(
        archive=archive,
        decoder=lambda: make_decoder(target.encryption, tools=target.tools),
        restorer=EtcdutlRestorer(programs),
        host=make_member_host(programs, context),
        start_program=partial(extract_and_start, scratch=scratch),
        check_nodes=partial(node_access, target, context, starts_pods=True),
        interval=schedule_interval(target, now=now),
        settings=readiness_settings(target, now=now),
        find_differences=partial(find_differences, target=target, archive=archive),
        identify_cluster=partial(identify_running_cluster, dependencies=ConfiguredToolset(target, context, archive)),
        available_keys=known_keys(target.encryption),
        policy=target.retention.policy,
    )


def find_differences(
    snapshot: Snapshot,
    target: Target,
    archive: Archive,
    *,
    control_plane: ControlPlane | None = None,
    restores: bool = True,
    restore_files: Mapping[str, tuple[str, ...]] | None = None,
    planned_files: Mapping[str, Mapping[str, bytes]] | None = None,
) -> tuple[EnvironmentDifference, ...]:
    """Compare the environment recorded in a snapshot with the current nodes and etcd credentials.

    If `control_plane` is None, this function connects to the target's nodes and disconnects before it returns.
    """
    from etcd_dr.workflows.nodes.compare import RestoreEnvironment, compare_environment

    def list_keys(body: bytes, *, subject: str) -> Sequence[EncryptionKey]:
        from etcd_dr.adapters.kubernetes.encryption import parse_encryption_config

        return parse_encryption_config(body, subject=subject)

    with ExitStack() as stack:
        if control_plane is None and target.control_plane is not None:
            try:
                control_plane = stack.enter_context(closing(open_control_plane(target, archive.context)))
            except ConfigError:
                control_plane = None  # operations that require the nodes report this error themselves
        login = ConfiguredToolset(target, archive.context).login
        environment = RestoreEnvironment(
            target=target,
            archive=archive,
            decoder=lambda: make_decoder(target.encryption, tools=target.tools),
            control_plane=control_plane,
            machine_configs=current_machine_configs(target, archive.context),
            read_snapshots=lambda: read_catalog(archive, with_hidden=False).around(snapshot.summary.id).snapshots,
            restores_database=restores,
            replaced_files=restore_files or {},
            planned_files=planned_files or {},
            list_keys=list_keys,
            login=login.in_use if login is not None else None,
        )
        return compare_environment(snapshot, environment)


def is_driven_by_talos(target: Target) -> bool:
    return target.talos is not None and target.control_plane is None


def assess_ports(
    target: Target, archive: Archive | None, context: Context, *, control_plane: ControlPlane | None
) -> AssessPorts:
    from etcd_dr.wiring.talos.machines import given_names, stored_configs
    from etcd_dr.workflows.recovery.assess import AssessPorts
    from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane

    require_statefulset(target)
    nodes: InspectableControlPlane | None = control_plane
    if is_driven_by_talos(target):
        section = target.require_talos()
        nodes = ReadOnlyTalosControlPlane(
            talos_nodes(section, context), call_deadline=section.request_timeout.total_seconds()
        )
    talos_names = given_names(target) if is_driven_by_talos(target) else {}
    has_endpoints = target.etcd is not None or target.talos is not None
    return AssessPorts(
        context=context,
        observer=cluster_observer(target, context) if has_endpoints else None,
        connector=connect_members(target, context) if has_endpoints else None,
        control_plane=nodes,
        archive=archive,
        pause=CancellablePause(context.cancellation),
        limits=snapshot_limits(target),
        server=target.server,
        new_nodes=list(talos_names) or [node.name for node in target.new_nodes],
        given_names=talos_names,
        read_talos_configs=partial(stored_configs, target, context, archive),
    )


def recovery_journal(
    archive: Archive | None,
    cluster: str,
    *,
    state_dir: Path,
    read_only: bool = True,
    trust_unsigned: Collection[str] = (),
) -> JournalStore:
    """Return the cluster's recovery journal, which is stored locally and mirrored to `archive` if there is one.

    `state_dir` is shared by all clusters. If `read_only` is set, the two copies are not synchronized. `trust_unsigned`
    lists the IDs of recoveries to accept without a trusted signature.
    """
    from etcd_dr.adapters.journal import DirectoryJournal
    from etcd_dr.workflows.journal.store import MirroredJournal

    local = DirectoryJournal(recoveries_dir(state_dir, cluster))
    if archive is None:
        return local
    remote = _stored_journal(archive, local, trust_unsigned=trust_unsigned)
    return MirroredJournal(local, remote, archive.context, read_only=read_only, require_trusted=remote.require_trusted)


def journal_sources(archive: Archive | None, cluster: str, *, state_dir: Path) -> list[JournalSource]:
    """Return the local journal and the journal in the store, for reading earlier recoveries."""
    from etcd_dr.adapters.journal import DirectoryJournal
    from etcd_dr.workflows.recovery.past_recoveries import JournalSource

    local = DirectoryJournal(recoveries_dir(state_dir, cluster))
    if archive is None:
        return [JournalSource(local)]
    remote = _stored_journal(archive, local)
    return [JournalSource(local), JournalSource(remote, remote.require_trusted)]


def _stored_journal(
    archive: Archive, local: JournalStore, *, trust_unsigned: Collection[str] = ()
) -> ReplicatedJournal | StoreJournal:
    from etcd_dr.workflows.journal.replicated import ReplicatedJournal
    from etcd_dr.workflows.journal.store import StoreJournal

    if archive.copies:
        return ReplicatedJournal(archive, local, trust_unsigned=trust_unsigned)
    return StoreJournal(archive, trust_unsigned=trust_unsigned)


def recoveries_dir(state_dir: Path, cluster: str) -> Path:
    return state_dir.absolute() / cluster / "recoveries"
