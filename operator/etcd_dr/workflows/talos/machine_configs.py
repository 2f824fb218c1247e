"""Reads the machine configurations of Talos nodes, and the secrets that a snapshot expects them to have."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress

from etcd_dr.concurrency import run_all
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, parse_name
from etcd_dr.domain.snapshots.file_coverage import machine_config_host
from etcd_dr.domain.snapshots.file_sources import describe_secret_changes, find_files_snapshot
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos.config_comparison import ExpectedSecrets, compare_secrets
from etcd_dr.domain.talos.config_documents import get, strings
from etcd_dr.domain.talos.machine_config import control_plane_file_host, parse_machine_config
from etcd_dr.domain.talos.maintenance import ADDRESSES
from etcd_dr.domain.talos.node_state import CLUSTER_MEMBERS, ENDPOINTS, PeerSources
from etcd_dr.domain.talos.secrets import fingerprint_machine_config
from etcd_dr.errors import EtcdError, NodeFault
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.talos import TalosFleet, TalosNode
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import try_read_control_plane_files
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.nodes.compare import RestoreEnvironment

_WRONG_FILES = (ReprovisionCode.CA_MISMATCH, ReprovisionCode.SECRETS_UNREADABLE)


def read_node_config(fleet: TalosFleet, name: str, *, deadline: float) -> bytes:
    """Return a node's machine configuration. Raises EtcdError, or NodeFault if the configuration is invalid."""
    with closing(fleet.open(name)) as node:
        body = node.machine_config(deadline=deadline)
    try:
        parse_machine_config(body)
        fingerprint_machine_config(name, body)
    except ValueError as error:
        raise NodeFault(
            f"cannot read the node's machine configuration: {error}",
            subject=name,
            next_step="Check the output of `talosctl get machineconfig`.",
        ) from None
    return body


def read_peer_sources(node: TalosNode, deadline: float) -> PeerSources:
    def read_endpoints(source: str) -> frozenset[str]:
        resource = node.resource(ENDPOINTS, source, deadline=deadline)
        return frozenset(strings(get(resource.spec, "addresses")) if resource is not None else ())

    addresses = (row.spec for row in node.resources(ADDRESSES, deadline=deadline))
    return PeerSources(
        endpoint=read_endpoints("controlplane"),
        static=read_endpoints("static"),
        discovered_nodes=len(node.resources(CLUSTER_MEMBERS, deadline=deadline)),
        own=frozenset(
            str(get(spec, "address")).partition("/")[0] for spec in addresses if get(spec, "scope") == "global"
        ),
    )


def read_control_plane_configs(fleet: TalosFleet, *, deadline: float) -> list[ControlPlaneFile]:
    """Return the configurations of the control-plane nodes that respond, named as they would be in a snapshot."""

    def read(address: str) -> ControlPlaneFile | None:
        with suppress(EtcdError, NodeFault):
            body = read_node_config(fleet, address, deadline=deadline)
            if parse_machine_config(body).machine_type != "worker":
                return ControlPlaneFile(f"{control_plane_file_host(address)}{MACHINE_CONFIG_PATH}", 0o600, body)
        return None

    return [file for file in run_all(read, fleet.nodes()) if file is not None]


def compare_machine_configs(
    configs: Sequence[ControlPlaneFile], snapshot: Snapshot, environment: RestoreEnvironment
) -> Iterator[EnvironmentDifference]:
    """Compare the secrets in the nodes' current configurations with the secrets that a snapshot expects."""
    snapshots = environment.read_snapshots()
    secrets = read_expected_secrets(snapshot, snapshots, environment.archive, decoder=environment.decoder)
    yield from compare_secrets({parse_name(file.name)[0]: file.body for file in configs}, secrets)


def read_expected_secrets(
    snapshot: Snapshot, snapshots: Sequence[Snapshot], archive: Archive, *, decoder: Callable[[], Decoder]
) -> ExpectedSecrets:
    """Collect the evidence of a snapshot's secrets. Stored configurations count unless its data contradicts them."""
    files = snapshot
    if not snapshot.summary.machine_config_hosts:
        files = find_files_snapshot(snapshot, [older for older in snapshots if older.order < snapshot.order])
    expects = files.manifest.expects
    problems = (expects.reprovision if expects is not None else None) or ()
    is_contradicted = any(describe_secret_changes(snapshot, files)) or any(p.code in _WRONG_FILES for p in problems)

    nodes = []
    config = b""
    if files.summary.machine_config_hosts and not is_contradicted:
        nodes = list((expects.nodes if expects is not None else None) or ())
        for file in try_read_control_plane_files(archive, files, decoder=decoder):
            with suppress(ValueError):  # Verifications report an invalid file.
                if host := machine_config_host(file.name):
                    nodes.append(fingerprint_machine_config(host, file.body))
                    config = config or file.body
    return ExpectedSecrets(
        facts=snapshot.control_plane or ControlPlaneFacts(),
        talos_ca_ids=_talos_ca_ids(snapshot, archive, has_configs=bool(nodes)),
        files_snapshot_id=files.summary.id if files.summary.machine_config_hosts else "",
        nodes=tuple(nodes),
        config=config,
    )


def _talos_ca_ids(snapshot: Snapshot, archive: Archive, *, has_configs: bool) -> tuple[str, ...]:
    """Return the CA in the manifest. If it has none and no configuration is stored, return all registered CAs."""
    if snapshot.summary.talos_ca is not None:
        return (snapshot.summary.talos_ca,)
    marker = read_combined_marker(archive) if snapshot.summary.source_kind == "talos" and not has_configs else None
    return marker.etcd_cluster_ids if marker is not None else ()
