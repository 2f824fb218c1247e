"""Rules that check whether the cluster is ready for an upgrade.

`ORDERED_RULES` sets the order for fixing findings, and includes the rules from member_files.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.findings import member_files
from etcd_dr.domain.health.findings.rule import Rule, RuleMatch, comma_separated, upgrade_rule
from etcd_dr.domain.health.upgrade_facts import UpgradeFacts
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.bundled_etcd import format_releases_with
from etcd_dr.domain.nodes.releases import MinorVersion, format_minor, parse_minor
from etcd_dr.domain.nodes.removed_settings import RemovedSetting, find_removed_settings
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.hints import ShellCommand, hint

_MAX_ROLLBACK_SNAPSHOT_AGE = timedelta(days=1)


@upgrade_rule(
    FindingCode(
        "upgrade.steps",
        "critical",
        "The upgrade skips a minor version.",
        "Upgrade one minor version at a time: 3.4, 3.5, 3.6, 3.7.",
        "The members' versions and the target version.",
    )
)
def skipped_minor_version(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    databases = [member.records.database for member in upgrade.members if member.records is not None]
    storage_versions = [parse_minor(database.versions.storage) for database in databases if database is not None]
    if upgrade.target.minor in storage_versions:
        return  # No intermediate release could start on this database (see `upgrade.storage_version`).
    if len(upgrade.minors) > 1:
        first = format_minor(upgrade.minors[0])
        yield RuleMatch(
            f"upgrading etcd from {upgrade.running_label} to {upgrade.target} skips "
            f"{comma_separated(map(format_minor, upgrade.minors[:-1]))}; "
            "this path is untested, and a rollback can go back only one minor version at a time",
            hint(
                f"Upgrade to the latest {first} release first. To check that upgrade, run:",
                ShellCommand(f"etcd-dr upgrade check --to {first}"),
            ),
            evidence={"running": upgrade.running_label, "coming": upgrade.target.description},
        )


@upgrade_rule(
    FindingCode(
        "upgrade.under_way",
        "warning",
        "The members run different minor versions, so an earlier upgrade is unfinished.",
        "Finish or roll back that upgrade before you start the next one.",
        "The members' versions.",
    )
)
def upgrade_in_progress(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    running = {member.label: member.running for member in upgrade.members if member.running is not None}
    if len({version.major_minor for version in running.values()}) > 1:
        yield RuleMatch(
            "an upgrade is already in progress: "
            f"{comma_separated(f'{label} runs {version}' for label, version in running.items())}",
            hint(
                "To see the progress of the upgrade and the remaining options, run:",
                ShellCommand("etcd-dr upgrade status"),
            ),
            evidence={label: str(version) for label, version in running.items()},
        )


@upgrade_rule(
    FindingCode(
        "upgrade.cluster_unwell",
        "critical, warning",
        "A member cannot be safely taken offline for the upgrade.",
        "Bring all members back online and clear all alarms first. A single-member cluster is "
        "unavailable during the upgrade.",
        "A health check of all members.",
    )
)
def cluster_unhealthy(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    if upgrade.cluster is None:
        return
    quorum = upgrade.cluster.quorum
    view = upgrade.cluster.view
    alarms = {alarm.kind for endpoint in view.reachable for alarm in endpoint.alarms.value or ()}
    unreachable = [
        row.label for row in view.listed if row.observation is None and row.member.id not in upgrade.removed_ids
    ]
    proxies = [endpoint.endpoint for endpoint in view.reachable if endpoint.is_proxy]

    problems = []
    if not quorum.verdict.has_quorum:
        state = "lost" if quorum.verdict is QuorumVerdict.LOST_MAY_RETURN else "not confirmed"
        problems.append(f"quorum is {state} ({quorum.reason})")
    if unreachable:
        problems.append(f"no response from {comma_separated(unreachable)}")
    if proxies:
        problems.append(f"the gRPC proxy {comma_separated(proxies)} hides the members")
    if alarms:
        problems.append(f"active alarms: {comma_separated(sorted(alarms))}")

    if problems:
        yield RuleMatch(
            f"the cluster is not healthy enough for a rolling upgrade: {'; '.join(problems)}",
            hint("Fix these problems before you upgrade. For details, run:", ShellCommand("etcd-dr status health")),
            evidence={"voters": quorum.voters, "tolerance": quorum.tolerance},
        )
    # Removed members that remain in a database are counted as voters, which would make the tolerance too low.
    elif quorum.voters is not None and quorum.tolerance == 0 and not upgrade.removed_ids:
        yield RuleMatch(
            f"the cluster has {format_count(quorum.voters, 'voting member')} and loses quorum while a member restarts "
            "for "
            "the upgrade",
            hint(
                "Expect an outage until the member has restarted. To avoid the outage, run three members. List the "
                "members:",
                ShellCommand("etcd-dr members"),
            ),
            evidence={"voters": quorum.voters, "tolerance": 0},
            severity=Severity.WARNING,
        )


_REQUIRED_RELEASES = {(3, 6): EtcdVersion(3, 5, 32), (3, 7): EtcdVersion(3, 6, 11)}
"""The minimum release that etcd's upgrade guides require before an upgrade to each minor version.

Source: etcd-io/website, content/en/docs, upgrade_3_6 and upgrade_3_7.
"""
_FIRST_FIXED_RELEASES = {(3, 6): EtcdVersion(3, 5, 26)}
"""For each target version, the first etcd release that automatically repairs the known upgrade blockers.

A release is listed only if it is older than the one that etcd's upgrade guide requires. The guide for 3.6 requires
3.5.32, but the only relevant change in that release is that `etcdutl check v2store` also reads the WAL.
"""


@dataclass(frozen=True, slots=True)
class _TargetReleaseBug:
    minor: MinorVersion
    fixed_in_patch: int
    severity: Severity
    summary: str


_KNOWN_BUGS = (
    _TargetReleaseBug(
        minor=(3, 5),
        fixed_in_patch=3,
        severity=Severity.CRITICAL,
        summary="etcd {version} can silently lose writes if a member is killed under load (etcd#13766)",
    ),
    _TargetReleaseBug(
        minor=(3, 6),
        fixed_in_patch=5,
        severity=Severity.WARNING,
        summary=(
            "etcd {version} can crash at startup after members are replaced (etcd#20340), and does not "
            "update the storage version of a cluster that was created with 3.4 (etcd#20495)"
        ),
    ),
    _TargetReleaseBug(
        minor=(3, 6),
        fixed_in_patch=9,
        severity=Severity.INFO,
        summary="etcd {version} can use more than twice as much memory as 3.5 in a large cluster (etcd#21355)",
    ),
)


@upgrade_rule(
    FindingCode(
        "upgrade.patch",
        "warning, critical, info",
        "The current release is older than the upgrade requires, or the target release has a known bug.",
        "Upgrade to the latest patch release of the current minor version first, then to the latest "
        "patch release of the next one.",
        "The members' versions and the target version.",
    )
)
def patch_release(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    required = _REQUIRED_RELEASES.get(upgrade.minors[0]) if upgrade.minors else None
    if required is not None and upgrade.is_patch_known and upgrade.running < required:
        yield _describe_outdated_release(upgrade, required, _FIRST_FIXED_RELEASES.get(upgrade.minors[0], required))
    for bug in _KNOWN_BUGS:
        if upgrade.target.minor == bug.minor and upgrade.target.is_before(bug.fixed_in_patch):
            fixed_release = f"{format_minor(bug.minor)}.{bug.fixed_in_patch}"
            yield RuleMatch(
                bug.summary.format(version=upgrade.target),
                hint(
                    f"Upgrade to {fixed_release} or later instead.",
                    upgrade.platform.select_version_hint(fixed_release),
                    "Download etcd releases from https://github.com/etcd-io/etcd/releases"
                    if upgrade.platform.supports_any_etcd_version
                    else "",
                ),
                evidence={"coming": upgrade.target.description},
                severity=bug.severity,
                about=f"coming {bug.fixed_in_patch}",
            )


def _describe_outdated_release(upgrade: UpgradeFacts, required: EtcdVersion, first_fixed: EtcdVersion) -> RuleMatch:
    minor = format_minor(required.major_minor)
    commands = upgrade.platform
    is_available = commands.supports_any_etcd_version or format_releases_with(required, commands.distribution)
    recommended = required if is_available else first_fixed
    summary = (
        f"the members run etcd {upgrade.running}, but etcd's upgrade guide requires {required} or a later {minor} "
        f"release before an upgrade to {format_minor(upgrade.minors[0])}"
    )
    evidence = {"running": str(upgrade.running), "least": str(required)}
    if upgrade.running >= first_fixed:
        return RuleMatch(
            f"{summary}; only v2 API data is affected, because the members already have the database fixes from etcd "
            f"{first_fixed}",
            hint(
                "No action is needed if etcd-dr checked the WAL and raft snapshot of every member. Otherwise, run "
                f"this command on each node with etcdutl {required} or later:",
                ShellCommand("etcdutl check v2store --data-dir DIR"),
            ),
            evidence=evidence,
            severity=Severity.INFO,
            about="present",
        )

    if upgrade.target.bundled_with:
        summary += f"; {upgrade.target.bundled_with} skips that release"
    if recommended != required:
        summary += f"; the required fixes are in {first_fixed}"
    return RuleMatch(
        summary,
        hint(
            "Restart every member with the newer patch release, one member at a time.",
            commands.change_version_hint(f"{recommended} or a later {minor} release"),
            "Then check again:",
            ShellCommand(f"etcd-dr upgrade check --to {upgrade.requested_version}"),
        ),
        evidence=evidence,
        about="present",
    )


@upgrade_rule(
    FindingCode(
        "upgrade.setting_gone",
        "critical, warning",
        "The target release does not support one of the current settings. If the setting is a command-line flag, "
        "etcd fails to start. Otherwise, etcd silently ignores it.",
        "Rename the setting before the upgrade. etcd 3.6 accepts both the old and the new name.",
        "The node's manifest or systemd unit, its environment file, and its --config-file.",
    )
)
def unsupported_settings(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    members_by_setting: dict[RemovedSetting, list[str]] = {}
    for member in upgrade.members:
        if member.settings is None:
            continue
        for setting in find_removed_settings(member.settings, upgrade.minors):
            if setting.name not in upgrade.target.managed_settings:
                members_by_setting.setdefault(setting, []).append(member.label)
    for setting, members in members_by_setting.items():
        yield RuleMatch(
            f"etcd {upgrade.target} does not support {setting.text} and will fail to start"
            if setting.prevents_startup
            else f"etcd {upgrade.target} does not support {setting.text} and will silently ignore it",
            f"{_replacement_advice(setting, running=upgrade.running)}. The setting is in "
            f"{upgrade.platform.settings_location}.",
            evidence={"members": comma_separated(members), "written_as": setting.source.value},
            about=setting.name,
            severity=Severity.CRITICAL if setting.prevents_startup else Severity.WARNING,
        )


def _replacement_advice(setting: RemovedSetting, *, running: EtcdVersion) -> str:
    if not setting.replacement:
        return "There is no replacement, so remove the setting before the upgrade"
    if running.major_minor < (3, 6):
        return f"Replace the setting with {setting.replacement} at the same time as you install the new release"
    advice = f"Replace the setting with {setting.replacement} before the upgrade. The current release accepts both"
    is_gate = setting.successor.startswith("feature-gates=")
    return f"{advice}. List all feature gates in a single setting, separated by commas" if is_gate else advice


@upgrade_rule(
    FindingCode(
        "upgrade.no_way_back",
        "warning",
        "No verified snapshot of the current release is pinned for a rollback.",
        "After you fix all other findings, take and pin a snapshot with "
        "`etcd-dr upgrade check --to VERSION --pin-snapshot`.",
        "The verified, pinned snapshots in the store that match the current minor version and members.",
    )
)
def no_rollback_snapshot(upgrade: UpgradeFacts) -> Iterator[RuleMatch]:
    """Report a missing or outdated rollback snapshot.

    A snapshot taken after the upgrade cannot be used to roll back.
    """
    minor = format_minor(upgrade.running.major_minor)
    snapshot_age = (
        upgrade.cluster.now - upgrade.rollback_snapshot.taken_at
        if upgrade.cluster is not None and upgrade.rollback_snapshot is not None
        else None
    )
    if upgrade.minors and upgrade.has_store and (snapshot_age is None or snapshot_age > _MAX_ROLLBACK_SNAPSHOT_AGE):
        yield RuleMatch(
            (
                f"no snapshot of etcd {minor} is pinned for a rollback"
                if snapshot_age is None
                else f"the pinned rollback snapshot for etcd {minor} is {format_duration(snapshot_age)} old"
            )
            + "; if the new release fails to start, a snapshot is the only rollback path",
            hint(
                "After you fix the findings above, take, verify and pin a snapshot:",
                ShellCommand(f"etcd-dr upgrade check --to {upgrade.requested_version} --pin-snapshot"),
            ),
        )


ORDERED_RULES: Sequence[Rule] = (
    member_files.unfinished_downgrade_before_upgrade,
    skipped_minor_version,
    upgrade_in_progress,
    cluster_unhealthy,
    member_files.stale_records_before_upgrade,
    patch_release,
    member_files.v2_content_before_upgrade,
    member_files.v2_requests_before_upgrade,
    member_files.storage_version_before_upgrade,
    unsupported_settings,
    no_rollback_snapshot,
)
