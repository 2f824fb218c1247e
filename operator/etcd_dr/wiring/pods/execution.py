"""Builds the ports of a recovery of a StatefulSet."""

from __future__ import annotations

from functools import partial

from etcd_dr.config.connections import PodsSection
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.ports.pods import Volumes
from etcd_dr.wiring.execution import ExecutionWiring
from etcd_dr.workflows.pods.volume_steps import VolumeAccess
from etcd_dr.workflows.recovery.steps.execution import PlatformAccess


class PodsExecutionWiring(ExecutionWiring):
    def access(self, target: Target, context: Context) -> PlatformAccess:
        section = target.require_control_plane().require_pods()
        return VolumeAccess(partial(_open_volumes, section))


def _open_volumes(section: PodsSection) -> Volumes:
    from etcd_dr.adapters.pods.statefulset import open_statefulset
    from etcd_dr.adapters.pods.volumes import StatefulSetVolumes

    return StatefulSetVolumes(open_statefulset(section))


IMPLEMENTATION = PodsExecutionWiring()
