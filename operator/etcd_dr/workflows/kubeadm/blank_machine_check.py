"""The recovery step that checks blank machines before kubeadm sets them up.

1. Test the KMS plugins, which also supply the keys for the next step.
2. Read kubeadm's settings, the Nodes and the webhooks from the recovered data, or from the API of a running cluster.
3. Let kubeadm check each machine, and generate its manifests in a dry run.
4. Collect the cluster's files from a surviving node or from the store, and verify them.
5. Save the configuration and the patches for each machine in its work directory, where later steps use them.

Nothing else on the machines changes, except that images are pulled and that a KMS plugin's pod runs briefly.
"""

from __future__ import annotations

import json
import posixpath
import ssl
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from etcd_dr.concurrency import run_all
from etcd_dr.domain.kubeadm import machine_requirements
from etcd_dr.domain.kubeadm.copied_files import find_mount_points, is_haproxy_config
from etcd_dr.domain.kubeadm.kubelet_settings import KubeletSettings, MachineKubelet
from etcd_dr.domain.kubeadm.machine_findings import describe_machines
from etcd_dr.domain.kubeadm.manifest_edits import (
    ManifestEdits,
    api_server_address,
    drop_timeout_edits,
    find_edits,
    with_signing_key,
)
from etcd_dr.domain.kubeadm.reprovision_files import (
    API_SERVER_MANIFEST,
    CONTROLLER_MANAGER_MANIFEST,
    ETCD_MANIFEST,
    KUBEADM_MANIFESTS,
)
from etcd_dr.domain.kubeadm.settings import (
    PATCHES_DIRECTORY,
    KubeadmSettings,
    NodeRegistration,
    endpoint_host,
)
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.nodes.kubernetes_paths import CONTROL_PLANE_COMPONENTS, MANIFESTS_DIRECTORY
from etcd_dr.domain.nodes.node_objects import NodeObject, find_old_nodes
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.errors import NodeFault
from etcd_dr.hints import hint
from etcd_dr.workflows.kubeadm.access import (
    CONFIG_FILE,
    Files,
    fit_kubelet,
    kubeadm_node,
    read_node_files,
    run_kubeadm,
    shared_files,
)
from etcd_dr.workflows.kubeadm.blueprint import Blueprint
from etcd_dr.workflows.kubeadm.cluster_reader import ClusterReader
from etcd_dr.workflows.kubeadm.kms_check import check_kms_plugins
from etcd_dr.workflows.kubeadm.lost_nodes import describe_nodes
from etcd_dr.workflows.kubeadm.machine_files import (
    check_own_files,
    complete_stored_files,
    find_unadapted_files,
    read_files_without_donor,
    verify_files,
)
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.source_data import database_for_checks

_DRY_RUN_DIRECTORY = "dry-run"
_DRY_RUNS = [("phase", "etcd", "local"), ("phase", "control-plane", "all")]
# kubeadm 1.25 has no dry run of the etcd phase alone. A dry run of all local phases also generates keys, which is slow.
_API_PHASES = "upload-config,upload-certs,mark-control-plane,bootstrap-token,kubelet-finalize,addon"
_DRY_RUNS_IN_1_25 = [(f"--skip-phases=preflight,{_API_PHASES}",)]


@dataclass(frozen=True, slots=True)
class _CheckedMachine:
    """`manifests` are those that kubeadm generates for the machine, by their paths."""

    machine: KubeadmMachine
    kubelet: MachineKubelet
    manifests: Mapping[str, bytes]


def check_machines(step: CheckMachines, execution: RecoveryExecution) -> StepFacts:
    facts = inspect_machines(step, execution)
    checks = CheckResults(raises=True)
    checks.add(*describe_machines(facts, execution.plan, can_ask=False))
    for warning in checks.warnings:
        execution.ports.warn(hint(warning.headline, warning.next_step))
    return facts


def inspect_machines(step: CheckMachines, execution: RecoveryExecution) -> StepFacts:
    """Run the checks. The problems that the user can overrule are only recorded, for `describe_machines`."""
    files = read_node_files(execution, step.donor) if step.donor else read_files_without_donor(step, execution)
    database = database_for_checks(execution)
    original = shared_files(files)[0]
    kms = check_kms_plugins(step, execution, files, database)
    reader = ClusterReader(execution, original, database, kms)
    settings, records = reader.read_cluster()
    blueprint = _make_blueprint(step, settings, records.nodes, files)
    step = blueprint.step
    machine_requirements.check_platform(execution.plan.platform, settings)
    machine_requirements.check_names(step, records.nodes)

    limit = execution.limits.parallel_steps
    machines = run_all(lambda machine: _check_machine(machine, blueprint, execution), step.machines, limit=limit)
    old_manifests = {path: files[path].body for path in KUBEADM_MANIFESTS if path in files}
    if not step.donor:
        files, old_manifests = complete_stored_files(step, execution, files, machines[0].manifests, kms)
        if not kms.providers:  # Without a stored manifest, only kubeadm's settings name the EncryptionConfiguration.
            kms = check_kms_plugins(step, execution, files, database)
    selection, shared = shared_files(files)
    replaced_authorities = verify_files(step, execution, files, database, kms)
    ca_key = f"{selection.certificates_directory}/ca.key"
    enables_signing = ca_key in original.external_keys and ca_key in original.missing_identity
    if enables_signing:
        old_manifests[CONTROLLER_MANAGER_MANIFEST] = with_signing_key(
            old_manifests[CONTROLLER_MANAGER_MANIFEST], selection.certificates_directory
        )
    key_paths = [*selection.identity, *selection.missing_identity, *filter(None, [selection.encryption_config])]
    if (service := blueprint.etcd_service) is not None:
        key_paths += (*service.authority_files, *service.environment_files)
    source_hosts = _find_source_hosts(blueprint, records.nodes)

    def finish(checked: _CheckedMachine) -> tuple[dict[str, ManifestEdits], list[str]]:
        check_own_files(checked.machine.node, key_paths, shared, execution)
        unadapted = find_unadapted_files(
            checked.machine, files, execution, lost_hosts=blueprint.lost_hosts, source_hosts=source_hosts
        )
        return _save_patches(checked, old_manifests, blueprint, execution), unadapted

    results = run_all(finish, machines, limit=limit)
    edits = results[0][0]
    directory = f"{selection.certificates_directory}/"
    new_keys = [path for path in (*selection.identity, *selection.missing_identity) if path not in shared]
    manifests = [files[path].body for path in (*selection.kubeadm_manifests, *selection.other_manifests)]
    directories, log_files = find_mount_points(manifests)
    return {
        "kubernetes_version": settings.kubernetes_version,
        "old_endpoint": settings.published_endpoint,
        "endpoint": blueprint.endpoint,
        "port": blueprint.port,
        "data_dir": blueprint.data_directory,
        "has_etcd_service": blueprint.etcd_service is not None,
        "etcd_client_files": "\n".join(filter(None, map(settings.external_etcd.get, ("certFile", "keyFile")))),
        "files": "\n".join(shared),
        "directories": "\n".join(directories),
        "log_files": "\n".join(log_files),
        "lost_hosts": "\n".join(sorted(blueprint.lost_hosts)),
        "new_keys": ", ".join(path.removeprefix(directory) for path in new_keys),
        "static_pods": ", ".join(selection.other_manifests),
        "unadapted_files": "; ".join(problem for _, problems in results for problem in problems),
        "outdated_backends": ", ".join(filter(is_haproxy_config, shared)) if step.donor else "",
        "carried_edits": _format_edits((component, edit.carried) for component, edit in edits.items()),
        "dropped_edits": _format_edits((component, edit.dropped) for component, edit in edits.items()),
        "kms_problems": "; ".join(kms.problems),
        "replaced_authorities": ", ".join(replaced_authorities),
        "uses_supplied_ca_key": enables_signing and ca_key in shared,
        **_describe_kubelets({entry.machine.node: entry.kubelet for entry in machines}, blueprint),
        **describe_nodes(
            blueprint, records, execution, reader.read_objects, has_new_ca=f"{directory}ca.crt" in new_keys
        ),
    }


def _describe_kubelets(kubelets: Mapping[str, MachineKubelet], blueprint: Blueprint) -> StepFacts:
    cluster_config = blueprint.settings.kubelet
    requesting = [kubelet for kubelet in kubelets.values() if kubelet.requests_serving_certificate(cluster_config)]
    return {
        "registrations": json.dumps({node: kubelet.registration.model_dump() for node, kubelet in kubelets.items()}),
        "dropped_kubelet_flags": ", ".join(
            dict.fromkeys(name for kubelet in kubelets.values() for name in kubelet.dropped)
        ),
        "kubelet_patch": ", ".join(sorted({name for kubelet in kubelets.values() for name in kubelet.patch})),
        "serving_certificate_nodes": "\n".join(kubelet.registration.name for kubelet in requesting),
    }


def _make_blueprint(
    step: CheckMachines, settings: KubeadmSettings, nodes: Sequence[NodeObject], files: Files
) -> Blueprint:
    selection, _ = shared_files(files)
    machine_requirements.check_settings(step, settings, selection)
    machine_requirements.check_key_type(settings, selection, openssl_version=ssl.OPENSSL_VERSION_INFO)
    if settings.external_etcd:
        step = machine_requirements.with_node_names(step, nodes)
    lost_nodes = find_old_nodes(nodes, lost=step.lost, kept=step.kept, new_names=[new.name for new in step.machines])
    lost_addresses = {address for lost in step.lost for address in lost.addresses}
    old_address, port = api_server_address(files[API_SERVER_MANIFEST].body if API_SERVER_MANIFEST in files else b"")
    endpoint = machine_requirements.choose_endpoint(step, settings, port=port)
    if step.endpoint or settings.configured_endpoint not in ("", endpoint):
        settings = settings.with_endpoint(endpoint)
    new_addresses = [new.address for new in step.machines]
    implied_flags = {
        "container-runtime-endpoint": next((node.cri_socket for node in lost_nodes), ""),
        "cloud-provider": "external" if settings.has_cloud_controller else "",
    }
    return Blueprint(
        step=step,
        settings=settings.without_addresses(lost_addresses).with_external_members(
            new_addresses, lost_hosts=lost_addresses
        ),
        kubelet=KubeletSettings.parse(
            {path: file.body for path, file in files.items()}, defaults=implied_flags, cluster_config=settings.kubelet
        ),
        etcd_service=selection.etcd_service,
        endpoint=endpoint,
        old_address=old_address,
        port=port,
        lost_nodes=lost_nodes,
        lost_hosts=frozenset({*lost_addresses, *(node.name for node in lost_nodes)}),
    )


def _find_source_hosts(blueprint: Blueprint, nodes: Sequence[NodeObject]) -> set[str]:
    """Return the name and the address of the node from which the joining machines get their files."""
    if not blueprint.step.donor:
        return {blueprint.step.machines[0].name, blueprint.step.machines[0].address}
    return {blueprint.old_address, *(node.name for node in nodes if blueprint.old_address in node.addresses)}


def _format_edits(edits: Iterable[tuple[str, Sequence[str]]]) -> str:
    return "; ".join(f"{component} ({', '.join(names)})" for component, names in edits if names)


def _check_machine(machine: KubeadmMachine, blueprint: Blueprint, execution: RecoveryExecution) -> _CheckedMachine:
    node = kubeadm_node(execution, machine.node)
    deadline = execution.limits.node_deadline
    step = blueprint.step
    version = run_kubeadm(execution, machine.node, "version", "-o", "short")
    machine_requirements.check_kubeadm_version(machine, version, blueprint.settings)
    _check_no_data(machine, blueprint.data_directory, execution)

    port = urlsplit(f"//{blueprint.endpoint}").port or 0
    probe = node.probe_endpoint(endpoint_host(blueprint.endpoint), port, deadline=deadline)
    is_refused = execution.plan.expected is None and probe.accepts_connections is False
    machine_requirements.check_endpoint(
        step, machine, blueprint.endpoint, addresses=probe.addresses, is_refused=is_refused
    )

    kubelet = fit_kubelet(
        execution, machine, blueprint.kubelet, old_hosts={*blueprint.lost_hosts, blueprint.old_address}
    )
    manifests = _generate_manifests(machine, kubelet.registration, blueprint, execution)
    if (service := blueprint.etcd_service) is not None:
        etcd_version = node.read_etcd_version(service.program, deadline=deadline)
        machine_requirements.check_etcd_program(step, machine, service.program, etcd_version)
    else:
        machine_requirements.check_etcd_version(step, machine, manifests[ETCD_MANIFEST])
    return _CheckedMachine(machine, kubelet, manifests)


def _generate_manifests(
    machine: KubeadmMachine, registration: NodeRegistration, blueprint: Blueprint, execution: RecoveryExecution
) -> dict[str, bytes]:
    """Save the machine's configuration, run kubeadm's preflight checks, and return the manifests of a dry run."""
    node = kubeadm_node(execution, machine.node)
    recovery_id = execution.recovery_id
    deadline = execution.limits.node_deadline
    node.delete_work_files([PATCHES_DIRECTORY, _DRY_RUN_DIRECTORY], recovery_id=recovery_id, deadline=deadline)
    config = blueprint.settings.init_config(registration, address=machine.address, port=blueprint.port)
    work_dir = node.write_work_files({CONFIG_FILE: config}, recovery_id=recovery_id, deadline=deadline)
    run_kubeadm(execution, machine.node, "init", "phase", "preflight", f"--config={CONFIG_FILE}")
    for arguments in _DRY_RUNS_IN_1_25 if blueprint.settings.kubernetes_version.startswith("v1.25.") else _DRY_RUNS:
        run_kubeadm(execution, machine.node, "init", *arguments, "--dry-run", f"--config={CONFIG_FILE}")
    # Before 1.32, kubeadm creates a subdirectory with a random name for each dry run.
    written = node.read_files([f"{work_dir}/{_DRY_RUN_DIRECTORY}"], deadline=deadline)
    bodies = {f"{MANIFESTS_DIRECTORY}/{posixpath.basename(path)}": file.body for path, file in written.items()}
    paths = [path for path in KUBEADM_MANIFESTS if path != ETCD_MANIFEST or blueprint.etcd_service is None]
    if missing := [posixpath.basename(path) for path in paths if path not in bodies]:
        raise NodeFault(f"kubeadm's dry run did not write {missing[0]} below {work_dir}", subject=machine.node)
    return {path: bodies[path] for path in paths}


def _check_no_data(machine: KubeadmMachine, data_dir: str, execution: RecoveryExecution) -> None:
    """Check the configured data directory. The assessment knows only the default directory."""
    database = f"{data_dir}/member/snap/db"
    try:
        node = execution.node(machine.node)
        exists = node.read_file(database, limit_bytes=0, deadline=execution.limits.node_deadline) is not None
    except NodeFault:
        exists = True  # The file is not empty, or is unreadable.
    if exists:
        raise NodeFault(
            f"the machine is not blank: {database} exists",
            subject=machine.node,
            next_step="Check the address. The data may belong to another cluster, or may be newer than the backup.",
        )


def _save_patches(
    checked: _CheckedMachine, old_manifests: Mapping[str, bytes], blueprint: Blueprint, execution: RecoveryExecution
) -> dict[str, ManifestEdits]:
    machine = checked.machine
    generated = checked.manifests
    edits = {
        component: find_edits(
            old_manifests[path], generated[path], old_address=blueprint.old_address, new_address=machine.address
        )
        for component, path in zip(CONTROL_PLANE_COMPONENTS, KUBEADM_MANIFESTS, strict=True)
        if path in old_manifests
    }
    drop_timeout_edits(edits.values())
    patches = {
        f"{PATCHES_DIRECTORY}/{component}+json.json": edit.json_patch
        for component, edit in edits.items()
        if edit.operations
    }
    if kubelet_config := checked.kubelet.patch:
        patches[f"{PATCHES_DIRECTORY}/kubeletconfiguration+merge.json"] = json.dumps(
            kubelet_config, default=str
        ).encode()
    if patches:
        node = kubeadm_node(execution, machine.node)
        node.write_work_files(patches, recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return edits
