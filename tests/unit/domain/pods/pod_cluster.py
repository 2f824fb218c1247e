"""A builder for the input of `VolumeReservation`, with direct control over verdicts and timestamps."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from builders.planning_result import StepT
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.pods.reports import with_statefulset
from etcd_dr.domain.pods.volumes import (
    VolumeReservation,
)
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    QuorumStatus,
    RevisionRegression,
)
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from fakes.catalog import State, catalog_of, snapshot
from fakes.clock import START_TIME
from fakes.statefulset import StatefulSetDocuments

ALL_PODS = ("etcd-0", "etcd-1", "etcd-2")
RELEASE_TIME = START_TIME - timedelta(days=3)
REGRESSION = RevisionRegression("the revision has decreased", "all keys", new_revisions=51)


def member_data(member_id: int | None = 1, *, revision: int = 1000, cluster_id: int | None = 1) -> DataState:
    """Return an intact data directory whose database lists the members 1, 2 and 3."""
    peek = DatabasePeek(revision, consistent_index=revision, term=2, peer_urls=dict.fromkeys((1, 2, 3), ()))
    return DataState(
        "/data",
        exists=True,
        has_wal=True,
        database_bytes=1000,
        cluster_id=cluster_id,
        member_id=member_id,
        peek=peek,
        created_at=None,
    )


class PodCluster:
    """Three healthy members with the IDs 1 to 3, at revision 1000. Pod etcd-N has used volume pv-N for 30 days."""

    def __init__(self) -> None:
        self.documents = StatefulSetDocuments()
        self.has_statefulset = True
        self.can_list_volumes = True
        self.regression: RevisionRegression | None = None
        self.data_conflict = ""
        self.access_problem = ""
        self.nodes: dict[str, NodeReport] = {}
        self._members: dict[str, MemberAssessment] = {}
        self._snapshots: list[Snapshot] = []
        for member_id, pod in enumerate(ALL_PODS, start=1):
            launch = LaunchConfig(pod, "/data", (f"http://{pod}:2380",), (f"http://{pod}:2379",))
            self.nodes[pod] = NodeReport(pod, etcd=launch, data=member_data(member_id), addresses=None)
            self._members[pod] = MemberAssessment(
                name=pod,
                node=pod,
                id=member_id,
                is_voter=True,
                peer_urls=launch.peer_urls,
                client_urls=launch.client_urls,
                verdict=MemberVerdict.HEALTHY,
                evidence=(),
                revision=1000,
                applied_index=1000,
                endpoint=launch.client_urls[0],
                is_live=True,
                data_cluster_id=1,
            )

    def update_member(self, *pods: str, **changes: Any) -> None:
        for pod in pods:
            self._members[pod] = replace(self._members[pod], **changes)

    def update_node(self, pod: str, **changes: Any) -> None:
        self.nodes[pod] = replace(self.nodes[pod], **changes)

    def update_launch_config(self, pod: str, **changes: Any) -> None:
        self.update_node(pod, etcd=replace(self.nodes[pod].etcd, **changes))

    def stop(self, pod: str, verdict: MemberVerdict = MemberVerdict.DOWN, *, revision: int | None = 1000) -> None:
        self.update_member(pod, verdict=verdict, is_live=False, revision=revision)

    def add_unreachable_learner(self, pod: str, *, member_id: int) -> None:
        self._members[pod] = MemberAssessment(
            pod,
            pod,
            member_id,
            is_voter=False,
            peer_urls=(),
            client_urls=(),
            verdict=MemberVerdict.UNKNOWN,
            evidence=(),
        )

    def run_on_new_pvcs(self, *pods: str, at: datetime = RELEASE_TIME) -> None:
        """Release each volume pv-N. The member runs on the volume new-N and has reached revision 52."""
        for pod in pods:
            self.documents.make_claim(pod, f"new-{pod[-1]}", days=(START_TIME - at) / timedelta(days=1))
            self.set_release_time(f"pv-{pod[-1]}", at)
            self.update_member(pod, revision=52, applied_index=60)
            self.update_node(pod, data=member_data(self._members[pod].id, revision=52))

    def lose_pvcs(self, *pods: str, at: datetime = RELEASE_TIME) -> None:
        """Release each volume pv-N. The member is stopped and has the empty volume new-N."""
        self.run_on_new_pvcs(*pods, at=at)
        for pod in pods:
            self.stop(pod, MemberVerdict.WIPED, revision=None)
            self.update_node(pod, data=DataState.empty("/data", exists=False))

    def delete_namespace(self) -> None:
        self.lose_pvcs(*ALL_PODS)
        self.has_statefulset = False
        for pvc in self.documents.claims.values():
            del self.documents.volumes[pvc["spec"]["volumeName"]]
        self.documents.claims.clear()

    def set_release_time(self, volume: str, at: datetime | None) -> None:
        self.documents.volumes[volume]["status"]["lastPhaseTransitionTime"] = at.isoformat() if at else None

    def add_released_volume(self, name: str, *, pod: str, at: datetime | None) -> None:
        self.documents.volumes[name] = {
            "metadata": {"name": name},
            "spec": {"claimRef": {"name": f"data-{pod}"}},
            "status": {"phase": "Released"},
        }
        self.set_release_time(name, at)

    def save_snapshot(self, at: datetime, *, revision: int = 900, state: State = "verified") -> None:
        """Add a snapshot. Before the first call, the cluster has no store."""
        self._snapshots.append(snapshot(at, revision=revision, state=state, cluster_id="1"))

    def reservation(self, options: PlanOptions = DEFAULT_OPTIONS) -> VolumeReservation:
        catalog = ProbeResult(catalog_of(*self._snapshots)) if self._snapshots else NOT_PROBED
        reservation = VolumeReservation.of(RecoverySituation(self._assessment(), catalog, options))
        assert reservation is not None
        return reservation

    def candidate(self, options: PlanOptions = DEFAULT_OPTIONS) -> Candidate | None:
        return self.reservation(options).build_candidate()

    def steps(self, step_type: type[StepT], options: PlanOptions = DEFAULT_OPTIONS) -> list[StepT]:
        plan = StepList(self._assessment())
        reservation = self.reservation(options)
        reservation.add_steps(plan)
        reservation.abandon_unused_volumes(plan)
        return [step for step in plan if isinstance(step, step_type)]

    def _assessment(self) -> Assessment:
        report = self.documents.report()
        if not self.has_statefulset:
            report = replace(report, statefulset=None)
        if not self.can_list_volumes:
            report = replace(report, volumes=ProbeResult.failed(Failure("kubernetes.denied", "forbidden")))
        states = {pod: ProbeResult(with_statefulset(node, report)) for pod, node in self.nodes.items()}
        members = tuple(
            replace(member, node_state=states.get(pod, NOT_PROBED)) for pod, member in self._members.items()
        )
        has_quorum = sum(member.verdict is MemberVerdict.HEALTHY for member in members) >= 2
        return Assessment(
            cluster="prod",
            assessed_at=START_TIME,
            platform=get_platform("pods"),
            cluster_id=1,
            members=members,
            quorum=QuorumStatus.HELD if has_quorum else QuorumStatus.LOST_FOR_GOOD,
            reason="",
            known_cluster_ids=(1,),
            data_conflict=self.data_conflict,
            access_problem=self.access_problem,
            regression=self.regression,
        )
