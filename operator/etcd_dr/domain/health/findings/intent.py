"""Rules that compare the cluster with how it is meant to run: with all of its members, and with an operator."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recorded_intent import has_shrunk, intended_size, last_voter_count, recorded_operator
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.hints import ShellCommand, hint

_SNAPSHOT_ALLOWANCE = timedelta(minutes=15)
"""The time for a change of the leading replica and for the first retries, in addition to the snapshot itself."""
_RESTORE_OR_ACCEPT = "Add the missing members, or accept the size with `etcd-dr snapshot save --accept-member-count`."


@rule.cluster(
    FindingCode(
        "members.fewer",
        "warning",
        "The cluster has fewer voting members than it had before. If only one member is missing, it is reported after "
        "an hour, which allows time to replace a member.",
        _RESTORE_OR_ACCEPT,
        "The member list, compared with the intended size that the snapshots record.",
    )
)
def fewer_members(check: ClusterCheck) -> Iterator[RuleMatch]:
    # Members can be added only while there is one cluster with quorum.
    if check.snapshots is not None and check.quorum.verdict.has_quorum and not check.view.is_split:
        voters = len(check.view.members.voters) if check.view.members is not None else 0
        yield from _compare_size(check.snapshots.catalog, voters, now=check.now, platform=check.platform)


@rule.readiness(
    FindingCode(
        "members.fewer",
        "warning, info",
        "The newest snapshot lists fewer voting members than the cluster had before. The severity is `info` if the "
        "members respond, because the health check then reports their current number.",
        _RESTORE_OR_ACCEPT,
    )
)
def fewer_members_in_snapshot(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    catalog = facts.catalog
    severity = Severity.WARNING if facts.running is None else Severity.INFO
    voters = last_voter_count(catalog)
    yield from _compare_size(catalog, voters, now=facts.now, platform=facts.settings.platform, severity=severity)


def _compare_size(
    catalog: Catalog, voters: int, *, now: datetime, platform: str, severity: Severity | None = None
) -> Iterator[RuleMatch]:
    size = intended_size(catalog)
    if size is None or not has_shrunk(size, voters=voters, now=now):
        return
    yield RuleMatch(
        f"the cluster has only {format_count(voters, 'voting member')} instead of {size.voters}",
        hint(
            get_platform(platform).advice.add_member_hint(),
            "If the smaller size is intended, accept it:",
            ShellCommand("etcd-dr snapshot save --accept-member-count"),
        ),
        evidence={"voters": voters, "intended_voters": size.voters},
        severity=severity,
    )


@rule.health_store(
    FindingCode(
        "operator.absent",
        "warning",
        "The operator's Deployment has no ready pod, or no operator has saved the snapshot that was due more than 15 "
        "minutes ago. Only commands report this finding. The alert for it is `EtcdDRMetricsAbsent`.",
        "Start the operator, or fix the error in its log.",
        "The Deployment of the installed release, and the time at which the operator last took a snapshot.",
    )
)
def absent_operator(facts: SnapshotFacts, now: datetime) -> Iterator[RuleMatch]:
    if facts.idle_deployment:
        namespace, _, name = facts.idle_deployment.partition("/")
        yield RuleMatch(
            f"no operator is running, so no snapshots are taken: the Deployment {facts.idle_deployment} has no ready pod",
            hint(
                "Find out why its pods are not ready:",
                ShellCommand(
                    f"kubectl --kubeconfig /etc/kubernetes/admin.conf -n {namespace} describe deployment {name}"
                ),
            ),
            evidence={"deployment": facts.idle_deployment},
        )
    elif facts.checks_operator and (slot := _missed_slot(facts, now)) is not None:
        yield RuleMatch(
            "no operator is running, or it cannot save snapshots: it has not taken the snapshot that was due at "
            f"{format_timestamp(slot)}",
            "Check that the operator's pod or service is running, and read its log. See `etcd-dr docs "
            "runbooks/operator`.",
        )


def _missed_slot(facts: SnapshotFacts, now: datetime) -> datetime | None:
    """Return the last slot that should be complete by now, if an operator was running before and has missed it."""
    catalog = facts.catalog
    schedule = facts.schedule
    settings = recorded_operator(catalog)
    if schedule is None or settings is None or facts.newest is None or catalog.move is not None:
        return None
    if (settings.cron, settings.time_zone) != (schedule.fields, schedule.time_zone):
        return None  # The schedule may be newer than the slot.
    duration = timedelta(seconds=min(max(facts.newest.duration_seconds, 0), 86400))
    allowance = schedule.jitter + _SNAPSHOT_ALLOWANCE + 2 * duration
    slot = schedule.last_at_or_before(now - allowance)
    # The operator skips a slot that another snapshot has completed. An unsigned snapshot has its own finding.
    is_complete = any(slot <= snapshot.taken_at <= slot + allowance for snapshot in catalog.snapshots)
    has_unsigned = any(slot <= snapshot.taken_at for snapshot in catalog.unsigned)
    return None if slot <= settings.at or is_complete or has_unsigned else slot
