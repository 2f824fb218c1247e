"""Generate docs/reference/exit-statuses.md: `python -m tools.errors_page`.

The text comes from the error classes and from the paragraphs of command help that start with "Exit status". A test
fails if the page is out of date.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator

from etcd_dr.cli.command import load_command
from etcd_dr.cli.command_table import RUNNABLE_COMMANDS
from etcd_dr.errors import STATUSES, EtcdDrError

from .commands_page import help_paragraphs
from .reference import REFERENCE

PAGE = REFERENCE / "exit-statuses.md"

_INTRODUCTION = """\
# Exit statuses and errors

<!-- Generated from the error classes and the commands by `python -m tools.errors_page`. -->

{statuses}

Some commands have additional exit statuses:

{commands}

If you interrupt a command with Ctrl-C, SIGTERM or SIGHUP, it reports the state of the interrupted operation, suggests a
next step, and exits with status 130. If a store or member is not responding, the process still exits after 1.5 s.
Partial uploads do not appear as snapshots, and a later `snapshot save` deletes them. The `operator` and `demo` commands
take as long as they need to shut down cleanly. Send a second signal to stop them sooner.

## Errors and their codes

An error is printed to standard error, followed by a hint. Each command in the hint is on a separate line. With `-o json`
or `-o yaml`, the error is [a JSON object](json-output.md#error) on a single line. `--log-level debug` adds details and the
traceback.

Error codes are stable, so you can match on the `code` field in alerts and scripts. If an error is marked as retryable,
it may be temporary, and the same command may succeed later.

{errors}
"""


def render_page() -> str:
    return _INTRODUCTION.format(
        statuses=_table(
            "Status | Meaning | Action",
            (f"{code} | {' | '.join(map(_one_line, cells))}" for code, cells in STATUSES.items()),
        ),
        commands=_table("Command | Exit status", _command_rows()),
        errors=_table("Code | Status | Retryable | Cause", _error_rows(EtcdDrError)),
    )


def _table(header: str, rows: Iterator[str]) -> str:
    return "\n".join([f"| {header} |", re.sub(r"[^|]+", " --- ", f"|{header}|"), *(f"| {row} |" for row in rows)])


def _command_rows() -> Iterator[str]:
    for command in map(load_command, RUNNABLE_COMMANDS):
        for paragraph in help_paragraphs(command):
            if paragraph.startswith("Exit status"):
                yield f"`{command.name}` | {re.sub('^Exit status:? ', '', _one_line(paragraph))}"


def _error_rows(base: type[EtcdDrError]) -> Iterator[str]:
    for error_class in base.__subclasses__():
        retryable = "yes" if error_class.retryable else ""
        cause = _one_line(inspect.getdoc(error_class) or "")
        yield f"`{error_class.code}` | {error_class.exit_status} | {retryable} | {cause}"
        yield from _error_rows(error_class)


def _one_line(text: str) -> str:
    return " ".join(text.replace("|", r"\|").split())


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
