"""The recovery steps that return a node's control plane to the version of the restore point.

A manifest can contain credentials, and a plan is stored unencrypted. The plan therefore has only digests. The manifests
are staged on the node before anything stops, so the later steps and an abort need neither the store nor the key.
"""

from __future__ import annotations

import posixpath

from etcd_dr.domain.kubeadm.former_manifests import choose_manifests
from etcd_dr.domain.kubeadm.kubelet_advice import KUBELET_NEWER, is_newer
from etcd_dr.domain.kubeadm.steps import AwaitApiServer, StageManifests, SwitchManifests, VerifyVersions
from etcd_dr.domain.kubernetes_version import image_version, minor_release, parse_version
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD
from etcd_dr.domain.recovery.checks.version_advice import KUBELET_VERSION
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.errors import NodeFault, SnapshotNotFound
from etcd_dr.workflows.kubeadm.api_server import ApiServerInaccessible, open_api_server
from etcd_dr.workflows.nodes.examine_setup import examine_setup
from etcd_dr.workflows.recovery.planning.version_survey import read_restored_control_plane
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_steps import trusted_snapshots

_MAX_MANIFEST_BYTES = 1 << 20
_START_AGAIN = "Abort this recovery, and start again."


def stage_manifests(step: StageManifests, execution: RecoveryExecution) -> StepFacts:
    deadline = execution.limits.node_deadline
    snapshot_id = execution.plan.facts.snapshot_id
    snapshot = next((s for s in trusted_snapshots(execution) if s.summary.id == snapshot_id), None)
    if snapshot is None:
        raise SnapshotNotFound("the snapshot no longer exists", subject=snapshot_id)
    installation = execution.kubelet_node(step.node).read_installation(deadline=deadline)
    _check_kubelet(step, installation.kubelet_version, execution)
    restored = read_restored_control_plane(snapshot, execution)
    manifests = choose_manifests(step.node, list(step.digests), installation, restored)
    switches = (s for s in execution.plan.steps if isinstance(s, SwitchManifests) and s.node == step.node)
    switched = {file for switch in switches for file in switch.files.values()}
    for path, manifest in manifests.items():
        file = posixpath.basename(path)
        if manifest.digest != step.digests[path] or (manifest.source and file not in switched):
            raise NodeFault(
                f"{path} or its backup has changed since the plan was created",
                subject=step.node,
                next_step=f"Make sure that no upgrade is still running. {_START_AGAIN}",
            )
        execution.node(step.node).put_file(_staged_path(step, file), manifest.body, mode=0o600, deadline=deadline)
    return {}


def _check_kubelet(step: StageManifests, version: str, execution: RecoveryExecution) -> None:
    """Raise NodeFault if the kubelet is too new, unless the user has confirmed a plan that warns of newer kubelets."""
    plan = execution.plan
    is_accepted = KUBELET_NEWER in plan.ignored_checks or any(d.code == KUBELET_VERSION for d in plan.surroundings)
    if is_newer(version, step.version) and not is_accepted:
        raise NodeFault(
            f"kubelet {version} would be newer than {API_SERVER} {step.version}",
            subject=step.node,
            next_step="Stop any upgrade that is still running, and downgrade the kubelet. Then resume the recovery.",
        )


def switch_manifests(step: SwitchManifests, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    deadline = execution.limits.node_deadline
    _stop_pods(step, execution)
    for file in step.files.values():
        body = node.read_file(_staged_path(step, file), limit_bytes=_MAX_MANIFEST_BYTES, deadline=deadline)
        if body is None:
            raise NodeFault(f"{_staged_path(step, file)} was deleted", subject=step.node, next_step=_START_AGAIN)
        path = f"{step.directory}/{file}"
        node.replace_file(path, body, mode=0o600, recovery_id=execution.recovery_id, deadline=deadline)
    return {}


def revert_manifests(step: SwitchManifests, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    _stop_pods(step, execution)
    for file in step.files.values():
        path = f"{step.directory}/{file}"
        node.revert_file(path, recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {}


def _staged_path(step: StageManifests | SwitchManifests, file: str) -> str:
    return f"{step.directory}/{file}.staged"


def _stop_pods(step: SwitchManifests, execution: RecoveryExecution) -> None:
    """Make sure that the manifests are in the recovery's directory. A user may have moved them back."""
    deadline = execution.limits.node_deadline
    if step.files.keys() - {ETCD}:
        execution.fencing_node(step.node).fence_writers(recovery_id=execution.recovery_id, deadline=deadline)
    if ETCD in step.files:
        execution.node(step.node).stop_etcd(recovery_id=execution.recovery_id, deadline=deadline)


def verify_versions(step: VerifyVersions, execution: RecoveryExecution) -> StepFacts:
    """Check the node itself, because the restored mirror pods show the old version whatever is running."""
    execution.retry(lambda: _check_containers(step, execution), seconds=step.deadline_seconds)
    awaited = execution.facts_of(AwaitApiServer, node=step.node)
    if awaited is None or awaited.get("not_asked"):
        return {}
    try:
        with open_api_server(step.node, execution, seconds=step.deadline_seconds) as poller:
            version = parse_version(poller.poll(lambda server: server.version(deadline=execution.limits.call_deadline)))
    except ApiServerInaccessible:
        return {}
    if minor_release(version) != minor_release(step.versions[API_SERVER]):
        raise NodeFault(
            f"{API_SERVER} reports version {version}, but its image has the tag {step.versions[API_SERVER]}",
            subject=step.node,
            next_step="Check the image, and check that no other API server is running on the node.",
        )
    return {"version": version}


def _check_containers(step: VerifyVersions, execution: RecoveryExecution) -> None:
    for report in examine_setup(execution.ports.control_plane, [step.node]):
        if report.failure is not None:
            raise ConditionNotMet(f"cannot inspect {step.node}: {report.failure.message}")
        for component, version in step.versions.items():
            images = [pod.image for pod in report.manifests.value or () if pod.program == component]
            if version not in map(image_version, images):
                raise ConditionNotMet(f"{step.node} has no manifest for {component} {version}")
            containers = report.containers.value
            if containers is not None and not any(c.name == component and c.is_running for c in containers):
                raise ConditionNotMet(f"{component} {version} is not running on {step.node}")
