"""Repeats a transfer to or from a node after a dropped connection, for as long as it makes progress."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from etcd_dr.domain.digest import Digest
from etcd_dr.errors import NodeUnreachable
from etcd_dr.ports.control_plane import Write
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, ResultT

_RETRY_INTERVAL_SECONDS = 3.0
_MAX_ATTEMPTS_WITHOUT_PROGRESS = 10
OnProgress = Callable[[int], None]


def keep_transferring(
    execution: RecoveryExecution,
    transfer: Callable[[OnProgress], ResultT],
    *,
    label: str,
    total_bytes: int | None = None,
) -> ResultT:
    """Call `transfer` until it succeeds. It reports its position, and makes progress if it gets further than before."""
    clock = execution.context.clock
    furthest = 0
    shown_position = 0
    failures = 0
    active_at = clock.monotonic()

    def on_progress(position: int) -> None:
        nonlocal furthest, shown_position, failures, active_at
        active_at = clock.monotonic()
        execution.context.progress.advance(position - shown_position)
        shown_position = position
        if position > furthest:
            furthest = position
            failures = 0

    while True:
        shown_position = 0
        try:
            with execution.context.phase(label, total_bytes=total_bytes):
                return transfer(on_progress)
        except NodeUnreachable as error:
            failures += 1
            is_stalled = clock.monotonic() - active_at >= execution.limits.node_deadline
            if is_stalled or failures >= _MAX_ATTEMPTS_WITHOUT_PROGRESS:
                raise
            execution.ports.on_wait(f"retrying an interrupted transfer: {error}")
            execution.ports.pause(_RETRY_INTERVAL_SECONDS)


def download_from_node(
    execution: RecoveryExecution,
    path: Path,
    read: Callable[[Write], object],
    *,
    node: str,
    total_bytes: int | None = None,
) -> tuple[Digest, int]:
    """Save the output of `read` in a file, and return the file's digest and size."""

    def download(on_progress: OnProgress) -> tuple[Digest, int]:
        position = 0

        def count(write: Write, block: bytes) -> None:
            nonlocal position
            write(block)
            position += len(block)
            on_progress(position)

        return execution.save(path, lambda write: read(lambda block: count(write, block)))

    return keep_transferring(execution, download, label=f"copying from {node}", total_bytes=total_bytes)
