"""Describes the remaining data and the next steps if no recovery method is available."""

from __future__ import annotations

import shlex

from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.hints import ShellCommand, hint

_UNKNOWN_MEMBERS = (
    "The member list is unreadable, so the cluster may have other members that are still working. If it does, run this "
    "command on one of their nodes, or specify every node with --ssh-node ADDRESS."
)
_BACKUP_LOCATIONS = (
    "Look for a backup. Common locations are the target of a cron job or CronJob, /var/backups (Kubespray), "
    "/etc/kubernetes/tmp (kubeadm upgrades), /var/lib/rancher/*/server/db/snapshots (k3s and RKE2), "
    "/opt/rke/etcd-snapshots (RKE), and snapshots of the disk or virtual machine."
)


def describe_remaining_data(assessment: Assessment) -> str:
    """Return advice for a cluster whose members have no complete data, or an empty string for any other cluster."""
    has_source = any(member.can_be_source for member in assessment.members)
    if assessment.quorum is not QuorumStatus.LOST_FOR_GOOD or has_source or assessment.data_conflict:
        return ""
    damaged = [m for m in assessment.members if m.verdict is MemberVerdict.DAMAGED and m.has_data]
    has_wal = any(m.readable_wal is not None and m.readable_wal.last_index for m in damaged)
    return hint(
        "" if any(member.member is not None for member in assessment.members) else _UNKNOWN_MEMBERS,
        *map(_describe_damage, damaged),
        _reading_advice(damaged[0]) if damaged else "",
        _BACKUP_LOCATIONS,
        "If the WAL contains a backup's last write, the recovery adds the later writes." if has_wal else "",
        "To use a backup file, import it and start again:",
        ShellCommand("mkdir DIRECTORY"),
        ShellCommand("etcd-dr snapshot import FILE --store DIRECTORY --no-encryption"),
        ShellCommand("etcd-dr restore --store DIRECTORY"),
    )


def _describe_damage(member: MemberAssessment) -> str:
    replay = member.replay
    if replay is None or replay.status is not None:
        return f"On {member.name}, {member.evidence[-1].removeprefix(f'{member.node}: ')}."
    return hint(f"On {member.name}, {replay.damage}.", f"The WAL cannot replace it, because {replay.obstacle}.")


def _reading_advice(member: MemberAssessment) -> str:
    directory = member.data.directory if member.data is not None else ""
    return hint(
        "Do not delete any data directory. Keys on intact pages and in the WAL are still readable, but a cluster is "
        "not restored from incomplete data, because Kubernetes deletes objects whose owners are missing.",
        f"To list the keys, run this command on {member.node} or on a copy of its directory:",
        ShellCommand(f"etcd-dr keys list --all --from {shlex.quote(directory)}"),
    )
