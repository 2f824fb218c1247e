"""Read-only access to a StatefulSet and its pods, PVCs and PersistentVolumes."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.config.connections import PodsSection
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.pods.statefulset import Document, StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, Failure, KubernetesError, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

VOLUMES_PATH = "/api/v1/persistentvolumes"
_MIN_MINOR_VERSION = 30
"""The oldest supported Kubernetes minor version.

Kubernetes 1.30 is the first version in which scheduling gates are stable and `exec` can close standard input.
"""


def open_statefulset(section: PodsSection) -> StatefulSetApi:
    """Create a StatefulSet client without contacting the API server. The caller must close the client."""
    default_kubeconfig = Path("~/.kube/config").expanduser()
    is_in_pod = "KUBERNETES_SERVICE_HOST" in os.environ and not default_kubeconfig.exists()
    kubeconfig = section.kubeconfig or os.environ.get("KUBECONFIG") or (None if is_in_pod else default_kubeconfig)
    namespace, _, name = section.statefulset.rpartition("/")
    api = open_api(
        kubeconfig=Path(kubeconfig) if kubeconfig else None, context=section.context, namespace=namespace or None
    )
    return StatefulSetApi(api, name, container=section.container or "", is_in_cluster=not kubeconfig)


class StatefulSetApi:
    """A thread-safe client for one StatefulSet in the namespace of `api`.

    `is_in_cluster` means that this process runs in a pod in the same cluster. All requests can raise KubernetesError.
    """

    def __init__(self, api: KubernetesApi, name: str, *, container: str = "", is_in_cluster: bool = False) -> None:
        self.api = api
        self.is_in_cluster = is_in_cluster
        self.name = name
        self.namespace = api.namespace
        self.path = f"/apis/apps/v1/namespaces/{api.namespace}/statefulsets/{name}"
        self._container = container

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"

    def close(self) -> None:
        self.api.close()

    def path_of(self, resource: str, name: str = "") -> str:
        return f"/api/v1/namespaces/{self.namespace}/{resource}/{name}".rstrip("/")

    def find(self, resource: str, name: str) -> Document | None:
        try:
            return self.api.get(self.path_of(resource, name))
        except ResourceMissing:
            return None

    def statefulset(self) -> StatefulSet | None:
        try:
            return StatefulSet(self.api.get(self.path), self._container)
        except ResourceMissing:
            return None

    def missing_recovery_permission(self) -> str:
        for verb, attributes in (
            ("patch", {"group": "apps", "resource": "statefulsets", "name": self.name}),
            ("create", {"resource": "pods"}),
            ("create", {"resource": "pods", "subresource": "exec"}),
        ):
            review = {"spec": {"resourceAttributes": {"namespace": self.namespace, "verb": verb, **attributes}}}
            response = self.api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
            if not response["status"]["allowed"]:
                return f"{verb} {'/'.join(filter(None, (attributes['resource'], attributes.get('subresource'))))}"
        return ""

    def raise_if_not_recoverable(self) -> None:
        self.api.get(self.path)
        if permission := self.missing_recovery_permission():
            raise ApiDenied(
                f"the current user does not have permission to {permission} in namespace {self.namespace}",
                subject=str(self),
                next_step="Use a kubeconfig whose user is bound to the recovery Role. See "
                "`etcd-dr docs pod-support/permissions`.",
            )

    def require_scheduling_gates(self) -> None:
        version = self.api.get("/version").get("gitVersion", "")
        if (match := re.match(r"v1\.(\d+)", version)) and int(match[1]) < _MIN_MINOR_VERSION:
            raise KubernetesError(
                f"PVC inspection and recovery require Kubernetes 1.{_MIN_MINOR_VERSION} or later (server version: "
                f"{version})",
                subject=self.api.host,
                next_step=hint(
                    "Snapshots and health checks are still supported. To download a snapshot for a manual restore, "
                    "run:",
                    ShellCommand("etcd-dr snapshot download --to FILE"),
                ),
            )

    def report(self, *, with_volumes: bool = True) -> StatefulSetReport:
        """Fetch the StatefulSet and its related objects, skipping Secrets and ConfigMaps if access is denied."""
        statefulset = self.statefulset()
        templates = "|".join(map(re.escape, statefulset.pvc_names(""))) if statefulset else ".+"
        pvc_pattern = re.compile(rf"({templates})-{re.escape(self.name)}-\d+")
        pod_pattern = re.compile(rf"{re.escape(self.name)}-\d+")
        values = {}
        for kind, name in statefulset.references if statefulset else ():
            with suppress(ApiDenied):
                values[kind, name] = {key: text.decode(errors="replace") for key, text in self.data(kind, name).items()}
        labels = statefulset.spec["selector"].get("matchLabels", {}) if statefulset else {}
        selector = ",".join(f"{name}={value}" for name, value in labels.items())
        pods = self.api.get(self.path_of("pods"), labelSelector=selector)["items"] if statefulset else ()
        pvcs = self._list_items(self.path_of("persistentvolumeclaims"))
        return StatefulSetReport(
            self.namespace,
            self.name,
            statefulset,
            values,
            pods={name: item for item in pods if pod_pattern.fullmatch(name := item["metadata"]["name"])},
            claims={name: item for item in pvcs if pvc_pattern.fullmatch(name := item["metadata"]["name"])},
            volumes=self._list_volumes(pvc_pattern) if with_volumes else NOT_PROBED,
        )

    def data(self, kind: str, name: str) -> Mapping[str, bytes]:
        data = (self.find(f"{kind.lower()}s", name) or {}).get("data") or {}
        return {key: base64.b64decode(text) if kind == "secret" else text.encode() for key, text in data.items()}

    def _list_volumes(self, pvc_pattern: re.Pattern[str]) -> ProbeResult[tuple[Document, ...]]:
        def belongs_to_statefulset(volume: Document) -> bool:
            claim_ref = volume["spec"].get("claimRef") or {}
            return (
                claim_ref.get("namespace") == self.namespace
                and pvc_pattern.fullmatch(claim_ref.get("name", "")) is not None
            )

        try:
            return ProbeResult(tuple(filter(belongs_to_statefulset, self._list_items(VOLUMES_PATH))))
        except ApiDenied as error:
            return ProbeResult.failed(Failure.of(error))

    def _list_items(self, path: str) -> Iterator[Document]:
        for page in self.api.pages(path):
            yield from page["items"]


def require_recovery_permissions(pods: StatefulSetApi) -> None:
    """Raise ApiDenied if the operator is not bound to the Role that grants recovery permissions.

    Without this check, the missing permissions would cause the recovery assessment to report every PVC as inaccessible.
    """
    if permission := pods.missing_recovery_permission():
        raise ApiDenied(
            f"the operator does not have permission to {permission} in namespace {pods.namespace}",
            subject=str(pods),
            next_step=hint(
                "Bind the recovery Roles for the duration of the recovery, and unbind them afterward. To bind the "
                "Roles, run:",
                ShellCommand("helm upgrade RELEASE CHART --reuse-values --set recovery.bind=true"),
            ),
        )
