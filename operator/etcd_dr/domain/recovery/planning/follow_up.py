"""The tasks that the user must perform after a recovery.

A task is listed only if this cluster is known to need it. `general_advice.py` has the rest.

Kubelets and operators need no restart, because the revision bump makes them reload their objects (see
tests/real/test_clients_after_a_restore.py). `api_server_coverage.py` lists the API servers that need one.

The first sentence of each task must name everything that the user has to do, because the result of a recovery may show
only that sentence.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence, Set

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.layout import DEFAULT_CLUSTER_NAME
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec, NewMembers
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.steps import AcceptClusterId
from etcd_dr.hints import ShellCommand, fill_hint, hint

RESTART_CLIENTS_TASK = (
    "Restart every etcd client. The revision was not bumped (--no-bump), so clients may see the same revision numbers "
    "again."
)
EXCLUDED_NODE_HINT = hint(
    "Keep etcd stopped on {names}, and run `etcd-dr restore` again when the node is reachable.",
    "{exclusion} Its data belongs to the old cluster.",
    "This command moves that data aside and adds the node to the new cluster:",
    ShellCommand("etcd-dr restore"),
)
LOST_NODE_HINT = "Never start etcd with its old data on a lost machine (formerly {names})."
UNCONFIGURED_MEMBER_HINT = hint(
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
    plan: StepList,
    new_cluster: NewClusterSpec | None,
    *,
    is_store_available: bool,
    new_machines: Mapping[str, str],
) -> tuple[str, ...]:
    """Return the tasks that the user must perform after the recovery.

    `new_cluster` is None if the recovery keeps the existing cluster. `new_machines` is `Plan.new_machines`.
    """
    assessment = plan.assessment
    rules = assessment.platform.planning
    cluster = assessment.cluster
    replaced = set(new_machines.values())
    tasks: list[str] = []
    if new_cluster is not None:
        tasks += rules.client_tasks(assessment, new_cluster)
        tasks += _excluded_member_tasks(assessment, new_cluster.membership, replaced)
        tasks += rules.old_data_tasks(assessment, new_cluster.membership, replaced)
    if new_machines:
        tasks += rules.new_machine_tasks(assessment, new_machines)
    if not is_store_available and any(isinstance(step, AcceptClusterId) for step in plan):
        # Without a store, the cluster's real name may be unknown. The store or the installed release then provides it.
        flag = "" if cluster == DEFAULT_CLUSTER_NAME else f" --cluster {cluster}"
        tasks.append(
            hint(
                "If the cluster has a store that this plan did not use, make it accept the new cluster ID:",
                ShellCommand(f"etcd-dr snapshot save{flag} --accept-new-cluster-id"),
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


def _excluded_member_tasks(assessment: Assessment, membership: NewMembers, replaced: Set[str]) -> Iterator[str]:
    """Yield advice about the members that are not part of the new cluster, and about replacing lost machines."""
    rules = assessment.platform.planning
    lost = {m.name for m in assessment.members if m.verdict is MemberVerdict.SAID_LOST}
    # A member without a name never started, so there is no process to keep stopped. Its address may be a typo.
    nameless = {m.name for m in assessment.members if m.id is not None and m.name == format_etcd_id(m.id)}
    without_node = {m.name for m in assessment.members if not m.node}
    excluded = {name: reason for name, reason in membership.excluded.items() if name not in nameless}

    omitted_lost = lost & excluded.keys()
    # After a restore to new machines, the lost machines already have replacements.
    old_size = sum(member.id is not None for member in assessment.voters)
    to_replace: set[str] = set()
    if omitted_lost - without_node - replaced or len(membership.all_nodes) < old_size:
        to_replace = omitted_lost - replaced or omitted_lost
    # `replace_machines_task` has the advice about the old data of these machines.
    advised = to_replace - without_node if assessment.platform.advice.accepts_new_nodes else set()

    groups: dict[tuple[str, str], list[str]] = {}
    for name, reason in excluded.items():
        advice = rules.exclusion_hint(has_node=name not in without_node, is_lost=name in lost)
        if advice and name not in advised:
            groups.setdefault((reason, advice), []).append(name)
    for (reason, advice), names in groups.items():
        exclusion = f"Excluded from the new cluster: {', '.join(names)} ({reason})."
        yield fill_hint(advice, {"names": ", ".join(names), "exclusion": exclusion})
    if to_replace:
        yield rules.replacement_task(assessment, sorted(to_replace))


def replace_machines_task(lost: Sequence[str], *instructions: str) -> str:
    flags = " ".join(f"--new-node {shlex.quote(name)}=ADDRESS" for name in lost)
    return hint(
        f"Replace each lost machine ({', '.join(lost)}), and never let its old etcd data rejoin:",
        ShellCommand(f"etcd-dr restore {flags}"),
        *instructions,
        "This restores the cluster's fault tolerance. See `etcd-dr docs add-a-member`.",
    )


def add_members_task(lost: Sequence[str], *instructions: str) -> str:
    task = f"To restore fault tolerance, add a replacement for each lost member ({', '.join(lost)}), one at a time."
    return hint(task, *instructions)


def restart_kubelets_task(command: str | ShellCommand) -> str:
    return hint(
        "Restart your applications' operators, and the kubelet on every node, one node at a time:",
        command,
        "Until then, a kubelet can run pods that do not appear in the API (kubernetes/kubernetes#131115).",
    )
