"""The Talos details of a `NodeReport`."""

from __future__ import annotations

import re
from dataclasses import replace

from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport
from etcd_dr.domain.talos.maintenance import MaintenanceMachine
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, TalosReport, items_or_empty, mapping_or_empty, talos_launch

_IMAGE_TAG = re.compile(r":v?(\d+\.\d+\.\d+[^@]*)")
_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared, not bound


def talos_report(node: NodeReport | None) -> TalosReport | None:
    details = node.platform_details if node is not None else None
    return details if isinstance(details, TalosReport) else None


def maintenance_machine(node: NodeReport | None) -> MaintenanceMachine | None:
    details = node.platform_details if node is not None else None
    return details if isinstance(details, MaintenanceMachine) else None


def report_from_talos(talos: TalosReport) -> NodeReport:
    """Convert Talos API results to a platform-independent report.

    If a query failed, the corresponding fields are left unset, and `unknown_reason` contains the error.

    The etcd cluster ID is left unset because Talos does not report it. An ID derived from the cluster's CA would
    not change after a recovery, so it could not distinguish old data from restored data. The member ID and the
    database are added later by the assessment, because reading them requires the os:admin role.
    """
    launch = talos.launch
    mount = talos.mount(DATA_DIRECTORY if talos.has_etcd_volume else "/var")
    image = _IMAGE_TAG.search(str(mapping_or_empty(talos.etcd_spec.value).get("image") or ""))
    is_unmounted = talos.has_data is False and talos.mounts.is_known and not talos.is_empty
    problems = (*talos.problems, f"{DATA_DIRECTORY} is not mounted yet") if is_unmounted else talos.problems
    return NodeReport(
        talos.address,
        is_running=talos.etcd.state in ("Running", "Stopping") if talos.etcd.state else None,
        etcd=launch,
        etcd_version=image[1] if image and launch is not None else None,
        data=None if is_unmounted else talos.data_directory.value,
        disk=DiskSpace(mount.available_bytes, mount.size_bytes) if mount is not None else None,
        log_tail=tuple((talos.etcd_log.value or "").splitlines()),
        unknown_reason="; ".join(problems),
        clock=talos.clock.value,
        addresses=_peer_addresses(talos),
        platform_details=talos,
    )


def _peer_addresses(talos: TalosReport) -> frozenset[str] | None:
    """Return the addresses on which etcd listens for peers, which are all addresses unless subnets are configured."""
    listeners = frozenset(map(str, items_or_empty(mapping_or_empty(talos.etcd_spec.value).get("listenPeerAddresses"))))
    if listeners and listeners.isdisjoint(_WILDCARDS):
        return listeners
    sources = talos.peer_sources.value
    return None if sources is None else sources.own.union(talos.advertised_addresses)


def report_from_maintenance(name: str, machine: MaintenanceMachine, *, is_moved: bool = False) -> NodeReport:
    """Describe a machine in Talos maintenance mode as an empty node, with the member that it would run.

    If `is_moved` is set, `name` is the static address that the machine takes with its configuration.
    """
    return NodeReport(
        name,
        is_running=False,
        etcd=talos_launch(name, [name.strip("[]")] if is_moved else [machine.host]),
        data=DataState.empty(DATA_DIRECTORY, exists=False),
        platform_details=machine,
        addresses=None,
    )


def with_maintenance_machine(node: NodeReport, machine: MaintenanceMachine) -> NodeReport:
    return replace(node, platform_details=machine)
