"""Reads one StatefulSet with its pods, claims and volumes, with a person's own rights or those of the pod. Changes nothing."""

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
from etcd_dr.domain.members.observation import NOT_ASKED, Answer
from etcd_dr.domain.nodes.statefulset import Document, StatefulSet, StatefulSetReport
from etcd_dr.errors import ApiDenied, Failure, KubernetesError, ResourceMissing
from etcd_dr.hints import ShellCommand, hint

VOLUMES = "/api/v1/persistentvolumes"
_LEAST_MINOR = 30
"""Scheduling gates are stable since then, and `exec` can end standard input."""


def open_statefulset(section: PodsSection) -> StatefulSetApi:
    """Return the way to a set; nothing is sent yet, and the caller closes it. Raises as `open_api`."""
    usual = Path("~/.kube/config").expanduser()
    is_in_pod = "KUBERNETES_SERVICE_HOST" in os.environ and not usual.exists()
    named = section.kubeconfig or os.environ.get("KUBECONFIG") or (None if is_in_pod else usual)
    namespace, _, name = section.statefulset.rpartition("/")
    api = open_api(kubeconfig=Path(named) if named else None, context=section.context, namespace=namespace or None)
    return StatefulSetApi(api, name, container=section.container or "", is_inside=not named)


class StatefulSetApi:
    """One set in the namespace of `api`, from any thread. All calls raise KubernetesError.

    `is_inside`: this process runs in a pod of the same cluster.
    """

    def __init__(self, api: KubernetesApi, name: str, *, container: str = "", is_inside: bool = False) -> None:
        self.api = api
        self.is_inside = is_inside
        self.name = name
        self.namespace = api.namespace
        self.path = f"/apis/apps/v1/namespaces/{api.namespace}/statefulsets/{name}"
        self._container = container

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"

    def close(self) -> None:
        self.api.close()

    def path_of(self, resource: str, name: str = "") -> str:
        """Return the path of `pods`, `secrets` and the like in the set's namespace, or of one of them."""
        return f"/api/v1/namespaces/{self.namespace}/{resource}/{name}".rstrip("/")

    def find(self, resource: str, name: str) -> Document | None:
        """Return one object of the namespace; None where there is none."""
        try:
            return self.api.get(self.path_of(resource, name))
        except ResourceMissing:
            return None

    def statefulset(self) -> StatefulSet | None:
        """Return the set as it is now; None where there is none."""
        try:
            return StatefulSet(self.api.get(self.path), self._container)
        except ResourceMissing:
            return None

    def missing_recovery_permission(self) -> str:
        """Return a permission that a recovery needs and this login lacks, such as `create pods/exec`, or ""."""
        for verb, wanted in (
            ("patch", {"group": "apps", "resource": "statefulsets", "name": self.name}),
            ("create", {"resource": "pods"}),
            ("create", {"resource": "pods", "subresource": "exec"}),
        ):
            review = {"spec": {"resourceAttributes": {"namespace": self.namespace, "verb": verb, **wanted}}}
            response = self.api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)
            if not response["status"]["allowed"]:
                return f"{verb} {'/'.join(filter(None, (wanted['resource'], wanted.get('subresource'))))}"
        return ""

    def raise_if_not_recoverable(self) -> None:
        """Raise KubernetesError if the StatefulSet cannot be read, or if a permission for a recovery is missing."""
        self.api.get(self.path)
        if permission := self.missing_recovery_permission():
            raise ApiDenied(
                f"the current user does not have permission to {permission} in namespace {self.namespace}",
                subject=str(self),
                next_step="Use a kubeconfig whose user is bound to the recovery Role. See `etcd-dr docs pod-support/permissions`.",
            )

    def need_gates(self) -> None:
        """Raise KubernetesError where the cluster is too old for a recovery."""
        told = self.api.get("/version").get("gitVersion", "")
        if (found := re.match(r"v1\.(\d+)", told)) and int(found[1]) < _LEAST_MINOR:
            raise KubernetesError(
                f"PVC inspection and recovery require Kubernetes 1.{_LEAST_MINOR} or later (server version: {told})",
                subject=self.api.host,
                next_step=hint(
                    "Snapshots and health checks are still supported. To download a snapshot for a manual restore, "
                    "run:",
                    ShellCommand("etcd-dr snapshot fetch --to FILE"),
                ),
            )

    def report(self, *, with_volumes: bool = True) -> StatefulSetReport:
        """Return the set with all that belongs to it. What its variables come from is left out where it may not be read."""
        found = self.statefulset()
        templates = "|".join(map(re.escape, found.claims_of(""))) if found else ".+"
        claim = re.compile(rf"({templates})-{re.escape(self.name)}-\d+")
        pod = re.compile(rf"{re.escape(self.name)}-\d+")
        values = {}
        for kind, name in found.references if found else ():
            with suppress(ApiDenied):
                values[kind, name] = {key: text.decode(errors="replace") for key, text in self.data(kind, name).items()}
        labels = found.spec["selector"].get("matchLabels", {}) if found else {}
        selector = ",".join(f"{name}={value}" for name, value in labels.items())
        pods = self.api.get(self.path_of("pods"), labelSelector=selector)["items"] if found else ()
        claims = self._all(self.path_of("persistentvolumeclaims"))
        return StatefulSetReport(
            self.namespace,
            self.name,
            found,
            values,
            pods={name: each for each in pods if pod.fullmatch(name := each["metadata"]["name"])},
            claims={name: each for each in claims if claim.fullmatch(name := each["metadata"]["name"])},
            volumes=self._volumes(claim) if with_volumes else NOT_ASKED,
        )

    def data(self, kind: str, name: str) -> Mapping[str, bytes]:
        """Return what a `secret` or a `configMap` holds; nothing where there is none."""
        data = (self.find(f"{kind.lower()}s", name) or {}).get("data") or {}
        return {key: base64.b64decode(text) if kind == "secret" else text.encode() for key, text in data.items()}

    def _volumes(self, claim: re.Pattern[str]) -> Answer[tuple[Document, ...]]:
        def is_ours(volume: Document) -> bool:
            bound = volume["spec"].get("claimRef") or {}
            return bound.get("namespace") == self.namespace and claim.fullmatch(bound.get("name", "")) is not None

        try:
            return Answer(tuple(filter(is_ours, self._all(VOLUMES))))
        except ApiDenied as error:
            return Answer.failed(Failure.of(error))

    def _all(self, path: str) -> Iterator[Document]:
        for page in self.api.pages(path):
            yield from page["items"]
