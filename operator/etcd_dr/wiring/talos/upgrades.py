"""Reads the members' settings and files through the Talos API for the upgrade commands."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager

from etcd_dr.adapters.nodes.member_files import read_member_records
from etcd_dr.config.target import Target
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts
from etcd_dr.domain.members.member_records import MemberRecords
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import MemberFiles
from etcd_dr.ports.talos import TalosNode
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.upgrades import MEMBER_FILES_SECONDS, UpgradeWiring
from etcd_dr.workflows.talos.member_files import TalosMemberFiles
from etcd_dr.workflows.talos.upgrade_survey import survey_talos_nodes
from etcd_dr.workflows.upgrades.survey import with_uninspected_members


class TalosUpgradeWiring(UpgradeWiring):
    def survey_nodes(
        self, target: Target, context: Context, cluster: ClusterCheck, *, reads_logs: bool, deadline: float
    ) -> Mapping[int, MemberUpgradeFacts]:
        def read(node: TalosNode, member_id: int | None, remaining_seconds: Callable[[], float]) -> MemberRecords:
            files = TalosMemberFiles(node, remaining_seconds=remaining_seconds, cancellation=context.cancellation)
            return read_member_records(files, member_id=member_id, reads_log=reads_logs)

        nodes = talos_nodes(target.require_talos(), context)
        members, failures = survey_talos_nodes(nodes, cluster, read=read, clock=context.clock, deadline=deadline)
        context.raise_if_cancelled()  # do not report a cancellation as an unreadable node
        return with_uninspected_members(members, cluster, failures)

    @contextmanager
    def open_member_files(self, target: Target, context: Context, node: str) -> Iterator[Callable[[], MemberFiles]]:
        with closing(talos_nodes(target.require_talos(), context).open(node)) as connection:
            yield lambda: TalosMemberFiles(
                connection, remaining_seconds=lambda: MEMBER_FILES_SECONDS, cancellation=context.cancellation
            )


IMPLEMENTATION = TalosUpgradeWiring()
