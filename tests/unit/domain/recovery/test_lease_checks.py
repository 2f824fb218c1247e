"""How long a recovery waits for the leases of the old cluster, and when it asks before it blocks keys."""

from __future__ import annotations

from datetime import timedelta

import pytest

from builders.plan_position import facts, new_cluster_plan, position_of, step
from etcd_dr.domain.clients.impact import ClientImpact, group_leased_keys
from etcd_dr.domain.clients.leases import LeaseDecision, LeaseState
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.checks.leases import find_lease_risks, remaining_wait_seconds
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry


def plan_with(clients, quorum=QuorumStatus.LOST_FOR_GOOD):
    planned = facts(quorum, MemberVerdict.ANSWERS)
    return new_cluster_plan(planned, nodes=["cp1"], source=step(steps.ProtectWorkloads), clients=clients)


def remaining(plan, *, seconds_since_plan, stopped_at=100, **point):
    at = plan.made_at + timedelta(seconds=stopped_at)
    stop = JournalEntry(recovery_id="r", number=1, at=at, kind=EntryKind.DONE, step="stop-etcd-cp1")
    now = plan.made_at + timedelta(seconds=seconds_since_plan)
    return remaining_wait_seconds(position_of(plan, **point or {"after": "set-data-aside-cp1"}), [stop], now=now)


@pytest.mark.parametrize(("seconds", "expected"), [(10, 21), (31, 0), (-3600, 31)])
def test_outage_counts_from_the_plan_if_etcd_was_down(seconds, expected):
    assert remaining(plan_with(ClientImpact(wait_seconds=30)), seconds_since_plan=seconds) == expected


def test_outage_counts_from_the_stop_if_etcd_was_serving():
    assert remaining(plan_with(ClientImpact(wait_seconds=30), QuorumStatus.HELD), seconds_since_plan=110) == 21


def test_no_wait_without_short_leases_or_after_the_data_is_installed():
    assert remaining(plan_with(ClientImpact()), seconds_since_plan=0) == 0
    assert remaining(plan_with(ClientImpact(wait_seconds=30)), seconds_since_plan=0, during="place-data-cp1") == 0


@pytest.mark.parametrize(("may_be_data", "expected"), [(True, ["clients.leases"]), (False, [])])
def test_only_a_value_that_may_be_data_needs_consent(may_be_data, expected):
    decision = LeaseDecision(b"/sessions/1", LeaseState.UNKNOWN, blocked_seconds=600, may_be_data=may_be_data)

    risks = find_lease_risks(position_of(plan_with(ClientImpact(leased=group_leased_keys([decision])))))

    assert [risk.code for risk in risks] == expected
    assert all("/sessions/1" in risk.details and "/sessions" not in risk.summary for risk in risks)
