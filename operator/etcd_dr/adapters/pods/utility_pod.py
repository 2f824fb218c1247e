"""Runs scripts in a temporary utility pod that mounts a member's PVCs at the same paths as the etcd pod.

A separate pod is needed because the etcd image has no shell and a stopped member has no container. The pod is created
when the first script runs, and is deleted by `close`. It runs as the same user as etcd and supports the `restricted`
Pod Security Standard. It has none of the StatefulSet's labels, so neither Services nor the StatefulSet select it.

The pod must never cause a running member to lose access to its volume. PVCs are mounted read-only until a recovery
needs to write, so that the kubelet does not change SELinux labels or file ownership. If the pod has to write while etcd
is running, it uses the volume's existing SELinux level (see `selinux`).
"""

from __future__ import annotations

import copy
import hashlib
import secrets
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any

from etcd_dr.adapters.kubernetes.stream import PodStream
from etcd_dr.adapters.nodes.scripts import PREAMBLE
from etcd_dr.adapters.nodes.shell import check_script_result
from etcd_dr.adapters.pods.pod_exec import ExecInterrupted, ExecSession, open_exec
from etcd_dr.adapters.pods.port_forward import raise_if_forward_is_denied
from etcd_dr.adapters.pods.selinux import READ_CONTEXTS, SelinuxLevels, stable_level
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.adapters.programs import ProgramResult, StdinFeed, Write
from etcd_dr.domain.nodes.pod_variables import expand_references
from etcd_dr.domain.pods.statefulset import (
    STATEFULSET_LABEL,
    Document,
    StatefulSet,
    StatefulSetReport,
    container_status,
)
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    NodeDenied,
    NodeError,
    NodeFault,
    NodeUnreachable,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled

MEMBER_LABEL = "etcd-dr.io/member"
POLL_INTERVAL_SECONDS = 0.25
_POD_LIFETIME_SECONDS = 6 * 3600
_DELETION_SECONDS = 15.0
_READ_ONLY_SCHEDULING_SECONDS = 15.0
_WRITABLE_SCHEDULING_SECONDS = 90.0  # the volume may have to be provisioned first
_DEFAULT_NON_ROOT_UID = 65532
_FATAL_WAITING_REASONS = (
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CreateContainerConfigError",
)
_INHERITED_SPEC_FIELDS = (
    "nodeSelector",
    "tolerations",
    "imagePullSecrets",
    "priorityClassName",
    "runtimeClassName",
    "hostUsers",
)
_CHECK_BYTES = 256 << 10
_CHECK_SECONDS = 30.0
_CHECK_TRANSPORT = """\
for program in tar sha256sum dd stat find mv; do
  command -v "$program" > /dev/null || \
{ echo "$program is missing from the image (control_plane.pods.utility_image)" >&2; exit 1; }
done
sha256sum
"""
# Files created as etcd's user already have the right owner. Copying the owner of the volume's top directory would fail,
# because only root can assign files to root.
_SKIP_CHOWN_UNLESS_ROOT = 'if [ "$(id -u)" != 0 ]; then chown() { :; }; fi\n'


@contextmanager
def as_node_errors(node: str) -> Iterator[None]:
    try:
        yield
    except ApiDenied as error:
        next_step = (
            "Grant the Role required for recovery. Check that no admission policy rejects the utility pods. See "
            "`etcd-dr docs pod-support`."
        )
        if error.context.get("status") != 403:  # the login failed, so a Role would not help
            next_step = error.next_step
        raise NodeDenied(error.message, subject=node, next_step=next_step, context=error.context) from error
    except ApiUnreachable as error:
        next_step = hint("Check whether the Kubernetes API is responding:", ShellCommand("kubectl get --raw /readyz"))
        raise NodeUnreachable(error.message, subject=node, next_step=next_step, context=error.context) from error
    except KubernetesError as error:
        # The default hints for HTTP status errors apply only to etcd-dr's custom resources.
        retry_hint = "Fix the problem that the API server reported, then run the same command again."
        next_step = retry_hint if "status" in error.context else error.next_step
        raise NodeFault(error.message, subject=node, next_step=next_step, context=error.context) from error


def describe_pod_state(pod: Document, container: str) -> str:
    status = pod.get("status", {})
    state = container_status(pod, container).get("state", {})
    unmet = [condition for condition in status.get("conditions") or () if condition["status"] == "False"]
    details = state.get("waiting") or state.get("terminated") or next(iter(unmet), status)
    return ": ".join(filter(None, (details.get("reason"), details.get("message")))) or str(
        status.get("phase", "Pending")
    )


def build_utility_pod(
    statefulset: StatefulSet, report: StatefulSetReport, member: str, *, image: str, writes: bool, level: str = ""
) -> dict[str, Any]:
    """Build the metadata and spec of a utility pod.

    The caller must set the container's command. If `level` is given, the pod uses that SELinux level instead of the
    level of the member's pod.
    """
    # Prefer the live pod, which includes changes by admission controllers, such as the user ID on OpenShift.
    member_pod = report.pods.get(member) or statefulset.template
    spec = member_pod["spec"]
    etcd = statefulset.container_in(member_pod)

    volumes: list[Document] = [
        {"name": name, "persistentVolumeClaim": {"claimName": claim, "readOnly": not writes}}
        for name, claim in statefulset.pvc_names(member).items()
    ]
    volumes += filter(None, map(_as_optional, statefulset.template["spec"].get("volumes") or ()))
    # A PVC takes precedence over a template volume with the same name.
    volumes = list({volume["name"]: volume for volume in reversed(volumes)}.values())
    environment = statefulset.command(member, report.values).environment
    mounts = [
        {
            "name": mount["name"],
            "mountPath": mount["mountPath"],
            "subPath": mount.get("subPath") or expand_references(mount.get("subPathExpr", ""), environment),
            "readOnly": not writes,
        }
        for mount in statefulset.container.get("volumeMounts") or ()
        if any(volume["name"] == mount["name"] for volume in volumes)
    ]

    pod_security = {name: value for name, value in (spec.get("securityContext") or {}).items() if name != "sysctls"}
    etcd_security = pod_security | (etcd.get("securityContext") or {})
    default_user = report.status(member).get("user", {}).get("linux", {}).get("uid")
    if default_user is None:
        default_user = _DEFAULT_NON_ROOT_UID if etcd_security.get("runAsNonRoot") else 0
    user = etcd_security.get("runAsUser", default_user)
    container_security = {
        name: etcd_security[name] for name in ("runAsGroup", "seLinuxOptions") if name in etcd_security
    } | {
        "runAsUser": user,
        "runAsNonRoot": user != 0,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "seccompProfile": {"type": "RuntimeDefault"},
        "capabilities": {"drop": ["ALL"], "add": [] if user else ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID"]},
    }
    if level:
        # Container options override pod options, so both need the level.
        pod_security["seLinuxOptions"] = {**(pod_security.get("seLinuxOptions") or {}), "level": level}
        container_security["seLinuxOptions"] = {**(container_security.get("seLinuxOptions") or {}), "level": level}

    resources = {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "512Mi"}}
    return {
        "metadata": {
            "labels": {STATEFULSET_LABEL: statefulset.name, MEMBER_LABEL: member, "sidecar.istio.io/inject": "false"},
            "annotations": {"linkerd.io/inject": "disabled"},
        },
        "spec": {
            **{name: spec[name] for name in _INHERITED_SPEC_FIELDS if name in spec},
            "affinity": _affinity(statefulset, node=spec.get("nodeName")),
            "securityContext": {**pod_security, "fsGroupChangePolicy": "OnRootMismatch"},
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "volumes": [volume for volume in volumes if any(mount["name"] == volume["name"] for mount in mounts)],
            "containers": [
                {
                    "name": "keeper",
                    "image": image,
                    "imagePullPolicy": "IfNotPresent",
                    "volumeMounts": mounts,
                    "securityContext": container_security,
                    "resources": resources,
                }
            ],
        },
    }


def _remove_volumes(pod: dict[str, Any], statefulset: StatefulSet) -> None:
    spec = pod["spec"]
    spec["volumes"] = []
    spec["containers"][0]["volumeMounts"] = []
    spec["affinity"] = {"nodeAffinity": (statefulset.template["spec"].get("affinity") or {}).get("nodeAffinity")}


def _configured_level(statefulset: StatefulSet, report: StatefulSetReport, member: str) -> str:
    """Return the SELinux level that is configured in the member's pod or in the pod template.

    Returns an empty string if no level is configured, in which case the container runtime chooses the level.
    """
    pod = report.pods.get(member) or statefulset.template
    for owner in (statefulset.container_in(pod), pod["spec"]):
        if level := ((owner.get("securityContext") or {}).get("seLinuxOptions") or {}).get("level"):
            return str(level)
    return ""


def _as_optional(volume: Document) -> Document | None:

    def optional(source: Document) -> dict[str, Any]:
        return {kind: {**source[kind], "optional": True} for kind in ("secret", "configMap") if kind in source}

    if "projected" in volume:
        sources = list(filter(None, map(optional, volume["projected"].get("sources") or ())))
        return {**volume, "projected": {**volume["projected"], "sources": sources}}
    return {**volume, **optional(volume)} if optional(volume) else None


def _affinity_for_node(node: str) -> Document:
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}


def _affinity(statefulset: StatefulSet, *, node: str | None) -> Document:
    """Return the affinity rules for a utility pod.

    If the member's pod is scheduled, the utility pod must run on the same node, because a ReadWriteOnce volume attaches
    to only one node. If the member's pod is not scheduled, utility pods are spread across nodes in the same way as etcd
    pods, because a new volume is provisioned on the node that first uses it.
    """
    if node:
        return _affinity_for_node(node)

    spec = statefulset.template["spec"]
    utility_pods = {"matchLabels": {STATEFULSET_LABEL: statefulset.name}}
    affinity = spec.get("affinity") or {}
    anti_affinity = affinity.get("podAntiAffinity") or {}

    required = list(anti_affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or ())
    required += [{"topologyKey": term["topologyKey"], "labelSelector": utility_pods} for term in required]

    preferred = list(anti_affinity.get("preferredDuringSchedulingIgnoredDuringExecution") or ())
    spread_keys = [constraint["topologyKey"] for constraint in spec.get("topologySpreadConstraints") or ()]
    for key in dict.fromkeys(["kubernetes.io/hostname", *spread_keys]):
        preferred += [
            {"weight": 100, "podAffinityTerm": {"topologyKey": key, "labelSelector": selector}}
            for selector in (utility_pods, statefulset.spec["selector"])
        ]

    return {
        "nodeAffinity": affinity.get("nodeAffinity"),
        "podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": required,
            "preferredDuringSchedulingIgnoredDuringExecution": preferred,
        },
    }


def delete_utility_pods(pods: StatefulSetApi, *, member: str = "") -> int:
    """Delete the StatefulSet's utility pods, and return the number of pods found.

    This includes pods that were left behind when an earlier etcd-dr process was killed.
    """
    selector = f"{STATEFULSET_LABEL}={pods.name}"
    if member:
        selector += f",{MEMBER_LABEL}={member}"
    utility_pods = pods.api.get(pods.path_of("pods"), labelSelector=selector)["items"]
    for pod in utility_pods:
        if "deletionTimestamp" not in pod["metadata"]:
            with suppress(ResourceMissing, ResourceConflict):
                pods.api.delete(pods.path_of("pods", pod["metadata"]["name"]))
    return len(utility_pods)


class UtilityPodShell:
    """A thread-safe `Shell` that runs scripts in a utility pod with access to an etcd pod's volumes.

    `node` is the name of the etcd pod. Set `needs_write_access` before running a script that modifies a volume. The
    attribute remains set until `close` is called.
    """

    can_copy_locally = False
    login = ""

    def __init__(
        self, pods: StatefulSetApi, node: str, *, image: str, cancellation: Cancellation, mounts_volumes: bool = True
    ) -> None:
        self.node = node
        self.location = f"pod {pods.namespace}/{node}"
        self.needs_write_access = False
        self._pods = pods
        self._image = image
        self._cancellation = cancellation
        self._mounts_volumes = mounts_volumes
        self._pod_lock = threading.Lock()
        self._pod_name = ""
        self._pod_manifest: dict[str, Any] = {}
        self._can_write = False
        self._is_running = False

    def run(
        self,
        script: str,
        *arguments: str,
        deadline: float,
        feed: StdinFeed | None = None,
        write: Write | None = None,
        is_transfer: bool = False,
    ) -> ProgramResult:
        until = time.monotonic() + deadline
        try:
            with as_node_errors(self.node):
                try:
                    stream = self._open_exec(self._ensure_running(until), until)
                except (ResourceMissing, ResourceInvalid, ApiUnreachable):  # evicted, or deleted by another command
                    self._is_running = False
                    stream = self._open_exec(self._ensure_running(until), until)
        except NodeFault as error:
            # Callers interpret a NodeFault as a failure of the script, such as a disk error. This script never ran.
            raise NodeUnreachable(
                error.message, subject=self.node, next_step=error.next_step, context=error.context
            ) from error
        stall_seconds = deadline if is_transfer else None
        return self._run_script(
            stream, script, arguments, until=until, feed=feed, write=write, stall_seconds=stall_seconds
        )

    def check_transport(self, *, deadline: float, mounts_volumes: bool, with_port_forward: bool) -> None:
        """Check that a utility pod can start, has the required programs, and receives streamed data intact.

        Raises NodeError if any check fails.
        """
        if mounts_volumes:
            self._test_transport(deadline, with_port_forward=with_port_forward)
            return
        shell = UtilityPodShell(
            self._pods, self.node, image=self._image, cancellation=self._cancellation, mounts_volumes=False
        )
        with closing(shell):
            shell._test_transport(deadline, with_port_forward=with_port_forward)

    def close(self) -> None:
        self.needs_write_access = False
        self._delete()

    def _test_transport(self, deadline: float, *, with_port_forward: bool) -> None:
        with as_node_errors(self.node):
            pod = self._ensure_running(time.monotonic() + deadline)
            if with_port_forward:
                raise_if_forward_is_denied(self._pods, pod, seconds=min(deadline, _CHECK_SECONDS))
        data = secrets.token_bytes(_CHECK_BYTES)
        result = self.run(_CHECK_TRANSPORT, deadline=min(deadline, _CHECK_SECONDS), feed=lambda write: write(data))
        if not result.output.startswith(hashlib.sha256(data).hexdigest().encode()):
            raise NodeFault(
                "the test transfer to the utility pod was incomplete or corrupted",
                subject=self.node,
                next_step="Check that any proxy in front of the Kubernetes API supports WebSockets, or use a "
                "kubeconfig that connects directly. Then run the same command again.",
            )

    def _open_exec(self, pod: str, until: float) -> PodStream:
        seconds = max(1.0, until - time.monotonic())
        return open_exec(self._pods.api, self._pods.path_of("pods", pod), "keeper", seconds=seconds)

    def _run_script(
        self,
        stream: PodStream,
        script: str,
        arguments: Sequence[str],
        *,
        until: float,
        feed: StdinFeed | None = None,
        write: Write | None = None,
        stall_seconds: float | None = None,
    ) -> ProgramResult:
        command = ("sh", "-c", f"{PREAMBLE}{_SKIP_CHOWN_UNLESS_ROOT}{script}", "etcd-dr", *arguments)
        seconds = max(1.0, until - time.monotonic())
        session = ExecSession(stream, until=until, write=write, stall_seconds=stall_seconds)
        with closing(stream), self._cancellation.on_cancel(stream.abort):
            try:
                result = session.run(command, feed)
            except ExecInterrupted as error:
                raise_if_cancelled(self._cancellation)
                timed_out = time.monotonic() >= session.until
                message = (
                    f"no response within {seconds:.0f} s"
                    if timed_out
                    else f"the connection to the utility pod was interrupted: {error}"
                )
                next_step = "Run the same command again. Nothing was deleted."
                raise NodeUnreachable(message, subject=self.node, next_step=next_step) from error
        try:
            return check_script_result(result, node=self.node, description="utility pod")
        except NodeDenied as error:
            error.next_step = (
                "Set runAsUser in the StatefulSet's pod template to the user that etcd runs as. On nodes that "
                "enforce SELinux, also set seLinuxOptions.level. See `etcd-dr docs pod-support/selinux`."
            )
            raise

    def _delete(self) -> None:
        pod_name = self._pod_name
        self._pod_name = ""
        if pod_name:
            # The pod exits eventually, and leftover pods are deleted when a recovery finishes.
            with suppress(KubernetesError):
                self._pods.api.delete(self._pods.path_of("pods", pod_name))

    def job_pod_template(self) -> dict[str, Any]:
        """Return a pod template with the same settings and node as the running utility pod.

        The template omits `STATEFULSET_LABEL`, because anti-affinity rules keep pods with that label on separate nodes.
        """
        node = self._pods.api.get(self._pods.path_of("pods", self._pod_name))["spec"]["nodeName"]
        pod = copy.deepcopy(self._pod_manifest)
        del pod["metadata"]["labels"][STATEFULSET_LABEL]
        metadata = {"labels": pod["metadata"]["labels"], "annotations": pod["metadata"]["annotations"]}
        return {"metadata": metadata, "spec": pod["spec"] | {"affinity": _affinity_for_node(node)}}

    def _ensure_running(self, until: float) -> str:
        with self._pod_lock:
            if self._pod_name and not self._is_running:
                pod = self._pods.find("pods", self._pod_name) or {}
                if pod.get("status", {}).get("phase") not in ("Pending", "Running") or _is_terminating(pod):
                    self._delete()
            if not self._pod_name or (self.needs_write_access and not self._can_write):
                try:
                    self._start(until)
                except BaseException:
                    self._delete()  # it may not have the volume's SELinux level yet
                    raise
            if not self._is_running:
                self._await_running(until)
            return self._pod_name

    def _start(self, until: float) -> None:
        raise_if_cancelled(self._cancellation)
        self._pods.require_scheduling_gates()
        report = self._pods.report(with_volumes=False)
        if report.statefulset is None:
            raise NodeFault(
                f"StatefulSet {report} does not exist",
                subject=self.node,
                next_step="Apply the StatefulSet's manifests again.",
            )
        statefulset = report.statefulset
        create = partial(self._create, statefulset, report, until=until)
        writes = self.needs_write_access
        if not self._mounts_volumes or _configured_level(statefulset, report, self.node):
            create(writes=writes)
            return
        if writes and not report.pods.get(self.node, {}).get("spec", {}).get("nodeName"):
            # etcd is stopped, so relabeling is harmless. Download Jobs, even from earlier runs, use the same level.
            create(writes=True, preferred_level=stable_level(self.location))
            return
        create(writes=False)
        levels = self._read_levels(statefulset, until)
        if writes and levels.process and not levels.volume:
            raise NodeFault(
                "cannot determine the SELinux level of the volume",
                subject=self.node,
                next_step="Set control_plane.pods.utility_image to an image with GNU coreutils, then run the same "
                "etcd-dr command again. The utility pod needs `stat -c %C` to read the SELinux level. "
                "Writing with the wrong level could block a running etcd from accessing its data.",
            )
        if writes:
            create(writes=True, level=levels.required, preferred_level=stable_level(self.location))
        elif levels.required not in ("", levels.process):
            create(writes=False, preferred_level=levels.required)

    def _read_levels(self, statefulset: StatefulSet, until: float) -> SelinuxLevels:
        claims = statefulset.pvc_names(self.node)
        mounts = self._pod_manifest["spec"]["containers"][0]["volumeMounts"]
        paths = [mount["mountPath"] for mount in mounts if mount["name"] in claims]
        result = self._run_script(self._open_exec(self._pod_name, until), READ_CONTEXTS, paths, until=until)
        return SelinuxLevels.parse(result.output)

    def _create(
        self,
        statefulset: StatefulSet,
        report: StatefulSetReport,
        *,
        writes: bool,
        level: str = "",
        preferred_level: str = "",
        until: float,
    ) -> None:
        """Create the utility pod and wait until it is running.

        `level` sets the pod's SELinux level. If it is empty, `preferred_level` is tried instead, and is dropped if
        admission control rejects it.
        """
        self._delete_and_wait(until)
        pod = build_utility_pod(
            statefulset, report, self.node, image=self._image, writes=writes, level=level or preferred_level
        )
        if not self._mounts_volumes:
            _remove_volumes(pod, statefulset)
        sleep_script = f"trap 'exit 0' TERM; sleep {_POD_LIFETIME_SECONDS} & wait"
        pod["spec"]["containers"][0]["command"] = ["sh", "-c", sleep_script]
        self._pod_name = f"etcd-dr-{self.node[-46:]}-{secrets.token_hex(3)}"
        pod["metadata"] |= {"name": self._pod_name, "ownerReferences": [statefulset.owner_reference]}
        self._pod_manifest = pod
        self._can_write = writes
        self._is_running = False
        try:
            self._pods.api.create(self._pods.path_of("pods"), {"apiVersion": "v1", "kind": "Pod", **pod})
        except (ApiDenied, ResourceInvalid):
            if level or not preferred_level:
                raise
            # OpenShift only permits the namespace's level, which it assigns to all pods automatically.
            self._create(statefulset, report, writes=writes, until=until)
            return
        self._await_running(until)

    def _delete_and_wait(self, until: float) -> None:
        """Delete the utility pod and wait until it no longer exists.

        Waiting is necessary because some storage drivers cannot mount a volume as writable in a new pod while the old
        pod still has it mounted read-only.
        """
        previous = self._pod_name
        self._delete()
        until = min(until, time.monotonic() + _DELETION_SECONDS)
        while previous and time.monotonic() < until and self._pods.find("pods", previous) is not None:
            raise_if_cancelled(self._cancellation)
            time.sleep(POLL_INTERVAL_SECONDS)

    def _await_running(self, until: float) -> None:
        started_at = time.monotonic()
        while True:
            pod = self._pods.api.get(self._pods.path_of("pods", self._pod_name))
            phase = pod["status"].get("phase")
            reason = describe_pod_state(pod, "keeper")
            if phase == "Running":
                self._is_running = True
                return
            now = time.monotonic()
            scheduling_timeout = _WRITABLE_SCHEDULING_SECONDS if self._can_write else _READ_ONLY_SCHEDULING_SECONDS
            has_no_node = reason.startswith("Unschedulable") and now - started_at > scheduling_timeout
            if phase != "Pending" or has_no_node or reason.startswith(_FATAL_WAITING_REASONS) or now + 1 > until:
                raise self._start_error(reason)
            raise_if_cancelled(self._cancellation)
            time.sleep(POLL_INTERVAL_SECONDS)

    def _start_error(self, reason: str) -> NodeError:
        next_step = hint(
            "Check the events of the utility pod:",
            ShellCommand(
                f"kubectl -n {self._pods.namespace} get events --field-selector involvedObject.name={self._pod_name}"
            ),
        )
        if "Image" in reason or reason.startswith("StartError"):
            next_step = hint(
                "Set the utility pod's image (control_plane.pods.utility_image) to an image that the cluster can "
                "pull. The image must contain sh, coreutils and tar.",
                next_step,
            )
        return NodeUnreachable(
            f"the utility pod that mounts the member's PVC did not start: {reason}",
            subject=self.node,
            next_step=next_step,
        )


def _is_terminating(document: Document) -> bool:
    return "deletionTimestamp" in document.get("metadata", {})
