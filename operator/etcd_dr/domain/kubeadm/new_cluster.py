"""Plans a new etcd cluster for a kubeadm control plane.

- The clients on all nodes are started before any lengthy readiness check.
- Blank machines join after Kubernetes has started. The snapshot is then taken last, so that it lists all members.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.kubeadm.kubernetes_plan import (
    KUBELET_BACKOFF_REASON,
    await_api_servers,
    has_etcd_pods,
    renew_kubelet_certificates,
    restart_kubelets,
    start_first_api_server,
    verify_kubernetes,
)
from etcd_dr.domain.kubeadm.machine_plan import check_machines, delete_lost_nodes, init_control_plane, join_machines
from etcd_dr.domain.kubeadm.steps import PrepareMachine, StartKubelet, UpdateEndpoint
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import api_server_nodes
from etcd_dr.domain.recovery.planning.new_cluster import (
    FIRST_SNAPSHOT_REASON,
    NewClusterSpec,
    add_build_steps,
    add_protection_step,
    await_new_cluster,
    install_new_data,
    prepare_new_data,
    prepare_source,
    stage_data,
    start_clients,
    start_members,
    stop_old_cluster,
    upload_source,
    verify_new_cluster,
    writers_by_node,
)
from etcd_dr.domain.recovery.planning.step_list import StepList


def plan_new_cluster(plan: StepList, spec: NewClusterSpec) -> None:
    prepare_source(plan, spec)
    _check_blank_machines(plan, spec)
    if spec.membership.founder is not None:
        _start_on_blank_machine(plan, spec)
        return
    api_nodes = api_server_nodes(plan.assessment, writers_by_node(plan.assessment, spec.membership))
    prepare_new_data(plan, spec)
    stop_old_cluster(plan, spec)
    restart_kubelets(plan, api_nodes, why=KUBELET_BACKOFF_REASON)
    install_new_data(plan, spec)
    renew_kubelet_certificates(plan, spec.membership.nodes, spec.missing_files)
    _start_members(plan, spec.membership.nodes)
    verify_new_cluster(plan, spec)
    _start_kubernetes(plan, spec, api_nodes)


def _start_members(plan: StepList, nodes: Sequence[str]) -> None:
    """Add the steps that start the members of the new cluster.

    Members normally start in parallel, but static pods start one at a time. kubeadm sets `--initial-corrupt-check`, so
    each member fetches its peers' hashes before serving requests. Starting them together would make them block on each
    other for 7 s (getPeerHashKVs in server/etcdserver/corrupt.go).
    """
    if has_etcd_pods(plan.assessment):
        for node in nodes:
            why = (
                "members start one at a time. If they started together, each would wait 7 s for the others in "
                "etcd's initial corruption check"
            )
            plan.add_on_nodes(steps.StartEtcd, [node], why=why)
    else:
        start_members(plan, nodes)


def _start_kubernetes(plan: StepList, spec: NewClusterSpec, nodes: Sequence[str]) -> None:
    if not spec.control_plane_endpoint:  # The test pod cannot run while the kubelet has the old endpoint.
        start_first_api_server(plan, nodes)
    start_clients(plan, spec)
    await_api_servers(plan, nodes)
    if not spec.membership.joiners:
        plan.take_snapshot(in_parallel=bool(nodes), why=FIRST_SNAPSHOT_REASON)
        restart_kubelets(plan, nodes)
        verify_kubernetes(plan, nodes)
        return
    if spec.control_plane_endpoint:
        plan.add(UpdateEndpoint, nodes=nodes)
    restart_kubelets(plan, nodes)
    delete_lost_nodes(plan)
    _join_and_finish(plan, spec, nodes)


def _check_blank_machines(plan: StepList, spec: NewClusterSpec) -> None:
    membership = spec.membership
    founder = membership.founder
    check_machines(
        plan,
        [founder, *membership.joiners] if founder else membership.joiners,
        survivors=[] if founder else [m for m in plan.assessment.members if m.node in membership.nodes],
        donor="" if founder else next(iter(api_server_nodes(plan.assessment, membership.nodes)), membership.nodes[0]),
        endpoint=spec.control_plane_endpoint,
        files_snapshot_id=spec.files_snapshot_id,
        etcd_version=spec.source.etcd_version,
    )


def _start_on_blank_machine(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the remaining steps if no node has survived. Nothing has to be stopped or moved aside."""
    [member] = spec.membership.members
    add_protection_step(plan, spec)
    plan.add_on_nodes(PrepareMachine, [member.node])
    add_build_steps(plan, spec)
    upload_source(plan, [member])
    stage_data(plan, [member])
    plan.add_on_nodes(steps.PlaceData, [member.node], member=member.name)
    plan.add_on_nodes(StartKubelet, [member.node])
    plan.add_on_nodes(steps.StartEtcd, [member.node], why="the cluster starts with a single member")
    verify_new_cluster(plan, spec)
    plan.add(steps.AcceptClusterId, cluster_id=spec.expected.cluster_id)
    init_control_plane(plan, member.node)
    _join_and_finish(plan, spec, [member.node])


def _join_and_finish(plan: StepList, spec: NewClusterSpec, api_nodes: Sequence[str]) -> None:
    joiners = spec.membership.joiners
    if joiners:
        join_machines(plan, joiners, overlaps=True)
        endpoints = [member.endpoint for member in spec.membership.members]
        endpoints += [machine.launch.client_urls[0] for machine in joiners if machine.launch is not None]
        await_new_cluster(plan, spec, endpoints)
        plan.add(steps.VerifyJoinedMembers, endpoints=endpoints, lowest_revision=spec.lowest_revision)
    verify_kubernetes(plan, [*api_nodes, *(machine.node for machine in joiners)], in_parallel=bool(joiners))
    plan.take_snapshot(in_parallel=True, why=FIRST_SNAPSHOT_REASON)
