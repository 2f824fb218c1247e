"""Rules on etcd in a StatefulSet, from what the Kubernetes API says of the set, its pods, claims and volumes.

- `health` and the doctor share them, and need no keeper pod for them. One alone is the doctor's: that a keeper saw nothing.
- No remedy restarts a pod or deletes anything that has data. Where a chart or Git holds the set, it is to be changed
  there too.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import Found, PodsSeen, listing
from etcd_dr.domain.nodes.bitnami import DISASTER_RECOVERY, roll_pods
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.statefulset import GATE, Document, StatefulSet, StatefulSetReport
from etcd_dr.domain.text import ago, count, for_count, one_line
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
def began_anew(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    report = seen.report
    had_another = {volume["spec"]["claimRef"]["name"] for volume in _released(report)}
    made = {name: _time(claim) for name, claim in report.claims.items() if seen.now - _time(claim) < _RECENT}
    new = {name: at for name, at in made.items() if name in had_another or at - _time(found.document) > _MUCH_YOUNGER}
    pods = [pod for pod in report.members if new.keys() & set(found.claims_of(pod).values())]
    if len(pods) < quorum_size(max(found.replicas, 1)):
        return
    since = min(new.values())
    before = seen.revision_stored_before(since)
    has_its_past = before is not None and seen.revision is not None and seen.revision >= before > 1
    created = f"new PVCs were created for {listing(pods)} starting at {since:%Y-%m-%d %H:%M} UTC"
    yield Found(
        f"{created}, but the cluster revision has not decreased"
        if has_its_past
        else f"etcd may have been bootstrapped again with empty data: {created}",
        hint(
            "New PVCs are expected after a recovery or a scale-up. If the old PVCs were lost, block pod scheduling "
            "and look for remaining copies of the data:",
            ShellCommand("etcd-dr recover hold"),
            ShellCommand("etcd-dr recover assess"),
        ),
        evidence={
            "set_made": ago(_time(found.document), now=seen.now),
            "revision": seen.revision,
            "revision_before": before,
        },
        severity=Severity.INFO if has_its_past else Severity.WARNING,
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
def released_volumes(seen: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    for volume in _released(seen.report):
        name = volume["metadata"]["name"]
        claim = volume["spec"]["claimRef"]["name"]
        successor = seen.report.claims.get(claim)
        yield Found(
            f"volume {name} is Released and contains the data of the deleted PVC {claim}",
            hint(
                "Keep the volume until you have verified that the cluster is not missing any data. To check whether "
                "the volume is needed, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
            about=name,
            severity=Severity.INFO if successor and seen.now - _time(successor) > _RECENT else Severity.WARNING,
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
def claim_deleted(seen: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    for name, claim in sorted(seen.report.claims.items()):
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
def held(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    if found.is_held:
        yield Found(
            f"a recovery of {seen.report} has blocked pod scheduling, so a pod that is deleted will not start again",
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
def pod_states(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    for pod in seen.report.members if found.replicas else ():
        if (trouble := _trouble_of(seen.report, pod, now=seen.now)) is not None:
            yield trouble


def _trouble_of(report: StatefulSetReport, name: str, *, now: datetime) -> Found | None:
    """Return why a pod does not run etcd; None where it does, or the API shows no reason."""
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
    if silent := _on_silent_node(report, pod, now=now):
        return silent
    if gates := [gate["name"] for gate in pod["spec"].get("schedulingGates") or ()]:
        ours = hint(
            "Do not remove the gate manually, because the pod's PVC may be empty. Check the status of the recovery, "
            "or assess the cluster:",
            ShellCommand("etcd-dr recover status"),
            ShellCommand("etcd-dr recover assess"),
        )
        next_step = (
            (ours)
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
    if looping := next(filter(_ends_again, containers), None):
        ended = looping["state"].get("terminated") or looping.get("lastState", {}).get("terminated", {})
        previous = ["--previous"] if "waiting" in looping["state"] else []
        return Found(
            f"container {looping['name']} keeps crashing (CrashLoopBackOff): {ended.get('reason', 'Error')}, exit "
            f"code {ended.get('exitCode')}",
            hint(
                "Check the container log for the cause:",
                ShellCommand(report.kubectl("logs", name, "-c", looping["name"], *previous, "--tail=50")),
                "Then list the recovery methods for the member:",
                ShellCommand("etcd-dr recover assess"),
            ),
            name,
            {"restarts": looping.get("restartCount")},
            code="pod.crash_loop",
        )
    waits = [each["state"]["waiting"] for each in containers if "waiting" in each.get("state", {})]
    waits += [
        each for each in status.get("conditions") or () if (each["type"], each["status"]) == ("PodScheduled", "False")
    ]
    if status.get("phase") in ("Pending", "Failed") or waits:
        why = min(waits, key=lambda each: each.get("reason") in _WHILE_STARTING, default=status)
        said = one_line(": ".join(filter(None, (why.get("reason"), why.get("message")))))[:_LONGEST_MESSAGE]
        summary = (
            f"the pod is {'Failed' if status.get('phase') == 'Failed' else 'Pending'}{f': {said}' if said else ''}"
        )
        return Found(
            summary,
            hint("Do not modify or delete the pod's PVC. Check the pod's events for details:", ShellCommand(describe)),
            name,
            code="pod.pending",
        )
    return None


def _ends_again(container: Document) -> bool:
    """Between two pauses the kubelet shows the container as ended, and newer ones do so for most of the time."""
    state = container.get("state", {})
    has_failed = bool(state.get("terminated", {}).get("exitCode")) and container.get("restartCount", 0) > 0
    return bool(has_failed or state.get("waiting", {}).get("reason") == "CrashLoopBackOff")


def _on_silent_node(report: StatefulSetReport, pod: Document, *, now: datetime) -> Found | None:
    """`deletionTimestamp` is when the grace period ends. Of a silent node's pods the node controller sets Ready alone to False."""
    name = pod["metadata"]["name"]
    node = pod["spec"].get("nodeName")
    conditions = {each["type"]: each["status"] for each in pod.get("status", {}).get("conditions") or ()}
    is_ending = "deletionTimestamp" in pod["metadata"]
    is_marked = (conditions.get("Ready"), conditions.get("ContainersReady")) == ("False", "True")
    if node and is_ending and now - _time(pod, "deletionTimestamp") > _OVERDUE:
        summary = (
            f"the pod is stuck in Terminating (grace period expired {ago(_time(pod, 'deletionTimestamp'), now=now)})"
        )
    elif node and is_marked and not is_ending and not pod["spec"].get("readinessGates"):
        summary = "the pod is marked as not ready"
    else:
        return None
    if finalizers := pod["metadata"].get("finalizers") if is_ending else None:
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
def no_volume(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    command = found.command(found.pod_name(0), seen.report.values)
    flags = parse_flags(command.arguments)
    variables = command.environment
    named = (
        flags.get(flag) or variables.get(f"ETCD_{flag.upper().replace('-', '_')}", "")
        for flag in ("data-dir", "wal-dir")
    )
    is_known = not (command.hidden or "config-file" in flags or "ETCD_CONFIG_FILE" in variables)
    paths = [path for path in named if is_known and path.startswith("/")]
    volumes = found.template["spec"].get("volumes") or ()
    lasting = {
        each["name"] for each in volumes if not each.keys() & (_ENDS_WITH_POD | {"secret", "configMap", "projected"})
    }
    lasting |= found.claims_of("").keys()
    lost = [path for path in paths if (found.mount_of(path) or {}).get("name") not in lasting]
    if lost or not lasting:
        yield Found(
            f"the etcd data{f' in {listing(lost)}' if lost else ''} is not on a persistent volume and will be lost "
            "when the pod is deleted",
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
def reclaim_delete(seen: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    volumes = seen.report.volumes.value or ()
    if names := [v["metadata"]["name"] for v in volumes if v["spec"].get("persistentVolumeReclaimPolicy") != "Retain"]:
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
def deletes_claims(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    policy = found.spec.get("persistentVolumeClaimRetentionPolicy") or {}
    for key, when in (("whenScaled", "scaled down"), ("whenDeleted", "deleted")):
        if policy.get(key) == "Delete" and found.claims_of(""):
            yield Found(
                f"the PVCs will be deleted if {seen.report} is {when} ({key}: Delete)",
                hint(
                    "Set the retention policy to Retain. This does not restart any pod:",
                    ShellCommand(_keep_claims(seen.report, key)),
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
def ordered_probe(seen: PodsSeen, found: StatefulSet) -> Iterator[Found]:
    probes = [kind for kind in ("readinessProbe", "startupProbe") if _wants_quorum(found.container.get(kind) or {})]
    if found.is_ordered and found.replicas > 1 and probes:
        kubectl = seen.report.kubectl
        file = f"{found.name}-parallel.yaml"
        parallel = _spec(podManagementPolicy="Parallel")
        # Claims that belong to the set are orphaned with the pods; with Retain its controller cannot take them back meanwhile.
        owns_claims = (found.spec.get("persistentVolumeClaimRetentionPolicy") or {}).get("whenDeleted") == "Delete"
        first = f"{_keep_claims(seen.report, 'whenDeleted')} && " if owns_claims else ""
        yield Found(
            f"{seen.report} cannot restart after losing all pods, because podManagementPolicy is OrderedReady and "
            f"the {probes[0]} requires quorum",
            hint(
                "Recreate the StatefulSet with podManagementPolicy Parallel. The pods and PVCs are not affected:",
                ShellCommand(
                    f"{first}{kubectl('patch', 'statefulset', found.name, '--dry-run=client', '-o', 'yaml', '-p', parallel)} "
                    f"> {file} && {kubectl('delete', 'statefulset', found.name, '--cascade=orphan')} && "
                    f"{kubectl('create', '-f', file)}"
                ),
                _AT_THE_SOURCE,
            ),
        )


def _wants_quorum(probe: Document) -> bool:
    """/readyz, /health and `endpoint health` make a linearizable read; Bitnami's healthcheck.sh runs the last."""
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
def disaster_recovery(seen: PodsSeen, _: StatefulSet) -> Iterator[Found]:
    if DISASTER_RECOVERY.is_in_template(seen.report):
        yield Found(
            f"{DISASTER_RECOVERY.title} {DISASTER_RECOVERY.harm}",
            hint(
                "Disable the feature. This does not restart any pod:",
                ShellCommand(DISASTER_RECOVERY.turn_off(seen.report)),
                "Roll out the change to the pods only while all members are healthy:",
                ShellCommand(roll_pods(seen.report)),
                "When you no longer need the snapshots in the chart's snapshot PVC, also set "
                "disasterRecovery.enabled=false in the chart values.",
            ),
        )
