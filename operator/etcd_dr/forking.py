"""Decides whether this process can fork safely.

Locks that other threads hold stay locked in the child, notably in gRPC (grpc/doc/fork_support.md).
"""

from __future__ import annotations

import sys
import threading
from contextlib import suppress
from pathlib import Path


class ForkSafeThread(threading.Thread):
    """A thread that takes no locks, and therefore does not prevent forking."""


def may_fork() -> bool:
    """Return whether gRPC is not loaded, and every other Python or native thread is a `ForkSafeThread`."""
    if "grpc" in sys.modules:
        return False
    harmless_count = sum(isinstance(thread, ForkSafeThread) for thread in threading.enumerate())
    with suppress(OSError):
        return len(list(Path("/proc/self/task").iterdir())) == 1 + harmless_count
    return False
