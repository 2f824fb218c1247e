"""Detecting controllers that manage a StatefulSet and could undo a recovery."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.adapters.pods.owners import find_owners
from etcd_dr.domain.nodes.owners import OwnerState, resume_hints
from etcd_dr.domain.pods.owners import raise_if_not_paused
from etcd_dr.errors import ApiDenied, OwnerActive, ResourceMissing
from fakes.clock import START_TIME
from fakes.statefulset import Document, StatefulSetDocuments


class FakeApi:
    """Implements `KubernetesApi.get`. `responses` maps the end of a path to a document or an exception."""

    def __init__(self, responses: dict[str, Any]) -> None:
        self._responses = responses

    def get(self, path: str, **_: Any) -> Any:
        if path.count("/") == 2:  # discovery of an API group
            return {"preferredVersion": {"groupVersion": "group/v1"}}
        for suffix, response in self._responses.items():
            if path.endswith(suffix):
                if isinstance(response, Exception):
                    raise response
                return response
        raise ResourceMissing(path)


def annotated(values: Document, **metadata: Any) -> Document:
    return {"annotations": values, **metadata}


def owned_by(group: str, **metadata: Any) -> Document:
    return {"ownerReferences": [{"apiVersion": f"{group}/v1", "kind": "Any", "name": "a"}], **metadata}


def helm_releases(*states: str) -> Document:
    """Return the Secrets of consecutive Helm revisions. They start at 9, so that sorting them as text would fail."""
    labels = [{"version": str(revision), "status": state} for revision, state in enumerate(states, start=9)]
    return {"/secrets": {"items": [{"metadata": {"labels": values}} for values in labels]}}


TRACKING_ID = "argocd.argoproj.io/tracking-id"
APPLICATION = "argocd/applications/a"
AUTO_SYNC: Document = {"spec": {"syncPolicy": {"automated": {}}}}
ARGO = {TRACKING_ID: "a:apps/StatefulSet:shop/etcd"}
PAUSE_CONFIRMATION = "etcd-dr.io/paused-argo-cd"
INSTANCE = {"labels": {"app.kubernetes.io/instance": "a"}}
HELM = annotated({"meta.helm.sh/release-name": "a"})
FLUX = "kustomize.toolkit.fluxcd.io"
DRUID = "druid.gardener.cloud"
HYPERSHIFT = owned_by("hypershift.openshift.io")
SUSPENDED = {f"{DRUID}/suspend-etcd-spec-reconcile": ""}


@pytest.mark.parametrize(
    ("metadata", "responses", "expected"),
    [
        pytest.param(
            annotated(ARGO),
            {APPLICATION: AUTO_SYNC},
            [("argo-cd", OwnerState.ACTIVE)],
            id="Argo CD with automated sync",
        ),
        pytest.param(
            annotated(ARGO),
            {APPLICATION: {**AUTO_SYNC, "metadata": annotated({"argocd.argoproj.io/skip-reconcile": "true"})}},
            [("argo-cd", OwnerState.PAUSED)],
            id="Argo CD with skip-reconcile",
        ),
        pytest.param(annotated(ARGO), {APPLICATION: {}}, [], id="Argo CD with manual sync"),
        pytest.param(
            annotated({TRACKING_ID: "a:x/Etcd:shop/etcd"}),
            {APPLICATION: AUTO_SYNC},
            [],
            id="tracking ID copied from another object",
        ),
        pytest.param(INSTANCE, {APPLICATION: AUTO_SYNC}, [], id="instance label only"),
        pytest.param(
            {**INSTANCE, "managedFields": [{"manager": "argocd-controller"}]},
            {"v1/applications": {"items": [AUTO_SYNC]}},
            [("argo-cd", OwnerState.ACTIVE)],
            id="instance label and Argo CD as field manager",
        ),
        pytest.param(
            annotated(ARGO),
            {APPLICATION: ApiDenied("")},
            [("argo-cd", OwnerState.UNKNOWN)],
            id="no permission to read the Application",
        ),
        pytest.param(
            annotated({**ARGO, PAUSE_CONFIRMATION: "2026-08-21T03:00:00Z"}),
            {},
            [("argo-cd", OwnerState.SAID_PAUSED)],
            id="user confirmed the pause",
        ),
        pytest.param(
            annotated({**ARGO, PAUSE_CONFIRMATION: "2026-08-20T03:30:00Z"}),
            {},
            [("argo-cd", OwnerState.UNKNOWN)],
            id="confirmation has expired",
        ),
        pytest.param(
            annotated({**ARGO, PAUSE_CONFIRMATION: "true"}),
            {APPLICATION: AUTO_SYNC},
            [("argo-cd", OwnerState.ACTIVE)],
            id="confirmation does not override the observed state",
        ),
        pytest.param(
            annotated({f"{FLUX}/name": "a"}), {}, [("flux-kustomization", OwnerState.ACTIVE)], id="Flux Kustomization"
        ),
        pytest.param(
            annotated({f"{FLUX}/name": "a", f"{FLUX}/reconcile": "disabled"}),
            {},
            [("flux-kustomization", OwnerState.PAUSED)],
            id="Flux with reconciliation disabled",
        ),
        pytest.param(
            annotated({"helm.toolkit.fluxcd.io/name": "a"}),
            {"helmreleases/a": {"spec": {"suspend": True}}},
            [("flux-helmrelease", OwnerState.PAUSED)],
            id="suspended Flux HelmRelease",
        ),
        pytest.param(
            HELM,
            helm_releases("deployed", "pending-upgrade"),
            [("helm", OwnerState.UNKNOWN)],
            id="pending Helm upgrade",
        ),
        pytest.param(
            HELM, helm_releases("pending-upgrade", "deployed"), [], id="interrupted Helm upgrade in an earlier revision"
        ),
        pytest.param(
            HYPERSHIFT,
            {"planes/a": {"spec": {"pausedUntil": "2026-08-01T00:00:00Z"}}},
            [("hypershift", OwnerState.ACTIVE)],
            id="HyperShift pause has expired",
        ),
        pytest.param(
            HYPERSHIFT,
            {"planes/a": {"spec": {"pausedUntil": "true"}}, "jobs/etcd-recovery": {}},
            [("hypershift", OwnerState.PAUSED), ("hypershift-job", OwnerState.ACTIVE)],
            id="HyperShift recovery job runs during the pause",
        ),
        pytest.param(
            owned_by(DRUID),
            {"etcds/a": {"metadata": annotated(SUSPENDED)}},
            [("etcd-druid", OwnerState.ACTIVE)],
            id="etcd-druid with component protection",
        ),
        pytest.param(
            owned_by(DRUID),
            {"etcds/a": {"metadata": annotated({**SUSPENDED, f"{DRUID}/disable-etcd-component-protection": ""})}},
            [("etcd-druid", OwnerState.PAUSED)],
            id="etcd-druid is paused",
        ),
        pytest.param(
            owned_by("operator.etcd.io"),
            {"manager": {"spec": {"replicas": 0}, "status": {"replicas": 1}}},
            [("etcd-operator", OwnerState.ACTIVE)],
            id="etcd-operator pod is still terminating",
        ),
        pytest.param(owned_by("example.com"), {}, [("controller", OwnerState.UNKNOWN)], id="unknown controller"),
    ],
)
def test_detects_owners_and_requires_them_to_be_paused(
    metadata: Document, responses: Document, expected: list[tuple[str, OwnerState]]
) -> None:
    documents = StatefulSetDocuments()
    documents.document["metadata"] |= metadata

    owners = find_owners(FakeApi(responses), documents.report(), now=START_TIME)

    assert [(owner.name, owner.state) for owner in owners] == expected
    states = {owner.state for owner in owners}
    if states & {OwnerState.ACTIVE, OwnerState.UNKNOWN}:
        with pytest.raises(OwnerActive, match="may still be active") as raised:
            raise_if_not_paused(owners, statefulset="shop/etcd")
        offers_confirmation = "etcd-dr.io/paused-" in raised.value.next_step
        assert offers_confirmation == (OwnerState.UNKNOWN in states)
    else:
        raise_if_not_paused(owners, statefulset="shop/etcd")
        assert len(resume_hints(owners)) == len(owners)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        pytest.param("env", [{"name": "ETCD_DISASTER_RECOVERY", "value": "yes"}], id="disaster recovery"),
        pytest.param(
            "lifecycle", {"preStop": {"exec": {"command": ["/opt/bitnami/scripts/etcd/prestop.sh"]}}}, id="preStop hook"
        ),
    ],
)
def test_bitnami_scripts_are_paused_in_the_template_and_then_in_running_pods(key: str, value: object) -> None:
    """The OnDelete update strategy prevents a restart, so existing pods keep the old settings."""
    documents = StatefulSetDocuments()
    documents.container[key] = value
    documents.make_pod("etcd-1")

    [before] = find_owners(FakeApi({}), documents.report())
    del documents.container[key]
    [after] = find_owners(FakeApi({}), documents.report())

    assert before.state is OwnerState.ACTIVE
    assert after.state is OwnerState.UNKNOWN
    assert '"type":"OnDelete"' in before.pause_commands[0]
    assert [command.partition(" -c ")[0] for command in after.pause_commands] == ["kubectl -n shop exec etcd-1"]
