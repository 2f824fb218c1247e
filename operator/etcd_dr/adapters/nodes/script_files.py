"""Loads the node scripts in each adapter's `sh` directory, which ShellCheck checks.

The scripts may use the functions of `scripts.PREAMBLE`. Those that run in a `NodeProbe` may also use its functions.
"""

from __future__ import annotations

from pathlib import Path


def load_script(module_file: str, name: str) -> str:
    """Return a script from the `sh` directory next to a module.

    Comment lines are removed, because the text becomes a command-line argument on the node.
    """
    lines = (Path(module_file).with_name("sh") / f"{name}.sh").read_text().splitlines(keepends=True)
    return "".join(line for line in lines if line.strip() and not line.lstrip().startswith("#"))
