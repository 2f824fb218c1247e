"""The Kubernetes API and the fake keep the contract of the port; our definitions have room for all of it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from functools import reduce
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.adapters.kubernetes.requests import (
    GROUP_VERSION,
    PLURALS,
    KubernetesRequestApi,
    compose_request,
    compose_status,
)
from etcd_dr.domain.operator.requests import (
    RequestKind,
    RequestPhase,
    RequestResource,
    RequestSpec,
    RequestStatus,
    build_snapshot_result,
    drill_completed_status,
    failed_status,
    rejected_status,
    running_status,
    snapshot_completed_status,
    snapshot_record_status,
)
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.verification import DrillCheck, DrillRecord, VerificationLevel, VerificationResult
from etcd_dr.errors import Failure, ResourceConflict, ResourceMissing
from etcd_dr.ports.operator import RequestApi
from fakes.catalog import catalog_of, snapshot, with_proof
from fakes.clock import MORNING, FakeClock
from fakes.request_api import FakeRequestApi
from fakes.shorthand import changed
from real.kube_site import make_site

SNAPSHOT = snapshot("2026-08-20 03:00")
NOW, DRILL = RequestKind.SNAPSHOT, RequestKind.DRILL
FAILURE = Failure("etcd.no_usable_member", "none answers", "Look at them with: etcd-dr health")


@dataclass(frozen=True, slots=True)
class Place:
    """The API as the operator has it, and as a user has."""

    api: RequestApi
    by_hand: RequestApi

    def create(self, name: str = "now", kind: RequestKind = NOW, **options: Any) -> RequestResource:
        return self.by_hand.create(RequestSpec(kind, "prod", name, **options))


@pytest.fixture(scope="module", params=["fake", pytest.param("kubernetes", marks=pytest.mark.slow)])
def shared_place(request: pytest.FixtureRequest) -> Iterator[Place]:
    if request.param == "fake":
        yield Place(fake := FakeRequestApi(FakeClock()), fake)
        return
    server, stock_program = map(request.getfixturevalue, ("kube_apiserver", "stock_program"))
    site = make_site(server, server.make_namespace("contract-of-requests"), stock_program=stock_program)
    with closing(site.admin), closing(site.account):
        yield Place(
            *(KubernetesRequestApi(api, now=lambda: MORNING, holder="here") for api in (site.account, site.admin))
        )


@pytest.fixture
def place(shared_place: Place) -> Place:
    for each in (*shared_place.api.list(NOW).requests, *shared_place.api.list(DRILL).requests):
        shared_place.by_hand.delete(each)
    return shared_place


def drill_answer(request: RequestResource) -> RequestStatus:
    proof = with_proof(
        SNAPSHOT, VerificationLevel.RESTORABLE, VerificationResult.FAILED, detail="hash differs"
    ).verifications[-1]
    checks = (DrillCheck("hash", "1 is not 2", passed=False), DrillCheck("keys", "same", passed=True))
    record = DrillRecord(phases={}, rto_seconds=12.5, objective_seconds=20.0)
    return drill_completed_status(request, SNAPSHOT, verification=proof, record=record, checks=checks, at=MORNING)


def test_request_is_seen_as_it_was_left_and_takes_a_long_word_beside_it(place: Place) -> None:
    left = place.create(note="why", wants_pin=True, ttl=timedelta(hours=1))

    assert (place.api.list(NOW).requests, place.api.list(DRILL).requests) == ((left,), ())
    assert (left.cluster, left.note, left.wants_pin, left.ttl) == ("prod", "why", True, timedelta(hours=1))
    assert (left.phase, left.is_record, bool(left.malformed)) == (None, False, False)
    place.api.create_event(left, severity="Warning", reason="Failed", message="x" * 5000)


def test_name_is_found_for_a_request_without_one_and_none_is_given_twice(place: Place) -> None:
    first, second = place.create(""), place.create("")

    assert first.name != second.name
    with pytest.raises(ResourceConflict):
        place.create(first.name)


def test_of_two_claims_one_stands_and_each_status_is_read_back_and_takes_the_earlier_away(place: Place) -> None:
    left = place.create()
    claimed = place.api.update_status(left, running_status(claimed_by="first", at=MORNING))
    with pytest.raises(ResourceConflict):
        place.api.update_status(left, running_status(claimed_by="second", at=MORNING))
    assert place.api.get(left) == claimed

    done = place.api.update_status(claimed, snapshot_completed_status(claimed, SNAPSHOT, store="main", at=MORNING))
    after = place.api.update_status(done, failed_status(done, FAILURE, at=MORNING))

    assert (claimed.phase, claimed.claimed_by, claimed.started_at) == (RequestPhase.RUNNING, "first", MORNING)
    assert (done.phase, done.claimed_by, done.finished_at) == (RequestPhase.COMPLETED, "first", MORNING)
    assert done.result == build_snapshot_result(SNAPSHOT, store="main")
    assert (after.phase, after.result, after.failure) == (RequestPhase.FAILED, None, FAILURE)


def test_answer_of_a_drill_is_read_back_as_it_was_written(place: Place) -> None:
    left = place.create("rehearsal", DRILL, selector="latest-verified")

    done = place.api.update_status(left, status := drill_answer(left))

    assert (left.selector, done.result, done.phase) == ("latest-verified", status.result, RequestPhase.COMPLETED)


def test_only_the_object_that_was_seen_is_removed(place: Place) -> None:
    """One that was deleted and left anew under the same name stays."""
    place.api.delete(left := place.create())
    again, claim = place.create(), running_status(claimed_by="here", at=MORNING)

    with pytest.raises(ResourceConflict):
        place.api.delete(left)
    assert place.api.get(again) == again
    place.api.delete(again)
    for use in (place.api.delete, place.api.get, lambda gone: place.api.update_status(gone, claim)):
        with pytest.raises(ResourceMissing):
            use(again)


def test_record_keeps_its_caution_until_it_is_cleared(place: Place) -> None:
    safety = changed(SNAPSHOT, labels={SAFETY_LABEL: "true"})

    cautions = []
    for catalog in (catalog_of(safety), catalog_of(SNAPSHOT)):
        place.api.put_record("prod", str(SNAPSHOT.id), snapshot_record_status(SNAPSHOT, store="main", catalog=catalog))
        [record] = place.api.list(RequestKind.SNAPSHOT).requests
        cautions.append(record.result.caution)

    assert cautions == ["before-recovery", "none"]


def test_a_record_is_made_corrected_and_otherwise_left_alone(place: Place) -> None:
    """The same record put twice is one record; what changed in the store is shown."""
    damaged = SNAPSHOT.with_records(verifications=snapshot("2026-08-20 03:00", state="damaged").verifications)

    uids = set()
    for shown in (SNAPSHOT, SNAPSHOT, damaged):
        answer = build_snapshot_result(shown, store="main")
        place.api.put_record("prod", answer.snapshot_id, snapshot_record_status(shown, store="main"))
        [record] = place.api.list(RequestKind.SNAPSHOT).requests
        uids.add(record.uid)
        assert record.result == answer

    assert record.is_record
    assert record.phase is RequestPhase.COMPLETED
    assert record.cluster == "prod"
    assert len(uids) == 1


def test_what_happens_is_told_in_order_from_a_version_on(place: Place) -> None:
    """Nothing between a listing and its following is lost, and versions go on from there."""
    place.create("before")
    since = place.api.list(NOW).version
    written = place.api.update_status(
        place.create(), rejected_status(reason="UnknownCluster", message="no", at=MORNING)
    )
    place.create("other-kind", DRILL)
    place.api.delete(written)

    def first(count: int, since: str) -> list[Any]:
        with place.api.watch(NOW, since=since, seconds=60) as watch:
            return list(islice((each for each in watch.changes if each.request is not None), count))

    told = first(3, since)

    assert {each.request.name for each in told} == {"now"}
    phases = [(None, False), (RequestPhase.REFUSED, False), (RequestPhase.REFUSED, True)]
    assert [(each.request.phase, each.is_deleted) for each in told] == phases
    assert first(2, told[0].version) == told[1:]


def unknown(value: Any, field: dict[str, Any], *, at: str) -> Iterator[str]:
    """Yield what a value has and its schema has not, and values that its enumerations do not know."""
    if isinstance(value, dict):
        for key, each in value.items():
            if key not in field.get("properties", {}):
                yield f"{at}.{key}"
            elif each is not None:
                yield from unknown(each, field["properties"][key], at=f"{at}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from unknown(each, field["items"], at=f"{at}[]")
    elif "enum" in field and value not in field["enum"]:
        yield f"{at}: {value} is none of {field['enum']}"


@pytest.mark.parametrize("kind", [NOW, DRILL])
def test_definition_bounds_what_people_write_and_drops_nothing_that_we_write(kind: RequestKind) -> None:
    """The API drops unknown fields without a word, and a column with a typo is empty for ever."""
    file = Path(__file__).parents[2] / "charts" / "etcd-dr" / "files" / "crds" / f"{PLURALS[kind]}.yaml"
    definition = yaml.safe_load(file.read_text())["spec"]
    [version] = definition["versions"]
    spec, status = (version["schema"]["openAPIV3Schema"]["properties"][name] for name in ("spec", "status"))
    seen = RequestResource(
        kind, "prod", "now", uid="u", version="1", created_at=MORNING, claimed_by="here", started_at=MORNING
    )
    wish = {"selector": "fresh"} if kind is DRILL else {"note": "why", "wants_pin": True}

    assert (f"{definition['group']}/v1alpha1", spec["required"]) == (GROUP_VERSION, ["cluster"])
    assert [rule["rule"] for rule in spec["x-kubernetes-validations"]] == ["self == oldSelf"]
    assert all("maxLength" in field for field in spec["properties"].values() if field["type"] == "string")
    assert list(unknown(compose_request(RequestSpec(kind, "prod", **wish))["spec"], spec, at="spec")) == []
    for each in (
        RequestStatus(RequestPhase.PENDING),
        running_status(claimed_by="here", at=MORNING),
        rejected_status(reason="UnknownCluster", message="no", at=MORNING),
        failed_status(seen, FAILURE, at=MORNING),
        drill_answer(seen) if kind is DRILL else snapshot_completed_status(seen, SNAPSHOT, store="main", at=MORNING),
    ):
        assert list(unknown(compose_status(kind, each, observed=(1, ()), now=MORNING), status, at="status")) == []
    for _, part, name in (column["jsonPath"].split(".", 2) for column in version["additionalPrinterColumns"]):
        fields = {"spec": spec, "status": status}.get(part)
        assert part == "metadata" or reduce(lambda field, step: field["properties"][step], name.split("."), fields)
