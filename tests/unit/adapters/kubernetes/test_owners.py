"""Who would undo a recovery. Columns: the set's metadata, what the API has by the end of its path, and who is found."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.adapters.kubernetes.owners import find_owners
from etcd_dr.domain.nodes.owners import raise_if_not_paused, resume_hints
from etcd_dr.errors import ApiDenied, OwnerActive, ResourceMissing
from fakes.clock import MORNING
from fakes.statefulset import Document, SetDocuments


class Api(dict[str, Any]):
    def get(self, path: str, **_: Any) -> Any:  # type: ignore[override]  # as KubernetesApi's
        if path.count("/") == 2:
            return {"preferredVersion": {"groupVersion": "group/v1"}}
        found = next((found for end, found in self.items() if path.endswith(end)), ResourceMissing(path))
        if isinstance(found, Exception):
            raise found
        return found


def noted(values: Document, **more: Any) -> Document:
    return {"annotations": values, **more}


def owned(group: str, **more: Any) -> Document:
    return {"ownerReferences": [{"apiVersion": f"{group}/v1", "kind": "Any", "name": "a"}], **more}


def helm(*states: str) -> Document:
    return {"/secrets": {"items": [{"metadata": {"labels": {"version": f"{9 + n}", "status": s}}} for n, s in enumerate(states)]}}  # fmt: skip


ID, APP = "argocd.argoproj.io/tracking-id", "argocd/applications/a"
AUTO: Document = {"spec": {"syncPolicy": {"automated": {}}}}
ARGO, SAID = {ID: "a:apps/StatefulSet:shop/etcd"}, "etcd-dr.io/paused-argo-cd"
INSTANCE, HELM = {"labels": {"app.kubernetes.io/instance": "a"}}, noted({"meta.helm.sh/release-name": "a"})
FLUX, DRUID, HYPERSHIFT = "kustomize.toolkit.fluxcd.io", "druid.gardener.cloud", owned("hypershift.openshift.io")
SUSPENDED = {f"{DRUID}/suspend-etcd-spec-reconcile": ""}


@pytest.mark.parametrize(
    ("metadata", "api", "expected"),
    [
        pytest.param(noted(ARGO), {APP: AUTO}, "argo-cd active", id="argo syncs"),
        pytest.param(
            noted(ARGO),
            {APP: {**AUTO, "metadata": noted({"argocd.argoproj.io/skip-reconcile": "true"})}},
            "argo-cd paused",
            id="argo skips",
        ),
        pytest.param(noted(ARGO), {APP: {}}, "", id="argo that syncs by hand is none"),
        pytest.param(noted({ID: "a:x/Etcd:shop/etcd"}), {APP: AUTO}, "", id="nor is an id that was copied"),
        pytest.param(INSTANCE, {APP: AUTO}, "", id="nor the label alone"),
        pytest.param(
            {**INSTANCE, "managedFields": [{"manager": "argocd-controller"}]},
            {"v1/applications": {"items": [AUTO]}},
            "argo-cd active",
            id="but with argo as a writer",
        ),
        pytest.param(noted(ARGO), {APP: ApiDenied("")}, "argo-cd unknown", id="no right to see"),
        pytest.param(noted({**ARGO, SAID: "2026-08-21T03:00:00Z"}), {}, "argo-cd said-paused", id="a person says it"),
        pytest.param(
            noted({**ARGO, SAID: "2026-08-20T03:30:00Z"}), {}, "argo-cd unknown", id="an old statement is none"
        ),
        pytest.param(
            noted({**ARGO, SAID: "true"}), {APP: AUTO}, "argo-cd active", id="no statement overrules what is seen"
        ),
        pytest.param(noted({f"{FLUX}/name": "a"}), {}, "flux-kustomization active", id="flux applies"),
        pytest.param(
            noted({f"{FLUX}/name": "a", f"{FLUX}/reconcile": "disabled"}),
            {},
            "flux-kustomization paused",
            id="flux leaves it alone",
        ),
        pytest.param(
            noted({"helm.toolkit.fluxcd.io/name": "a"}),
            {"helmreleases/a": {"spec": {"suspend": True}}},
            "flux-helmrelease paused",
            id="flux is suspended",
        ),
        pytest.param(HELM, helm("deployed", "pending-upgrade"), "helm unknown", id="helm upgrades"),
        pytest.param(HELM, helm("pending-upgrade", "deployed"), "", id="helm was killed long ago"),
        pytest.param(
            HYPERSHIFT,
            {"planes/a": {"spec": {"pausedUntil": "2026-08-01T00:00:00Z"}}},
            "hypershift active",
            id="hypershift's pause is over",
        ),
        pytest.param(
            HYPERSHIFT,
            {"planes/a": {"spec": {"pausedUntil": "true"}}, "jobs/etcd-recovery": {}},
            "hypershift paused, hypershift-job active",
            id="its job outlasts the pause",
        ),
        pytest.param(
            owned(DRUID), {"etcds/a": {"metadata": noted(SUSPENDED)}}, "etcd-druid active", id="druid still protects"
        ),
        pytest.param(
            owned(DRUID),
            {"etcds/a": {"metadata": noted({**SUSPENDED, f"{DRUID}/disable-etcd-component-protection": ""})}},
            "etcd-druid paused",
            id="druid is paused",
        ),
        pytest.param(
            owned("operator.etcd.io"),
            {"manager": {"spec": {"replicas": 0}, "status": {"replicas": 1}}},
            "etcd-operator active",
            id="the operator's pod has not ended",
        ),
        pytest.param(owned("example.com"), {}, "controller unknown", id="any other controller"),
    ],
)
def test_owner_is_known_and_refused_unless_paused(metadata: Document, api: Document, expected: str) -> None:
    documents = SetDocuments()
    documents.document["metadata"] |= metadata

    owners = find_owners(Api(api), documents.report(), now=MORNING)

    assert ", ".join(f"{each.name} {each.state}" for each in owners) == expected
    if expected.endswith(("active", "unknown")):
        with pytest.raises(OwnerActive, match="may still be active") as refused:
            raise_if_not_paused(owners, statefulset="shop/etcd")
        assert ("etcd-dr.io/paused-" in refused.value.next_step) == expected.endswith("unknown")
    else:
        raise_if_not_paused(owners, statefulset="shop/etcd")
        assert len(resume_hints(owners)) == len(owners)


@pytest.mark.parametrize("on", [{"env": [{"name": "ETCD_DISASTER_RECOVERY", "value": "yes"}]},
                                {"lifecycle": {"preStop": {"exec": {"command": ["/opt/bitnami/scripts/etcd/prestop.sh"]}}}}])  # fmt: skip
def test_bitnami_is_turned_off_without_a_restart_and_its_old_pods_still_count(on: Document) -> None:
    documents = SetDocuments()
    documents.container |= on
    documents.make_pod("etcd-1")
    [before] = find_owners(Api(), documents.report())
    del documents.container[next(iter(on))]
    [after] = find_owners(Api(), documents.report())

    assert (before.state, after.state) == ("active", "unknown")
    assert '"type":"OnDelete"' in before.pause_commands[0]
    assert [command.partition(" -c ")[0] for command in after.pause_commands] == ["kubectl -n shop exec etcd-1"]
