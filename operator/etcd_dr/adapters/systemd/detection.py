"""Detects the systemd unit that runs a cluster's member on a node, without modifying the node."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.adapters.etcd_settings import EtcdSettings
from etcd_dr.adapters.kubeadm.detection import KubernetesFiles, raise_if_manifest_was_moved
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.systemd.discovery import describe_candidate, find_etcd_units
from etcd_dr.adapters.systemd.startup import UnitStartup, parse_process_record, read_likely_settings
from etcd_dr.config.connections import SystemdSection
from etcd_dr.domain.nodes.discovery import (
    UNCERTAIN_SETUP,
    DetectionRequest,
    NodeSetup,
)
from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_unit
from etcd_dr.domain.systemd.node_setup import UnitSetup
from etcd_dr.domain.systemd.units import choose_unit, unit_choice_hint


def detect_unit(
    session: NodeSession, probe: NodeProbe, files: KubernetesFiles, request: DetectionRequest
) -> NodeSetup | DistributionServer | None:
    """Return the setup of etcd's unit, or None if no unit runs etcd. Raises NodeError if the setup is uncertain.

    If the unit runs k3s, RKE2 or k0s, return that server instead.
    """
    startups = find_etcd_units(probe)
    if not startups:
        return None
    startup = _choose_startup(startups, session, request)
    if describe_candidate(startup).has_default_urls:  # A package's unit does not replace a stopped static pod.
        raise_if_manifest_was_moved(session, files.manifests_dir)
    if server := server_from_unit(startup.unit.name) or startup.settings.server:
        return server
    launch = startup.launch or _likely_settings(startup, probe, session).launch()
    client_files = files.client_files(startup.command.environment, launch.settings, to_host_path=str)
    return UnitSetup(
        startup.unit.name, launch, tuple(client_files), files.encryption_config, manifests_dir=files.manifests_dir
    )


def _choose_startup(startups: Sequence[UnitStartup], session: NodeSession, request: DetectionRequest) -> UnitStartup:
    candidates = [describe_candidate(startup) for startup in startups]
    chosen = choose_unit(candidates, request.cluster_urls, is_for_recovery=request.is_for_recovery)
    if chosen is None:
        raise session.fault(
            f"cannot determine which unit runs this cluster's member: {', '.join(unit.name for unit in candidates)}",
            next_step=unit_choice_hint(candidates),
            context=UNCERTAIN_SETUP,
        )
    return startups[candidates.index(chosen)]


def _likely_settings(startup: UnitStartup, probe: NodeProbe, session: NodeSession) -> EtcdSettings:
    """Return settings that are sufficient to connect to a member whose data directory is uncertain.

    Backups then keep working, and an interrupted recovery can still be resumed or aborted.
    """
    if startup.unit.main_pid or startup.settings.get("advertise-client-urls"):
        return startup.settings
    state_dir = SystemdSection.model_construct().state_dir
    for text in reversed(probe.read_files(f"{state_dir}/*/{startup.unit.name}.process").values()):
        if (process := parse_process_record(text)) is not None:
            return read_likely_settings(process, probe)
    raise session.fault(
        f"cannot determine how {startup.unit.name} starts etcd: {startup.problem}",
        next_step=startup.advice,
        context=UNCERTAIN_SETUP,
    )
