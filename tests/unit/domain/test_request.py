"""The action that the operator takes for a request resource."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.operator.requests import (
    RequestAction,
    RequestKind,
    RequestPhase,
    RequestResource,
    decide_request_action,
    request_expiry,
)
from fakes.clock import START_TIME

HOUR = timedelta(hours=1)
NEW = RequestResource(RequestKind.SNAPSHOT, "prod", "now", uid="uid-1", version="1", created_at=START_TIME)
COMPLETED = replace(NEW, phase=RequestPhase.COMPLETED, finished_at=START_TIME)


@pytest.mark.parametrize(
    ("request_", "action"),
    [
        (NEW, RequestAction.RUN),
        (replace(NEW, phase=RequestPhase.PENDING), RequestAction.RUN),
        (replace(NEW, phase=RequestPhase.RUNNING, claimed_by="other"), RequestAction.SETTLE),
        (replace(NEW, phase=RequestPhase.RUNNING, claimed_by="me"), RequestAction.RUN),
        (replace(NEW, cluster="staging"), RequestAction.REFUSE),
        (replace(NEW, malformed="no cluster"), RequestAction.REFUSE),
        (replace(NEW, uid="active"), RequestAction.LEAVE),
        (replace(NEW, phase=RequestPhase.RUNNING, uid="active"), RequestAction.LEAVE),
        (replace(NEW, is_terminating=True), RequestAction.LEAVE),
        (replace(NEW, is_record=True), RequestAction.LEAVE),
        (replace(COMPLETED, is_record=True), RequestAction.LEAVE),
        (COMPLETED, RequestAction.LEAVE),
        (replace(COMPLETED, finished_at=START_TIME - HOUR), RequestAction.REMOVE),
        (replace(COMPLETED, ttl=timedelta(0)), RequestAction.REMOVE),
        (replace(COMPLETED, phase=RequestPhase.REFUSED, finished_at=START_TIME - HOUR), RequestAction.REMOVE),
        (replace(COMPLETED, finished_at=None), RequestAction.LEAVE),
        (replace(COMPLETED, finished_at=START_TIME - HOUR, ttl=2 * HOUR), RequestAction.LEAVE),
    ],
)
def test_action_depends_on_the_phase_claim_cluster_and_age(request_: RequestResource, action: RequestAction) -> None:
    decision = decide_request_action(
        request_, now=START_TIME, clusters={"prod"}, me="me", active_uids={"active"}, ttl=HOUR
    )

    assert decision.action is action


def test_rejection_of_an_unknown_cluster_lists_the_managed_clusters() -> None:
    decision = decide_request_action(
        replace(NEW, cluster="prdo"), now=START_TIME, clusters={"prod", "edge"}, me="me", active_uids=(), ttl=HOUR
    )

    assert decision.reason == "UnknownCluster"
    assert decision.message == "unknown cluster; this operator manages: edge, prod"


def test_only_finished_requests_expire() -> None:
    assert request_expiry(NEW, ttl=HOUR) is None
    assert request_expiry(COMPLETED, ttl=HOUR) == START_TIME + HOUR
