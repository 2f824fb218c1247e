"""The tasks that the user must perform after a recovery.

A task is listed only if this cluster is known to need it. `general_advice.py` has the rest.

Kubelets and operators need no restart, because the revision bump makes them reload their objects (see
tests/real/test_clients_after_a_restore.py). `api_server_coverage.py` lists the API servers that need one.

The first sentence of each task must name everything that the user has to do, because the result of a recovery may show
only that sentence.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from types import MappingProxyType

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.platforms import get_platform, new_node_command
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.new_cluster import NewClusterSpec, writers_by_node
from etcd_dr.domain.recovery.plan import API_SERVER, api_server_nodes
from etcd_dr.domain.talos import new_machines as talos_machines
from etcd_dr.domain.talos.advice import RESTART_KUBELET, wipe_etcd_command
from etcd_dr.domain.talos.methods import fallback_wipe_labels
from etcd_dr.hints import ShellCommand, fill_hint, hint

_EXCLUDED_NODE_HINT = hint(
    "Keep etcd stopped on {names}, and run `etcd-dr restore` again when the node is reachable.",
    "{exclusion} Its data belongs to the old cluster.",
    "This command moves that data aside and adds the node to the new cluster:",
    ShellCommand("etcd-dr restore"),
)
_LOST_NODE_HINT = "Never start etcd with its old data on a lost machine (formerly {names})."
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


def follow_up_tasks(
    assessment: Assessment,
    new_cluster: NewClusterSpec | None,
    *,
    is_store_available: bool,
    new_machines: Mapping[str, str] = MappingProxyType({}),
) -> tuple[str, ...]:
    """Return the tasks that the user must perform after the recovery.

    `new_cluster` is None if the recovery keeps the existing cluster. `new_machines` is `Plan.new_machines`.
    """
    cluster = assessment.cluster
    is_talos = assessment.is_talos
    tasks = _new_cluster_tasks(assessment, new_cluster, new_machines) if new_cluster is not None else []
    if new_machines and not is_talos:
        tasks += _new_address_tasks(assessment, new_machines)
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
    if any(m.cause is Cause.NO_SPACE for m in assessment.members):
        tasks.append(
            hint(
                "Find out what filled the database. If the quota is too small, increase --quota-backend-bytes. To "
                "see the database size, run:",
                ShellCommand("etcd-dr members"),
            )
        )
    return tuple(tasks)


def _new_address_tasks(assessment: Assessment, new_machines: Collection[str]) -> Iterator[str]:
    if get_platform(assessment.platform).has_kubelet:  # Each API server uses its local member.
        return
    if moved := [
        member.node for member in assessment.new_machines if member.id is None and member.node in new_machines
    ]:
        yield f"Add the new members ({', '.join(moved)}) to the endpoints of your etcd clients, including etcd-dr."


def _client_tasks(assessment: Assessment, new_cluster: NewClusterSpec) -> Iterator[str]:
    membership = new_cluster.membership
    controls_clients = assessment.is_talos or membership.founder or writers_by_node(assessment, membership)
    if not new_cluster.bump_revision:
        yield (
            "Restart every etcd client. The revision was not bumped (--no-bump), so clients may see the same "
            "revision numbers again."
        )
        if _stores_kubernetes(assessment):
            yield hint(
                "Restart your applications' operators, and the kubelet on every node, one node at a time:",
                RESTART_KUBELET.format(node="ADDRESS")
                if assessment.is_talos
                else ShellCommand("timeout 60 systemctl restart kubelet"),
                "Until then, a kubelet can run pods that do not appear in the API (kubernetes/kubernetes#131115).",
            )
    elif not controls_clients and not assessment.kubernetes.has_data:
        yield (
            "Restart all clients that watch this etcd cluster. The recovery stopped no client, and existing watches "
            "fail with 'required revision has been compacted'."
        )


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
    tasks = [*_client_tasks(assessment, new_cluster), *_excluded_member_tasks(assessment, new_cluster, new_machines)]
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
    wiped = [m.node for m in assessment.members if m.has_data and m.node in new_cluster.membership.nodes]
    if is_talos and wiped:
        tasks.append(f"Check the pods on {', '.join(wiped)}, because the wipe has deleted their local volumes.")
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
        yield _delete_lost_nodes_task(assessment, sorted(omitted_lost))
    # After a restore to new machines, the lost machines already have replacements.
    old_size = sum(member.id is not None for member in assessment.voters)
    if omitted_lost - without_node - set(new_machines.values()) or len(membership.all_nodes) < old_size:
        yield _replace_lost_machines_task(assessment, sorted(omitted_lost - set(new_machines.values()) or omitted_lost))


def _delete_lost_nodes_task(assessment: Assessment, members: Collection[str]) -> str:
    """The command has no names, because Node names and member names can differ."""
    return hint(
        f"Delete the Node object of each lost machine ({', '.join(members)}), so that Kubernetes reschedules its "
        "pods. Find the Node names by their addresses, then delete the Nodes:",
        ShellCommand("kubectl --kubeconfig FILE get nodes -o wide"),
        ShellCommand("kubectl --kubeconfig FILE delete node NAME"),
        "Replace FILE with an admin kubeconfig of the recovered cluster"
        + ("." if assessment.is_talos else ", such as /etc/kubernetes/admin.conf on one of its nodes."),
    )


def _replace_lost_machines_task(assessment: Assessment, members: Collection[str]) -> str:
    names = ", ".join(members)
    platform = get_platform(assessment.platform)
    task = f"To restore fault tolerance, add a replacement for each lost member ({names}), one at a time."
    update = "If a replacement has a new address, update the nodes and etcd endpoints in the etcd-dr configuration."
    if platform.recreates_members:
        return hint(task, platform.rejoin_hint())
    if assessment.is_talos:
        return hint(task, platform.add_member_hint(), update)
    return hint(
        f"To restore fault tolerance, replace each lost machine ({names}).",
        "Install a container runtime, the kubelet and kubeadm on the new machine. If you keep the lost machine's Node "
        "until then, a new machine with the same name inherits its labels and taints."
        if platform.has_kubelet
        else "Install and configure etcd on the new machine, but do not start it.",
        "Then add the machine to the cluster:",
        new_node_command(),
    )
