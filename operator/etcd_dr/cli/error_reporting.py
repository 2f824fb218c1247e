"""Error messages and exit statuses for failed commands."""

from __future__ import annotations

import contextlib
import traceback
from dataclasses import dataclass
from typing import TextIO

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.output import Page, ReaderGone, Screen, draw, hint_block
from etcd_dr.documents.errors import command_error_document
from etcd_dr.domain.json_text import dump_json
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError, FileUnreadable, LocalStorageFull
from etcd_dr.redaction import contains_key, redact_keys


@dataclass(frozen=True, slots=True)
class ErrorReporter:
    """Prints a command's error and determines the exit status (docs/reference/exit-statuses.md).

    If `as_json` is set, the error is printed as a single line of JSON, so that scripts can distinguish it from the
    command's result and from log lines. `status` overrides the exit status that the error class defines. `paste` adds
    the user's command-line options to any commands that the error suggests.
    """

    stream: TextIO
    as_json: bool = False
    debug: bool = False
    status: int | None = None
    paste: HintCompleter | None = None

    def exit_status_for(self, error: EtcdDrError) -> int:
        return error.exit_status if self.status is None or isinstance(error, Cancelled) else self.status

    def report(self, error: EtcdDrError) -> int:
        """Print the error and return the exit status. A failure to write to the stream is ignored."""
        if self.paste is not None:
            self.paste.complete_error(error)
        with contextlib.suppress(ReaderGone, LocalStorageFull, ValueError):
            if self.as_json:
                screen = Screen(self.stream)
                screen.line(dump_json({"error": command_error_document(error)}, ascii_only=screen.ascii_only))
            else:
                draw(Screen(self.stream), error_page(error, debug=self.debug))
            if self.debug:
                Screen(self.stream).line(redact_keys("".join(traceback.format_exception(error))).rstrip())
        return self.exit_status_for(error)


def error_page(error: EtcdDrError, *, debug: bool) -> Page:
    yield hint_block(escape_unprintable(str(error)), label="error: ")
    yield hint_block(error.next_step, label="  next: ")
    if debug:
        yield from (f"  {key}: {escape_unprintable(str(value))}" for key, value in error.context.items())


def wrap_unexpected_error(error: BaseException) -> EtcdDrError:
    if isinstance(error, OSError) and contains_key(str(error.filename)):  # A key can be too long for a file name.
        return FileUnreadable(f"cannot access the path: {error.strerror}", subject=str(error.filename))
    cause = redact_keys(f"{type(error).__name__}: {error}")
    wrapped = EtcdDrError(
        f"unexpected error (this is probably a bug in etcd-dr): {cause}"[:500],
        next_step="Run the command again with --log-level debug, and include the output in a bug report. See "
        "`etcd-dr docs exit-statuses`.",
    )
    wrapped.__cause__ = error
    return wrapped


def exit_status_for_code(code: str) -> int:
    """Return the exit status for an error code, or 69 (unavailable) if the code is unknown."""
    error_classes = EtcdDrError.__subclasses__()
    for error_class in error_classes:  # Subclasses are appended during the iteration.
        if error_class.code == code:
            return error_class.exit_status
        error_classes += error_class.__subclasses__()
    return EtcdError.exit_status
