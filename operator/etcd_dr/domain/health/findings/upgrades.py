"""Rules on one upgrade that is planned: whether now is the time, and what the coming release does not take.

What lies in members' files is judged by member_files.py. `IN_ORDER` has the rules of both, in the order in which what
they find has to be put right: an upgrade check tells it in that order.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.findings import member_files
from etcd_dr.domain.health.findings.rule import Found, Rule, listing
from etcd_dr.domain.health.upgrade_survey import UpgradeSurvey, upgrade_rule
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.nodes.bundled_etcd import that_bring
from etcd_dr.domain.nodes.releases import GoneSetting, Minor, gone_settings, minor_of, minor_text
from etcd_dr.domain.text import count, duration
from etcd_dr.hints import ShellCommand, hint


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
    stored = [minor_of(each.versions.storage) for each in databases if each is not None]
    if seen.coming.minor in stored:
        return  # no release between would start on such a database (upgrade.storage_version)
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
def under_way(seen: UpgradeSurvey) -> Iterator[Found]:
    running = {member.label: member.running for member in seen.members if member.running is not None}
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
def cluster_unwell(seen: UpgradeSurvey) -> Iterator[Found]:
    if seen.cluster is None:
        return
    quorum = seen.cluster.quorum
    view = seen.cluster.view
    alarms = {alarm.kind for each in view.answering for alarm in each.alarms.value or ()}
    silent = [row.label for row in view.listed if row.seen is None and row.member.id not in seen.removed_ids]
    proxies = [endpoint.endpoint for endpoint in view.answering if endpoint.is_proxy]
    problems = [
        *(
            [
                (
                    f"quorum is {'lost' if quorum.verdict is QuorumVerdict.LOST_MAY_RETURN else 'not confirmed'} "
                    f"({quorum.reason})"
                )
            ]
            if not quorum.verdict.is_held
            else []
        ),
        *([f"no response from {listing(silent)}"] if silent else []),
        *([f"the gRPC proxy {listing(proxies)} hides the members"] if proxies else []),
        *([f"active alarms: {listing(sorted(alarms))}"] if alarms else []),
    ]
    if problems:
        yield Found(
            f"the cluster is not healthy enough for a rolling upgrade: {'; '.join(problems)}",
            hint("Fix these problems before you upgrade. For details, run:", ShellCommand("etcd-dr health")),
            evidence={"voters": quorum.voters, "tolerance": quorum.tolerance},
        )
    elif quorum.voters is not None and quorum.tolerance == 0 and not seen.removed_ids:  # or those count as voters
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
"""What etcd's upgrade guides ask for before a minor (etcd-io/website, content/en/docs, upgrade_3_6 and upgrade_3_7)."""
_REPAIRED = {(3, 6): EtcdVersion(3, 5, 26)}
"""The first release that repairs by itself what is known to stop this upgrade, where the guide asks for a newer one.
What 3.5.32 adds is an `etcdutl check v2store` that reads the log as well."""
_KNOWN_BAD: Sequence[tuple[Minor, int, Severity, str]] = (
    (
        (3, 5),
        3,
        Severity.CRITICAL,
        "etcd {version} can silently lose writes if a member is killed under load (etcd#13766)",
    ),
    (
        (3, 6),
        5,
        Severity.WARNING,
        (
            "etcd {version} can crash at startup after members are replaced (etcd#20340), and does not "
            "update the storage version of a cluster that was created with 3.4 (etcd#20495)"
        ),
    ),
    (
        (3, 6),
        9,
        Severity.INFO,
        "etcd {version} can use more than twice as much memory as 3.5 in a large cluster (etcd#21355)",
    ),
)
"""Of a minor, the first patch without the fault."""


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
def patch(seen: UpgradeSurvey) -> Iterator[Found]:
    asked_for = _ASKED_FOR.get(seen.minors[0]) if seen.minors else None
    if asked_for is not None and seen.knows_patch and seen.running < asked_for:
        yield _older_than_asked(seen, asked_for, _REPAIRED.get(seen.minors[0], asked_for))
    for minor, first_good, severity, summary in _KNOWN_BAD:
        if seen.coming.minor == minor and seen.coming.is_before(first_good):
            yield Found(
                summary.format(version=seen.coming),
                hint(
                    f"Upgrade to {minor_text(minor)}.{first_good} or later instead.",
                    seen.commands.choose_release(f"{minor_text(minor)}.{first_good}"),
                    "Download etcd releases from https://github.com/etcd-io/etcd/releases"
                    if seen.commands.takes_any_etcd
                    else "",
                ),
                evidence={"coming": seen.coming.said},
                severity=severity,
                about=f"coming {first_good}",
            )


def _older_than_asked(seen: UpgradeSurvey, asked_for: EtcdVersion, repaired: EtcdVersion) -> Found:
    """Where a distribution has no release with what the guide asks for, the one with the repairs is the way."""
    line = minor_text(asked_for.minor_line)
    commands = seen.commands
    is_to_be_had = commands.takes_any_etcd or that_bring(asked_for, commands.distribution)
    wanted = asked_for if is_to_be_had else repaired
    what = (
        f"the members run etcd {seen.running}, but etcd's upgrade guide requires {asked_for} or a later {line} "
        f"release before an upgrade to {minor_text(seen.minors[0])}"
    )
    evidence = {"running": str(seen.running), "least": str(asked_for)}
    if seen.running >= repaired:
        return Found(
            f"{what}; only v2 API data is affected, because the members already have the database fixes from etcd "
            f"{repaired}",
            hint(
                "No action is needed if etcd-dr checked the WAL and raft snapshot of every member. Otherwise, run "
                f"this command on each node with etcdutl {asked_for} or later:",
                ShellCommand("etcdutl check v2store --data-dir DIR"),
            ),
            evidence=evidence,
            severity=Severity.INFO,
            about="present",
        )
    return Found(
        f"{what}{f'; {seen.coming.brought_by} skips that release' if seen.coming.brought_by else ''}"
        + (f"; the required fixes are in {repaired}" if wanted != asked_for else ""),
        hint(
            "Restart every member with the newer patch release, one member at a time.",
            commands.run_release(f"{wanted} or a later {line} release"),
            "Then check again:",
            ShellCommand(f"etcd-dr upgrade check --to {seen.asked}"),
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
    on: dict[GoneSetting, list[str]] = {}
    for member in seen.members:
        for gone in gone_settings(member.settings, seen.minors) if member.settings is not None else ():
            if gone.name not in seen.coming.renames:
                on.setdefault(gone, []).append(member.label)
    for gone, members in on.items():
        yield Found(
            f"etcd {seen.coming} does not support {gone.said} and will fail to start"
            if gone.ends_etcd
            else f"etcd {seen.coming} does not support {gone.said} and will silently ignore it",
            f"{_instead_of(gone, running=seen.running)}. The setting is in {seen.commands.settings}.",
            evidence={"members": listing(members), "written_as": gone.written.value},
            about=gone.name,
            severity=Severity.CRITICAL if gone.ends_etcd else Severity.WARNING,
        )


def _instead_of(gone: GoneSetting, *, running: EtcdVersion) -> str:
    if not gone.replacement:
        return "There is no replacement, so remove the setting before the upgrade"
    if running.minor_line < (3, 6):
        return f"Replace the setting with {gone.replacement} at the same time as you install the new release"
    said = f"Replace the setting with {gone.replacement} before the upgrade. The current release accepts both"
    is_gate = gone.instead.startswith("feature-gates=")
    return f"{said}. List all feature gates in a single setting, separated by commas" if is_gate else said


@upgrade_rule(
    Code(
        "upgrade.no_way_back",
        "warning",
        "No verified snapshot of the current release is pinned for a rollback.",
        "After you fix all other findings, take and pin a snapshot with `etcd-dr upgrade check --to VERSION --keep`.",
        "The verified, pinned snapshots in the store that match the current minor version and members.",
    )
)
def no_way_back(seen: UpgradeSurvey) -> Iterator[Found]:
    """A snapshot that is taken by the new minor does not lead back to the old one."""
    line = minor_text(seen.running.minor_line)
    kept_for = seen.cluster.now - seen.kept.taken_at if seen.cluster is not None and seen.kept is not None else None
    if seen.minors and seen.has_store and (kept_for is None or kept_for > _FRESH):
        yield Found(
            (
                f"no snapshot of etcd {line} is pinned for a rollback"
                if kept_for is None
                else f"the pinned rollback snapshot for etcd {line} is {duration(kept_for)} old"
            )
            + "; if the new release fails to start, a snapshot is the only rollback path",
            hint(
                "After you fix the findings above, take, verify and pin a snapshot:",
                ShellCommand(f"etcd-dr upgrade check --to {seen.asked} --keep"),
            ),
        )


_FRESH = timedelta(days=1)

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
