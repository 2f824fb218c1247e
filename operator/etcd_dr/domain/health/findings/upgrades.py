"""Rules on one upgrade that is planned: whether now is the time, and what the coming release does not take.

What lies in members' files is judged by member_files.py. `IN_ORDER` has the rules of both, in the order in which what
they find has to be put right: an upgrade check tells it in that order.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.health.findings import member_files
from etcd_dr.domain.health.findings.rule import Found, Rule, listing
from etcd_dr.domain.health.report import Code, Severity
from etcd_dr.domain.text import count, duration
from etcd_dr.domain.upgrades.releases import GoneSetting, Minor, gone_settings, minor_of, minor_text, that_bring
from etcd_dr.domain.upgrades.survey import UpgradeSurvey, upgrade_rule


@upgrade_rule(Code("upgrade.steps", "critical", "The upgrade skips a minor version.",
                   "One minor after the other: 3.4, 3.5, 3.6, 3.7.", "The members' versions, and what comes."))  # fmt: skip
def steps(seen: UpgradeSurvey) -> Iterator[Found]:
    databases = [member.records.database for member in seen.members if member.records is not None]
    stored = [minor_of(each.versions.storage) for each in databases if each is not None]
    if seen.coming.minor in stored:
        return  # no release between would start on such a database (upgrade.storage_version)
    if len(seen.minors) > 1:
        first = minor_text(seen.minors[0])
        yield Found(
            f"etcd {seen.runs} to {seen.coming} skips {listing(map(minor_text, seen.minors[:-1]))}: nobody tests that, and the way back "
            "goes one minor at a time",
            f"Upgrade to the newest {first} first. Check that step by itself: etcd-dr upgrade check --to {first}",
            evidence={"running": seen.runs, "coming": seen.coming.said},
        )


@upgrade_rule(Code("upgrade.under_way", "warning", "Members run different minor versions: an upgrade is not finished.",
                   "Finish it, or go back, before the next one.", "The members' versions."))  # fmt: skip
def under_way(seen: UpgradeSurvey) -> Iterator[Found]:
    running = {member.label: member.running for member in seen.members if member.running is not None}
    if len({version.minor_line for version in running.values()}) > 1:
        yield Found(
            f"an upgrade is under way already: {listing(f'{label} runs {version}' for label, version in running.items())}",
            "See where it stands, and what is still possible: etcd-dr upgrade status",
            evidence={label: str(version) for label, version in running.items()},
        )


@upgrade_rule(Code("upgrade.cluster_unwell", "critical, warning", "The cluster cannot spare the member that is upgraded.",
                   "Bring every member back first, and end alarms. A single member is away while it is upgraded.",
                   "A health round of all members."))  # fmt: skip
def cluster_unwell(seen: UpgradeSurvey) -> Iterator[Found]:
    if seen.cluster is None:
        return
    quorum, view = seen.cluster.quorum, seen.cluster.view
    alarms = {alarm.kind for each in view.answering for alarm in each.alarms.value or ()}
    silent = [row.label for row in view.listed if row.seen is None and row.member.id not in seen.removed_ids]
    proxies = [endpoint.endpoint for endpoint in view.answering if endpoint.is_proxy]
    problems = [
        *([f"the quorum is {quorum.verdict}: {quorum.reason}"] if not quorum.verdict.is_held else []),
        *([f"no answer from {listing(silent)}"] if silent else []),
        *([f"the gRPC proxy {listing(proxies)} hides the members"] if proxies else []),
        *([f"raised alarms: {listing(sorted(alarms))}"] if alarms else []),
    ]
    if problems:
        yield Found(
            f"the upgrade takes one member after the other away, and the cluster is not well: {'; '.join(problems)}",
            "See what is wrong and put it right first: etcd-dr health",
            evidence={"voters": quorum.voters, "tolerance": quorum.tolerance},
        )
    elif quorum.voters is not None and quorum.tolerance == 0 and not seen.removed_ids:  # or those count as voters
        yield Found(
            f"nothing takes a member's place while it is upgraded: {count(quorum.voters, 'voter')}, and none may be away",
            "Expect an outage for as long as its start takes. Have three members where that must not be: etcd-dr members",
            evidence={"voters": quorum.voters, "tolerance": 0},
            severity=Severity.WARNING,
        )


_ASKED_FOR = {(3, 6): EtcdVersion(3, 5, 32), (3, 7): EtcdVersion(3, 6, 11)}
"""What etcd's upgrade guides ask for before a minor (etcd-io/website, content/en/docs, upgrade_3_6 and upgrade_3_7)."""
_REPAIRED = {(3, 6): EtcdVersion(3, 5, 26)}
"""The first release that repairs by itself what is known to stop this upgrade, where the guide asks for a newer one.
What 3.5.32 adds is an `etcdutl check v2store` that reads the log as well."""
_KNOWN_BAD: Sequence[tuple[Minor, int, Severity, str]] = (
    ((3, 5), 3, Severity.CRITICAL, "may silently lose writes of a member that is killed under load (etcd#13766)"),
    ((3, 6), 5, Severity.WARNING, ("may end at a start after members were replaced (etcd#20340), and keeps the old storage version "
     "where a cluster began with 3.4 (etcd#20495)")),
    ((3, 6), 9, Severity.INFO, "may need more than twice the memory of 3.5 in a large cluster (etcd#21355)"),
)  # fmt: skip
"""Of a minor, the first patch without the fault."""


@upgrade_rule(Code("upgrade.patch", "warning, critical, info",
                   "The present release is older than the upgrade asks for, or the coming one has a known fault.",
                   "Go to the newest patch of the present minor first, and to the newest of the next one.",
                   "The members' versions, and which etcd comes."))  # fmt: skip
def patch(seen: UpgradeSurvey) -> Iterator[Found]:
    asked_for = _ASKED_FOR.get(seen.minors[0]) if seen.minors else None
    if asked_for is not None and seen.knows_patch and seen.running < asked_for:
        yield _older_than_asked(seen, asked_for, _REPAIRED.get(seen.minors[0], asked_for))
    for minor, first_good, severity, what in _KNOWN_BAD:
        if seen.coming.minor == minor and seen.coming.is_before(first_good):
            yield Found(
                f"etcd {seen.coming} {what}",
                f"Take {minor_text(minor)}.{first_good} or newer instead. {seen.commands.choose_release(f'{minor_text(minor)}.{first_good}')}"
                + ("Releases: https://github.com/etcd-io/etcd/releases" if seen.commands.takes_any_etcd else ""),
                evidence={"coming": seen.coming.said},
                severity=severity,
                about=f"coming {first_good}",
            )


def _older_than_asked(seen: UpgradeSurvey, asked_for: EtcdVersion, repaired: EtcdVersion) -> Found:
    """Where a distribution has no release with what the guide asks for, the one with the repairs is the way."""
    line, commands = minor_text(asked_for.minor_line), seen.commands
    is_to_be_had = commands.takes_any_etcd or that_bring(asked_for, commands.distribution)
    wanted = asked_for if is_to_be_had else repaired
    what = f"etcd's guide asks for {asked_for} or a newer {line} before {minor_text(seen.minors[0])}, and {seen.running} runs"
    evidence = {"running": str(seen.running), "least": str(asked_for)}
    if seen.running >= repaired:
        return Found(
            f"{what}; {repaired} and newer repair what members' databases are known to have wrong, so this is for the v2 API alone",
            "Nothing to do where this check has read every member's log and raft snapshot. Elsewhere ask on each node, with an etcdutl of "
            f"{asked_for} or newer: etcdutl check v2store --data-dir DIR",
            evidence=evidence,
            severity=Severity.INFO,
            about="present",
        )
    return Found(
        f"{what}{f'; {seen.coming.brought_by} skips it' if seen.coming.brought_by else ''}"
        + (f". {repaired} has the repairs that this upgrade needs" if wanted != asked_for else ""),
        f"Start every member once with it, one after the other: {commands.run_release(f'{wanted} or a newer {line}')}. "
        f"Then check again: etcd-dr upgrade check --to {seen.asked}",
        evidence=evidence,
        about="present",
    )


@upgrade_rule(Code("upgrade.setting_gone", "critical, warning",
                   "A setting is unknown to the coming release: as a flag it ends etcd, elsewhere it is off without a word.",
                   "Write the new name before the upgrade; 3.6 knows both.",
                   "The node's manifest or unit, its environment file and its --config-file."))  # fmt: skip
def settings(seen: UpgradeSurvey) -> Iterator[Found]:
    on: dict[GoneSetting, list[str]] = {}
    for member in seen.members:
        for gone in gone_settings(member.settings, seen.minors) if member.settings is not None else ():
            if gone.name not in seen.coming.renames:
                on.setdefault(gone, []).append(member.label)
    for gone, members in on.items():
        yield Found(
            f"etcd {seen.coming} does not know {gone.said}"
            + (" and ends at its start" if gone.ends_etcd else ", and says nothing: what it does is off from then on"),
            f"{_instead_of(gone, running=seen.running)}. It stands in {seen.commands.settings}",
            evidence={"members": listing(members), "written_as": gone.written.value},
            about=gone.name,
            severity=Severity.CRITICAL if gone.ends_etcd else Severity.WARNING,
        )


def _instead_of(gone: GoneSetting, *, running: EtcdVersion) -> str:
    if not gone.replacement:
        return "Nothing takes its place: take it out before the upgrade"
    if running.minor_line < (3, 6):
        return f"Write {gone.replacement} instead, in the same step as the new release"
    said = f"Write {gone.replacement} instead, before the upgrade: the present release knows both"
    is_gate = gone.instead.startswith("feature-gates=")
    return f"{said}. All gates go into one such setting, with commas between them" if is_gate else said


@upgrade_rule(Code("upgrade.no_way_back", "warning",
                   "No proven snapshot of the present release is kept for the way back.",
                   "Take one when everything else is in order, and pin it: `etcd-dr upgrade check --to … --keep`.",
                   "The store: snapshots that are proven, pinned, of this minor, and of these members."))  # fmt: skip
def no_way_back(seen: UpgradeSurvey) -> Iterator[Found]:
    """A snapshot that is taken by the new minor does not lead back to the old one."""
    line = minor_text(seen.running.minor_line)
    kept_for = seen.cluster.now - seen.kept.taken_at if seen.cluster is not None and seen.kept is not None else None
    if seen.minors and seen.has_store and (kept_for is None or kept_for > _FRESH):
        yield Found(
            (
                f"no snapshot of etcd {line} is kept for the way back"
                if kept_for is None
                else f"the snapshot of etcd {line} that is kept for the way back is {duration(kept_for)} old"
            )
            + ": once the new release does not start any more, nothing else leads there",
            f"Take one, proven and pinned, when everything above is in order: etcd-dr upgrade check --to {seen.asked} --keep",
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
