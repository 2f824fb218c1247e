"""The `etcd-dr` command-line interface.

- A command reads its options, calls one workflow, prints one result and returns an exit status. It contains no business
  logic.
- A command is a function with click's decorators, and is listed in `command_table`. Its module is imported only when
  the command is used. Modules that every command loads must import heavy libraries lazily.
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
    # Long-running commands undo this with `collect_garbage_regularly`.
    gc.set_threshold(100_000)

    # The imports in this module are deferred so that shell completion loads as little as possible.
    if instruction := os.environ.get("_ETCD_DR_COMPLETE"):
        from etcd_dr.cli.completion import complete

        sys.exit(complete(instruction))

    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "1"  # Plugin discovery would scan every installed package.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy's unused threads would each spin for 0.1 s.
    from etcd_dr.cli.program import run_and_exit

    run_and_exit(program_name())


def program_name() -> str:
    # In the file name of a kubectl plugin, an underscore represents a dash.
    return "kubectl etcd-dr" if sys.argv[0].rpartition("/")[2] == "kubectl-etcd_dr" else "etcd-dr"
