"""Compare a recovered cluster with what its plan promised. Each check raises VerificationFailed.

If the data of an existing member is at fault, the error names the member, so that the next plan does not rely on it
(`domain/recovery/planning/past_failures.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.errors import VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution


@dataclass(frozen=True, slots=True)
class ReportedHash:
    """A member's hash. `address` is its endpoint, or its node on Talos."""

    address: str
    hash_kv: HashKv
    member_id: int | None = None

    def member_name(self, plan: Plan) -> str:
        """Return the member's name in the plan, or its address if the plan does not list the member."""
        member_id = None if self.member_id is None else format_etcd_id(self.member_id)
        for step in plan.steps:
            if isinstance(step, steps.AwaitCluster) and member_id in step.member_ids.values():
                return next(name for name, planned_id in step.member_ids.items() if planned_id == member_id)
        nodes = (member for member in plan.facts.members if member.node)
        return next((m.name for m in nodes if m.node == self.address or f"//{m.node}:" in self.address), self.address)


def check_members_agree(hashes: Sequence[ReportedHash], plan: Plan) -> None:
    """Check that all members have the same hash. If they differ, a majority determines which members are damaged."""
    (common_hash, votes), *others = Counter(reported.hash_kv.hash for reported in hashes).most_common()
    if not others:
        return
    details = ", ".join(f"{reported.member_name(plan)} {reported.hash_kv.hash}" for reported in hashes)
    correct_hash = common_hash if 2 * votes > len(hashes) else None
    raise _wrong_data_error(f"the members have different data hashes: {details}", hashes, correct_hash, plan)


def check_snapshot_hash(hashes: Sequence[ReportedHash], plan: Plan) -> None:
    """Check the members' hashes at the revision of the newest snapshot. Hashes after a compaction are ignored."""
    promised = promised_snapshot_hash(plan)
    if promised is None:
        return
    comparable = [reported for reported in hashes if reported.hash_kv.is_comparable_with(promised)]
    different = [reported.member_name(plan) for reported in comparable if reported.hash_kv != promised]
    if different:
        message = f"the data on {', '.join(different)} differs from the newest snapshot at revision {promised.revision}"
        raise _wrong_data_error(message, comparable, promised.hash if len(different) < len(comparable) else None, plan)


def promised_snapshot_hash(plan: Plan) -> HashKv | None:
    stored = plan.snapshot_hash
    return None if stored is None else HashKv(stored.hash, stored.revision, stored.compact_revision)


def _wrong_data_error(
    message: str, hashes: Sequence[ReportedHash], correct_hash: int | None, plan: Plan
) -> VerificationFailed:
    """Build the error for members with unexpected hashes. `correct_hash` is None if no member is known to be right."""
    names = [reported.member_name(plan) for reported in hashes if reported.hash_kv.hash != correct_hash]
    if correct_hash is not None:
        message += f". The data on {', '.join(names)} is damaged"
    fault = DataFault.DISPUTED_MEMBERS if correct_hash is None else DataFault.DAMAGED_MEMBERS
    return VerificationFailed(
        message,
        subject=plan.cluster,
        next_step=hint(
            "Do not allow any client to write to the cluster. Check the recovery journal:",
            ShellCommand("etcd-dr recover status"),
        ),
        # An abort discards the data of a new cluster, so its faults do not concern the members' old data.
        context=fault.record(names) if plan.expected is None else {},
    )


def check_revision(revision: int, step: steps.VerifyClusterStep | steps.VerifyJoinedMembers, plan: Plan) -> None:
    if revision >= step.lowest_revision:
        return
    raise VerificationFailed(
        f"revision {revision} is lower than the previously seen revision {step.lowest_revision}, so the cluster is "
        "missing writes and watchers would miss events",
        subject=plan.cluster,
        next_step=hint(
            "Do not allow any client to write to the cluster. Find out which member or backup has the missing writes:",
            ShellCommand("etcd-dr recover assess"),
        ),
    )


def check_no_second_cluster(execution: RecoveryExecution) -> None:
    """Check that the old cluster does not serve next to a new cluster.

    The plan rules this out, but a machine that was declared lost can come back while the recovery runs.
    """
    plan = execution.plan
    if plan.expected is None:
        return
    verifications = (step for step in plan.steps if isinstance(step, steps.VerifyClusterStep))
    new_members = {point for step in verifications for point in step.contact_points}
    if serving := platform_steps(plan.platform).find_old_cluster(execution, new_members):
        raise VerificationFailed(
            f"another etcd cluster is accepting writes at {', '.join(serving)}",
            subject=execution.plan.cluster,
            next_step="Members that are not part of this recovery have quorum, and may have newer data. To keep their "
            "data, abort the recovery. Otherwise, stop them and resume the recovery.",
        )
