"""Tests how long a restore waits for its objects to be deleted again, and what it reports."""

from __future__ import annotations

import pytest

from builders.object_restore import CONFIG_MAPS, ObjectRestoreHarness
from etcd_dr.domain.objects.automatic_deletion import may_be_deleted_automatically
from etcd_dr.domain.objects.plan import ObjectOutcome
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.workflows.objects.recheck import watch_for_deletions
from fakes.objects import stored_object


def written_by(manager: str, **entry: str) -> list[dict[str, object]]:
    return [{"manager": manager, "operation": "Update", "fieldsV1": {"f:data": {}}, **entry}]


def owned_by(api_version: str, kind: str) -> list[dict[str, object]]:
    return [{"apiVersion": api_version, "kind": kind, "name": "owner", "uid": "1" * 36, "controller": True}]


FROM_GITOPS = stored_object("ConfigMap/pruned", managedFields=written_by("argocd-controller"))


def restore_and_watch(
    *objects: StoredObject, deletions: dict[int, str] | None = None
) -> tuple[float, list[str], list[str]]:
    """Return the seconds waited, the objects that are reported as deleted, and the messages.

    `deletions` maps a second of the wait to the object that another client deletes at that time.
    """
    harness = ObjectRestoreHarness()
    results = list(harness.execute(harness.plan(*objects)).values())
    clock = harness.env.clock
    started = clock.monotonic()
    pending = dict(deletions or {})
    messages: list[str] = []

    def pause(seconds: float) -> None:
        clock.advance(seconds)
        for second in [second for second in pending if second <= clock.monotonic() - started]:
            harness.delete(pending.pop(second))

    checked = watch_for_deletions(
        results, server=harness.server, clock=clock, pause=pause, report_progress=messages.append
    )
    deleted = [str(result.planned.identity) for result in checked if result.outcome is ObjectOutcome.DELETED_AGAIN]
    return clock.monotonic() - started, deleted, messages


def test_waits_briefly_for_objects_that_no_controller_deletes() -> None:
    assert restore_and_watch(*CONFIG_MAPS) == (2, [], [])


def test_reports_an_immediate_deletion_of_any_object() -> None:
    assert restore_and_watch(*CONFIG_MAPS, deletions={1: "ConfigMap/b"}) == (2, ["configmap/b"], [])


def test_reports_a_deletion_that_a_finalizer_delays() -> None:
    protected = stored_object("ConfigMap/a", finalizers=["example.com/hold"])

    assert restore_and_watch(protected, deletions={1: "ConfigMap/a"}) == (2, ["configmap/a"], [])


def test_waits_for_the_full_time_while_an_object_is_at_risk() -> None:
    seconds, deleted, messages = restore_and_watch(*CONFIG_MAPS, FROM_GITOPS, deletions={19: "ConfigMap/c"})

    assert (seconds, deleted) == (20, ["configmap/c"])
    assert messages == ["waiting up to 20 s to check whether a controller deletes configmap/pruned"]


def test_stops_waiting_when_the_last_object_at_risk_is_deleted() -> None:
    seconds, deleted, _ = restore_and_watch(*CONFIG_MAPS, FROM_GITOPS, deletions={5: "ConfigMap/pruned"})

    assert (seconds, deleted) == (6, ["configmap/pruned"])


def test_does_not_wait_if_nothing_was_created() -> None:
    assert restore_and_watch() == (0, [], [])


@pytest.mark.parametrize(
    ("reference", "fields", "is_at_risk"),
    [
        ("ConfigMap", {}, False),
        ("ConfigMap", {"managedFields": written_by("kubectl-client-side-apply")}, False),
        ("ConfigMap", {"managedFields": written_by("helm")}, False),
        ("ConfigMap", {"managedFields": written_by("helm-controller")}, True),
        ("ConfigMap", {"managedFields": written_by("kubectl") + written_by("kustomize-controller")}, True),
        ("Service", {"managedFields": written_by("cloud-controller", subresource="status")}, False),
        ("Secret", {"type": "Opaque"}, False),
        ("Secret", {"type": "kubernetes.io/service-account-token"}, True),
        ("Secret", {"type": "bootstrap.kubernetes.io/token"}, True),
        ("Secret", {"ownerReferences": owned_by("cert-manager.io/v1", "Certificate")}, True),
        ("ConfigMap", {"ownerReferences": owned_by("apps/v1", "Deployment")}, True),
        ("ReplicaSet", {"ownerReferences": owned_by("apps/v1", "Deployment")}, False),
        ("PersistentVolumeClaim", {"ownerReferences": owned_by("apps/v1", "StatefulSet")}, False),
        ("PersistentVolumeClaim", {"ownerReferences": owned_by("postgresql.cnpg.io/v1", "Cluster")}, True),
        ("PersistentVolume", {}, True),
        ("Pod", {}, True),
        ("Job", {}, True),
        ("Widget", {}, True),
    ],
)
def test_identifies_the_objects_that_a_controller_may_delete(
    reference: str, fields: dict[str, object], *, is_at_risk: bool
) -> None:
    assert may_be_deleted_automatically(stored_object(reference, **fields)) is is_at_risk
