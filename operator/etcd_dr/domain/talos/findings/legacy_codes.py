"""The finding codes that earlier releases of `etcd-dr doctor` reported on Talos.

Existing scripts and saved reports still use the legacy codes, so `doctor --explain` accepts them. The JSON output lists
each affected finding under both its current and legacy codes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from etcd_dr.domain.findings import Finding, FindingCode

_SINGLE_MEMBER_CODE = "etcd.single"


def _superseded_by(replacement: str, legacy: FindingCode) -> FindingCode:
    return replace(legacy, remedy=f"This problem is now reported as {replacement}. {legacy.remedy}")


LEGACY_CODES = (
    _superseded_by(
        "`quorum.lost`",
        FindingCode(
            "etcd.quorum_lost",
            "critical",
            "The API server does not respond, and all etcd requests hang.",
            "Bring the nodes back online with their disks. Restore a snapshot only as a last resort, because a "
            "restore discards all writes after the snapshot.",
        ),
    ),
    _superseded_by(
        "`quorum.no_tolerance`",
        FindingCode(
            "etcd.no_tolerance",
            "warning",
            "The cluster works, but one node is down.",
            "Take a snapshot, then repair or replace the node before you make any other change.",
        ),
    ),
    _superseded_by(
        "`quorum.no_tolerance`",
        FindingCode(
            "etcd.single",
            "info",
            "The cluster has only one control plane node.",
            "The node's disk holds the only copy of the data. Take frequent snapshots and test a restore.",
        ),
    ),
    _superseded_by(
        "`leader.several`",
        FindingCode(
            "etcd.several_leaders",
            "critical",
            "Members report different leaders.",
            "This is normal for a few seconds during an election. If it persists, the members form two separate "
            "clusters, and you must decide which cluster to keep.",
        ),
    ),
    _superseded_by(
        "`leader.none` (or `member.isolated` if other members have a leader)",
        FindingCode(
            "etcd.no_leader",
            "warning",
            "etcd is running, but all writes fail.",
            "Check which members are unreachable, and check the network between the members.",
        ),
    ),
    _superseded_by(
        "`alarm.nospace`, `alarm.corrupt` or `alarm.other`",
        FindingCode(
            "etcd.alarm",
            "critical",
            "Writes are rejected, for example with `etcdserver: mvcc: database space exceeded`.",
            "For NOSPACE, compact, defragment one member at a time, and then disarm the alarm. For CORRUPT, take a "
            "snapshot from a healthy member and replace the corrupt member.",
        ),
    ),
    _superseded_by(
        "`member.applied_lag`",
        FindingCode(
            "etcd.behind",
            "warning",
            "Reads from one member return stale data.",
            "Check the member's disk. etcd-dr does not take snapshots from a lagging member.",
        ),
    ),
    _superseded_by(
        "`db.near_quota` or `db.fragmented`",
        FindingCode(
            "etcd.database_size",
            "info, warning",
            "The database is close to its quota, or consists mostly of free space.",
            "Defragment one member at a time, and identify the source of the writes.",
        ),
    ),
    _superseded_by(
        "`certificate.expired` or `certificate.expiring`",
        FindingCode(
            "talos.certificate",
            "warning, critical",
            "All requests are suddenly rejected.",
            "talosctl certificates are valid for one year. Renew them before they expire, and keep an os:admin "
            "certificate outside the cluster. Certificates issued to pods expire after six hours and cannot be "
            "renewed while etcd is down.",
        ),
    ),
)
_LEGACY_NAMES: Mapping[str, str] = {
    "quorum.lost": "etcd.quorum_lost",
    "quorum.no_tolerance": "etcd.no_tolerance",
    "quorum.even_voters": "etcd.member_count",  # This is also the current code for too many members.
    "leader.several": "etcd.several_leaders",
    "leader.none": "etcd.no_leader",
    "member.isolated": "etcd.no_leader",
    "alarm.nospace": "etcd.alarm",
    "alarm.corrupt": "etcd.alarm",
    "alarm.other": "etcd.alarm",
    "member.applied_lag": "etcd.behind",
    "db.near_quota": "etcd.database_size",
    "db.fragmented": "etcd.database_size",
    "certificate.expired": "talos.certificate",
    "certificate.expiring": "talos.certificate",
}


def legacy_code_for(finding: Finding) -> str | None:
    name = _LEGACY_NAMES.get(finding.code)
    return _SINGLE_MEMBER_CODE if name == "etcd.no_tolerance" and finding.evidence.get("voters") == 1 else name
