"""Builds the dependencies for running, resuming or aborting a recovery."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.connections import PodsSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from etcd_dr.ports.pods import Volumes
from etcd_dr.wiring.members import (
    connect_etcd,
)
from etcd_dr.wiring.recovery import is_driven_by_talos, recoveries_dir, recovery_journal
from etcd_dr.wiring.toolset import ConfiguredToolset, snapshot_limits
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.store_writes import with_more_stores

if TYPE_CHECKING:
    from etcd_dr.workflows.recovery.execution import RecoveryLimits, RecoveryPorts


def recovery_limits(target: Target) -> RecoveryLimits:
    from etcd_dr.workflows.recovery.execution import RecoveryLimits, talos_recovery_limits

    if not is_driven_by_talos(target):
        return RecoveryLimits(snapshot=snapshot_limits(target))
    section = target.require_talos()
    return talos_recovery_limits(
        request_seconds=section.request_timeout.total_seconds(),
        reboot_seconds=section.reboot_timeout.total_seconds(),
        snapshot=snapshot_limits(target),
    )


def _without_lost_endpoints(target: Target) -> Target:
    """Return the target for snapshots. The verification keeps all endpoints, so that it finds a second cluster."""
    if target.etcd is None or not target.lost_endpoints:
        return target
    endpoints = tuple(url for url in target.etcd.endpoints if url not in target.lost_endpoints)
    return target.replace(etcd=target.etcd.model_copy(update={"endpoints": endpoints}))


def recovery_ports(
    target: Target,
    archive: Archive | None,
    cluster: str,
    context: Context,
    *,
    control_plane: ControlPlane | None,
    state_dir: Path,
    no_store_writes: bool = False,
    trust_unsigned: Collection[str] = (),
    unselected_stores: tuple[Archive, ...] = (),
) -> RecoveryPorts:
    """Return the dependencies for running, resuming or aborting a recovery.

    If `no_store_writes` is set, the recovery does not use the store to acquire a lock, mirror its journal or save a new
    snapshot.
    """
    from etcd_dr.adapters.journal import LocalWorkDirectories
    from etcd_dr.wiring.talos.credentials import user_config_files
    from etcd_dr.workflows.recovery.execution import RecoveryPorts

    # Unlike a scheduled snapshot, a recovery waits for a slow stream for as long as it makes progress.
    unlimited = {"total_timeout": timedelta(seconds=UNLIMITED_SECONDS)}
    target = target.replace(snapshot=target.snapshot.model_copy(update=unlimited))
    on_talos = is_driven_by_talos(target)
    etcd = None if on_talos and target.etcd is None else connect_etcd(target.require_etcd(), context)

    def api_server(access: ApiAccess) -> ApiServer:
        # The kubernetes library takes a second to load, and is not needed until etcd is running again.
        from etcd_dr.adapters.kubernetes.control_plane import open_api_server

        return open_api_server(access)

    def volumes(section: PodsSection) -> Volumes:
        from etcd_dr.adapters.pods.statefulset import open_statefulset
        from etcd_dr.adapters.pods.volumes import StatefulSetVolumes

        return StatefulSetVolumes(open_statefulset(section))

    pods = target.control_plane.pods if target.control_plane is not None else None
    tools = ConfiguredToolset(_without_lost_endpoints(target), context, archive)
    journal_store = None if no_store_writes or archive is None else with_more_stores(archive, unselected_stores)
    return RecoveryPorts(
        tools=tools.with_identities(),
        etcd=etcd,
        pause=CancellablePause(context.cancellation),
        journal=recovery_journal(
            journal_store, cluster, state_dir=state_dir, read_only=False, trust_unsigned=trust_unsigned
        ),
        workspaces=LocalWorkDirectories(recoveries_dir(state_dir, cluster)),
        control_plane=control_plane,
        talos=tools.fleet if on_talos else None,
        read_config_files=partial(user_config_files, target),
        kubernetes=api_server,
        volumes=partial(volumes, pods) if pods is not None else None,
        has_store=archive is not None,
        no_store_writes=no_store_writes,
        limits=recovery_limits(target),
        unselected_stores=unselected_stores,
    )
