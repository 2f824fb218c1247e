"""Builders for Talos node reports, and for the assessments and plans that follow from them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from etcd_dr.domain.members.observation import NOT_PROBED, Observation, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin
from etcd_dr.domain.recovery.planning.planner import build_plan, propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.talos.node_state import MountUsage, ServiceReport, TalosReport, TalosVersion
from etcd_dr.domain.talos.reports import report_from_talos
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.clock import START_TIME

WIPED = DataState.empty("/var/lib/etcd", exists=True)
HAS_DATA = DataState(
    "/var/lib/etcd",
    exists=True,
    has_wal=True,
    database_bytes=1 << 20,
    written_at=START_TIME - timedelta(minutes=5),
    cluster_id=None,
    member_id=None,
    created_at=None,
)
ORIGIN = PlanOrigin("R", "etcd-dr-token", START_TIME, "a@b", "0")
_SNAPSHOT = snapshot(START_TIME - timedelta(hours=1), cluster_id=None)
_TALOS_SOURCE = _SNAPSHOT.manifest.source.replace(kind="talos")
CATALOG = catalog_of(_SNAPSHOT.with_records(manifest=_SNAPSHOT.manifest.replace(source=_TALOS_SOURCE)))
UNREACHABLE_NODE = NodeInspection(
    "10.0.0.3", "talos 10.0.0.3", ProbeResult.failed(Failure("etcd.unreachable", "no route"))
)


def node(
    number: int,
    data: DataState = WIPED,
    *,
    free: int = 1 << 40,
    machine_type: str = "controlplane",
    service_state: str = "Preparing",
    size: int = 1 << 40,
    etcd_free: int | None = None,
    tag: str = "v1.13.9",
    mode: str = "",
    advertised: int = 1,
    forced: bool = False,
) -> NodeInspection:
    """Return an inspection of node 10.0.0.<number>, whose etcd is not serving.

    `free` and `size` are in bytes. If `etcd_free` is set, etcd has its own partition with that much free space.
    `advertised` is the number of advertised addresses, and `forced` sets `force-new-cluster`.
    """
    address = f"10.0.0.{number}"
    mounts = (MountUsage("/var", size, free), *([MountUsage("/var/lib/etcd", size, etcd_free)] if etcd_free else []))
    spec = {"name": f"cp{number}", "image": "etcd:v3.5.30", "advertisedAddresses": [address, "fd00::1"][:advertised]}
    talos = TalosReport(
        address,
        version=ProbeResult(TalosVersion(tag, mode=mode)),
        machine_type=ProbeResult(machine_type),
        services=ProbeResult((ServiceReport("etcd", service_state),)),
        etcd_spec=ProbeResult(spec | {"extraArgs": {"force-new-cluster": forced}}),
        data_directory=ProbeResult(data),
        mounts=ProbeResult(mounts),
        etcd_volume=ProbeResult({"type": "partition"}) if etcd_free else NOT_PROBED,
        members=ProbeResult(()),
    )
    return NodeInspection(address, f"talos {address}", ProbeResult(report_from_talos(talos)))


def failed_node(number: int, **node_options: Any) -> NodeInspection:
    """Return an inspection of a node that has data and whose etcd service has failed."""
    return node(number, HAS_DATA, service_state="Failed", **node_options)


def assess_nodes(*inspections: NodeInspection, statements: Mapping[str, UserDeclaration] | None = None) -> Assessment:
    no_responses = Observation(START_TIME, ())
    return assess(
        AssessmentInput(
            "prod", TALOS, START_TIME, no_responses, inspections, ProbeResult(CATALOG), declarations=statements or {}
        )
    )


def candidates_for(assessment: Assessment) -> Sequence[Candidate]:
    return propose_candidates(RecoverySituation(assessment, ProbeResult(CATALOG)))


def candidate_for(assessment: Assessment, method: RecoveryMethod) -> Candidate:
    return next(candidate for candidate in candidates_for(assessment) if candidate.method is method)


def plan_for(assessment: Assessment, method: RecoveryMethod | None = None) -> Plan:
    """Return the plan of the first possible candidate with this method, or by default of the recommended candidate."""
    candidates = candidates_for(assessment)
    if method is None:
        chosen = next(candidate for candidate in candidates if candidate.is_recommended)
    else:
        chosen = next(candidate for candidate in candidates if candidate.method is method and candidate.is_possible)
    return build_plan(RecoverySituation(assessment, ProbeResult(CATALOG)), chosen, origin=ORIGIN)


def serving_cluster(
    *inspections: NodeInspection, alarms: tuple[str, ...] = (), third: MemberVerdict | None = None
) -> Assessment:
    """Return the assessment of a cluster that has quorum, by default with three intact nodes.

    The first member is the leader, and the last member has the alarms. `third` overrides the third member's verdict.
    """
    offline = assess_nodes(*inspections or [node(number, HAS_DATA) for number in (1, 2, 3)])
    members = []
    for number, member in enumerate(offline.members, start=1):
        verdict = MemberVerdict.HEALTHY if member.has_data else MemberVerdict.WIPED
        if number == 3 and third is not None:
            verdict = third
        member_alarms = alarms if member is offline.members[-1] else ()
        is_live = verdict is MemberVerdict.HEALTHY or bool(member_alarms)
        members.append(
            replace(member, id=number, verdict=verdict, is_live=is_live, is_leader=number == 1, alarms=member_alarms)
        )
    return replace(offline, members=tuple(members), quorum=QuorumStatus.HELD, alarms=alarms)


def step_kinds(plan: Plan) -> list[str]:
    return [step.kind for step in plan.steps]


def with_member(assessment: Assessment, name: str, **changes: Any) -> Assessment:
    """Return a copy of the assessment in which these fields of one member are changed."""
    members = tuple(replace(member, **changes) if member.name == name else member for member in assessment.members)
    return replace(assessment, members=members)
