"""Runs a Job that downloads a large snapshot directly to a member's PVC.

This avoids sending most of the data through the Kubernetes `exec` API.

- The Job runs `adapters.fetcher` from the etcd-dr image, with the same node, user and mounts as the utility pod.
- The Job receives no object store credentials or private keys. A Secret provides a presigned URL and a key that
  decrypts only this snapshot.
- The Job's name is derived from the pod name and recovery ID, so a resumed recovery reuses a running Job. An abandoned
  Job stops at its deadline, and Kubernetes deletes it along with its Secret.
- The container status determines whether the download has finished, because a service mesh sidecar would keep the Job
  from completing.
- If the Job fails, an error is raised immediately, because the caller can send the data through `exec` instead.
"""

from __future__ import annotations

import hashlib
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from etcd_dr import __version__
from etcd_dr.adapters import fetcher
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.node import ServiceT, ShellNode
from etcd_dr.adapters.nodes.shell import NodeSession, Shell
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.config.connections import PodsSection
from etcd_dr.domain.pods.statefulset import Document, container_status
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    EtcdDrError,
    KubernetesError,
    NodeError,
    ResourceConflict,
    ResourceMissing,
)
from etcd_dr.ports.context import Pause
from etcd_dr.ports.control_plane import FetchingNode
from etcd_dr.ports.object_store import Download

_CONTAINER = "fetch"
_REQUEST_DIR = "/run/etcd-dr-fetch"
_JOB_TTL_SECONDS = 300
_POLL_INTERVAL_SECONDS = 0.5
_PROGRESS_TIMEOUT_SECONDS = 10.0
_POD_CREATION_TIMEOUT_SECONDS = 20.0
_POD_START_TIMEOUT_SECONDS = 120.0
"""The time allowed for the pod to start, including the image pull."""
_STARTING_REASONS = (None, "ContainerCreating", "PodInitializing")


class FetchingPod(ShellNode[ServiceT], FetchingNode):
    """A `FetchingNode` that downloads snapshots for an etcd pod by running a Job.

    `pod_template` builds the Job's pod template, with the same mounts and Kubernetes node as the member's utility pod.
    """

    def __init__(
        self,
        shell: Shell,
        create_service: Callable[[NodeSession], ServiceT],
        *,
        pods: StatefulSetApi,
        section: PodsSection,
        pod_template: Callable[[], dict[str, Any]],
        pause: Pause,
    ) -> None:
        super().__init__(shell, create_service)
        self._min_fetch_bytes = section.job_threshold_bytes
        self._image = section.image

        def create_job(session: NodeSession) -> FetchJob:
            return FetchJob(pods, session, image=section.image or "", pod_template=pod_template, pause=pause)

        self._create_job = create_job

    @property
    def min_fetch_bytes(self) -> int:
        return self._min_fetch_bytes

    def fetch_source(
        self, download: Download, on_progress: Callable[[int], object], *, recovery_id: str, deadline: float
    ) -> None:
        if not self._image:
            raise ConfigError(
                "cannot run a download Job because pods.image is not set to the etcd-dr image", subject=self.name
            )
        service = self._open_service(deadline, recovery_id)
        job = self._create_job(service.session)
        try:
            service.data_directory().staging().fetch_source(
                partial(job.run, download=download, on_progress=on_progress)
            )
        except Cancelled:
            raise  # leave the Job running so that a resumed recovery can reuse it
        except EtcdDrError:
            job.delete()
            raise
        job.delete()

    def discard_staged(self, *, recovery_id: str, deadline: float) -> None:
        self._delete_job(recovery_id, deadline)
        super().discard_staged(recovery_id=recovery_id, deadline=deadline)

    def revert_data(self, *, recovery_id: str, deadline: float) -> bool:
        self._delete_job(recovery_id, deadline)
        return super().revert_data(recovery_id=recovery_id, deadline=deadline)

    def _delete_job(self, recovery_id: str, deadline: float) -> None:
        if self._image:
            self._create_job(NodeSession.start(self._shell, deadline=deadline, recovery_id=recovery_id)).delete()


class FetchJob:
    def __init__(
        self,
        pods: StatefulSetApi,
        session: NodeSession,
        *,
        image: str,
        pod_template: Callable[[], dict[str, Any]],
        pause: Pause,
    ) -> None:
        self._pods = pods
        self._session = session
        self._image = image
        self._pod_template = pod_template
        self._pause = pause
        suffix = hashlib.sha256(f"{session.node}/{session.recovery_id}".encode()).hexdigest()[:8]
        # The name is used as a label value, which is limited to 63 characters.
        self.name = f"{session.node[:40].rstrip('.-')}-fetch-{suffix}"
        self._jobs_path = f"/apis/batch/v1/namespaces/{pods.namespace}/jobs"

    def run(self, directory: str, download: Download, on_progress: Callable[[int], object]) -> None:
        """Start the Job unless it is already running, and wait for it. Raises NodeFault or KubernetesError."""
        self._wait(self._start(directory, download), directory, on_progress)

    def delete(self) -> None:
        """Delete the Job along with its pod and Secret, ignoring API errors.

        Cascading deletion is requested explicitly, because by default the API leaves a Job's dependent objects behind.
        """
        with suppress(KubernetesError):  # the Job's deadline and TTL clean it up eventually
            self._pods.api.delete(f"{self._jobs_path}/{self.name}?propagationPolicy=Background")

    def _start(self, directory: str, download: Download) -> Document:
        api = self._pods.api
        try:
            job: Document | None = api.get(f"{self._jobs_path}/{self.name}")
        except ResourceMissing:
            job = None
        # A finished Job must be replaced, because this method is only called if the download is missing.
        if job is not None and {"failed", "succeeded"} & job.get("status", {}).keys():
            self.delete()
            job = None
        job = job or api.create(self._jobs_path, self._build_manifest(directory))
        owner = {"apiVersion": "batch/v1", "kind": "Job", "name": self.name, "uid": job["metadata"]["uid"]}
        name = job["spec"]["template"]["spec"]["volumes"][-1]["secret"]["secretName"]
        secret = {
            "metadata": {"name": name, "labels": job["metadata"].get("labels", {}), "ownerReferences": [owner]},
            "stringData": {"order.json": fetcher.serialize_order(download)},
        }
        with suppress(ResourceConflict):
            api.create(self._pods.path_of("secrets"), secret)
        return job

    def _build_manifest(self, directory: str) -> Document:
        template = self._pod_template()
        spec = template["spec"]
        labels = {"app.kubernetes.io/name": "etcd-dr-fetch"}
        [container] = spec["containers"]
        container |= {
            "name": _CONTAINER,
            "image": self._image,
            "command": ["python3", "-m", fetcher.__name__, f"{_REQUEST_DIR}/order.json", directory.replace("$", "$$")],
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [*container["volumeMounts"], {"name": "etcd-dr-fetch", "mountPath": _REQUEST_DIR}],
        }
        # Use a unique name, because the Secret of an earlier Job may still be awaiting deletion.
        request_volume = {"name": "etcd-dr-fetch", "secret": {"secretName": f"{self.name}-{secrets.token_hex(3)}"}}
        spec["volumes"].append(request_volume)
        template["metadata"]["labels"] |= labels
        return {
            "metadata": {"name": self.name, "labels": labels},
            "spec": {
                "backoffLimit": 0,
                "activeDeadlineSeconds": int(self._session.seconds_left) + 1,
                "ttlSecondsAfterFinished": _JOB_TTL_SECONDS,
                "template": template,
            },
        }

    def _wait(self, job: Document, directory: str, on_progress: Callable[[int], object]) -> None:
        selector = ",".join(f"{name}={value}" for name, value in job["spec"]["selector"]["matchLabels"].items())
        started_at = time.monotonic()
        reported_bytes = 0
        while True:
            pods = self._pods.api.get(self._pods.path_of("pods"), labelSelector=selector)["items"]
            problem = check_job_pod(pods[0] if pods else None, seconds=time.monotonic() - started_at)
            if problem == "":
                return
            if problem is None and time.monotonic() >= self._session.until:
                problem = "the download did not finish in time"
            if problem is not None:
                raise self._session.fault(f"Job {self.name} (image {self._image}): {problem}")
            if (received_bytes := self._received_bytes(directory)) > reported_bytes:
                on_progress(received_bytes - reported_bytes)
                reported_bytes = received_bytes
            self._pause(_POLL_INTERVAL_SECONDS)

    def _received_bytes(self, directory: str) -> int:
        """Return the size of the Job's partial file, or 0 if it is unknown. The download does not depend on this."""
        try:
            result = self._session.shell.run(
                scripts.PARTIAL_SOURCE_SIZES, directory, deadline=_PROGRESS_TIMEOUT_SECONDS
            )
        except (NodeError, KubernetesError):
            return 0
        return max((int(size) for size in result.output.split() if size.isdigit()), default=0)


def check_job_pod(pod: Document | None, *, seconds: float) -> str | None:
    """Check the status of the pod that downloads the snapshot.

    Returns an error message if the download failed, an empty string if it succeeded, or None if it is still in
    progress. `seconds` is how long the caller has been waiting for the pod.
    """
    if pod is None:
        problem = "the pod was deleted, or was rejected by a quota or policy (see `kubectl get events`)"
        return problem if seconds > _POD_CREATION_TIMEOUT_SECONDS else None
    status = pod.get("status", {})
    state = container_status(pod, _CONTAINER).get("state", {})
    if terminated := state.get("terminated"):
        last_line = terminated.get("message", "").strip().rpartition("\n")[2]
        if ("etcd_dr" in last_line and "No module named" in last_line) or terminated.get("reason") == "StartError":
            return (
                "cannot download the snapshot because the image (control_plane.pods.image) does not contain etcd-dr "
                f"{__version__} or later ({collapse_whitespace(last_line)})"
            )
        return (
            f"the pod failed: {collapse_whitespace(last_line) or terminated.get('reason')}"
            if terminated["exitCode"]
            else ""
        )
    if status.get("phase") == "Failed":
        return f"the pod failed: {status.get('message') or status.get('reason')}"
    unscheduled = [
        condition for condition in status.get("conditions", ()) if condition.get("reason") == "Unschedulable"
    ]
    waiting = next(iter(unscheduled), state.get("waiting", {}))
    if waiting.get("reason") not in _STARTING_REASONS:
        return f"the pod cannot start: {waiting['reason']}: {collapse_whitespace(waiting.get('message', ''))}"
    if "running" not in state and seconds > _POD_START_TIMEOUT_SECONDS:
        return f"the pod did not start within {seconds:.0f} s"
    return None
