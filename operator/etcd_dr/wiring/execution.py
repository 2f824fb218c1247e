"""Builds the dependencies for running, resuming or aborting a recovery."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer, WorkloadApi
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import recoveries_dir, recovery_journal
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.store_writes import with_more_stores

if TYPE_CHECKING:
    from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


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
    from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

    # Unlike a scheduled snapshot, a recovery waits for a slow stream for as long as it makes progress.
    unlimited = {"total_timeout": timedelta(seconds=UNLIMITED_SECONDS)}
    target = target.replace(snapshot=target.snapshot.model_copy(update=unlimited))
    platform = platform_wiring(target.platform)
    etcd = platform.connect_admin(target, context)

    def api_server(access: ApiAccess) -> ApiServer:
        # The kubernetes library takes a second to load, and is not needed until etcd is running again.
        from etcd_dr.adapters.kubernetes.control_plane import open_api_server

        return open_api_server(access)

    def workload_api(access: ApiAccess | Path) -> WorkloadApi:
        from etcd_dr.adapters.kubernetes.workloads import open_workload_api

        return open_workload_api(access)

    tools = ConfiguredToolset(_without_lost_endpoints(target), context, archive)
    journal_store = None if no_store_writes or archive is None else with_more_stores(archive, unselected_stores)
    return RecoveryPorts(
        tools=tools.with_identities(),
        etcd=etcd,
        pause=CancellablePause(context.cancellation),
        journal=recovery_journal(
            journal_store,
            cluster,
            state_dir=state_dir,
            read_only=False,
            trust_unsigned=trust_unsigned,
            withholds_names=target.encryption.enabled and not target.snapshot.plaintext_names,
        ),
        workspaces=LocalWorkDirectories(recoveries_dir(state_dir, cluster)),
        control_plane=control_plane,
        access=platform.step_access(target, context),
        kubernetes=api_server,
        workloads=workload_api,
        has_store=archive is not None,
        no_store_writes=no_store_writes,
        limits=platform.recovery_limits(target),
        unselected_stores=unselected_stores,
    )
