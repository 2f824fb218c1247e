"""Loads the node scripts in the directory `sh`, which ShellCheck checks.

The scripts may use the functions of `scripts.PREAMBLE`. Those that run in a `NodeProbe` may also use its functions.
"""

from __future__ import annotations

from pathlib import Path

SCRIPTS_DIRECTORY = Path(__file__).with_name("sh")


def load_script(name: str) -> str:
    """Return a script without its comment lines, because the text becomes a command-line argument on the node."""
    lines = (SCRIPTS_DIRECTORY / f"{name}.sh").read_text().splitlines(keepends=True)
    return "".join(line for line in lines if line.strip() and not line.lstrip().startswith("#"))
