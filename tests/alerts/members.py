"""Cases of the groups etcd-dr.members and etcd-dr.itself."""

from __future__ import annotations

from functools import partial

from alerts.case import Growing, Table, Values, fires, in_pod, one_of, series, steps

CLUSTER, M2 = {"cluster": "prod"}, {"cluster": "prod", "member": "m2"}
WHOSE = {"cluster": "prod", "role": "server", "source": "https://10.0.0.1:2379", "subject": "CN=m1"}
of_cluster = partial(series, **CLUSTER)
VOTERS, ROUND, LEADS = map(of_cluster, ("voters", "health_round_timestamp_seconds", "leader"))
BUILD, FAILED = series("build_info", version="1"), series("notifications_total", receiver="oncall", result="failed")
verdict = partial(
    one_of, "quorum_verdict", "verdict", "held held-without-tolerance lost-may-return cannot-tell", **CLUSTER
)
mode = partial(one_of, "leadership_mode", "mode", "sole leases survival")


def of_member(name: str, member: str = "m2", **more: str) -> str:
    return of_cluster(name, member=member, **more)


def finding(code: str, severity: str, member: str = "m2") -> str:
    return of_member("finding", member, code=code, severity=severity)


def ends(days: float, *, of: float = 365) -> dict[str, float]:
    return {
        series("cert_not_after_seconds", **WHOSE): days * 86_400,
        series("cert_lifetime_seconds", **WHOSE): of * 86_400,
    }


def failing(task: str) -> str:
    return of_cluster("job_failing", task=task)


def leads(pod: str, value: Values) -> dict[str, Values]:
    return {in_pod(pod, LEADS): value}


MEMBERS: Table = {
    "QuorumLost": {
        "lost for a minute": (2, verdict("lost-may-return"), fires(CLUSTER)),
        "nobody answers": (2, verdict("cannot-tell"), fires(CLUSTER)),
        "the verdict changes its word meanwhile": (
            3,
            {
                of_cluster("quorum_verdict", verdict="lost-may-return"): steps((0, 1), (2, 0)),
                of_cluster("quorum_verdict", verdict="cannot-tell"): steps((0, 0), (2, 1)),
                of_cluster("quorum_verdict", verdict="held"): 0,
            },
            fires(CLUSTER),
        ),
        "held": (10, verdict("held")),
        "held without tolerance": (10, verdict("held-without-tolerance")),
        "one replica is cut off, the other has proof": (
            10,
            {**verdict("cannot-tell", pod="a"), **verdict("held", pod="b")},
        ),
    },
    "NoFaultTolerance": {
        "ten minutes with one of three down": (11, {**verdict("held-without-tolerance"), VOTERS: 3}, fires(CLUSTER)),
        "a restart": (9, {**verdict("held-without-tolerance"), VOTERS: 3}),
        "a cluster of one": (60, {**verdict("held-without-tolerance"), VOTERS: 1}),
        "all are there": (60, {**verdict("held"), VOTERS: 3}),
        "one replica does not see them all": (
            60,
            {**verdict("held-without-tolerance", pod="a"), **verdict("held", pod="b"), VOTERS: 3},
        ),
    },
    "MemberDown": {
        "ten minutes": (
            11,
            {of_member("member_up", "m1", role="leader"): 1, of_member("member_up", role="voter"): 0},
            fires(M2),
        ),
        "a restart": (20, {of_member("member_up", role="voter"): steps((0, 1), (5, 0), (12, 1))}),
        "it changed its role": (
            30,
            {
                of_member("member_up", role="follower"): steps((0, 1), (10, None)),
                of_member("member_up", role="leader"): steps((0, None), (10, 1)),
            },
        ),
    },
    "LearnerStuck": {
        "stuck": (6, {finding("member.learner_stuck", "warning"): 1}, fires(M2)),
        "a learner on its way": (30, {finding("member.learner", "info"): 1}),
    },
    "RevisionLag": {
        "m2 is far behind": (
            6,
            {of_member("member_revision", "m1"): 50_000, of_member("member_revision"): 30_000},
            fires(M2, "20000"),
        ),
        "two replicas looked at different times": (
            30,
            {
                of_member("member_revision", "m1", pod="a"): 50_000,
                of_member("member_revision", "m2", pod="a"): 50_000,
                of_member("member_revision", "m1", pod="b"): 30_000,
                of_member("member_revision", "m2", pod="b"): 30_000,
            },
        ),
        "close": (30, {of_member("member_revision", "m1"): 500, of_member("member_revision"): 400}),
    },
    "MembersDiverged": {
        "two hashes": (1, {finding("members.diverged", "critical", ""): 1}, fires(CLUSTER)),
        "seen in one round only": (30, {finding("members.diverged", "warning", ""): 1}),
    },
    "AlarmActive": {
        "NOSPACE": (1, {of_member("alarm", type="NOSPACE"): 1}, fires(M2, type="NOSPACE")),
        "disarmed": (10, {of_member("alarm", type="NOSPACE"): steps((0, 1), (5, None))}),
    },
    "DatabaseNearQuota": {
        "nine tenths": (
            11,
            {of_member("member_db_size_bytes"): 1.8e9, of_member("member_db_quota_bytes"): 2e9},
            fires(M2, "90%"),
        ),
        "half": (60, {of_member("member_db_size_bytes"): 1e9, of_member("member_db_quota_bytes"): 2e9}),
        "the quota is not known": (60, {of_member("member_db_size_bytes"): 1e12}),
    },
    "CertificateExpiry": {
        "twenty days": (60, ends(20), fires(WHOSE, "19d 23h 0m 0s")),
        "a year": (120, ends(365)),
        "one of ten days, with half of them to come": (120, ends(5, of=10)),
    },
    "CertificateExpiryCritical": {
        "three days": (60, ends(3), fires(WHOSE, "2d 23h 0m 0s")),
        "twenty days": (120, ends(20)),
        "one of a day, with half of it to come": (120, ends(0.5, of=1)),
    },
    "FindingCritical": {
        "a clock that is far off": (6, {finding("clock.skew", "critical"): 1}, fires(M2, code="clock.skew")),
        "one of the cluster as a whole": (
            6,
            {finding("store.marker_damaged", "critical", ""): 1},
            fires(CLUSTER, code="store.marker_damaged"),
        ),
        "a downgrade was left open on 3.5, and no member would start again": (
            6,
            {finding("etcd.downgrade_open", "critical", ""): 1},
            fires(CLUSTER, code="etcd.downgrade_open"),
        ),
        "an alert of its own tells it": (60, {finding("alarm.nospace", "critical"): 1}),
        "so is mass deletion": (60, {finding("data.mass_deletion", "critical", ""): 1}),
        "a warning": (60, {finding("clock.skew", "warning"): 1}),
    },
    "FindingWarning": {
        "half an hour": (31, {finding("disk.slow_fsync", "warning"): 1}, fires(M2, code="disk.slow_fsync")),
        "a short while": (20, {finding("disk.slow_fsync", "warning"): 1}),
        "an alert of its own tells it": (60, {finding("member.unreachable", "warning"): 1}),
        "so is the log of changes": (60, {finding("changes.stopped", "warning", ""): 1}),
        "so are objectives": (60, {finding("objective.rpo_at_risk", "warning", ""): 1}),
        "a schedule that is too slow has none": (
            31,
            {finding("objective.schedule_too_slow", "warning", ""): 1},
            fires(CLUSTER, code="objective.schedule_too_slow"),
        ),
        "only an upgrade would bring it out": (
            60,
            {
                finding("members.removed_in_database", "warning", ""): 1,
                finding("members.learner_in_database", "warning", ""): 1,
            },
        ),
        "a downgrade is open on 3.6, where a restart does no harm": (
            60,
            {finding("etcd.downgrade_open", "warning", ""): 1},
        ),
        "worth reading only": (60, {finding("disk.slow_fsync", "info"): 1}),
    },
    "MetricsAbsent": {
        "nothing was ever scraped": (20, {}, fires({})),
        "gone for a quarter of an hour": (50, {BUILD: steps((0, 1), (30, None))}, fires({})),
        "Prometheus has just begun": (3, {}),
        "a restart": (40, {BUILD: steps((0, 1), (30, None))}),
        "there": (60, {BUILD: 1}),
    },
    "WatchStale": {
        "the last round is a quarter of an hour old": (20, {ROUND: 300}, fires(CLUSTER, "15m 0s")),
        "the first look after a sleep": (20, {ROUND: steps((0, None), (20, 60))}),
        "rounds go on": (20, {ROUND: 1100}),
        "one of two replicas makes them": (20, {in_pod("a", ROUND): 0, in_pod("b", ROUND): 1190}),
    },
    "NoLeader": {
        "ten minutes": (11, {**leads("a", 0), **leads("b", 0)}, fires(CLUSTER)),
        "one of two leads": (60, {**leads("a", 0), **leads("b", 1)}),
        "a hand-over": (60, {**leads("a", steps((0, 1), (30, 0))), **leads("b", steps((0, 0), (35, 1)))}),
        "in survival mode nobody leads": (60, {**leads("a", 0), **mode("survival")}),
    },
    "SeveralLeaders": {
        "two processes without leases": (16, {**leads("a", 1), **leads("b", 1)}, fires(CLUSTER, "2")),
        "one leads": (60, {**leads("a", 1), **leads("b", 0)}),
    },
    "SurvivalMode": {
        "ten minutes": (11, mode("survival"), fires({}, mode="survival")),
        "leases": (60, mode("leases")),
        "one process only": (60, mode("sole")),
    },
    "JobFailing": {
        "verification fails": (16, {failing("verification"): 1, LEADS: 1}, fires(CLUSTER, task="verification")),
        "snapshots have an alert of their own": (60, {failing("snapshot"): 1, LEADS: 1}),
        "goes well": (60, {failing("retention"): 0, LEADS: 1}),
        "it failed where another replica leads now": (60, {failing("retention"): 1, LEADS: 0}),
    },
    "NotificationsFailing": {
        "some fail": (60, {FAILED: Growing(0.1)}, fires({}, "3", receiver="oncall")),
        "none fails": (60, {FAILED: 4}),
    },
}
