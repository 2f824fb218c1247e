"""A pytest plugin that lists the project's files that the tests import, open, or pass to a program.

Load it with `-p`, so that it also sees what conftest.py reads. Each pytest process appends the paths to the file that
OBSERVED_READS_LOG names. The plugin cannot see what a child process opens (see `inputs.always` in tests/suites.toml).
"""

from __future__ import annotations

import os
import sys
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any

from .suite_passes import CODE_BLOCKS_SUFFIX

# These functions copy the manual into the archive and the image for the nodes, where only `etcd-dr docs` reads it.
_PACKING_FUNCTIONS = {("tools.image_archive", name) for name in ("build_from_checkout", "build_archive_from_checkout")}
_CODE_BLOCKS_FUNCTION = ("real.doc_blocks", "code_blocks")


class ReadObserver:
    def __init__(self, checkout: Path, log: Path) -> None:
        self._prefix = f"{checkout}/"
        self._log = log.open("ab", buffering=0)
        self._logged: set[str] = set()

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            self.add(arguments[0])
        elif event == "subprocess.Popen":
            for argument in arguments[1]:
                self.add(argument)

    def add(self, file: object) -> None:
        path = self._relative_path(file)
        if path is None:
            return
        if path.endswith(".md") or path.startswith("docs/"):
            frames = traceback.walk_stack(sys._getframe())
            callers = {(frame.f_globals.get("__name__"), frame.f_code.co_name) for frame, _ in frames}
            if callers & _PACKING_FUNCTIONS:
                return
            if _CODE_BLOCKS_FUNCTION in callers:
                path += CODE_BLOCKS_SUFFIX
        if path not in self._logged:
            self._logged.add(path)
            self._log.write(os.fsencode(f"{path}\n"))

    def _relative_path(self, file: object) -> str | None:
        if isinstance(file, str | bytes | os.PathLike):
            with suppress(OSError, ValueError):  # Tests use invalid paths, and delete their working directory.
                path = os.path.realpath(os.fsdecode(file))
                if path.startswith(self._prefix):
                    return path.removeprefix(self._prefix)
        return None


_observer = ReadObserver(Path.cwd(), Path(os.environ["OBSERVED_READS_LOG"]))
sys.addaudithook(_observer.on_audit_event)


def pytest_sessionfinish() -> None:
    # An import opens only the cached bytecode.
    for module in list(sys.modules.values()):
        _observer.add(getattr(module, "__dict__", {}).get("__file__"))
