"""The Grafana dashboard for quorum, member health, database size and certificate expiry."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import GREEN, ORANGE, RED, Panel, Query, Row
from .queries import (
    MEMBER_LEGEND,
    QUORUM_DESCRIPTION,
    QUORUM_MAPPINGS,
    QUORUM_QUERY,
    UP_IS_GOOD,
    YES_NO,
    max_by,
    min_by,
)

MEMBERS: Sequence[Row | Panel] = (
    Row("Quorum"),
    Panel(
        "Quorum status",
        "state-timeline",
        (Query(QUORUM_QUERY, "{{cluster}}"),),
        QUORUM_DESCRIPTION,
        width=12,
        value_mappings=QUORUM_MAPPINGS,
        steps=UP_IS_GOOD,
    ),
    Panel(
        "Fault tolerance",
        "stat",
        (Query(max_by("fault_tolerance", "cluster"), "{{cluster}}", instant=True),),
        steps=((None, RED), (0, ORANGE), (1, GREEN)),
    ),
    Panel(
        "Voting members",
        "stat",
        (
            Query(max_by("healthy_voters", "cluster"), "{{cluster}} healthy", instant=True),
            Query(max_by("voters", "cluster"), "{{cluster}} total", instant=True),
        ),
    ),
    Panel(
        "Member up",
        "state-timeline",
        (Query(max_by("member_up", "cluster, member"), MEMBER_LEGEND),),
        width=24,
        height=6,
        value_mappings=YES_NO,
    ),
    Panel(
        "Findings",
        "table",
        (Query(max_by("finding", "cluster, severity, code, member"), instant=True, format="table"),),
        "The codes are described in docs/reference/findings.md. For evidence and next steps, run `etcd-dr status`.",
        width=16,
        height=7,
        columns={"cluster": "cluster", "severity": "severity", "code": "code", "member": "member"},
    ),
    Panel(
        "Upgrade readiness",
        "table",
        (Query(f"{max_by('upgrade_outlook', 'cluster, minor, verdict')} == 1", instant=True, format="table"),),
        "Whether an upgrade to the next minor version of etcd would expose latent problems (see "
        "docs/how-to/upgrade-etcd.md). For details, run `etcd-dr upgrade check`.",
        width=8,
        height=7,
        columns={"cluster": "cluster", "minor": "version", "verdict": "verdict"},
    ),
    Row("Data"),
    Panel(
        "Revision lag",
        "timeseries",
        (
            Query(
                f"{max_by('member_revision', 'cluster')} - on (cluster) group_right () "
                f"{max_by('member_revision', 'cluster, member')}",
                MEMBER_LEGEND,
            ),
        ),
        width=12,
        height=8,
    ),
    Panel(
        "Apply lag (committed entries not yet applied)",
        "timeseries",
        (Query(max_by("member_applied_lag", "cluster, member"), MEMBER_LEGEND),),
        width=12,
        height=8,
    ),
    Panel(
        "Database size",
        "timeseries",
        (
            Query(max_by("member_db_size_bytes", "cluster, member"), f"{MEMBER_LEGEND} file"),
            Query(max_by("member_db_in_use_bytes", "cluster, member"), f"{MEMBER_LEGEND} in use"),
            Query(max_by("member_db_quota_bytes", "cluster, member"), f"{MEMBER_LEGEND} quota"),
        ),
        width=12,
        height=8,
        unit="bytes",
    ),
    Panel(
        "Alarms",
        "table",
        (Query(max_by("alarm", "cluster, member, type"), instant=True, format="table"),),
        width=12,
        height=8,
        columns={"cluster": "cluster", "member": "member", "type": "alarm"},
    ),
    Row("Connectivity"),
    Panel(
        "Round-trip time",
        "timeseries",
        (Query(max_by("member_round_trip_seconds", "cluster, member"), MEMBER_LEGEND),),
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Clock skew",
        "timeseries",
        (Query(max_by("member_clock_offset_seconds", "cluster, member"), MEMBER_LEGEND),),
        "How far each member's clock is ahead of the operator's clock. Accurate to about half a second.",
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Health check duration",
        "timeseries",
        (Query(max_by("health_round_duration_seconds", "cluster"), "{{cluster}}"),),
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Time until certificate expiry",
        "bargauge",
        (
            Query(
                f"{min_by('cert_not_after_seconds', 'cluster, role, source, subject')} - time()",
                "{{cluster}} {{role}} {{source}} {{subject}}",
                instant=True,
            ),
        ),
        width=24,
        height=8,
        unit="s",
        steps=((None, RED), (7 * 86_400, ORANGE), (30 * 86_400, GREEN)),
    ),
)
