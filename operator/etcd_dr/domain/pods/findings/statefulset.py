"""Health rules that check an etcd StatefulSet and its pods, PVCs and volumes through the Kubernetes API.

Both `status health` and `doctor` run these rules, except that `pod.claim_unseen` needs a utility pod and runs only in
`doctor`. Suggested fixes avoid restarting pods or deleting data, and remind the user to update the chart or manifest
that defines the StatefulSet.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated, host
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.bitnami import DISASTER_RECOVERY, rolling_update_command
from etcd_dr.domain.pods.findings import rule
from etcd_dr.domain.pods.findings.rule import StatefulSetObservation
from etcd_dr.domain.pods.reports import statefulset_report
from etcd_dr.domain.pods.statefulset import (
    ABANDONED_ANNOTATION,
    RECOVERY_GATE,
    Document,
    StatefulSet,
    StatefulSetReport,
)
from etcd_dr.domain.text import collapse_whitespace, format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_API_CHECK = "The StatefulSet and its pods, PVCs and volumes in the Kubernetes API."
_UPDATE_SOURCE_HINT = "Make the same change in the chart values or the manifest."
_INITIAL_PVC_WINDOW = timedelta(minutes=10)
_RECENT_PVC_AGE = timedelta(days=1)
_TERMINATION_MARGIN = timedelta(minutes=1)
_STARTUP_REASONS = ("ContainerCreating", "PodInitializing")
_EPHEMERAL_VOLUME_TYPES = frozenset({"emptyDir", "ephemeral"})
_MAX_MESSAGE_LENGTH = 300


def _spec_patch(**spec: object) -> str:
    return json.dumps({"spec": spec}, separators=(",", ":"))


def _retain_volumes_command(*volumes: str) -> str:
    return shlex.join(["kubectl", "patch", "pv", *volumes, "-p", _spec_patch(persistentVolumeReclaimPolicy="Retain")])


def _retain_claims_command(report: StatefulSetReport, when: str) -> str:
    patch = _spec_patch(persistentVolumeClaimRetentionPolicy={when: "Retain"})
    return report.kubectl("patch", "statefulset", report.name, "-p", patch)


def _metadata_time(document: Document, key: str = "creationTimestamp") -> datetime:
    return datetime.fromisoformat(document["metadata"][key])


def _find_released_volumes(report: StatefulSetReport) -> list[Document]:
    return [volume for volume in report.volumes.value or () if volume.get("status", {}).get("phase") == "Released"]


@rule.api(
    FindingCode(
        "statefulset.unread",
        "info",
        "The Kubernetes API is unreachable or denies a list request.",
        "The etcd checks still run. The Kubernetes checks require permission to get the StatefulSet, to list pods "
        "and PVCs in its namespace, and to list persistentvolumes.",
        _API_CHECK,
    ),
    FindingCode(
        "statefulset.missing",
        "critical",
        "The StatefulSet does not exist or is scaled to 0.",
        "Before you apply or scale up the StatefulSet, check which PVCs and volumes still exist. If the PVCs are "
        "new, etcd bootstraps an empty cluster.",
        _API_CHECK,
    ),
)
def unreadable_or_missing(report: StatefulSetReport | None, failure: str) -> Iterator[RuleMatch]:
    if report is None:
        yield RuleMatch(
            f"cannot check the StatefulSet: {failure}",
            hint(
                "Check that the Kubernetes API is reachable, and review your permissions:",
                ShellCommand("kubectl auth can-i --list"),
            ),
            code="statefulset.unread",
        )
        return
    if report.volumes.failure is not None:
        yield RuleMatch(
            f"cannot check the volumes of {report}: {report.volumes.failure.message}",
            hint(
                "Grant permission to list persistentvolumes, or check their reclaim policy and status manually:",
                ShellCommand(f"kubectl get pv | grep {shlex.quote(f' {report.namespace}/')}"),
            ),
            about="volumes",
            code="statefulset.unread",
        )
    if report.statefulset is None or not report.statefulset.replicas:
        yield RuleMatch(
            f"the StatefulSet {report} {'is scaled to 0' if report.statefulset else 'does not exist'}",
            hint(
                "If the pods start with new PVCs, etcd bootstraps an empty cluster. Before you start any pods, "
                "check which data still exists. This command changes nothing until you confirm:",
                ShellCommand("etcd-dr restore"),
            ),
            evidence={"claims": comma_separated(report.claims) or None},
            code="statefulset.missing",
        )


@rule.statefulset(
    FindingCode(
        "statefulset.began_anew",
        "warning, info",
        "All pods are Ready, but the data is gone.",
        "The StatefulSet replaces lost PVCs with new ones, and etcd bootstraps an empty cluster with the same IDs. "
        "Run `etcd-dr recover block-pods`, and check the old volumes before you restore from the store. This finding "
        "is reported for one day. The severity is `info` if the cluster's revision is at least as high as in the last "
        "snapshot of the old data.",
        "PVCs that were created more than ten minutes after the StatefulSet, or whose previous volume is Released.",
    )
)
def rebootstrapped(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    report = observation.report
    replaced_claims = {volume["spec"]["claimRef"]["name"] for volume in _find_released_volumes(report)}
    recent_claims = {
        name: _metadata_time(claim)
        for name, claim in report.claims.items()
        if observation.now - _metadata_time(claim) < _RECENT_PVC_AGE
    }
    new_claims = {
        name: created_at
        for name, created_at in recent_claims.items()
        if name in replaced_claims or created_at - _metadata_time(statefulset.document) > _INITIAL_PVC_WINDOW
    }
    pods = [pod for pod in report.members if new_claims.keys() & set(statefulset.pvc_names(pod).values())]
    if len(pods) < quorum_size(max(statefulset.replicas, 1)):
        return
    since = min(new_claims.values())
    previous_revision = observation.snapshot_revision_before(since)
    is_revision_preserved = (
        previous_revision is not None
        and observation.revision is not None
        and observation.revision >= previous_revision > 1
    )
    created = f"new PVCs were created for {comma_separated(pods)} starting at {since:%Y-%m-%d %H:%M} UTC"
    yield RuleMatch(
        f"{created}, but the cluster revision has not decreased"
        if is_revision_preserved
        else f"etcd may have been bootstrapped again with empty data: {created}",
        hint(
            "New PVCs are expected after a recovery or a scale-up. If the old PVCs were lost, block pod scheduling "
            "and look for remaining copies of the data:",
            ShellCommand("etcd-dr recover block-pods"),
            ShellCommand("etcd-dr recover assess"),
        ),
        evidence={
            "set_made": format_time_ago(_metadata_time(statefulset.document), now=observation.now),
            "revision": observation.revision,
            "revision_before": previous_revision,
        },
        severity=Severity.INFO if is_revision_preserved else Severity.WARNING,
    )


@rule.statefulset(
    FindingCode(
        "statefulset.released_volume",
        "warning, info",
        "A PVC was deleted, but its volume still exists.",
        "The volume contains the member's data as of the deletion and can be rebound. The severity changes to "
        "`info` when a recovery continues without the volume, or one day after the PVC is recreated.",
        _API_CHECK,
    )
)
def released_volumes(observation: StatefulSetObservation, _: StatefulSet) -> Iterator[RuleMatch]:
    for volume in _find_released_volumes(observation.report):
        name = volume["metadata"]["name"]
        claim = volume["spec"]["claimRef"]["name"]
        summary = f"volume {name} is Released and contains the data of the deleted PVC {claim}"
        if (volume["metadata"].get("annotations") or {}).get(ABANDONED_ANNOTATION):
            next_step = hint(
                "Recoveries no longer use this volume. When you are sure that you need none of its data, delete it:",
                ShellCommand(f"kubectl delete persistentvolume {name}"),
            )
            yield RuleMatch(summary, next_step, about=name, severity=Severity.INFO)
            continue
        successor = observation.report.claims.get(claim)
        yield RuleMatch(
            summary,
            hint(
                "Keep the volume until you have verified that the cluster is not missing any data. To check whether "
                "the volume is needed, run:",
                ShellCommand("etcd-dr recover assess"),
            ),
            about=name,
            severity=Severity.INFO
            if successor and observation.now - _metadata_time(successor) > _RECENT_PVC_AGE
            else Severity.WARNING,
        )


@rule.statefulset(
    FindingCode(
        "statefulset.claim_deleted",
        "critical",
        "A PVC is Terminating while etcd is still running normally.",
        "The PVC is removed when its pod is deleted. If the reclaim policy is Delete, the volume is deleted too. "
        "Take a snapshot first.",
        _API_CHECK,
    )
)
def claim_deleted(observation: StatefulSetObservation, _: StatefulSet) -> Iterator[RuleMatch]:
    for name, claim in sorted(observation.report.claims.items()):
        if "deletionTimestamp" in claim["metadata"] and (volume := claim["spec"].get("volumeName")):
            yield RuleMatch(
                f"PVC {name} is marked for deletion and will be removed when its pod is deleted",
                hint(
                    "Do not delete any pod yet. Set the volume's reclaim policy to Retain, and take a snapshot:",
                    ShellCommand(_retain_volumes_command(volume)),
                    ShellCommand("etcd-dr snapshot save"),
                    "Then replace the PVC. See `etcd-dr docs recover-etcd-in-pods/a-pvc-is-stuck-in-terminating`.",
                ),
                about=name,
            )


@host(
    FindingCode(
        "pod.claim_unseen",
        "warning",
        "The state of a member's data is unknown.",
        "The utility pod that inspects the PVC needs an image that the cluster can pull, and free capacity on the "
        "node. If the pod is only slow to start, run `etcd-dr doctor --timeout 2m`.",
        "A temporary utility pod that mounts the PVC read-only.",
    )
)
def claim_not_inspected(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    report = statefulset_report(node)
    if report is not None and node.etcd is not None and node.unknown_reason:
        events = report.kubectl("get", "events", "--sort-by=.lastTimestamp")
        yield RuleMatch(
            f"cannot inspect the member's data: {node.unknown_reason}",
            hint("Check the Kubernetes events:", ShellCommand(events)),
        )


@rule.statefulset(
    FindingCode(
        "statefulset.held",
        "warning",
        "A new pod stays SchedulingGated.",
        "A recovery or `etcd-dr recover block-pods` added a scheduling gate to the pod template. Finish the recovery, "
        "or run `etcd-dr recover unblock-pods`.",
        _API_CHECK,
    )
)
def scheduling_blocked(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    if statefulset.is_scheduling_blocked:
        yield RuleMatch(
            f"a recovery of {observation.report} has blocked pod scheduling, so a pod that is deleted "
            "will not start again",
            hint(
                "If a recovery is in progress, wait for it to finish or resume it. Check its status:",
                ShellCommand("etcd-dr recover status"),
                "If no recovery is in progress, unblock pod scheduling:",
                ShellCommand("etcd-dr recover unblock-pods"),
            ),
        )


@rule.statefulset(
    FindingCode(
        "pod.missing",
        "warning",
        "A member has no pod.",
        "With the OrderedReady policy, a pod is created only after the preceding pods are ready. Otherwise, check "
        "the StatefulSet's events for the cause.",
        _API_CHECK,
        may_be_transient=True,
    ),
    FindingCode(
        "pod.gated",
        "warning",
        "A pod is SchedulingGated.",
        "The tool that added the scheduling gate must remove it. Do not remove etcd-dr's gate manually, because the "
        "pod's PVC may be empty.",
        _API_CHECK,
    ),
    FindingCode(
        "pod.pending",
        "warning",
        "A pod is Pending, or its containers have not started.",
        "Check the pod's events for a missing node, volume or image. Do not modify or delete its PVC.",
        _API_CHECK,
        may_be_transient=True,
    ),
    FindingCode(
        "pod.crash_loop",
        "critical",
        "A pod is in CrashLoopBackOff.",
        "Check the log of the most recent container. Deleting the pod resets the back-off delay but does not fix "
        "the cause.",
        _API_CHECK,
    ),
    FindingCode(
        "pod.node_silent",
        "warning",
        "A pod is stuck in Terminating, or is not ready because its node has stopped posting status.",
        "Kubernetes does not create a replacement while the pod exists. Force-delete the pod only after you confirm "
        "that its node is powered off.",
        _API_CHECK,
    ),
)
def pod_states(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    for pod in observation.report.members if statefulset.replicas else ():
        if (problem := _diagnose_pod(observation.report, pod, now=observation.now)) is not None:
            yield problem


def _diagnose_pod(report: StatefulSetReport, name: str, *, now: datetime) -> RuleMatch | None:
    pod = report.pods.get(name)
    describe = report.kubectl("describe", "pod", name)
    if pod is None:
        is_ordered = report.statefulset is not None and report.statefulset.is_ordered and name != report.members[0]
        return RuleMatch(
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
    if node_problem := _diagnose_lost_node(report, pod, now=now):
        return node_problem
    if gates := [gate["name"] for gate in pod["spec"].get("schedulingGates") or ()]:
        recovery_hint = hint(
            "Do not remove the gate manually, because the pod's PVC may be empty. Check the status of the recovery:",
            ShellCommand("etcd-dr recover status"),
        )
        next_step = (
            recovery_hint
            if RECOVERY_GATE in gates
            else hint("Check which controller added the scheduling gate:", ShellCommand(describe))
        )
        return RuleMatch(
            singular_or_plural(
                len(gates),
                f"the pod is blocked by the scheduling gate {comma_separated(gates)}",
                f"the pod is blocked by the scheduling gates {comma_separated(gates)}",
            ),
            next_step,
            name,
            code="pod.gated",
        )
    status = pod.get("status", {})
    containers = [*(status.get("initContainerStatuses") or ()), *filter(None, [report.status(name)])]
    if crashing := next(filter(_is_crash_looping, containers), None):
        termination = crashing["state"].get("terminated") or crashing.get("lastState", {}).get("terminated", {})
        previous = ["--previous"] if "waiting" in crashing["state"] else []
        return RuleMatch(
            f"container {crashing['name']} keeps crashing (CrashLoopBackOff): "
            f"{termination.get('reason', 'Error')}, exit code {termination.get('exitCode')}",
            hint(
                "Check the container log for the cause:",
                ShellCommand(report.kubectl("logs", name, "-c", crashing["name"], *previous, "--tail=50")),
                "If the member's data is damaged, see `etcd-dr docs recover-etcd-in-pods`.",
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
        cause = min(waits, key=lambda wait: wait.get("reason") in _STARTUP_REASONS, default=status)
        detail = collapse_whitespace(": ".join(filter(None, (cause.get("reason"), cause.get("message")))))[
            :_MAX_MESSAGE_LENGTH
        ]
        phase = "Failed" if status.get("phase") == "Failed" else "Pending"
        summary = f"the pod is {phase}: {detail}" if detail else f"the pod is {phase}"
        return RuleMatch(
            summary,
            hint("Do not modify or delete the pod's PVC. Check the pod's events for details:", ShellCommand(describe)),
            name,
            code="pod.pending",
        )
    return None


def _is_crash_looping(container: Document) -> bool:
    """Return whether the container keeps crashing.

    The kubelet can report such a container as terminated instead of CrashLoopBackOff. Newer kubelets do so most of the
    time.
    """
    state = container.get("state", {})
    has_failed = bool(state.get("terminated", {}).get("exitCode")) and container.get("restartCount", 0) > 0
    return bool(has_failed or state.get("waiting", {}).get("reason") == "CrashLoopBackOff")


def _diagnose_lost_node(report: StatefulSetReport, pod: Document, *, now: datetime) -> RuleMatch | None:
    """Return a match if the pod is stuck in Terminating or its node is unresponsive, or None otherwise.

    A stuck pod is recognized by its `deletionTimestamp`, which marks the end of the grace period. An unresponsive node
    is recognized by the pod's conditions, because the node controller sets Ready to False but leaves ContainersReady
    unchanged.
    """
    name = pod["metadata"]["name"]
    node = pod["spec"].get("nodeName")
    conditions = {condition["type"]: condition["status"] for condition in pod.get("status", {}).get("conditions") or ()}
    is_terminating = "deletionTimestamp" in pod["metadata"]
    is_marked_not_ready = (conditions.get("Ready"), conditions.get("ContainersReady")) == ("False", "True")
    if node and is_terminating and now - _metadata_time(pod, "deletionTimestamp") > _TERMINATION_MARGIN:
        summary = (
            "the pod is stuck in Terminating (grace period expired "
            f"{format_time_ago(_metadata_time(pod, 'deletionTimestamp'), now=now)})"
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
        return RuleMatch(
            singular_or_plural(
                len(finalizers),
                f"{summary} and has the finalizer {comma_separated(finalizers)}",
                f"{summary} and has the finalizers {comma_separated(finalizers)}",
            ),
            next_step,
            name,
            code="pod.node_silent",
        )
    return RuleMatch(
        f"{summary} because node {node} has stopped reporting",
        hint(
            "etcd may still be running on the node and writing to its volume. Check the node and bring it back online:",
            ShellCommand(f"kubectl describe node {node}"),
            "Force-delete the pod only after you confirm that the machine is powered off. See "
            "`etcd-dr docs recover-etcd-in-pods`.",
        ),
        name,
        {"node": node},
        code="pod.node_silent",
    )


@rule.statefulset(
    FindingCode(
        "statefulset.no_volume",
        "warning",
        "etcd is empty after all pods were recreated.",
        "Data in the container file system or in an emptyDir is deleted with the pod. The StatefulSet needs "
        "volumeClaimTemplates, which cannot be added to an existing StatefulSet.",
        "The volumes that the pod template mounts at --data-dir and --wal-dir.",
    )
)
def no_volume(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    command = statefulset.command(statefulset.pod_name(0), observation.report.values)
    flags = parse_flags(command.arguments)
    variables = command.environment
    directories = (
        flags.get(flag) or variables.get(f"ETCD_{flag.upper().replace('-', '_')}", "")
        for flag in ("data-dir", "wal-dir")
    )
    is_known = not (command.uncertainty or "config-file" in flags or "ETCD_CONFIG_FILE" in variables)
    paths = [path for path in directories if is_known and path.startswith("/")]
    volumes = statefulset.template["spec"].get("volumes") or ()
    persistent_volumes = {
        volume["name"]
        for volume in volumes
        if not volume.keys() & (_EPHEMERAL_VOLUME_TYPES | {"secret", "configMap", "projected"})
    }
    persistent_volumes |= statefulset.pvc_names("").keys()
    ephemeral_paths = [
        path for path in paths if (statefulset.mount_for_path(path) or {}).get("name") not in persistent_volumes
    ]
    if ephemeral_paths or not persistent_volumes:
        yield RuleMatch(
            f"the etcd data{f' in {comma_separated(ephemeral_paths)}' if ephemeral_paths else ''} is not on a "
            "persistent volume and will be lost when the pod is deleted",
            hint(
                "Do not restart any pod. Take a snapshot now:",
                ShellCommand("etcd-dr snapshot save"),
                "Then stop the clients, take another snapshot, and reinstall the StatefulSet with "
                "volumeClaimTemplates. Finally, restore the snapshot:",
                ShellCommand("etcd-dr restore"),
            ),
        )


@rule.statefulset(
    FindingCode(
        "statefulset.reclaim_delete",
        "warning",
        "Deleting a PVC or the namespace also deletes the data.",
        "With the Retain policy, the volume is kept and can be bound again in seconds. New volumes inherit the "
        "reclaim policy of their StorageClass.",
        _API_CHECK,
    )
)
def reclaim_delete(observation: StatefulSetObservation, _: StatefulSet) -> Iterator[RuleMatch]:
    volumes = observation.report.volumes.value or ()
    if names := [
        volume["metadata"]["name"]
        for volume in volumes
        if volume["spec"].get("persistentVolumeReclaimPolicy") != "Retain"
    ]:
        yield RuleMatch(
            f"the reclaim policy is Delete for {len(names)} of {format_count(len(volumes), 'volume')}, so deleting a "
            "PVC "
            "also deletes its volume",
            hint("Set the reclaim policy to Retain:", ShellCommand(_retain_volumes_command(*names))),
            evidence={"volumes": comma_separated(names)},
        )


@rule.statefulset(
    FindingCode(
        "statefulset.deletes_claims",
        "warning",
        "etcd is empty after the StatefulSet is reinstalled, or scaled to 0 and back up.",
        "In persistentVolumeClaimRetentionPolicy, set whenScaled and whenDeleted to Retain.",
        _API_CHECK,
    )
)
def deletes_claims(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    policy = statefulset.spec.get("persistentVolumeClaimRetentionPolicy") or {}
    for key, when in (("whenScaled", "scaled down"), ("whenDeleted", "deleted")):
        if policy.get(key) == "Delete" and statefulset.pvc_names(""):
            yield RuleMatch(
                f"the PVCs will be deleted if {observation.report} is {when} ({key}: Delete)",
                hint(
                    "Set the retention policy to Retain. This does not restart any pod:",
                    ShellCommand(_retain_claims_command(observation.report, key)),
                    _UPDATE_SOURCE_HINT,
                ),
                about=key,
            )


@rule.statefulset(
    FindingCode(
        "statefulset.ordered_probe",
        "warning",
        "After all pods were stopped, the first pod never becomes ready.",
        "The first pod is not ready without quorum, and the other pods are not created until it is ready. "
        "podManagementPolicy is immutable, so recreate the StatefulSet with the Parallel policy. The new "
        "StatefulSet adopts the running pods.",
        "podManagementPolicy, and the readiness and startup probes.",
    )
)
def ordered_probe(observation: StatefulSetObservation, statefulset: StatefulSet) -> Iterator[RuleMatch]:
    probes = [
        kind for kind in ("readinessProbe", "startupProbe") if _requires_quorum(statefulset.container.get(kind) or {})
    ]
    if statefulset.is_ordered and statefulset.replicas > 1 and probes:
        kubectl = observation.report.kubectl
        file = f"{statefulset.name}-parallel.yaml"
        parallel = _spec_patch(podManagementPolicy="Parallel")
        # PVCs owned by the StatefulSet are orphaned together with the pods. Setting Retain first prevents the
        # controller from adopting them again in the meantime.
        owns_claims = (statefulset.spec.get("persistentVolumeClaimRetentionPolicy") or {}).get(
            "whenDeleted"
        ) == "Delete"
        prefix = f"{_retain_claims_command(observation.report, 'whenDeleted')} && " if owns_claims else ""
        export = kubectl("patch", "statefulset", statefulset.name, "--dry-run=client", "-o", "yaml", "-p", parallel)
        delete = kubectl("delete", "statefulset", statefulset.name, "--cascade=orphan")
        create = kubectl("create", "-f", file)
        yield RuleMatch(
            f"{observation.report} cannot restart after losing all pods, because podManagementPolicy is "
            f"OrderedReady and the {probes[0]} requires quorum",
            hint(
                "Recreate the StatefulSet with podManagementPolicy Parallel. The pods and PVCs are not affected:",
                ShellCommand(f"{prefix}(set -C; {export} > {file}) && {delete} && {create}"),
                _UPDATE_SOURCE_HINT,
            ),
        )


def _requires_quorum(probe: Document) -> bool:
    """Return whether the probe performs a linearizable read, which fails without quorum.

    Such probes include /readyz, /health and `etcdctl endpoint health` (used by Bitnami's healthcheck.sh).
    """
    path, _, query = probe.get("httpGet", {}).get("path", "").partition("?")
    if path in ("/readyz", "/readyz/linearizable_read", "/health"):
        return "serializable=true" not in query and "exclude=linearizable_read" not in query
    command = " ".join(probe.get("exec", {}).get("command") or ())
    return "endpoint health" in command or "/scripts/etcd/healthcheck.sh" in command


@rule.statefulset(
    FindingCode(
        "statefulset.disaster_recovery",
        "warning",
        "After all pods restart, etcd contains the data of an old snapshot.",
        "If most members are unreachable, the Bitnami startup script deletes the member's data and restores the "
        "chart's latest snapshot. The script does this even if the data is intact. Disable this feature while the "
        "cluster is healthy.",
        "ETCD_DISASTER_RECOVERY in the pod template.",
    )
)
def disaster_recovery(observation: StatefulSetObservation, _: StatefulSet) -> Iterator[RuleMatch]:
    if DISASTER_RECOVERY.is_in_template(observation.report):
        yield RuleMatch(
            f"{DISASTER_RECOVERY.title} {DISASTER_RECOVERY.harm}",
            hint(
                "Disable the feature. This does not restart any pod:",
                ShellCommand(DISASTER_RECOVERY.disable_command(observation.report)),
                "Roll out the change to the pods only while all members are healthy:",
                ShellCommand(rolling_update_command(observation.report)),
                "When you no longer need the snapshots in the chart's snapshot PVC, also set "
                "disasterRecovery.enabled=false in the chart values.",
            ),
        )
