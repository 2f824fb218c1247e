"""Confirms and runs a plan for `keys restore` and `keys undo`, and determines the exit status."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property

from etcd_dr.cli.invocation import Invocation, confirm
from etcd_dr.cli.keys.parameters import KeyWriteOptions
from etcd_dr.cli.keys.plan_checks import check_quota, check_resumed_source, check_scope
from etcd_dr.cli.keys.plan_output import describe_writes, plan_page
from etcd_dr.cli.keys.restore_json import restore_document
from etcd_dr.cli.keys.result_output import find_problems, result_page
from etcd_dr.cli.keys.undo_access import open_undo_store
from etcd_dr.cli.output import LongDocument, OutputFormat, Page, Screen, draw, hint_block
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.config.durations import parse_duration
from etcd_dr.documents.key_restore import SavedUndoDocument
from etcd_dr.errors import Cancelled, EtcdDrError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.keys import KeyClient
from etcd_dr.wiring.members import cluster_observer
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.keys.apply import TransactionLimits
from etcd_dr.workflows.keys.kubernetes_guard import check_rollback_plan
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.restore import KeyRestorePorts, KeyRestoreReport, PlannedKeyRestore, run_key_restore
from etcd_dr.workflows.keys.undo_save import SavedUndo
from etcd_dr.workflows.keys.undo_store import UndoStore

_QUOTA_CHECK_MIN_BYTES = 1 << 20
"""A smaller plan is comparable to one ordinary request, and is not delayed by querying every member."""
_AFTER_KUBERNETES_ROLLBACK = (
    "Restart the controller managers, schedulers, operators and kubelets to clear their caches. Then start the API "
    "servers."
)


@contextmanager
def open_key_writer(invocation: Invocation, options: KeyWriteOptions) -> Iterator[KeyWriter]:
    try:
        quiet_period = parse_duration(options.quiet_period)
    except ValueError as error:
        raise UsageError(str(error), subject="--quiet-period") from error
    target = invocation.target()  # This can prompt for a password, which Ctrl-C must be able to interrupt.
    with cancel_on_signals() as switch:
        context = invocation.context(switch)
        toolset = ConfiguredToolset(target, context)
        with toolset.open_key_client() as client, open_undo_store(invocation, context, client) as undo_store:
            yield KeyWriter(
                invocation, options, quiet_period, context, toolset, client, undo_store, context.clock.now()
            )


@dataclass(frozen=True)
class KeyWriter:
    """The connections and options of a command that writes keys."""

    invocation: Invocation
    options: KeyWriteOptions
    quiet_period: timedelta
    context: Context
    toolset: ConfiguredToolset
    client: KeyClient
    undo_store: UndoStore
    started_at: datetime

    @cached_property
    def _cluster(self) -> str:
        return self.undo_store.cluster_name or self.invocation.target().effective_name

    def show_plan(self, restore: PlannedKeyRestore) -> None:
        """Print the plan. With JSON or YAML output, it is printed to standard error, and only if a prompt follows."""
        page = plan_page(restore, self.options, cluster=self._cluster, endpoint=self.client.endpoint)
        if self.invocation.output is OutputFormat.TABLE:
            draw(self.invocation.screen, page)
        elif self.invocation.stdin.isatty() and not (self.options.yes or self.options.dry_run):
            draw(Screen(self.invocation.stderr), page)

    def run(self, restore: PlannedKeyRestore, *, repeat_command: ShellCommand) -> int:
        """Run the plan and return the exit status. `repeat_command` plans again from exactly the same source."""
        if self.options.dry_run:
            self._finish_dry_run(restore, repeat_command)
            return 0

        self._check_plan(restore, repeat_command)
        ports = KeyRestorePorts(
            self.client,
            self.undo_store,
            self.toolset.pause,
            self.context,
            confirm=lambda: self._confirm(restore.plan),
            announce_undo=self._announce_undo,
            report_progress=self.invocation.note,
        )
        report = run_key_restore(
            restore,
            ports,
            limits=TransactionLimits(self.options.max_txn_ops, self.options.max_request_bytes),
            quiet_period=self.quiet_period if self.options.roll_back_kubernetes else None,
        )
        problems = find_problems(restore, report)
        completed = ShellCommand(self.invocation.hints.complete_command(repeat_command.text))
        self.invocation.print_text(result_page(restore, report, problems, repeat_command=completed))
        if report.error is not None:
            _add_progress_to_error(report.error, report, repeat_command)
            raise report.error

        self.invocation.print_result(
            lambda: self._document(restore, report), self._next_steps(report.saved_undo, has_problems=bool(problems))
        )
        return 1 if problems else 0

    def _next_steps(self, saved: SavedUndo | None, *, has_problems: bool) -> Page:
        if saved is not None:
            if self.options.roll_back_kubernetes and not has_problems:
                yield _AFTER_KUBERNETES_ROLLBACK
            yield hint_block(self._undo_hint(saved), label="")

    def _check_plan(self, restore: PlannedKeyRestore, repeat_command: ShellCommand) -> None:
        if restore.undoes is None:
            if self.options.roll_back_kubernetes:
                check_rollback_plan(restore.plan)
            self._warn(check_resumed_source(restore, self.client, repeat_command))
            self._warn(check_scope(restore, self.started_at, repeat_command, is_unattended=self.options.yes))
        if restore.plan.write_bytes >= _QUOTA_CHECK_MIN_BYTES:
            observation = cluster_observer(self.invocation.target(), self.context).observe(probe_peers=False)
            self._warn(check_quota(restore.plan, observation))

    def _warn(self, warnings: Iterator[str]) -> None:
        for warning in warnings:
            self.invocation.warn(self.invocation.hints.complete(warning))

    def _finish_dry_run(self, restore: PlannedKeyRestore, repeat_command: ShellCommand) -> None:
        try:
            self._check_plan(restore, repeat_command)
            self.undo_store.check(restore.plan)
        except Cancelled:
            raise
        except EtcdDrError as error:
            warning = hint(f"without --dry-run, this command would fail: {error}.", error.next_step)
            self.invocation.warn(self.invocation.hints.complete(warning))
        self.invocation.print_result(lambda: self._document(restore, None), "Dry run: nothing was changed.")

    def _document(self, restore: PlannedKeyRestore, report: KeyRestoreReport | None) -> LongDocument:
        saved = report.saved_undo if report else None
        return restore_document(
            self.invocation,
            restore,
            report,
            cluster=self._cluster,
            undo=SavedUndoDocument(id=saved.id, url=saved.url, command=self._undo_command(saved)) if saved else None,
            show_values=self.options.show_values,
        )

    def _confirm(self, plan: KeyRestorePlan) -> None:
        description = f"This will {describe_writes(plan)} in cluster {self._cluster} ({self.client.endpoint})"
        confirm(self.invocation, description, cluster=self._cluster, yes=self.options.yes)

    def _announce_undo(self, saved: SavedUndo) -> None:
        """Print the undo command, even with --quiet, because the process can be killed during the writes."""
        advice = self._undo_hint(saved)
        self.invocation.process.error_hints.append(advice)
        draw(Screen(self.invocation.stderr), hint_block(advice, label=""))

    def _undo_hint(self, saved: SavedUndo) -> str:
        return hint("To revert the changes of this command, run:", ShellCommand(self._undo_command(saved)))

    def _undo_command(self, saved: SavedUndo) -> str:
        flag = " --roll-back-kubernetes" if self.options.roll_back_kubernetes else ""
        return self.invocation.hints.complete_command(self.undo_store.command(saved).text + flag)


def _add_progress_to_error(error: EtcdDrError, report: KeyRestoreReport, repeat_command: ShellCommand) -> None:
    result = report.result
    error.context = {
        **error.context,
        "written_keys": len(result.written),
        "unconfirmed_keys": len(result.unconfirmed),
        "remaining_keys": result.remaining_count,
        "undo_id": report.saved_undo.id if report.saved_undo else None,
    }
    if result.error is None:
        advice = hint("The writes finished, but were not verified. To compare the keys again, run:", repeat_command)
    elif report.saved_undo is None:  # Without a record, the same command could select a different source.
        advice = hint("To write the remaining keys, run:", repeat_command)
    else:
        advice = "To write the remaining keys, run the same command again."
    error.next_step = hint(error.next_step, advice)
