"""Collect Talos machine configurations, so that they can be stored together with an etcd snapshot."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

import yaml

from etcd_dr.domain.nodes.talos import MACHINE_CONFIG
from etcd_dr.domain.nodes.talos_config import CONFIG_PATH, companion_host
from etcd_dr.domain.snapshots.companions import CompanionFile, CompanionLimits, companion_name
from etcd_dr.domain.snapshots.manifest import MissingCompanion
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.ports.talos import TalosFleet

_CONFIG_CALL_SECONDS = 5.0
_CONFIG_IDS = ("v1alpha1", "persistent")  # the active configuration, then the one stored on disk


@dataclass(frozen=True, slots=True)
class MachineConfigs:
    """A `CompanionSource` that collects the original machine configuration of every Talos node.

    The configuration is needed to replace a node. It contains the cluster's secrets, so reading it requires os:admin.
    """

    fleet: TalosFleet

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        files: list[CompanionFile] = []
        missing: list[MissingCompanion] = []
        remaining_bytes = limits.total_bytes
        try:
            addresses = self.fleet.nodes()
        except (EtcdError, ConfigError) as error:
            return GatheredFiles(missing=(MissingCompanion(name=f"talos{CONFIG_PATH}", reason=error.message),))
        for address in addresses:
            raise_if_cancelled(cancellation)
            body = b""
            reason = "the node has no machine configuration"
            try:
                body = _read_machine_config(self.fleet, address)
            except (EtcdError, ConfigError) as error:
                reason = error.message
            if body and (len(body) > remaining_bytes or len(files) >= limits.files):
                body = b""
                reason = "the size or count limit for control-plane files was exceeded"
            host = companion_host(address)
            if body:
                files.append(CompanionFile(companion_name(host, CONFIG_PATH), 0o600, body))
                remaining_bytes -= len(body)
            else:
                missing.append(MissingCompanion(name=f"{host}{CONFIG_PATH}", reason=reason))
        return GatheredFiles(tuple(files), tuple(missing))


def _read_machine_config(fleet: TalosFleet, address: str) -> bytes:
    """Return a node's machine configuration exactly as it was submitted to Talos.

    If the original text is unavailable, as in Talos 1.1, the parsed configuration is serialized to YAML instead.
    """
    with closing(fleet.open(address)) as node:
        for resource_id in _CONFIG_IDS:
            resource = node.resource(MACHINE_CONFIG, resource_id, deadline=_CONFIG_CALL_SECONDS)
            if resource is not None:
                text = (
                    yaml.safe_dump(resource.spec, sort_keys=False) if isinstance(resource.spec, dict) else resource.spec
                )
                return resource.body or (text.encode() if isinstance(text, str) else b"")
    return b""
