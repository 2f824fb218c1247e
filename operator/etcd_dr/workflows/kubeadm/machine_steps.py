"""Recovery steps that set up blank machines with kubeadm, and that replace the Nodes of lost machines.

- kubeadm issues Kubernetes' certificates and writes its manifests. Its phases reuse what already exists, so a step is resumed
  by running kubeadm again. Its preflight checks are skipped, because `blank_machine_check.py` has already run them.
- A joining machine gets the keys directly from the first node. They are never stored in the cluster or on this machine.
"""

from __future__ import annotations

import itertools
import json
import re
from contextlib import suppress
from functools import partial

from etcd_dr.domain.kubeadm.copied_files import adapt_file
from etcd_dr.domain.kubeadm.etcd_service import UNIT
from etcd_dr.domain.kubeadm.settings import (
    DISCOVERY_FILE,
    KUBEADM_CONFIG,
    KubeadmSettings,
    client_url,
    discovery_kubeconfig,
)
from etcd_dr.domain.kubeadm.steps import (
    DeleteNodes,
    InitControlPlane,
    JoinControlPlane,
    MarkNode,
    PrepareMachine,
    RecordNodes,
    StartKubelet,
)
from etcd_dr.domain.nodes.node_objects import MachineName, NodeMarks, find_node, find_old_nodes
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.errors import Cancelled, NodeError, NodeFault
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.ports.kubernetes import ClusterObjects
from etcd_dr.workflows.kubeadm import etcd_service_setup
from etcd_dr.workflows.kubeadm.access import (
    CONFIG_FILE,
    KUBEADM_SECONDS,
    Files,
    admit_stored_files,
    call_api,
    checked_facts,
    checked_list,
    kubeadm_node,
    planned_setup,
    read_live_settings,
    read_node_files,
    read_stored_files,
    registered_machines,
    registration_of,
    run_kubeadm,
    shared_files,
)
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.member_client import open_member_with_quorum
from etcd_dr.workflows.recovery.steps.member_steps import (
    RETRYABLE_MEMBERSHIP_REASONS,
    find_by_peer_urls,
    remove_by_peer_urls,
)
from etcd_dr.workflows.recovery.steps.restored_keys import delete_restored_keys

# The add-on phase would overwrite a customized kube-proxy or CoreDNS, and `mark_node` replaces mark-control-plane.
_SKIPPED_INIT_PHASES = "preflight,certs,kubeconfig,etcd,mark-control-plane,addon"
_JOIN_CONFIG_FILE = "join.yaml"
_ADMIN_KUBECONFIG = "--kubeconfig=/etc/kubernetes/admin.conf"
_NODE_EXISTS = "already exists in the cluster"
_TOKEN = re.compile(r"(?m)^([a-z0-9]{6})\.[a-z0-9]{16}$")


def prepare_machine(step: PrepareMachine, execution: RecoveryExecution) -> StepFacts:
    stored = read_stored_files(execution)
    files = {path: stored[path] for path in checked_list(execution, "files") if path in stored}
    if (service := shared_files(stored)[0].etcd_service) is not None:
        files |= etcd_service_setup.member_files(step.node, service, files, execution)
    created = _install_files(step.node, admit_stored_files(execution, step.node, files), execution)
    for phase in (("certs", "all"), ("kubeconfig", "all"), ("etcd", "local")):
        run_kubeadm(execution, step.node, "init", "phase", *phase, f"--config={CONFIG_FILE}")
    return {"written": ", ".join(created)}


def make_blank(step: PrepareMachine | JoinControlPlane, execution: RecoveryExecution) -> StepFacts:
    node = kubeadm_node(execution, step.node)
    return {
        "was_set_up": node.make_blank(recovery_id=execution.recovery_id, deadline=execution.limits.copy_deadline(0))
    }


def start_kubelet(step: StartKubelet, execution: RecoveryExecution) -> StepFacts:
    run_kubeadm(execution, step.node, "init", "phase", "kubelet-start", f"--config={CONFIG_FILE}")
    if checked_facts(execution).get("has_etcd_service"):  # A reboot must not start etcd before it has its data.
        kubeadm_node(execution, step.node).enable_unit(UNIT, deadline=execution.limits.node_deadline)
    return {}


def init_control_plane(step: InitControlPlane, execution: RecoveryExecution) -> StepFacts:
    # As soon as the API server starts, the kubelet would take over the Node with the old machine's identity, and start
    # kube-proxy and the pod network with the old CA, which they never reload. Kubernetes creates these objects again.
    if keys := [*checked_list(execution, "first_node_key"), *checked_list(execution, "old_ca_keys")]:
        delete_restored_keys(keys, client_url(planned_setup(execution).machine(step.node).address), execution)
    flags = (f"--config={CONFIG_FILE}", f"--skip-phases={_SKIPPED_INIT_PHASES}", "--skip-token-print")
    run_kubeadm(execution, step.node, "init", *flags)
    return {}


def record_nodes(_: RecordNodes, execution: RecoveryExecution) -> StepFacts:
    """Record the Nodes to delete, and the labels and taints that each new machine inherits."""
    setup = planned_setup(execution)
    machines = list(registered_machines(execution).values())
    nodes = call_api(execution, lambda objects: objects.nodes(deadline=execution.limits.change_deadline))
    # If the first machine has an old name, its kubelet has already taken over that Node.
    running = [] if setup.donor else [MachineName(name=machines[0].name, addresses=())]
    names = [machine.name for machine in machines]
    old_nodes = find_old_nodes(nodes, lost=setup.lost, kept=[*setup.kept, *running], new_names=names)

    lost = {machine.name: machine for machine in setup.lost}
    marks = {}
    for machine in machines:
        predecessor = next((node for node in nodes if node.name == machine.name and node.is_control_plane), None)
        if predecessor is None and machine.replaces in lost:
            predecessor = find_node(old_nodes, lost[machine.replaces])
        marks[machine.node] = NodeMarks.inherited_from(predecessor).model_dump()
    if first_marks := checked_facts(execution).get("first_node_marks"):
        marks[setup.first_node] = json.loads(str(first_marks))
    return {
        "old_nodes": json.dumps({node.name: node.uid for node in old_nodes}),
        "old_marks": json.dumps({node.name: NodeMarks.inherited_from(node).model_dump() for node in old_nodes}),
        "marks": json.dumps(marks),
    }


def delete_nodes(_: DeleteNodes, execution: RecoveryExecution) -> StepFacts:
    old_nodes: dict[str, str] = json.loads(str(_recorded(execution)["old_nodes"]))
    deadline = execution.limits.change_deadline

    def delete(objects: ClusterObjects) -> None:
        for name, uid in old_nodes.items():
            objects.delete_node(name, uid=uid, deadline=deadline)

    call_api(execution, delete)
    return {"deleted": ", ".join(old_nodes)}


def recreate_nodes(_: DeleteNodes, execution: RecoveryExecution) -> StepFacts:
    """Put the deleted Nodes back, so that the next recovery finds their labels and taints."""
    if execution.plan.expected is not None:  # The abort discards the entire new cluster.
        return {}
    old_marks = json.loads(str(_recorded(execution)["old_marks"]))

    def create(objects: ClusterObjects) -> None:
        for name, marks in old_marks.items():
            objects.create_node(name, NodeMarks.model_validate(marks), deadline=execution.limits.change_deadline)

    call_api(execution, create)
    return {"created": ", ".join(old_marks)}


def mark_node(step: MarkNode | JoinControlPlane, execution: RecoveryExecution) -> StepFacts:
    name = registration_of(execution, step.node).name
    marks = _marks(step.node, execution)
    call_api(execution, lambda objects: objects.mark_node(name, marks, deadline=execution.limits.change_deadline))
    return {"labels": ", ".join(marks.labels), "taints": ", ".join(taint["key"] for taint in marks.taints)}


def join_control_plane(step: JoinControlPlane, execution: RecoveryExecution) -> StepFacts:
    setup = planned_setup(execution)
    machine = setup.machine(step.node)
    node = kubeadm_node(execution, step.node)
    recovery_id = execution.recovery_id
    deadline = execution.limits.node_deadline
    selection, files = shared_files(read_node_files(execution, setup.first_node))
    _install_files(step.node, files, execution)
    _delete_own_node(step, execution)  # kubeadm rejects the Node that an interrupted join has registered.

    _await_earlier_joins(step, execution, seconds=KUBEADM_SECONDS)

    settings = read_live_settings(execution)
    if (service := selection.etcd_service) is not None:
        members = etcd_service_setup.read_members(step, execution)
        own_files = etcd_service_setup.member_files(step.node, service, files, execution, members=members)
        _install_files(step.node, own_files, execution)
        etcd_service_setup.join_member(step, members, execution)
        _publish_members(settings, execution)

    checked = checked_facts(execution)
    config = settings.join_config(
        registration_of(execution, step.node),
        address=machine.address,
        port=int(checked["port"] or 0),
        taints=_marks(step.node, execution).taints,
    )
    output = run_kubeadm(execution, setup.first_node, "token", "create", "--ttl=30m", _ADMIN_KUBECONFIG)
    token = _TOKEN.search(output)
    authority = selection.identity_file("ca.crt")
    if token is None or authority is None:
        raise NodeFault("cannot get a bootstrap token and the CA certificate", subject=setup.first_node)
    discovery = discovery_kubeconfig(str(checked["endpoint"]), ca_certificate=authority.body, token=token[0])
    node.write_work_files(
        {_JOIN_CONFIG_FILE: config, DISCOVERY_FILE: discovery}, recovery_id=recovery_id, deadline=deadline
    )
    _run_join(step, execution)

    with suppress(NodeError):  # The token also expires by itself.
        node.delete_work_files([DISCOVERY_FILE], recovery_id=recovery_id, deadline=deadline)
        run_kubeadm(execution, setup.first_node, "token", "delete", token[1], _ADMIN_KUBECONFIG)
    return mark_node(step, execution)


def _publish_members(settings: KubeadmSettings, execution: RecoveryExecution) -> None:
    """List the new members of an external etcd in kubeadm's settings, from which a join writes --etcd-servers."""
    addresses = [machine.address for machine in planned_setup(execution).machines]
    updated = settings.with_external_members(addresses, lost_hosts=checked_list(execution, "lost_hosts"))
    data = {"ClusterConfiguration": updated.cluster_yaml}
    deadline = execution.limits.change_deadline
    call_api(execution, lambda objects: objects.update_config_map(KUBEADM_CONFIG, data, deadline=deadline))


def _run_join(step: JoinControlPlane, execution: RecoveryExecution) -> None:
    """Run `kubeadm join`, and run it again if the machine's Node has reappeared.

    After a reboot, the kubelet from an interrupted join can register the Node that was just deleted. A kubelet registers
    only once, so a second attempt is enough.
    """
    arguments = ("join", f"--config={_JOIN_CONFIG_FILE}", "--skip-phases=preflight")
    try:
        run_kubeadm(execution, step.node, *arguments)
    except NodeFault as error:
        if _NODE_EXISTS not in error.message:
            raise
        _delete_own_node(step, execution)
        run_kubeadm(execution, step.node, *arguments)


def _await_earlier_joins(step: JoinControlPlane, execution: RecoveryExecution, *, seconds: float) -> None:
    """Wait until the members that join earlier in the same phase are voters. etcd accepts one learner at a time."""
    earlier_steps = itertools.takewhile(lambda planned: planned.id != step.id, execution.plan.steps)
    joins = [join for join in earlier_steps if isinstance(join, JoinControlPlane) and join.phase == step.phase]

    def check(join: JoinControlPlane) -> None:
        if execution.has_failed.is_set():
            raise Cancelled(f"{step.node} did not join because an earlier join failed")
        with open_member_with_quorum(step, execution) as client:
            member = find_by_peer_urls(client, join.peer_urls)
        if member is None or member.is_learner:
            raise ConditionNotMet(f"the member on {join.node} has not joined yet")

    for join in joins:
        execution.retry(partial(check, join), retryable_reasons=RETRYABLE_MEMBERSHIP_REASONS, seconds=seconds)


def undo_join(step: JoinControlPlane, execution: RecoveryExecution) -> StepFacts:
    if execution.plan.expected is not None:  # The abort discards the entire new cluster.
        return make_blank(step, execution)
    run_kubeadm(execution, step.node, "version")  # An interrupted join may still be about to add the member.
    facts = remove_by_peer_urls(step, step.peer_urls, execution) | make_blank(step, execution)
    _delete_own_node(step, execution)
    return facts


def _delete_own_node(step: JoinControlPlane, execution: RecoveryExecution) -> None:
    name = registration_of(execution, step.node).name
    call_api(execution, lambda objects: objects.delete_node(name, deadline=execution.limits.change_deadline))


def _install_files(node: str, files: Files, execution: RecoveryExecution) -> tuple[str, ...]:
    machines = registered_machines(execution)
    lost_hosts = checked_list(execution, "lost_hosts")
    adapted = dict.fromkeys(checked_list(execution, "log_files"), MachineFile(0o600, b""))
    for path, file in files.items():
        body = adapt_file(path, file.body, machines[node], new_machines=list(machines.values()), lost_hosts=lost_hosts)
        adapted[path] = MachineFile(file.mode, body)
    return kubeadm_node(execution, node).install_files(
        adapted,
        directories=checked_list(execution, "directories"),
        data_dir=str(checked_facts(execution)["data_dir"]),
        recovery_id=execution.recovery_id,
        deadline=execution.limits.copy_deadline(0),
    )


def _recorded(execution: RecoveryExecution) -> StepFacts:
    return execution.facts_of(RecordNodes) or {}


def _marks(node: str, execution: RecoveryExecution) -> NodeMarks:
    return NodeMarks.model_validate(json.loads(str(_recorded(execution)["marks"]))[node])
