"""Rules for etcd in a StatefulSet, based on the StatefulSet, pods, PVCs and volumes in the Kubernetes API.

Both `health` and `doctor` run these rules. The exception is `pod.claim_unseen`, which needs a utility pod and runs only
in `doctor`. The remedies avoid restarting pods or deleting data, and remind the user to update the chart or manifest
that defines the StatefulSet.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import ago
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import Found, PodsSeen, listing
from etcd_dr.domain.nodes.bitnami import DISASTER_RECOVERY, roll_pods
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.statefulset import GATE, Document, StatefulSet, StatefulSetReport
from etcd_dr.domain.text import count, for_count, one_line
from etcd_dr.hints import ShellCommand, hint

_BY_API = "The StatefulSet and its pods, PVCs and volumes in the Kubernetes API."
_AT_THE_SOURCE = "Make the same change in the chart values or the manifest."
_MUCH_YOUNGER = timedelta(minutes=10)
_RECENT = timedelta(days=1)
_OVERDUE = timedelta(minutes=1)
_WHILE_STARTING = ("ContainerCreating", "PodInitializing")
_ENDS_WITH_POD = frozenset({"emptyDir", "ephemeral"})
_LONGEST_MESSAGE = 300


def _spec(**spec: object) -> str:
    return json.dumps({"spec": spec}, separators=(",", ":"))


def _retain(*volumes: str) -> str:
    return shlex.join(["kubectl", "patch", "pv", *volumes, "-p", _spec(persistentVolumeReclaimPolicy="Retain")])


def _keep_claims(report: StatefulSetReport, when: str) -> str:
    patch = _spec(persistentVolumeClaimRetentionPolicy={when: "Retain"})
    return report.kubectl("patch", "statefulset", report.name, "-p", patch)


def _time(document: Document, key: str = "creationTimestamp") -> datetime:
    return datetime.fromisoformat(document["metadata"][key])


def _released(report: StatefulSetReport) -> list[Document]:
    return [volume for volume in report.volumes.value or () if volume.get("status", {}).get("phase") == "Released"]


@rule.pods_api(
    Code(
        "statefulset.unread",
        "info",
        "The Kubernetes API is unreachable or denies a list request.",
        "The etcd checks still run. The Kubernetes checks require permission to get the StatefulSet, to list pods "
        "and PVCs in its namespace, and to list persistentvolumes.",
        _BY_API,
    ),
    Code(
        "statefulset.missing",
        "critical",
        "The StatefulSet does not exist or is scaled to 0.",
        "Before you apply or scale up the StatefulSet, check which PVCs and volumes still exist. If the PVCs are "
        "new, etcd bootstraps an empty cluster.",
        _BY_API,
    ),
)
def unread(report: StatefulSetReport | None, failure: str) -> Iterator[Found]:
    if report is None:
        yield Found(
            f"cannot check the StatefulSet: {failure}",
            hint(
                "Check that the Kubernetes API is reachable, and review your permissions:",
                ShellCommand("kubectl auth can-i --list"),
            ),
            code="statefulset.unread",
        )
        return
    if report.volumes.failure is not None:
        yield Found(
            f"cannot check the volumes of {report}: {report.volumes.failure.message}",
            hint(
                "Grant permission to list persistentvolumes, or check their reclaim policy and status manually:",
                ShellCommand(f"kubectl get pv | grep {shlex.quote(f' {report.namespace}/')}"),
            ),
            about="volumes",
            code="statefulset.unread",
        )
    if report.statefulset is None or not report.statefulset.replicas:
        yield Found(
            f"the StatefulSet {report} {'is scaled to 0' if report.statefulset else 'does not exist'}",
            hint(
                "If the pods start with new PVCs, etcd bootstraps an empty cluster. Before you start any pods, "
                "check which data still exists:",
                ShellCommand(report.kubectl("get", "statefulsets,pvc")),
                ShellCommand("etcd-dr recover assess"),
            ),
            evidence={"claims": listing(report.claims) or None},
            code="statefulset.missing",
        )


@rule.statefulset(
    Code(
        "statefulset.began_anew",
        "warning, info",
        "All pods are Ready, but the data is gone.",
        "The StatefulSet replaces lost PVCs with new ones, and etcd bootstraps an empty cluster with the same IDs. "
        "Run `etcd-dr recover hold`, and check the old volumes before you restore from the store. This finding is "
        "reported for one day. The severity is `info` if the cluster's revision is at least as high as in the last "
        "snapshot of the old data.",
        "PVCs that were created more than ten minutes after the StatefulSet, or whose previous volume is Released.",
    )
)
def began_anew(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    report = observation.report
    replaced_claims = {volume["spec"]["claimRef"]["name"] for volume in _released(report)}
    recent_claims = {
        name: _time(claim) for name, claim in report.claims.items() if observation.now - _time(claim) < _RECENT
    }
    new_claims = {
        name: created_at
        for name, created_at in recent_claims.items()
        if name in replaced_claims or created_at - _time(statefulset.document) > _MUCH_YOUNGER
    }
    pods = [pod for pod in report.members if new_claims.keys() & set(statefulset.claims_of(pod).values())]
    if len(pods) < quorum_size(max(statefulset.replicas, 1)):
        return
    since = min(new_claims.values())
    previous_revision = observation.revision_stored_before(since)
    is_revision_preserved = (
        previous_revision is not None
        and observation.revision is not None
        and observation.revision >= previous_revision > 1
    )
    created = f"new PVCs were created for {listing(pods)} starting at {since:%Y-%m-%d %H:%M} UTC"
    yield Found(
        f"{created}, but the cluster revision has not decreased"
        if is_revision_preserved
        else f"etcd may have been bootstrapped again with empty data: {created}",
        hint(
            "New PVCs are expected after a recovery or a scale-up. If the old PVCs were lost, block pod scheduling "
            "and look for remaining copies of the data:",
            ShellCommand("etcd-dr recover hold"),
            ShellCommand("etcd-dr recover assess"),
        ),
        evidence={
            "set_made": ago(_time(statefulset.document), now=observation.now),
            "revision": observation.revision,
            "revision_before": previous_revision,
        },
        severity=Severity.INFO if is_revision_preserved else Severity.WARNING,
    )


@rule.statefulset(
    Code(
        "statefulset.released_volume",
        "warning, info",
        "A PVC was deleted, but its volume still exists.",
        "The volume contains the member's data as of the deletion and can be rebound. The severity changes to "
        "`info` one day after the PVC is recreated.",
        _BY_API,
    )
)
def released_volumes(observation: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    for volume in _released(observation.report):
        name = volume["metadata"]["name"]
        claim = volume["spec"]["claimRef"]["name"]
        successor = observation.report.claims.get(claim)
        yield Found(
            f"volume {name} is Released and contains the data of the deleted PVC {claim}",
            hint(
                "Keep the volume until you have verified that the cluster is not missing any data. To check whether "
                "the volume is needed, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
            about=name,
            severity=Severity.INFO if successor and observation.now - _time(successor) > _RECENT else Severity.WARNING,
        )


@rule.statefulset(
    Code(
        "statefulset.claim_deleted",
        "critical",
        "A PVC is Terminating while etcd is still running normally.",
        "The PVC is removed when its pod is deleted. If the reclaim policy is Delete, the volume is deleted too. "
        "Take a snapshot first.",
        _BY_API,
    )
)
def claim_deleted(observation: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    for name, claim in sorted(observation.report.claims.items()):
        if "deletionTimestamp" in claim["metadata"] and (volume := claim["spec"].get("volumeName")):
            yield Found(
                f"PVC {name} is marked for deletion and will be removed when its pod is deleted",
                hint(
                    "Do not delete any pod yet. Set the volume's reclaim policy to Retain, and take a snapshot:",
                    ShellCommand(_retain(volume)),
                    ShellCommand("etcd-dr snapshot save"),
                    "Then get instructions for rebinding the volume:",
                    ShellCommand("etcd-dr recover assess"),
                ),
                about=name,
            )


@rule.host(
    Code(
        "pod.claim_unseen",
        "warning",
        "The state of a member's data is unknown.",
        "The utility pod that inspects the PVC needs an image that the cluster can pull, and free capacity on the "
        "node.",
        "A temporary utility pod that mounts the PVC read-only.",
    )
)
def claim_unseen(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    if node.pods is not None and node.etcd is not None and node.why_unknown:
        events = node.pods.kubectl("get", "events", "--sort-by=.lastTimestamp")
        yield Found(
            f"cannot inspect the member's data: {node.why_unknown}",
            hint(
                "Check the Kubernetes events:",
                ShellCommand(events),
                "If the utility pod is only slow to start, retry with a longer timeout:",
                ShellCommand("etcd-dr doctor --timeout 2m"),
            ),
        )


@rule.statefulset(
    Code(
        "statefulset.held",
        "warning",
        "A new pod stays SchedulingGated.",
        "A recovery or `etcd-dr recover hold` added a scheduling gate to the pod template. Finish the recovery, or "
        "run `etcd-dr recover release`.",
        _BY_API,
    )
)
def held(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    if statefulset.is_held:
        yield Found(
            f"a recovery of {observation.report} has blocked pod scheduling, so a pod that is deleted "
            "will not start again",
            hint(
                "If a recovery is in progress, wait for it to finish or resume it. Check its status:",
                ShellCommand("etcd-dr recover status"),
                "If no recovery is in progress, unblock pod scheduling:",
                ShellCommand("etcd-dr recover release"),
            ),
        )


@rule.statefulset(
    Code(
        "pod.missing",
        "warning",
        "A member has no pod.",
        "With the OrderedReady policy, a pod is created only after the preceding pods are ready. Otherwise, check "
        "the StatefulSet's events for the cause.",
        _BY_API,
        may_pass=True,
    ),
    Code(
        "pod.gated",
        "warning",
        "A pod is SchedulingGated.",
        "The tool that added the scheduling gate must remove it. Do not remove etcd-dr's gate manually, because the "
        "pod's PVC may be empty.",
        _BY_API,
    ),
    Code(
        "pod.pending",
        "warning",
        "A pod is Pending, or its containers have not started.",
        "Check the pod's events for a missing node, volume or image. Do not modify or delete its PVC.",
        _BY_API,
        may_pass=True,
    ),
    Code(
        "pod.crash_loop",
        "critical",
        "A pod is in CrashLoopBackOff.",
        "Check the log of the most recent container. Deleting the pod resets the back-off delay but does not fix "
        "the cause.",
        _BY_API,
    ),
    Code(
        "pod.node_silent",
        "warning",
        "A pod is stuck in Terminating, or is not ready because its node has stopped posting status.",
        "Kubernetes does not create a replacement while the pod exists. Force-delete the pod only after you confirm "
        "that its node is powered off.",
        _BY_API,
    ),
)
def pod_states(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    for pod in observation.report.members if statefulset.replicas else ():
        if (problem := _trouble_of(observation.report, pod, now=observation.now)) is not None:
            yield problem


def _trouble_of(report: StatefulSetReport, name: str, *, now: datetime) -> Found | None:
    """Return the reason why the pod is not running etcd, or None if the Kubernetes API shows no problem."""
    pod = report.pods.get(name)
    describe = report.kubectl("describe", "pod", name)
    if pod is None:
        is_ordered = report.statefulset is not None and report.statefulset.is_ordered and name != report.members[0]
        return Found(
            "the pod does not exist"
            + (
                " (with the OrderedReady policy, it is created only after the preceding pods are ready)"
                if is_ordered
                else ""
            ),
            hint(
                "Check what the StatefulSet is waiting for:",
                ShellCommand(report.kubectl("describe", "statefulset", report.name)),
            ),
            name,
            code="pod.missing",
        )
    if node_problem := _on_silent_node(report, pod, now=now):
        return node_problem
    if gates := [gate["name"] for gate in pod["spec"].get("schedulingGates") or ()]:
        recovery_hint = hint(
            "Do not remove the gate manually, because the pod's PVC may be empty. Check the status of the recovery, "
            "or assess the cluster:",
            ShellCommand("etcd-dr recover status"),
            ShellCommand("etcd-dr recover assess"),
        )
        next_step = (
            recovery_hint
            if GATE in gates
            else hint("Check which controller added the scheduling gate:", ShellCommand(describe))
        )
        return Found(
            for_count(
                len(gates),
                f"the pod is blocked by the scheduling gate {listing(gates)}",
                f"the pod is blocked by the scheduling gates {listing(gates)}",
            ),
            next_step,
            name,
            code="pod.gated",
        )
    status = pod.get("status", {})
    containers = [*(status.get("initContainerStatuses") or ()), *filter(None, [report.status(name)])]
    if crashing := next(filter(_ends_again, containers), None):
        termination = crashing["state"].get("terminated") or crashing.get("lastState", {}).get("terminated", {})
        previous = ["--previous"] if "waiting" in crashing["state"] else []
        return Found(
            f"container {crashing['name']} keeps crashing (CrashLoopBackOff): "
            f"{termination.get('reason', 'Error')}, exit code {termination.get('exitCode')}",
            hint(
                "Check the container log for the cause:",
                ShellCommand(report.kubectl("logs", name, "-c", crashing["name"], *previous, "--tail=50")),
                "Then list the recovery methods for the member:",
                ShellCommand("etcd-dr recover assess"),
            ),
            name,
            {"restarts": crashing.get("restartCount")},
            code="pod.crash_loop",
        )
    waits = [container["state"]["waiting"] for container in containers if "waiting" in container.get("state", {})]
    waits += [
        condition
        for condition in status.get("conditions") or ()
        if (condition["type"], condition["status"]) == ("PodScheduled", "False")
    ]
    if status.get("phase") in ("Pending", "Failed") or waits:
        cause = min(waits, key=lambda wait: wait.get("reason") in _WHILE_STARTING, default=status)
        detail = one_line(": ".join(filter(None, (cause.get("reason"), cause.get("message")))))[:_LONGEST_MESSAGE]
        phase = "Failed" if status.get("phase") == "Failed" else "Pending"
        summary = f"the pod is {phase}: {detail}" if detail else f"the pod is {phase}"
        return Found(
            summary,
            hint("Do not modify or delete the pod's PVC. Check the pod's events for details:", ShellCommand(describe)),
            name,
            code="pod.pending",
        )
    return None


def _ends_again(container: Document) -> bool:
    """Return whether the container keeps crashing.

    The kubelet can report such a container as terminated instead of CrashLoopBackOff. Newer kubelets do so most of the
    time.
    """
    state = container.get("state", {})
    has_failed = bool(state.get("terminated", {}).get("exitCode")) and container.get("restartCount", 0) > 0
    return bool(has_failed or state.get("waiting", {}).get("reason") == "CrashLoopBackOff")


def _on_silent_node(report: StatefulSetReport, pod: Document, *, now: datetime) -> Found | None:
    """Return a match if the pod is stuck in Terminating or its node has stopped reporting, or None otherwise.

    `deletionTimestamp` is the end of the grace period. If a node stops reporting, the node controller sets the pod's
    Ready condition to False but leaves ContainersReady unchanged.
    """
    name = pod["metadata"]["name"]
    node = pod["spec"].get("nodeName")
    conditions = {condition["type"]: condition["status"] for condition in pod.get("status", {}).get("conditions") or ()}
    is_terminating = "deletionTimestamp" in pod["metadata"]
    is_marked_not_ready = (conditions.get("Ready"), conditions.get("ContainersReady")) == ("False", "True")
    if node and is_terminating and now - _time(pod, "deletionTimestamp") > _OVERDUE:
        summary = (
            f"the pod is stuck in Terminating (grace period expired {ago(_time(pod, 'deletionTimestamp'), now=now)})"
        )
    elif node and is_marked_not_ready and not is_terminating and not pod["spec"].get("readinessGates"):
        summary = "the pod is marked as not ready"
    else:
        return None
    if is_terminating and (finalizers := pod["metadata"].get("finalizers")):
        next_step = hint(
            "Find out which controller owns the finalizer and what it is waiting for:",
            ShellCommand(report.kubectl("describe", "pod", name)),
        )
        return Found(
            for_count(
                len(finalizers),
                f"{summary} and has the finalizer {listing(finalizers)}",
                f"{summary} and has the finalizers {listing(finalizers)}",
            ),
            next_step,
            name,
            code="pod.node_silent",
        )
    return Found(
        f"{summary} because node {node} has stopped reporting",
        hint(
            "etcd may still be running on the node and writing to its volume. Check the node and bring it back online:",
            ShellCommand(f"kubectl describe node {node}"),
            "Force-delete the pod only after you confirm that the machine is powered off:",
            ShellCommand(report.kubectl("delete", "pod", name, "--force")),
        ),
        name,
        {"node": node},
        code="pod.node_silent",
    )


@rule.statefulset(
    Code(
        "statefulset.no_volume",
        "warning",
        "etcd is empty after all pods were recreated.",
        "Data in the container file system or in an emptyDir is deleted with the pod. The StatefulSet needs "
        "volumeClaimTemplates, which cannot be added to an existing StatefulSet.",
        "The volumes that the pod template mounts at --data-dir and --wal-dir.",
    )
)
def no_volume(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    command = statefulset.command(statefulset.pod_name(0), observation.report.values)
    flags = parse_flags(command.arguments)
    variables = command.environment
    directories = (
        flags.get(flag) or variables.get(f"ETCD_{flag.upper().replace('-', '_')}", "")
        for flag in ("data-dir", "wal-dir")
    )
    is_known = not (command.hidden or "config-file" in flags or "ETCD_CONFIG_FILE" in variables)
    paths = [path for path in directories if is_known and path.startswith("/")]
    volumes = statefulset.template["spec"].get("volumes") or ()
    persistent_volumes = {
        volume["name"]
        for volume in volumes
        if not volume.keys() & (_ENDS_WITH_POD | {"secret", "configMap", "projected"})
    }
    persistent_volumes |= statefulset.claims_of("").keys()
    ephemeral_paths = [
        path for path in paths if (statefulset.mount_of(path) or {}).get("name") not in persistent_volumes
    ]
    if ephemeral_paths or not persistent_volumes:
        yield Found(
            f"the etcd data{f' in {listing(ephemeral_paths)}' if ephemeral_paths else ''} is not on a "
            "persistent volume and will be lost when the pod is deleted",
            hint(
                "Do not restart any pod. Take a snapshot now:",
                ShellCommand("etcd-dr snapshot save"),
                "Then stop the clients, take another snapshot, and reinstall the StatefulSet with "
                "volumeClaimTemplates. Finally, restore the snapshot:",
                ShellCommand("etcd-dr recover run"),
            ),
        )


@rule.statefulset(
    Code(
        "statefulset.reclaim_delete",
        "warning",
        "Deleting a PVC or the namespace also deletes the data.",
        "With the Retain policy, the volume is kept and can be bound again in seconds. New volumes inherit the "
        "reclaim policy of their StorageClass.",
        _BY_API,
    )
)
def reclaim_delete(observation: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    volumes = observation.report.volumes.value or ()
    if names := [
        volume["metadata"]["name"]
        for volume in volumes
        if volume["spec"].get("persistentVolumeReclaimPolicy") != "Retain"
    ]:
        yield Found(
            f"the reclaim policy is Delete for {len(names)} of {count(len(volumes), 'volume')}, so deleting a PVC "
            "also deletes its volume",
            hint("Set the reclaim policy to Retain:", ShellCommand(_retain(*names))),
            evidence={"volumes": listing(names)},
        )


@rule.statefulset(
    Code(
        "statefulset.deletes_claims",
        "warning",
        "etcd is empty after the StatefulSet is reinstalled, or scaled to 0 and back up.",
        "In persistentVolumeClaimRetentionPolicy, set whenScaled and whenDeleted to Retain.",
        _BY_API,
    )
)
def deletes_claims(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    policy = statefulset.spec.get("persistentVolumeClaimRetentionPolicy") or {}
    for key, when in (("whenScaled", "scaled down"), ("whenDeleted", "deleted")):
        if policy.get(key) == "Delete" and statefulset.claims_of(""):
            yield Found(
                f"the PVCs will be deleted if {observation.report} is {when} ({key}: Delete)",
                hint(
                    "Set the retention policy to Retain. This does not restart any pod:",
                    ShellCommand(_keep_claims(observation.report, key)),
                    _AT_THE_SOURCE,
                ),
                about=key,
            )


@rule.statefulset(
    Code(
        "statefulset.ordered_probe",
        "warning",
        "After all pods were stopped, the first pod never becomes ready.",
        "The first pod is not ready without quorum, and the other pods are not created until it is ready. "
        "podManagementPolicy is immutable, so recreate the StatefulSet with the Parallel policy. The new "
        "StatefulSet adopts the running pods.",
        "podManagementPolicy, and the readiness and startup probes.",
    )
)
def ordered_probe(observation: PodsSeen, statefulset: StatefulSet) -> Iterator[Found]:
    probes = [
        kind for kind in ("readinessProbe", "startupProbe") if _wants_quorum(statefulset.container.get(kind) or {})
    ]
    if statefulset.is_ordered and statefulset.replicas > 1 and probes:
        kubectl = observation.report.kubectl
        file = f"{statefulset.name}-parallel.yaml"
        parallel = _spec(podManagementPolicy="Parallel")
        # PVCs owned by the StatefulSet are orphaned together with the pods. Setting Retain first prevents the
        # controller from adopting them again in the meantime.
        owns_claims = (statefulset.spec.get("persistentVolumeClaimRetentionPolicy") or {}).get(
            "whenDeleted"
        ) == "Delete"
        prefix = f"{_keep_claims(observation.report, 'whenDeleted')} && " if owns_claims else ""
        export = kubectl("patch", "statefulset", statefulset.name, "--dry-run=client", "-o", "yaml", "-p", parallel)
        delete = kubectl("delete", "statefulset", statefulset.name, "--cascade=orphan")
        create = kubectl("create", "-f", file)
        yield Found(
            f"{observation.report} cannot restart after losing all pods, because podManagementPolicy is "
            f"OrderedReady and the {probes[0]} requires quorum",
            hint(
                "Recreate the StatefulSet with podManagementPolicy Parallel. The pods and PVCs are not affected:",
                ShellCommand(f"{prefix}{export} > {file} && {delete} && {create}"),
                _AT_THE_SOURCE,
            ),
        )


def _wants_quorum(probe: Document) -> bool:
    """Return whether the probe performs a linearizable read, which fails without quorum.

    This applies to /readyz, /health and `etcdctl endpoint health`, which Bitnami's healthcheck.sh also runs.
    """
    path, _, query = probe.get("httpGet", {}).get("path", "").partition("?")
    if path in ("/readyz", "/readyz/linearizable_read", "/health"):
        return "serializable=true" not in query and "exclude=linearizable_read" not in query
    command = " ".join(probe.get("exec", {}).get("command") or ())
    return "endpoint health" in command or "/scripts/etcd/healthcheck.sh" in command


@rule.statefulset(
    Code(
        "statefulset.disaster_recovery",
        "warning",
        "After all pods restart, etcd contains the data of an old snapshot.",
        "If most members are unreachable, the Bitnami startup script deletes the member's data and restores the "
        "chart's latest snapshot. The script does this even if the data is intact. Disable this feature while the "
        "cluster is healthy.",
        "ETCD_DISASTER_RECOVERY in the pod template.",
    )
)
def disaster_recovery(observation: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    if DISASTER_RECOVERY.is_in_template(observation.report):
        yield Found(
            f"{DISASTER_RECOVERY.title} {DISASTER_RECOVERY.harm}",
            hint(
                "Disable the feature. This does not restart any pod:",
                ShellCommand(DISASTER_RECOVERY.turn_off(observation.report)),
                "Roll out the change to the pods only while all members are healthy:",
                ShellCommand(roll_pods(observation.report)),
                "When you no longer need the snapshots in the chart's snapshot PVC, also set "
                "disasterRecovery.enabled=false in the chart values.",
            ),
        )
