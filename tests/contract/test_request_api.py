"""The RequestApi contract for the Kubernetes adapter and the fake, and the CRD schemas that the adapter relies on."""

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
from fakes.catalog import (
    catalog_of,
    snapshot,
    with_manifest,
    with_verification,
)
from fakes.clock import START_TIME, FakeClock
from fakes.request_api import FakeRequestApi
from real.chart_namespace import apply_chart_resources

SNAPSHOT = snapshot("2026-08-20 03:00")
FAILURE = Failure("etcd.no_usable_member", "no member responds", "Check the members: etcd-dr status health")


@dataclass(frozen=True, slots=True)
class Clients:
    """API clients with the permissions of the operator (`api`) and of a user (`user_api`)."""

    api: RequestApi
    user_api: RequestApi

    def create(self, name: str = "now", kind: RequestKind = RequestKind.SNAPSHOT, **options: Any) -> RequestResource:
        return self.user_api.create(RequestSpec(kind, "prod", name, **options))


@pytest.fixture(scope="module", params=["fake", pytest.param("kubernetes", marks=pytest.mark.suite("kubernetes"))])
def shared_clients(request: pytest.FixtureRequest) -> Iterator[Clients]:
    if request.param == "fake":
        yield Clients(fake := FakeRequestApi(FakeClock()), fake)
        return
    server, stock_program = map(request.getfixturevalue, ("kube_apiserver", "stock_program"))
    site = apply_chart_resources(server, server.make_namespace("contract-of-requests"), stock_program=stock_program)
    with closing(site.admin), closing(site.account):
        yield Clients(
            *(KubernetesRequestApi(api, now=lambda: START_TIME, holder="here") for api in (site.account, site.admin))
        )


@pytest.fixture
def clients(shared_clients: Clients) -> Clients:
    for resource in (
        *shared_clients.api.list(RequestKind.SNAPSHOT).requests,
        *shared_clients.api.list(RequestKind.DRILL).requests,
    ):
        shared_clients.user_api.delete(resource)
    return shared_clients


def failed_drill_status(request: RequestResource) -> RequestStatus:
    verification = with_verification(
        SNAPSHOT, VerificationLevel.RESTORABLE, VerificationResult.FAILED, detail="hash differs"
    ).verifications[-1]
    checks = (DrillCheck("hash", "1 is not 2", passed=False), DrillCheck("keys", "same", passed=True))
    record = DrillRecord(phases={}, rto_seconds=12.5, objective_seconds=20.0)
    return drill_completed_status(
        request, SNAPSHOT, verification=verification, record=record, checks=checks, at=START_TIME
    )


def test_lists_a_created_request_and_accepts_a_long_event_message(clients: Clients) -> None:
    created = clients.create(note="why", wants_pin=True, ttl=timedelta(hours=1))

    assert clients.api.list(RequestKind.SNAPSHOT).requests == (created,)
    assert clients.api.list(RequestKind.DRILL).requests == ()
    assert created.cluster == "prod"
    assert created.note == "why"
    assert created.wants_pin
    assert created.ttl == timedelta(hours=1)
    assert created.phase is None
    assert not created.is_record
    assert not created.malformed
    clients.api.create_event(created, severity="Warning", reason="Failed", message="x" * 5000)


def test_generates_unique_names_and_rejects_duplicates(clients: Clients) -> None:
    first = clients.create("")
    second = clients.create("")

    assert first.name != second.name
    with pytest.raises(ResourceConflict):
        clients.create(first.name)


def test_status_update_replaces_the_status_and_rejects_a_stale_version(clients: Clients) -> None:
    created = clients.create()
    claimed = clients.api.update_status(created, running_status(claimed_by="first", at=START_TIME))
    with pytest.raises(ResourceConflict):
        clients.api.update_status(created, running_status(claimed_by="second", at=START_TIME))
    assert clients.api.get(created) == claimed

    completed = clients.api.update_status(
        claimed, snapshot_completed_status(claimed, SNAPSHOT, store="main", at=START_TIME)
    )
    failed = clients.api.update_status(completed, failed_status(completed, FAILURE, at=START_TIME))

    assert claimed.phase == RequestPhase.RUNNING
    assert claimed.claimed_by == "first"
    assert claimed.started_at == START_TIME
    assert completed.phase == RequestPhase.COMPLETED
    assert completed.claimed_by == "first"
    assert completed.finished_at == START_TIME
    assert completed.result == build_snapshot_result(SNAPSHOT, store="main")
    assert failed.phase == RequestPhase.FAILED
    assert failed.result is None
    assert failed.failure == FAILURE


def test_drill_status_round_trips(clients: Clients) -> None:
    created = clients.create("rehearsal", RequestKind.DRILL, selector="latest-verified")

    completed = clients.api.update_status(created, status := failed_drill_status(created))

    assert created.selector == "latest-verified"
    assert completed.result == status.result
    assert completed.phase == RequestPhase.COMPLETED


def test_does_not_delete_a_recreated_resource_with_the_same_name(clients: Clients) -> None:
    clients.api.delete(created := clients.create())
    recreated = clients.create()
    claim = running_status(claimed_by="here", at=START_TIME)

    with pytest.raises(ResourceConflict):
        clients.api.delete(created)
    assert clients.api.get(recreated) == recreated
    clients.api.delete(recreated)
    for use in (clients.api.delete, clients.api.get, lambda deleted: clients.api.update_status(deleted, claim)):
        with pytest.raises(ResourceMissing):
            use(recreated)


def test_record_keeps_its_caution_until_it_is_cleared(clients: Clients) -> None:
    safety = with_manifest(SNAPSHOT, labels={SAFETY_LABEL: "true"})

    cautions = []
    for catalog in (catalog_of(safety), catalog_of(SNAPSHOT)):
        clients.api.put_record(
            "prod", str(SNAPSHOT.id), snapshot_record_status(SNAPSHOT, store="main", catalog=catalog)
        )
        [record] = clients.api.list(RequestKind.SNAPSHOT).requests
        cautions.append(record.result.caution)

    assert cautions == ["before-recovery", "none"]


def test_put_record_creates_one_record_and_updates_it_in_place(clients: Clients) -> None:
    damaged = SNAPSHOT.with_records(verifications=snapshot("2026-08-20 03:00", state="damaged").verifications)

    uids = set()
    for stored in (SNAPSHOT, SNAPSHOT, damaged):
        result = build_snapshot_result(stored, store="main")
        clients.api.put_record("prod", result.snapshot_id, snapshot_record_status(stored, store="main"))
        [record] = clients.api.list(RequestKind.SNAPSHOT).requests
        uids.add(record.uid)
        assert record.result == result

    assert record.is_record
    assert record.phase is RequestPhase.COMPLETED
    assert record.cluster == "prod"
    assert len(uids) == 1


def test_watch_returns_changes_in_order_from_a_resource_version(clients: Clients) -> None:
    """No change is lost between a list and a watch, and a watch can resume from any change."""
    clients.create("before")
    since = clients.api.list(RequestKind.SNAPSHOT).version
    written = clients.api.update_status(
        clients.create(), rejected_status(reason="UnknownCluster", message="no", at=START_TIME)
    )
    clients.create("other-kind", RequestKind.DRILL)
    clients.api.delete(written)

    def watch_changes(count: int, since: str) -> list[Any]:
        with clients.api.watch(RequestKind.SNAPSHOT, since=since, seconds=60) as watch:
            return list(islice((change for change in watch.changes if change.request is not None), count))

    changes = watch_changes(3, since)

    assert {change.request.name for change in changes} == {"now"}
    phases = [(None, False), (RequestPhase.REFUSED, False), (RequestPhase.REFUSED, True)]
    assert [(change.request.phase, change.is_deleted) for change in changes] == phases
    assert watch_changes(2, changes[0].version) == changes[1:]


def schema_violations(value: Any, field: dict[str, Any], *, at: str) -> Iterator[str]:
    """Yield the fields and enum values in `value` that the schema does not define."""
    if isinstance(value, dict):
        for key, child in value.items():
            if key not in field.get("properties", {}):
                yield f"{at}.{key}"
            elif child is not None:
                yield from schema_violations(child, field["properties"][key], at=f"{at}.{key}")
    elif isinstance(value, list):
        for child in value:
            yield from schema_violations(child, field["items"], at=f"{at}[]")
    elif "enum" in field and value not in field["enum"]:
        yield f"{at}: {value} is not in {field['enum']}"


@pytest.mark.parametrize("kind", [RequestKind.SNAPSHOT, RequestKind.DRILL])
def test_crd_limits_user_input_and_defines_every_field_in_use(kind: RequestKind) -> None:
    """The API server drops unknown fields without an error, and a printer column with a typo is always empty."""
    file = Path(__file__).parents[2] / "charts" / "etcd-dr" / "files" / "crds" / f"{PLURALS[kind]}.yaml"
    definition = yaml.safe_load(file.read_text())["spec"]
    [version] = definition["versions"]
    spec, status = (version["schema"]["openAPIV3Schema"]["properties"][name] for name in ("spec", "status"))
    resource = RequestResource(
        kind, "prod", "now", uid="u", version="1", created_at=START_TIME, claimed_by="here", started_at=START_TIME
    )
    options = {"selector": "fresh"} if kind is RequestKind.DRILL else {"note": "why", "wants_pin": True}

    assert f"{definition['group']}/v1alpha1" == GROUP_VERSION
    assert spec["required"] == ["cluster"]
    assert [rule["rule"] for rule in spec["x-kubernetes-validations"]] == ["self == oldSelf"]
    assert all("maxLength" in field for field in spec["properties"].values() if field["type"] == "string")
    assert list(schema_violations(compose_request(RequestSpec(kind, "prod", **options))["spec"], spec, at="spec")) == []
    for request_status in (
        RequestStatus(RequestPhase.PENDING),
        running_status(claimed_by="here", at=START_TIME),
        rejected_status(reason="UnknownCluster", message="no", at=START_TIME),
        failed_status(resource, FAILURE, at=START_TIME),
        failed_drill_status(resource)
        if kind is RequestKind.DRILL
        else snapshot_completed_status(resource, SNAPSHOT, store="main", at=START_TIME),
    ):
        assert (
            list(
                schema_violations(
                    compose_status(kind, request_status, observed=(1, ()), now=START_TIME), status, at="status"
                )
            )
            == []
        )
    for _, part, name in (column["jsonPath"].split(".", 2) for column in version["additionalPrinterColumns"]):
        fields = {"spec": spec, "status": status}.get(part)
        assert part == "metadata" or reduce(lambda field, step: field["properties"][step], name.split("."), fields)
