"""A Job that fetches a large snapshot onto the claim of one pod, so that little has to go through `exec`.

- It runs adapters/fetcher.py of etcd-dr's own image beside the keeper, as the keeper's user and with its mounts.
- It has neither the store's credentials nor an identity: a Secret holds a presigned URL and the key of this one file.
- Its name follows from pod and recovery, so a resume goes on with one that runs. Where no resume comes, it ends by its
  deadline and Kubernetes deletes it; the Secret belongs to it and goes with it.
- Its container is watched, not its status: a sidecar of a service mesh would keep it from ever completing.
- Whatever keeps it from working is raised as soon as it shows, because `exec` is still there.
"""

from __future__ import annotations

import hashlib
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from etcd_dr import __version__
from etcd_dr.adapters import fetcher
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.adapters.platforms.node import EtcdService, ShellNode
from etcd_dr.adapters.platforms.shell import Shell, Visit
from etcd_dr.config.connections import PodsSection
from etcd_dr.domain.nodes.statefulset import Document, container_status
from etcd_dr.domain.text import one_line
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, KubernetesError, ResourceConflict, ResourceMissing
from etcd_dr.ports.context import Pause
from etcd_dr.ports.object_store import Download

_CONTAINER = "fetch"
_ORDER = "/run/etcd-dr-fetch"
_KEPT_SECONDS = 300
_LOOK_AGAIN_SECONDS = 0.5
_SECONDS_FOR_A_POD = 20.0
_SECONDS_TO_START = 120.0
"""With the pull of the image."""
_ON_ITS_WAY = (None, "ContainerCreating", "PodInitializing")


class FetchingPod(ShellNode):
    """The node of one pod; implements ports.control_plane.FetchingNode, too.

    `keeper` returns a new template like the pod that mounts the claim, for that pod's node.
    """

    def __init__(
        self,
        shell: Shell,
        serve: Callable[[Visit], EtcdService],
        *,
        pods: StatefulSetApi,
        section: PodsSection,
        keeper: Callable[[], dict[str, Any]],
        pause: Pause,
    ) -> None:
        super().__init__(shell, serve)
        self.fetches_from_bytes = section.job_from_bytes
        self._image = section.image
        self._job = partial(FetchJob, pods, image=section.image or "", keeper=keeper, pause=pause)

    def place_fetched(self, source: Path, download: Download, *, recovery_id: str, deadline: float) -> int | None:
        if not self._image:
            raise ConfigError(
                "cannot run a download Job because pods.image is not set to the etcd-dr image", subject=self.name
            )
        service = self._at(deadline, recovery_id)
        job = self._job(service.visit)
        try:
            sent_bytes = service.data().put_fetched(source, partial(job.fetching, download=download))
        except Cancelled:
            raise  # the Job goes on for the resume
        except EtcdDrError:
            job.delete()
            raise
        job.delete()
        return sent_bytes

    def put_data_back(self, *, recovery_id: str, deadline: float) -> bool:
        if self._image:
            self._job(Visit.begin(self._shell, deadline=deadline, recovery_id=recovery_id)).delete()
        return super().put_data_back(recovery_id=recovery_id, deadline=deadline)


class FetchJob:
    """The Job of one pod in one recovery."""

    def __init__(
        self, pods: StatefulSetApi, visit: Visit, *, image: str, keeper: Callable[[], dict[str, Any]], pause: Pause
    ) -> None:
        self._pods = pods
        self._visit = visit
        self._image = image
        self._keeper = keeper
        self._pause = pause
        own = hashlib.sha256(f"{visit.node}/{visit.recovery_id}".encode()).hexdigest()[:8]
        self.name = f"{visit.node[:40].rstrip('.-')}-fetch-{own}"  # it becomes a label, which has 63 characters
        self._jobs = f"/apis/batch/v1/namespaces/{pods.namespace}/jobs"

    @contextmanager
    def fetching(self, directory: str, download: Download) -> Iterator[None]:
        """Start the Job or find it, and wait for it when the block is left. Raises NodeFault, KubernetesError."""
        job = self._start(directory, download)
        yield
        self._wait(job)

    def delete(self) -> None:
        """Delete it with its pod and its Secret, which the API would leave behind unless it is told. Never raises."""
        with suppress(KubernetesError):  # then its deadline does it
            self._pods.api.delete(f"{self._jobs}/{self.name}?propagationPolicy=Background")

    def _start(self, directory: str, download: Download) -> Document:
        api = self._pods.api
        try:
            job: Document | None = api.get(f"{self._jobs}/{self.name}")
        except ResourceMissing:
            job = None
        if job is not None and {"failed", "succeeded"} & job.get("status", {}).keys():  # and its file is not there
            self.delete()
            job = None
        job = job or api.create(self._jobs, self._manifest(directory))
        owner = {"apiVersion": "batch/v1", "kind": "Job", "name": self.name, "uid": job["metadata"]["uid"]}
        name = job["spec"]["template"]["spec"]["volumes"][-1]["secret"]["secretName"]
        secret = {
            "metadata": {"name": name, "labels": job["metadata"].get("labels", {}), "ownerReferences": [owner]},
            "stringData": {"order.json": fetcher.order_of(download)},
        }
        with suppress(ResourceConflict):
            api.create(self._pods.path_of("secrets"), secret)
        return job

    def _manifest(self, directory: str) -> Document:
        template = self._keeper()
        spec = template["spec"]
        labels = {"app.kubernetes.io/name": "etcd-dr-fetch"}
        [container] = spec["containers"]
        container |= {
            "name": _CONTAINER,
            "image": self._image,
            "command": ["python3", "-m", fetcher.__name__, f"{_ORDER}/order.json", directory.replace("$", "$$")],
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [*container["volumeMounts"], {"name": "etcd-dr-fetch", "mountPath": _ORDER}],
        }
        # A name of its own: that of an earlier Job may be on its way out.
        order = {"name": "etcd-dr-fetch", "secret": {"secretName": f"{self.name}-{secrets.token_hex(3)}"}}
        spec["volumes"].append(order)
        template["metadata"]["labels"] |= labels
        return {
            "metadata": {"name": self.name, "labels": labels},
            "spec": {
                "backoffLimit": 0,
                "activeDeadlineSeconds": int(self._visit.seconds_left) + 1,
                "ttlSecondsAfterFinished": _KEPT_SECONDS,
                "template": template,
            },
        }

    def _wait(self, job: Document) -> None:
        selector = ",".join(f"{name}={value}" for name, value in job["spec"]["selector"]["matchLabels"].items())
        begun = time.monotonic()
        while True:
            pods = self._pods.api.get(self._pods.path_of("pods"), labelSelector=selector)["items"]
            problem = why_failed(pods[0] if pods else None, seconds=time.monotonic() - begun)
            if problem == "":
                return
            if problem is None and time.monotonic() >= self._visit.until:
                problem = "the download did not finish in time"
            if problem is not None:
                raise self._visit.fault(f"Job {self.name} (image {self._image}): {problem}")
            self._pause(_LOOK_AGAIN_SECONDS)


def why_failed(pod: Document | None, *, seconds: float) -> str | None:
    """Return what is wrong with the pod of a Job after so many seconds. Empty: it has fetched; None: wait."""
    if pod is None:
        why = "the pod was deleted, or was rejected by a quota or policy (see `kubectl get events`)"
        return why if seconds > _SECONDS_FOR_A_POD else None
    status = pod.get("status", {})
    state = container_status(pod, _CONTAINER).get("state", {})
    if ended := state.get("terminated"):
        said = ended.get("message", "").strip().rpartition("\n")[2]
        if ("etcd_dr" in said and "No module named" in said) or ended.get("reason") == "StartError":
            return (
                "cannot download the snapshot because the image (control_plane.pods.image) does not contain etcd-dr "
                f"{__version__} or later ({one_line(said)})"
            )
        return f"the pod failed: {one_line(said) or ended.get('reason')}" if ended["exitCode"] else ""
    if status.get("phase") == "Failed":
        return f"the pod failed: {status.get('message') or status.get('reason')}"
    unscheduled = [each for each in status.get("conditions", ()) if each.get("reason") == "Unschedulable"]
    waiting = next(iter(unscheduled), state.get("waiting", {}))
    if waiting.get("reason") not in _ON_ITS_WAY:
        return f"the pod cannot start: {waiting['reason']}: {one_line(waiting.get('message', ''))}"
    return (
        f"the pod did not start within {seconds:.0f} s"
        if "running" not in state and seconds > _SECONDS_TO_START
        else None
    )
