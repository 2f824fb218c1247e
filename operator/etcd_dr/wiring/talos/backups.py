"""Builds the sources of the machine configurations and database files that the Talos API provides."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ControlPlaneFileSource
from etcd_dr.wiring.backups import BackupWiring
from etcd_dr.wiring.members import member_timeout_seconds
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.talos.toolset import TalosToolset

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.best_copy import BestCopy
    from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
    from etcd_dr.workflows.nodes.compare import EnvironmentComparison


class TalosBackupWiring(BackupWiring):
    def require_etcd_api(self, target: Target) -> EtcdSection:
        if target.etcd is None:
            raise ConfigError(
                "the Talos API cannot read or write etcd keys, and no etcd endpoints are configured",
                next_step="Specify etcd's client port and a client certificate signed by the etcd CA with --endpoints "
                "https://NODE:2379 --cacert FILE --cert FILE --key FILE, or add an etcd section to the configuration.",
            )
        return target.etcd

    def adjust_limits(self, target: Target, limits: SnapshotLimits) -> SnapshotLimits:
        section = target.require_talos()
        limits = replace(limits, call_deadline=member_timeout_seconds(target, section, "request_timeout"))
        return limits if target.etcd is not None else limits.with_copy_hashing(is_enabled=section.compare_copies)

    def with_default_files(self, target: Target, context: Context) -> Target:
        """Include the machine configurations by default if encryption is enabled and the user has the admin role."""
        from etcd_dr.adapters.talos.talosconfig import parse_client_identity
        from etcd_dr.domain.talos.node_state import TalosRole

        section = target.require_talos()
        if section.machine_configs is not None or not target.encryption.enabled:
            return target
        is_admin = TalosRole.ADMIN in parse_client_identity(talos_nodes(section, context).context()).roles
        return _with_machine_configs(target, is_enabled=is_admin)

    def without_files(self, target: Target) -> Target:
        return _with_machine_configs(super().without_files(target), is_enabled=False)

    def api_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        section = target.require_talos()
        if not section.machine_configs:
            return []
        from etcd_dr.adapters.talos.machine_configs import MachineConfigs

        return [MachineConfigs(talos_nodes(section, context))]

    def read_api_files(self, target: Target, context: Context) -> Sequence[ControlPlaneFile]:
        """Return the configurations of the nodes that respond, or none without the os:admin role."""
        from etcd_dr.workflows.talos.machine_configs import read_control_plane_configs

        section = target.require_talos()
        fleet = talos_nodes(section, context)
        try:
            fleet.raise_if_not_admin()
            return read_control_plane_configs(fleet, deadline=section.request_timeout.total_seconds())
        except (ConfigError, EtcdError):
            return ()  # The check of node access reports the error.

    def api_files_comparison(self, target: Target, context: Context) -> EnvironmentComparison | None:
        from etcd_dr.workflows.talos.machine_configs import compare_machine_configs

        configs = self.read_api_files(target, context)
        return partial(compare_machine_configs, configs) if configs else None

    def copy_database(self, target: Target, context: Context, *, node: str | None) -> AbstractContextManager[BestCopy]:
        from etcd_dr.workflows.talos.disaster_copy import open_best_copy

        toolset = TalosToolset(target, context)
        return open_best_copy([node] if node else toolset.fleet.nodes(), dependencies=toolset)


def _with_machine_configs(target: Target, *, is_enabled: bool) -> Target:
    return replace(target, talos=target.require_talos().model_copy(update={"machine_configs": is_enabled}))


IMPLEMENTATION = TalosBackupWiring()
