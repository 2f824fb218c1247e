"""What anybody may have written into a request, and what we write into it."""

from __future__ import annotations

from typing import Any

from etcd_dr.adapters.kubernetes.requests import compose_request, compose_status, parse_request, record_name
from etcd_dr.domain.operator.requests import RequestCondition, RequestKind, RequestPhase, RequestSpec, RequestStatus
from fakes.clock import MORNING


def document(spec: Any = None, status: Any = None, **metadata: Any) -> dict[str, Any]:
    named = {"name": "now", "uid": "u", "resourceVersion": "7", "creationTimestamp": "2026-08-20T03:00:00Z"}
    return {"metadata": {**named, **metadata}, "spec": spec, "status": status}


def test_a_spec_without_our_schema_is_malformed_and_no_error() -> None:
    """A server that has another definition lets anything in."""
    lifetimes = [{"ttlSecondsAfterFinished": value} for value in ("1h", -1, True)]
    fields = [{"cluster": ""}, {"cluster": 7}, {"pin": "yes"}, {"note": ["x"]}, {"snapshot": 1}, *lifetimes]

    for spec in (None, "prod", {}, *({"cluster": "prod", **field} for field in fields)):
        assert parse_request(RequestKind.SNAPSHOT, document(spec)).malformed, spec


def test_a_status_that_nobody_of_us_wrote_says_nothing_and_never_raises() -> None:
    done = {"phase": "Completed", "snapshotID": "x"}
    odd = [{"takenAt": "yesterday", "finishedAt": 4}, {"takenAt": "2026-08-20T03:00:00Z", "revision": "many"}]

    for status in ("done", {"phase": "Dreaming"}, {"error": "boom", "proofs": 3}, done, *(done | each for each in odd)):
        seen = parse_request(RequestKind.SNAPSHOT, document({"cluster": "prod"}, status))
        assert (seen.result, seen.failure) == (None, None), status


def test_a_condition_keeps_its_time_while_it_stays() -> None:
    """`lastTransitionTime` tells when something became true, not when it was last said."""
    before = [{"type": "Accepted", "status": "True", "lastTransitionTime": "2026-08-19T00:00:00Z"}]
    stays = RequestCondition("Accepted", holds=True, reason="Admitted", message="still")
    status = RequestStatus(
        RequestPhase.RUNNING, (stays, RequestCondition("Failed", holds=False, reason="No", message="not"))
    )

    composed = compose_status(RequestKind.SNAPSHOT, status, observed=(3, before), now=MORNING)

    times = [each["lastTransitionTime"] for each in composed["conditions"]]
    assert (times, composed["observedGeneration"]) == (["2026-08-19T00:00:00Z", "2026-08-20T03:00:00Z"], 3)


def test_what_a_status_no_longer_has_is_taken_away() -> None:
    """A merge patch keeps what it does not name: so everything is named."""
    composed = compose_status(RequestKind.SNAPSHOT, RequestStatus(RequestPhase.PENDING), observed=None, now=MORNING)

    assert (composed["claimedBy"], composed["snapshotID"], composed["error"]) == (None, None, None)


def test_names_of_records_are_names_that_the_api_takes() -> None:
    """A cluster may have an underscore in its name, an object may not."""
    assert record_name("prod_eu", "20260820T030000Z-9f2c41d07b6a") == "prod-eu-20260820t030000z-9f2c41d07b6a"


def test_a_wish_says_only_what_was_said() -> None:
    """Defaults are the definition's."""
    assert compose_request(RequestSpec(RequestKind.DRILL, "prod"))["spec"] == {"cluster": "prod"}
    assert compose_request(RequestSpec(RequestKind.DRILL, "prod_eu"))["metadata"] == {"generateName": "prod-eu-"}
