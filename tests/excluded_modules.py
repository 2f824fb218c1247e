"""Refuses the program what the image and the archive leave out of its libraries (deploy/image/left-out.txt).

So every test that runs a command in its own process says whether a part is needed after all. Tests may load what they like.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from fnmatch import fnmatchcase
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

LIST = Path(__file__).resolve().parents[1] / "deploy" / "image" / "left-out.txt"


def parts() -> list[str]:
    """Return the patterns of the list: paths below site-packages."""
    return [line for line in LIST.read_text("utf-8").splitlines() if line and not line.startswith("#")]


class LeftOut(MetaPathFinder):
    """Stands before the other finders, and finds nothing itself."""

    def __init__(self) -> None:
        self._patterns = [pattern for part in parts() for pattern in (part, f"{part}/*")]

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        place = fullname.replace(".", "/")
        if any(fnmatchcase(place, pattern) for pattern in self._patterns) and _is_for_the_program():
            raise ModuleNotFoundError(
                f"{fullname} is needed, and {LIST.name} leaves it out of the image", name=fullname
            )
        return None


def _is_for_the_program() -> bool:
    frame = sys._getframe()
    while frame.f_back is not None:
        frame = frame.f_back
        if frame.f_globals.get("__name__", "").partition(".")[0] == "etcd_dr":
            return True
    return False


def pytest_configure() -> None:
    sys.meta_path.insert(0, LeftOut())
