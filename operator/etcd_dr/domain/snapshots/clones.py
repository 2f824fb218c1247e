"""The wording about clones. Only the user can tell a clone from a cluster that was moved by hand."""

from __future__ import annotations

from etcd_dr.domain.snapshots.machines import machine_hosts
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import ACCEPT_COMMAND
from etcd_dr.hints import hint

CLONE_HINT = hint(
    "If those machines run a copy, such as a staging cluster, give it its own cluster name or store.",
    "If the cluster has moved there, run this command with their endpoints:",
    ACCEPT_COMMAND,
)


def describe_machines(snapshot: Snapshot) -> str:
    return ", ".join(machine_hosts(snapshot.manifest.topology)) or "unknown machines"


def describe_clone(snapshot: Snapshot) -> str:
    return (
        f"snapshot {snapshot.id} is from other machines ({describe_machines(snapshot)}) than the cluster's earlier "
        "snapshots. It counts as a clone's, and is restored by default only on those machines"
    )


def describe_move(snapshot: Snapshot) -> str:
    urls = ", ".join(url for member in snapshot.manifest.topology for url in member.client_urls)
    return hint(
        f"the member has a new address ({urls or describe_machines(snapshot)}), and still has its data. Its snapshots "
        "continue to be the cluster's.",
        "If it runs a copy of another member's disk instead, give it its own cluster name or store.",
    )
