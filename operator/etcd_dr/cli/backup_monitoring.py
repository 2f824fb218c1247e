"""The `etcd-dr snapshot verify-external` command, which verifies backups that another tool has created.

The command never writes to the backup location. If the user specifies that location as an argument, no configuration,
store or running etcd is required. In that case, the results are saved only if `--store` is set.
"""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path

import click

from etcd_dr.cli.backup_argument import DEFAULT_BACKUP_DIRECTORIES, find_default_directory
from etcd_dr.cli.command import NAGIOS_UNKNOWN, Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, hint_block, key_value_table, table
from etcd_dr.cli.parameters import PATH, PATH_TEXT, POSITIVE
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.progress import NoProgress
from etcd_dr.cli.snapshots.formatting import verification_cell
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.config.cluster import ExternalBackupsSection
from etcd_dr.config.stores.argument import parse_store_url, resolve_store
from etcd_dr.config.stores.directory import exists
from etcd_dr.config.target import Target
from etcd_dr.documents.backup_monitoring import (
    ExternalBackupFileDocument,
    ExternalBackupFindingDocument,
    ExternalBackupsDocument,
    SkippedFileCountDocument,
    SkippedFileDocument,
)
from etcd_dr.domain.clock_skew import format_table_age
from etcd_dr.domain.external_backups.ledger import BadFile
from etcd_dr.domain.external_backups.scan_plan import NATIVE_SNAPSHOTS, ListedBackupFile, NameGroup
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import DEFAULT_CLUSTER_NAME
from etcd_dr.domain.snapshots.data_age import format_data_age
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import TIME_LABEL
from etcd_dr.domain.text import escape_unprintable, format_count, format_duration, format_size, singular_or_plural
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.ports.context import Progress
from etcd_dr.wiring.stores import layout_of, open_store, with_external_backups
from etcd_dr.wiring.toolset import ConfiguredToolset, make_scan_request
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.backup_monitoring import ExternalBackupReport, check_backups

_VERIFY_COMMAND = "etcd-dr snapshot verify-external"
_DEFAULT_FILE_LIMIT = 10
_SEVERITY_LABELS = {Severity.OK: "GOOD", Severity.INFO: "GOOD"}
_MAX_ROWS = 10
_MAX_RECENT_NAMES = 3
_MAX_SKIPPED_NAMES = 3


@dataclass(frozen=True, slots=True)
class _BackupLocation:
    """The backups to check, and whether the results are saved in the target's store.

    `argument` is the location, shell-quoted and preceded by a space so that it can be appended to a command. It is
    empty if the user did not specify a location.
    """

    target: Target
    saves_results: bool
    argument: str = ""

    def add_to(self, next_step: str) -> str:
        """Return the hint with this location added to its `snapshot verify-external` commands."""
        return hint(*map(self._add_to_part, hint_parts(next_step)))

    def _add_to_part(self, part: str | ShellCommand) -> str | ShellCommand:
        if isinstance(part, ShellCommand) and part.text.startswith(_VERIFY_COMMAND):
            return ShellCommand(f"{_VERIFY_COMMAND}{self.argument}{part.text.removeprefix(_VERIFY_COMMAND)}")
        return part


@click.command("snapshot verify-external", cls=Command, when_stopped=READ_ONLY_HINT, failure_status=NAGIOS_UNKNOWN)
@click.argument(
    "place",
    metavar="[LOCATION]",
    type=PATH_TEXT,
    required=False,
    help="Location of the backups: /DIRECTORY, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX. "
    "Defaults to the configured external backups. If none are configured, searches the standard k3s, RKE2, RKE "
    "and OpenShift locations on this machine.",
)
@click.option(
    "--limit",
    "newest",
    type=POSITIVE,
    metavar="N",
    show_default="external_backups.limit in the configuration, or 10",
    help="Number of backup files to read, starting with the latest.",
)
@click.option("--drill", is_flag=True, help="Also restore the latest valid backup to a temporary etcd instance.")
@click.option(
    "--token-file",
    type=PATH,
    metavar="FILE",
    help="File that contains the k3s or RKE2 server token. Verifies that the token is valid for restoring the backups.",
)
@pass_invocation
def watch(
    invocation: Invocation, *, place: str | None, newest: int | None, drill: bool, token_file: Path | None
) -> int:
    """Verify backups created by other tools.

    Supports backups from k3s, RKE2, Rancher, OpenShift, Talos, kops, etcd-backup-restore and etcdctl cron jobs. The
    backups are read in place, and nothing is written to their location.

    Exit status: 0 for OK, 1 for warning, 2 for critical, or 3 for unknown or an error. The result is unknown if the
    store is unreachable, no available key can decrypt the files, or all files are still being written.

    Examples:
      # Verify the backups in a directory
      etcd-dr snapshot verify-external /var/backups/etcd

      # Verify the three latest backups in a bucket, and test a restore
      etcd-dr snapshot verify-external s3://backups/k3s --limit 3 --drill
    """
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        progress = _FileProgress(
            invocation.context(cancellation, with_events=False).progress if invocation.stderr.isatty() else NoProgress()
        )
        context = replace(invocation.context(cancellation, with_events=False), progress=progress)
        location = _resolve_location(invocation, place, stack)
        target = location.target
        result_store = open_store(target.require_store(), context, target.store_keys)
        store = stack.enter_context(closing(with_external_backups(result_store, target, context)))
        archive = Archive(store, layout_of(target.require_store(), target.name or ""), context)
        ports = ConfiguredToolset(target, context, archive, environ=invocation.environment).with_identities()
        limit = newest or (
            target.external_backups.limit
            if location.saves_results and target.external_backups is not None
            else _DEFAULT_FILE_LIMIT
        )
        request = make_scan_request(
            target, taken_by=whoami(), newest=limit, at_once=len(NameGroup) * limit, token_file=token_file
        )
        # If the results are saved, reading etcd-dr's own snapshots could add them to the same store a second time.
        request = replace(request, reads_own=place is not None and not location.saves_results)
        report = check_backups(
            target, request, store.files, with_drill=drill, dependencies=ports, on_file=progress.show_file
        )
    invocation.print_result(_report_document(report, location), _report_page(invocation, report, location))
    return report.evaluation.severity.exit_status


def _resolve_location(invocation: Invocation, location: str | None, stack: ExitStack) -> _BackupLocation:
    argument = f" {shlex.quote(location)}" if location is not None else ""
    if location is None:
        config = invocation.config()
        if config is not None and any(cluster.external_backups is not None for cluster in config.clusters):
            return _BackupLocation(_configured_target(invocation), saves_results=True)
        location = _require_default_directory()
    config = invocation.config()
    try:
        parsed = resolve_store(location, configured_stores=config.stores if config is not None else ())
    except ValueError as error:
        raise UsageError(str(error), subject=location) from error
    if parsed.ambiguity:
        raise UsageError(parsed.ambiguity, subject=location, next_step=parsed.next_step)
    directory = parsed.section.directory
    if directory is not None and not exists(str(directory.path)):
        raise UsageError(
            "the directory does not exist",
            subject=location,
            next_step="Specify the directory or bucket that contains the backups. To watch an etcd key instead, use "
            "`etcdctl watch KEY`.",
        )
    if Path(location).is_file():
        raise UsageError(
            "the path is a file, not a directory",
            subject=location,
            next_step=hint(
                "To inspect a single file, run:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(location)}")
            ),
        )
    is_unambiguous = config is None or invocation.options.cluster is not None or len(config.clusters) == 1
    base = invocation.target_for_files() if is_unambiguous else Target(encryption=invocation.encryption())
    saves_results = invocation.options.store is not None
    if not saves_results:
        temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-dr-watch-", dir=base.scratch_dir))
        base = base.replace(store=parse_store_url(temporary), store_doubt=None, folder_of=None, trust=None)
    section = ExternalBackupsSection(store=parsed.section.name)
    target = base.replace(
        name=base.name or DEFAULT_CLUSTER_NAME, external_backups=section, watched_store=parsed.section
    )
    return _BackupLocation(target, saves_results, argument)


def _configured_target(invocation: Invocation) -> Target:
    config = invocation.config()
    cluster_names = (
        [cluster.name for cluster in config.clusters if cluster.external_backups is not None]
        if config is not None
        else []
    )
    if invocation.options.cluster is None and len(cluster_names) > 1:
        raise UsageError(
            f"external backups are configured for {len(cluster_names)} clusters: {', '.join(cluster_names)}",
            next_step=hint(
                "Specify the cluster:", ShellCommand(f"etcd-dr snapshot verify-external --cluster {cluster_names[0]}")
            ),
        )
    if invocation.options.cluster is None:
        invocation = invocation.with_cluster(cluster_names[0])
    target = invocation.target()
    if target.external_backups is None:
        raise UsageError(
            "no external backups are configured for this cluster: it is backed up by etcd-dr",
            subject=f"cluster {target.name}",
            next_step=hint(
                "List the cluster's snapshots:",
                ShellCommand(f"etcd-dr snapshot list --cluster {target.name}"),
                f"Clusters with external backups: {', '.join(cluster_names)}.",
            ),
        )
    return target


def _require_default_directory() -> str:
    directory = find_default_directory()
    if directory is None:
        raise UsageError(
            "no default backup directory was found on this machine (root permissions may be required)",
            next_step=hint(
                "If this is a k3s or RKE2 server, run the command as root. Otherwise, specify the backup directory "
                "or bucket:",
                ShellCommand("etcd-dr snapshot verify-external DIRECTORY-OR-URL"),
            ),
            context={"looked_at": ", ".join(DEFAULT_BACKUP_DIRECTORIES)},
        )
    return directory


@dataclass(slots=True)
class _FileProgress:
    """A `Progress` wrapper that adds the current file to each phase label."""

    progress: Progress
    file_label: str = ""

    def show_file(self, file: ListedBackupFile, number: int, total: int) -> None:
        self.file_label = f"{number} of {total}, {escape_unprintable(file.name.rpartition('/')[2])[:40]}"

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        self.progress.begin(f"{phase} {self.file_label}".rstrip(), total_bytes=total_bytes)

    def advance(self, count_bytes: int) -> None:
        self.progress.advance(count_bytes)

    def finish(self) -> None:
        self.progress.finish()


def _report_document(report: ExternalBackupReport, location: _BackupLocation) -> ExternalBackupsDocument:
    evaluation = report.evaluation
    ledger = report.outcome.ledger
    findings = tuple(
        ExternalBackupFindingDocument(
            code=finding.code,
            severity=finding.severity,
            summary=finding.summary,
            next_step=location.add_to(finding.next_step),
            evidence=dict(finding.evidence),
        )
        for finding in evaluation.findings
    )
    return ExternalBackupsDocument(
        cluster=location.target.name,
        watched=ledger.store,
        is_kept=location.saves_results,
        severity=evaluation.severity,
        exit_status=evaluation.severity.exit_status,
        summary=evaluation.summary,
        interval_seconds=report.interval.total_seconds() if report.interval is not None else None,
        files=tuple(map(ExternalBackupFileDocument.of, report.files)),
        findings=findings,
        passed_over=tuple(
            SkippedFileCountDocument(what=reason, files=number) for reason, number in ledger.passed_over.items()
        ),
        skipped=tuple(SkippedFileDocument(name=file.name, what=file.skip_reason) for file in ledger.skipped),
        not_read=ledger.beyond_limit,
        still_written=tuple(file.name for file in report.outcome.pending.unsettled),
        restored_in_seconds=report.restored_seconds,
        drill_problem=str(report.drill_error) if report.drill_error is not None else None,
    )


def _report_page(invocation: Invocation, report: ExternalBackupReport, location: _BackupLocation) -> Page:
    evaluation = report.evaluation
    label = _SEVERITY_LABELS.get(evaluation.severity, evaluation.severity.value.upper())
    yield f"{label}: {evaluation.summary}", STATUS_STYLES[evaluation.severity]
    yield f"location: {report.outcome.ledger.store}"
    if files := report.files:
        headings = ("TAKEN (UTC)", "AGE", "REVISION", "KEYS", "DATABASE", "VERIFIED", "FILE")
        yield [
            "",
            table(
                headings,
                (_file_row(file, report.now) for file in files[: _max_rows(report, location)]),
                right=headings[1:5],
            ),
        ]
    for finding in evaluation.findings:
        step = invocation.hints.complete(location.add_to(finding.next_step))
        if finding.summary == evaluation.summary:  # The first line already shows this summary.
            yield ["", hint_block(step)]
            continue
        severity_cell = (finding.severity.value.upper(), STATUS_STYLES[finding.severity])
        yield ["", key_value_table([(severity_cell, finding.summary)]), hint_block(step, label="  next: ")]
    if notes := [*_omitted_file_notes(report, location), *_notes(report, location)]:
        yield ["", *(hint_block(invocation.hints.complete(note), label="") for note in notes)]


def _max_rows(report: ExternalBackupReport, location: _BackupLocation) -> int:
    return _MAX_ROWS if location.saves_results else max(report.limit, _MAX_ROWS)


def _file_row(file: Snapshot | BadFile, now: datetime) -> tuple[Cell, ...]:
    taken = f"{file.taken_at:%Y-%m-%d %H:%M}"
    if isinstance(file, BadFile):
        age = format_table_age(file.taken_at, now=now)
        return taken, age, "", "", "", (file.fault, "doubtful" if file.may_be_good else "bad"), file.name
    database = file.manifest.database
    external_file = file.summary.external_file
    name = external_file.name if external_file is not None else str(file.id)
    return (
        taken,
        format_data_age(file, now=now),
        database.revision,
        database.live_keys,
        format_size(database.size_bytes),
        verification_cell(file),
        name,
    )


def _notes(report: ExternalBackupReport, location: _BackupLocation) -> Iterator[str]:
    ledger = report.outcome.ledger
    newest_verified = report.outcome.catalog.newest_verified
    if ledger.server_token is not None and ledger.server_token.fits:
        yield "the server token matches the newest good backup"
    if newest_verified is not None and newest_verified.summary.labels.get(TIME_LABEL) == "present":
        yield hint(
            "the newest good backup is dated in the future, so its age is an estimate. Check the clock on this "
            "machine and on the machine that took the backup:",
            ShellCommand("timedatectl"),
        )
    if report.drill_error is not None:
        yield hint(f"cannot run the drill: {report.drill_error}.", report.drill_error.next_step)
    elif report.drill is not None and report.drill.is_restorable:
        elapsed = format_duration(report.restored_seconds or report.drill.duration_seconds)
        yield (
            f"drill passed: restored the newest good backup and started etcd {report.drill.record.started_with} "
            f"in {elapsed}"
        )
    elif newest_verified is not None and report.drill is None:
        yield location.add_to(
            hint(
                "To test a restore on a temporary etcd member, run:",
                ShellCommand("etcd-dr snapshot verify-external --drill"),
            )
        )
    if not location.saves_results:
        yield "To monitor these backups continuously with alerts, see `etcd-dr docs monitor-external-backups`."


def _omitted_file_notes(report: ExternalBackupReport, location: _BackupLocation) -> Iterator[str]:
    ledger = report.outcome.ledger
    recent = report.outcome.pending.unsettled
    omitted_count = len(report.files) - _max_rows(report, location)
    if omitted_count > 0:
        yield hint(
            f"{format_count(omitted_count, 'older file')} checked but not shown. To list all backups, run:",
            ShellCommand("etcd-dr snapshot list"),
        )
    if ledger.beyond_limit:
        check_all_hint = location.add_to(
            hint(
                "To check all files, run:",
                ShellCommand(f"etcd-dr snapshot verify-external --limit {report.limit + ledger.beyond_limit}"),
            )
        )
        yield f"{format_count(ledger.beyond_limit, 'older file')} not checked. {check_all_hint}"
    if recent:
        names = ", ".join(file.name for file in recent[:_MAX_RECENT_NAMES])
        if len(recent) > _MAX_RECENT_NAMES:
            names += ", …"
        yield f"skipped {format_count(len(recent), 'file')} modified within the last minute: {names}"
    for reason, number in ledger.passed_over.items():
        if reason == NATIVE_SNAPSHOTS and location.argument:
            yield hint(
                f"{format_count(number, 'snapshot file')} created by etcd-dr "
                f"{singular_or_plural(number, 'was', 'were')} skipped. "
                "For details, run:",
                ShellCommand(f"etcd-dr snapshot list --store{location.argument}"),
            )
        else:
            shown = [escape_unprintable(file.name) for file in ledger.skipped if file.skip_reason == reason][
                :_MAX_SKIPPED_NAMES
            ]
            ellipsis = ", …" if number > len(shown) else ""
            examples = f" ({', '.join(shown)}{ellipsis})" if shown else ""
            yield f"skipped {format_count(number, 'file')}: {reason}{examples}"
