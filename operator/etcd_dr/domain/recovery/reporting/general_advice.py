"""Advice that may apply after a recovery. It appears only in the report, so that it does not hide the required steps."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.retention.policy import SAFETY_SNAPSHOT_PROTECTION
from etcd_dr.hints import ShellCommand, hint


def general_advice(
    plan: Plan, *, safety_snapshot: StepFacts, has_old_data: bool, stores_kubernetes: bool
) -> Iterator[str]:
    if safety_snapshot:
        yield _safety_snapshot_advice(safety_snapshot)
    if plan.expected is not None and stores_kubernetes:
        yield (
            "If a kubelet or an operator still acts on objects from before the recovery, restart it. Also restart any "
            "kube-apiserver that kept running, because it can serve outdated objects (kubernetes/kubernetes#118501)."
        )
    if plan.method is RecoveryMethod.RESTORE and stores_kubernetes:
        yield (
            "If you changed etcd-dr's Helm release or its Secrets after the restore point, repeat the change. "
            "Otherwise, the operator uses its old store, credentials and settings."
        )
    yield from get_platform(plan.platform).reporting.new_machine_advice(plan)
    if has_old_data:
        yield hint(
            "After the cluster has been stable for a few days, delete the old data:",
            ShellCommand("etcd-dr recover clean"),
        )


def snapshot_argument(snapshot: StepFacts) -> str:
    snapshot_id = snapshot["snapshot_id"]
    return f"{snapshot_id} --trust-unsigned {snapshot_id}" if snapshot.get("unsigned") else f"{snapshot_id}"


def _safety_snapshot_advice(snapshot: StepFacts) -> str:
    return hint(
        f"If you need the discarded writes, download safety snapshot {snapshot['snapshot_id']} within "
        f"{SAFETY_SNAPSHOT_PROTECTION.days} days:",
        ShellCommand(f"etcd-dr snapshot download {snapshot_argument(snapshot)} --to discarded.db"),
        f"The file is unencrypted, and contains the discarded writes up to revision {snapshot.get('revision')}. Any "
        "later writes exist only in the old data directories on the nodes. To keep the snapshot in the store, pin it.",
    )
