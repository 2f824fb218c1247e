"""Plans the operations on running members with the Talos API instead of the etcd API."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery.assessment import MemberAssessment
from etcd_dr.domain.recovery.planning.step_list import CurrentOrNewMember, StepList
from etcd_dr.domain.talos.steps import (
    TalosCompactHistory,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosRemoveMember,
    TalosVerifyCluster,
)


class TalosStepList(StepList):
    def remove_member(self, member: MemberAssessment, *, through: Iterable[CurrentOrNewMember]) -> None:
        if member.id is not None:
            self.add(
                TalosRemoveMember, member=member.name, member_id=format_etcd_id(member.id), via=_node_names(through)
            )

    def disarm(self, kinds: Sequence[str], *, through: Iterable[CurrentOrNewMember], why: str) -> None:
        self.add(TalosDisarmAlarms, kinds=kinds, via=_node_names(through), why=why)

    def _compact(self, **_: Any) -> None:
        self.add(TalosCompactHistory)  # The step keeps its own reason, which explains why it may be skipped.

    def _defragment(self, member: CurrentOrNewMember, **fields: Any) -> None:
        self.add(TalosDefragmentMember, node=member.node, member=member.name, **fields)

    def _verify(self, serving: Sequence[CurrentOrNewMember], lowest_revision: int) -> None:
        self.add(TalosVerifyCluster, nodes=_node_names(serving), lowest_revision=lowest_revision)


def _node_names(members: Iterable[CurrentOrNewMember]) -> list[str]:
    return [member.node for member in members if member.node]
