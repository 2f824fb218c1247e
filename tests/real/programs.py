"""Programs that must succeed."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any


def printed(*command: str | Path, **how: Any) -> str:
    """Return what a program printed; where it fails, so does the test, with its words. `how` is for subprocess.run."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **how)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout
