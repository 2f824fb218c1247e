"""Prevents etcd-dr from importing modules that the image and the archive omit (deploy/image/left-out.txt).

Every test that runs etcd-dr in the pytest process therefore fails if an omitted module is required. The tests
themselves can import any module.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from fnmatch import fnmatchcase
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

EXCLUSIONS_FILE = Path(__file__).resolve().parents[1] / "deploy" / "image" / "left-out.txt"


def excluded_patterns() -> list[str]:
    """Return the glob patterns, which are relative to site-packages."""
    return [line for line in EXCLUSIONS_FILE.read_text("utf-8").splitlines() if line and not line.startswith("#")]


class ExcludedModuleBlocker(MetaPathFinder):
    """Rejects excluded modules and leaves all other imports to the next finders."""

    def __init__(self) -> None:
        self._patterns = [pattern for excluded in excluded_patterns() for pattern in (excluded, f"{excluded}/*")]

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        module_path = fullname.replace(".", "/")
        if any(fnmatchcase(module_path, pattern) for pattern in self._patterns) and _is_called_from_etcd_dr():
            raise ModuleNotFoundError(
                f"{fullname} is required, but {EXCLUSIONS_FILE.name} excludes it from the image", name=fullname
            )
        return None


def _is_called_from_etcd_dr() -> bool:
    frame = sys._getframe()
    while frame.f_back is not None:
        frame = frame.f_back
        if frame.f_globals.get("__name__", "").partition(".")[0] == "etcd_dr":
            return True
    return False


def pytest_configure() -> None:
    sys.meta_path.insert(0, ExcludedModuleBlocker())
