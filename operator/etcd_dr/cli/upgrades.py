"""The `etcd-dr upgrade` commands, which check, rehearse and monitor an etcd upgrade and list its rollback paths.

The commands inspect the members and the rollback snapshots, and never modify the cluster. `rehearse` starts the new
release on a copy of a member's data, isolated from the network. If no member can be copied, it restores a stored
snapshot instead and reports the limitations of that test.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path

from etcd_dr.cli.cluster_access import Place, open_place
from etcd_dr.cli.health import duration_option, finding_block, pasteable
from etcd_dr.cli.objects.asked import is_data_directory
from etcd_dr.cli.output import STYLE_OF, Cell, Page, Table, facts, hint_block, hint_cell, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.drill import CHECKED
from etcd_dr.cli.snapshots.selection import choose, parse_choice, usable_catalogue
from etcd_dr.commands import Meant, UpgradeBack, UpgradeCheck, UpgradeRehearse
from etcd_dr.config.target import Target
from etcd_dr.documents.upgrades import UpgradeCheckDocument, UpgradeRehearsalDocument, UpgradeStatusDocument
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.cluster_check import ClusterRound
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.upgrade_survey import SETTINGS, KeptSnapshot, SurveyedMember, UpgradeSurvey, find_kept
from etcd_dr.domain.members.cluster_view import ListedMember, refuses_us, status_of
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.releases import ComingEtcd, Minor, coming_etcd, minor_text
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.text import count
from etcd_dr.domain.upgrades.rehearsal import Rehearsal
from etcd_dr.domain.upgrades.report import UpgradeReport
from etcd_dr.domain.upgrades.standing import (
    Progress,
    Stage,
    Standing,
    StandingReport,
    Way,
    WayName,
    advise,
    returned_members,
    ways_back,
)
from etcd_dr.errors import AccessDenied, EtcdDrError, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import make_scratch
from etcd_dr.wiring.toolset import ConfiguredToolset, rehearsal_ports
from etcd_dr.wiring.upgrades import (
    ask_downgrade,
    look_at_cluster,
    look_at_nodes,
    open_directory,
    open_member_files,
    read_directory,
)
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.transfer import decode_stored
from etcd_dr.workflows.upgrades.rehearse import (
    RehearsalPorts,
    choose_release,
    copy_member,
    rehearse_copy,
    rehearse_snapshot,
    write_file_at_rest,
    write_own_snapshot,
)
from etcd_dr.workflows.upgrades.survey import (
    keep_way_back,
    removed_by_nodes,
    survey_cluster,
    survey_file,
    surveyed_file,
)
from etcd_dr.workflows.watched.unwrap import unwrap_file

NOT_WELL = 1
"""The exit status if `upgrade status` advises against continuing, or if `upgrade back` finds no rollback path."""
_LOOK_SECONDS = 5.0
_NODE_SECONDS = 20.0
_ROOM_BYTES = 1 << 30
"""Extra disk space for the write-ahead log and for the data that etcd writes during a rehearsal."""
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
    """The observed state of a cluster and its store, as needed by the upgrade commands.

    `access` is None if no store is configured or the store is unavailable. In the second case, `store_problem` contains
    the error message.
    """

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
        """Return the newest rollback snapshot for a minor version, or for any version if `minor` is None."""
        return find_kept(self.catalogue, minor=minor) if self.catalogue is not None else None


def look_at(invocation: Run, stack: ExitStack, context: Context) -> ClusterLook:
    """Query the members and read the snapshot catalog. The store stays open until `stack` exits.

    A store error is recorded in the result. Raises ConfigError if the configuration is invalid, and UsageError if the
    cluster name is ambiguous.
    """
    target = invocation.target()
    access: Place | None = None
    catalogue: Catalogue | None = None
    problem = ""
    if target.store is not None and target.watch is None:
        try:
            access = stack.enter_context(open_place(invocation, context, by_members=True))
            catalogue = read_catalogue(access.archive)
            target = access.target
        except EtcdDrError as error:
            if error.code == "usage":
                raise
            access = None
            problem = error.message
    return ClusterLook(target, context, look_at_cluster(target, context), access, catalogue, problem)


def check(invocation: Run, options: UpgradeCheck) -> int:
    platform = platform_named(invocation.target(asks_members=options.from_ is None).runs_on)
    target_release = coming_etcd(options.to, platform=platform)
    if options.from_ is not None and options.keep:
        raise UsageError(
            "taking a rollback snapshot requires a running cluster",
            subject="--keep",
            next_step="Remove --from or --keep.",
        )
    timeout = _seconds("20s" if options.timeout is None else options.timeout, most=3600, such_as="2m")
    with stopped_by_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False, is_awaited=not options.keep)
        started_at = context.clock.monotonic()
        if options.from_ is not None:
            survey = survey_file(
                target_release, _named(invocation, options.from_, stack, context), asked=options.to, commands=platform
            )
            report = _judged(invocation.target_for_files().name or options.from_, survey)
        else:
            inspection = look_at(invocation, stack, context)
            access = _place_to_keep(inspection) if options.keep else None
            report = _judged(inspection.name, _survey(inspection, target_release, asked=options.to, deadline=timeout))
            if access is not None:
                report = _kept(inspection, report)
        seconds = context.clock.monotonic() - started_at
    report = replace(report, findings=pasteable(invocation, report.findings), seconds=seconds)
    invocation.answer(UpgradeCheckDocument.of(report), lambda: upgrade_page(invocation, report))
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


def _survey(inspection: ClusterLook, target_release: ComingEtcd, *, asked: str, deadline: float) -> UpgradeSurvey:
    return survey_cluster(
        target_release,
        inspection.cluster,
        look_at_nodes(inspection.target, inspection.context, inspection.cluster, deadline=deadline),
        asked=asked,
        ports=inspection.ports,
        find_kept=inspection.kept if inspection.place is not None else None,
        unasked={"the store": inspection.store_problem} if inspection.store_problem else {},
    )


def _place_to_keep(inspection: ClusterLook) -> Place:
    """Return access to the store for the rollback snapshot, or raise UsageError if no store is available.

    Call this function before the slow inspection of the members' files, so that the command fails early.
    """
    if inspection.place is not None:
        return inspection.place
    if inspection.store_problem:
        raise UsageError(
            f"cannot take a rollback snapshot because the store is unavailable: {inspection.store_problem}",
            subject="--keep",
            next_step=hint("Check the store:", ShellCommand("etcd-dr snapshot list")),
        )
    raise UsageError(
        "cannot take a rollback snapshot because no store is configured",
        subject="--keep",
        next_step="Specify a store with --store or in the configuration file.",
    )


def _kept(inspection: ClusterLook, report: UpgradeReport) -> UpgradeReport:
    """Take a rollback snapshot, and return an updated report that includes it.

    Raises UsageError if the report has critical findings. They must be fixed first, or the snapshot would preserve the
    problems.
    """
    critical_codes = [finding.code for finding in report.findings if finding.severity is Severity.CRITICAL]
    if critical_codes:
        raise UsageError(
            "no rollback snapshot was taken; fix these critical findings first: "
            f"{', '.join(dict.fromkeys(critical_codes))}",
            subject="--keep",
            next_step=hint(
                "Show the findings and how to fix them:",
                ShellCommand(f"etcd-dr upgrade check --to {report.survey.asked}"),
            ),
        )
    rollback_snapshot = keep_way_back(
        report.survey,
        ports=inspection.ports,
        taken_by=whoami(),
        platform=inspection.target.platform,
        labels=inspection.target.labels,
    )
    return _judged(report.cluster, replace(report.survey, kept=rollback_snapshot))


def _named(invocation: Run, source: str, stack: ExitStack, context: Context) -> SurveyedMember:
    """Inspect the data directory, snapshot file or stored snapshot that `--from` specifies."""
    if is_data_directory(source):
        return read_directory(Path(source), context, wal=invocation.environment.get("ETCD_WAL_DIR"))

    if os.sep in source or "." in source or Path(source).is_file():  # Snapshot IDs never contain a dot.
        toolset = ConfiguredToolset(Target(encryption=invocation.encryption()), context).with_identities()
        plain_file = stack.enter_context(unwrap_file(Path(source), name=source, ports=toolset))
        return surveyed_file(plain_file.path, name=source)

    access = stack.enter_context(open_place(invocation, context))
    snapshot = choose(invocation, usable_catalogue(access, None), parse_choice(Meant(snapshot=source)))
    toolset = access.ports
    scratch = stack.enter_context(toolset.scratch.create(expected_bytes=snapshot.summary.database_bytes))
    decoded = decode_stored(access.archive, snapshot.manifest, scratch.append, decoder=toolset.decoder)
    if (problem := decoded.problem(snapshot.manifest)) is not None:
        raise problem
    return surveyed_file(scratch.path, name=str(snapshot.id), source=snapshot.manifest.source)


def upgrade_page(invocation: Run, report: UpgradeReport) -> Page:
    """Yield the text form of an upgrade check: the verdict, the members, the findings and the unchecked items."""
    yield report.summary, STYLE_OF[report.severity]
    headings = ("MEMBER", "ETCD", "DATABASE", "RAFT SNAPSHOT", "LOG", "SETTINGS")
    yield ["", table(headings, map(_row, report.survey.members))]
    if report.findings:
        yield ["", "Address these findings in order:"]
    for finding in report.findings:
        yield ["", finding_block(finding)]
    if report.unseen:
        yield ["", *(f"not checked: {line}" for line in _unseen_lines(report))]
    if (rollback_snapshot := report.survey.kept) is not None:
        yield ["", f"rollback snapshot: {rollback_snapshot.id} (etcd {rollback_snapshot.version})"]
        if report.severity.rank <= Severity.INFO.rank:
            yield hint_block(invocation.paste.completed(_WHEN_SOUND))


def _row(member: SurveyedMember) -> tuple[Cell, ...]:
    skip_reasons = member.places
    cells = (
        ("not checked", "doubtful") if skip_reasons[subject] else "checked"
        for subject in (DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS)
    )
    return member.label, str(member.running or "-"), *cells


def _unseen_lines(report: UpgradeReport) -> list[str]:
    """Format the unchecked items, merging items that share a reason and a set of members into one line."""
    by_subject: dict[tuple[str, str], list[str]] = {}
    for member, subject, reason in report.unseen:
        by_subject.setdefault((subject, reason), []).append(member)
    by_members: dict[tuple[str, str], list[str]] = {}
    for (subject, reason), members in by_subject.items():
        by_members.setdefault((", ".join(filter(None, members)), reason), []).append(subject)
    return [
        f"{', '.join(subjects)}{f' of {members}' if members else ''}: {reason}"
        for (members, reason), subjects in by_members.items()
    ]


def rehearse(invocation: Run, options: UpgradeRehearse) -> int:
    target = invocation.target(asks_members=options.from_ is None)
    target_release = coming_etcd(options.to, platform=platform_named(target.runs_on))
    timeout = _seconds("5m" if options.timeout is None else options.timeout, such_as="10m")
    with stopped_by_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False)
        ports = rehearsal_ports(target, context, environ=invocation.environment)
        choose_release(target_release, ports.programs)  # Fail before copying data if the release is unavailable.
        if options.from_ is not None:
            rehearsal = _of_directory(invocation, Path(options.from_), target_release, ports, deadline=timeout)
        else:
            inspection = look_at(invocation, stack, context)
            nodes = look_at_nodes(inspection.target, context, inspection.cluster, deadline=_NODE_SECONDS)
            chosen = _choose(inspection, nodes, options.member)
            if chosen is not None:
                rehearsal = _of_member(
                    inspection, chosen, nodes[chosen.member.id], target_release, ports, deadline=timeout
                )
            else:
                rehearsal = _of_snapshot(inspection, nodes, target_release, ports)
    invocation.answer(
        UpgradeRehearsalDocument.of(rehearsal), lambda: _rehearsal_page(invocation, rehearsal, to=options.to)
    )
    return 0 if rehearsal.passed else ProofFailed.exit_status


def _choose(inspection: ClusterLook, nodes: Mapping[int, SurveyedMember], name: str | None) -> ListedMember | None:
    """Return the member to copy for a rehearsal, or None if no member's files are readable.

    A follower is preferred over the leader. Raises UsageError if `name` specifies a member that cannot be copied.
    """
    rows = sorted((row for row in inspection.cluster.view.listed if row.seen is not None), key=lambda row: row.label)
    matching = [row for row in rows if name in (row.label, id_text(row.member.id))]
    if name is not None and not matching:
        responding = ", ".join(row.label for row in rows) or "none"
        raise UsageError(
            f"the member was not found or is not responding (responding members: {responding})",
            subject=f"--member {name[:60]}",
            next_step=hint(
                "Specify a responding member, or omit --member. To find out why a member is not responding, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    readable = [row for row in matching or rows if row.member.id in nodes and _can_be_copied(nodes[row.member.id])]
    if name is not None and not readable:
        raise UsageError(
            "cannot read the member's files from its node",
            subject=name,
            next_step=hint("Omit --member, or diagnose the node:", ShellCommand("etcd-dr doctor")),
        )
    return min(readable, key=lambda row: row.status is not None and row.status.is_leader, default=None)


def _can_be_copied(node: SurveyedMember) -> bool:
    """Return whether the member's write-ahead log and raft snapshot were readable.

    Some Talos roles can list these files but cannot read them.
    """
    return node.records is not None and not {RAFT_SNAPSHOT, LOG} & node.records.unread.keys()


def _of_member(
    inspection: ClusterLook,
    row: ListedMember,
    node: SurveyedMember,
    target_release: ComingEtcd,
    ports: RehearsalPorts,
    *,
    deadline: float,
) -> Rehearsal:
    assert row.seen is not None  # noqa: S101 - Only responding members are chosen.
    status = status_of(row.seen)
    write_database = write_own_snapshot(
        row.seen.endpoint, member_id=row.member.id, size_bytes=status.db_size_bytes, ports=inspection.ports
    )
    with open_member_files(inspection.target, inspection.context, node.node) as open_files:
        return rehearse_copy(
            target_release,
            lambda destination: copy_member(open_files, write_database, into=destination),
            settings=node.settings or WrittenSettings(),
            running=EtcdVersion.parse(status.version),
            expected_bytes=2 * status.db_size_bytes + _ROOM_BYTES,
            cluster=inspection.name,
            source=f"member {row.label}",
            ports=ports,
            deadline=deadline,
        )


def _of_directory(
    invocation: Run, path: Path, target_release: ComingEtcd, ports: RehearsalPorts, *, deadline: float
) -> Rehearsal:
    open_files, database = open_directory(path, ports.context, wal=invocation.environment.get("ETCD_WAL_DIR"))
    write_database = write_file_at_rest(
        database, scratch=make_scratch(invocation.target_for_files()), context=ports.context
    )
    return rehearse_copy(
        target_release,
        lambda destination: copy_member(open_files, write_database, into=destination),
        settings=WrittenSettings(),
        running=None,
        expected_bytes=2 * database.stat().st_size + _ROOM_BYTES,
        cluster=invocation.target_for_files().shown_name,
        source=str(path),
        ports=ports,
        deadline=deadline,
    )


def _of_snapshot(
    inspection: ClusterLook, nodes: Mapping[int, SurveyedMember], target_release: ComingEtcd, ports: RehearsalPorts
) -> Rehearsal:
    """Rehearse the upgrade on the newest verified snapshot. Raises UsageError if no such snapshot exists."""
    snapshot = inspection.catalogue.newest_proven if inspection.catalogue is not None else None
    if snapshot is None or inspection.place is None:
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
                ShellCommand(f"etcd-dr upgrade check --to {target_release}"),
                "Alternatively, take a snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            )
        raise UsageError(message, subject="upgrade rehearse", next_step=next_step)
    return rehearse_snapshot(
        target_release,
        snapshot,
        inspection.place.layout,
        tools=inspection.ports,
        settings=inspection.target.drill,
        programs=ports.programs,
    )


def _rehearsal_page(invocation: Run, rehearsal: Rehearsal, *, to: str) -> Page:
    yield rehearsal.summary, {True: "good", False: "bad", None: "doubtful"}[rehearsal.passed]
    rows = ((step.name, CHECKED[step.passed], f"{step.seconds:.1f}", step.detail) for step in rehearsal.steps)
    yield ["", table(("STEP", "RESULT", "SECONDS", "DETAIL"), rows)]
    yield from (hint_block(invocation.paste.completed(warning), label="warning: ") for warning in rehearsal.warnings)
    if rehearsal.replaced:
        yield f"these settings were replaced or omitted for the rehearsal: {', '.join(rehearsal.replaced)}"
    if rehearsal.passed is False:
        next_step = hint(
            "Do not upgrade yet. To find the cause and the fix, run:", ShellCommand(f"etcd-dr upgrade check --to {to}")
        )
        yield hint_block(invocation.paste.completed(next_step))
    yield hint_block(invocation.paste.completed(rehearsal.proves_not), label="limitations: ")


def status(invocation: Run) -> int:
    with stopped_by_signals() as cancellation, ExitStack() as stack:
        inspection = look_at(invocation, stack, invocation.context(cancellation, with_events=False))
        report = _standing(inspection, target=None)
    _answer(invocation, inspection, report)
    has_problem = report.progress.silent or report.returned or report.progress.stage is Stage.UNKNOWN
    return NOT_WELL if has_problem else 0


def back(invocation: Run, options: UpgradeBack) -> int:
    target = None
    if options.to is not None:
        target = coming_etcd(options.to, platform=platform_named(invocation.target().runs_on)).minor
    with stopped_by_signals() as cancellation, ExitStack() as stack:
        inspection = look_at(invocation, stack, invocation.context(cancellation, with_events=False))
        report = _standing(inspection, target=target)
        newest = report.progress.new
        if report.target is None:
            raise _release_before_unknown(inspection, report)
        if newest is not None and report.target > newest:
            raise UsageError(
                f"the rollback target is newer than the running version (etcd {minor_text(newest)})",
                subject=f"--to {minor_text(report.target)}",
                next_step=hint(
                    "To check an upgrade to that version, run:",
                    ShellCommand(f"etcd-dr upgrade check --to {minor_text(report.target)}"),
                ),
            )
        report = replace(report, ways=_ways(inspection, report, report.target))
    _answer(invocation, inspection, report)
    return 0 if any(path.is_open for path in report.ways) else NOT_WELL


def _release_before_unknown(inspection: ClusterLook, report: StandingReport) -> UsageError:
    """Return an error that suggests likely values for `--to` when the previous etcd version is unknown."""
    newest = report.progress.new
    unreachable = report.progress.silent
    message = f"cannot determine the previous etcd version ({report.advice.said})"
    if inspection.store_problem:
        message += f"; cannot read the store: {inspection.store_problem}"
    if newest is None:
        return UsageError(
            message,
            next_step=hint(
                "Specify the version to roll back to, for example:", ShellCommand("etcd-dr upgrade back --to 3.5")
            ),
        )
    rollback_command = f"etcd-dr upgrade back --to {minor_text((newest[0], newest[1] - 1))}"
    if not unreachable:
        return UsageError(
            message, next_step=hint("Specify the version to roll back to, for example:", ShellCommand(rollback_command))
        )
    return UsageError(
        message,
        next_step=hint(
            f"If you started an upgrade from {minor_text(newest)} on {', '.join(unreachable)}, run:",
            ShellCommand(f"etcd-dr upgrade back --to {minor_text(newest)}"),
            f"If all members were just upgraded to {minor_text(newest)}, run:",
            ShellCommand(rollback_command),
        ),
    )


def _answer(invocation: Run, inspection: ClusterLook, report: StandingReport) -> None:
    complete_hint = invocation.paste.completed
    paths = (
        replace(path, why=complete_hint(path.why), steps=tuple(map(complete_hint, path.steps))) for path in report.ways
    )
    advice = report.advice._replace(next_step=complete_hint(report.advice.next_step))
    report = replace(report, ways=tuple(paths), advice=advice)
    invocation.answer(UpgradeStatusDocument.of(report), lambda: _standing_page(invocation, inspection, report))


def _standing(inspection: ClusterLook, *, target: Minor | None) -> StandingReport:
    """Determine the progress of an upgrade and the version that a rollback would return to.

    Raises AccessDenied if the running members all deny access. Reporting them as down could lead the user to stop a
    working cluster.
    """
    denied_endpoints = [
        observation.endpoint for observation in inspection.cluster.view.silent if refuses_us(observation)
    ]
    if denied_endpoints and not inspection.cluster.view.answering:
        raise AccessDenied(
            "cannot determine the etcd versions because access was denied by "
            f"{count(len(denied_endpoints), 'running member')}",
            subject=inspection.name,
            next_step=hint(
                "Do not stop any member. Retry with valid credentials and certificates. To find out why access is "
                "denied, run:",
                ShellCommand("etcd-dr health"),
            ),
        )
    rollback_snapshot = inspection.kept(target)
    nodes = look_at_nodes(
        inspection.target, inspection.context, inspection.cluster, reads_logs=False, deadline=_LOOK_SECONDS
    )
    reappeared = returned_members(
        inspection.cluster,
        _of_these_members(inspection, rollback_snapshot),
        removed_ids=removed_by_nodes(inspection.cluster, nodes),
    )
    reappeared_ids = {member.id for members in reappeared.values() for member in members}
    progress = Progress.of(inspection.cluster, kept=rollback_snapshot, without=reappeared_ids)
    rollback_target = target or progress.old or _left_by_the_first(progress, rollback_snapshot)
    if (
        rollback_snapshot is not None
        and rollback_target is not None
        and rollback_snapshot.version.minor_line != rollback_target
    ):
        rollback_snapshot = inspection.kept(rollback_target)
    return StandingReport(
        inspection.name, progress, advise(progress, reappeared), reappeared, rollback_target, rollback_snapshot
    )


def _of_these_members(inspection: ClusterLook, rollback_snapshot: KeptSnapshot | None) -> KeptSnapshot | None:
    """Return the snapshot if it lists every responding member, or None otherwise.

    A recovery gives all members new IDs. Comparing them with an older snapshot would misreport them as removed members
    that reappeared.
    """
    responding_ids = {id_text(status.member_id) for _, status in inspection.cluster.view.statuses}
    return rollback_snapshot if rollback_snapshot is not None and responding_ids <= rollback_snapshot.members else None


def _left_by_the_first(progress: Progress, rollback_snapshot: KeptSnapshot | None) -> Minor | None:
    """Return the rollback target if the first member to be upgraded appears not to have restarted.

    This is assumed if a member is unreachable and the rollback snapshot has the minor version that the other members
    run. Otherwise, return None.
    """
    snapshot_matches = rollback_snapshot is not None and rollback_snapshot.version.minor_line == progress.new
    return progress.new if progress.silent and snapshot_matches else None


def _ways(inspection: ClusterLook, report: StandingReport, target: Minor) -> tuple[Way, ...]:
    progress = report.progress
    should_validate = progress.stage is Stage.SETTLED and progress.new is not None and progress.new >= (3, 6)
    revisions = [status.revision for _, status in inspection.cluster.view.statuses if status.revision]
    paths = ways_back(
        Standing(
            progress,
            target,
            inspection.cluster.commands,
            inspection.context.clock.now(),
            report.kept,
            refusal=ask_downgrade(inspection.target, inspection.context, minor_text(target))
            if should_validate
            else None,
            revision=max(revisions, default=None),
        )
    )
    if not inspection.store_problem:
        return paths
    store_hint = hint(
        f"Cannot look for a rollback snapshot because the store is unavailable: {inspection.store_problem}. "
        "Check the store:",
        ShellCommand("etcd-dr snapshot list"),
    )
    return tuple(replace(path, why=store_hint) if path.name is WayName.SNAPSHOT else path for path in paths)


def _standing_page(invocation: Run, inspection: ClusterLook, report: StandingReport) -> Page:
    denied_labels = {row.label for row in inspection.cluster.view.listed if row.refuses_us}
    rows: list[tuple[Cell, ...]] = []
    for member in report.progress.members:
        unreachable_cell = ("running, access denied" if member.label in denied_labels else "DOWN", "bad")
        minors = (minor_text(minor) if minor is not None else None for minor in (member.cluster, member.storage))
        rows.append((member.label, str(member.server) if member.server else unreachable_cell, *minors))
    yield f"{report.cluster}: {report.advice.said}"
    yield ["", table(("MEMBER", "ETCD", "CLUSTER", "STORAGE"), rows, unknown="-")]
    if not report.ways:
        yield ["", hint_block(report.advice.next_step)]
        yield from _kept_line(invocation, report.kept, report.progress)
        if inspection.store_problem:
            yield f"cannot check the store: {inspection.store_problem}"
    best = next((path for path in report.ways if path.is_open), None)
    for path in report.ways:
        yield ["", _way(path, is_best=path is best)]


def _kept_line(invocation: Run, rollback_snapshot: KeptSnapshot | None, progress: Progress) -> Page:
    """Yield the line that identifies the rollback snapshot.

    A hint to unpin the snapshot is added only after the upgrade is complete, because until then it may be the only
    means of rolling back.
    """
    if rollback_snapshot is not None:
        is_complete = (
            progress.stage is Stage.SETTLED
            and not progress.silent
            and rollback_snapshot.version.minor_line != progress.new
        )
        yield f"rollback snapshot: {rollback_snapshot.id} (etcd {rollback_snapshot.version})"
        if is_complete:
            unpin = hint(
                "When you are sure that you will not roll back, unpin the snapshot:",
                ShellCommand(f"etcd-dr snapshot unpin {rollback_snapshot.id}"),
            )
            yield hint_block(invocation.paste.completed(unpin), label="  ")


def _way(path: Way, *, is_best: bool) -> Table:
    label = ("available", "doubtful") if path.is_open else ("unavailable", "weak")
    if path.is_open and path.name is WayName.SNAPSHOT:
        label = "last resort", "doubtful"
    elif is_best:
        label = "RECOMMENDED", "good"
    rows: list[tuple[Cell, Cell]] = [(label, _NAMES[path.name]), ("", hint_cell(path.why))]
    if path.is_open:
        rows.append(("", f"Discards {path.loses}." if path.name is WayName.SNAPSHOT else "No data is lost."))
    return facts([*rows, *(("", hint_cell(f"{number}. {step}")) for number, step in enumerate(path.steps, 1))])
