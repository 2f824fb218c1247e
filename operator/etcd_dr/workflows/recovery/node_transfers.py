"""Repeats a transfer to or from a node after a dropped connection, for as long as it makes progress."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.text import format_size
from etcd_dr.errors import NodeUnreachable
from etcd_dr.ports.control_plane import Write
from etcd_dr.workflows.recovery.execution import RecoveryExecution, ResultT

_RETRY_INTERVAL_SECONDS = 3.0
_MAX_ATTEMPTS_WITHOUT_PROGRESS = 10
OnProgress = Callable[[int], None]


def keep_transferring(execution: RecoveryExecution, transfer: Callable[[OnProgress], ResultT]) -> ResultT:
    """Call `transfer` until it succeeds. It reports its position, and makes progress if it gets further than before."""
    clock = execution.context.clock
    furthest = 0
    failures = 0
    active_at = clock.monotonic()

    def on_progress(position: int) -> None:
        nonlocal furthest, failures, active_at
        active_at = clock.monotonic()
        execution.ports.on_wait(f"{format_size(position)} transferred")
        if position > furthest:
            furthest = position
            failures = 0

    while True:
        try:
            return transfer(on_progress)
        except NodeUnreachable as error:
            failures += 1
            is_stalled = clock.monotonic() - active_at >= execution.limits.node_deadline
            if is_stalled or failures >= _MAX_ATTEMPTS_WITHOUT_PROGRESS:
                raise
            execution.ports.on_wait(f"trying again after this error: {error}")
            execution.ports.pause(_RETRY_INTERVAL_SECONDS)


def download_from_node(execution: RecoveryExecution, path: Path, read: Callable[[Write], object]) -> tuple[Digest, int]:
    """Save the output of `read` in a file, and return the file's digest and size."""

    def download(on_progress: OnProgress) -> tuple[Digest, int]:
        position = 0

        def count(write: Write, block: bytes) -> None:
            nonlocal position
            write(block)
            position += len(block)
            on_progress(position)

        return execution.save(path, lambda write: read(lambda block: count(write, block)))

    return keep_transferring(execution, download)
