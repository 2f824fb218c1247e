"""Checks an upgrade of a running cluster or of a file, and takes the rollback snapshot."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.upgrade_facts import (
    PROGRAM_LABEL_PREFIX,
    MemberUpgradeFacts,
    RollbackSnapshot,
    UpgradeFacts,
)
from etcd_dr.domain.members.member_records import DATABASE
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.releases import UpgradeTarget
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import UPGRADE_REASON
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.domain.upgrades.report import UpgradeReport
from etcd_dr.errors import (
    NoUsableMember,
    SnapshotDamaged,
    SnapshotVerificationFailed,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.take import TakeSnapshotDependencies, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.upgrades.survey import NodeSurveyor, UpgradeSurveyDependencies, survey_members


class UpgradeCheckDependencies(UpgradeSurveyDependencies, NodeSurveyor, Protocol): ...


def check_cluster(
    target_release: UpgradeTarget,
    inspection: UpgradeInspection,
    *,
    requested_version: str,
    deadline: float,
    dependencies: UpgradeCheckDependencies,
) -> UpgradeReport:
    """Check the upgrade of a running cluster. `deadline` is the timeout for inspecting the nodes, in seconds.

    Raises NoUsableMember if no member reports its version, and UsageError if the target version is older than the
    running version.
    """
    cluster = inspection.cluster
    nodes = dependencies.survey_nodes(cluster, deadline=deadline)
    running = cluster.view.lowest_version
    if running is None:
        raise NoUsableMember(
            "cannot check the upgrade because no member reports its etcd version",
            next_step=hint(
                "Find out why no member is responding:",
                ShellCommand("etcd-dr status health"),
            ),
        )
    _reject_older_version(target_release, running, requested_version=requested_version)
    survey = UpgradeFacts(
        target_release,
        running,
        survey_members(cluster, nodes, dependencies=dependencies),
        target_release.platform or cluster.commands,
        requested_version=requested_version,
        cluster=cluster,
        rollback_snapshot=inspection.find_rollback_snapshot(running.major_minor),
        has_store=inspection.catalog is not None,
        skipped_checks={"the store": inspection.store_problem} if inspection.store_problem else {},
    )
    return UpgradeReport.of(survey, cluster=inspection.name)


def check_file(
    target_release: UpgradeTarget,
    member: MemberUpgradeFacts,
    *,
    name: str,
    requested_version: str,
    commands: PlatformAdvice,
) -> UpgradeReport:
    """Check an upgrade against a snapshot or a data directory. `name` identifies the cluster in the report.

    Raises SnapshotDamaged if the etcd version of the data cannot be determined, and UsageError if the target version is
    older than that version.
    """
    database = member.records.database if member.records is not None else None
    cluster = database.versions.cluster if database is not None else None
    running = member.running or EtcdVersion.parse(cluster or "")
    if running is None:
        problem = member.errors_by_source[DATABASE]
        examine_hint = hint("To examine the database, run:", ShellCommand("etcd-dr snapshot status FILE"))
        raise SnapshotDamaged(
            f"cannot read the database: {problem}" if problem else "the database does not record its etcd version",
            subject=member.label,
            next_step=hint("To check the running members instead, omit --from.", examine_hint if problem else ""),
        )
    _reject_older_version(target_release, running, requested_version=requested_version)
    reason = "this check requires a running cluster; omit --from to check the running members"
    skipped_checks = {"the cluster's member list": reason, "the other members and their health": reason}
    survey = UpgradeFacts(
        target_release,
        running,
        (member,),
        target_release.platform or commands,
        requested_version=requested_version,
        is_patch_known=member.running is not None,
        skipped_checks=skipped_checks,
    )
    return UpgradeReport.of(survey, cluster=name)


def _reject_older_version(target_release: UpgradeTarget, running: EtcdVersion, *, requested_version: str) -> None:
    if target_release.minor < running.major_minor or (
        target_release.version is not None and target_release.version < running
    ):
        raise UsageError(
            f"{target_release.description} is older than the running version, etcd {running}",
            subject=f"--to {requested_version}",
            next_step=hint(
                "To roll back to an older version, list the rollback paths:",
                ShellCommand("etcd-dr upgrade rollback-plan"),
            ),
        )


def take_rollback_snapshot(
    report: UpgradeReport,
    *,
    dependencies: TakeSnapshotDependencies,
    taken_by: str,
    platform: str,
    labels: Mapping[str, str],
) -> UpgradeReport:
    """Take, verify and pin a snapshot that can be used to roll back an upgrade, and return the updated report.

    Raises UsageError if the report contains critical findings, because the snapshot would contain the same problems as
    the cluster.

    The snapshot's labels record the container images that the members currently run. Raises SnapshotVerificationFailed
    if the snapshot cannot be verified. In that case, the snapshot stays in the store but cannot be used for a rollback.
    Errors from `take_snapshot` propagate.
    """
    survey = report.survey
    critical_codes = [finding.code for finding in report.findings if finding.severity is Severity.CRITICAL]
    if critical_codes:
        raise UsageError(
            "no rollback snapshot was taken; fix these critical findings first: "
            f"{', '.join(dict.fromkeys(critical_codes))}",
            subject="--pin-snapshot",
            next_step=hint(
                "Show the findings and how to fix them:",
                ShellCommand(f"etcd-dr upgrade check --to {survey.requested_version}"),
            ),
        )
    programs = {f"{PROGRAM_LABEL_PREFIX}{member.label}": member.program for member in survey.members if member.program}
    request = TakeSnapshotRequest(
        reason=UPGRADE_REASON,
        taken_by=taken_by,
        labels={**labels, **programs},
        platform=platform,
    )
    outcome = take_snapshot(request, dependencies=dependencies)
    rollback_snapshot = RollbackSnapshot.of(outcome.snapshot)
    if outcome.failed_verifications or not outcome.snapshot.is_verified or rollback_snapshot is None:
        raise SnapshotVerificationFailed(
            "the snapshot was taken but is not verified, so it cannot be used for a rollback",
            subject=str(outcome.snapshot.id),
            next_step=hint(
                "Show the verification results:", ShellCommand(f"etcd-dr snapshot show {outcome.snapshot.id}")
            ),
        )
    pin = Pin(
        at=dependencies.context.clock.now(),
        by=taken_by,
        reason=f"rollback snapshot for the upgrade to etcd {survey.target}",
        accepts_history=False,
    )
    pin_snapshot(dependencies.archive, outcome.snapshot.id, pin)
    return UpgradeReport.of(replace(survey, rollback_snapshot=rollback_snapshot), cluster=report.cluster)
