"""Detects the controllers and scripts ("owners") that could interfere with the recovery of a StatefulSet.

Detection does not modify the cluster. It reports the commands that pause each owner.

- Each function in `_DETECTORS` recognizes one kind of owner from the StatefulSet's labels, annotations, owner
  references or pod template. The list is in the order in which owners must be paused, with parent controllers first.
- If access to an owner's resource is denied, or the resource is in another cluster, the owner's state is reported as
  unknown and no error is raised.
- The pause commands never restart a pod, because Bitnami's scripts delete data when a pod stops or starts.
- The user can add an annotation to confirm that an owner is paused. Its value is normally an expiration time, so that a
  forgotten annotation does not carry over to the next incident. For a controller that never modifies the StatefulSet,
  the value can be `true`.
"""

from __future__ import annotations

import json
import posixpath
import shlex
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol

from etcd_dr.domain.nodes.owners import OwnerState, OwningController
from etcd_dr.domain.pods.bitnami import DISASTER_RECOVERY, PRESTOP, ScriptSetting, rolling_update_command
from etcd_dr.domain.pods.owners import raise_if_not_paused
from etcd_dr.domain.pods.statefulset import Document, StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, KubernetesError, ResourceMissing

PAUSED_ANNOTATION_PREFIX = "etcd-dr.io/paused-"
"""The prefix of the StatefulSet annotation with which the user confirms that a controller is paused.

The full annotation key is this prefix followed by the controller's name.
"""
_CONFIRMATION_LIFETIME = timedelta(hours=24)
_MIN_PAUSE = timedelta(hours=1)
"""The minimum time for which a controller must remain paused.

A shorter pause could expire during the recovery.
"""
_ACCEPT_METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
_REVERTS_TEMPLATE = (
    "reverts changes to the StatefulSet's pod template, which could start the pods before their data is restored"
)
_HYPERSHIFT = "hypershift.openshift.io"
_DRUID = "druid.gardener.cloud"
_ETCD_OPERATOR = "operator.etcd.io"


class KubernetesReader(Protocol):
    """The subset of `KubernetesApi` that owner detection needs."""

    def get(self, path: str, *, accept: str = ..., **query: Any) -> Document: ...


@dataclass(frozen=True, slots=True)
class _ResourceResult:
    document: Document
    error: str = ""
    is_missing: bool = False

    def get(self, *keys: str) -> Any:
        value: Any = self.document
        for key in keys:
            value = value.get(key) if isinstance(value, Mapping) else None
        return value

    def state_fields(self, *, is_paused: object) -> dict[str, Any]:
        if self.error:
            return {"state": OwnerState.UNKNOWN, "unknown_reason": self.error}
        return {"state": OwnerState.PAUSED if is_paused else OwnerState.ACTIVE}


@dataclass(frozen=True, slots=True)
class _OwnerScan:
    api: KubernetesReader
    report: StatefulSetReport
    statefulset: StatefulSet
    now: datetime

    def annotation_or_label(self, key: str) -> str:
        metadata = self.statefulset.document["metadata"]
        return str({**metadata.get("labels", {}), **metadata.get("annotations", {})}.get(key, ""))

    def owner_references(self) -> Iterator[tuple[str, Document]]:
        for reference in self.statefulset.document["metadata"].get("ownerReferences") or ():
            yield reference["apiVersion"].rpartition("/")[0], reference

    def owner_names(self, group: str) -> Iterator[str]:
        return (reference["name"] for reference_group, reference in self.owner_references() if reference_group == group)

    def read(self, resource: str, namespace: str, name: str = "", **query: str) -> _ResourceResult:
        """Read the named object, or list all objects of the resource type if `name` is empty.

        `resource` uses kubectl's notation, such as `jobs.batch`. An empty `namespace` selects all namespaces.
        """
        plural, _, group = resource.partition(".")
        description = f"{resource} {namespace}/{name}" if name else resource
        try:
            path = "/api/v1"
            if group:
                version = self.api.get(f"/apis/{group}")["preferredVersion"]["groupVersion"]
                path = f"/apis/{version}"
            if namespace:
                path += f"/namespaces/{namespace}"
            return _ResourceResult(self.api.get("/".join(filter(None, (path, plural, name))), **query))
        except ResourceMissing:
            return _ResourceResult({}, f"{description} not found in this cluster", is_missing=True)
        except ApiDenied:
            return _ResourceResult({}, f"no permission to {'get' if name else 'list'} {description}")
        except KubernetesError as error:
            return _ResourceResult({}, f"{description}: {error.message}")

    def outlasts_recovery(self, until: object) -> bool:
        try:
            return datetime.fromisoformat(str(until)) >= self.now + _MIN_PAUSE
        except (ValueError, TypeError):
            return str(until).lower() == "true"


def _kubectl(namespace: str, *arguments: str) -> str:
    return shlex.join(["kubectl", "-n", namespace, *arguments])


def _patch_command(namespace: str, resource: str, name: str, *flags: str, **spec: object) -> str:
    patch = json.dumps({"spec": spec}, separators=(",", ":"))
    return _kubectl(namespace, "patch", resource, name, *flags, "--type=merge", "-p", patch)


def _annotation_commands(namespace: str, resource: str, name: str, values: Mapping[str, str]) -> tuple[str, str]:
    arguments = ("annotate", resource, name)
    return (
        _kubectl(namespace, *arguments, "--overwrite", *(f"{key}={value}" for key, value in values.items())),
        _kubectl(namespace, *arguments, *(f"{key}-" for key in values)),
    )


def _argo_application(scan: _OwnerScan) -> str:
    """Return the name of the Argo CD Application that tracks the StatefulSet, or "" if there is none.

    The name has the form `NAME` or `NAMESPACE_NAME`. The tracking annotation is ignored if it refers to another object,
    because an operator may have copied it from a custom resource.

    Argo CD versions before 3.0 track objects by label. Most Helm charts set the same label, so the label is ignored
    unless Argo CD is a field manager of the StatefulSet. See "Resource Tracking" in the Argo CD documentation.
    """
    application, _, tracked = scan.annotation_or_label("argocd.argoproj.io/tracking-id").partition(":")
    if tracked:
        return application if tracked == f"apps/StatefulSet:{scan.report}" else ""
    managers = (entry.get("manager", "") for entry in scan.statefulset.document["metadata"].get("managedFields") or ())
    if any(manager.startswith("argocd") for manager in managers):
        return scan.annotation_or_label("argocd.argoproj.io/instance") or scan.annotation_or_label(
            "app.kubernetes.io/instance"
        )
    return ""


def _detect_argo_cd(scan: _OwnerScan) -> Iterator[OwningController]:
    namespace, _, name = _argo_application(scan).rpartition("_")
    if not name:
        return
    resource = "applications.argoproj.io"
    skip_annotation = "argocd.argoproj.io/skip-reconcile"
    result = scan.read(resource, namespace or "argocd", name)
    if result.error and not namespace:  # Argo CD may be installed in a namespace with a different name
        matches = scan.read(resource, "", fieldSelector=f"metadata.name={name}").get("items") or []
        result = _ResourceResult(matches[0]) if len(matches) == 1 else result
    namespace = result.get("metadata", "namespace") or namespace or "argocd"
    automated = result.get("spec", "syncPolicy", "automated")
    is_skipped = result.get("metadata", "annotations", skip_annotation) == "true"
    is_idle = not (result.error or is_skipped or result.get("operation"))
    if is_idle and (automated is None or automated.get("enabled") is False):
        return  # automated sync is disabled, and no sync is in progress

    annotate, remove_annotation = _annotation_commands(namespace, resource, name, {skip_annotation: "true"})
    pause: tuple[str, ...] = (annotate,)
    resume: tuple[str, ...] = (remove_annotation,)
    if any(reference["kind"] == "ApplicationSet" for reference in result.get("metadata", "ownerReferences") or ()):
        # Stop the ApplicationSet controller too, because it would remove the annotation.
        scale = _kubectl(
            namespace, "scale", "deployment", "-l", "app.kubernetes.io/name=argocd-applicationset-controller"
        )
        pause = (f"{scale} --replicas=0", annotate)
        resume = (remove_annotation, f"{scale} --replicas=1")
    title = f"Argo CD Application {namespace}/{name}"
    yield OwningController(
        "argo-cd",
        title,
        _REVERTS_TEMPLATE,
        pause_commands=pause,
        resume_commands=resume,
        **result.state_fields(is_paused=is_skipped),
    )


def _detect_flux_kustomization(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect a Flux Kustomization that manages the StatefulSet.

    Reconciliation is paused by annotating the StatefulSet, so no additional permissions are needed to check whether it
    is paused. See "Kustomization" in the Flux documentation.
    """
    group = "kustomize.toolkit.fluxcd.io"
    report = scan.report
    if name := scan.annotation_or_label(f"{group}/name"):
        namespace = scan.annotation_or_label(f"{group}/namespace") or report.namespace
        pause, resume = _annotation_commands(
            report.namespace, "statefulset", report.name, {f"{group}/reconcile": "disabled"}
        )
        is_paused = scan.annotation_or_label(f"{group}/reconcile") == "disabled"
        if not is_paused and scan.read(f"kustomizations.{group}", namespace, name).get("spec", "suspend"):
            is_paused = True
            resume = _patch_command(namespace, f"kustomizations.{group}", name, suspend=None)
        state = OwnerState.PAUSED if is_paused else OwnerState.ACTIVE
        yield OwningController(
            "flux-kustomization",
            f"Flux Kustomization {namespace}/{name}",
            _REVERTS_TEMPLATE,
            state,
            (pause,),
            (resume,),
        )


def _detect_flux_helm_release(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect a Flux HelmRelease that manages the StatefulSet.

    The suggested pause and resume commands use the field manager `flux-client-side-apply`, because a Flux Kustomization
    would revert kubectl changes made with any other field manager.
    """
    group = "helm.toolkit.fluxcd.io"
    if name := scan.annotation_or_label(f"{group}/name"):
        namespace = scan.annotation_or_label(f"{group}/namespace") or scan.report.namespace
        resource = f"helmreleases.{group}"
        result = scan.read(resource, namespace, name)
        manager = "--field-manager=flux-client-side-apply"
        yield OwningController(
            "flux-helmrelease",
            f"Flux HelmRelease {namespace}/{name}",
            _REVERTS_TEMPLATE,
            pause_commands=(_patch_command(namespace, resource, name, manager, suspend=True),),
            resume_commands=(_patch_command(namespace, resource, name, manager, suspend=None),),
            **result.state_fields(is_paused=result.get("spec", "suspend")),
        )


def _detect_helm(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect a pending Helm release, which indicates that a Helm operation may be in progress.

    A release also remains pending if Helm was killed during an operation.
    """
    if not (name := scan.annotation_or_label("meta.helm.sh/release-name")):
        return
    namespace = scan.annotation_or_label("meta.helm.sh/release-namespace") or scan.report.namespace
    result = scan.read("secrets", namespace, labelSelector=f"owner=helm,name={name}", accept=_ACCEPT_METADATA)
    revisions: list[dict[str, str]] = [
        _ResourceResult(secret).get("metadata", "labels") for secret in result.get("items") or ()
    ]
    status = max(revisions, key=lambda labels: int(labels.get("version", 0))).get("status", "") if revisions else ""
    if result.error or status.startswith(("pending-", "uninstalling")):
        history = shlex.join(["helm", "-n", namespace, "history", name])
        yield OwningController(
            "helm",
            f"Helm release {namespace}/{name}",
            "reverts changes to the StatefulSet's pod template during an upgrade or rollback. The pods could then "
            f"start before their data is restored. Wait for any running Helm operation to finish (see `{history}`). "
            "Do not start a new Helm operation",
            OwnerState.UNKNOWN,
            unknown_reason=result.error
            or f"the release status is {status} (a Helm operation is in progress or was interrupted)",
        )


def _detect_hypershift(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect a HostedCluster and any unfinished etcd-recovery Job.

    A HostedCluster propagates `pausedUntil` to its HostedControlPlane (hostedcluster_controller.go, etcd_recovery.go).
    """
    control_plane_namespace = scan.report.namespace
    for name in scan.owner_names(_HYPERSHIFT):
        result = scan.read(f"hostedcontrolplanes.{_HYPERSHIFT}", control_plane_namespace, name)
        resource = f"hostedclusters.{_HYPERSHIFT}"
        cluster = (
            result.get("metadata", "annotations", f"{_HYPERSHIFT}/cluster")
            or f"{control_plane_namespace.removesuffix(f'-{name}')}/{name}"
        )
        namespace, _, cluster_name = cluster.partition("/")
        yield OwningController(
            "hypershift",
            f"HyperShift HostedCluster {cluster}",
            "reverts changes to the StatefulSet's pod template and deletes the PVC of a failing member",
            pause_commands=(_patch_command(namespace, resource, cluster_name, pausedUntil="true"),),
            resume_commands=(_patch_command(namespace, resource, cluster_name, pausedUntil=None),),
            **result.state_fields(is_paused=scan.outlasts_recovery(result.get("spec", "pausedUntil"))),
        )
        job = scan.read("jobs.batch", control_plane_namespace, "etcd-recovery")
        true_conditions = (
            condition["type"] for condition in job.get("status", "conditions") or () if condition["status"] == "True"
        )
        if not job.is_missing and not {"Complete", "Failed"} & set(true_conditions):
            yield OwningController(
                "hypershift-job",
                f"HyperShift Job {control_plane_namespace}/etcd-recovery",
                "deletes the pod and PVC of a failing member, even while the HostedCluster is paused",
                pause_commands=(
                    _kubectl(
                        control_plane_namespace,
                        "delete",
                        "job",
                        "etcd-recovery",
                        "--cascade=foreground",
                        "--ignore-not-found",
                    ),
                ),
                **job.state_fields(is_paused=False),
            )


def _detect_etcd_druid(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect whether etcd-druid manages the StatefulSet.

    etcd-druid is paused if both pause annotations are present on its Etcd resource, regardless of their values. See
    "Managing ETCD Clusters" in the etcd-druid documentation.
    """
    namespace = scan.report.namespace
    resource = f"etcds.{_DRUID}"
    annotations = {f"{_DRUID}/suspend-etcd-spec-reconcile": "", f"{_DRUID}/disable-etcd-component-protection": ""}
    for name in scan.owner_names(_DRUID):
        result = scan.read(resource, namespace, name)
        pause, resume = _annotation_commands(namespace, resource, name, annotations)
        yield OwningController(
            "etcd-druid",
            f"the Etcd resource {namespace}/{name} (etcd-druid)",
            "rejects all changes to the StatefulSet and reverts its pod template",
            pause_commands=(pause,),
            resume_commands=(resume,),
            **result.state_fields(is_paused=annotations.keys() <= set(result.get("metadata", "annotations") or ())),
        )


def _detect_etcd_operator(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect whether etcd-operator manages the StatefulSet.

    etcd-operator has no pause setting, so its Deployment must be scaled to zero. The Deployment is assumed to have the
    default name and namespace (etcd-io/etcd-operator, config).
    """
    namespace = "etcd-operator-system"
    deployment = "etcd-operator-controller-manager"
    for name in scan.owner_names(_ETCD_OPERATOR):
        result = scan.read("deployments.apps", namespace, deployment)
        scale = _kubectl(namespace, "scale", "deployment", deployment)
        yield OwningController(
            "etcd-operator",
            f"the etcd-operator for EtcdCluster {scan.report.namespace}/{name}",
            "overwrites the StatefulSet on every reconciliation, and can add and remove members",
            pause_commands=(f"{scale} --replicas=0",),
            resume_commands=(f"{scale} --replicas=1",),
            **result.state_fields(
                is_paused=result.get("spec", "replicas") == 0 and not result.get("status", "replicas")
            ),
        )


def _detect_other_controllers(scan: _OwnerScan) -> Iterator[OwningController]:
    known_groups = (_HYPERSHIFT, _DRUID, _ETCD_OPERATOR)
    others = [
        f"{reference['kind']} {reference['name']} ({reference['apiVersion']})"
        for group, reference in scan.owner_references()
        if group not in known_groups
    ]
    if others:
        yield OwningController(
            "controller",
            f"the controller of {', '.join(others)}",
            "owns the StatefulSet and may revert changes to its pod template. Pause the controller as described in "
            "its documentation, or scale its Deployment to 0",
            OwnerState.UNKNOWN,
            unknown_reason="etcd-dr does not recognize this controller",
        )


def _detect_bitnami_script(
    scan: _OwnerScan, setting: ScriptSetting, disarm: Callable[[list[str]], list[str]]
) -> Iterator[OwningController]:
    """Yield an `OwningController` for a Bitnami script that is enabled or marked as paused.

    Changing the pod template does not affect running pods, so `disarm` must return commands that disable the script in
    those pods.
    """
    report = scan.report
    is_set = setting.is_in_template(report)
    pods = setting.affected_pods(report)
    if not (is_set or pods or scan.annotation_or_label(PAUSED_ANNOTATION_PREFIX + setting.name)):
        return

    pause = []
    if is_set:
        state = OwnerState.ACTIVE
        pause.append(setting.disable_command(report))
    elif pods:
        state = OwnerState.UNKNOWN
    else:
        state = OwnerState.PAUSED
    if pods:
        pause.extend(disarm(pods))
    unknown_reason = (
        f"these pods are still running with their original settings: {', '.join(pods)}"
        if pods
        else "no pod is currently running with this setting"
    )
    yield OwningController(
        setting.name, setting.title, setting.harm, state, (*pause,), (rolling_update_command(report),), unknown_reason
    )


def _detect_bitnami_restore(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect Bitnami's disaster recovery script.

    The suggested pause command moves the snapshots in the shared /snapshots directory to a subdirectory. When the
    script finds no snapshots, it exits without deleting any data.
    """
    script = (
        'mkdir -p /snapshots/aside && find /snapshots/ -maxdepth 1 -name "db-*" -exec mv -n {} /snapshots/aside/ ";"'
    )

    def disarm(pods: list[str]) -> list[str]:
        pod = next((pod for pod in pods if "running" in scan.report.status(pod).get("state", {})), pods[0])
        return [scan.report.kubectl("exec", pod, "-c", scan.statefulset.container["name"], "--", "sh", "-c", script)]

    return _detect_bitnami_script(scan, DISASTER_RECOVERY, disarm)


def _detect_bitnami_prestop(scan: _OwnerScan) -> Iterator[OwningController]:
    """Detect Bitnami's preStop hook, which removes the member from the cluster.

    The hook skips `member remove` if it cannot open its log file, so it can be disabled by replacing that file with a
    dangling symlink. The symlink is removed the next time the container starts.
    """

    def disarm(pods: list[str]) -> list[str]:
        command = scan.statefulset.command(pods[0], scan.report.values)
        container = scan.statefulset.container["name"]
        volume = posixpath.dirname(command.environment.get("ETCD_DATA_DIR", "/bitnami/etcd/data").rstrip("/"))
        link = ("ln", "-sf", "/nonexistent/log", f"{volume}/member_removal.log")
        return [scan.report.kubectl("exec", pod, "-c", container, "--", *link) for pod in pods]

    return _detect_bitnami_script(scan, PRESTOP, disarm)


_DETECTORS = (
    _detect_argo_cd,
    _detect_flux_kustomization,
    _detect_flux_helm_release,
    _detect_helm,
    _detect_hypershift,
    _detect_etcd_druid,
    _detect_etcd_operator,
    _detect_other_controllers,
    _detect_bitnami_restore,
    _detect_bitnami_prestop,
)


def find_owners(
    api: KubernetesReader, report: StatefulSetReport, *, now: datetime | None = None
) -> tuple[OwningController, ...]:
    """Return the controllers and scripts that could interfere with a StatefulSet recovery.

    Paused controllers are included. Only resources referenced by the StatefulSet are queried.
    """
    if report.statefulset is None:
        return ()
    scan = _OwnerScan(api, report, report.statefulset, now or datetime.now(UTC))
    return tuple(_apply_confirmation(owner, scan) for detect in _DETECTORS for owner in detect(scan))


def require_paused_owners(api: KubernetesReader, report: StatefulSetReport) -> None:
    raise_if_not_paused(find_owners(api, report), statefulset=str(report))


def _apply_confirmation(owner: OwningController, scan: _OwnerScan) -> OwningController:
    if not owner.unknown_reason:
        return owner
    key = PAUSED_ANNOTATION_PREFIX + owner.name
    until = f"{scan.now + _CONFIRMATION_LIFETIME:%Y-%m-%dT%H}:00:00Z"
    confirm, revoke = _annotation_commands(scan.report.namespace, "statefulset", scan.report.name, {key: until})
    is_confirmed = owner.state is OwnerState.UNKNOWN and scan.outlasts_recovery(scan.annotation_or_label(key))
    return replace(
        owner,
        state=OwnerState.SAID_PAUSED if is_confirmed else owner.state,
        confirm_command=confirm,
        resume_commands=(*owner.resume_commands, revoke),
    )
