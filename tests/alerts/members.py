"""Cases for the rule groups etcd-dr.members and etcd-dr.itself."""

from __future__ import annotations

from alerts.case import Case, Firing, FromMinute, Increasing, in_pod, series, state_set

CLUSTER = {"cluster": "prod"}
M2 = {"cluster": "prod", "member": "m2"}
CERTIFICATE = {"cluster": "prod", "role": "server", "source": "https://10.0.0.1:2379", "subject": "CN=m1"}
VOTERS = series("voters", **CLUSTER)
LAST_HEALTH_CHECK = series("health_round_timestamp_seconds", **CLUSTER)
IS_LEADER = series("leader", **CLUSTER)
BUILD_INFO = series("build_info", version="1")
FAILED_NOTIFICATIONS = series("notifications_total", receiver="oncall", result="failed")


def cluster_series(name: str, **labels: str) -> str:
    return series(name, **CLUSTER, **labels)


def member_series(name: str, member: str = "m2", **labels: str) -> str:
    return cluster_series(name, member=member, **labels)


def verdict(current: str, **labels: str) -> dict[str, float]:
    states = ["held", "held-without-tolerance", "lost-may-return", "cannot-tell"]
    return state_set("quorum_verdict", "verdict", states, current, **CLUSTER, **labels)


def leadership_mode(current: str) -> dict[str, float]:
    return state_set("leadership_mode", "mode", ["sole", "leases", "survival"], current)


def finding(code: str, severity: str, member: str = "m2") -> str:
    return member_series("finding", member, code=code, severity=severity)


def certificate(*, days_left: float, lifetime_days: float = 365) -> dict[str, float]:
    return {
        series("cert_not_after_seconds", **CERTIFICATE): days_left * 86_400,
        series("cert_lifetime_seconds", **CERTIFICATE): lifetime_days * 86_400,
    }


def job_failing(task: str) -> str:
    return cluster_series("job_failing", task=task)


CASES = [
    Case(
        "EtcdDRQuorumLost", "lost for a minute", minute=2, series=verdict("lost-may-return"), expected=Firing(CLUSTER)
    ),
    Case("EtcdDRQuorumLost", "no member responds", minute=2, series=verdict("cannot-tell"), expected=Firing(CLUSTER)),
    Case(
        "EtcdDRQuorumLost",
        "verdict changes during the outage",
        minute=3,
        series={
            cluster_series("quorum_verdict", verdict="lost-may-return"): FromMinute({0: 1, 2: 0}),
            cluster_series("quorum_verdict", verdict="cannot-tell"): FromMinute({0: 0, 2: 1}),
            cluster_series("quorum_verdict", verdict="held"): 0,
        },
        expected=Firing(CLUSTER),
    ),
    Case("EtcdDRQuorumLost", "has quorum", minute=10, series=verdict("held")),
    Case("EtcdDRQuorumLost", "has quorum without fault tolerance", minute=10, series=verdict("held-without-tolerance")),
    Case(
        "EtcdDRQuorumLost",
        "one replica is partitioned, and the other sees quorum",
        minute=10,
        series={**verdict("cannot-tell", pod="a"), **verdict("held", pod="b")},
    ),
    Case(
        "EtcdDRNoFaultTolerance",
        "one of three members is down for ten minutes",
        minute=11,
        series={**verdict("held-without-tolerance"), VOTERS: 3},
        expected=Firing(CLUSTER),
    ),
    Case("EtcdDRNoFaultTolerance", "short restart", minute=9, series={**verdict("held-without-tolerance"), VOTERS: 3}),
    Case(
        "EtcdDRNoFaultTolerance",
        "single-member cluster",
        minute=60,
        series={**verdict("held-without-tolerance"), VOTERS: 1},
    ),
    Case("EtcdDRNoFaultTolerance", "all members are up", minute=60, series={**verdict("held"), VOTERS: 3}),
    Case(
        "EtcdDRNoFaultTolerance",
        "only one replica cannot reach a member",
        minute=60,
        series={**verdict("held-without-tolerance", pod="a"), **verdict("held", pod="b"), VOTERS: 3},
    ),
    Case(
        "EtcdDRMemberDown",
        "down for ten minutes",
        minute=11,
        series={member_series("member_up", "m1", role="leader"): 1, member_series("member_up", role="voter"): 0},
        expected=Firing(M2),
    ),
    Case(
        "EtcdDRMemberDown",
        "short restart",
        minute=20,
        series={member_series("member_up", role="voter"): FromMinute({0: 1, 5: 0, 12: 1})},
    ),
    Case(
        "EtcdDRMemberDown",
        "role change",
        minute=30,
        series={
            member_series("member_up", role="follower"): FromMinute({0: 1, 10: None}),
            member_series("member_up", role="leader"): FromMinute({0: None, 10: 1}),
        },
    ),
    Case(
        "EtcdDRLearnerStuck",
        "stuck",
        minute=6,
        series={finding("member.learner_stuck", "warning"): 1},
        expected=Firing(M2),
    ),
    Case("EtcdDRLearnerStuck", "learner is catching up", minute=30, series={finding("member.learner", "info"): 1}),
    Case(
        "EtcdDRRevisionLag",
        "m2 lags by 20,000 revisions",
        minute=6,
        series={member_series("member_revision", "m1"): 50_000, member_series("member_revision"): 30_000},
        expected=Firing(M2, value="20000"),
    ),
    Case(
        "EtcdDRRevisionLag",
        "replicas checked at different times",
        minute=30,
        series={
            member_series("member_revision", "m1", pod="a"): 50_000,
            member_series("member_revision", "m2", pod="a"): 50_000,
            member_series("member_revision", "m1", pod="b"): 30_000,
            member_series("member_revision", "m2", pod="b"): 30_000,
        },
    ),
    Case(
        "EtcdDRRevisionLag",
        "small lag",
        minute=30,
        series={member_series("member_revision", "m1"): 500, member_series("member_revision"): 400},
    ),
    Case(
        "EtcdDRMembersDiverged",
        "hashes differ",
        minute=1,
        series={finding("members.diverged", "critical", member=""): 1},
        expected=Firing(CLUSTER),
    ),
    Case(
        "EtcdDRMembersDiverged",
        "mismatch in only one health check",
        minute=30,
        series={finding("members.diverged", "warning", member=""): 1},
    ),
    Case(
        "EtcdDRAlarmActive",
        "NOSPACE",
        minute=1,
        series={member_series("alarm", type="NOSPACE"): 1},
        expected=Firing(M2 | {"type": "NOSPACE"}),
    ),
    Case(
        "EtcdDRAlarmActive",
        "disarmed",
        minute=10,
        series={member_series("alarm", type="NOSPACE"): FromMinute({0: 1, 5: None})},
    ),
    Case(
        "EtcdDRDatabaseNearQuota",
        "90% of the quota",
        minute=11,
        series={member_series("member_db_size_bytes"): 1.8e9, member_series("member_db_quota_bytes"): 2e9},
        expected=Firing(M2, value="90%"),
    ),
    Case(
        "EtcdDRDatabaseNearQuota",
        "50% of the quota",
        minute=60,
        series={member_series("member_db_size_bytes"): 1e9, member_series("member_db_quota_bytes"): 2e9},
    ),
    Case("EtcdDRDatabaseNearQuota", "unknown quota", minute=60, series={member_series("member_db_size_bytes"): 1e12}),
    Case(
        "EtcdDRCertificateExpiry",
        "expires in 20 days",
        minute=60,
        series=certificate(days_left=20),
        expected=Firing(CERTIFICATE, value="19d 23h 0m 0s"),
    ),
    Case("EtcdDRCertificateExpiry", "expires in a year", minute=120, series=certificate(days_left=365)),
    Case(
        "EtcdDRCertificateExpiry",
        "ten-day certificate at half of its lifetime",
        minute=120,
        series=certificate(days_left=5, lifetime_days=10),
    ),
    Case(
        "EtcdDRCertificateExpiryCritical",
        "expires in three days",
        minute=60,
        series=certificate(days_left=3),
        expected=Firing(CERTIFICATE, value="2d 23h 0m 0s"),
    ),
    Case("EtcdDRCertificateExpiryCritical", "expires in 20 days", minute=120, series=certificate(days_left=20)),
    Case(
        "EtcdDRCertificateExpiryCritical",
        "one-day certificate at half of its lifetime",
        minute=120,
        series=certificate(days_left=0.5, lifetime_days=1),
    ),
    Case(
        "EtcdDRFindingCritical",
        "large clock skew",
        minute=6,
        series={finding("clock.skew", "critical"): 1},
        expected=Firing(M2 | {"code": "clock.skew"}),
    ),
    Case(
        "EtcdDRFindingCritical",
        "cluster-wide finding",
        minute=6,
        series={finding("store.marker_damaged", "critical", member=""): 1},
        expected=Firing(CLUSTER | {"code": "store.marker_damaged"}),
    ),
    Case(
        "EtcdDRFindingCritical",
        "unfinished downgrade on 3.5 prevents member restarts",
        minute=6,
        series={finding("etcd.downgrade_open", "critical", member=""): 1},
        expected=Firing(CLUSTER | {"code": "etcd.downgrade_open"}),
    ),
    Case(
        "EtcdDRFindingCritical",
        "NOSPACE has its own alert",
        minute=60,
        series={finding("alarm.nospace", "critical"): 1},
    ),
    Case(
        "EtcdDRFindingCritical",
        "mass deletion has its own alert",
        minute=60,
        series={finding("data.mass_deletion", "critical", member=""): 1},
    ),
    Case("EtcdDRFindingCritical", "only a warning", minute=60, series={finding("clock.skew", "warning"): 1}),
    Case(
        "EtcdDRFindingWarning",
        "open for 31 minutes",
        minute=31,
        series={finding("disk.slow_fsync", "warning"): 1},
        expected=Firing(M2 | {"code": "disk.slow_fsync"}),
    ),
    Case("EtcdDRFindingWarning", "open for 20 minutes", minute=20, series={finding("disk.slow_fsync", "warning"): 1}),
    Case(
        "EtcdDRFindingWarning",
        "unreachable members have their own alert",
        minute=60,
        series={finding("member.unreachable", "warning"): 1},
    ),
    Case(
        "EtcdDRFindingWarning",
        "change log has its own alerts",
        minute=60,
        series={finding("changes.stopped", "warning", member=""): 1},
    ),
    Case(
        "EtcdDRFindingWarning",
        "objectives have their own alerts",
        minute=60,
        series={finding("objective.rpo_at_risk", "warning", member=""): 1},
    ),
    Case(
        "EtcdDRFindingWarning",
        "slow schedule has no alert of its own",
        minute=31,
        series={finding("objective.schedule_too_slow", "warning", member=""): 1},
        expected=Firing(CLUSTER | {"code": "objective.schedule_too_slow"}),
    ),
    Case(
        "EtcdDRFindingWarning",
        "findings that affect only an upgrade",
        minute=60,
        series={
            finding("members.removed_in_database", "warning", member=""): 1,
            finding("members.learner_in_database", "warning", member=""): 1,
        },
    ),
    Case(
        "EtcdDRFindingWarning",
        "unfinished downgrade on 3.6 does not affect restarts",
        minute=60,
        series={finding("etcd.downgrade_open", "warning", member=""): 1},
    ),
    Case("EtcdDRFindingWarning", "informational finding", minute=60, series={finding("disk.slow_fsync", "info"): 1}),
    Case("EtcdDRMetricsAbsent", "never scraped", minute=20, series={}, expected=Firing({})),
    Case(
        "EtcdDRMetricsAbsent",
        "absent for 20 minutes",
        minute=50,
        series={BUILD_INFO: FromMinute({0: 1, 30: None})},
        expected=Firing({}),
    ),
    Case("EtcdDRMetricsAbsent", "Prometheus has just started", minute=3, series={}),
    Case("EtcdDRMetricsAbsent", "short restart", minute=40, series={BUILD_INFO: FromMinute({0: 1, 30: None})}),
    Case("EtcdDRMetricsAbsent", "present", minute=60, series={BUILD_INFO: 1}),
    Case(
        "EtcdDRWatchStale",
        "last health check was 15 minutes ago",
        minute=20,
        series={LAST_HEALTH_CHECK: 300},
        expected=Firing(CLUSTER, value="15m 0s"),
    ),
    Case(
        "EtcdDRWatchStale",
        "first scrape after a suspension",
        minute=20,
        series={LAST_HEALTH_CHECK: FromMinute({0: None, 20: 60})},
    ),
    Case("EtcdDRWatchStale", "recent health check", minute=20, series={LAST_HEALTH_CHECK: 1100}),
    Case(
        "EtcdDRWatchStale",
        "one of two replicas runs health checks",
        minute=20,
        series={in_pod("a", LAST_HEALTH_CHECK): 0, in_pod("b", LAST_HEALTH_CHECK): 1190},
    ),
    Case(
        "EtcdDRNoLeader",
        "no leader for ten minutes",
        minute=11,
        series={in_pod("a", IS_LEADER): 0, in_pod("b", IS_LEADER): 0},
        expected=Firing(CLUSTER),
    ),
    Case(
        "EtcdDRNoLeader",
        "one of two replicas is the leader",
        minute=60,
        series={in_pod("a", IS_LEADER): 0, in_pod("b", IS_LEADER): 1},
    ),
    Case(
        "EtcdDRNoLeader",
        "leader change",
        minute=60,
        series={in_pod("a", IS_LEADER): FromMinute({0: 1, 30: 0}), in_pod("b", IS_LEADER): FromMinute({0: 0, 35: 1})},
    ),
    Case(
        "EtcdDRNoLeader",
        "survival mode has no leader",
        minute=60,
        series={in_pod("a", IS_LEADER): 0, **leadership_mode("survival")},
    ),
    Case(
        "EtcdDRSeveralLeaders",
        "two processes without leases",
        minute=16,
        series={in_pod("a", IS_LEADER): 1, in_pod("b", IS_LEADER): 1},
        expected=Firing(CLUSTER, value="2"),
    ),
    Case(
        "EtcdDRSeveralLeaders", "one leader", minute=60, series={in_pod("a", IS_LEADER): 1, in_pod("b", IS_LEADER): 0}
    ),
    Case(
        "EtcdDRSurvivalMode",
        "active for ten minutes",
        minute=11,
        series=leadership_mode("survival"),
        expected=Firing({"mode": "survival"}),
    ),
    Case("EtcdDRSurvivalMode", "leases are in use", minute=60, series=leadership_mode("leases")),
    Case("EtcdDRSurvivalMode", "single process", minute=60, series=leadership_mode("sole")),
    Case(
        "EtcdDRJobFailing",
        "verification fails",
        minute=16,
        series={job_failing("verification"): 1, IS_LEADER: 1},
        expected=Firing(CLUSTER | {"task": "verification"}),
    ),
    Case(
        "EtcdDRJobFailing",
        "snapshots have their own alert",
        minute=60,
        series={job_failing("snapshot"): 1, IS_LEADER: 1},
    ),
    Case("EtcdDRJobFailing", "job succeeds", minute=60, series={job_failing("retention"): 0, IS_LEADER: 1}),
    Case(
        "EtcdDRJobFailing", "failure on a former leader", minute=60, series={job_failing("retention"): 1, IS_LEADER: 0}
    ),
    Case(
        "EtcdDRNotificationsFailing",
        "ongoing failures",
        minute=60,
        series={FAILED_NOTIFICATIONS: Increasing(per_minute=0.1)},
        expected=Firing({"receiver": "oncall"}, value="3"),
    ),
    Case("EtcdDRNotificationsFailing", "no new failures", minute=60, series={FAILED_NOTIFICATIONS: 4}),
]
