"""Finds what would undo or destroy the recovery of a StatefulSet, and whether it is paused. Changes nothing.

- `_ROWS` has one function for each owner, in the order in which they are to be paused: who writes the objects of
  others comes first. It knows its owner by the set's labels, annotations, owner references or template.
- What cannot be read, for want of a right or because it is in another cluster, is unknown and never an error.
- No command restarts a pod: Bitnami's scripts delete data when a pod ends or starts.
- A person's statement is an annotation whose value is the time at which it ends, so that one that was forgotten does
  not count in the next disaster; or `true`, for a controller that never writes the set.
"""

from __future__ import annotations

import json
import posixpath
import shlex
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol

from etcd_dr.domain.nodes.bitnami import DISASTER_RECOVERY, PRESTOP, ScriptSetting, roll_pods
from etcd_dr.domain.nodes.owners import Owner, OwnerState, refuse_unpaused
from etcd_dr.domain.nodes.statefulset import Document, StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, KubernetesError, ResourceMissing

SAID_PAUSED = "etcd-dr.io/paused-"
"""With an owner's name behind it: the annotation of the set by which a person says that it is paused."""
_STATEMENT_LASTS = timedelta(hours=24)
_LEAST_PAUSE = timedelta(hours=1)
"""A pause that ends sooner may end in the middle of the recovery."""
_METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
_PUTS_BACK = (
    "reverts changes to the StatefulSet's pod template, which could start the pods before their data is restored"
)
_HYPERSHIFT = "hypershift.openshift.io"
_DRUID = "druid.gardener.cloud"
_ETCD_OPERATOR = "operator.etcd.io"


class Reader(Protocol):
    """What is needed of `KubernetesApi`."""

    def get(self, path: str, *, accept: str = ..., **query: Any) -> Document: ...


@dataclass(frozen=True, slots=True)
class _Read:
    """An object or a list; empty, with the reason, where it could not be had."""

    document: Document
    why_not: str = ""
    is_missing: bool = False

    def at(self, *keys: str) -> Any:
        """Return the value below these keys; None where there is none."""
        found: Any = self.document
        for key in keys:
            found = found.get(key) if isinstance(found, Mapping) else None
        return found

    def state(self, *, is_paused: object) -> dict[str, Any]:
        """Return the fields of an `Owner` that tell its state."""
        if self.why_not:
            return {"state": OwnerState.UNKNOWN, "why_unknown": self.why_not}
        return {"state": OwnerState.PAUSED if is_paused else OwnerState.ACTIVE}


@dataclass(frozen=True, slots=True)
class _Look:
    api: Reader
    report: StatefulSetReport
    statefulset: StatefulSet
    now: datetime

    def marked(self, key: str) -> str:
        """Return the set's annotation or label of this name; empty where it has neither."""
        metadata = self.statefulset.document["metadata"]
        return str({**metadata.get("labels", {}), **metadata.get("annotations", {})}.get(key, ""))

    def references(self) -> Iterator[tuple[str, Document]]:
        """Yield the set's owner references, each behind its API group."""
        for reference in self.statefulset.document["metadata"].get("ownerReferences") or ():
            yield reference["apiVersion"].rpartition("/")[0], reference

    def owned_by(self, group: str) -> Iterator[str]:
        return (reference["name"] for its_group, reference in self.references() if its_group == group)

    def read(self, resource: str, namespace: str, name: str = "", **query: str) -> _Read:
        """Return an object, or a list, of a resource as kubectl names it (`jobs.batch`); no `namespace`: of all."""
        plural, _, group = resource.partition(".")
        what = f"{resource} {namespace}/{name}" if name else resource
        try:
            version = self.api.get(f"/apis/{group}")["preferredVersion"]["groupVersion"] if group else ""
            parts = (f"/apis/{version}" if group else "/api/v1", namespace and f"namespaces/{namespace}", plural, name)
            return _Read(self.api.get("/".join(filter(None, parts)), **query))
        except ResourceMissing:
            return _Read({}, f"{what} not found in this cluster", is_missing=True)
        except ApiDenied:
            return _Read({}, f"no permission to {'get' if name else 'list'} {what}")
        except KubernetesError as error:
            return _Read({}, f"{what}: {error.message}")

    def lasts(self, until: object) -> bool:
        """Whether a pause until `true`, or until a time of RFC 3339, outlasts a recovery."""
        try:
            return datetime.fromisoformat(str(until)) >= self.now + _LEAST_PAUSE
        except (ValueError, TypeError):
            return str(until).lower() == "true"


def _kubectl(namespace: str, *words: str) -> str:
    return shlex.join(["kubectl", "-n", namespace, *words])


def _patch(namespace: str, resource: str, name: str, *more: str, **spec: object) -> str:
    patch = json.dumps({"spec": spec}, separators=(",", ":"))
    return _kubectl(namespace, "patch", resource, name, *more, "--type=merge", "-p", patch)


def _annotated(namespace: str, resource: str, name: str, values: Mapping[str, str]) -> tuple[str, str]:
    """Return the commands that set annotations, and that take them away."""
    words = ("annotate", resource, name)
    return (
        _kubectl(namespace, *words, "--overwrite", *(f"{key}={value}" for key, value in values.items())),
        _kubectl(namespace, *words, *(f"{key}-" for key in values)),
    )


def _argo_application(look: _Look) -> str:
    """Return `NAME` or `NAMESPACE_NAME` of the Application that tracks the set (Argo CD, "Resource Tracking").

    An operator may have copied the annotation from its own object: it counts where it names the set. The usual label of
    releases before 3.0 is on most things that Helm makes too: it counts where Argo CD has written the set.
    """
    application, _, tracked = look.marked("argocd.argoproj.io/tracking-id").partition(":")
    if tracked:
        return application if tracked == f"apps/StatefulSet:{look.report}" else ""
    managers = (entry.get("manager", "") for entry in look.statefulset.document["metadata"].get("managedFields") or ())
    if any(manager.startswith("argocd") for manager in managers):
        return look.marked("argocd.argoproj.io/instance") or look.marked("app.kubernetes.io/instance")
    return ""


def _argo_cd(look: _Look) -> Iterator[Owner]:
    namespace, _, name = _argo_application(look).rpartition("_")
    if not name:
        return
    resource = "applications.argoproj.io"
    skip = "argocd.argoproj.io/skip-reconcile"
    found = look.read(resource, namespace or "argocd", name)
    if found.why_not and not namespace:  # it is in Argo CD's own namespace, which may have any name
        named = look.read(resource, "", fieldSelector=f"metadata.name={name}").at("items") or []
        found = _Read(named[0]) if len(named) == 1 else found
    namespace = found.at("metadata", "namespace") or namespace or "argocd"
    automated = found.at("spec", "syncPolicy", "automated")
    is_skipped = found.at("metadata", "annotations", skip) == "true"
    if not (found.why_not or is_skipped or found.at("operation")) and (
        automated is None or automated.get("enabled") is False
    ):
        return  # it syncs only when it is told to
    pause, wake = ([command] for command in _annotated(namespace, resource, name, {skip: "true"}))
    if any(each["kind"] == "ApplicationSet" for each in found.at("metadata", "ownerReferences") or ()):
        scale = _kubectl(
            namespace, "scale", "deployment", "-l", "app.kubernetes.io/name=argocd-applicationset-controller"
        )
        pause, wake = (
            [f"{scale} --replicas=0", *pause],
            [*wake, f"{scale} --replicas=1"],
        )  # it would remove the annotation
    title = f"Argo CD Application {namespace}/{name}"
    yield Owner("argo-cd", title, _PUTS_BACK, pause=(*pause,), wake=(*wake,), **found.state(is_paused=is_skipped))


def _flux_kustomization(look: _Look) -> Iterator[Owner]:
    """It leaves alone an object that has an annotation, which takes no right to see (Flux, "Kustomization")."""
    group = "kustomize.toolkit.fluxcd.io"
    report = look.report
    if name := look.marked(f"{group}/name"):
        namespace = look.marked(f"{group}/namespace") or report.namespace
        pause, wake = _annotated(report.namespace, "statefulset", report.name, {f"{group}/reconcile": "disabled"})
        is_paused = look.marked(f"{group}/reconcile") == "disabled"
        if not is_paused and look.read(f"kustomizations.{group}", namespace, name).at("spec", "suspend"):
            is_paused = True
            wake = _patch(namespace, f"kustomizations.{group}", name, suspend=None)
        state = OwnerState.PAUSED if is_paused else OwnerState.ACTIVE
        yield Owner(
            "flux-kustomization", f"Flux Kustomization {namespace}/{name}", _PUTS_BACK, state, (pause,), (wake,)
        )


def _flux_helm_release(look: _Look) -> Iterator[Owner]:
    """A Kustomization that applies the HelmRelease takes back what kubectl wrote, but for this one field manager."""
    group = "helm.toolkit.fluxcd.io"
    if name := look.marked(f"{group}/name"):
        namespace = look.marked(f"{group}/namespace") or look.report.namespace
        resource = f"helmreleases.{group}"
        found = look.read(resource, namespace, name)
        manager = "--field-manager=flux-client-side-apply"
        yield Owner(
            "flux-helmrelease",
            f"Flux HelmRelease {namespace}/{name}",
            _PUTS_BACK,
            pause=(_patch(namespace, resource, name, manager, suspend=True),),
            wake=(_patch(namespace, resource, name, manager, suspend=None),),
            **found.state(is_paused=found.at("spec", "suspend")),
        )


def _helm(look: _Look) -> Iterator[Owner]:
    """Helm acts only while it runs. Its Secrets tell that in their labels, which stay so where it was killed."""
    if not (name := look.marked("meta.helm.sh/release-name")):
        return
    namespace = look.marked("meta.helm.sh/release-namespace") or look.report.namespace
    found = look.read("secrets", namespace, labelSelector=f"owner=helm,name={name}", accept=_METADATA)
    revisions: list[dict[str, str]] = [_Read(each).at("metadata", "labels") for each in found.at("items") or ()]
    status = max(revisions, key=lambda labels: int(labels.get("version", 0))).get("status", "") if revisions else ""
    if found.why_not or status.startswith(("pending-", "uninstalling")):
        history = shlex.join(["helm", "-n", namespace, "history", name])
        yield Owner(
            "helm",
            f"Helm release {namespace}/{name}",
            "reverts changes to the StatefulSet's pod template during an upgrade or rollback. The pods could then "
            f"start before their data is restored. Wait for any running Helm operation to finish (see `{history}`). "
            "Do not start a new Helm operation",
            OwnerState.UNKNOWN,
            why_unknown=found.why_not
            or f"the release status is {status} (a Helm operation is in progress or was interrupted)",
        )


def _hypershift(look: _Look) -> Iterator[Owner]:
    """A HostedCluster hands `pausedUntil` on to its HostedControlPlane (hostedcluster_controller.go, etcd_recovery.go)."""
    here = look.report.namespace
    for name in look.owned_by(_HYPERSHIFT):
        found = look.read(f"hostedcontrolplanes.{_HYPERSHIFT}", here, name)
        resource = f"hostedclusters.{_HYPERSHIFT}"
        cluster = (
            found.at("metadata", "annotations", f"{_HYPERSHIFT}/cluster") or f"{here.removesuffix(f'-{name}')}/{name}"
        )
        namespace, _, cluster_name = cluster.partition("/")
        yield Owner(
            "hypershift",
            f"HyperShift HostedCluster {cluster}",
            "reverts changes to the StatefulSet's pod template and deletes the PVC of a failing member",
            pause=(_patch(namespace, resource, cluster_name, pausedUntil="true"),),
            wake=(_patch(namespace, resource, cluster_name, pausedUntil=None),),
            **found.state(is_paused=look.lasts(found.at("spec", "pausedUntil"))),
        )
        job = look.read("jobs.batch", here, "etcd-recovery")
        ended = (each["type"] for each in job.at("status", "conditions") or () if each["status"] == "True")
        if not job.is_missing and not {"Complete", "Failed"} & set(ended):
            yield Owner(
                "hypershift-job",
                f"HyperShift Job {here}/etcd-recovery",
                "deletes the pod and PVC of a failing member, even while the HostedCluster is paused",
                pause=(_kubectl(here, "delete", "job", "etcd-recovery", "--cascade=foreground", "--ignore-not-found"),),
                **job.state(is_paused=False),
            )


def _etcd_druid(look: _Look) -> Iterator[Owner]:
    """It goes by whether the annotations are there, whatever their values (etcd-druid, "Managing ETCD Clusters")."""
    namespace = look.report.namespace
    resource = f"etcds.{_DRUID}"
    wanted = {f"{_DRUID}/suspend-etcd-spec-reconcile": "", f"{_DRUID}/disable-etcd-component-protection": ""}
    for name in look.owned_by(_DRUID):
        found = look.read(resource, namespace, name)
        (pause, wake) = _annotated(namespace, resource, name, wanted)
        yield Owner(
            "etcd-druid",
            f"the Etcd resource {namespace}/{name} (etcd-druid)",
            "rejects all changes to the StatefulSet and reverts its pod template",
            pause=(pause,),
            wake=(wake,),
            **found.state(is_paused=wanted.keys() <= set(found.at("metadata", "annotations") or ())),
        )


def _etcd_operator(look: _Look) -> Iterator[Owner]:
    """It has no pause. Its Deployment is looked for where its own manifests put it (etcd-io/etcd-operator, config)."""
    namespace = "etcd-operator-system"
    deployment = "etcd-operator-controller-manager"
    for name in look.owned_by(_ETCD_OPERATOR):
        found = look.read("deployments.apps", namespace, deployment)
        scale = _kubectl(namespace, "scale", "deployment", deployment)
        yield Owner(
            "etcd-operator",
            f"the etcd-operator for EtcdCluster {look.report.namespace}/{name}",
            "overwrites the StatefulSet on every reconciliation, and can add and remove members",
            pause=(f"{scale} --replicas=0",),
            wake=(f"{scale} --replicas=1",),
            **found.state(is_paused=found.at("spec", "replicas") == 0 and not found.at("status", "replicas")),
        )


def _other_controllers(look: _Look) -> Iterator[Owner]:
    known = (_HYPERSHIFT, _DRUID, _ETCD_OPERATOR)
    others = [
        f"{each['kind']} {each['name']} ({each['apiVersion']})"
        for group, each in look.references()
        if group not in known
    ]
    if others:
        yield Owner(
            "controller",
            f"the controller of {', '.join(others)}",
            "owns the StatefulSet and may revert changes to its pod template. Pause the controller as described in "
            "its documentation, or scale its Deployment to 0",
            OwnerState.UNKNOWN,
            why_unknown="etcd-dr does not recognize this controller",
        )


def _script(look: _Look, setting: ScriptSetting, disarm: Callable[[list[str]], list[str]]) -> Iterator[Owner]:
    """Yield a script of Bitnami's. Pods keep what they were made with: `disarm` returns the commands for those that run."""
    report = look.report
    is_set = setting.is_in_template(report)
    pods = setting.pods_with_it(report)
    if not (is_set or pods or look.marked(SAID_PAUSED + setting.name)):
        return
    state = OwnerState.ACTIVE if is_set else OwnerState.UNKNOWN if pods else OwnerState.PAUSED
    pause = [setting.turn_off(report)] * is_set + (disarm(pods) if pods else [])
    why_unknown = (
        f"these pods are still running with their original settings: {', '.join(pods)}"
        if pods
        else "no pod is currently running with this setting"
    )
    yield Owner(setting.name, setting.title, setting.harm, state, (*pause,), (roll_pods(report),), why_unknown)


def _bitnami_restore(look: _Look) -> Iterator[Owner]:
    """Without a snapshot directly in /snapshots, which all pods share, the script ends before it deletes anything."""
    aside = 'mkdir -p /snapshots/aside && find /snapshots/ -maxdepth 1 -name "db-*" -exec mv {} /snapshots/aside/ ";"'

    def disarm(pods: list[str]) -> list[str]:
        pod = next((pod for pod in pods if "running" in look.report.status(pod).get("state", {})), pods[0])
        return [look.report.kubectl("exec", pod, "-c", look.statefulset.container["name"], "--", "sh", "-c", aside)]

    return _script(look, DISASTER_RECOVERY, disarm)


def _bitnami_prestop(look: _Look) -> Iterator[Owner]:
    """The hook does not run `member remove` where it cannot open its log. The next start takes the link away."""

    def disarm(pods: list[str]) -> list[str]:
        command = look.statefulset.command(pods[0], look.report.values)
        container = look.statefulset.container["name"]
        volume = posixpath.dirname(command.environment.get("ETCD_DATA_DIR", "/bitnami/etcd/data").rstrip("/"))
        link = ("ln", "-sf", "/nonexistent/log", f"{volume}/member_removal.log")
        return [look.report.kubectl("exec", pod, "-c", container, "--", *link) for pod in pods]

    return _script(look, PRESTOP, disarm)


_ROWS = (
    _argo_cd,
    _flux_kustomization,
    _flux_helm_release,
    _helm,
    _hypershift,
    _etcd_druid,
    _etcd_operator,
    _other_controllers,
    _bitnami_restore,
    _bitnami_prestop,
)


def find_owners(api: Reader, report: StatefulSetReport, *, now: datetime | None = None) -> tuple[Owner, ...]:
    """Return the owners of a set, paused or not. The API is asked only about those that the set names."""
    if report.statefulset is None:
        return ()
    look = _Look(api, report, report.statefulset, now or datetime.now(UTC))
    return tuple(_with_statement(owner, look) for row in _ROWS for owner in row(look))


def need_paused_owners(api: Reader, report: StatefulSetReport) -> None:
    """Raise OwnerActive, with the commands that pause them, unless all owners of a set are paused."""
    refuse_unpaused(find_owners(api, report), statefulset=str(report))


def _with_statement(owner: Owner, look: _Look) -> Owner:
    if not owner.why_unknown:
        return owner
    key = SAID_PAUSED + owner.name
    until = f"{look.now + _STATEMENT_LASTS:%Y-%m-%dT%H}:00:00Z"
    say, take_back = _annotated(look.report.namespace, "statefulset", look.report.name, {key: until})
    is_said = owner.state is OwnerState.UNKNOWN and look.lasts(look.marked(key))
    return replace(
        owner, state=OwnerState.SAID_PAUSED if is_said else owner.state, say=say, wake=(*owner.wake, take_back)
    )
