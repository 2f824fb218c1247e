"""Learn from the journals of failed recoveries, so that following the advice never leads in a circle.

A step that finds bad data records a `DataFault` in its journal entry. Later assessments use the journals as follows:

- A damaged snapshot is skipped until a later verification passes.
- A member with damaged or diverged data counts as lost until its data is replaced.
- If it is unclear which copy is correct, the members' data is disputed, and the user must choose a source.
- A plan that has already failed in the same situation is not recommended again.
- A new cluster starts above every revision that an earlier attempt has served.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from itertools import takewhile

from etcd_dr import __version__
from etcd_dr.domain.recovery.assessment import Assessment, MemberFault
from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan, extract_plan_facts
from etcd_dr.domain.recovery.steps import AwaitMembersStep, VerifyClusterStep
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)

_SEPARATOR = "\n"
_REVISION_FACTS = ("revision", "current_revision", "written_at_revision", "served_revision")


class DataFault(StrEnum):
    """The keys under which a failed step records its findings, in the error's context and in the journal."""

    DAMAGED_MEMBERS = "damaged_members"
    DISPUTED_MEMBERS = "disputed_members"
    DAMAGED_STORES = "damaged_stores"
    """The URLs of the stores that have no usable copy of the plan's snapshot."""

    def record(self, names: Collection[str]) -> dict[str, str]:
        return {self.value: _SEPARATOR.join(sorted(names))} if names else {}


@dataclass(frozen=True, slots=True)
class PastRecovery:
    """An earlier recovery.

    Attributes:
        failure: The entry of the step that the recovery could not get past, if any.
        served_revision: The highest recorded revision of the data that it installed, or 0 if it installed none.
    """

    plan: Plan
    is_finished: bool
    failure: JournalEntry | None
    served_revision: int = 0
    finished_at: datetime | None = None

    @classmethod
    def of(cls, plan: Plan, entries: Sequence[JournalEntry]) -> PastRecovery:
        progress = JournalProgress.of(takewhile(lambda entry: entry.kind is not EntryKind.ABORTING, entries))
        is_finished = progress.state is RecoveryState.FINISHED
        failure = None if is_finished else progress.last_failure
        return cls(plan, is_finished, failure, _served_revision(plan, entries), entries[-1].at if is_finished else None)

    def recorded(self, fault: DataFault) -> list[str]:
        names = self.failure.facts.get(fault.value) if self.failure is not None else None
        return names.split(_SEPARATOR) if isinstance(names, str) else []

    @property
    def description(self) -> str:
        return f"recovery {self.plan.recovery_id} failed: {self.failure.detail if self.failure else ''}"


def _served_revision(plan: Plan, entries: Sequence[JournalEntry]) -> int:
    installations = {step.id for step in plan.steps if step.installed_member}
    if not any(entry.step in installations for entry in entries):
        return 0
    revisions = (entry.facts.get(name) for entry in entries for name in _REVISION_FACTS)
    return max((revision for revision in revisions if isinstance(revision, int)), default=0)


def find_member_faults(recoveries: Sequence[PastRecovery]) -> dict[str, MemberFault]:
    """Return the faults of the data that no later recovery has replaced, by member name. Pass the oldest first."""
    faults: dict[str, MemberFault] = {}
    for recovery in recoveries:
        plan = recovery.plan
        if recovery.is_finished:
            replaced = set(_members_with_new_data(plan))
            faults = {name: fault for name, fault in faults.items() if name not in replaced}
        if recovery.failure is None:
            continue
        fault = MemberFault(plan.facts.cluster_id, recovery.failure.at, recovery.description, is_certain=True)
        faults |= dict.fromkeys(recovery.recorded(DataFault.DISPUTED_MEMBERS), replace(fault, is_certain=False))
        faults |= dict.fromkeys(recovery.recorded(DataFault.DAMAGED_MEMBERS), fault)
    return faults


def _members_with_new_data(plan: Plan) -> Iterator[str]:
    nodes = {step.node for step in plan.steps if step.removes_data}
    return (member.name for member in plan.facts.members if member.node in nodes)


def with_recorded_damage(
    catalog: Catalog, recoveries: Sequence[PastRecovery], *, store_urls: Collection[str]
) -> Catalog:
    """Add the damage that recoveries found to the catalog of the stores at `store_urls`.

    A recovery also records such damage in the store, but it may lack write access.
    """
    failures: dict[str, Verification] = {}
    for recovery in recoveries:
        if recovery.failure is not None and set(store_urls) <= set(recovery.recorded(DataFault.DAMAGED_STORES)):
            failures[recovery.plan.facts.snapshot_id] = _failed_verification(recovery.failure.at, recovery.description)
    if not failures:
        return catalog
    return replace(catalog, snapshots=tuple(_with_failure(snapshot, failures) for snapshot in catalog.snapshots))


def _failed_verification(at: datetime, detail: str) -> Verification:
    return Verification(
        level=VerificationLevel.STORED,
        result=VerificationResult.FAILED,
        at=at,
        made_from=VerificationOrigin.STORED_OBJECT,
        detail=detail,
        tool_version=__version__,
    )


def _with_failure(snapshot: Snapshot, failures: Mapping[str, Verification]) -> Snapshot:
    failure = failures.get(snapshot.summary.id)
    if failure is None or snapshot.is_damage_proven:
        return snapshot
    return snapshot.with_records(verifications=(*snapshot.verifications, failure))


def find_repeated_failure(candidate: Candidate, assessment: Assessment, recoveries: Sequence[PastRecovery]) -> str:
    """Describe the earlier failure that the candidate would repeat, or return an empty string.

    One failure is enough if the cluster did not start or did not pass its verification. Any other failure must have
    occurred twice, because its cause, such as a lost connection, may have been fixed.
    """
    since_last_success = list(takewhile(lambda recovery: not recovery.is_finished, reversed(recoveries)))
    if not since_last_success:
        return ""
    facts = extract_plan_facts(assessment)
    attempts = [
        recovery
        for recovery in since_last_success
        if recovery.failure is not None
        and (recovery.plan.method, recovery.plan.chosen.target) == (candidate.method, candidate.target)
        and recovery.plan.facts.situation == facts.situation
    ]
    is_conclusive = len(attempts) > 1 or any(map(_failed_on_the_result, attempts))
    return attempts[0].description if is_conclusive else ""


def _failed_on_the_result(recovery: PastRecovery) -> bool:
    checks = {step.id for step in recovery.plan.steps if isinstance(step, AwaitMembersStep | VerifyClusterStep)}
    return recovery.failure is not None and recovery.failure.step in checks
