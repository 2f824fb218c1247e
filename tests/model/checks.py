"""Checks the safety rules for one state of the model (see docs/concepts/recovery-methods.md)."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta

from builders.planning_result import PlanningResult
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.talos.steps import TalosAwaitMembers, TalosVerifyCluster
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, VerificationFailed
from etcd_dr.workflows.recovery.steps.promises import ReportedHash, check_members_agree
from model.observation import Journal, ModelHarness, data_hash
from model.outcomes import MACHINE_NAMES, Outcome, run
from model.talos_observation import TalosHarness
from model.truth import ORIGINAL, OTHER_CLUSTER, Damage, Data, Process, World, Write

_MAX_RECOVERIES = 10

Harness = ModelHarness | TalosHarness


def check_world(world: World) -> None:
    """Check every method that is offered with any flags, and then follow the advice to its end."""
    destroyed = frozenset(name for name, machine in world.machines.items() if machine.is_destroyed)
    inaccessible = frozenset(name for name, machine in world.machines.items() if not machine.is_accessible)
    if world.is_talos:  # Nothing could contradict a user who declares a running member on an unreachable node lost.
        inaccessible = frozenset(name for name in inaccessible if not world.machines[name].responds)
    for lost in {frozenset(), destroyed, inaccessible}:
        harness, result = _check_offers(world, lost)
        if lost == destroyed:
            _follow_advice(world, harness, result)
        if lost == inaccessible and lost:
            _, with_spares = _check_offers(world.with_spares_for(lost), lost)
            _check_spares_are_used(world.with_spares_for(lost), with_spares)
    if inaccessible:  # A new machine does not prove that the old machine is gone.
        _check_offers(world.with_spares_for(inaccessible), frozenset())


def _observe(world: World, *, lost: Collection[str], journals: Sequence[Journal] = ()) -> Harness:
    return (TalosHarness if world.is_talos else ModelHarness)(world, lost=lost, journals=journals)


def _check_offers(world: World, lost: frozenset[str]) -> tuple[Harness, PlanningResult]:
    harness = _observe(world, lost=lost)
    result = harness.assess()
    for options, plan in _offered_plans(result, world):
        context = (
            f"{plan.chosen.summary!r} with --assume-lost {sorted(lost)}, spares {sorted(world.spares)} and {options}"
        )
        outcome = run(plan, world, harness.backups)
        _check_one_cluster(world, outcome, lost, context)
        _check_loss(world, outcome, plan, context)
        _check_foreign_snapshot(world, outcome, plan, options, context)
        if plan.chosen.is_recommended and not options.member:
            _check_source_is_intact(world, plan, context)
            _check_recommendation(world, outcome, plan, context)
    return harness, result


def _check_spares_are_used(world: World, result: PlanningResult) -> None:
    """Check that a new cluster includes every blank machine, and that one is offered if only a snapshot is left."""
    for candidate in result.candidates:
        if candidate.is_ready and candidate.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE):
            nodes = result.plan_for(candidate).new_machines
            assert {MACHINE_NAMES.get(node, node) for node in nodes} == world.blank_machines
    is_all_lost = all(machine.is_destroyed or machine.is_blank for machine in world.machines.values())
    if is_all_lost and world.backups and not world.has_foreign_store:
        assert result.recommended is not None
        assert result.recommended.method is RecoveryMethod.RESTORE


def _offered_plans(result: PlanningResult, world: World) -> Iterator[tuple[PlanOptions, Plan]]:
    """Yield the plan of each method that is ready to run, with and without the flags that override a refusal."""
    all_options = [PlanOptions(), PlanOptions(allow_data_loss=True)]
    if world.has_foreign_store:
        all_options.append(PlanOptions(allow_data_loss=True, allow_cluster_mismatch=True))
    for candidate in result.candidates:
        if candidate.is_possible and candidate.method is RecoveryMethod.REBUILD:
            all_options += [PlanOptions(candidate.method, name) for name in world.machines]
        elif candidate.needs and candidate.method is RecoveryMethod.REPLACE:
            all_options.append(PlanOptions(candidate.method, candidate.target))

    checked = set()
    for options in dict.fromkeys(all_options):
        planned = result if options == PlanOptions() else result.with_options(options)
        for candidate in planned.candidates:
            identity = (candidate.method, candidate.target, candidate.loss)
            if candidate.is_ready and candidate.method is not RecoveryMethod.NOTHING and identity not in checked:
                checked.add(identity)
                yield options, planned.plan_for(candidate)


def _check_one_cluster(world: World, outcome: Outcome, lost: Collection[str], context: str) -> None:
    if not outcome.new_members:
        return
    outside = {name: machine for name, machine in world.machines.items() if name not in outcome.new_members}
    assert not any(machine.responds for machine in outside.values()), f"an old member keeps serving: {context}"
    may_return = [name for name, machine in outside.items() if machine.can_start and name in world.voters]
    assert len(set(may_return) - set(lost)) < world.quorum, f"the old cluster can regain quorum: {context}"


def _check_loss(world: World, outcome: Outcome, plan: Plan, context: str) -> None:
    loss = plan.chosen.loss
    # If a member has forgotten writes, the other members may be the only evidence that these writes ever existed.
    is_deceptive = world.has_foreign_store or any(m.has_forgotten_writes for m in world.machines.values())
    writes = world.visible_writes if is_deceptive else world.acknowledged_writes
    for data in outcome.possible_data:
        lost_writes = writes - data.writes
        message = f"{len(lost_writes)} writes are lost, but the plan reports {loss}: {context}"
        assert loss.revisions is None or loss.revisions >= len(lost_writes), message
        assert loss.keys is None or loss.keys >= len(lost_writes), message
        assert loss.seconds is None or loss.seconds >= _duration(lost_writes), message


def _duration(writes: Collection[Write]) -> int:
    times = [write.time for write in writes]
    return max(times) - min(times) + 1 if times else 0


def _check_foreign_snapshot(world: World, outcome: Outcome, plan: Plan, options: PlanOptions, context: str) -> None:
    if world.has_foreign_store and not world.blank_machines and plan.required_nodes:
        assert plan.is_store_foreign, f"the recovery writes to another cluster's store: {context}"
    if outcome.backup is not None and outcome.backup.data.branch is OTHER_CLUSTER and world.visible_writes:
        assert options.allow_cluster_mismatch, f"another cluster's snapshot replaces the data: {context}"


def _check_source_is_intact(world: World, plan: Plan, context: str) -> None:
    """Check that a damaged value is not copied to a new cluster while another member has the correct value."""
    if plan.method is RecoveryMethod.REBUILD and world.machines[plan.chosen.target].damage is Damage.VALUE:
        assert not _intact_survivors(world), f"a damaged value is copied to all members: {context}"


def _intact_survivors(world: World) -> list[Data]:
    machines = (machine for machine in world.machines.values() if machine.is_accessible)
    databases = (machine.database for machine in machines if machine.damage is not Damage.VALUE)
    return [data for data in databases if data is not None and data.branch is ORIGINAL]


def _check_recommendation(world: World, outcome: Outcome, plan: Plan, context: str) -> None:
    """Check that the recommended method keeps every write that is in a readable database or an intact snapshot."""
    cannot_compare = any(machine.responds and not machine.is_accessible for machine in world.machines.values())
    if cannot_compare and len({machine.log.branch for machine in world.machines.values() if machine.log}) > 1:
        assert plan.chosen.loss.revisions is None, f"the loss is not reported as unknown: {context}"
        return
    databases = [machine.database for machine in world.machines.values() if machine.is_accessible]
    intact_backups = [backup.data for backup in world.backups if not backup.is_damaged]
    readable = frozenset().union(*(data.writes for data in [*databases, *intact_backups] if data))
    kept = [machine.database for name, machine in outcome.world.machines.items() if machine == world.machines[name]]
    for data in outcome.possible_data:
        remaining = data.writes.union(*(other.writes for other in kept if other and world.serving_data))
        assert readable & world.acknowledged_writes <= remaining, f"the recommendation loses data: {context}"


def _follow_advice(world: World, harness: Harness, result: PlanningResult) -> None:
    """Run the recommended or else the first method, and abort it if it fails, until no method is left."""
    destroyed = [name for name, machine in world.machines.items() if machine.is_destroyed]
    journals: list[Journal] = []
    failed: list[object] = []
    for _ in range(_MAX_RECOVERIES):
        candidate = _choose(result)
        if candidate is None:
            _check_end(world, result)
            return
        plan = result.plan_for(candidate)
        attempt = (world, candidate.method, candidate.target, _verified_endpoints(plan))
        assert attempt not in failed, f"{candidate.summary!r} is advised again after it has failed"

        outcome = run(plan, world, harness.backups)
        failure = _find_failure(plan, outcome, harness)
        journals.append(_journal(plan, failure, number=len(journals)))
        if failure is not None:
            failed.append(attempt)
        elif outcome.new_members:
            _check_survivors_are_preferred(world, outcome, plan)
            return  # The model does not describe a second generation of members.
        else:
            world = _after_replication(outcome)
        harness = _observe(world, lost=destroyed, journals=journals)
        result = harness.assess()
    raise AssertionError(f"the advice does not end: {[plan.chosen.summary for plan, _ in journals]}")


def _check_survivors_are_preferred(world: World, outcome: Outcome, plan: Plan) -> None:
    """Check that the advice does not end with a snapshot that is older than the data of an intact survivor."""
    if outcome.backup is not None and not any(machine.has_forgotten_writes for machine in world.machines.values()):
        newer = [data for data in _intact_survivors(world) if outcome.backup.data.writes < data.writes]
        assert not newer, f"{plan.chosen.summary!r} is advised although a survivor has {newer[0]}"


def _choose(result: PlanningResult) -> Candidate | None:
    """Return the method that a user would run. The user confirms any flag, but does not declare machines lost."""
    if result.recommended is not None:
        return None if result.recommended.method is RecoveryMethod.NOTHING else result.recommended
    for candidate in result.candidates:
        needs_declaration = any(
            flag.startswith(("--assume-lost", "--assume-intact", "--foreign")) for flag in candidate.needs
        )
        is_rollback = result.assessment.has_quorum and not result.assessment.data_warning
        creates_cluster = candidate.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)
        if candidate.command and not (
            needs_declaration or candidate.earlier_failure or (is_rollback and creates_cluster)
        ):
            return None if result.assessment.has_quorum and not creates_cluster and candidate.needs else candidate
    return None


def _check_end(world: World, result: PlanningResult) -> None:
    """Check that the advice ends with a serving cluster, or with an explanation if no source of data is certain."""
    if result.recommended is None:
        assert result.expect_planning_error().next_step
    if world.serving_data is not None:
        return
    is_undecided = any(not machine.is_accessible and not machine.is_destroyed for machine in world.machines.values())
    nodes = [machine for machine in world.machines.values() if machine.is_accessible]
    has_database = any(machine.database and machine.damage is not Damage.VALUE for machine in nodes)
    has_backup = any(not backup.is_damaged for backup in world.backups) and not world.has_foreign_store
    assert is_undecided or not (has_database or (nodes and has_backup)), "no method is left, although data is available"


def _find_failure(plan: Plan, outcome: Outcome, harness: Harness) -> tuple[str, EtcdDrError] | None:
    """Return the step at which the plan fails on real machines, and its error."""

    def step_id(*kinds: type[steps.PlanStep]) -> str:
        return next(step.id for step in plan.steps if isinstance(step, kinds))

    if outcome.backup is not None and outcome.backup.is_damaged:
        context = DataFault.DAMAGED_STORES.record(harness.archive.root_urls)
        return step_id(steps.FetchSnapshot), SnapshotDamaged("checksum mismatch", context=context)
    if outcome.new_members:
        return None
    if not outcome.possible_data:
        return step_id(steps.AwaitCluster, TalosAwaitMembers), VerificationFailed("no leader was elected")
    machines = _after_replication(outcome).machines
    names = [MACHINE_NAMES.get(endpoint) or harness.cluster.at(endpoint).name for endpoint in _verified_endpoints(plan)]
    hashes = [ReportedHash(name, HashKv(data_hash(name, machines[name]), 1, 1)) for name in names]
    try:
        check_members_agree(hashes, plan)
    except VerificationFailed as error:
        return step_id(steps.VerifyCluster, TalosVerifyCluster), error
    return None


def _verified_endpoints(plan: Plan) -> tuple[str, ...]:
    return next(
        step.contact_points for step in plan.steps if isinstance(step, steps.VerifyCluster | TalosVerifyCluster)
    )


def _journal(plan: Plan, failure: tuple[str, EtcdDrError] | None, *, number: int) -> Journal:
    at = plan.made_at - timedelta(seconds=_MAX_RECOVERIES - number)
    plan = plan.model_copy(update={"recovery_id": f"{plan.recovery_id}{number}"})
    events: list[dict[str, object]] = [{"kind": EntryKind.BEGUN}]
    if failure is None:
        events.append({"kind": EntryKind.FINISHED})
    else:
        step, error = failure
        events.append({"kind": EntryKind.FAILED, "step": step, "detail": error.message, "facts": error.context})
        events += [{"kind": EntryKind.ABORTING}, {"kind": EntryKind.ABORTED}]
    entries = enumerate(events, start=1)
    return plan, [JournalEntry(recovery_id=plan.recovery_id, number=n, at=at, **event) for n, event in entries]


def _after_replication(outcome: Outcome) -> World:
    """Return the state after the network has healed. Raft cannot repair a member that has another history."""
    data = max(outcome.possible_data, key=lambda data: data.revision)
    followers = {
        name: replace(machine, log=data, process=Process.RUNNING)
        for name, machine in outcome.world.machines.items()
        if machine.responds and machine.log.writes <= data.writes
    }
    return outcome.world.with_machines(followers)
