"""Reads etcd's settings and files from the Talos nodes for an upgrade check."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from contextlib import closing
from dataclasses import replace

from etcd_dr.concurrency import start_task
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import (
    SETTINGS,
    MemberUpgradeFacts,
)
from etcd_dr.domain.members.member_records import FILES, LOG, MemberRecords
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.etcd import SettingsBySource, parse_flags
from etcd_dr.domain.talos.node_state import ETCD_SPEC, extra_flags, mapping_or_empty
from etcd_dr.errors import (
    EtcdDrError,
    MemberUnreachable,
)
from etcd_dr.ports.context import Clock
from etcd_dr.ports.talos import TalosFleet, TalosNode
from etcd_dr.workflows.upgrades.survey import member_hosts

ReadRecords = Callable[[TalosNode, int | None, Callable[[], float]], MemberRecords]
"""Reads a member's files from a Talos node, or raises EtcdError.

The arguments are the node, the member ID if known, and a function that returns the remaining seconds.
"""


def survey_talos_nodes(
    fleet: TalosFleet, cluster: ClusterCheck, *, read: ReadRecords, clock: Clock, deadline: float
) -> tuple[dict[int, MemberUpgradeFacts], dict[str, str]]:
    """Inspect the Talos nodes. Return results keyed by member ID and failures keyed by node address.

    Nodes are matched to members by address. If no address matches, the member ID is read from the node's etcd files,
    which requires the os:admin role.
    """
    until = clock.monotonic() + deadline
    members = {host: row.member.id for row in cluster.view.listed for host in member_hosts(row)}
    addresses = fleet.nodes()
    inspected = dict[int, MemberUpgradeFacts]()
    failures = dict.fromkeys(addresses, f"no response within {deadline:g} s")

    def inspect(address: str) -> None:
        member_id = members.get(url_host_port(f"//{address}")[0])
        try:
            with closing(fleet.open(address)) as node:
                surveyed = _survey_talos_node(node, member_id, read, lambda: max(0.1, until - clock.monotonic()))
        except MemberUnreachable as error:
            failures[address] = error.message
            return
        if member_id is None and surveyed.records is not None:
            member_id = surveyed.records.member_id
        if member_id is None:
            failures[address] = surveyed.uninspected.get(LOG, "cannot determine which member runs on this node")
            return
        inspected[member_id] = replace(surveyed, node=address)
        del failures[address]

    tasks = [start_task(inspect, address) for address in dict.fromkeys(addresses)]
    wait(tasks, timeout=until + 1.0 - clock.monotonic())
    return dict(inspected), dict(failures)


def _survey_talos_node(
    node: TalosNode, member_id: int | None, read: ReadRecords, remaining_seconds: Callable[[], float]
) -> MemberUpgradeFacts:
    """Read etcd's settings and files from a Talos node.

    Raises MemberUnreachable if the node does not respond. Other failures are recorded in the result.
    """
    surveyed = MemberUpgradeFacts("")
    unchecked = dict[str, str]()
    try:
        spec = node.resource(ETCD_SPEC, "etcd", deadline=remaining_seconds())
        spec_fields = mapping_or_empty(spec.spec) if spec is not None else {}
        settings = SettingsBySource(parse_flags(extra_flags(spec_fields)))
        surveyed = replace(surveyed, settings=settings, program=str(spec_fields.get("image") or ""))
    except MemberUnreachable:
        raise
    except EtcdDrError as error:
        unchecked[SETTINGS] = error.message
    try:
        surveyed = replace(surveyed, records=read(node, member_id, remaining_seconds))
    except EtcdDrError as error:
        unchecked |= dict.fromkeys(FILES, error.message)
    return replace(surveyed, uninspected=unchecked)
