"""What is done with a request, from what is seen of it."""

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
from fakes.clock import MORNING

HOUR = timedelta(hours=1)
LEFT = RequestResource(RequestKind.SNAPSHOT, "prod", "now", uid="uid-1", version="1", created_at=MORNING)
DONE = replace(LEFT, phase=RequestPhase.COMPLETED, finished_at=MORNING)


@pytest.mark.parametrize(
    ("request_", "action"),
    [
        (LEFT, RequestAction.RUN),
        (replace(LEFT, phase=RequestPhase.PENDING), RequestAction.RUN),
        (replace(LEFT, phase=RequestPhase.RUNNING, claimed_by="other"), RequestAction.SETTLE),
        (replace(LEFT, phase=RequestPhase.RUNNING, claimed_by="me"), RequestAction.RUN),
        (replace(LEFT, cluster="staging"), RequestAction.REFUSE),
        (replace(LEFT, malformed="no cluster"), RequestAction.REFUSE),
        (replace(LEFT, uid="held"), RequestAction.LEAVE),
        (replace(LEFT, phase=RequestPhase.RUNNING, uid="held"), RequestAction.LEAVE),
        (replace(LEFT, is_terminating=True), RequestAction.LEAVE),
        (replace(LEFT, is_record=True), RequestAction.LEAVE),
        (replace(DONE, is_record=True), RequestAction.LEAVE),
        (DONE, RequestAction.LEAVE),
        (replace(DONE, finished_at=MORNING - HOUR), RequestAction.REMOVE),
        (replace(DONE, ttl=timedelta(0)), RequestAction.REMOVE),
        (replace(DONE, phase=RequestPhase.REFUSED, finished_at=MORNING - HOUR), RequestAction.REMOVE),
        (replace(DONE, finished_at=None), RequestAction.LEAVE),
        (replace(DONE, finished_at=MORNING - HOUR, ttl=2 * HOUR), RequestAction.LEAVE),
    ],
)
def test_each_request_gets_what_it_needs(request_: RequestResource, action: RequestAction) -> None:
    """Phase, claim, cluster, age: each alone decides."""
    decision = decide_request_action(request_, now=MORNING, clusters={"prod"}, me="me", active_uids={"held"}, ttl=HOUR)

    assert decision.action is action


def test_a_refusal_names_the_clusters_that_there_are() -> None:
    """Whoever mistyped a name reads the right one."""
    decision = decide_request_action(
        replace(LEFT, cluster="prdo"), now=MORNING, clusters={"prod", "edge"}, me="me", active_uids=(), ttl=HOUR
    )

    assert decision.reason == "UnknownCluster"
    assert decision.message == "unknown cluster; this operator manages: edge, prod"


def test_only_what_is_finished_has_a_time_to_go() -> None:
    """A request that waits for an operator waits for ever."""
    assert request_expiry(LEFT, ttl=HOUR) is None
    assert request_expiry(DONE, ttl=HOUR) == MORNING + HOUR
