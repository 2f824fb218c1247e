"""Helpers for running external commands and reporting progress."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path


class ToolError(Exception):
    """A download, build or external command failed."""


def log(line: str) -> None:
    """Print a message to standard error in a single write, so that concurrent messages do not interleave."""
    sys.stderr.write(f"tools: {line}\n")
    sys.stderr.flush()


def run(
    *command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None, timeout_seconds: int = 600
) -> str:
    """Run a command and return its standard output.

    Raises ToolError if the command is not found, fails or times out.
    """
    try:
        result = subprocess.run(
            [str(part) for part in command],
            cwd=cwd,
            env=None if env is None else dict(env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_seconds,
            check=False,
        )
    except FileNotFoundError as error:
        raise ToolError(f"{command[0]} is not installed") from error
    except OSError as error:
        raise ToolError(f"cannot run {command[0]}: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise ToolError(f"{command[0]} timed out after {timeout_seconds} s") from error
    if result.returncode != 0:
        raise ToolError(
            f"{Path(str(command[0])).name}: {_error_summary(result.stderr) or f'exit status {result.returncode}'}"
        )
    return result.stdout


def _error_summary(stderr: str) -> str:
    """Return the most informative line of a command's error output, which is normally the last line.

    For apt, the first error line is returned, because apt's last error line is only a summary.
    """
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    return next((line for line in lines if line.startswith("E: ")), lines[-1] if lines else "")
