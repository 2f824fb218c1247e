"""Collect Talos machine configurations, so that they can be stored together with an etcd snapshot."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.snapshots.control_plane_files import (
    ControlPlaneFile,
    ControlPlaneFileLimits,
    control_plane_file_name,
)
from etcd_dr.domain.snapshots.manifest import MissingControlPlaneFile
from etcd_dr.domain.talos.machine_config import control_plane_file_host
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.ports.talos import TalosFleet

_CONFIG_CALL_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class MachineConfigs:
    """A `ControlPlaneFileSource` that collects the original machine configuration of every Talos node.

    The configuration is needed to replace a node. It contains the cluster's secrets, so reading it requires os:admin.
    """

    fleet: TalosFleet

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        files: list[ControlPlaneFile] = []
        missing: list[MissingControlPlaneFile] = []
        remaining_bytes = limits.total_bytes
        try:
            addresses = self.fleet.nodes()
        except (EtcdError, ConfigError) as error:
            return GatheredFiles(
                missing=(MissingControlPlaneFile(name=f"talos{MACHINE_CONFIG_PATH}", reason=error.message),)
            )
        for address in addresses:
            raise_if_cancelled(cancellation)
            body = b""
            reason = "the node has no machine configuration"
            try:
                with closing(self.fleet.open(address)) as node:
                    body = node.machine_config(deadline=_CONFIG_CALL_SECONDS)
            except (EtcdError, ConfigError) as error:
                reason = error.message
            if body and (len(body) > remaining_bytes or len(files) >= limits.files):
                body = b""
                reason = "the size or count limit for control-plane files was exceeded"
            host = control_plane_file_host(address)
            if body:
                files.append(ControlPlaneFile(control_plane_file_name(host, MACHINE_CONFIG_PATH), 0o600, body))
                remaining_bytes -= len(body)
            else:
                missing.append(MissingControlPlaneFile(name=f"{host}{MACHINE_CONFIG_PATH}", reason=reason))
        return GatheredFiles(tuple(files), tuple(missing))
