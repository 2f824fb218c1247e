"""The timeouts of a recovery on Talos."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits

TALOS_LIMITS = RecoveryLimits(call_deadline=10.0, poll_interval_seconds=1.0)
"""The minimum timeouts on Talos, based on measurements of a healthy node plus a margin."""


def talos_recovery_limits(*, request_seconds: float, reboot_seconds: float, snapshot: SnapshotLimits) -> RecoveryLimits:
    """Return the recovery timeouts for Talos, using `TALOS_LIMITS` as the minimum for request timeouts.

    These timeouts do not apply to operations for which Talos has its own timeout, such as joining the cluster or
    promoting a member.
    """
    minimum = TALOS_LIMITS
    return replace(
        minimum,
        call_deadline=max(minimum.call_deadline, request_seconds),
        change_deadline=max(minimum.change_deadline, 3 * request_seconds),
        reboot_deadline=reboot_seconds,
        stall_deadline=max(minimum.stall_deadline, snapshot.stall_deadline),
        snapshot=snapshot,
    )
