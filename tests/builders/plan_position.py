"""Small plans at any point of their execution, for unit tests of the executor's rules.

Member `cpN` runs on the node with the same name. A step's ID is its kind and its node, such as `stop-etcd-cp1`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import ExpectedCluster, ExpectedMember, MemberFact, Plan, PlanFacts
from etcd_dr.domain.recovery.steps import PlanStep
from fakes.clock import START_TIME

NAMES = ("cp1", "cp2", "cp3")
OLD_ID = "c1"
NEW_ID = "c2"
OTHER_ID = "dd"


def url(name: str) -> str:
    return f"https://{name}:2380"


def member_fact(name: str, verdict: MemberVerdict = MemberVerdict.ANSWERS, **changes: Any) -> MemberFact:
    """Return a member whose data, if it has any, is at revision 100. `changes` are fields of `MemberFact`."""
    fields: dict[str, Any] = {"name": name, "node": name, "verdict": verdict.value, "peer_urls": (url(name),)}
    if verdict in (MemberVerdict.UNKNOWN, MemberVerdict.SAID_LOST):
        fields |= {"data": "unseen"}
    elif verdict is MemberVerdict.WIPED:
        fields |= {"data": "empty", "is_running": False}
    else:
        fields |= {
            "data": OTHER_ID if verdict is MemberVerdict.FOREIGN else OLD_ID,
            "is_running": verdict.is_reachable,
            "revision": 100,
            "applied_index": 200,
            "stored_peer_urls": tuple(map(url, NAMES)),
        }
    return MemberFact(**fields | changes)


def facts(quorum: QuorumStatus, *members: MemberFact | MemberVerdict, **changes: Any) -> PlanFacts:
    """Return the state of a cluster. A verdict in the Nth place stands for `member_fact("cpN", verdict)`."""
    listed = tuple(
        member if isinstance(member, MemberFact) else member_fact(f"cp{number}", member)
        for number, member in enumerate(members, start=1)
    )
    return PlanFacts(**{"cluster_id": OLD_ID, "standing": quorum.value, "members": listed} | changes)


def step(step_type: type[PlanStep], node: str = "", **fields: Any) -> PlanStep:
    """Return a step that has only the specified fields."""
    kind = step_type.model_fields["kind"].default
    return step_type.model_construct(id=f"{kind}-{node}".rstrip("-"), phase=0, node=node, **fields)


def new_cluster_plan(
    planned: PlanFacts, *, nodes: Sequence[str] = NAMES, source: PlanStep | None = None, **changes: Any
) -> Plan:
    """Return a plan that fetches the source, and then stops, empties, fills and starts the nodes."""
    plan_steps = (
        source or step(steps.FetchSnapshot),
        *(step(steps.StopEtcd, node) for node in nodes),
        *(step(steps.SetDataAside, node) for node in nodes),
        *(step(steps.PlaceData, node, member=node) for node in nodes),
        *(step(steps.StartEtcd, node) for node in nodes),
        step(steps.VerifyCluster),
    )
    members = tuple(ExpectedMember(name=n, node=n, id="1", peer_urls=(url(n),), client_urls=()) for n in nodes)
    expected = ExpectedCluster(token="token", cluster_id=NEW_ID, members=members)
    return plan_of(RecoveryMethod.RESTORE, planned, plan_steps, expected=expected, **changes)


def replacement_plan(planned: PlanFacts) -> Plan:
    """Return a plan that replaces cp3."""
    plan_steps = (
        step(steps.StopEtcd, "cp3"),
        step(steps.RemoveMember, member="cp3"),
        step(steps.SetDataAside, "cp3"),
        step(steps.AddLearner, member="cp3"),
        step(steps.StartEtcd, "cp3"),
        step(steps.VerifyCluster),
    )
    return plan_of(RecoveryMethod.REPLACE, planned, plan_steps)


def plan_of(method: RecoveryMethod, planned: PlanFacts, plan_steps: Sequence[PlanStep], **changes: Any) -> Plan:
    plan = make_empty_plan()
    chosen = plan.chosen.model_copy(update={"method": method})
    return plan.model_copy(update={"chosen": chosen, "facts": planned, "steps": tuple(plan_steps), **changes})


def position_of(plan: Plan, *, after: str = "", during: str = "") -> RecoveryPosition:
    """Return the position after or during the step with this ID. By default, the recovery has not started."""
    if not (after or during):
        return RecoveryPosition(plan, JournalProgress.of([]))
    ids = [plan_step.id for plan_step in plan.steps]
    started = ids[: ids.index(after or during) + 1]
    done = frozenset(started) - {during}
    return RecoveryPosition(
        plan, JournalProgress(RecoveryState.IN_PROGRESS, done, tuple(started), {}, None, START_TIME)
    )
