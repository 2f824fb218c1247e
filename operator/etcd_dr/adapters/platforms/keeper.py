"""Runs scripts beside the claims of one member: in a keeper, a pod that mounts them where etcd does, and sleeps.

- etcd's own image has no shell, and a member that is stopped has no container at all.
- A keeper is made when the first script is run, and deleted with `close`. It runs as etcd's user and may run in a
  namespace that enforces `restricted`. Its claims are read-only until a recovery needs to write.
- It has none of the set's labels: no Service leads to it, and the set does not take it for one of its pods.
- It never takes a volume away from a running etcd. For an inspection, its PVCs are read-only, so the kubelet changes
  neither SELinux labels nor ownership. To write next to a running etcd, it uses the volume's SELinux level (selinux.py).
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

from etcd_dr.adapters.kubernetes.port_forward import raise_if_forward_is_denied
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.adapters.kubernetes.stream import Stream
from etcd_dr.adapters.platforms.pod_exec import ExecInterrupted, ExecSession, open_exec
from etcd_dr.adapters.platforms.scripts import PREAMBLE
from etcd_dr.adapters.platforms.selinux import READ_CONTEXTS, Levels, stable_level
from etcd_dr.adapters.platforms.shell import checked
from etcd_dr.adapters.programs import Completed, Feed, Write
from etcd_dr.domain.nodes.statefulset import Document, StatefulSet, StatefulSetReport, container_status, expanded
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

KEEPER_OF = "etcd-dr.io/keeper-of"
"""The label with the name of the set."""
MEMBER = "etcd-dr.io/member"
"""The label with the name of the member's pod."""
LOOK_EVERY_SECONDS = 0.25
_LIFE_SECONDS = 6 * 3600
_DELETION_SECONDS = 15.0
_UNSCHEDULED_SECONDS = {False: 15.0, True: 90.0}
"""How long a keeper may find no node, by whether it is to write: then its volume may have to be made first."""
_HOPELESS = ("ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull", "CreateContainerConfigError")
_AS_THE_SET = ("nodeSelector", "tolerations", "imagePullSecrets", "priorityClassName", "runtimeClassName", "hostUsers")
_CHECK_BYTES = 256 << 10
_CHECK_SECONDS = 30.0
_CHECK_TRANSPORT = """\
for program in tar sha256sum dd stat find mv; do
  command -v "$program" > /dev/null || { echo "$program is missing from the image (control_plane.pods.keeper_image)" >&2; exit 1; }
done
sha256sum
"""
# What etcd's own user makes is etcd's. The root of a volume belongs to root, and only root could give files to it.
_OWN_FILES = 'if [ "$(id -u)" != 0 ]; then chown() { :; }; fi\n'


@contextmanager
def as_node_errors(node: str) -> Iterator[None]:
    """Raise what the Kubernetes API says as the errors of a node."""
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
        # The advice for a status of the API is about our own resources.
        again = "Fix the problem that the API server reported, then run the same command again."
        next_step = again if "status" in error.context else error.next_step
        raise NodeFault(error.message, subject=node, next_step=next_step, context=error.context) from error


def why_not_running(pod: Document, container: str) -> str:
    """Return what a pod waits for, in the words of the scheduler or the kubelet."""
    status = pod.get("status", {})
    state = container_status(pod, container).get("state", {})
    unmet = [each for each in status.get("conditions") or () if each["status"] == "False"]
    said = state.get("waiting") or state.get("terminated") or next(iter(unmet), status)
    return ": ".join(filter(None, (said.get("reason"), said.get("message")))) or str(status.get("phase", "Pending"))


def pod_beside_claims(
    statefulset: StatefulSet, report: StatefulSetReport, member: str, *, image: str, writes: bool, level: str = ""
) -> dict[str, Any]:
    """Return the metadata and spec of a pod that sees a member's files as etcd does; its one container lacks a command.

    `level` is the pod's SELinux level. By default, the pod has the SELinux options of the member.
    """
    # What admission has added to the member's pod counts too, such as the user on OpenShift.
    own = report.pods.get(member) or statefulset.template
    spec = own["spec"]
    etcd = statefulset.container_in(own)
    volumes: list[Document] = [
        {"name": name, "persistentVolumeClaim": {"claimName": claim, "readOnly": not writes}}
        for name, claim in statefulset.claims_of(member).items()
    ]
    volumes += filter(None, map(_as_optional, statefulset.template["spec"].get("volumes") or ()))
    volumes = list({volume["name"]: volume for volume in reversed(volumes)}.values())  # a claim goes first
    environment = statefulset.command(member, report.values).environment
    mounts = [
        {
            "name": mount["name"],
            "mountPath": mount["mountPath"],
            "subPath": mount.get("subPath") or expanded(mount.get("subPathExpr", ""), environment),
            "readOnly": not writes,
        }
        for mount in statefulset.container.get("volumeMounts") or ()
        if any(volume["name"] == mount["name"] for volume in volumes)
    ]
    of_pod = {name: value for name, value in (spec.get("securityContext") or {}).items() if name != "sysctls"}
    said = of_pod | (etcd.get("securityContext") or {})
    seen = report.status(member).get("user", {}).get("linux", {}).get("uid")
    user = said.get("runAsUser", seen if seen is not None else 65532 if said.get("runAsNonRoot") else 0)
    security = {name: said[name] for name in ("runAsGroup", "seLinuxOptions") if name in said} | {
        "runAsUser": user,
        "runAsNonRoot": user != 0,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "seccompProfile": {"type": "RuntimeDefault"},
        "capabilities": {"drop": ["ALL"], "add": [] if user else ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID"]},
    }
    if level:
        # The container's options replace those of the pod, so both need the level.
        of_pod["seLinuxOptions"] = {**(of_pod.get("seLinuxOptions") or {}), "level": level}
        security["seLinuxOptions"] = {**(security.get("seLinuxOptions") or {}), "level": level}
    resources = {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "512Mi"}}
    return {
        "metadata": {
            "labels": {KEEPER_OF: statefulset.name, MEMBER: member, "sidecar.istio.io/inject": "false"},
            "annotations": {"linkerd.io/inject": "disabled"},
        },
        "spec": {
            **{name: spec[name] for name in _AS_THE_SET if name in spec},
            "affinity": _affinity(statefulset, node=spec.get("nodeName")),
            "securityContext": {**of_pod, "fsGroupChangePolicy": "OnRootMismatch"},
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
                    "securityContext": security,
                    "resources": resources,
                }
            ],
        },
    }


def _remove_volumes(pod: dict[str, Any], statefulset: StatefulSet) -> None:
    """Remove a utility pod's volumes, and let it run on any node that the StatefulSet permits."""
    spec = pod["spec"]
    spec["volumes"] = []
    spec["containers"][0]["volumeMounts"] = []
    spec["affinity"] = {"nodeAffinity": (statefulset.template["spec"].get("affinity") or {}).get("nodeAffinity")}


def _configured_level(statefulset: StatefulSet, report: StatefulSetReport, member: str) -> str:
    """Return the SELinux level in the member's pod or template, or "" if the container runtime chooses it."""
    pod = report.pods.get(member) or statefulset.template
    for owner in (statefulset.container_in(pod), pod["spec"]):
        if level := ((owner.get("securityContext") or {}).get("seLinuxOptions") or {}).get("level"):
            return str(level)
    return ""


def _as_optional(volume: Document) -> Document | None:
    """Return a volume of Secrets and ConfigMaps so that a pod starts without them; None for any other."""

    def optional(source: Document) -> dict[str, Any]:
        return {kind: {**source[kind], "optional": True} for kind in ("secret", "configMap") if kind in source}

    if "projected" in volume:
        sources = list(filter(None, map(optional, volume["projected"].get("sources") or ())))
        return {**volume, "projected": {**volume["projected"], "sources": sources}}
    return {**volume, **optional(volume)} if optional(volume) else None


def _on_node(node: str) -> Document:
    only = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [only]}}}


def _affinity(statefulset: StatefulSet, *, node: str | None) -> Document:
    """Return where a keeper may run: on the node of a member's pod, since ReadWriteOnce is about nodes.

    Else where the member may. A claim that is new gets its volume there, so keepers keep apart as members do.
    """
    required, preferred = (f"{how}DuringSchedulingIgnoredDuringExecution" for how in ("required", "preferred"))
    if node:
        return _on_node(node)
    spec = statefulset.template["spec"]
    keepers = {"matchLabels": {KEEPER_OF: statefulset.name}}
    affinity = spec.get("affinity") or {}
    apart = affinity.get("podAntiAffinity") or {}
    terms = list(apart.get(required) or ())
    domains = ["kubernetes.io/hostname", *(each["topologyKey"] for each in spec.get("topologySpreadConstraints") or ())]
    rather = [
        {"weight": 100, "podAffinityTerm": {"topologyKey": domain, "labelSelector": others}}
        for domain in dict.fromkeys(domains)
        for others in (keepers, statefulset.spec["selector"])
    ]
    terms += [{"topologyKey": term["topologyKey"], "labelSelector": keepers} for term in terms]
    return {
        "nodeAffinity": affinity.get("nodeAffinity"),
        "podAntiAffinity": {required: terms, preferred: [*(apart.get(preferred) or ()), *rather]},
    }


def delete_keepers(pods: StatefulSetApi, *, member: str = "") -> int:
    """Delete the keepers of a set, or of one member, also those of commands that were killed; return how many are left."""
    selector = f"{KEEPER_OF}={pods.name}{f',{MEMBER}={member}' if member else ''}"
    found = pods.api.get(pods.path_of("pods"), labelSelector=selector)["items"]
    for keeper in found:
        if "deletionTimestamp" not in keeper["metadata"]:
            with suppress(ResourceMissing, ResourceConflict):
                pods.api.delete(pods.path_of("pods", keeper["metadata"]["name"]))
    return len(found)


class KeeperShell:
    """Implements Shell for the pod called `node`, from any thread.

    Set `writes` before a script that changes a volume. It stays set until `close`.
    """

    is_here = False
    login = ""

    def __init__(
        self, pods: StatefulSetApi, node: str, *, image: str, cancellation: Cancellation, mounts_volumes: bool = True
    ) -> None:
        self.node = node
        self.place = f"pod {pods.namespace}/{node}"
        self.writes = False
        self._pods = pods
        self._image = image
        self._cancellation = cancellation
        self._mounts_volumes = mounts_volumes
        self._making = threading.Lock()
        self._keeper = ""
        self._made: dict[str, Any] = {}
        self._can_write = self._runs = False

    def run(
        self, script: str, *arguments: str, deadline: float, feed: Feed | None = None, write: Write | None = None
    ) -> Completed:
        until = time.monotonic() + deadline
        try:
            with as_node_errors(self.node):
                try:
                    stream = self._open_exec(self._ready(until), until)
                except (ResourceMissing, ResourceInvalid, ApiUnreachable):  # evicted, or deleted by another command
                    self._runs = False
                    stream = self._open_exec(self._ready(until), until)
        except NodeFault as error:
            # Callers interpret a NodeFault as a failure of the script, such as a disk error. This script never ran.
            raise NodeUnreachable(
                error.message, subject=self.node, next_step=error.next_step, context=error.context
            ) from error
        return self._run_script(stream, script, arguments, until=until, feed=feed, write=write)

    def check_transport(self, *, deadline: float, mounts_volumes: bool, with_port_forward: bool) -> None:
        """Verify that a utility pod starts, has the required programs, and receives streamed data intact.

        `with_port_forward` also verifies that port-forwards are allowed.

        If the member's volumes cannot be mounted now, set `mounts_volumes` to False to use a temporary pod without them.
        Raises NodeError.
        """
        if mounts_volumes:
            self._test_transport(deadline, with_port_forward=with_port_forward)
            return
        shell = KeeperShell(
            self._pods, self.node, image=self._image, cancellation=self._cancellation, mounts_volumes=False
        )
        with closing(shell):
            shell._test_transport(deadline, with_port_forward=with_port_forward)

    def close(self) -> None:
        """Delete the utility pod. The next script gets a new, read-only pod."""
        self.writes = False
        self._delete()

    def _test_transport(self, deadline: float, *, with_port_forward: bool) -> None:
        with as_node_errors(self.node):
            pod = self._ready(time.monotonic() + deadline)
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

    def _open_exec(self, pod: str, until: float) -> Stream:
        seconds = max(1.0, until - time.monotonic())
        return open_exec(self._pods.api, self._pods.path_of("pods", pod), "keeper", seconds=seconds)

    def _run_script(
        self,
        stream: Stream,
        script: str,
        arguments: Sequence[str],
        *,
        until: float,
        feed: Feed | None = None,
        write: Write | None = None,
    ) -> Completed:
        command = ("sh", "-c", f"{PREAMBLE}{_OWN_FILES}{script}", "etcd-dr", *arguments)
        seconds = max(1.0, until - time.monotonic())
        with closing(stream), self._cancellation.on_cancel(stream.abort):
            try:
                done = ExecSession(stream, until=until, write=write).run(command, feed)
            except ExecInterrupted as error:
                raise_if_cancelled(self._cancellation)
                is_late = time.monotonic() >= until
                message = (
                    f"no response within {seconds:.0f} s"
                    if is_late
                    else f"the connection to the utility pod was interrupted: {error}"
                )
                next_step = "Run the same command again. Nothing was deleted."
                raise NodeUnreachable(message, subject=self.node, next_step=next_step) from error
        try:
            return checked(done, node=self.node, doing="utility pod")
        except NodeDenied as error:
            error.next_step = (
                "Set runAsUser in the StatefulSet's pod template to the user that etcd runs as. On nodes that "
                "enforce SELinux, also set seLinuxOptions.level. See `etcd-dr docs pod-support/selinux`."
            )
            raise

    def _delete(self) -> None:
        keeper = self._keeper
        self._keeper = ""
        if keeper:
            with suppress(KubernetesError):  # it ends by itself, and the end of a recovery deletes what is left
                self._pods.api.delete(self._pods.path_of("pods", keeper))

    def twin(self) -> dict[str, Any]:
        """Return the template of a pod like the keeper that runs, for its node. It is no keeper: those keep apart."""
        node = self._pods.api.get(self._pods.path_of("pods", self._keeper))["spec"]["nodeName"]
        said, spec = copy.deepcopy((self._made["metadata"], self._made["spec"]))
        del said["labels"][KEEPER_OF]
        metadata = {"labels": said["labels"], "annotations": said["annotations"]}
        return {"metadata": metadata, "spec": spec | {"affinity": _on_node(node)}}

    def _ready(self, until: float) -> str:
        """Return the name of a keeper that runs."""
        with self._making:
            if self._keeper and not self._runs:
                found = self._pods.find("pods", self._keeper) or {}
                if found.get("status", {}).get("phase") not in ("Pending", "Running") or _is_deleted(found):
                    self._delete()
            if not self._keeper or (self.writes and not self._can_write):
                try:
                    self._start(until)
                except BaseException:
                    self._delete()  # it may not have the volume's SELinux level yet
                    raise
            if not self._runs:
                self._await_running(until)
            return self._keeper

    def _start(self, until: float) -> None:
        """Replace the utility pod with a running pod that has the required access and SELinux level."""
        raise_if_cancelled(self._cancellation)
        self._pods.need_gates()
        report = self._pods.report(with_volumes=False)
        if report.statefulset is None:
            raise NodeFault(
                f"StatefulSet {report} does not exist",
                subject=self.node,
                next_step="Apply the StatefulSet's manifests again.",
            )
        statefulset = report.statefulset
        create = partial(self._create, statefulset, report, until=until)
        writes = self.writes
        if not self._mounts_volumes or _configured_level(statefulset, report, self.node):
            create(writes=writes)
            return
        if writes and not report.pods.get(self.node, {}).get("spec", {}).get("nodeName"):
            # etcd is stopped, so relabeling is harmless. The fetch Job, also that of an earlier run, shares this level.
            create(writes=True, preferred_level=stable_level(self.place))
            return
        create(writes=False)
        levels = self._read_levels(statefulset, until)
        if writes and levels.process and not levels.volume:
            raise NodeFault(
                "cannot determine the SELinux level of the volume",
                subject=self.node,
                next_step="Set control_plane.pods.keeper_image to an image with GNU coreutils, then run the same "
                "etcd-dr command again. The utility pod needs `stat -c %C` to read the SELinux level. "
                "Writing with the wrong level could block a running etcd from accessing its data.",
            )
        if writes:
            create(writes=True, level=levels.required, preferred_level=stable_level(self.place))
        elif levels.required not in ("", levels.process):
            create(writes=False, preferred_level=levels.required)

    def _read_levels(self, statefulset: StatefulSet, until: float) -> Levels:
        claims = statefulset.claims_of(self.node)
        mounts = self._made["spec"]["containers"][0]["volumeMounts"]
        paths = [mount["mountPath"] for mount in mounts if mount["name"] in claims]
        result = self._run_script(self._open_exec(self._keeper, until), READ_CONTEXTS, paths, until=until)
        return Levels.parse(result.output)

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
        """Create the pod and wait until it runs. `preferred_level` applies if `level` is empty and admission allows it."""
        self._delete_and_wait(until)
        pod = pod_beside_claims(
            statefulset, report, self.node, image=self._image, writes=writes, level=level or preferred_level
        )
        if not self._mounts_volumes:
            _remove_volumes(pod, statefulset)
        sleeps = f"trap 'exit 0' TERM; sleep {_LIFE_SECONDS} & wait"
        pod["spec"]["containers"][0]["command"] = ["sh", "-c", sleeps]
        self._keeper = f"etcd-dr-{self.node[-46:]}-{secrets.token_hex(3)}"
        pod["metadata"] |= {"name": self._keeper, "ownerReferences": [statefulset.as_owner]}
        self._made = pod
        self._can_write = writes
        self._runs = False
        try:
            self._pods.api.create(self._pods.path_of("pods"), {"apiVersion": "v1", "kind": "Pod", **pod})
        except (ApiDenied, ResourceInvalid):
            if level or not preferred_level:
                raise
            # OpenShift rejects any level but that of the namespace, which it assigns to all pods itself.
            self._create(statefulset, report, writes=writes, until=until)
            return
        self._await_running(until)

    def _delete_and_wait(self, until: float) -> None:
        """Delete the pod and wait until it is gone. Some drivers cannot mount a volume read-only and writable at once."""
        previous = self._keeper
        self._delete()
        until = min(until, time.monotonic() + _DELETION_SECONDS)
        while previous and time.monotonic() < until and self._pods.find("pods", previous) is not None:
            raise_if_cancelled(self._cancellation)
            time.sleep(LOOK_EVERY_SECONDS)

    def _await_running(self, until: float) -> None:
        begun = time.monotonic()
        while True:
            pod = self._pods.api.get(self._pods.path_of("pods", self._keeper))
            phase = pod["status"].get("phase")
            why = why_not_running(pod, "keeper")
            if phase == "Running":
                self._runs = True
                return
            now = time.monotonic()
            has_no_node = why.startswith("Unschedulable") and now - begun > _UNSCHEDULED_SECONDS[self._can_write]
            if phase != "Pending" or has_no_node or why.startswith(_HOPELESS) or now + 1 > until:
                raise self._not_started(why)
            raise_if_cancelled(self._cancellation)
            time.sleep(LOOK_EVERY_SECONDS)

    def _not_started(self, why: str) -> NodeError:
        next_step = hint(
            "Check the events of the utility pod:",
            ShellCommand(
                f"kubectl -n {self._pods.namespace} get events --field-selector involvedObject.name={self._keeper}"
            ),
        )
        if "Image" in why or why.startswith("StartError"):
            next_step = hint(
                "Set the utility pod's image (control_plane.pods.keeper_image) to an image that the cluster can "
                "pull. The image must contain sh, coreutils and tar.",
                next_step,
            )
        return NodeUnreachable(
            f"the utility pod that mounts the member's PVC did not start: {why}", subject=self.node, next_step=next_step
        )


def _is_deleted(document: Document) -> bool:
    return "deletionTimestamp" in document.get("metadata", {})
