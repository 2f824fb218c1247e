"""`etcd-dr upgrade`: what an upgrade of a live etcd would break, how far one is, and which ways lead back.

- Every command looks at the members, and at the snapshots that may lead back. None changes anything in the cluster.
- `rehearse` starts the next release on the copy of a member, where it can reach nothing. Where no copy can be had, a stored
  snapshot is restored into it, and the answer says what that does not prove.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.cli.health import duration_option, finding_block, pasteable
from etcd_dr.cli.objects.asked import is_data_directory
from etcd_dr.cli.output import STYLE_OF, Cell, Page, Table, facts, hint_block, hint_cell, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.verify import CHECKED
from etcd_dr.commands import Meant, UpgradeBack, UpgradeCheck, UpgradeRehearse
from etcd_dr.domain.cluster import EtcdVersion, id_text
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.upgrade_survey import SETTINGS, KeptSnapshot, SurveyedMember, UpgradeSurvey, find_kept
from etcd_dr.domain.members.cluster_view import ListedMember, refuses_us, status_of
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.releases import ComingEtcd, Minor, coming_etcd, minor_text
from etcd_dr.domain.text import count
from etcd_dr.domain.upgrades.rehearsal import Rehearsal, rehearsal_document
from etcd_dr.domain.upgrades.report import UpgradeReport, upgrade_document
from etcd_dr.domain.upgrades.standing import (
    Progress,
    Stage,
    Standing,
    StandingReport,
    Way,
    WayName,
    advise,
    returned_members,
    standing_document,
    ways_back,
)
from etcd_dr.errors import AccessDenied, EtcdDrError, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.members import (
    ask_downgrade,
    look_at_cluster,
    look_at_nodes,
    make_scratch,
    open_directory,
    open_member_files,
)
from etcd_dr.wiring.toolset import ConfiguredToolset, rehearsal_ports
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.upgrades.rehearse import (
    RehearsalPorts,
    choose_release,
    copy_member,
    rehearse_copy,
    rehearse_snapshot,
    write_file_at_rest,
    write_own_snapshot,
)
from etcd_dr.workflows.upgrades.survey import keep_way_back, removed_by_nodes, survey_cluster, survey_file

if TYPE_CHECKING:
    from etcd_dr.config import Target
    from etcd_dr.domain.health.findings.rule import ClusterRound
    from etcd_dr.domain.snapshots.catalogue import Catalogue
    from etcd_dr.ports.context import Context

NOT_WELL = 1
"""The exit status of `status` where an upgrade should go no further, and of `back` where no way is open."""
_LOOK_SECONDS = 5.0
_NODE_SECONDS = 20.0
_ROOM_BYTES = 1 << 30
"""For the log, and for what etcd writes to the copy."""
_WHEN_SOUND = hint(
    "Upgrade one member, then check the status before you upgrade the next member:",
    ShellCommand("etcd-dr upgrade status"),
)
_NAMES = {
    WayName.OLD_PROGRAM: "run the old etcd version on the existing data",
    WayName.DOWNGRADE: "enable etcd's downgrade mode, then run the old etcd version",
    WayName.SNAPSHOT: "restore the pre-upgrade snapshot",
}


@dataclass(frozen=True, slots=True)
class ClusterLook:
    """`place` None: no store is configured, or it cannot be asked; `store_problem` says why then."""

    target: Target
    context: Context
    cluster: ClusterRound
    place: Place | None = None
    catalogue: Catalogue | None = None
    store_problem: str = ""

    @property
    def name(self) -> str:
        return self.place.cluster if self.place is not None else self.target.shown_name

    @property
    def ports(self) -> ConfiguredToolset:
        return ConfiguredToolset(self.target, self.context, self.place.archive if self.place is not None else None)

    def kept(self, minor: Minor | None) -> KeptSnapshot | None:
        """Return the newest snapshot that leads back to a minor, None: to the one that is kept last."""
        return find_kept(self.catalogue, minor=minor) if self.catalogue is not None else None


def look_at(run: Run, opened: ExitStack, context: Context) -> ClusterLook:
    """Return what is seen; the store stays open as long as `opened`. One that cannot be asked hides nothing else.

    Raises ConfigError, and UsageError where it is not clear which cluster is meant.
    """
    target = run.target()
    place: Place | None = None
    catalogue: Catalogue | None = None
    problem = ""
    if target.store is not None and target.watch is None:
        try:
            place = opened.enter_context(open_place(run, context, by_members=True))
            catalogue = read_catalogue(place.archive)
            target = place.target
        except EtcdDrError as error:
            if error.code == "usage":
                raise
            place = None
            problem = error.message
    return ClusterLook(target, context, look_at_cluster(target, context), place, catalogue, problem)


def check(run: Run, options: UpgradeCheck) -> int:
    platform = platform_named(run.target(asks_members=options.from_ is None).runs_on)
    coming = coming_etcd(options.to, platform=platform)
    if options.from_ is not None and options.keep:
        raise UsageError(
            "taking a rollback snapshot requires a running cluster",
            subject="--keep",
            next_step="Remove --from or --keep.",
        )
    deadline = _seconds("20s" if options.timeout is None else options.timeout, most=3600, such_as="2m")
    with stopped_by_signals() as switch, ExitStack() as opened:
        context = run.context(switch, with_events=False, is_awaited=not options.keep)
        begun = context.clock.monotonic()
        if options.from_ is not None:
            survey = survey_file(
                coming, _named(run, options.from_, opened, context), asked=options.to, commands=platform
            )
            report = _judged(run.target_for_files().name or options.from_, survey)
        else:
            look = look_at(run, opened, context)
            place = _place_to_keep(look) if options.keep else None
            report = _judged(look.name, _survey(look, coming, asked=options.to, deadline=deadline))
            if place is not None:
                report = _kept(look, report)
        seconds = context.clock.monotonic() - begun
    report = replace(report, findings=pasteable(run, report.findings), seconds=seconds)
    run.answer(upgrade_document(report), lambda: upgrade_page(run, report))
    return report.exit_status


def _seconds(text: str, *, such_as: str, most: float = inf) -> float:
    seconds = duration_option(text, "--timeout").total_seconds()
    if not 0 < seconds <= most:
        message = "the timeout must be greater than 0"
        if most != inf:
            message = "the timeout must be greater than 0 and at most 1 hour"
        raise UsageError(
            message,
            subject="--timeout",
            next_step=f"Specify a duration, such as --timeout {such_as}.",
        )
    return seconds


def _judged(cluster: str, survey: UpgradeSurvey) -> UpgradeReport:
    return UpgradeReport(cluster, survey, evaluate(survey))


def _survey(look: ClusterLook, coming: ComingEtcd, *, asked: str, deadline: float) -> UpgradeSurvey:
    return survey_cluster(
        coming,
        look.cluster,
        look_at_nodes(look.target, look.context, look.cluster, deadline=deadline),
        asked=asked,
        ports=look.ports,
        find_kept=look.kept if look.place is not None else None,
        unasked={"the store": look.store_problem} if look.store_problem else {},
    )


def _place_to_keep(look: ClusterLook) -> Place:
    """Return where the way back is kept. Raises UsageError before anything is read from members."""
    if look.place is not None:
        return look.place
    if look.store_problem:
        raise UsageError(
            f"cannot take a rollback snapshot because the store is unavailable: {look.store_problem}",
            subject="--keep",
            next_step=hint("Check the store:", ShellCommand("etcd-dr snapshot list")),
        )
    raise UsageError(
        "cannot take a rollback snapshot because no store is configured",
        subject="--keep",
        next_step="Specify a store with --store or in the configuration file.",
    )


def _kept(look: ClusterLook, report: UpgradeReport) -> UpgradeReport:
    """Return the report with a snapshot that was taken for the way back. Nothing is taken while something would break
    the upgrade: its cure comes first, and what is taken before is of the time before it."""
    first = [finding.code for finding in report.findings if finding.severity is Severity.CRITICAL]
    if first:
        raise UsageError(
            f"no rollback snapshot was taken; fix these critical findings first: {', '.join(dict.fromkeys(first))}",
            subject="--keep",
            next_step=hint(
                "Show the findings and how to fix them:",
                ShellCommand(f"etcd-dr upgrade check --to {report.survey.asked}"),
            ),
        )
    kept = keep_way_back(
        report.survey, ports=look.ports, taken_by=whoami(), platform=look.target.platform, labels=look.target.labels
    )
    return _judged(report.cluster, replace(report.survey, kept=kept))


def _named(run: Run, said: str, opened: ExitStack, context: Context) -> SurveyedMember:
    """Return what a snapshot, a file or a data directory tells. Raises as what opens each."""
    from etcd_dr.wiring.members import read_directory
    from etcd_dr.workflows.upgrades.survey import surveyed_file

    if is_data_directory(said):
        return read_directory(Path(said), context, wal=run.environment.get("ETCD_WAL_DIR"))
    from etcd_dr.config import Target

    if os.sep in said or "." in said or Path(said).is_file():  # no id has a dot
        from etcd_dr.workflows.watched.unwrap import unwrap_file

        tools = ConfiguredToolset(Target(encryption=run.encryption()), context).with_identities()
        plain_file = opened.enter_context(unwrap_file(Path(said), name=said, ports=tools))
        return surveyed_file(plain_file.path, name=said)
    from etcd_dr.cli.snapshots.show import choose, parse_choice, usable_catalogue
    from etcd_dr.workflows.snapshots.stream import decode_stored

    place = opened.enter_context(open_place(run, context))
    snapshot = choose(run, usable_catalogue(place, None), parse_choice(Meant(snapshot=said)))
    tools = place.ports
    scratch = opened.enter_context(tools.scratch.create(expected_bytes=snapshot.summary.database_bytes))
    decoded = decode_stored(place.archive, snapshot.manifest, scratch.append, decoder=tools.decoder)
    if (problem := decoded.problem(snapshot.manifest)) is not None:
        raise problem
    return surveyed_file(scratch.path, name=str(snapshot.id), source=snapshot.manifest.source)


def upgrade_page(run: Run, report: UpgradeReport) -> Page:
    """Yield the whole report: the verdict, what was seen of each member, what to do in its order, and what was not looked at."""
    yield report.summary, STYLE_OF[report.severity]
    headings = ("MEMBER", "ETCD", "DATABASE", "RAFT SNAPSHOT", "LOG", "SETTINGS")
    yield ["", table(headings, map(_row, report.survey.members))]
    if report.findings:
        yield ["", "Address these findings in order:"]
    for finding in report.findings:
        yield ["", finding_block(finding)]
    if report.unseen:
        yield ["", *(f"not checked: {line}" for line in _unseen_lines(report))]
    if (kept := report.survey.kept) is not None:
        yield ["", f"rollback snapshot: {kept.id} (etcd {kept.version})"]
        if report.severity.rank <= Severity.INFO.rank:
            yield hint_block(run.paste.completed(_WHEN_SOUND))


def _row(member: SurveyedMember) -> tuple[Cell, ...]:
    seen = member.places
    words = (
        ("not checked", "doubtful") if seen[place] else "checked" for place in (DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS)
    )
    return member.label, str(member.running or "-"), *words


def _unseen_lines(report: UpgradeReport) -> list[str]:
    """Return one line for each reason, with the members and places that it holds for."""
    lines: dict[tuple[str, str], list[str]] = {}
    for member, place, why in report.unseen:
        lines.setdefault((place, why), []).append(member)
    by_members: dict[tuple[str, str], list[str]] = {}
    for (place, why), members in lines.items():
        by_members.setdefault((", ".join(filter(None, members)), why), []).append(place)
    return [
        f"{', '.join(places)}{f' of {members}' if members else ''}: {why}"
        for (members, why), places in by_members.items()
    ]


def rehearse(run: Run, options: UpgradeRehearse) -> int:
    target = run.target(asks_members=options.from_ is None)
    coming = coming_etcd(options.to, platform=platform_named(target.runs_on))
    seconds = _seconds("5m" if options.timeout is None else options.timeout, such_as="10m")
    with stopped_by_signals() as switch, ExitStack() as opened:
        context = run.context(switch, with_events=False)
        ports = rehearsal_ports(target, context, environ=run.environment)
        choose_release(coming, ports.programs)  # before anything is copied
        if options.from_ is not None:
            rehearsal = _of_directory(run, Path(options.from_), coming, ports, deadline=seconds)
        else:
            look = look_at(run, opened, context)
            nodes = look_at_nodes(look.target, context, look.cluster, deadline=_NODE_SECONDS)
            chosen = _choose(look, nodes, options.member)
            rehearsal = (
                _of_member(look, chosen, nodes[chosen.member.id], coming, ports, deadline=seconds)
                if chosen is not None
                else _of_snapshot(look, nodes, coming, ports)
            )
    run.answer(rehearsal_document(rehearsal), lambda: _rehearsal_page(run, rehearsal, to=options.to))
    return 0 if rehearsal.passed else ProofFailed.exit_status


def _choose(look: ClusterLook, nodes: Mapping[int, SurveyedMember], name: str | None) -> ListedMember | None:
    """Return the member to copy: the one that is named, else one whose node is reached and that does not lead; None:
    there is none.
    """
    rows = sorted((row for row in look.cluster.view.listed if row.seen is not None), key=lambda row: row.label)
    named = [row for row in rows if name in (row.label, id_text(row.member.id))]
    if name is not None and not named:
        known = ", ".join(row.label for row in rows) or "none"
        raise UsageError(
            f"the member was not found or is not responding (responding members: {known})",
            subject=f"--member {name[:60]}",
            next_step=hint(
                "Specify a responding member, or omit --member. To find out why a member is not responding, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    reached = [row for row in named or rows if row.member.id in nodes and _can_be_copied(nodes[row.member.id])]
    if name is not None and not reached:
        raise UsageError(
            "cannot read the member's files from its node",
            subject=name,
            next_step=hint("Omit --member, or diagnose the node:", ShellCommand("etcd-dr doctor")),
        )
    return min(reached, key=lambda row: row.status is not None and row.status.is_leader, default=None)


def _can_be_copied(node: SurveyedMember) -> bool:
    """Whether its log and raft snapshot were read: a role of Talos may list them and not read them."""
    return node.records is not None and not {RAFT_SNAPSHOT, LOG} & node.records.unread.keys()


def _of_member(
    look: ClusterLook,
    row: ListedMember,
    node: SurveyedMember,
    coming: ComingEtcd,
    ports: RehearsalPorts,
    *,
    deadline: float,
) -> Rehearsal:
    assert row.seen is not None  # noqa: S101 - it was chosen for that
    status = status_of(row.seen)
    write_database = write_own_snapshot(
        row.seen.endpoint, member_id=row.member.id, size_bytes=status.db_size_bytes, ports=look.ports
    )
    with open_member_files(look.target, look.context, node.node) as open_files:
        return rehearse_copy(
            coming,
            lambda into: copy_member(open_files, write_database, into=into),
            settings=node.settings or WrittenSettings(),
            running=EtcdVersion.parse(status.version),
            expected_bytes=2 * status.db_size_bytes + _ROOM_BYTES,
            cluster=look.name,
            source=f"member {row.label}",
            ports=ports,
            deadline=deadline,
        )


def _of_directory(run: Run, path: Path, coming: ComingEtcd, ports: RehearsalPorts, *, deadline: float) -> Rehearsal:
    open_files, database = open_directory(path, ports.context, wal=run.environment.get("ETCD_WAL_DIR"))
    write_database = write_file_at_rest(database, scratch=make_scratch(run.target_for_files()), context=ports.context)
    return rehearse_copy(
        coming,
        lambda into: copy_member(open_files, write_database, into=into),
        settings=WrittenSettings(),
        running=None,
        expected_bytes=2 * database.stat().st_size + _ROOM_BYTES,
        cluster=run.target_for_files().shown_name,
        source=str(path),
        ports=ports,
        deadline=deadline,
    )


def _of_snapshot(
    look: ClusterLook, nodes: Mapping[int, SurveyedMember], coming: ComingEtcd, ports: RehearsalPorts
) -> Rehearsal:
    """Return what the newest proven snapshot shows. Raises UsageError where there is none."""
    snapshot = look.catalogue.newest_proven if look.catalogue is not None else None
    if snapshot is None or look.place is None:
        message = "cannot rehearse the upgrade: node access is not configured, and no verified snapshot is available"
        next_step = (
            "Configure the nodes (control_plane or talos), or copy the data directory of a stopped member to this "
            "machine and specify it with --from."
        )
        if nodes:
            message = (
                "cannot rehearse the upgrade: failed to copy any member's data, and no verified snapshot is available"
            )
            next_step = hint(
                "Find out why the members' files cannot be read:",
                ShellCommand(f"etcd-dr upgrade check --to {coming}"),
                "Alternatively, take a snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            )
        raise UsageError(message, subject="upgrade rehearse", next_step=next_step)
    return rehearse_snapshot(
        coming, snapshot, look.place.layout, tools=look.ports, settings=look.target.drill, programs=ports.programs
    )


def _rehearsal_page(run: Run, rehearsal: Rehearsal, *, to: str) -> Page:
    yield rehearsal.summary, {True: "good", False: "bad", None: "doubtful"}[rehearsal.passed]
    rows = ((each.name, CHECKED[each.passed], f"{each.seconds:.1f}", each.detail) for each in rehearsal.steps)
    yield ["", table(("STEP", "RESULT", "SECONDS", "DETAIL"), rows)]
    yield from (hint_block(run.paste.completed(each), label="warning: ") for each in rehearsal.warnings)
    if rehearsal.replaced:
        yield f"these settings were replaced or omitted for the rehearsal: {', '.join(rehearsal.replaced)}"
    if rehearsal.passed is False:
        after = hint(
            "Do not upgrade yet. To find the cause and the fix, run:", ShellCommand(f"etcd-dr upgrade check --to {to}")
        )
        yield hint_block(run.paste.completed(after))
    yield hint_block(run.paste.completed(rehearsal.proves_not), label="limitations: ")


def status(run: Run) -> int:
    with stopped_by_signals() as switch, ExitStack() as opened:
        look = look_at(run, opened, run.context(switch, with_events=False))
        report = _standing(look, target=None)
    _answer(run, look, report)
    is_unwell = report.progress.silent or report.returned or report.progress.stage is Stage.UNKNOWN
    return NOT_WELL if is_unwell else 0


def back(run: Run, options: UpgradeBack) -> int:
    target = (
        coming_etcd(options.to, platform=platform_named(run.target().runs_on)).minor if options.to is not None else None
    )
    with stopped_by_signals() as switch, ExitStack() as opened:
        look = look_at(run, opened, run.context(switch, with_events=False))
        report = _standing(look, target=target)
        newest = report.progress.new
        if report.target is None:
            raise _release_before_unknown(look, report)
        if newest is not None and report.target > newest:
            raise UsageError(
                f"the rollback target is newer than the running version (etcd {minor_text(newest)})",
                subject=f"--to {minor_text(report.target)}",
                next_step=hint(
                    "To check an upgrade to that version, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {minor_text(report.target)}"),
                ),
            )
        report = replace(report, ways=_ways(look, report, report.target))
    _answer(run, look, report)
    return 0 if any(way.is_open for way in report.ways) else NOT_WELL


def _release_before_unknown(look: ClusterLook, report: StandingReport) -> UsageError:
    """Return the error that asks for the release to go back to, with the one that is likely."""
    newest = report.progress.new
    silent = report.progress.silent
    said = f"cannot determine the previous etcd version ({report.advice.said})"
    if look.store_problem:
        said += f"; cannot read the store: {look.store_problem}"
    if newest is None:
        return UsageError(
            said,
            next_step=hint(
                "Specify the version to roll back to, for example:", ShellCommand("etcd-dr upgrade back --to 3.5")
            ),
        )
    before = f"etcd-dr upgrade back --to {minor_text((newest[0], newest[1] - 1))}"
    if not silent:
        return UsageError(
            said, next_step=hint("Specify the version to roll back to, for example:", ShellCommand(before))
        )
    return UsageError(
        said,
        next_step=hint(
            f"If you started an upgrade from {minor_text(newest)} on {', '.join(silent)}, run:",
            ShellCommand(f"etcd-dr upgrade back --to {minor_text(newest)}"),
            f"If all members were just upgraded to {minor_text(newest)}, run:",
            ShellCommand(before),
        ),
    )


def _answer(run: Run, look: ClusterLook, report: StandingReport) -> None:
    completed = run.paste.completed
    ways = (replace(way, why=completed(way.why), steps=tuple(map(completed, way.steps))) for way in report.ways)
    advice = report.advice._replace(next_step=completed(report.advice.next_step))
    report = replace(report, ways=tuple(ways), advice=advice)
    run.answer(standing_document(report), lambda: _standing_page(run, look, report))


def _standing(look: ClusterLook, *, target: Minor | None) -> StandingReport:
    """Raises AccessDenied where members run and refuse us: who takes them for dead would stop a cluster that serves."""
    refusing = [each.endpoint for each in look.cluster.view.silent if refuses_us(each)]
    if refusing and not look.cluster.view.answering:
        raise AccessDenied(
            f"cannot determine the etcd versions because access was denied by {count(len(refusing), 'running member')}",
            subject=look.name,
            next_step=hint(
                "Do not stop any member. Retry with valid credentials and certificates. To find out why access is "
                "denied, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    kept = look.kept(target)
    nodes = look_at_nodes(look.target, look.context, look.cluster, reads_logs=False, deadline=_LOOK_SECONDS)
    returned = returned_members(
        look.cluster, _of_these_members(look, kept), removed_ids=removed_by_nodes(look.cluster, nodes)
    )
    gone = {member.id for members in returned.values() for member in members}
    progress = Progress.of(look.cluster, kept=kept, without=gone)
    meant = target or progress.old or _left_by_the_first(progress, kept)
    if kept is not None and meant is not None and kept.version.minor_line != meant:
        kept = look.kept(meant)
    return StandingReport(look.name, progress, advise(progress, returned), returned, meant, kept)


def _of_these_members(look: ClusterLook, kept: KeptSnapshot | None) -> KeptSnapshot | None:
    """Return the snapshot where it tells who was a member: after a recovery all have new ids, and none of them came back."""
    answering = {id_text(status.member_id) for _, status in look.cluster.view.statuses}
    return kept if kept is not None and answering <= kept.members else None


def _left_by_the_first(progress: Progress, kept: KeptSnapshot | None) -> Minor | None:
    """Return the minor that the others run where a member is silent and the way back to that minor was kept: the
    first one to be upgraded did not come back."""
    is_kept = kept is not None and kept.version.minor_line == progress.new
    return progress.new if progress.silent and is_kept else None


def _ways(look: ClusterLook, report: StandingReport, target: Minor) -> tuple[Way, ...]:
    progress = report.progress
    asks = progress.stage is Stage.SETTLED and progress.new is not None and progress.new >= (3, 6)
    revisions = [status.revision for _, status in look.cluster.view.statuses if status.revision]
    ways = ways_back(
        Standing(
            progress,
            target,
            look.cluster.commands,
            look.context.clock.now(),
            report.kept,
            refusal=ask_downgrade(look.target, look.context, minor_text(target)) if asks else None,
            revision=max(revisions, default=None),
        )
    )
    if not look.store_problem:
        return ways
    unasked = hint(
        f"Cannot look for a rollback snapshot because the store is unavailable: {look.store_problem}. Check the store:",
        ShellCommand("etcd-dr snapshot list"),
    )
    return tuple(replace(way, why=unasked) if way.name is WayName.SNAPSHOT else way for way in ways)


def _standing_page(run: Run, look: ClusterLook, report: StandingReport) -> Page:
    refusing = {row.label for row in look.cluster.view.listed if row.refuses_us}
    rows: list[tuple[Cell, ...]] = []
    for each in report.progress.members:
        silent = ("running, access denied" if each.label in refusing else "DOWN", "bad")
        minors = (minor_text(minor) if minor is not None else None for minor in (each.cluster, each.storage))
        rows.append((each.label, str(each.server) if each.server else silent, *minors))
    yield f"{report.cluster}: {report.advice.said}"
    yield ["", table(("MEMBER", "ETCD", "CLUSTER", "STORAGE"), rows, unknown="-")]
    if not report.ways:
        yield ["", hint_block(report.advice.next_step)]
        yield from _kept_line(run, report.kept, report.progress)
        if look.store_problem:
            yield f"cannot check the store: {look.store_problem}"
    best = next((way for way in report.ways if way.is_open), None)
    for way in report.ways:
        yield ["", _way(way, is_best=way is best)]


def _kept_line(run: Run, kept: KeptSnapshot | None, progress: Progress) -> Page:
    """Yield what leads back, and how to let it go only where the upgrade is over: before it, the same snapshot is all
    there will be.
    """
    if kept is not None:
        is_over = progress.stage is Stage.SETTLED and not progress.silent and kept.version.minor_line != progress.new
        yield f"rollback snapshot: {kept.id} (etcd {kept.version})"
        if is_over:
            unpin = hint(
                "When you are sure that you will not roll back, unpin the snapshot:",
                ShellCommand(f"etcd-dr snapshot unpin {kept.id}"),
            )
            yield hint_block(run.paste.completed(unpin), label="  ")


def _way(way: Way, *, is_best: bool) -> Table:
    word = ("available", "doubtful") if way.is_open else ("unavailable", "weak")
    if way.is_open and way.name is WayName.SNAPSHOT:
        word = "last resort", "doubtful"
    elif is_best:
        word = "RECOMMENDED", "good"
    rows: list[tuple[Cell, Cell]] = [(word, _NAMES[way.name]), ("", hint_cell(way.why))]
    if way.is_open:
        rows.append(("", f"Discards {way.loses}." if way.name is WayName.SNAPSHOT else "No data is lost."))
    return facts([*rows, *(("", hint_cell(f"{number}. {step}")) for number, step in enumerate(way.steps, 1))])
