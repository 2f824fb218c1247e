"""Collects the files that blank machines receive, and checks that they fit the cluster and each machine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from pathlib import Path

from etcd_dr.domain.kubeadm.copied_files import find_interfaces, find_named_hosts
from etcd_dr.domain.kubeadm.hardening import describe_external_ca
from etcd_dr.domain.kubeadm.manifest_edits import with_encryption_config
from etcd_dr.domain.kubeadm.reprovision_files import (
    API_SERVER_MANIFEST,
    KUBEADM_MANIFESTS,
)
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.recovery.checks.blockers import with_override
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.errors import NodeFault, RecoveryError
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.workflows.kubeadm.access import (
    Files,
    admit_stored_files,
    as_control_plane_files,
    kubeadm_node,
    read_stored_files,
    shared_files,
    warn_of_unsigned_pods,
    with_files_of_node,
)
from etcd_dr.workflows.kubeadm.kms_check import KmsResult
from etcd_dr.workflows.kubeadm.reprovision_check import check_reprovision_files
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_DEVICES = "/sys/class/net"
USUAL_ENCRYPTION_CONFIG = "/etc/kubernetes/enc/enc.yaml"
"""The path in the Kubernetes documentation. It is assumed if neither a manifest nor kubeadm's settings name a path."""


def read_files_without_donor(step: CheckMachines, execution: RecoveryExecution) -> Files:
    """Return the stored files. The user may have put an EncryptionConfiguration or static pods on the first machine."""
    files = read_stored_files(execution)
    selection, shared = shared_files(files)
    # Each member's environment file is generated later, at the path of the stored one.
    environment_files = selection.etcd_service.environment_files if selection.etcd_service is not None else ()
    admit_stored_files(execution, step.first_node, {**shared, **{p: files[p] for p in environment_files if p in files}})
    warn_of_unsigned_pods(execution, selection.other_manifests)
    check_own_files(step.first_node, [path for path in selection.identity if path in shared], shared, execution)
    path = selection.encryption_config or USUAL_ENCRYPTION_CONFIG
    node = kubeadm_node(execution, step.first_node)
    return {**files, **node.read_files([path, *selection.other_manifests], deadline=execution.limits.node_deadline)}


def complete_stored_files(
    step: CheckMachines, execution: RecoveryExecution, files: Files, generated: Mapping[str, bytes], kms: KmsResult
) -> tuple[Files, dict[str, bytes]]:
    """Add the files that the user has put on the first machine. Return all files, and the old manifests.

    A manifest that is not stored is assumed to have had no edits, except for encryption at rest.
    """
    old_manifests = {path: files[path].body for path in KUBEADM_MANIFESTS if path in files}
    encryption_config = shared_files(files)[0].encryption_config
    api_server = generated[API_SERVER_MANIFEST]
    is_unconfigured = API_SERVER_MANIFEST not in files and b"--encryption-provider-config=" not in api_server
    if encryption_config is not None and is_unconfigured:
        sockets = [provider.socket for provider in kms.providers]
        old_manifests[API_SERVER_MANIFEST] = with_encryption_config(api_server, encryption_config, kms_sockets=sockets)
    manifests = {path: MachineFile(0o600, body) for path, body in {**generated, **old_manifests}.items()}
    return with_files_of_node(execution, step.first_node, {**files, **manifests}), old_manifests


def verify_files(
    step: CheckMachines, execution: RecoveryExecution, files: Files, database: Path, kms: KmsResult
) -> list[str]:
    """Check that the files fit the data. Return the certificates of the external CAs that the user lets kubeadm replace."""
    selection, _ = shared_files(files)
    if step.donor and selection.absent_ca_keys:
        raise RecoveryError(
            f"cannot issue certificates for the new machines: {step.donor} lacks {', '.join(selection.absent_ca_keys)}",
            next_step=f"If the keys were deleted, copy them to {step.donor}. If the cluster uses an external CA, join "
            "the machines yourself. See `etcd-dr docs hardened-clusters`.",
        )
    source = step.donor or "the backup"
    if missing := [*selection.missing_referenced, *(selection.missing_identity if step.donor else ())]:
        raise RecoveryError(
            f"the control plane needs files that {source} does not have: {', '.join(missing)}",
            next_step=f"Copy these files to {step.first_node}.",
        )
    if step.donor:
        return []  # The donor's own control plane uses these files.

    problems = check_reprovision_files(
        database, as_control_plane_files(files), read_keys=kms.read_keys, context=execution.context
    )
    for problem in problems:
        if problem.code == ReprovisionCode.SECRETS_UNREADABLE or (
            problem.code == ReprovisionCode.KMS and not kms.providers
        ):
            path = selection.encryption_config or USUAL_ENCRYPTION_CONFIG
            raise RecoveryError(
                problem.summary, next_step=f"Copy the cluster's EncryptionConfiguration to {path} on {step.first_node}."
            )
        if problem.code in (ReprovisionCode.CA_MISMATCH, ReprovisionCode.KEY_MISMATCH):
            raise RecoveryError(
                f"the keys do not belong to this cluster: {problem.summary}",
                next_step=f"If you have copied keys to {step.first_node}, remove or correct them. Otherwise, restore "
                "another snapshot.",
            )
    reported = (path for problem in problems if problem.code == ReprovisionCode.EXTERNAL_CA for path in problem.paths)
    if keys := sorted({*selection.absent_ca_keys, *reported}):
        CheckResults(raises=True).add(with_override(describe_external_ca(keys, step.first_node), execution.plan))
    return [f"{path.removesuffix('.key')}.crt" for path in keys]


def check_own_files(node: str, paths: Sequence[str], shared: Files, execution: RecoveryExecution) -> None:
    """Check that a machine has no file at `paths` other than the cluster's, because its files are never overwritten."""
    for path, file in kubeadm_node(execution, node).read_files(paths, deadline=execution.limits.node_deadline).items():
        if path not in shared or file.body.strip() != shared[path].body.strip():
            raise NodeFault(
                f"the machine has its own {path}, which is not one of the cluster's files",
                subject=node,
                next_step="Check the address, because the file may belong to another cluster. If the file is left "
                "over, move it away.",
            )


def find_unadapted_files(
    machine: KubeadmMachine, files: Files, execution: RecoveryExecution, *, lost_hosts: Set[str], source_hosts: Set[str]
) -> list[str]:
    """Describe the files that would give `machine` the settings of a lost machine, or of the one they are copied from.

    A file that the machine already has is not copied, so it is not checked.
    """
    selection, shared = shared_files(files)
    bodies = {path: file.body for path, file in shared.items() if path != selection.encryption_config}
    other_hosts = (lost_hosts | source_hosts) - {machine.name, machine.address}
    interfaces = {path: find_interfaces(path, body) for path, body in bodies.items()}
    devices = [f"{_DEVICES}/{name}" for names in interfaces.values() for name in names]
    node = kubeadm_node(execution, machine.node)
    existing = node.find_existing([*bodies, *devices], deadline=execution.limits.node_deadline)
    problems = []
    for path, body in bodies.items():
        names = find_named_hosts(path, body, other_hosts, lost_hosts=lost_hosts)
        names += (f"the missing interface {name}" for name in interfaces[path] if f"{_DEVICES}/{name}" not in existing)
        if names and path not in existing:
            problems.append(f"{path} on {machine.node} would name {', '.join(names)}")
    return problems
