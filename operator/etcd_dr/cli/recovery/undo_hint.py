"""Prints the command that undoes a finished recovery, with the options that it needs on this machine."""

from __future__ import annotations

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import HintBlock, hint_block
from etcd_dr.documents.recovery import UndoDocument
from etcd_dr.domain.recovery.undo import undo_hint
from etcd_dr.hints import ShellCommand
from etcd_dr.workflows.recovery.session import RecoverySession


def complete_undo(
    invocation: Invocation, session: RecoverySession, command: ShellCommand | None
) -> UndoDocument | None:
    if command is None:
        return None
    flag = " --no-store-writes" if session.no_store_writes and session.own_stores is not None else ""
    return UndoDocument(command=invocation.hints.complete_command(command.text + flag))


def undo_block(undo: UndoDocument | None) -> HintBlock:
    return hint_block(undo_hint(ShellCommand(undo.command) if undo is not None else None), label="")
