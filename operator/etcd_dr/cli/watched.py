"""`etcd-dr watch`: are the backups that another tool writes any good?

- The answer comes first, then each file, then what is wrong and what to do.
- With a place it needs no configuration, no store and no etcd: what is found out is shown and forgotten. Without one it
  is the watched cluster of the configuration, whose proofs are kept; else the usual places of this machine are tried.
- Nothing is written where the backups lie.
"""

from __future__ import annotations

import os
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcd_dr.cli.output import STYLE_OF, Cell, NoProgress, Page, facts, hint_block, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.show import proven_word
from etcd_dr.commands import Watch
from etcd_dr.config import Target
from etcd_dr.config.cluster import WatchSection
from etcd_dr.config.stores import is_directory, parse_store_url, read_store
from etcd_dr.config.stores.directory import exists
from etcd_dr.domain.documents import as_document, chosen_document
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import NAME_FOR_THE_FIRST
from etcd_dr.domain.snapshots.catalogue import TIME_LABEL
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, duration, for_count, plain, size, table_age
from etcd_dr.domain.watched.files import OWN_SNAPSHOTS, BadFile, FoundFile, NameGroup
from etcd_dr.domain.watched.judgement import WatchAnswer, padding_of
from etcd_dr.errors import EtcdDrError, UsageError
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.wiring import layout_of, open_store, with_watched_files
from etcd_dr.wiring.toolset import ConfiguredToolset, watch_order
from etcd_dr.workflows.readiness.terms import StoreReading, readiness_terms

if TYPE_CHECKING:
    from etcd_dr.ports.context import Progress
    from etcd_dr.workflows.snapshots.drill import DrillOutcome
    from etcd_dr.workflows.watched.look import WatchOutcome
    from etcd_dr.workflows.watched.store import WatchedStore

USUAL_PLACES = (
    "/var/lib/rancher/rke2/server/db/snapshots",
    "/var/lib/rancher/k3s/server/db/snapshots",
    "/opt/rke/etcd-snapshots",
    "/var/lib/etcd-backups",
    "/home/core/assets/backup",
    "/var/lib/etcd-auto-backup",
    "/etc/kubernetes/cluster-backup",
)
"""Where RKE2, k3s, rke and OpenShift leave backups on a node. OpenShift has three: by hand, by its
schedule, and before an upgrade."""
_WATCH = "etcd-dr watch"
_NEWEST_BY_HAND = 10
_WORDS = {Severity.OK: "GOOD", Severity.INFO: "GOOD"}
_MOST_ROWS = 10
_MOST_RESTING = 3
_MAX_SKIPPED_NAMES = 3


def watch(run: Run, options: Watch) -> int:
    from etcd_dr.workflows.archive import Archive

    with stopped_by_signals() as switch, ExitStack() as opened:
        progress = _Numbered(run.context(switch, with_events=False).progress if run.stderr.isatty() else NoProgress())
        context = replace(run.context(switch, with_events=False), progress=progress)
        target, is_kept = _target(run, options.place, opened)
        own = open_store(target.need_store(), context, target.trust)
        store = opened.enter_context(closing(with_watched_files(own, target, context)))
        archive = Archive(store, layout_of(target.need_store(), target.name or ""), context)
        ports = ConfiguredToolset(target, context, archive, environ=run.environment).with_identities()
        limit = options.newest or (target.watch.newest if is_kept and target.watch is not None else _NEWEST_BY_HAND)
        order = watch_order(
            target, taken_by=whoami(), newest=limit, at_once=len(NameGroup) * limit, token_file=options.token_file
        )
        # Kept beside themselves, our own snapshots would be there twice.
        order = replace(order, reads_own=options.place is not None and not is_kept)
        outcome = _look(order, store, ports, progress)
        drilled = _drill(target, outcome, ports) if options.drill else None
        if drilled is not None and not isinstance(drilled, EtcdDrError):
            outcome = _with_proof(outcome, drilled.snapshot)
        said = f" {shlex.quote(options.place)}" if options.place is not None else ""
        found = _Watched(target, outcome, drilled, store.files.url, context.clock.now(), limit, is_kept, said)
        answer = found.judged()
    run.answer(lambda: _document(found, answer), _page(run, found, answer))
    return answer.severity.exit_status


def _target(run: Run, place: str | None, opened: ExitStack) -> tuple[Target, bool]:
    """Return what is watched, and whether its proofs are kept."""
    if place is None:
        config = run.config()
        if config is not None and any(cluster.watch is not None for cluster in config.clusters):
            return _configured(run), True
        place = _usual_place()
    config = run.config()
    try:
        said = read_store(place, known=config.stores if config is not None else ())
    except ValueError as error:
        raise UsageError(str(error), subject=place) from error
    if said.doubt:
        raise UsageError(said.doubt, subject=place, next_step=said.next_step)
    directory = said.section.directory
    if directory is not None and not exists(str(directory.path)):
        raise UsageError(
            "the directory does not exist",
            subject=place,
            next_step="Specify the directory or bucket that contains the backups. To watch an etcd key instead, use "
            "`etcdctl watch KEY`.",
        )
    if Path(place).is_file():
        raise UsageError(
            "the path is a file, not a directory",
            subject=place,
            next_step=hint(
                "To inspect a single file, run:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(place)}")
            ),
        )
    is_one = config is None or run.options.cluster is not None or len(config.clusters) == 1
    base = run.target_for_files() if is_one else Target(encryption=run.encryption())
    is_kept = run.options.store is not None
    if not is_kept:
        forgotten = opened.enter_context(tempfile.TemporaryDirectory(prefix="etcd-dr-watch-", dir=base.scratch_dir))
        base = base.replace(store=parse_store_url(forgotten), store_doubt=None, folder_of=None, trust=None)
    watched = WatchSection(store=said.section.name)
    return base.replace(name=base.name or NAME_FOR_THE_FIRST, watch=watched, watched_store=said.section), is_kept


def _configured(run: Run) -> Target:
    config = run.config()
    watched = [cluster.name for cluster in config.clusters if cluster.watch is not None] if config is not None else []
    if run.options.cluster is None and len(watched) > 1:
        raise UsageError(
            f"external backups are configured for {len(watched)} clusters: {', '.join(watched)}",
            next_step=hint("Specify the cluster:", ShellCommand(f"etcd-dr watch --cluster {watched[0]}")),
        )
    if run.options.cluster is None:
        run = replace(run, options=run.options.replace(cluster=watched[0]), _read={})
    target = run.target()
    if target.watch is None:
        raise UsageError(
            "no external backups are configured for this cluster: it is backed up by etcd-dr",
            subject=f"cluster {target.name}",
            next_step=hint(
                "List the cluster's snapshots:",
                ShellCommand(f"etcd-dr snapshot list --cluster {target.name}"),
                f"Clusters with external backups: {', '.join(watched)}.",
            ),
        )
    return target


def _usual_place() -> str:
    """Return the place with the newest file, else the first one that is there."""
    found = max(filter(is_directory, USUAL_PLACES), key=_written_last, default=None)
    if found is None:
        raise UsageError(
            "no default backup directory was found on this machine (root permissions may be required)",
            next_step=hint(
                "If this is a k3s or RKE2 server, run the command as root. Otherwise, specify the backup directory "
                "or bucket:",
                ShellCommand("etcd-dr watch /DIRECTORY"),
                ShellCommand("etcd-dr watch s3://BUCKET/PREFIX"),
            ),
            context={"looked_at": ", ".join(USUAL_PLACES)},
        )
    return found


def _written_last(place: str) -> float:
    """Return when the newest file below a directory was written; 0: there is none."""
    written = [0.0]
    for folder, _, names in os.walk(place):
        for name in names:
            with suppress(OSError):  # it was removed just now
                written.append(os.lstat(f"{folder}/{name}").st_mtime)
    return max(written)


def _look(order: Any, store: WatchedStore, ports: ConfiguredToolset, progress: _Numbered) -> WatchOutcome:
    from etcd_dr.workflows.watched.look import watch_files

    def show(file: FoundFile, number: int, total: int) -> None:
        progress.said = f"{number} of {total}, {plain(file.name.rpartition('/')[2])[:40]}"

    return watch_files(order, store.files, ports=ports, on_file=show)


def _drill(target: Target, outcome: WatchOutcome, ports: ConfiguredToolset) -> DrillOutcome | EtcdDrError | None:
    """Rehearse a recovery from the newest good file. What keeps it from being tried says nothing about the file."""
    from etcd_dr.errors import ToolFailed, ToolMissing
    from etcd_dr.workflows.snapshots.drill import drill_restore

    chosen = outcome.catalogue.newest_proven
    if chosen is None:
        return None
    try:
        return drill_restore(chosen, ports=ports, settings=target.drill, objective=target.objectives.rto)
    except (ToolMissing, ToolFailed) as error:
        return error


def _with_proof(outcome: WatchOutcome, drilled: Snapshot) -> WatchOutcome:
    """Return what was found with what a drill says of one snapshot."""
    known = outcome.catalogue
    snapshots = tuple(drilled if each.id == drilled.id else each for each in known.snapshots)
    return replace(outcome, catalogue=replace(known, snapshots=snapshots))


@dataclass(slots=True)
class _Numbered:
    """Implements ports.context.Progress: says which of several files is being read."""

    progress: Progress
    said: str = ""

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        self.progress.begin(f"{phase} {self.said}".rstrip(), total_bytes=total_bytes)

    def advance(self, count_bytes: int) -> None:
        self.progress.advance(count_bytes)

    def finish(self) -> None:
        self.progress.finish()


@dataclass(frozen=True, slots=True)
class _Watched:
    """What was found. `drilled`: what came of a drill, or what kept it from being tried. `is_kept`:
    the proofs are, in a store.

    `said` is the place as it was named, for commands to be pasted.
    """

    target: Target
    outcome: WatchOutcome
    drilled: DrillOutcome | EtcdDrError | None
    url: str
    now: datetime
    limit: int
    is_kept: bool
    said: str

    @property
    def drill(self) -> DrillOutcome | None:
        return None if isinstance(self.drilled, EtcdDrError) else self.drilled

    @property
    def interval(self) -> timedelta | None:
        return StoreReading(self.target, self.now, self.outcome.catalogue, self.outcome.ledger).interval

    @property
    def restored_seconds(self) -> float | None:
        return self.drill.record.rto_seconds if self.drill is not None and self.drill.is_restorable else None

    @property
    def files(self) -> list[Snapshot | BadFile]:
        """All files that were read and meant to be backups, the newest first."""
        found: list[Snapshot | BadFile] = [*self.outcome.catalogue.snapshots, *self.outcome.ledger.faulty]
        return sorted(found, key=lambda each: each.taken_at, reverse=True)

    @property
    def most_rows(self) -> int:
        return _MOST_ROWS if self.is_kept else max(self.limit, _MOST_ROWS)

    def judged(self) -> WatchAnswer:
        """Return whether the backups are any good."""
        return WatchAnswer.of(
            self.outcome.catalogue,
            self.outcome.ledger,
            now=self.now,
            interval=self.interval,
            thresholds=readiness_terms(self.target, now=self.now).thresholds,
            limit=self.limit,
            resting=len(self.outcome.survey.resting_soon),
            failed_drill=self.drill.proof if self.drill is not None and not self.drill.is_restorable else None,
        )

    def here(self, next_step: str) -> str:
        """Return a step whose commands name the place."""
        return hint(*(self._with_location(part) for part in hint_parts(next_step)))

    def _with_location(self, part: str | ShellCommand) -> str | ShellCommand:
        if isinstance(part, ShellCommand) and part.text.split()[:2] == _WATCH.split():
            return ShellCommand(f"{_WATCH}{self.said}{part.text.removeprefix(_WATCH)}")
        return part


def _document(found: _Watched, answer: WatchAnswer) -> dict[str, Any]:
    ledger = found.outcome.ledger
    return {
        "version": 1,
        "cluster": found.target.name,
        "watched": found.url,
        "is_kept": found.is_kept,
        **chosen_document(answer, "severity exit_status=severity.exit_status summary"),
        "interval_seconds": found.interval.total_seconds() if found.interval is not None else None,
        "files": [_file_document(each) for each in found.files],
        "findings": [
            chosen_document(each, "code severity summary next_step evidence")
            | {"next_step": found.here(each.next_step), "evidence": dict(each.evidence)}
            for each in answer.findings
        ],
        "passed_over": [{"what": what, "files": number} for what, number in ledger.passed_over.items()],
        "skipped": [{"name": file.name, "what": file.skip_reason} for file in ledger.skipped],
        "not_read": ledger.beyond_limit,
        "still_written": [file.name for file in found.outcome.survey.resting_soon],
        "restored_in_seconds": found.restored_seconds,
        "drill_problem": str(found.drilled) if isinstance(found.drilled, EtcdDrError) else None,
    }


def _file_document(each: Snapshot | BadFile) -> dict[str, Any]:
    if isinstance(each, BadFile):
        unknown = dict.fromkeys(("snapshot_id", "revision", "live_keys", "proven"))
        bad = {"is_good": False, "fault": each.code, "reason": each.reason}
        return chosen_document(each, "name taken_at size_bytes") | bad | unknown | {"warnings": []}
    keys = "name=manifest.watched.name taken_at size_bytes=manifest.stored_size_bytes is_good=is_proven"
    fault = {"fault": "snapshot.damaged" if each.is_damaged else None, "reason": each.damage or None}
    numbers = "snapshot_id=id revision=manifest.database.revision live_keys=manifest.database.live_keys proven=level"
    padding = padding_of(each)
    warnings = {"warnings": [] if padding is None else [as_document(padding)]}
    return chosen_document(each, keys) | fault | chosen_document(each, numbers) | warnings


def _page(run: Run, found: _Watched, answer: WatchAnswer) -> Page:
    word = _WORDS.get(answer.severity, answer.severity.value.upper())
    yield f"{word}: {answer.summary}", STYLE_OF[answer.severity]
    yield f"location: {found.url}"
    if files := found.files:
        headings = ("TAKEN (UTC)", "AGE", "REVISION", "KEYS", "DATABASE", "VERIFIED", "FILE")
        yield ["", table(headings, (_row(each, found.now) for each in files[: found.most_rows]), right=headings[1:5])]
    for finding in answer.findings:
        step = run.paste.completed(found.here(finding.next_step))
        if finding.summary == answer.summary:  # it stands at the top
            yield ["", hint_block(step)]
            continue
        head = (finding.severity.value.upper(), STYLE_OF[finding.severity])
        yield ["", facts([(head, finding.summary)]), hint_block(step, label="  next: ")]
    if notes := [*_unread(found), *_notes(found)]:
        yield ["", *(hint_block(run.paste.completed(note), label="") for note in notes)]


def _row(each: Snapshot | BadFile, now: datetime) -> tuple[Cell, ...]:
    taken = f"{each.taken_at:%Y-%m-%d %H:%M}"
    old = table_age(each.taken_at, now=now)
    if isinstance(each, BadFile):
        return taken, old, "", "", "", (each.fault, "doubtful" if each.may_be_good else "bad"), each.name
    database = each.manifest.database
    watched = each.summary.watched
    name = watched.name if watched is not None else str(each.id)
    return taken, old, database.revision, database.live_keys, size(database.size_bytes), proven_word(each), name


def _notes(found: _Watched) -> Iterator[str]:
    ledger = found.outcome.ledger
    good = found.outcome.catalogue.newest_proven
    if ledger.server_token is not None and ledger.server_token.fits:
        yield "the server token matches the newest good backup"
    if good is not None and good.summary.labels.get(TIME_LABEL) == "present":
        yield hint(
            "the newest good backup is dated in the future, so its age is an estimate. Check the clock on this "
            "machine and on the machine that took the backup:",
            ShellCommand("timedatectl"),
        )
    if isinstance(found.drilled, EtcdDrError):
        yield hint(f"cannot run the drill: {found.drilled}.", found.drilled.next_step)
    elif found.drilled is not None and found.drilled.is_restorable:
        took = duration(timedelta(seconds=found.restored_seconds or found.drilled.duration_seconds))
        yield (
            f"drill passed: restored the newest good backup and started etcd {found.drilled.record.started_with} "
            f"in {took}"
        )
    elif good is not None and found.drilled is None:
        yield found.here(
            hint("To test a restore on a temporary etcd member, run:", ShellCommand("etcd-dr watch --drill"))
        )
    if not found.is_kept:
        yield "To monitor these backups continuously with alerts, see `etcd-dr docs monitor-external-backups`."


def _unread(found: _Watched) -> Iterator[str]:
    """Yield what is not in the table, and why."""
    ledger = found.outcome.ledger
    resting = found.outcome.survey.resting_soon
    more = len(found.files) - found.most_rows
    if more > 0:
        yield hint(
            f"{count(more, 'older file')} checked but not shown. To list all backups, run:",
            ShellCommand("etcd-dr snapshot list"),
        )
    if ledger.beyond_limit:
        every = found.here(
            hint(
                "To check all files, run:", ShellCommand(f"etcd-dr watch --newest {found.limit + ledger.beyond_limit}")
            )
        )
        yield f"{count(ledger.beyond_limit, 'older file')} not checked. {every}"
    if resting:
        names = ", ".join(
            [*(file.name for file in resting[:_MOST_RESTING]), *(["…"] if resting[_MOST_RESTING:] else [])]
        )
        yield f"skipped {count(len(resting), 'file')} modified within the last minute: {names}"
    for what, number in ledger.passed_over.items():
        if what == OWN_SNAPSHOTS and found.said:
            yield hint(
                f"{count(number, 'snapshot file')} created by etcd-dr {for_count(number, 'was', 'were')} skipped. "
                "For details, run:",
                ShellCommand(f"etcd-dr snapshot list --store{found.said}"),
            )
        else:
            shown = [plain(file.name) for file in ledger.skipped if file.skip_reason == what][:_MAX_SKIPPED_NAMES]
            examples = f" ({', '.join(shown)}{', …' if number > len(shown) else ''})" if shown else ""
            yield f"skipped {count(number, 'file')}: {what}{examples}"
