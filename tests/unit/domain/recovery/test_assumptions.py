"""The changes to a cluster that make a plan stale, and those that are harmless."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.plan_position import (
    NAMES,
    NEW_ID,
    OLD_ID,
    OTHER_ID,
    facts,
    member_fact,
    new_cluster_plan,
    plan_of,
    position_of,
    replacement_plan,
    step,
    url,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.assumptions import AssumptionCheck

ANSWERS = MemberVerdict.ANSWERS
DAMAGED = MemberVerdict.DAMAGED
DOWN = MemberVerdict.DOWN
FOREIGN = MemberVerdict.FOREIGN
SAID_LOST = MemberVerdict.SAID_LOST
UNKNOWN = MemberVerdict.UNKNOWN
WIPED = MemberVerdict.WIPED
HELD = QuorumStatus.HELD
MAY_RETURN = QuorumStatus.MAY_RETURN
LOST = QuorumStatus.LOST_FOR_GOOD
CANNOT_TELL = QuorumStatus.CANNOT_TELL

SERVING = facts(HELD, ANSWERS, ANSWERS, ANSWERS)
STOPPED = facts(MAY_RETURN, DOWN, DOWN, DOWN)
ONE_SURVIVOR = facts(LOST, DOWN, WIPED, WIPED)
ONE_DAMAGED = facts(HELD, ANSWERS, ANSWERS, DAMAGED)
REBUILD_FROM_CP1 = step(steps.FetchSurvivor, member="cp1")


def changes(plan, current, *, new_cluster_id=NEW_ID, **point):
    new_id = new_cluster_id if plan.expected else None
    return list(AssumptionCheck(position_of(plan, **point), current, new_id).describe_changes())


def unknowns(plan, current, **point):
    return list(AssumptionCheck(position_of(plan, **point), current).describe_unknowns())


def with_member(state, name, **fields):
    members = tuple(m.model_copy(update=fields) if m.name == name else m for m in state.members)
    return state.model_copy(update={"members": members})


def start_plan(planned):
    """Return a plan that starts cp3."""
    plan_steps = [step(steps.Preflight), step(steps.StartEtcd, "cp3"), step(steps.VerifyCluster)]
    return plan_of(RecoveryMethod.START, planned, plan_steps)


class TestClusterIdentity:
    @pytest.mark.parametrize(("cluster_id", "shown"), [(OTHER_ID, OTHER_ID), (None, "unknown")])
    def test_reports_another_cluster_id_once(self, cluster_id, shown):
        current = facts(HELD, *(member_fact(name, data=OTHER_ID) for name in NAMES), cluster_id=cluster_id)

        assert changes(new_cluster_plan(SERVING), current) == [f"the cluster ID changed from {OLD_ID} to {shown}"]

    def test_ignores_a_cluster_id_that_the_plan_did_not_know(self):
        assert changes(new_cluster_plan(SERVING.model_copy(update={"cluster_id": None})), SERVING) == []

    def test_ignores_an_unknown_cluster_id_without_quorum(self):
        assert changes(new_cluster_plan(STOPPED), STOPPED.model_copy(update={"cluster_id": None})) == []

    def test_reports_a_member_with_the_data_of_another_cluster(self):
        current = with_member(STOPPED, "cp2", data=OTHER_ID)

        assert changes(new_cluster_plan(STOPPED), current) == ["the data of member cp2 now belongs to cluster dd"]

    @pytest.mark.parametrize(("before", "now"), [(OLD_ID, "unknown"), ("unknown", OLD_ID)])
    def test_ignores_a_cluster_id_that_is_unreadable_on_one_side(self, before, now):
        plan = new_cluster_plan(with_member(STOPPED, "cp2", data=before))

        assert changes(plan, with_member(STOPPED, "cp2", data=now)) == []

    @pytest.mark.parametrize(
        ("state", "before", "now", "is_replaced"),
        [
            (STOPPED, {}, {"revision": 99}, True),
            (STOPPED, {}, {"revision": None}, False),
            (STOPPED, {}, {"revision": 1, "data": "empty", "verdict": WIPED}, False),
            (STOPPED, {"revision": None}, {"revision": 0}, False),
            (STOPPED, {}, {"applied_index": 5}, False),
            (SERVING, {}, {"applied_index": 199}, True),
            (SERVING, {}, {"applied_index": None}, False),
            (SERVING, {"applied_index": None}, {"applied_index": 0}, False),
            (SERVING, {}, {"applied_index": 5, "verdict": DOWN}, False),
            (SERVING, {"verdict": DOWN}, {"applied_index": 5}, False),
        ],
    )
    def test_reports_a_member_that_has_gone_back(self, state, before, now, is_replaced):
        plan = new_cluster_plan(with_member(state, "cp2", **before))

        reported = changes(plan, with_member(state, "cp2", **now))

        assert reported == ["the data of member cp2 was replaced with other data"] * is_replaced


class TestMembership:
    def test_reports_a_member_that_has_joined(self):
        current = facts(HELD, ANSWERS, ANSWERS, ANSWERS, member_fact("cp4", node=""))

        assert changes(new_cluster_plan(SERVING), current) == ["member cp4 has joined the cluster"]

    def test_ignores_a_configured_node_that_is_not_a_member(self):
        current = facts(HELD, ANSWERS, ANSWERS, ANSWERS, member_fact("cp4", WIPED, peer_urls=()))

        assert changes(new_cluster_plan(SERVING), current) == []

    def test_identifies_a_member_by_its_node_and_otherwise_by_its_name(self):
        planned = facts(HELD, ANSWERS, ANSWERS, member_fact("cp3", node=""))
        current = facts(HELD, member_fact("a1", node="cp1"), ANSWERS, planned.members[2], member_fact("cp4", node=""))

        assert changes(new_cluster_plan(planned, nodes=NAMES[:2]), current) == ["member cp4 has joined the cluster"]

    @pytest.mark.parametrize(("applied_index", "is_reported"), [(201, True), (199, False), (None, False)])
    def test_without_quorum_reads_the_members_from_the_newest_database(self, applied_index, is_reported):
        urls = tuple(map(url, (*NAMES, "cp4")))
        current = with_member(STOPPED, "cp2", stored_peer_urls=urls, applied_index=applied_index)

        reported = changes(new_cluster_plan(STOPPED), current)

        assert reported == [f"a member at {url('cp4')} has joined the cluster"] * is_reported

    def test_ignores_the_members_in_the_database_of_another_cluster(self):
        planned = facts(MAY_RETURN, DOWN, DOWN, member_fact("cp3", FOREIGN, applied_index=900))

        assert changes(new_cluster_plan(planned), with_member(planned, "cp3", stored_peer_urls=(url("cp4"),))) == []

    def test_ignores_stored_members_if_the_plan_has_no_peer_urls_or_sets_up_machines(self):
        current = with_member(STOPPED, "cp1", stored_peer_urls=tuple(map(url, (*NAMES, "cp4"))))
        old_format = facts(MAY_RETURN, *(member_fact(n, DOWN, peer_urls=(), stored_peer_urls=()) for n in NAMES))

        assert changes(new_cluster_plan(old_format), current) == []
        assert changes(new_cluster_plan(STOPPED, new_machines={"cp4": ""}), current) == []

    def test_reads_stored_members_even_if_a_node_is_not_a_member(self):
        planned = facts(MAY_RETURN, DOWN, DOWN, member_fact("cp3", WIPED, peer_urls=()))
        current = with_member(planned, "cp1", stored_peer_urls=tuple(map(url, (*NAMES, "cp4"))))

        assert changes(new_cluster_plan(planned), current) == [f"a member at {url('cp4')} has joined the cluster"]

    @pytest.mark.parametrize(
        ("before", "is_reported"),
        [({}, True), ({"verdict": DOWN}, True), ({"peer_urls": ()}, True), ({"peer_urls": (), "verdict": DOWN}, False)],
    )
    def test_reports_a_listed_member_that_was_removed(self, before, is_reported):
        plan = new_cluster_plan(with_member(SERVING, "cp3", **before))

        reported = changes(plan, with_member(SERVING, "cp3", peer_urls=(), verdict=DOWN))

        assert reported == ["member cp3 was removed from the cluster"] * is_reported

    def test_ignores_an_unavailable_member_list(self):
        current = facts(HELD, *(member_fact(name, peer_urls=()) for name in NAMES))

        assert changes(new_cluster_plan(SERVING), current) == []

    def test_reports_only_the_removed_members_that_the_plan_would_bring_back(self):
        current = facts(HELD, member_fact("cp1", peer_urls=()), ANSWERS, member_fact("cp3", peer_urls=()))

        reported = changes(new_cluster_plan(SERVING, nodes=NAMES[1:]), current)

        assert reported == ["member cp3 was removed from the cluster"]

    @pytest.mark.parametrize(
        ("planned", "point", "is_reported"),
        [
            (SERVING, {"after": "stop-etcd-cp3"}, True),
            (SERVING, {"during": "set-data-aside-cp1"}, False),
            (STOPPED, {"after": "stop-etcd-cp3"}, False),
        ],
    )
    def test_finds_a_removal_in_the_database_of_a_stopped_member(self, planned, point, is_reported):
        listed = (url("cp2"), url("cp3"))
        current = facts(MAY_RETURN, *(member_fact(name, DOWN, stored_peer_urls=listed) for name in NAMES))

        reported = changes(new_cluster_plan(planned), current, **point)

        assert reported == ["member cp1 was removed from the cluster"] * is_reported


class TestQuorum:
    def test_reports_that_quorum_has_returned(self):
        assert changes(new_cluster_plan(STOPPED), SERVING) == ["the cluster has regained quorum"]

    @pytest.mark.parametrize(("after", "is_reported"), [("set-data-aside-cp2", False), ("set-data-aside-cp3", True)])
    def test_reports_a_serving_cluster_after_all_old_data_was_removed(self, after, is_reported):
        reported = changes(new_cluster_plan(SERVING), SERVING, new_cluster_id=None, after=after)

        assert reported == ["a cluster is serving requests, although the old data was removed"] * is_reported

    @pytest.mark.parametrize(("after", "is_reported"), [("fetch-snapshot", True), ("stop-etcd-cp1", False)])
    def test_reports_that_quorum_can_return_until_something_is_stopped(self, after, is_reported):
        plan = new_cluster_plan(facts(LOST, DOWN, DAMAGED, DAMAGED))

        reported = changes(plan, STOPPED, after=after)

        assert reported == ["enough members have their data again to regain quorum"] * is_reported

    @pytest.mark.parametrize(
        ("current", "after", "is_reported"),
        [(STOPPED, "", True), (SERVING, "", False), (STOPPED, "take-snapshot", False)],
    )
    def test_a_pending_safety_snapshot_needs_quorum(self, current, after, is_reported):
        plan = new_cluster_plan(SERVING, source=step(steps.TakeSnapshot, cluster_id=OLD_ID))

        reported = changes(plan, current, after=after)

        assert reported == ["the cluster has lost quorum, so the safety snapshot cannot be taken"] * is_reported

    @pytest.mark.parametrize(("after", "is_reported"), [("", True), ("fetch-snapshot", False)])
    def test_the_snapshot_is_needed_until_it_was_fetched(self, after, is_reported):
        plan = new_cluster_plan(STOPPED.model_copy(update={"snapshot_id": "s1"}))

        assert changes(plan, STOPPED, after=after) == ["snapshot s1 is no longer usable"] * is_reported


class TestReturningMembers:
    @pytest.mark.parametrize(
        ("quorum", "before", "now", "change"),
        [
            (LOST, WIPED, DOWN, "wiped, and is now stopped with its data"),
            (LOST, UNKNOWN, ANSWERS, "unreachable, and is now responding"),
            (LOST, DAMAGED, DOWN, ""),
            (LOST, UNKNOWN, WIPED, ""),
            (HELD, WIPED, ANSWERS, ""),
            (HELD, UNKNOWN, ANSWERS, "unreachable, and is now responding"),
            (HELD, WIPED, FOREIGN, "wiped, and is now part of a different cluster"),
        ],
    )
    def test_reports_a_member_that_has_data_again(self, quorum, before, now, change):
        plan = new_cluster_plan(facts(quorum, DOWN, DOWN, before))

        reported = changes(plan, facts(quorum, DOWN, DOWN, now))

        assert reported == ([f"member cp3 was {change}"] if change else [])

    @pytest.mark.parametrize(("revision", "has_data"), [(1, False), (2, True)])
    def test_a_damaged_member_has_data_if_it_has_any_write(self, revision, has_data):
        current = facts(LOST, DOWN, WIPED, member_fact("cp3", DAMAGED, revision=revision))

        assert len(changes(new_cluster_plan(ONE_SURVIVOR), current)) == has_data

    def test_ignores_a_responding_member_whose_node_could_not_be_inspected(self):
        plan = new_cluster_plan(with_member(SERVING, "cp3", data="unseen"))

        assert changes(plan, SERVING) == []

    @pytest.mark.parametrize(
        ("before", "now", "after", "is_reported"),
        [
            (SAID_LOST, DOWN, "stop-etcd-cp3", False),
            (SAID_LOST, DOWN, "stop-etcd-cp2", True),
            (SAID_LOST, ANSWERS, "stop-etcd-cp3", True),
            (WIPED, DOWN, "stop-etcd-cp3", True),
        ],
    )
    def test_stopping_a_lost_pod_can_make_its_volume_readable(self, before, now, after, is_reported):
        plan = new_cluster_plan(facts(LOST, DOWN, WIPED, before))

        assert len(changes(plan, facts(LOST, DOWN, WIPED, now), after=after)) == is_reported

    @pytest.mark.parametrize(
        ("before", "now", "is_reported"),
        [
            ((SAID_LOST, SAID_LOST), (ANSWERS, ANSWERS), True),
            ((DOWN, SAID_LOST), (ANSWERS, ANSWERS), True),
            ((SAID_LOST, SAID_LOST), (ANSWERS, DOWN), False),
            ((SAID_LOST, SAID_LOST), (ANSWERS, member_fact("cp3", WIPED, is_running=True)), False),
            ((ANSWERS, ANSWERS), (ANSWERS, ANSWERS), False),
        ],
    )
    def test_reports_a_majority_of_lost_members_next_to_the_new_cluster(self, before, now, is_reported):
        plan = new_cluster_plan(facts(LOST, DOWN, *before), nodes=["cp1"])

        reported = changes(plan, facts(HELD, member_fact("cp1", data=NEW_ID), *now), after="start-etcd-cp1")

        message = "the lost members cp2, cp3 are back, and can serve the old data next to the new cluster"
        assert reported == [message] * is_reported

    def test_new_machines_do_not_count_toward_the_old_quorum(self):
        new_nodes = ["cp4", "cp5"]
        planned = facts(LOST, SAID_LOST, SAID_LOST, SAID_LOST, WIPED, WIPED)
        plan = new_cluster_plan(planned, nodes=new_nodes, new_machines=dict.fromkeys(new_nodes, ""))

        assert len(changes(plan, facts(HELD, ANSWERS, ANSWERS, SAID_LOST), after="place-data-cp5")) == 1


class TestReplacedData:
    @pytest.mark.parametrize("after", ["set-data-aside-cp1", "place-data-cp1"])
    @pytest.mark.parametrize(
        ("now", "is_foreign"),
        [
            (member_fact("cp1", DOWN), True),
            (member_fact("cp1", DOWN, data=NEW_ID), False),
            (member_fact("cp1", DOWN, data="unknown"), False),
            (member_fact("cp1", WIPED, data=OLD_ID), False),
        ],
    )
    def test_reports_other_data_on_an_emptied_node(self, now, is_foreign, after):
        reported = changes(new_cluster_plan(ONE_SURVIVOR), facts(LOST, now, WIPED, WIPED), after=after)

        assert reported == ["node cp1 has data that this recovery did not install"] * is_foreign

    def test_an_interrupted_move_may_have_left_the_old_data(self):
        plan = new_cluster_plan(ONE_SURVIVOR)

        assert changes(plan, ONE_SURVIVOR, during="set-data-aside-cp1") == []
        assert len(changes(plan, with_member(ONE_SURVIVOR, "cp1", revision=101), during="set-data-aside-cp1")) == 1

    def test_without_a_cluster_id_any_data_on_a_changed_node_may_be_the_new_data(self):
        current = with_member(ONE_SURVIVOR, "cp1", revision=101)

        assert changes(new_cluster_plan(ONE_SURVIVOR), current, new_cluster_id=None, during="set-data-aside-cp1") == []

    @pytest.mark.parametrize(("after", "is_reported"), [("", True), ("by-hand-cp3", False)])
    def test_a_new_machine_belongs_to_the_recovery_after_its_setup(self, after, is_reported):
        plan = new_cluster_plan(ONE_SURVIVOR, source=step(steps.ManualStep, "cp3"), new_machines={"cp3": ""})

        reported = changes(plan, facts(LOST, DOWN, WIPED, DOWN), new_cluster_id=None, after=after)

        assert len(reported) == is_reported


class TestNewWrites:
    def test_a_rollback_accepts_further_writes(self):
        assert changes(new_cluster_plan(SERVING), with_member(SERVING, "cp2", revision=900)) == []

    @pytest.mark.parametrize(("revision", "is_reported"), [(120, False), (121, True)])
    def test_a_member_may_catch_up_with_the_newest_one(self, revision, is_reported):
        planned = with_member(STOPPED, "cp1", revision=120)

        reported = changes(new_cluster_plan(planned), with_member(planned, "cp2", revision=revision))

        message = "member cp2 has reached revision 121, but the plan accounts only for the writes up to revision 120"
        assert reported == [message] * is_reported

    def test_the_revision_of_another_cluster_sets_no_limit(self):
        planned = facts(MAY_RETURN, member_fact("cp1", FOREIGN, revision=900, is_running=True), DOWN, DOWN)

        assert len(changes(new_cluster_plan(planned), with_member(planned, "cp2", revision=101))) == 1

    @pytest.mark.parametrize(("highest_seen", "is_reported"), [(99, True), (100, False), (None, False)])
    def test_a_plan_without_revisions_is_limited_by_its_highest_revision(self, highest_seen, is_reported):
        planned = facts(LOST, member_fact("cp1", DOWN, revision=None), WIPED, WIPED)

        reported = changes(new_cluster_plan(planned, highest_revision_seen=highest_seen), ONE_SURVIVOR)

        assert len(reported) == is_reported

    @pytest.mark.parametrize("source", ["cp1", "cp4"])
    def test_no_write_is_new_if_neither_the_plan_nor_its_source_has_a_revision(self, source):
        planned = facts(MAY_RETURN, *(member_fact(name, DOWN, revision=None) for name in NAMES))
        plan = new_cluster_plan(planned, source=step(steps.FetchSurvivor, member=source))

        assert changes(plan, with_member(planned, "cp2", revision=150)) == []

    def test_a_rebuild_keeps_the_writes_of_its_source_until_it_is_fetched(self):
        plan = new_cluster_plan(STOPPED, source=step(steps.FetchSurvivor, member="cp2"))
        current = with_member(STOPPED, "cp2", revision=150)

        assert changes(plan, current) == []
        assert len(changes(plan, with_member(current, "cp1", revision=151))) == 1

    @pytest.mark.parametrize(
        ("planned", "writer", "fetched", "is_reported"),
        [
            (STOPPED, "cp1", 150, False),
            (STOPPED, "cp1", 149, True),
            (SERVING, "cp1", 149, True),
            (SERVING, "cp1", None, False),
            (SERVING, "cp2", 149, False),
        ],
    )
    def test_reports_writes_that_the_fetched_source_lacks(self, planned, writer, fetched, is_reported):
        position = position_of(new_cluster_plan(planned, source=REBUILD_FROM_CP1), after="fetch-survivor")
        progress = replace(position.progress, facts={"fetch-survivor": {"revision": fetched}})

        check = AssumptionCheck(
            replace(position, progress=progress), with_member(planned, writer, revision=150), NEW_ID
        )

        assert len(check.describe_changes()) == is_reported

    def test_checks_the_source_after_a_serving_member(self):
        plan = new_cluster_plan(SERVING, source=step(steps.FetchSurvivor, member="cp2"))
        position = position_of(plan, after="fetch-survivor")
        progress = replace(position.progress, facts={"fetch-survivor": {"revision": 99}})

        [change] = AssumptionCheck(replace(position, progress=progress), SERVING, NEW_ID).describe_changes()

        assert "cp2 has reached revision 100" in change


class TestPlansThatKeepTheCluster:
    @pytest.mark.parametrize(
        ("before", "now", "is_reported"),
        [
            (DAMAGED, ANSWERS, True),
            (WIPED, DOWN, True),
            (UNKNOWN, DOWN, True),
            (DAMAGED, DOWN, False),
            (DAMAGED, WIPED, False),
            (UNKNOWN, WIPED, False),
            (ANSWERS, ANSWERS, False),
            (ANSWERS, DOWN, False),
        ],
    )
    def test_does_not_replace_a_member_that_has_recovered(self, before, now, is_reported):
        plan = replacement_plan(facts(HELD, ANSWERS, ANSWERS, before))

        assert len(changes(plan, facts(HELD, ANSWERS, ANSWERS, now))) == is_reported

    def test_does_not_remove_a_member_without_a_node_that_responds_again(self):
        planned = facts(HELD, ANSWERS, member_fact("cp2", DOWN, node=""), member_fact("cp3", SAID_LOST, node=""))
        plan = replacement_plan(planned)
        plan = plan.model_copy(update={"steps": plan.steps[1:2]})

        assert changes(plan, with_member(planned, "cp2", verdict=ANSWERS)) == []
        assert len(changes(plan, with_member(planned, "cp3", verdict=ANSWERS))) == 1

    @pytest.mark.parametrize(
        ("before", "point", "is_reported"),
        [
            (DAMAGED, {"after": "add-learner"}, True),
            (DAMAGED, {"during": "start-etcd-cp3"}, False),
            (ANSWERS, {"after": "add-learner"}, False),
        ],
    )
    def test_reports_a_replaced_member_that_someone_else_has_started(self, before, point, is_reported):
        plan = replacement_plan(facts(HELD, ANSWERS, ANSWERS, before))

        reported = changes(plan, SERVING, **point)

        assert reported == ["member cp3 is responding, although this recovery has not started it"] * is_reported

    def test_a_member_may_start_without_the_recovery(self):
        assert changes(start_plan(facts(HELD, ANSWERS, ANSWERS, DOWN)), SERVING) == []

    @pytest.mark.parametrize(
        ("make_plan", "after", "is_reported"),
        [
            (start_plan, "", True),
            (start_plan, "preflight", False),
            (replacement_plan, "stop-etcd-cp3", True),
            (replacement_plan, "add-learner", False),
        ],
    )
    def test_needs_the_other_members_until_nothing_is_left_to_replace(self, make_plan, after, is_reported):
        reported = changes(make_plan(ONE_DAMAGED), facts(HELD, ANSWERS, DOWN, DAMAGED), after=after)

        assert reported == ["member cp2 was responding, and is now stopped with its data"] * is_reported

    def test_reports_lost_data_at_any_point(self):
        plan = start_plan(facts(MAY_RETURN, DOWN, DOWN, DOWN))

        reported = changes(plan, facts(MAY_RETURN, DOWN, WIPED, DOWN), after="start-etcd-cp3")

        assert reported == ["member cp2 was stopped with its data, and is now wiped"]

    def test_checks_the_members_that_are_listed_after_the_replaced_one(self):
        planned = facts(HELD, member_fact("cp3", DAMAGED), member_fact("cp1"), member_fact("cp2"))

        assert len(changes(replacement_plan(planned), with_member(planned, "cp2", verdict=DOWN))) == 1

    @pytest.mark.parametrize("step_type", [steps.StartEtcd, steps.StopEtcd])
    def test_a_member_that_the_plan_restarts_may_be_stopped(self, step_type):
        plan = plan_of(RecoveryMethod.REPAIR, SERVING, [step(step_type, "cp3")])

        assert changes(plan, facts(HELD, ANSWERS, ANSWERS, DOWN)) == []

    @pytest.mark.parametrize(
        ("make_plan", "after", "is_reported"),
        [(start_plan, "", True), (start_plan, "preflight", False), (replacement_plan, "add-learner", True)],
    )
    def test_reports_lost_quorum_unless_a_started_plan_can_bring_it_back(self, make_plan, after, is_reported):
        current = ONE_DAMAGED.model_copy(update={"standing": MAY_RETURN})

        assert changes(make_plan(ONE_DAMAGED), current, after=after) == ["the cluster has lost quorum"] * is_reported

    def test_the_replaced_member_may_get_worse(self):
        assert changes(replacement_plan(facts(HELD, ANSWERS, ANSWERS, DOWN)), ONE_DAMAGED) == []

    @pytest.mark.parametrize(("after", "is_reported"), [("stop-etcd-cp3", True), ("set-data-aside-cp3", False)])
    def test_a_new_member_matters_only_before_a_replacement(self, after, is_reported):
        current = facts(HELD, ANSWERS, ANSWERS, DAMAGED, ANSWERS)

        reported = changes(replacement_plan(ONE_DAMAGED), current, after=after)

        assert reported == ["member cp4 has joined the cluster"] * is_reported


class TestUnknowns:
    @pytest.mark.parametrize(
        ("before", "after", "is_reported"),
        [
            (DOWN, "", True),
            (DOWN, "stop-etcd-cp2", True),
            (DOWN, "stop-etcd-cp3", False),
            (UNKNOWN, "", False),
        ],
    )
    def test_reports_a_node_that_can_no_longer_be_inspected(self, before, after, is_reported):
        plan = new_cluster_plan(facts(MAY_RETURN, DOWN, DOWN, before))

        reported = unknowns(plan, facts(MAY_RETURN, DOWN, DOWN, UNKNOWN), after=after)

        assert reported == ["node cp3 cannot be inspected"] * is_reported

    def test_ignores_the_nodes_that_no_step_needs(self):
        planned = facts(MAY_RETURN, DOWN, DOWN, member_fact("cp3", DOWN, node=""))
        current = facts(MAY_RETURN, DOWN, UNKNOWN, member_fact("cp3", UNKNOWN, node=""))

        assert unknowns(new_cluster_plan(planned, nodes=["cp1"]), current) == []

    def test_a_preparation_step_does_not_excuse_its_node(self):
        plan = new_cluster_plan(STOPPED, source=step(steps.StageData, "cp3"))

        assert len(unknowns(plan, facts(MAY_RETURN, DOWN, DOWN, UNKNOWN), after="stage-data-cp3")) == 1

    def test_nothing_needs_to_be_known_after_new_data_was_installed(self):
        plan = new_cluster_plan(STOPPED)
        plan = plan.model_copy(update={"steps": (step(steps.PlaceData, "cp1", member="cp1"), *plan.steps[1:4])})

        assert unknowns(plan, facts(MAY_RETURN, DOWN, DOWN, UNKNOWN), after="place-data-cp1") == []

    @pytest.mark.parametrize(
        ("plan", "after", "is_reported"),
        [
            (new_cluster_plan(STOPPED), "", True),
            (new_cluster_plan(STOPPED), "stop-etcd-cp1", False),
            (new_cluster_plan(STOPPED.model_copy(update={"standing": CANNOT_TELL})), "", False),
            (start_plan(STOPPED), "", False),
        ],
    )
    def test_quorum_must_be_known_before_a_replacement_of_data(self, plan, after, is_reported):
        current = STOPPED.model_copy(update={"standing": CANNOT_TELL, "access_problems": {"": "no route"}})

        reported = unknowns(plan, current, after=after)

        assert reported == ["it is unknown whether the cluster has quorum: no route"] * is_reported

    def test_an_unreachable_node_explains_an_unknown_quorum(self):
        current = facts(CANNOT_TELL, DOWN, DOWN, UNKNOWN)

        assert unknowns(new_cluster_plan(STOPPED), current) == ["node cp3 cannot be inspected"]


@pytest.mark.parametrize(
    ("plan", "after", "nodes"),
    [
        (new_cluster_plan(STOPPED), "set-data-aside-cp2", NAMES),
        (new_cluster_plan(STOPPED), "set-data-aside-cp3", ()),
        (replacement_plan(ONE_DAMAGED), "stop-etcd-cp3", ()),
    ],
)
def test_a_resume_repeats_the_stops_while_the_old_cluster_has_data(plan, after, nodes):
    assert tuple(stop.node for stop in position_of(plan, after=after).stops_to_repeat) == nodes


class TestV2Keys:
    WITH_KEYS = with_member(SERVING, "cp2", has_v2_keys=True)

    def test_reports_keys_that_the_plan_does_not_mention(self):
        assert changes(new_cluster_plan(SERVING), self.WITH_KEYS) == [
            "member cp2 has keys in the v2 API, which the recovery would discard"
        ]

    def test_ignores_keys_whose_loss_was_accepted(self):
        accepted = new_cluster_plan(SERVING).model_copy(update={"ignored_checks": ("etcd.v2_keys",)})

        assert changes(accepted, self.WITH_KEYS) == []
        assert changes(new_cluster_plan(self.WITH_KEYS), with_member(SERVING, "cp1", has_v2_keys=True)) == []
