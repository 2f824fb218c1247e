"""Preconditions, waits and retries of individual recovery steps, including interruptions by leader elections."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.cluster import Alarm, format_etcd_id
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryState, StepFacts
from etcd_dr.domain.recovery.steps import (
    AddLearner,
    CompactHistory,
    DefragmentMember,
    DisarmAlarms,
    PromoteLearner,
    RemoveMember,
)
from etcd_dr.domain.recovery.stored_steps import Step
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
from etcd_dr.workflows.recovery.steps import cluster_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from fakes.control_plane import FakeNode
from fakes.etcd import FakeEtcdMember, FakeMember

PEER_URLS = ("https://m9.example:2380",)
STEP_TEXTS = {"title": "a title", "why": "a reason", "check": "a check"}
ADD = AddLearner(id="01-add", phase=0, member="m9", peer_urls=PEER_URLS, **STEP_TEXTS)
PROMOTE = PromoteLearner(
    id="02-promote", phase=1, member="m9", peer_urls=PEER_URLS, deadline_seconds=60.0, **STEP_TEXTS
)


def test_damaged_snapshot_fails_before_any_node_is_changed(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    recovery.store.flip_bit(recovery.layout.data(recovery.snapshot.id), offset=500)

    assert isinstance(recovery.run_expecting_failure(plan).__cause__, SnapshotDamaged)
    assert recovery.node_calls == {"inspect", "read_disk_space"}


def restart_after_stops(node: FakeNode, *, count: int) -> None:
    """Make etcd run, and start again immediately after each of its next `count` stops."""
    restarts = iter(range(count))
    on_stop = node.on_stop

    def restart(_: FakeNode) -> None:
        on_stop(node)
        node.is_running = next(restarts, None) is not None

    node.is_running = True
    node.on_stop = restart


def test_etcd_is_stopped_again_if_the_kubelet_was_already_restarting_it(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    restart_after_stops(recovery.control_plane.nodes[1], count=1)

    assert recovery.run(plan).state is RecoveryState.FINISHED


def test_data_is_not_moved_if_etcd_keeps_restarting(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    restart_after_stops(recovery.control_plane.nodes[1], count=100)

    assert isinstance(recovery.run_expecting_failure(plan).__cause__, NodeFault)
    assert "set_data_aside" not in recovery.node_calls


@pytest.mark.parametrize(("platform", "count"), [("local", 2), ("systemd", 0)])
def test_snapshot_is_copied_early_for_members_that_cannot_share_one_file(
    recovery: RecoveryHarness, platform: str, count: int
) -> None:
    recovery.restorer.failures = [None, None, RecoveryError("injected failure")]

    recovery.run_expecting_failure(recovery.plan.model_copy(update={"platform": platform}))

    first, second = recovery.restorer.requests
    assert not first.early_copies
    assert [copy.read_bytes() for copy in second.early_copies] == [first.source.read_bytes()] * count


def test_rebuild_rejects_a_damaged_survivor(recovery: RecoveryHarness) -> None:
    recovery.keep_data_of("cp1")
    intact = recovery.database.to_bytes()
    recovery.control_plane.node("cp1").update_data(database=intact[:8192] + bytes(4096) + intact[12288:])

    assert "damaged" in str(recovery.run_expecting_failure(recovery.rebuild_plan()))
    assert recovery.restorer.requests == []


@pytest.mark.suite("integration")
def test_restarted_etcd_is_stopped_again_before_its_data_is_moved(recovery: RecoveryHarness) -> None:
    """The old process would keep writing to the moved directory and block the new member's port."""
    node = recovery.control_plane.node("cp2")

    def restart_etcd(entry: JournalEntry) -> None:
        if entry.kind is EntryKind.INTENT and entry.step.endswith(("set-data-aside-cp2", "place-data-cp2")):
            node.is_running = True

    assert recovery.run(on_entry=restart_etcd).state is RecoveryState.FINISHED
    calls = [call for call in node.calls if call != "inspect"]
    assert [calls[calls.index(moved) - 1] for moved in ("set_data_aside", "place_data")] == ["stop_etcd"] * 2


@pytest.mark.suite("integration")
def test_etcd_crash_at_startup_fails_fast_and_resume_starts_etcd_again(recovery: RecoveryHarness) -> None:
    """The error includes etcd's log. After the user fixes the cause, nothing else would restart etcd."""
    node = recovery.control_plane.node("cp2")
    started_at = recovery.clock.monotonic()
    node.log_tail = ("panic: something",)

    def crash(_node: object) -> None:
        node.is_running = False

    node.on_start = crash

    error = recovery.run_expecting_failure()

    assert isinstance(error.__cause__, NodeFault)
    assert error.__cause__.subject == "cp2"
    assert "panic: something" in str(error.__cause__.context["log"])
    assert "panic: something" in error.next_step
    assert recovery.clock.monotonic() - started_at < 60
    recovery.link_members_to_nodes()
    recovery.resume()
    assert recovery.is_recovered()


def test_waiting_for_the_cluster_times_out(recovery: RecoveryHarness) -> None:
    recovery.control_plane.node("cp3").on_start = lambda node: None

    assert "await-cluster" in str(recovery.run_expecting_failure())
    assert recovery.abort().state is RecoveryState.ABORTED


def test_second_added_member_is_started_only_once_the_first_has_joined(recovery: RecoveryHarness) -> None:
    """A starting member queries the versions of its peers before it responds to their version queries."""
    _, first, second = recovery.control_plane.nodes

    assert "await-joined-cp2" in str(recovery.run_expecting_failure(recovery.join_plan("cp2", "cp3")).context["step"])
    assert first.is_running
    assert not second.is_running

    first.update_data(member_id=recovery.cluster.members[1].id)
    recovery.resume()
    assert second.is_running


@pytest.mark.suite("integration")
def test_diverged_member_fails_the_verification(recovery: RecoveryHarness) -> None:
    recovery.cluster["m3"].diverge()

    error = recovery.run_expecting_failure()

    assert "verify-cluster" in str(error)
    assert isinstance(error.__cause__, VerificationFailed)
    assert recovery.is_locked


@pytest.mark.suite("integration")
def test_alarm_in_the_restored_data_fails_the_verification(recovery: RecoveryHarness) -> None:
    recovery.cluster.raised_alarms.append(Alarm(1, "NOSPACE"))
    assert "NOSPACE" in str(recovery.run_expecting_failure())

    recovery.cluster.raised_alarms.clear()
    recovery.resume()
    assert recovery.is_recovered()


@pytest.mark.suite("integration")
def test_full_database_is_compacted_and_defragmented_before_the_test_write(recovery: RecoveryHarness) -> None:
    """Each member must finish compacting first, or defragmentation would not reclaim the space."""
    plan = recovery.rebuild_plan()
    recovery.cluster.raised_alarms.append(Alarm(1, "NOSPACE"))
    sizes = {member.endpoint: [500, 700, 900] for member in recovery.cluster.members}

    def compact_meanwhile(endpoint: str, method: str) -> None:
        member = recovery.cluster.at(endpoint)
        calls = recovery.cluster.calls
        is_compacting = any(call == "compact" for _, call in calls) and (endpoint, "defragment") not in calls
        if member is not None and method == "status" and is_compacting and sizes[endpoint]:
            member.db_in_use_bytes = sizes[endpoint].pop()

    recovery.cluster.on_call = compact_meanwhile
    recovery.run(plan)

    assert recovery.is_recovered()
    assert list(sizes.values()) == [[], [], []]
    order = [call for _, call in recovery.cluster.calls if call in ("compact", "defragment", "disarm", "put")]
    assert order == ["compact", *["defragment"] * 3, "disarm", *["put"] * 3]


@pytest.mark.parametrize("name", ["m1", "m2"])
@pytest.mark.suite("integration")
def test_quota_error_explains_how_to_increase_the_quota(recovery: RecoveryHarness, name: str) -> None:
    """Each member has its own quota and database."""
    error = EtcdError("mvcc: database space exceeded", subject=name, context={"reason": "no-space"})
    recovery.cluster[name].errors["put"] = error

    next_step = recovery.run_expecting_failure().next_step

    assert "--quota-backend-bytes" in next_step
    assert "alarm disarm" in next_step


def test_verification_retries_only_the_write_after_an_election(recovery: RecoveryHarness) -> None:
    """Up to 3.5.9, etcd cannot return the hash at its compact revision after a write."""
    hash_call_counts: list[int] = []
    recovery.admins.lost_responses.add("put")

    def count(entry: JournalEntry) -> None:
        if "verify-cluster" in entry.step:
            hash_call_counts.append([call for _, call in recovery.cluster.calls].count("hash_kv"))

    assert recovery.run(on_entry=count).state is RecoveryState.FINISHED
    assert not recovery.admins.lost_responses
    before, after = hash_call_counts
    assert after - before == len(recovery.cluster.members)


def test_hash_of_one_member_is_not_accepted_for_another(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A load balancer sends the hash request for m2 to m1."""
    hash_kv = FakeEtcdMember.hash_kv
    cluster = recovery.cluster

    def hash_through_balancer(connection, **options):
        with monkeypatch.context() as patch:
            patch.setattr(cluster, "at", lambda _: cluster.members[0])
            return hash_kv(connection, **options)

    monkeypatch.setattr(
        cluster_steps,
        "_query_concurrently",
        lambda query, endpoints: {endpoint: query(endpoint) for endpoint in endpoints},
    )
    monkeypatch.setattr(FakeEtcdMember, "hash_kv", hash_through_balancer)

    with pytest.raises(StepFailed, match="verify-cluster"):
        recovery.run()


# Steps that change a running cluster


@pytest.fixture
def execution(recovery: RecoveryHarness) -> Iterator[RecoveryExecution]:
    recovery.start_members()
    ports = recovery.recovery_ports()
    plan = recovery.restore_plan().model_copy(update={"expected": None})  # No new cluster is created.
    with ports.workspaces.acquire(plan.recovery_id) as workspace:
        yield RecoveryExecution(plan, ports, workspace, JournalRecorder(plan, ports.journal, ports.context, by=ALICE))


def execute(step: Step, execution: RecoveryExecution) -> StepFacts:
    return step_handlers(execution.plan.platform)[type(step)].execute(step, execution)


def removal_step(member: FakeMember) -> Step:
    return RemoveMember(id="03-remove", phase=2, member=member.name, member_id=format_etcd_id(member.id), **STEP_TEXTS)


def learner_ids(recovery: RecoveryHarness) -> list[int]:
    return [member.id for member in recovery.cluster.members if member.is_learner]


def test_adding_a_member_that_was_just_removed_waits_for_a_new_id(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    """etcd derives the member ID from the peer URLs and the current second."""
    admin = recovery.admins.connect_admin(recovery.cluster.members[0].endpoint)
    removed = admin.add_learner(PEER_URLS, deadline=1.0)
    admin.remove_member(removed.id, deadline=1.0)

    facts = execute(ADD, execution)

    assert learner_ids(recovery) != [removed.id]
    assert facts == {"member_id": format_etcd_id(learner_ids(recovery)[0]), "was_there": False}


def test_interrupted_addition_and_promotion_are_not_repeated(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    """A request can take effect even though etcd reports a timeout."""
    recovery.admins.lost_responses |= {"add_learner", "promote"}

    assert execute(ADD, execution) == {"member_id": format_etcd_id(learner_ids(recovery)[0]), "was_there": True}
    recovery.admins.lagging_learners.clear()
    execute(PROMOTE, execution)

    assert learner_ids(recovery) == []
    assert len(recovery.cluster.members) == 4


@pytest.mark.parametrize("leader", ["m1", "m3"])
def test_learner_is_promoted_through_the_leader_if_authentication_is_enabled(
    recovery: RecoveryHarness, execution: RecoveryExecution, leader: str
) -> None:
    recovery.admins.is_auth_enabled = True
    recovery.cluster.leader = leader
    execute(ADD, execution)
    recovery.admins.lagging_learners.clear()

    execute(PROMOTE, execution)

    assert learner_ids(recovery) == []
    assert len(recovery.cluster.members) == 4


def test_member_is_not_defragmented_in_place_of_another(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    recovery.cluster.raise_alarm("m2", "NOSPACE")
    step = DefragmentMember(
        id="defragment-m2", phase=1, member="m2", endpoint=recovery.cluster["m1"].endpoint, **STEP_TEXTS
    )

    with pytest.raises(EtcdError):
        execute(step, execution)

    assert "defragment" not in {call for _, call in recovery.cluster.calls}


def test_interrupted_removal_is_not_repeated(recovery: RecoveryHarness, execution: RecoveryExecution) -> None:
    member = recovery.cluster["m3"]
    recovery.admins.lost_responses.add("remove_member")

    assert execute(removal_step(member), execution) == {"was_there": True}
    assert member not in recovery.cluster.members
    assert [call for _, call in recovery.cluster.calls].count("remove_member") == 1


def test_undo_removes_the_learner_despite_an_interrupted_request(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    execute(ADD, execution)
    recovery.admins.lost_responses.add("remove_member")

    step_handlers(execution.plan.platform)[AddLearner].undo(ADD, execution)

    assert not learner_ids(recovery)


@pytest.mark.parametrize("call", ["add_learner", "promote", "remove_member"])
def test_tolerates_a_membership_change_that_is_applied_late(
    recovery: RecoveryHarness, execution: RecoveryExecution, call: str
) -> None:
    """After an election, the change is not yet in the member list, but etcd rejects the retry as a duplicate."""
    recovery.admins.delayed_calls.add(call)

    execute(ADD, execution)
    recovery.admins.lagging_learners.clear()
    execute(PROMOTE, execution)
    [joined] = [member for member in recovery.cluster.members if member.list_entry.peer_urls == PEER_URLS]
    facts = execute(removal_step(joined), execution)

    assert not recovery.admins.pending_calls
    assert facts == {"was_there": True}
    assert len(recovery.cluster.members) == 3


def test_repeatedly_rejected_change_times_out_with_the_reason(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    recovery.admins.too_few_started = True

    with pytest.raises(MemberTimeout, match="not enough started members"):
        execute(removal_step(recovery.cluster["m3"]), execution)


def test_permission_error_takes_precedence_over_an_unreachable_member(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    """The last member that is queried may be permanently lost, so waiting for it would not help."""
    first, *_, last = recovery.cluster.members
    for member in recovery.cluster.members:
        member.errors["read"] = AccessDenied("etcdserver: permission denied", subject=member.endpoint)
    last.stop()

    with pytest.raises(AccessDenied):
        execute(removal_step(first), execution)


def test_compaction_succeeds_despite_a_lost_response(recovery: RecoveryHarness, execution: RecoveryExecution) -> None:
    recovery.admins.lost_responses.add("compact")

    facts = execute(CompactHistory(id="01-compact", phase=0, **STEP_TEXTS), execution)

    assert facts == {"was_compacted": True, "revision": recovery.cluster.members[0].compact_revision}


def test_long_operation_is_retried_after_an_election(recovery: RecoveryHarness, execution: RecoveryExecution) -> None:
    """The duration of the first attempt does not count toward the retry timeout."""
    started_at = recovery.clock.monotonic()
    attempts = []

    def hash_for_minutes() -> int:
        attempts.append(recovery.clock.monotonic() - started_at)
        recovery.clock.advance(200.0)
        if len(attempts) == 1:
            raise MemberTimeout("etcdserver: leader changed", context={"reason": "leader-changed"})
        return 1

    assert execution.retry(hash_for_minutes) == 1
    assert len(attempts) == 2


def test_disarmed_alarm_is_recorded_despite_a_lost_response(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    """The retry finds no alarm, but the journal must still identify the alarm that was disarmed."""
    recovery.cluster.raised_alarms = [Alarm(recovery.cluster.members[0].id, "NOSPACE")]
    recovery.admins.lost_responses.add("disarm")
    step = DisarmAlarms(id="01-disarm", phase=0, alarms=("NOSPACE",), **STEP_TEXTS)

    facts = execute(step, execution)

    assert facts == {"disarmed": f"NOSPACE:{recovery.cluster.members[0].id:x}"}
    assert not recovery.cluster.raised_alarms


def test_voter_that_lost_its_data_cannot_rejoin_with_its_old_id(
    recovery: RecoveryHarness, execution: RecoveryExecution
) -> None:
    """The member could contradict its earlier votes."""
    with pytest.raises(RecoveryError) as raised:
        execute(ADD.model_copy(update={"member": "m2", "peer_urls": ("https://m2.example:2380",)}), execution)

    assert type(raised.value) is RecoveryError
    assert len(recovery.cluster.members) == 3
