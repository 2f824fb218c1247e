"""Keeps a StatefulSet from starting etcd on empty volumes while the user decides how to recover."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from etcd_dr.errors import KubernetesError
from etcd_dr.ports.control_plane import ControlPlane, SchedulingBlocker
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.execution.run import unblock_scheduling
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks, PlatformDialog

BLOCKING_EXPLANATION = (
    "Pods in which etcd is running are not affected. New pods stay Pending because of a scheduling gate. If etcd is "
    "crashing in a pod, that pod is recreated and also stays Pending."
)
_BLOCK_TIMEOUT_SECONDS = 120.0


@dataclass(frozen=True)
class PodChecks(PlatformChecks):
    """`is_blocked` returns whether pod scheduling is blocked, and can raise KubernetesError."""

    statefulset: str
    is_blocked: Callable[[], bool]

    def offer_precautions(
        self,
        control_plane: ControlPlane | None,
        dialog: PlatformDialog,
        cleanup: ExitStack,
        *,
        warn: Callable[[str], None],
    ) -> None:
        if not isinstance(control_plane, SchedulingBlocker) or not self._ask_to_block_scheduling(dialog):
            return

        def unblock() -> None:
            for warning in unblock_scheduling(control_plane):
                warn(warning)

        if control_plane.hold(stops_failing=True, deadline=_BLOCK_TIMEOUT_SECONDS):
            cleanup.callback(unblock)

    def check_credentials(self, checks: CheckResults) -> None:
        """Add no check, because the preflight step tests the access to each pod."""

    def _ask_to_block_scheduling(self, dialog: PlatformDialog) -> bool:
        subject = f"StatefulSet {self.statefulset}"
        with suppress(KubernetesError):  # The attempt to block, or the assessment, reports the error.
            if self.is_blocked():
                dialog.explain(f"Pod scheduling is already blocked for {subject}.", BLOCKING_EXPLANATION)
                return False
        dialog.explain(
            "A StatefulSet starts etcd on an empty PVC within seconds, which can bootstrap an empty cluster.",
            f"To prevent this, block pod scheduling. {BLOCKING_EXPLANATION}",
        )
        return dialog.ask_for_precaution(f"Block pod scheduling for {subject} now?")
