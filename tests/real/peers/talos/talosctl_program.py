"""Runs the real talosctl. `make tools` installs it."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

_TIMEOUT_SECONDS = 120


class TalosctlError(Exception):
    """talosctl failed. The message is its standard error."""


def run_talosctl(program: Path, *arguments: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
    """Return the standard output of talosctl, which sees neither the user's talosconfig nor any proxy settings."""
    with tempfile.TemporaryDirectory(prefix="etcd-dr-talosctl-") as home:
        result = subprocess.run(
            [program, *arguments],
            input=stdin,
            cwd=cwd or home,
            env={"HOME": home},
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
    if result.returncode != 0:
        raise TalosctlError(result.stderr.strip())
    return result.stdout
