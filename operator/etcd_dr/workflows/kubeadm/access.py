"""The inputs that the kubeadm steps share: the machines in the plan, the Kubernetes API and the cluster's files."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from etcd_dr.domain.kubeadm.kubelet_patch import fit_overrides
from etcd_dr.domain.kubeadm.kubelet_settings import CRICTL_CONFIG, KubeletSettings, MachineKubelet
from etcd_dr.domain.kubeadm.reprovision_files import ReprovisionFiles, find_needed_paths, select_reprovision_files
from etcd_dr.domain.kubeadm.serving_certificates import SIGNING_REQUESTS, find_waiting_kubelets
from etcd_dr.domain.kubeadm.settings import SETTINGS_CONFIG_MAPS, KubeadmSettings, NodeRegistration
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.snapshots.control_plane_files import LOCAL, ControlPlaneFile, parse_name
from etcd_dr.domain.snapshots.file_admission import is_signed_by_author
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import KubernetesError, NodeUnreachable, RecoveryError, SnapshotNotFound
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.ports.kubeadm import KubeadmNode, MachineFile
from etcd_dr.ports.kubernetes import ApiServer, ClusterObjects
from etcd_dr.workflows.control_plane_files import read_control_plane_files
from etcd_dr.workflows.kubeadm.api_server import ApiServerInaccessible, open_api_server
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, missing_requirement_error
from etcd_dr.workflows.recovery.steps.node_steps import trusted_snapshots
from etcd_dr.workflows.recovery.steps.stored_files import FileGate, describe_rejected_files

CONFIG_FILE = "kubeadm.yaml"
KUBEADM_SECONDS = 1200.0
"""The timeout for one kubeadm command. kubeadm has its own timeouts of up to five minutes for each wait."""

ResultT = TypeVar("ResultT")
Files = Mapping[str, MachineFile]


def planned_setup(execution: RecoveryExecution) -> CheckMachines:
    return next(step for step in execution.plan.steps if isinstance(step, CheckMachines))


def checked_facts(execution: RecoveryExecution) -> StepFacts:
    """Return the results of `CheckMachines`. If an earlier release ran that step, some are missing."""
    return execution.facts_of(CheckMachines) or {}


def checked_list(execution: RecoveryExecution, name: str) -> list[str]:
    return str(checked_facts(execution).get(name) or "").splitlines()


def registration_of(execution: RecoveryExecution, node: str) -> NodeRegistration:
    registrations = json.loads(str(checked_facts(execution).get("registrations") or "{}"))
    default = {"name": planned_setup(execution).machine(node).name}
    return NodeRegistration.model_validate(registrations.get(node, default))


def registered_machines(execution: RecoveryExecution) -> dict[str, KubeadmMachine]:
    """Return the planned machines with the names of their Nodes, which can differ from those of their members."""
    return {
        machine.node: machine.model_copy(update={"name": registration_of(execution, machine.node).name})
        for machine in planned_setup(execution).machines
    }


def fit_kubelet(
    execution: RecoveryExecution, machine: KubeadmMachine, settings: KubeletSettings, *, old_hosts: Collection[str]
) -> MachineKubelet:
    node = kubeadm_node(execution, machine.node)
    deadline = execution.limits.node_deadline
    crictl_config = b"".join(file.body for file in node.read_files([CRICTL_CONFIG], deadline=deadline).values())
    existing = node.find_existing(settings.paths(crictl_config), deadline=deadline)
    registration, dropped_flags = settings.for_machine(
        machine.name, machine.address, old_hosts=old_hosts, existing=existing, crictl_config=crictl_config
    )
    patch, dropped_fields = fit_overrides(settings.config, machine.address, existing=existing)
    return MachineKubelet(registration, patch, [*dropped_flags, *dropped_fields])


def read_waiting_kubelets(execution: RecoveryExecution, objects: ClusterObjects, *, since: int) -> StepFacts:
    """Return the facts for `serving_certificate_tasks`. `since` is the restored revision."""
    names = checked_list(execution, "serving_certificate_nodes")
    if not names:
        return {}
    requests: Sequence[StoredObject] = ()
    with suppress(KubernetesError):  # The report then names only the nodes.
        requests = objects.list_objects(SIGNING_REQUESTS, deadline=execution.limits.call_deadline)
    return find_waiting_kubelets(names, requests, since=since)


def run_kubeadm(execution: RecoveryExecution, node: str, *arguments: str) -> str:
    runner = kubeadm_node(execution, node)
    return runner.run_kubeadm(*arguments, recovery_id=execution.recovery_id, deadline=KUBEADM_SECONDS)


def call_api(execution: RecoveryExecution, call: Callable[[ClusterObjects], ResultT]) -> ResultT:
    return call_server(execution, lambda server: call(server.objects))


def call_server(execution: RecoveryExecution, call: Callable[[ApiServer], ResultT]) -> ResultT:
    """Call the API server of the first node, and retry until the call succeeds."""
    node = planned_setup(execution).first_node
    try:
        with open_api_server(node, execution, seconds=execution.limits.node_deadline) as poller:
            return poller.poll(call)
    except ApiServerInaccessible as reason:
        raise NodeUnreachable(
            f"cannot use the Kubernetes API: {reason}",
            next_step="Allow connections from this machine to the node's API server, or resume the recovery on the node.",
        ) from reason


def read_live_settings(execution: RecoveryExecution) -> KubeadmSettings:
    deadline = execution.limits.call_deadline
    return KubeadmSettings.parse(
        call_api(
            execution,
            lambda objects: {name: objects.config_map(name, deadline=deadline) for name in SETTINGS_CONFIG_MAPS},
        )
    )


def _files_snapshot(execution: RecoveryExecution) -> Snapshot:
    snapshot_id = planned_setup(execution).files_snapshot_id
    snapshot = next((stored for stored in trusted_snapshots(execution) if str(stored.id) == snapshot_id), None)
    if snapshot is None:
        raise SnapshotNotFound("the snapshot with the control-plane files no longer exists", subject=snapshot_id)
    return snapshot


def admit_stored_files(execution: RecoveryExecution, node: str, files: Files) -> Files:
    """Return the files to write to a blank machine. Raises RecoveryError if a required file is missing and rejected."""
    snapshot = _files_snapshot(execution)
    gate = FileGate(execution.node(node), execution.ports.tools, execution.ports.chosen_files, is_blank=True)
    modes = {path: gate.admit(snapshot, path, file.body, file.mode) for path, file in files.items()}
    rejected = {path for path, mode in modes.items() if mode is None}
    if rejected:
        rejected -= kubeadm_node(execution, node).find_existing(rejected, deadline=execution.limits.node_deadline)
    if rejected:
        raise RecoveryError(
            describe_rejected_files(node, rejected),
            next_step=hint(
                "The stored manifests or etcd's unit need these files. Download and check them:",
                ShellCommand(f"etcd-dr snapshot download {snapshot.id} --control-plane-files DIRECTORY"),
                f"If they are yours, copy them to {node}, or start the restore again with"
                f"{format_flags({'--restore-file': sorted(rejected)})}",
            ),
        )
    return {path: MachineFile(mode, files[path].body) for path, mode in modes.items() if mode is not None}


def warn_of_unsigned_pods(execution: RecoveryExecution, manifests: Collection[str]) -> None:
    """Name the additional static pods. They can be the API's load balancer, so they are installed anyway."""
    if manifests and not is_signed_by_author(_files_snapshot(execution)):
        paths = escape_unprintable(", ".join(manifests))
        execution.ports.warn(f"the new machines get these static pods from an unsigned snapshot: {paths}")


def read_stored_files(execution: RecoveryExecution) -> Files:
    """Return the control-plane files of the planned snapshot. If several nodes have a path, one version is chosen."""
    snapshot = _files_snapshot(execution)
    if snapshot.manifest.control_plane_files is None:
        return {}
    decoder = execution.ports.tools.decoder
    stored = read_control_plane_files(
        execution.archive(), snapshot.id, snapshot.manifest.control_plane_files, decoder=decoder
    )
    selection = select_reprovision_files(stored)
    files = {parse_name(file.name)[1]: file for file in stored} | {
        **selection.optional,
        **selection.identity,
        **selection.referenced,
        **selection.other_manifests,
        **selection.kubeadm_manifests,
    }
    unselected_keys = set(selection.missing_identity)  # They would come from a node with another identity.
    return {path: MachineFile(file.mode, file.body) for path, file in files.items() if path not in unselected_keys}


def read_node_files(execution: RecoveryExecution, name: str) -> Files:
    """Return a node's static pod manifests, and the keys and files that they need."""
    manifests = kubeadm_node(execution, name).read_static_pods(deadline=execution.limits.node_deadline)
    return with_files_of_node(execution, name, manifests)


def with_files_of_node(execution: RecoveryExecution, name: str, files: Files) -> Files:
    """Read the files that the manifests in `files` need from a node. The node's versions take precedence."""
    node = kubeadm_node(execution, name)
    requested: set[str] = set()
    while True:
        needed = find_needed_paths({path: file.body for path, file in files.items()})
        paths = {*needed.identity, *needed.referenced, *(needed.optional - files.keys())} - requested
        if not paths:
            return files
        requested |= paths
        files = {**files, **node.read_files(sorted(paths), deadline=execution.limits.node_deadline)}


def as_control_plane_files(files: Files) -> list[ControlPlaneFile]:
    return [ControlPlaneFile(f"{LOCAL}{path}", file.mode, file.body) for path, file in files.items()]


def shared_files(files: Files) -> tuple[ReprovisionFiles, Files]:
    """Return the selection for reprovisioning, and the files that every new machine gets.

    kubeadm cannot use a certificate without its key, or a key without its certificate. It creates a new pair instead.
    """
    selection = select_reprovision_files(as_control_plane_files(files))
    incomplete = {path.rpartition(".")[0] for path in selection.missing_identity}
    identity = [path for path in selection.identity if path.rpartition(".")[0] not in incomplete]
    paths = [*identity, *selection.referenced, *selection.other_manifests]
    if (service := selection.etcd_service) is not None:
        paths += (*service.unit_files, *service.authority_files)
    return selection, {path: files[path] for path in paths}


def kubeadm_node(execution: RecoveryExecution, name: str) -> KubeadmNode:
    node = execution.node(name)
    if not isinstance(node, KubeadmNode):
        raise missing_requirement_error(KubeadmNode)
    return node
