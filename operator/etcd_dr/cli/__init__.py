"""The `etcd-dr` command-line interface.

- A command reads its options, calls one workflow, prints one result and returns an exit status. It contains no business
  logic.
- Options are declared in `commands`, and a command's module is imported only when the command runs. Modules that every
  command loads must import heavy libraries lazily.
- Help and shell completion import click and `commands`, but no command implementation.
- Results go to standard output. Progress, logs and errors go to standard error.
- Only `program` prints errors and exits. The error class determines the exit status (docs/reference/exit-statuses.md).
- JSON and YAML output is a stable interface (docs/reference/json-output.md). Table output may change.
- Text from a bucket, a member or a file is escaped before it is written to a terminal.
"""

from __future__ import annotations

import gc
import os
import sys


def main() -> None:
    # Imports create no garbage, but at the default threshold, collection takes 10% of a short command's time.
    gc.set_threshold(100_000)

    # The imports in this module are deferred so that help and completion load only click.
    if instruction := os.environ.get("_ETCD_DR_COMPLETE"):
        from etcd_dr.cli.completion import complete

        sys.exit(complete(instruction))
    if _print_help(sys.argv[1:]):
        os._exit(0)  # click has flushed the help, and there is nothing to clean up.

    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "1"  # Plugin discovery would scan every installed package.
    from etcd_dr.cli.program import run_and_exit

    run_and_exit(program_name())


def program_name() -> str:
    # In the file name of a kubectl plugin, an underscore represents a dash.
    return "kubectl etcd-dr" if sys.argv[0].rpartition("/")[2] == "kubectl-etcd_dr" else "etcd-dr"


def _print_help(args: list[str]) -> bool:
    """Print the help if the arguments have the form `[COMMAND]... --help`, and return whether it was printed.

    This shortcut avoids importing the `program` module, which saves about 20% of the run time.
    """
    if args[-1:] not in (["--help"], ["-h"]) or not all(word.isalpha() for word in args[:-1]):
        return False
    import click

    from etcd_dr.command_parser import ParseState
    from etcd_dr.commands import ROOT
    from etcd_dr.errors import UsageError

    try:
        ROOT.parse(args, ParseState(), program_name=program_name())
    except (click.exceptions.Exit, click.UsageError, UsageError, OSError) as outcome:
        return isinstance(outcome, click.exceptions.Exit)
    return False
