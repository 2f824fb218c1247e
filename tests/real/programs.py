"""Finds and runs third-party programs."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from skips import skip_for_missing_program


def tools_directory() -> Path:
    return Path(os.environ.get("ETCD_DR_TOOLS_DIR") or Path(__file__).parents[2] / ".tools").absolute()


def locate_program(name: str) -> Path | None:
    """Return a program from the tools directory or from PATH, or None if it is not installed."""
    path = shutil.which(name, path=f"{tools_directory() / 'bin'}:{os.environ.get('PATH', '')}")
    return Path(path) if path else None


def require_program(name: str) -> Path:
    """Return a program. If it is not installed, skip or fail the test."""
    reason = f"{name} is not installed: add it to PATH, or run `make tools SUITE=NAME` with the test's suite"
    return locate_program(name) or skip_for_missing_program(reason)


def run_checked(*command: str | Path, **options: Any) -> str:
    """Return a program's stdout, or fail the test with its output. `options` are passed to subprocess.run."""
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, result.stdout[-4000:] + result.stderr[-4000:]
    return result.stdout
