"""What may be done on Talos, and the plan that comes of it: rules on sights, without a node.

A row of `OBSTACLES` is the nodes that were seen, a way, and the words that stand against it; none: it is possible.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import NOT_PROBED, Observation, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import MountUsage, ServiceReport, TalosReport, TalosVersion
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.assessor import assess
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.domain.recovery.new_cluster_candidates import RecoverySituation
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin
from etcd_dr.domain.recovery.planner import build_plan, propose_candidates
from etcd_dr.domain.recovery.steps import DefragmentMember, DisarmAlarms, RemoveMember, TalosBootstrap, TalosWipe
from etcd_dr.domain.recovery.talos import IN_CONTAINER, REPLACE_CONTAINER
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.clock import MORNING
from rows import rows

WIPED = DataState("/var/lib/etcd", exists=True)
FULL = DataState(
    "/var/lib/etcd", exists=True, has_wal=True, database_bytes=1 << 20, written_at=MORNING - timedelta(minutes=5)
)
STAMP = PlanOrigin("R", "etcd-dr-token", MORNING, "a@b", "0")
_TAKEN = snapshot(MORNING - timedelta(hours=1), cluster_id=None)
_BY_TALOS = _TAKEN.manifest.source.replace(kind="talos")
STORED = catalog_of(_TAKEN.with_records(manifest=_TAKEN.manifest.replace(source=_BY_TALOS)))
UNSEEN = NodeInspection("10.0.0.3", "talos 10.0.0.3", ProbeResult.failed(Failure("etcd.unreachable", "no route")))
LITTLE, BOTH = 1 << 20, ("EPHEMERAL", "ETCD")
ROOM = ["talos-compact", *["talos-defragment"] * 3, "talos-disarm"]
END = ["talos-verify", "take-snapshot"]


def node(
    number: int,
    data: DataState = WIPED,
    *,
    free: int = 1 << 40,
    machine_type: str = "controlplane",
    service_state: str = "Preparing",
    listed_ids: Sequence[int] = (),
    size: int = 1 << 40,
    etcd_free: int | None = None,
    tag: str = "v1.13.9",
    mode: str = "",
    advertised: int = 1,
    forced: bool = False,
) -> NodeInspection:
    """Return a look at node `10.0.0.N`, whose etcd waits or stands still. `etcd_free` is of a partition of its own."""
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
        members=ProbeResult(tuple(Member(each, "", (), ()) for each in listed_ids)),
    )
    return NodeInspection(address, f"talos {address}", ProbeResult(NodeReport.from_talos(talos)))


def down(number: int, **more: Any) -> NodeInspection:
    """Return a look at a node that has its data, and whose etcd has failed."""
    return node(number, FULL, service_state="Failed", **more)


def seen(*looks: NodeInspection, statements: Mapping[str, UserDeclaration] | None = None) -> Assessment:
    nobody = Observation(MORNING, ())
    return assess(
        AssessmentInput("prod", "talos", MORNING, nobody, looks, ProbeResult(STORED), declarations=statements or {})
    )


def way(assessment: Assessment, wanted: RecoveryMethod) -> Candidate:
    return next(c for c in propose_candidates(RecoverySituation(assessment, ProbeResult(STORED))) if c.way is wanted)


def plan(assessment: Assessment, wanted: RecoveryMethod | None = None) -> Plan:
    """Return the plan of what is recommended, or of the first of that way that is possible."""
    situation = RecoverySituation(assessment, ProbeResult(STORED))
    chosen = next(
        c for c in propose_candidates(situation) if (c.way is wanted and c.is_possible if wanted else c.is_recommended)
    )
    return build_plan(situation, chosen, origin=STAMP)


def serving(*looks: NodeInspection, alarms: tuple[str, ...] = (), third: MemberVerdict | None = None) -> Assessment:
    """Return a cluster with a quorum, of three by default: the first one leads, and the last one has the alarms."""
    dead = seen(*looks or [node(number, FULL) for number in (1, 2, 3)])
    members = []
    for number, member in enumerate(dead.members, start=1):
        verdict = (third if number == 3 else None) or (
            MemberVerdict.HEALTHY if member.has_data else MemberVerdict.WIPED
        )
        own = alarms if member is dead.members[-1] else ()
        is_live = verdict is MemberVerdict.HEALTHY or bool(own)
        members.append(replace(member, id=number, verdict=verdict, is_live=is_live, is_leader=number == 1, alarms=own))
    return replace(dead, members=tuple(members), quorum=QuorumStatus.HELD, alarms=alarms)


def kinds(made: Plan) -> list[str]:
    return [step.kind for step in made.steps]


BOX: dict[str, Any] = {"mode": "container"}
SURVIVOR_IN_A_BOX = seen(down(1, **BOX), node(2, **BOX))
WHOLE = (node(1, FULL), node(2, FULL))
FORCED = "cluster.etcd.extraArgs"
OBSTACLES: dict[str, tuple[Assessment, RecoveryMethod, tuple[str, ...]]] = {
    "init would ignore the snapshot": (
        seen(node(1), node(2, machine_type="init")),
        RecoveryMethod.RESTORE,
        ("10.0.0.2 has machine type init", "edit machineconfig --mode=staged"),
    ),
    "a worker has no etcd": (
        seen(node(1), node(2, machine_type="worker")),
        RecoveryMethod.RESTORE,
        ("10.0.0.2 is a worker",),
    ),
    "data left anywhere could join": (seen(node(1), node(2), UNSEEN), RecoveryMethod.RESTORE, ("--lost 10.0.0.3",)),
    "unless it is lost": (
        seen(node(1), node(2), UNSEEN, statements={"10.0.0.3": UserDeclaration.LOST}),
        RecoveryMethod.RESTORE,
        (),
    ),
    "a boot would throw the others out": (
        seen(node(1, FULL, forced=True), node(2, FULL), node(3)),
        RecoveryMethod.START,
        (FORCED,),
    ),
    "of a new cluster too": (seen(node(1, forced=True), node(2), node(3)), RecoveryMethod.RESTORE, (FORCED,)),
    "so one that serves is not left alone": (
        serving(*WHOLE, node(3, FULL, forced=True)),
        RecoveryMethod.NOTHING,
        (FORCED,),
    ),
    "a wipe frees the disk": (
        seen(down(1, free=LITTLE, size=20 << 30), node(2, free=LITTLE)),
        RecoveryMethod.REBUILD,
        (),
    ),
    "but for images": (
        seen(down(1, free=LITTLE, size=(2 << 30) + (64 << 20)), node(2, free=LITTLE)),
        RecoveryMethod.REBUILD,
        ("10.0.0.1 (67 MB free", "10.0.0.2 (1.0 MB free"),
    ),
    "/var takes the upload only": (seen(node(1, free=LITTLE, etcd_free=1 << 30)), RecoveryMethod.RESTORE, ()),
    "etcd's own partition the rest": (
        seen(node(1, free=1 << 30, etcd_free=LITTLE)),
        RecoveryMethod.RESTORE,
        ("in /var/lib/etcd",),
    ),
    "several addresses on 1.9.6": (seen(node(1, tag="v1.9.6", advertised=2)), RecoveryMethod.RESTORE, ("talos#11257",)),
    "on 1.9.7": (seen(node(1, tag="v1.9.7", advertised=2)), RecoveryMethod.RESTORE, ()),
    "on 1.10.4": (seen(node(1, tag="v1.10.4", advertised=2)), RecoveryMethod.RESTORE, ("talos#11257",)),
    "on 1.10.5": (seen(node(1, tag="v1.10.5", advertised=2)), RecoveryMethod.RESTORE, ()),
    "CORRUPT must not go with another": (
        serving(alarms=("CORRUPT", "NOSPACE")),
        RecoveryMethod.REPAIR,
        ("all alarms at once",),
    ),
    "there is no alarm": (serving(), RecoveryMethod.REPAIR, ("no active alarm",)),
    "empty containers are restored": (seen(node(1, **BOX), node(2, **BOX)), RecoveryMethod.RESTORE, ()),
    "and replaced": (serving(*WHOLE, node(3, **BOX)), RecoveryMethod.REPLACE, ()),
}


@rows("assessment, wanted, words", OBSTACLES)
def test_what_stands_against_a_way(assessment: Assessment, wanted: RecoveryMethod, words: tuple[str, ...]) -> None:
    candidate = way(assessment, wanted)

    assert [each for each in words if each not in candidate.obstacle] == []
    assert candidate.is_possible is not bool(words)
    assert not (candidate.is_recommended if words else candidate.manual_steps)


@pytest.mark.parametrize(
    ("assessment", "wanted", "remedy"),
    [
        pytest.param(SURVIVOR_IN_A_BOX, RecoveryMethod.REBUILD, "--disaster-copy", id="rebuilt from"),
        pytest.param(SURVIVOR_IN_A_BOX, RecoveryMethod.RESTORE, "--disaster-copy", id="restored"),
        pytest.param(
            serving(*WHOLE, node(3, FULL, **BOX), third=MemberVerdict.DAMAGED),
            RecoveryMethod.REPLACE,
            REPLACE_CONTAINER,
            id="replaced",
        ),
        pytest.param(seen(down(1, **BOX)), RecoveryMethod.START, "docker restart cp1", id="started"),
    ],
)
def test_container_with_data_is_neither_wiped_nor_rebooted(
    assessment: Assessment, wanted: RecoveryMethod, remedy: str
) -> None:
    candidate = way(assessment, wanted)

    assert not candidate.is_possible
    assert IN_CONTAINER in candidate.obstacle
    assert [hand for hand in candidate.manual_steps if remedy in hand]


def test_all_wiped_is_restored_on_one_node_and_followed_on_the_others() -> None:
    """Nothing is left to copy or to wipe; the ids of the first member are computed with Talos' empty token."""
    made = plan(seen(node(1), node(2), node(3)))

    assert made.method is RecoveryMethod.RESTORE
    prepared = ["talos-preflight", "fetch-snapshot", "build-data", "talos-await-ready"]
    assert kinds(made) == [*prepared, "talos-bootstrap", "talos-await-members", *END]
    assert made.expected is not None
    assert made.expected.cluster_id == f"{expected_ids({'cp2': ('https://10.0.0.2:2380',)}, '')[0]:x}"
    assert [member.name for member in made.expected.members] == ["cp2"]


@pytest.mark.parametrize(
    ("looks", "first"),
    [
        pytest.param((node(10), node(9), node(2)), 9, id="by numbers, not by texts"),
        pytest.param((node(3), node(2)), 3, id="of two"),
        pytest.param((node(7),), 7, id="of one"),
        pytest.param((node(1, free=LITTLE), node(2), node(3)), 2, id="whatever room the lowest has"),
        pytest.param((node(1), node(2, free=LITTLE), node(3)), 3, id="the next where it has no room"),
    ],
)
def test_cluster_begins_on_the_second_lowest_address(looks: tuple[NodeInspection, ...], first: int) -> None:
    """Nodes that join ask for their promotion from the lowest address on, and wait at each without an etcd."""
    assert [step.node for step in plan(seen(*looks)).steps if isinstance(step, TalosBootstrap)] == [f"10.0.0.{first}"]


def test_single_node_waits_for_nobody() -> None:
    assert "talos-await-members" not in kinds(plan(seen(node(1))))


def test_survivor_is_proven_and_copied_before_anything_is_wiped() -> None:
    """A wipe has no undo, and its step says so by having none; EPHEMERAL and a partition of etcd's own are named."""
    made = plan(seen(down(1, etcd_free=1 << 40), node(2), node(3)))

    order = kinds(made)
    assert made.method is RecoveryMethod.REBUILD
    assert order.index("fetch-survivor") < order.index("talos-copy-data") < order.index("talos-wipe")
    [wipe] = [step for step in made.steps if isinstance(step, TalosWipe)]
    assert (wipe.node, wipe.labels, wipe.undo) == ("10.0.0.1", BOTH, "")


def test_survivor_that_wrote_last_before_the_snapshot_goes_behind_it() -> None:
    old = replace(FULL, written_at=MORNING - timedelta(days=2))

    assert plan(seen(node(1, old, service_state="Failed"), node(2), node(3))).method is RecoveryMethod.RESTORE


def test_no_wipe_without_a_label() -> None:
    """An empty list would mean the whole disk, the machine's configuration included."""
    with pytest.raises(ValueError, match="labels"):
        TalosWipe(id="1", phase=0, title="", why="", check="", labels=())


def test_two_member_lists_stop_everything() -> None:
    """Perhaps two clusters: nothing is recommended, and nothing that wipes is possible."""
    assessment = seen(node(1, FULL, listed_ids=(1,)), node(2, FULL, listed_ids=(2,)))

    ways = propose_candidates(RecoverySituation(assessment, ProbeResult(STORED)))

    assert not any(c.is_recommended for c in ways)
    assert "there may be two clusters" in way(assessment, RecoveryMethod.NOTHING).obstacle
    assert not any(
        c.is_possible
        for c in ways
        if c.way in (RecoveryMethod.START, RecoveryMethod.REPLACE, RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)
    )


def test_nothing_is_recommended_while_a_node_that_is_down_would_throw_the_others_out() -> None:
    assessment = serving(*WHOLE, down(3, forced=True), third=MemberVerdict.DOWN)

    assert FORCED in way(assessment, RecoveryMethod.START).obstacle
    assert not any(c.is_recommended for c in propose_candidates(RecoverySituation(assessment, ProbeResult(STORED))))


def test_majority_with_its_data_is_rebooted_and_not_replaced() -> None:
    made = plan(seen(down(1), down(2), node(3)))

    assert made.method is RecoveryMethod.START
    assert kinds(made).count("talos-reboot") == 2
    assert "talos-wipe" not in kinds(made)


def test_missing_program_is_told_before_a_word_about_data_is_asked_for() -> None:
    """A node that is merely off would be given up for a restore that cannot take place."""
    assessment = seen(node(1), node(2), UNSEEN)

    [restore] = [
        c
        for c in propose_candidates(RecoverySituation(assessment, ProbeResult(STORED), tools=()))
        if c.way is RecoveryMethod.RESTORE
    ]

    assert restore.obstacle.startswith("cannot find etcdutl for etcd 3.5")
    assert "--lost" not in restore.obstacle
    assert "https://github.com/etcd-io/etcd/releases" in restore.manual_steps[0]


def test_node_that_may_come_back_is_wiped_with_the_partitions_that_the_others_have() -> None:
    made = plan(seen(node(1, etcd_free=1 << 40), UNSEEN, statements={"10.0.0.3": UserDeclaration.LOST}))

    assert [told for told in made.afterwards if "--system-labels-to-wipe=EPHEMERAL,ETCD" in told]


def test_full_database_is_defragmented_followers_first_and_the_alarm_taken_back_last() -> None:
    """By itself: a cluster that refuses every write is not left alone."""
    made = plan(serving(alarms=("NOSPACE",)))

    assert made.method is RecoveryMethod.REPAIR
    assert kinds(made) == [*ROOM, *END]
    defragmented = [step.node for step in made.steps if isinstance(step, DefragmentMember)]
    assert defragmented == ["10.0.0.2", "10.0.0.3", "10.0.0.1"]


def test_alarms_are_ended_once_the_members_have_joined() -> None:
    """They come with the data, or name a member that is gone, and would fail the verification."""
    two_down = seen(down(1), down(2), node(3))
    were_full = tuple(replace(m, cause=Cause.NO_SPACE) if m.has_data else m for m in two_down.members)

    def afterwards(assessment: Assessment, wanted: RecoveryMethod | None = None) -> list[str]:
        made = kinds(plan(assessment, wanted))
        return made[made.index("talos-await-members") + 1 :]

    assert afterwards(replace(seen(down(1), node(2), node(3)), alarms=("NOSPACE",))) == [*ROOM, *END]
    assert afterwards(replace(two_down, members=were_full)) == [*ROOM[:3], "talos-disarm", *END]
    assert afterwards(serving(alarms=("CORRUPT",), third=MemberVerdict.DAMAGED), RecoveryMethod.REPLACE) == [
        "talos-disarm",
        *END,
    ]


def test_alarms_of_a_stopped_survivor_are_known_once_it_serves() -> None:
    """So the steps are planned, and say on what they depend; an alarm that is left would fail the verification."""
    made = plan(seen(down(1), node(2), node(3)))

    [first, *_] = defragmented = [step for step in made.steps if isinstance(step, DefragmentMember)]
    [disarmed] = [step for step in made.steps if isinstance(step, DisarmAlarms)]
    assert len(defragmented) == 3
    assert "NOSPACE alarm. This step runs only if" in first.why
    assert disarmed.kinds == ("CORRUPT", "NOSPACE")


def test_lost_members_leave_the_list_before_another_joins() -> None:
    """etcd refuses every addition while a voter of its list is not connected."""
    made = plan(serving(*WHOLE, node(3, FULL), node(4), node(5)), RecoveryMethod.REPLACE)

    removed = [step for step in made.steps if isinstance(step, RemoveMember)]
    assert sorted(step.member_id for step in removed) == ["4", "5"]
    assert removed[-1].member == made.chosen.target
