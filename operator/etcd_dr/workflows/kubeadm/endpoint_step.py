"""The recovery step that changes the endpoint of a kubeadm cluster's API.

The endpoint appears in three ConfigMaps of kubeadm, and in the settings of some add-ons. On a surviving control-plane
node, it also appears in the kubeconfigs and in the API server's certificate. Workers are not changed, because etcd-dr
has no access to them.
"""

from __future__ import annotations

from collections.abc import Collection

from etcd_dr.domain.kubeadm.endpoint_references import SEARCHED_COLLECTIONS, EndpointChange
from etcd_dr.domain.kubeadm.manifest_edits import api_server_address
from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST
from etcd_dr.domain.kubeadm.settings import (
    CLUSTER_INFO,
    KUBE_PROXY,
    KUBEADM_CONFIG,
    KubeadmSettings,
    NodeRegistration,
    endpoint_host,
    replace_server,
)
from etcd_dr.domain.kubeadm.steps import CheckMachines, UpdateEndpoint
from etcd_dr.domain.nodes.keys import certificate_hosts
from etcd_dr.domain.nodes.kubernetes_paths import KUBERNETES_DIRECTORY
from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.errors import KubernetesError, NodeFault
from etcd_dr.ports.kubernetes import ClusterObjects
from etcd_dr.workflows.kubeadm.access import (
    call_api,
    checked_facts,
    kubeadm_node,
    planned_setup,
    read_live_settings,
    run_kubeadm,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_KUBECONFIGS = tuple(
    f"{KUBERNETES_DIRECTORY}/{name}.conf"
    for name in ("admin", "super-admin", "kubelet", "controller-manager", "scheduler")
)
_SERVER_FILES = ("apiserver.key", "apiserver.crt")
_CONFIG_FILE = "endpoint.yaml"
_WORK_PKI = "pki"
# The socket is not used. It keeps kubeadm from failing on a node that has several container runtimes.
_ANY_NODE = NodeRegistration(name="kubernetes", cri_socket="unix:///run/containerd/containerd.sock")


def update_endpoint(step: UpdateEndpoint, execution: RecoveryExecution) -> StepFacts:
    old, new = _endpoints(execution)
    if old == new:
        return {"skipped": "the endpoint has not changed"}
    settings = read_live_settings(execution).with_endpoint(planned_setup(execution).endpoint)
    for node in step.nodes:
        _reissue_certificate(node, settings, endpoint_host(new), execution)
        _update_kubeconfigs(node, old, new, execution)
    call_api(execution, lambda objects: _update_objects(objects, settings, old, new, execution))
    # The user has agreed to these changes only if the check has announced them.
    only = None if "endpoint_settings" in checked_facts(execution) else ()
    change = EndpointChange(old, new)
    deadline = execution.limits.change_deadline
    outdated = call_api(execution, lambda objects: update_references(objects, change, only=only, deadline=deadline))
    return {"before": old, "endpoint": new, "outdated_objects": ", ".join(outdated)}


def undo_update_endpoint(step: UpdateEndpoint, execution: RecoveryExecution) -> StepFacts:
    """Change the references back. The reissued certificates are kept, because they are valid for both endpoints."""
    old, new = _endpoints(execution)
    if old == new:
        return {}
    deadline = execution.limits.node_deadline
    if execution.plan.expected is None:  # Otherwise, the abort discards the data that contains the ConfigMaps.
        settings = read_live_settings(execution).with_endpoint(old)
        call_api(execution, lambda objects: _update_objects(objects, settings, new, old, execution))
        updated = names_in(checked_facts(execution), "endpoint_settings")
        change = EndpointChange(new, old)
        call_api(execution, lambda objects: update_references(objects, change, only=updated, deadline=deadline))
    for name in step.nodes:
        for path in _KUBECONFIGS:
            execution.node(name).revert_file(path, recovery_id=execution.recovery_id, deadline=deadline)
        kubeadm_node(execution, name).restart_kubelet(deadline=deadline)
    return {"endpoint": old}


def update_references(
    objects: ClusterObjects, change: EndpointChange, *, only: Collection[str] | None = None, deadline: float
) -> list[str]:
    """Update the known settings of all objects, or `only` of these. Return the objects that keep the old address."""
    outdated = []
    for path in SEARCHED_COLLECTIONS.values():
        for reference in change.find_references(objects.list_objects(path, deadline=deadline)):
            is_updated = reference.has_known_settings and (only is None or reference.label in only)
            try:
                if is_updated:
                    objects.replace_object(change.apply(reference.stored), deadline=deadline)
            except KubernetesError as error:
                is_rejected = error.context.get("status") in (400, 403, 422) or "webhook" in error.message
                if not is_rejected:
                    raise
                is_updated = False  # The object is immutable, or a policy protects it.
            if reference.has_other_mentions or not is_updated:
                outdated.append(reference.label)
    return outdated


def _endpoints(execution: RecoveryExecution) -> tuple[str, str]:
    checked = execution.facts_of(CheckMachines) or {}
    return str(checked["old_endpoint"]), str(checked["endpoint"])


def _update_objects(
    objects: ClusterObjects, settings: KubeadmSettings, old: str, new: str, execution: RecoveryExecution
) -> None:
    deadline = execution.limits.change_deadline
    objects.update_config_map(KUBEADM_CONFIG, {"ClusterConfiguration": settings.cluster_yaml}, deadline=deadline)
    for name, key in ((CLUSTER_INFO, "kubeconfig"), (KUBE_PROXY, "kubeconfig.conf")):
        if kubeconfig := objects.config_map(name, deadline=deadline).get(key):
            objects.update_config_map(name, {key: replace_server(kubeconfig, old, new)}, deadline=deadline)
    objects.restart_kube_proxy(deadline=deadline)


def _update_kubeconfigs(name: str, old: str, new: str, execution: RecoveryExecution) -> None:
    deadline = execution.limits.node_deadline
    for path, file in kubeadm_node(execution, name).read_files(_KUBECONFIGS, deadline=deadline).items():
        body = replace_server(file.body.decode(errors="surrogateescape"), old, new).encode(errors="surrogateescape")
        execution.node(name).replace_file(
            path, body, mode=file.mode, recovery_id=execution.recovery_id, deadline=deadline
        )


def _reissue_certificate(name: str, settings: KubeadmSettings, host: str, execution: RecoveryExecution) -> None:
    """Add `host` to the certificate of a node's API server, which reloads the certificate by itself."""
    node = kubeadm_node(execution, name)
    recovery_id = execution.recovery_id
    deadline = execution.limits.node_deadline
    directory = settings.certificates_directory
    paths = [f"{directory}/{file}" for file in ("apiserver.crt", "ca.crt", "ca.key")] + [API_SERVER_MANIFEST]
    files = node.read_files(paths, deadline=deadline)
    if missing := [path for path in paths if path not in files]:
        raise NodeFault(f"cannot issue a certificate for the new endpoint: {missing[0]} does not exist", subject=name)
    certificate, ca_certificate, ca_key, manifest = (files[path].body for path in paths)

    hosts = certificate_hosts(certificate)
    if host not in hosts:
        authority = {f"{_WORK_PKI}/ca.crt": ca_certificate, f"{_WORK_PKI}/ca.key": ca_key}
        work_pki = f"{node.write_work_files(authority, recovery_id=recovery_id, deadline=deadline)}/{_WORK_PKI}"
        address, port = api_server_address(manifest)
        config = settings.for_certificate(work_pki, hosts).init_config(_ANY_NODE, address=address, port=port)
        node.write_work_files({_CONFIG_FILE: config}, recovery_id=recovery_id, deadline=deadline)
        run_kubeadm(execution, name, "init", "phase", "certs", "apiserver", f"--config={_CONFIG_FILE}")
        issued = node.read_files([work_pki], deadline=deadline)
        for file in _SERVER_FILES:
            new = issued[f"{work_pki}/{file}"]
            execution.node(name).replace_file(
                f"{directory}/{file}", new.body, mode=new.mode, recovery_id=recovery_id, deadline=deadline
            )
    node.delete_work_files([_WORK_PKI], recovery_id=recovery_id, deadline=deadline)
