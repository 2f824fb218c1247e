"""Rules that check whether the cluster is ready for a planned upgrade.

The upgrade rules for the members' data files are in member_files.py. `ORDERED_RULES` lists the rules from both modules
in the order in which their findings must be fixed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.findings import member_files
from etcd_dr.domain.health.findings.rule import Found, Rule, listing, upgrade_rule
from etcd_dr.domain.health.upgrade_survey import UpgradeSurvey
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.bundled_etcd import that_bring
from etcd_dr.domain.nodes.releases import Minor, minor_of, minor_text
from etcd_dr.domain.nodes.removed_settings import GoneSetting, gone_settings
from etcd_dr.domain.text import count, duration
from etcd_dr.hints import ShellCommand, hint

_FRESH = timedelta(days=1)


@upgrade_rule(
    Code(
        "upgrade.steps",
        "critical",
        "The upgrade skips a minor version.",
        "Upgrade one minor version at a time: 3.4, 3.5, 3.6, 3.7.",
        "The members' versions and the target version.",
    )
)
def steps(seen: UpgradeSurvey) -> Iterator[Found]:
    databases = [member.records.database for member in seen.members if member.records is not None]
    storage_versions = [minor_of(database.versions.storage) for database in databases if database is not None]
    if seen.coming.minor in storage_versions:
        return  # No intermediate release could start on this database (see `upgrade.storage_version`).
    if len(seen.minors) > 1:
        first = minor_text(seen.minors[0])
        yield Found(
            f"upgrading etcd from {seen.runs} to {seen.coming} skips {listing(map(minor_text, seen.minors[:-1]))}; "
            "this path is untested, and a rollback can go back only one minor version at a time",
            hint(
                f"Upgrade to the latest {first} release first. To check that upgrade, run:",
                ShellCommand(f"etcd-dr upgrade check --to {first}"),
            ),
            evidence={"running": seen.runs, "coming": seen.coming.said},
        )


@upgrade_rule(
    Code(
        "upgrade.under_way",
        "warning",
        "The members run different minor versions, so an earlier upgrade is unfinished.",
        "Finish or roll back that upgrade before you start the next one.",
        "The members' versions.",
    )
)
def under_way(upgrade: UpgradeSurvey) -> Iterator[Found]:
    running = {member.label: member.running for member in upgrade.members if member.running is not None}
    if len({version.minor_line for version in running.values()}) > 1:
        yield Found(
            "an upgrade is already in progress: "
            f"{listing(f'{label} runs {version}' for label, version in running.items())}",
            hint(
                "To see the progress of the upgrade and the remaining options, run:",
                ShellCommand("etcd-dr upgrade status"),
            ),
            evidence={label: str(version) for label, version in running.items()},
        )


@upgrade_rule(
    Code(
        "upgrade.cluster_unwell",
        "critical, warning",
        "A member cannot be safely taken offline for the upgrade.",
        "Bring all members back online and clear all alarms first. A single-member cluster is "
        "unavailable during the upgrade.",
        "A health check of all members.",
    )
)
def cluster_unwell(upgrade: UpgradeSurvey) -> Iterator[Found]:
    if upgrade.cluster is None:
        return
    quorum = upgrade.cluster.quorum
    view = upgrade.cluster.view
    alarms = {alarm.kind for endpoint in view.answering for alarm in endpoint.alarms.value or ()}
    unreachable = [row.label for row in view.listed if row.seen is None and row.member.id not in upgrade.removed_ids]
    proxies = [endpoint.endpoint for endpoint in view.answering if endpoint.is_proxy]

    problems = []
    if not quorum.verdict.is_held:
        state = "lost" if quorum.verdict is QuorumVerdict.LOST_MAY_RETURN else "not confirmed"
        problems.append(f"quorum is {state} ({quorum.reason})")
    if unreachable:
        problems.append(f"no response from {listing(unreachable)}")
    if proxies:
        problems.append(f"the gRPC proxy {listing(proxies)} hides the members")
    if alarms:
        problems.append(f"active alarms: {listing(sorted(alarms))}")

    if problems:
        yield Found(
            f"the cluster is not healthy enough for a rolling upgrade: {'; '.join(problems)}",
            hint("Fix these problems before you upgrade. For details, run:", ShellCommand("etcd-dr health")),
            evidence={"voters": quorum.voters, "tolerance": quorum.tolerance},
        )
    # Removed members that remain in a database are counted as voters, which would make the tolerance too low.
    elif quorum.voters is not None and quorum.tolerance == 0 and not upgrade.removed_ids:
        yield Found(
            f"the cluster has {count(quorum.voters, 'voting member')} and loses quorum while a member restarts for "
            "the upgrade",
            hint(
                "Expect an outage until the member has restarted. To avoid the outage, run three members. List the "
                "members:",
                ShellCommand("etcd-dr members"),
            ),
            evidence={"voters": quorum.voters, "tolerance": 0},
            severity=Severity.WARNING,
        )


_ASKED_FOR = {(3, 6): EtcdVersion(3, 5, 32), (3, 7): EtcdVersion(3, 6, 11)}
"""The minimum release that etcd's upgrade guides require before an upgrade to each minor version.

Source: etcd-io/website, content/en/docs, upgrade_3_6 and upgrade_3_7.
"""
_REPAIRED = {(3, 6): EtcdVersion(3, 5, 26)}
"""The first release that automatically repairs the known upgrade blockers, if it is older than the required release.

etcd 3.5.32 only adds an `etcdutl check v2store` that also reads the WAL.
"""


@dataclass(frozen=True, slots=True)
class _TargetReleaseBug:
    """A bug that affects all patch releases of `minor` before `fixed_in_patch`."""

    minor: Minor
    fixed_in_patch: int
    severity: Severity
    summary: str


_KNOWN_BAD = (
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
    Code(
        "upgrade.patch",
        "warning, critical, info",
        "The current release is older than the upgrade requires, or the target release has a known bug.",
        "Upgrade to the latest patch release of the current minor version first, then to the latest "
        "patch release of the next one.",
        "The members' versions and the target version.",
    )
)
def patch(upgrade: UpgradeSurvey) -> Iterator[Found]:
    required = _ASKED_FOR.get(upgrade.minors[0]) if upgrade.minors else None
    if required is not None and upgrade.knows_patch and upgrade.running < required:
        yield _older_than_asked(upgrade, required, _REPAIRED.get(upgrade.minors[0], required))
    for bug in _KNOWN_BAD:
        if upgrade.coming.minor == bug.minor and upgrade.coming.is_before(bug.fixed_in_patch):
            fixed_release = f"{minor_text(bug.minor)}.{bug.fixed_in_patch}"
            yield Found(
                bug.summary.format(version=upgrade.coming),
                hint(
                    f"Upgrade to {fixed_release} or later instead.",
                    upgrade.commands.choose_release(fixed_release),
                    "Download etcd releases from https://github.com/etcd-io/etcd/releases"
                    if upgrade.commands.takes_any_etcd
                    else "",
                ),
                evidence={"coming": upgrade.coming.said},
                severity=bug.severity,
                about=f"coming {bug.fixed_in_patch}",
            )


def _older_than_asked(upgrade: UpgradeSurvey, required: EtcdVersion, first_fixed: EtcdVersion) -> Found:
    """Describe a running release that is older than etcd's upgrade guide requires.

    If the Kubernetes distribution does not ship the required release, the hint recommends `first_fixed` instead.
    """
    minor = minor_text(required.minor_line)
    commands = upgrade.commands
    is_available = commands.takes_any_etcd or that_bring(required, commands.distribution)
    recommended = required if is_available else first_fixed
    summary = (
        f"the members run etcd {upgrade.running}, but etcd's upgrade guide requires {required} or a later {minor} "
        f"release before an upgrade to {minor_text(upgrade.minors[0])}"
    )
    evidence = {"running": str(upgrade.running), "least": str(required)}
    if upgrade.running >= first_fixed:
        return Found(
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

    if upgrade.coming.brought_by:
        summary += f"; {upgrade.coming.brought_by} skips that release"
    if recommended != required:
        summary += f"; the required fixes are in {first_fixed}"
    return Found(
        summary,
        hint(
            "Restart every member with the newer patch release, one member at a time.",
            commands.run_release(f"{recommended} or a later {minor} release"),
            "Then check again:",
            ShellCommand(f"etcd-dr upgrade check --to {upgrade.asked}"),
        ),
        evidence=evidence,
        about="present",
    )


@upgrade_rule(
    Code(
        "upgrade.setting_gone",
        "critical, warning",
        "The target release does not support one of the current settings. If the setting is a command-line flag, "
        "etcd fails to start. Otherwise, etcd silently ignores it.",
        "Rename the setting before the upgrade. etcd 3.6 accepts both the old and the new name.",
        "The node's manifest or systemd unit, its environment file, and its --config-file.",
    )
)
def settings(seen: UpgradeSurvey) -> Iterator[Found]:
    members_by_setting: dict[GoneSetting, list[str]] = {}
    for member in seen.members:
        if member.settings is None:
            continue
        for setting in gone_settings(member.settings, seen.minors):
            if setting.name not in seen.coming.renames:
                members_by_setting.setdefault(setting, []).append(member.label)
    for setting, members in members_by_setting.items():
        yield Found(
            f"etcd {seen.coming} does not support {setting.said} and will fail to start"
            if setting.ends_etcd
            else f"etcd {seen.coming} does not support {setting.said} and will silently ignore it",
            f"{_instead_of(setting, running=seen.running)}. The setting is in {seen.commands.settings}.",
            evidence={"members": listing(members), "written_as": setting.written.value},
            about=setting.name,
            severity=Severity.CRITICAL if setting.ends_etcd else Severity.WARNING,
        )


def _instead_of(setting: GoneSetting, *, running: EtcdVersion) -> str:
    if not setting.replacement:
        return "There is no replacement, so remove the setting before the upgrade"
    if running.minor_line < (3, 6):
        return f"Replace the setting with {setting.replacement} at the same time as you install the new release"
    advice = f"Replace the setting with {setting.replacement} before the upgrade. The current release accepts both"
    is_gate = setting.instead.startswith("feature-gates=")
    return f"{advice}. List all feature gates in a single setting, separated by commas" if is_gate else advice


@upgrade_rule(
    Code(
        "upgrade.no_way_back",
        "warning",
        "No verified snapshot of the current release is pinned for a rollback.",
        "After you fix all other findings, take and pin a snapshot with `etcd-dr upgrade check --to VERSION --keep`.",
        "The verified, pinned snapshots in the store that match the current minor version and members.",
    )
)
def no_way_back(upgrade: UpgradeSurvey) -> Iterator[Found]:
    """Report a missing or outdated rollback snapshot.

    A snapshot taken after the upgrade cannot be used to roll back.
    """
    minor = minor_text(upgrade.running.minor_line)
    snapshot_age = (
        upgrade.cluster.now - upgrade.kept.taken_at
        if upgrade.cluster is not None and upgrade.kept is not None
        else None
    )
    if upgrade.minors and upgrade.has_store and (snapshot_age is None or snapshot_age > _FRESH):
        yield Found(
            (
                f"no snapshot of etcd {minor} is pinned for a rollback"
                if snapshot_age is None
                else f"the pinned rollback snapshot for etcd {minor} is {duration(snapshot_age)} old"
            )
            + "; if the new release fails to start, a snapshot is the only rollback path",
            hint(
                "After you fix the findings above, take, verify and pin a snapshot:",
                ShellCommand(f"etcd-dr upgrade check --to {upgrade.asked} --keep"),
            ),
        )


IN_ORDER: Sequence[Rule] = (
    member_files.downgrade_open_before,
    steps,
    under_way,
    cluster_unwell,
    member_files.misrecorded_before,
    patch,
    member_files.v2_content_before,
    member_files.v2_requests_before,
    member_files.storage_version_before,
    settings,
    no_way_back,
)
