"""The wording about clones. Only the user can tell a clone from a cluster that was moved by hand."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.snapshots.history_tree import HistoryBranch
from etcd_dr.domain.snapshots.machines import machine_hosts
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import ACCEPT_COMMAND
from etcd_dr.hints import hint

CLONE_HINT = hint(
    "If those machines run a copy, such as a staging cluster, give it its own cluster name or store.",
    "If the cluster has moved there, run this command with their endpoints:",
    ACCEPT_COMMAND,
)
RIVAL_HINT = hint(
    "To choose, run this command with the endpoints of the cluster that you want to keep:", ACCEPT_COMMAND
)


def describe_machines(snapshot: Snapshot) -> str:
    return ", ".join(machine_hosts(snapshot.manifest.topology)) or "unknown machines"


def describe_clone(snapshot: Snapshot) -> str:
    return (
        f"snapshot {snapshot.id} is from other machines ({describe_machines(snapshot)}) than the cluster's earlier "
        "snapshots. It counts as a clone's, and is restored by default only on those machines"
    )


def describe_rivals(rivals: Sequence[HistoryBranch]) -> str:
    original, *recovered = (describe_machines(head.tip) for head in rivals)
    return (
        f"a recovery restored the cluster on other machines ({' and '.join(recovered)}), but the original machines "
        f"({original}) are in use again. Either the recovery was a trial, or lost machines have returned"
    )


def describe_move(snapshot: Snapshot) -> str:
    """Return the warning for the first snapshot from other machines than those of the cluster's current history."""
    ancestry = snapshot.summary.ancestry
    if ancestry is not None and ancestry.fork is not None and ancestry.fork.rival:
        return hint(
            f"a recovery has restored this cluster on other machines (snapshot {ancestry.fork.rival}), but the "
            "original machines are still running. Both clusters keep their backups.",
            RIVAL_HINT,
        )
    urls = ", ".join(url for member in snapshot.manifest.topology for url in member.client_urls)
    return hint(
        f"the member has a new address ({urls or describe_machines(snapshot)}), and still has its data. Its snapshots "
        "continue to be the cluster's.",
        "If it runs a copy of another member's disk instead, give it its own cluster name or store.",
    )
