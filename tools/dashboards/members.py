"""The Grafana dashboard for quorum, member health, database size and certificate expiry."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import GREEN, ORANGE, RED, Panel, Query, Row
from .queries import MEMBER, UP_IS_GOOD, VERDICT, VERDICTS, YES_NO, best, worst

MEMBERS: Sequence[Row | Panel] = (
    Row("Quorum"),
    Panel(
        "Quorum status", "state-timeline", (Query(VERDICT, "{{cluster}}"),), width=12, words=VERDICTS, steps=UP_IS_GOOD
    ),
    Panel(
        "Fault tolerance",
        "stat",
        (Query(best("fault_tolerance", "cluster"), "{{cluster}}", instant=True),),
        steps=((None, RED), (0, ORANGE), (1, GREEN)),
    ),
    Panel(
        "Voting members",
        "stat",
        (
            Query(best("healthy_voters", "cluster"), "{{cluster}} healthy", instant=True),
            Query(best("voters", "cluster"), "{{cluster}} total", instant=True),
        ),
    ),
    Panel(
        "Member up",
        "state-timeline",
        (Query(best("member_up", "cluster, member"), MEMBER),),
        width=24,
        height=6,
        words=YES_NO,
    ),
    Panel(
        "Findings",
        "table",
        (Query(best("finding", "cluster, severity, code, member"), instant=True, format="table"),),
        "The codes are described in docs/reference/findings.md. For evidence and next steps, run `etcd-dr health`.",
        width=16,
        height=7,
        columns={"cluster": "cluster", "severity": "severity", "code": "code", "member": "member"},
    ),
    Panel(
        "Upgrade readiness",
        "table",
        (Query(f"{best('upgrade_outlook', 'cluster, minor, verdict')} == 1", instant=True, format="table"),),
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
                f"{best('member_revision', 'cluster')} - on (cluster) group_right () "
                f"{best('member_revision', 'cluster, member')}",
                MEMBER,
            ),
        ),
        width=12,
        height=8,
    ),
    Panel(
        "Apply lag (committed entries not yet applied)",
        "timeseries",
        (Query(best("member_applied_lag", "cluster, member"), MEMBER),),
        width=12,
        height=8,
    ),
    Panel(
        "Database size",
        "timeseries",
        (
            Query(best("member_db_size_bytes", "cluster, member"), f"{MEMBER} file"),
            Query(best("member_db_in_use_bytes", "cluster, member"), f"{MEMBER} in use"),
            Query(best("member_db_quota_bytes", "cluster, member"), f"{MEMBER} quota"),
        ),
        width=12,
        height=8,
        unit="bytes",
    ),
    Panel(
        "Alarms",
        "table",
        (Query(best("alarm", "cluster, member, type"), instant=True, format="table"),),
        width=12,
        height=8,
        columns={"cluster": "cluster", "member": "member", "type": "alarm"},
    ),
    Row("Connectivity"),
    Panel(
        "Round-trip time",
        "timeseries",
        (Query(best("member_round_trip_seconds", "cluster, member"), MEMBER),),
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Clock skew",
        "timeseries",
        (Query(best("member_clock_offset_seconds", "cluster, member"), MEMBER),),
        "How far each member's clock is ahead of the operator's clock. Accurate to about half a second.",
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Health check duration",
        "timeseries",
        (Query(best("health_round_duration_seconds", "cluster"), "{{cluster}}"),),
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Time until certificate expiry",
        "bargauge",
        (
            Query(
                f"{worst('cert_not_after_seconds', 'cluster, role, source, subject')} - time()",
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
