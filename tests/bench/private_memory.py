"""Samples the peak private memory of a process and its descendants.

Private memory is anonymous memory. It excludes mapped files, because the kernel can reclaim their pages.
"""

from __future__ import annotations

import re
import threading
from pathlib import Path


class PrivateMemory:
    """A context manager that records the peak memory of a process tree in `peak_bytes`.

    By default, it sums RssAnon from /proc/PID/status. This is an upper bound, because pages that are shared after a
    fork count for every process. `shared_once` uses Pss_Anon from /proc/PID/smaps_rollup, which is exact but slow for
    large mappings. Listing child processes dominates the cost, so the list is reused for `tree_every` samples.
    """

    LINE = re.compile(rb"(?:RssAnon|Pss_Anon):\s+(\d+) kB")

    def __init__(
        self, pid: int, *, every_seconds: float = 0.02, shared_once: bool = False, tree_every: int = 1
    ) -> None:
        self.peak_bytes = 0
        self._pid = pid
        self._tree_every = tree_every
        self._proc_file = "smaps_rollup" if shared_once else "status"
        self._every_seconds = every_seconds
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._sample, daemon=True)

    def __enter__(self) -> PrivateMemory:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stopped.set()
        self._thread.join()

    def _sample(self) -> None:
        while not self._stopped.is_set():
            tree = _process_tree(self._pid)
            for _ in range(self._tree_every):
                self.peak_bytes = max(self.peak_bytes, sum(map(self._anonymous_bytes, tree)))
                if self._stopped.wait(self._every_seconds):
                    return

    def _anonymous_bytes(self, pid: int) -> int:
        try:
            match = self.LINE.search(Path(f"/proc/{pid}/{self._proc_file}").read_bytes())
        except OSError:
            return 0
        return int(match[1]) * 1024 if match else 0


def _process_tree(pid: int) -> list[int]:
    pids = [pid]
    for parent in pids:
        try:
            for task in Path(f"/proc/{parent}/task").iterdir():
                pids += map(int, (task / "children").read_text().split())
        except OSError:
            continue
    return pids
