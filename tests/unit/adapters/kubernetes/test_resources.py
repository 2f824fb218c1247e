"""Parsing and serializing the custom resources that request snapshots and drills."""

from __future__ import annotations

from typing import Any

from etcd_dr.adapters.kubernetes.requests import compose_request, compose_status, parse_request, record_name
from etcd_dr.domain.operator.requests import RequestCondition, RequestKind, RequestPhase, RequestSpec, RequestStatus
from fakes.clock import START_TIME


def document(spec: Any = None, status: Any = None, **metadata: Any) -> dict[str, Any]:
    defaults = {"name": "now", "uid": "u", "resourceVersion": "7", "creationTimestamp": "2026-08-20T03:00:00Z"}
    return {"metadata": {**defaults, **metadata}, "spec": spec, "status": status}


def test_invalid_spec_is_marked_as_malformed_without_raising() -> None:
    """An API server with a different CRD may accept any spec."""
    lifetimes = [{"ttlSecondsAfterFinished": value} for value in ("1h", -1, True)]
    fields = [{"cluster": ""}, {"cluster": 7}, {"pin": "yes"}, {"note": ["x"]}, {"snapshot": 1}, *lifetimes]

    for spec in (None, "prod", {}, *({"cluster": "prod", **field} for field in fields)):
        assert parse_request(RequestKind.SNAPSHOT, document(spec)).malformed, spec


def test_invalid_status_is_ignored_without_raising() -> None:
    completed = {"phase": "Completed", "snapshotID": "x"}
    invalid_fields = [
        {"takenAt": "yesterday", "finishedAt": 4},
        {"takenAt": "2026-08-20T03:00:00Z", "revision": "many"},
    ]

    for status in (
        "done",
        {"phase": "Dreaming"},
        {"error": "boom", "proofs": 3},
        completed,
        *(completed | fields for fields in invalid_fields),
    ):
        request = parse_request(RequestKind.SNAPSHOT, document({"cluster": "prod"}, status))
        assert request.result is None, status
        assert request.failure is None, status


def test_unchanged_condition_keeps_its_last_transition_time() -> None:
    before = [{"type": "Accepted", "status": "True", "lastTransitionTime": "2026-08-19T00:00:00Z"}]
    unchanged = RequestCondition("Accepted", holds=True, reason="Admitted", message="still")
    status = RequestStatus(
        RequestPhase.RUNNING, (unchanged, RequestCondition("Failed", holds=False, reason="No", message="not"))
    )

    composed = compose_status(RequestKind.SNAPSHOT, status, observed=(3, before), now=START_TIME)

    times = [condition["lastTransitionTime"] for condition in composed["conditions"]]
    assert times == ["2026-08-19T00:00:00Z", "2026-08-20T03:00:00Z"]
    assert composed["observedGeneration"] == 3


def test_status_patch_sets_unused_fields_to_null() -> None:
    """A merge patch leaves omitted fields unchanged."""
    composed = compose_status(RequestKind.SNAPSHOT, RequestStatus(RequestPhase.PENDING), observed=None, now=START_TIME)

    assert composed["claimedBy"] is None
    assert composed["snapshotID"] is None
    assert composed["error"] is None


def test_record_name_is_a_valid_object_name() -> None:
    """Cluster names can contain underscores, but object names cannot."""
    assert record_name("prod_eu", "20260820T030000Z-9f2c41d07b6a") == "prod-eu-20260820t030000z-9f2c41d07b6a"


def test_new_request_contains_only_the_specified_fields() -> None:
    """The CRD provides the defaults."""
    assert compose_request(RequestSpec(RequestKind.DRILL, "prod"))["spec"] == {"cluster": "prod"}
    assert compose_request(RequestSpec(RequestKind.DRILL, "prod_eu"))["metadata"] == {"generateName": "prod-eu-"}
