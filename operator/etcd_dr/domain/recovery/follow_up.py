"""The tasks that the user must perform after a recovery.

The recovered cluster has different revisions and may be missing the latest writes. Existing clients do not detect this
and must be restarted. Otherwise, API servers serve stale objects from their watch caches
(kubernetes/kubernetes#118501), and kubelets can run pods that do not match the restored data
(kubernetes/kubernetes#131115).

The first sentence of each task must name everything that the user has to do, because the result of a recovery may show
only that sentence.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from types import MappingProxyType

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.platforms import RESTART_KUBELET, get_platform, new_node_command, wipe_etcd_command
from etcd_dr.domain.recovery import talos_machines
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.new_cluster import NewClusterSpec, writers_by_node
from etcd_dr.domain.recovery.plan import API_SERVER, api_server_nodes, aside_suffix
from etcd_dr.domain.recovery.talos import fallback_wipe_labels
from etcd_dr.hints import ShellCommand, fill_hint, hint

_ORPHANED_PODS = (
    "A kubelet normally stops the pods that the recovered data lacks. If it misses the change, they keep running but do "
    "not appear in the API (kubernetes/kubernetes#131115)."
)
_RESTART_KUBELET = hint(
    ShellCommand("timeout 60 systemctl restart kubelet"),
    _ORPHANED_PODS,
    "To find such pods, compare the output of these commands:",
    ShellCommand("kubectl get pods -A"),
    ShellCommand("crictl ps"),
)
_KUBERNETES_TASKS = (
    (
        "Restart every kube-apiserver that this recovery did not stop, including those on other machines. Until "
        "then, they serve stale data from their watch cache (kubernetes/kubernetes#118501)."
    ),
    (
        "Restart kube-controller-manager, kube-scheduler and your applications' operators, so that they reload their "
        "state. On kubeadm, move their manifests out of /etc/kubernetes/manifests and back."
    ),
    (hint("Restart the kubelet on each node, one node at a time:", _RESTART_KUBELET)),
    hint(
        "Check leader election leases, service account tokens and webhooks:",
        ShellCommand("kubectl get leases -A"),
        ShellCommand("kubectl get events -A"),
    ),
)
RESTART_WORKERS_TASK = hint("Restart the kubelet on each worker node, one node at a time:", _RESTART_KUBELET)
_KUBEADM_TASKS = (
    RESTART_WORKERS_TASK,
    (
        "Restart your applications' operators, and every kube-apiserver that this recovery did not stop. This "
        "includes the API servers on other machines. Until then, they use stale cached data "
        "(kubernetes/kubernetes#118501)."
    ),
    hint(
        "Check for problems with service account tokens and webhooks, and for pods that fail to start:",
        ShellCommand("kubectl get events -A"),
        ShellCommand("kubectl get pods -A"),
    ),
)
_TALOS_TASKS = (
    (
        hint(
            "Restart the kubelet on each node, including workers, one node at a time:",
            RESTART_KUBELET.format(node="ADDRESS"),
            _ORPHANED_PODS,
        )
    ),
    (
        "Restart kube-apiserver, kube-controller-manager and kube-scheduler on nodes that were not rebooted, "
        "and your applications' operators. Their caches do not match the recovered data "
        "(kubernetes/kubernetes#118501)."
    ),
    (
        hint(
            "Check for pods that fail to start, because the wiped nodes lost their images, pod state and local "
            "volumes:",
            ShellCommand("kubectl get pods -A"),
            ShellCommand("kubectl get events -A"),
        )
    ),
)
_EXCLUDED_NODE_HINT = hint(
    "Keep etcd stopped on {names}, and run `etcd-dr restore` again when the node is reachable.",
    "{exclusion} Its data belongs to the old cluster.",
    "This command moves that data aside and adds the node to the new cluster:",
    ShellCommand("etcd-dr restore"),
)
_LOST_NODE_HINT = hint(
    "Never start etcd with its old data on a lost machine (formerly {names}).",
    "{exclusion} That data belongs to the old cluster.",
)
_UNCONFIGURED_MEMBER_HINT = hint(
    "Keep etcd stopped on {names}, unless it serves another cluster.",
    "{exclusion} Its data belongs to the old cluster.",
    "If an excluded member still serves another cluster, such as the cluster that the snapshot came from, do not "
    "change that member.",
    "To add the member to the new cluster, first add its node to the configuration. Then run this command, which "
    "moves the member's old data aside:",
    ShellCommand("etcd-dr restore"),
)
"""Advice about a member that was excluded from the new cluster and whose machine was never inspected.

Following this advice must not endanger the member's data.
"""
_HELM_RELEASE_HINT = hint(
    "If you upgraded etcd-dr's Helm release after the restore point, repeat the upgrade now.",
    "If etcd-dr runs in this cluster, the restore also rolls back its Helm release and Secrets. etcd-dr then uses "
    "its old settings for the store, the schedule and retention, which may delete snapshots. To see the restored "
    "release, run:",
    ShellCommand("helm list --all-namespaces"),
)
_CONFIGURED_ADDRESSES_HINT = (
    "If the etcd-dr configuration or another etcd client lists the addresses of the members, update that list."
)
_OTHER_CLIENT_TASKS = (
    (
        "Restart all clients that watch this etcd cluster. Their existing watches fail with 'required revision has "
        "been compacted'."
    ),
)


def follow_up_tasks(
    assessment: Assessment,
    new_cluster: NewClusterSpec | None,
    recovery_id: str,
    *,
    is_store_available: bool,
    emptied_nodes: Collection[str] = (),
    is_restore: bool = False,
    new_machines: Mapping[str, str] = MappingProxyType({}),
) -> tuple[str, ...]:
    """Return the tasks that the user must perform after the recovery.

    `new_cluster` is None if the recovery keeps the existing cluster. `new_machines` is `Plan.new_machines`.
    """
    cluster = assessment.cluster
    is_talos = assessment.is_talos
    leaves_data = any(m.node in emptied_nodes and not m.is_empty for m in assessment.members)
    tasks = _new_cluster_tasks(assessment, new_cluster, new_machines) if new_cluster is not None else []
    if new_machines and not is_talos:
        tasks.append(_CONFIGURED_ADDRESSES_HINT)
    elif new_machines:
        tasks += talos_machines.follow_up_tasks(assessment)
    if new_cluster is not None and not is_talos and not is_store_available:
        tasks.append(
            hint(
                "If new snapshots are rejected because the cluster ID has changed, accept the new ID:",
                ShellCommand(f"etcd-dr snapshot save --cluster {cluster} --accept-new-cluster-id"),
                "The store was unavailable when this plan was created, so the new cluster ID may not be registered.",
            )
        )
    if is_restore and _stores_kubernetes(assessment):
        tasks.append(_HELM_RELEASE_HINT)
    if leaves_data:
        tasks.append(
            "After the cluster has been stable for a few days, delete the old data on the nodes. The old data is kept "
            f"next to the new data, with the suffix .{aside_suffix(recovery_id)}."
        )
    if any(m.cause is Cause.NO_SPACE for m in assessment.members):
        tasks.append(
            hint(
                "Find out what filled the database. If the quota is too small, increase --quota-backend-bytes. To "
                "see the database size, run:",
                ShellCommand("etcd-dr members"),
            )
        )
    tasks.append(
        hint(
            "Check that the cluster is healthy:",
            ShellCommand(f"etcd-dr {'doctor' if is_talos else 'status'} --cluster {cluster}"),
        )
    )
    return tuple(tasks)


def _stores_kubernetes(assessment: Assessment) -> bool:
    if assessment.is_talos or assessment.server is not None or get_platform(assessment.platform).has_kubelet:
        return True
    if assessment.kubernetes.has_data or assessment.kubernetes.separate_nodes:
        return True
    nodes = (member.node_state.value for member in assessment.members)
    return any(node is not None and API_SERVER in node.writers for node in nodes)


def _new_cluster_tasks(
    assessment: Assessment, new_cluster: NewClusterSpec, new_machines: Mapping[str, str]
) -> list[str]:
    is_talos = assessment.is_talos
    writers = writers_by_node(assessment, new_cluster.membership)
    if is_talos:
        tasks = list(_TALOS_TASKS)
    elif api_server_nodes(assessment, writers) or new_cluster.membership.founder:
        tasks = list(_KUBEADM_TASKS)
    else:
        tasks = list(_KUBERNETES_TASKS if writers or _stores_kubernetes(assessment) else _OTHER_CLIENT_TASKS)
    if not new_cluster.bump_revision:
        tasks.insert(
            0,
            "Restart every etcd client. The revision was not bumped (--no-bump), so clients may see the same "
            "revision numbers again.",
        )
    tasks += _excluded_member_tasks(assessment, new_cluster, new_machines)
    unreplaced = (member for member in assessment.members if member.name not in new_machines.values())
    lost = ", ".join(member.name for member in unreplaced if member.verdict is MemberVerdict.SAID_LOST)
    if is_talos and lost:
        tasks.append(
            hint(
                f"Do not let a member that was declared lost ({lost}) reconnect with its old data.",
                "If it comes back online, it could join the new cluster and cause data inconsistency.",
                "If the member's node belongs to another running cluster, do not wipe it. Otherwise, wipe the "
                "node before it can reconnect to the other nodes:",
                ShellCommand(wipe_etcd_command("NODE", fallback_wipe_labels(assessment))),
            )
        )
    if is_talos and any(member.has_data for member in assessment.members):
        tasks.append(
            "Keep the copy of the wiped data until you are sure that you do not need it. The etcd data was copied to "
            "this machine before the wipe. To find the copy, look for a `copies` directory under "
            f"`{assessment.cluster}/recoveries` in the etcd-dr state directory."
        )
    return tasks


def _excluded_member_tasks(
    assessment: Assessment, new_cluster: NewClusterSpec, new_machines: Mapping[str, str]
) -> Iterator[str]:
    """Yield advice about the members that are not part of the new cluster, and about replacing lost machines."""
    lost = {m.name for m in assessment.members if m.verdict is MemberVerdict.SAID_LOST}
    # A member without a name never started, so there is no process to keep stopped. Its address may be a typo.
    nameless = {m.name for m in assessment.members if m.id is not None and m.name == format_etcd_id(m.id)}
    without_node = {m.name for m in assessment.members if not m.node}
    excluded = {name: reason for name, reason in new_cluster.membership.excluded.items() if name not in nameless}

    groups: dict[tuple[str, str], list[str]] = {}
    for name, reason in excluded.items():
        if assessment.is_talos:
            advice = "{exclusion}"
        elif name in without_node:
            advice = _UNCONFIGURED_MEMBER_HINT
        elif name in lost:
            advice = _LOST_NODE_HINT
        else:
            advice = _EXCLUDED_NODE_HINT
        groups.setdefault((reason, advice), []).append(name)
    for (reason, advice), names in groups.items():
        exclusion = f"Excluded from the new cluster: {', '.join(names)} ({reason})."
        yield fill_hint(advice, {"names": ", ".join(names), "exclusion": exclusion})

    omitted_lost = lost & excluded.keys()
    if not omitted_lost:
        return
    membership = new_cluster.membership
    are_nodes_deleted = membership.founder is not None or bool(membership.joiners)
    has_talos_nodes = assessment.is_talos and bool(omitted_lost - set(new_machines.values()))
    if has_talos_nodes or (api_server_nodes(assessment, membership.nodes) and not are_nodes_deleted):
        yield _delete_lost_nodes_task(assessment)
    # After a restore to new machines, the lost machines already have replacements.
    old_size = sum(member.id is not None for member in assessment.voters)
    if omitted_lost - without_node - set(new_machines.values()) or len(membership.all_nodes) < old_size:
        yield _replace_lost_machines_task(assessment)


def _delete_lost_nodes_task(assessment: Assessment) -> str:
    """Return the task that deletes the Node objects. It has no names, because Node names and member names can differ."""
    return hint(
        "Delete the Node object of each lost machine, so that Kubernetes reschedules its pods and a replacement can "
        "reuse its name. Find the Node names by their addresses, then delete the Nodes:",
        ShellCommand("kubectl --kubeconfig FILE get nodes -o wide"),
        ShellCommand("kubectl --kubeconfig FILE delete node NAME"),
        "Replace FILE with an admin kubeconfig of the recovered cluster"
        + ("." if assessment.is_talos else ", such as /etc/kubernetes/admin.conf on one of its nodes."),
    )


def _replace_lost_machines_task(assessment: Assessment) -> str:
    platform = get_platform(assessment.platform)
    task = "To restore fault tolerance, add a replacement for each lost member, one at a time."
    update = "If a replacement has a new address, update the nodes and etcd endpoints in the etcd-dr configuration."
    if platform.recreates_members:
        return hint(task, platform.rejoin_hint())
    if assessment.is_talos:
        return hint(task, platform.add_member_hint(), update)
    return hint(
        "To restore fault tolerance, replace each lost machine.",
        "Install a container runtime, the kubelet and kubeadm on the new machine. If you keep the lost machine's Node "
        "until then, a new machine with the same name inherits its labels and taints."
        if platform.has_kubelet
        else "Install and configure etcd on the new machine, but do not start it.",
        "Then add the machine to the cluster:",
        new_node_command(),
    )
