"""Runs programs that must succeed."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any


def run_checked(*command: str | Path, **options: Any) -> str:
    """Return a program's stdout, or fail the test with its output. `options` are passed to subprocess.run."""
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, result.stdout[-4000:] + result.stderr[-4000:]
    return result.stdout
