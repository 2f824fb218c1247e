"""Single steps of a recovery: what each refuses, waits for and makes up for, also where an election cuts it off."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import pytest

from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.cluster import Alarm, format_etcd_id
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, RecoveryState, StepFacts
from etcd_dr.domain.recovery.steps import (
    AddLearner,
    CompactHistory,
    DefragmentMember,
    DisarmAlarms,
    PromoteLearner,
    RemoveMember,
    Step,
)
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    MemberTimeout,
    NodeFault,
    RecoveryError,
    SnapshotDamaged,
    StepFailed,
    VerificationFailed,
)
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery import cluster_steps
from etcd_dr.workflows.recovery.execution import RecoveryExecution
from etcd_dr.workflows.recovery.executor import STEP_HANDLERS
from fakes.etcd import FakeEtcdMember, FakeMember

URLS = ("https://m9.example:2380",)
WORDS = {"title": "a title", "why": "a reason", "check": "a check"}
ADD = AddLearner(id="01-add", phase=0, member="m9", peer_urls=URLS, **WORDS)
PROMOTE = PromoteLearner(id="02-promote", phase=1, member="m9", peer_urls=URLS, deadline_seconds=60.0, **WORDS)


@pytest.fixture
def world(tmp_path: Path) -> RecoveryHarness:
    return RecoveryHarness(tmp_path)


def test_every_kind_of_step_has_a_procedure_and_what_changes_a_node_can_be_undone() -> None:
    [union, _] = get_args(Step)
    changing = {"fence-writers", "lift-fence", "stop-etcd", "set-data-aside", "place-data", "start-etcd"}

    assert set(STEP_HANDLERS) == {
        kind for step in get_args(union) for kind in get_args(step.model_fields["kind"].annotation)
    }
    assert {kind for kind, procedure in STEP_HANDLERS.items() if procedure.undo is not None} >= changing


def test_damaged_snapshot_touches_no_node(world: RecoveryHarness) -> None:
    plan = world.restore_plan()
    world.store.flip_bit(world.layout.data(world.snapshot.id), offset=500)

    assert isinstance(world.fail(plan).__cause__, SnapshotDamaged)
    assert world.node_calls == {"look", "room"}


@pytest.mark.parametrize(("platform", "count"), [("local", 2), ("systemd", 0)])
def test_snapshot_is_copied_early_for_members_that_cannot_share_one_file(
    world: RecoveryHarness, platform: str, count: int
) -> None:
    world.restorer.failures = [None, None, RecoveryError("no further")]

    world.fail(world.plan.model_copy(update={"platform": platform}))

    first, second = world.restorer.orders
    assert not first.early_copies
    assert [copy.read_bytes() for copy in second.early_copies] == [first.source.read_bytes()] * count


def test_damaged_survivor_is_not_built_from(world: RecoveryHarness) -> None:
    world.keep_data_of("cp1")
    whole = world.database.to_bytes()
    world.plane.node("cp1").learn(database=whole[:8192] + bytes(4096) + whole[12288:])

    assert "damaged" in str(world.fail(world.rebuild_plan()))
    assert world.restorer.orders == []


@pytest.mark.slow
def test_etcd_that_somebody_starts_again_is_stopped_before_its_data_is_moved(world: RecoveryHarness) -> None:
    """It would write on in what was set aside, and keep the port from the new member."""
    node = world.plane.node("cp2")

    def start_it_again(entry: JournalEntry) -> None:
        if entry.kind is EntryKind.INTENT and entry.step.endswith(("set-data-aside-cp2", "place-data-m2")):
            node.is_running = True

    assert world.run(on_entry=start_it_again).state is RecoveryState.FINISHED
    calls = [call for call in node.calls if call != "look"]
    assert [calls[calls.index(moved) - 1] for moved in ("set_data_aside", "place_data")] == ["stop_etcd"] * 2


@pytest.mark.slow
def test_etcd_that_ends_at_once_is_not_waited_for_and_is_started_by_the_next_run(world: RecoveryHarness) -> None:
    """Its log is shown. Once a person has removed the cause, nothing else would start it."""
    node, begun = world.plane.node("cp2"), world.clock.monotonic()
    node.log_tail = ("panic: something",)
    node.on_start = lambda started: setattr(started, "is_running", False)

    failed = world.fail()

    assert isinstance(failed.__cause__, NodeFault)
    assert failed.__cause__.subject == "cp2"
    assert "panic: something" in str(failed.__cause__.context["log"])
    assert "panic: something" in failed.next_step
    assert world.clock.monotonic() - begun < 60
    world.follow()
    world.resume()
    assert world.is_recovered()


def test_cluster_that_does_not_come_up_is_waited_for_only_so_long(world: RecoveryHarness) -> None:
    world.plane.node("cp3").on_start = lambda node: None

    assert "await-cluster" in str(world.fail())
    assert world.abort().state is RecoveryState.ABORTED


def test_second_added_member_is_started_only_once_the_first_has_joined(world: RecoveryHarness) -> None:
    """Each asks the other for its version, and answers that question only afterwards."""
    _, first, second = world.plane.nodes

    assert "await-joined-cp2" in str(world.fail(world.join_plan("cp2", "cp3")).context["step"])
    assert (first.is_running, second.is_running) == (True, False)

    first.learn(member_id=world.cluster.members[1].id)
    world.resume()
    assert second.is_running


@pytest.mark.slow
def test_member_that_lies_about_its_data_fails_the_verification(world: RecoveryHarness) -> None:
    world.cluster["m3"].diverge()

    failed = world.fail()

    assert "verify-cluster" in str(failed)
    assert isinstance(failed.__cause__, VerificationFailed)
    assert world.is_locked


@pytest.mark.slow
def test_alarm_that_came_with_the_data_keeps_the_cluster_from_counting_as_verified(world: RecoveryHarness) -> None:
    world.cluster.raised_alarms.append(Alarm(1, "NOSPACE"))
    assert "NOSPACE" in str(world.fail())

    world.cluster.raised_alarms.clear()
    world.resume()
    assert world.is_recovered()


@pytest.mark.slow
def test_data_that_was_full_gets_room_before_it_is_written_to(world: RecoveryHarness) -> None:
    """Every member has ended its compaction by then, or what it frees would stay in the file."""
    plan = world.rebuild_plan()
    world.cluster.raised_alarms.append(Alarm(1, "NOSPACE"))
    sizes = {member.endpoint: [500, 700, 900] for member in world.cluster.members}

    def compact_meanwhile(endpoint: str, method: str) -> None:
        member, calls = world.cluster.at(endpoint), world.cluster.calls
        is_compacting = any(call == "compact" for _, call in calls) and (endpoint, "defragment") not in calls
        if member is not None and method == "status" and is_compacting and sizes[endpoint]:
            member.db_in_use_bytes = sizes[endpoint].pop()

    world.cluster.on_call = compact_meanwhile
    world.run(plan)

    assert world.is_recovered()
    assert list(sizes.values()) == [[], [], []]
    order = [call for _, call in world.cluster.calls if call in ("compact", "defragment", "disarm", "put")]
    assert order == ["compact", *["defragment"] * 3, "disarm", *["put"] * 3]


@pytest.mark.parametrize("name", ["m1", "m2"])
@pytest.mark.slow
def test_quota_that_is_too_small_is_told_with_what_raises_it(world: RecoveryHarness, name: str) -> None:
    """Each member has a quota and a database of its own."""
    refusal = EtcdError("mvcc: database space exceeded", subject=name, context={"reason": "no-space"})
    world.cluster[name].errors["put"] = refusal

    told = world.fail().next_step

    assert "--quota-backend-bytes" in told
    assert "alarm disarm" in told


def test_cluster_is_verified_though_an_election_cuts_the_write_off(world: RecoveryHarness) -> None:
    """Hashes are not asked again: up to 3.5.9 etcd has none of its compact revision once something was written."""
    asked: list[int] = []
    world.admins.cut_off.add("put")

    def count(entry: JournalEntry) -> None:
        if "verify-cluster" in entry.step:
            asked.append([call for _, call in world.cluster.calls].count("hash_kv"))

    assert world.run(on_entry=count).state is RecoveryState.FINISHED
    assert not world.admins.cut_off
    before, after = asked
    assert after - before == len(world.cluster.members)


def test_hash_of_one_member_is_not_accepted_for_another(
    world: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A load balancer sends the hash request for m2 to m1."""
    hash_kv, cluster = FakeEtcdMember.hash_kv, world.cluster

    def hash_through_balancer(connection, **options):
        with monkeypatch.context() as patch:
            patch.setattr(cluster, "at", lambda _: cluster.members[0])
            return hash_kv(connection, **options)

    monkeypatch.setattr(
        cluster_steps, "_query_concurrently", lambda ask, places: {place: ask(place) for place in places}
    )
    monkeypatch.setattr(FakeEtcdMember, "hash_kv", hash_through_balancer)

    with pytest.raises(StepFailed, match="verify-cluster"):
        world.run()


# Steps that change a living cluster


@pytest.fixture
def work(world: RecoveryHarness) -> Iterator[RecoveryExecution]:
    world.start_members()
    ports = world.recovery_ports()
    plan = world.restore_plan().model_copy(update={"expected": None})  # it changes a living cluster
    with ports.workspaces.acquire(plan.recovery_id) as place:
        yield RecoveryExecution(plan, ports, place, JournalRecorder(plan, ports.journal, ports.context, by=ALICE))


def carry_out(step: Step, work: RecoveryExecution) -> StepFacts:
    return STEP_HANDLERS[step.kind].execute(step, work)


def removal(member: FakeMember) -> Step:
    return RemoveMember(id="03-remove", phase=2, member=member.name, member_id=format_etcd_id(member.id), **WORDS)


def learners(world: RecoveryHarness) -> list[int]:
    return [member.id for member in world.cluster.members if member.is_learner]


def test_member_that_was_removed_in_this_second_is_added_in_the_next(
    world: RecoveryHarness, work: RecoveryExecution
) -> None:
    """Its id would be the removed one's."""
    admin = world.admins.connect_admin(world.cluster.members[0].endpoint)
    removed = admin.add_learner(URLS, deadline=1.0)
    admin.remove_member(removed.id, deadline=1.0)

    facts = carry_out(ADD, work)

    assert learners(world) != [removed.id]
    assert facts == {"member_id": format_etcd_id(learners(world)[0]), "was_there": False}


def test_addition_and_promotion_that_were_cut_off_are_not_asked_for_again(
    world: RecoveryHarness, work: RecoveryExecution
) -> None:
    """etcd says that the request timed out, and it may be done all the same."""
    world.admins.cut_off |= {"add_learner", "promote"}

    assert carry_out(ADD, work) == {"member_id": format_etcd_id(learners(world)[0]), "was_there": True}
    world.admins.lagging.clear()
    carry_out(PROMOTE, work)

    assert (learners(world), len(world.cluster.members)) == ([], 4)


@pytest.mark.parametrize("leader", ["m1", "m3"])
def test_learner_is_promoted_by_the_leader_where_etcd_has_users(
    world: RecoveryHarness, work: RecoveryExecution, leader: str
) -> None:
    world.admins.has_users, world.cluster.leader = True, leader
    carry_out(ADD, work)
    world.admins.lagging.clear()

    carry_out(PROMOTE, work)

    assert (learners(world), len(world.cluster.members)) == ([], 4)


def test_member_is_not_defragmented_in_place_of_another(world: RecoveryHarness, work: RecoveryExecution) -> None:
    world.cluster.raise_alarm("m2", "NOSPACE")
    step = DefragmentMember(id="defragment-m2", phase=1, member="m2", endpoint=world.cluster["m1"].endpoint, **WORDS)

    with pytest.raises(EtcdError):
        carry_out(step, work)

    assert "defragment" not in {call for _, call in world.cluster.calls}


def test_member_whose_removal_was_cut_off_is_removed_once(world: RecoveryHarness, work: RecoveryExecution) -> None:
    gone = world.cluster["m3"]
    world.admins.cut_off.add("remove_member")

    assert carry_out(removal(gone), work) == {"was_there": True}
    assert gone not in world.cluster.members
    assert [call for _, call in world.cluster.calls].count("remove_member") == 1


def test_learner_is_taken_out_though_its_removal_is_cut_off(world: RecoveryHarness, work: RecoveryExecution) -> None:
    carry_out(ADD, work)
    world.admins.cut_off.add("remove_member")

    STEP_HANDLERS[ADD.kind].undo(ADD, work)

    assert not learners(world)


@pytest.mark.parametrize("call", ["add_learner", "promote", "remove_member"])
def test_change_that_comes_through_late_is_no_failure(
    world: RecoveryHarness, work: RecoveryExecution, call: str
) -> None:
    """Cut off by an election, it is not in the member list yet, and then etcd refuses to do it a second time."""
    world.admins.late.add(call)

    carry_out(ADD, work)
    world.admins.lagging.clear()
    carry_out(PROMOTE, work)
    [joined] = [member for member in world.cluster.members if member.row.peer_urls == URLS]
    facts = carry_out(removal(joined), work)

    assert not world.admins.under_way
    assert facts == {"was_there": True}
    assert len(world.cluster.members) == 3


def test_change_that_is_refused_on_and_on_ends_with_the_reason(world: RecoveryHarness, work: RecoveryExecution) -> None:
    world.admins.too_few_started = True

    with pytest.raises(MemberTimeout, match="not enough started members"):
        carry_out(removal(world.cluster["m3"]), work)


def test_missing_right_is_told_rather_than_a_member_that_is_down(
    world: RecoveryHarness, work: RecoveryExecution
) -> None:
    """The last one that is asked may be the one that was lost, and waiting for it would help nobody."""
    first, *_, last = world.cluster.members
    for member in world.cluster.members:
        member.errors["read"] = AccessDenied("etcdserver: permission denied", subject=member.endpoint)
    last.stop()

    with pytest.raises(AccessDenied):
        carry_out(removal(first), work)


def test_history_is_compacted_though_the_answer_was_cut_off(world: RecoveryHarness, work: RecoveryExecution) -> None:
    world.admins.cut_off.add("compact")

    facts = carry_out(CompactHistory(id="01-compact", phase=0, **WORDS), work)

    assert facts == {"was_compacted": True, "revision": world.cluster.members[0].compact_revision}


def test_long_work_that_an_election_cuts_off_at_its_end_is_done_again(
    world: RecoveryHarness, work: RecoveryExecution
) -> None:
    """The patience is for the election, and is not used up by what went before."""
    begun, tries = world.clock.monotonic(), []

    def hash_for_minutes() -> int:
        tries.append(world.clock.monotonic() - begun)
        world.clock.advance(200.0)
        if len(tries) == 1:
            raise MemberTimeout("etcdserver: leader changed", context={"reason": "leader-changed"})
        return 1

    assert work.retry(hash_for_minutes) == 1
    assert len(tries) == 2


def test_alarm_is_disarmed_though_the_answer_was_cut_off(world: RecoveryHarness, work: RecoveryExecution) -> None:
    """The second look finds none, and the journal says all the same which one it was."""
    world.cluster.raised_alarms = [Alarm(world.cluster.members[0].id, "NOSPACE")]
    world.admins.cut_off.add("disarm")
    step = DisarmAlarms(id="01-disarm", phase=0, alarms=("NOSPACE",), **WORDS)

    facts = carry_out(step, work)

    assert facts == {"disarmed": f"NOSPACE:{world.cluster.members[0].id:x}"}
    assert not world.cluster.raised_alarms


def test_voter_without_its_data_is_never_let_back(world: RecoveryHarness, work: RecoveryExecution) -> None:
    """Under its old id it might vote against what it agreed to before."""
    with pytest.raises(RecoveryError) as raised:
        carry_out(ADD.model_copy(update={"member": "m2", "peer_urls": ("https://m2.example:2380",)}), work)

    assert type(raised.value) is RecoveryError
    assert len(world.cluster.members) == 3
