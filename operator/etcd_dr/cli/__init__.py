"""The command `etcd-dr`: one module for each group of commands, and what they share.

- A command reads its options, calls one workflow, prints one answer and returns an exit status. It holds no rules.
- A command loads what it uses. `commands` has its options; its module is imported when it runs.
  In `run`, `process` and `output`, which every command loads, a library is imported by the method that needs it.
- Help and shell completion import click and `commands`, but no command's module.
- Answers go to standard output, everything else (progress, log lines, errors) to standard error.
- Every error ends in `program`, and is printed with what happened, what to do next and the exit status of its class
  (docs/reference/exit-statuses.md); nothing else prints an error or exits.
- JSON and YAML answers are a promise (docs/reference/json-output.md); tables are for people and may change.
- Text from a bucket, a member or a file is escaped before it reaches a terminal.
"""

from __future__ import annotations

import gc
import os
import sys

COMPLETE_VARIABLE = "_ETCD_DR_COMPLETE"


def main() -> None:
    """Carry out the command that this process was called with, and end with its status."""
    gc.set_threshold(100_000)  # nothing that is loaded is garbage, and looking for it takes a tenth of a short command
    if instruction := os.environ.get(COMPLETE_VARIABLE):
        from etcd_dr.cli.completion import complete

        sys.exit(complete(instruction))
    if _print_help(sys.argv[1:]):
        os._exit(0)  # click has flushed the help, and there is nothing to clean up.
    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "1"  # they would be looked for among all installed packages
    from etcd_dr.cli import program

    program.main()


def program_name() -> str:
    """Return the name for help texts. kubectl finds a plugin by its file name, with an underscore for each dash."""
    return "kubectl etcd-dr" if sys.argv[0].rpartition("/")[2] == "kubectl-etcd_dr" else "etcd-dr"


def _print_help(args: list[str]) -> bool:
    """Print the help for `[COMMAND]... --help` without importing `program`, which saves a fifth of the time.

    Returns False for any other command line and after any error. `program` handles both.
    """
    if args[-1:] not in (["--help"], ["-h"]) or not all(word.isalpha() for word in args[:-1]):
        return False
    import click

    from etcd_dr.commands import ROOT
    from etcd_dr.errors import UsageError
    from etcd_dr.grammar import Invocation

    try:
        ROOT.parse(args, Invocation(), program_name=program_name())
    except (click.exceptions.Exit, click.UsageError, UsageError, OSError) as outcome:
        return isinstance(outcome, click.exceptions.Exit)
    return False
