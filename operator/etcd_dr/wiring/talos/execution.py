"""Builds the ports of a recovery on Talos."""

from __future__ import annotations

from functools import partial

from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import AdminConnector
from etcd_dr.wiring.execution import ExecutionWiring
from etcd_dr.wiring.talos.credentials import user_config_files
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.toolset import snapshot_limits
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from etcd_dr.workflows.talos.access import TalosAccess
from etcd_dr.workflows.talos.limits import talos_recovery_limits


class TalosExecutionWiring(ExecutionWiring):
    def connect_etcd(self, target: Target, context: Context) -> AdminConnector | None:
        return super().connect_etcd(target, context) if target.etcd is not None else None

    def access(self, target: Target, context: Context) -> TalosAccess:
        fleet = talos_nodes(target.require_talos(), context)
        return TalosAccess(fleet, read_config_files=partial(user_config_files, target))

    def limits(self, target: Target) -> RecoveryLimits:
        section = target.require_talos()
        return talos_recovery_limits(
            request_seconds=section.request_timeout.total_seconds(),
            reboot_seconds=section.reboot_timeout.total_seconds(),
            snapshot=snapshot_limits(target),
        )


IMPLEMENTATION = TalosExecutionWiring()
