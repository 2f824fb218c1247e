"""The ancestry that a snapshot records, and its effects. tests/model/test_sequences.py combines such events."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.history_choice import plausible_histories
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.ancestry import Ancestry, ForkCause, Relation
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ForeignCluster, StoreDenied
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from fakes.catalog import catalog_of, with_manifest
from fakes.etcd import named_member
from fakes.etcd_database import EtcdDatabase

DAY = 24 * 3600
KEEP_ONE = RetentionPolicy(keep_last=1)


@pytest.fixture
def env(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path, keys=30, keep_last=1)


def write(env: OperatorHarness, count: int = 5, value: bytes = b"x") -> None:
    for number in range(count):
        env.database.put(b"/written/%d" % number, value)
    env.set_database(env.database)


def save(env: OperatorHarness, **options: object) -> Snapshot:
    return env.take_snapshot(**options).snapshot


def lose_writes(env: OperatorHarness) -> Snapshot:
    """Go back to an old copy of the disks, and return the snapshot with the lost writes."""
    old_copy = env.database.copy()
    write(env)
    last = save(env)
    env.set_database(old_copy)
    return last


def move_to(env: OperatorHarness, site: str) -> None:
    """Continue on other machines, with a copy of the leader's disk and two new members."""
    for member in env.cluster.members:
        moved = named_member(f"{member.name}{site}")
        member.endpoint = moved.endpoint
        if member.name != "m1":
            member.id = moved.id
    del env.connector
    env.restart()


def stored_ids(env: OperatorHarness) -> list[str]:
    return [snapshot.summary.id for snapshot in env.catalog.all_snapshots]


def ids(*snapshots: Snapshot) -> list[str]:
    return [snapshot.summary.id for snapshot in snapshots]


def test_records_the_parent_and_the_relation(env: OperatorHarness) -> None:
    first = save(env)
    second = lose_writes(env)
    write(env, 20, b"other")
    third = save(env)

    records = [snapshot.manifest.ancestry for snapshot in (first, second, third)]

    assert [record.parent for record in records] == [None, *ids(first, second)]
    assert [record.relation for record in records] == [Relation.UNKNOWN, Relation.CONTINUES, Relation.FORKS]
    assert [record.history for record in records] == ids(first, first, third)


def test_a_lost_deletion_is_a_fork(env: OperatorHarness) -> None:
    write(env)
    old_copy = env.database.copy()
    env.database.transact([(b"/written/0", None)])
    env.set_database(env.database)
    save(env)
    env.set_database(old_copy)
    write(env)

    assert save(env).manifest.ancestry.relation is Relation.FORKS


@pytest.mark.parametrize("has_lost_data", [False, True])
def test_a_writer_that_cannot_list_the_store_records_unknown(env: OperatorHarness, has_lost_data: bool) -> None:
    last = lose_writes(env) if has_lost_data else save(env)
    env.store.fail("list", StoreDenied("access denied"))

    unknown = save(env)
    later = save(env)

    assert unknown.manifest.ancestry == Ancestry()
    assert later.manifest.ancestry.parent == unknown.summary.id
    assert env.catalog.newest_verified.id == (last if has_lost_data else later).id


@pytest.mark.parametrize("is_first", [False, True])
def test_concurrent_snapshots_form_one_history(env: OperatorHarness, is_first: bool) -> None:
    if not is_first:
        save(env)
    overtaking = []

    def overtake(_: object) -> None:
        write(env)
        overtaking.append(save(env))

    save(env, hooks=SnapshotHooks(confirm=overtake))

    assert len(env.catalog.tree.branches) == 1
    assert env.catalog.newest_verified.id == overtaking[0].id


@pytest.mark.parametrize("days", [-400, -2, 2, 400])
def test_snapshots_are_ordered_by_ancestry(env: OperatorHarness, days: int) -> None:
    snapshots = []
    for error in (0, days * DAY, 0):
        write(env)
        env.clock.advance(error)
        snapshots.append(save(env))
        env.clock.advance(-error)

        assert stored_ids(env) == ids(*snapshots)


def test_a_break_survives_the_deletion_of_the_snapshots_around_it(env: OperatorHarness) -> None:
    oldest = save(env)
    lose_writes(env)
    save(env)
    write(env, 20, b"other")

    assert catalog_of(oldest, save(env)).timeline.loss.last is oldest


def test_a_new_store_does_not_hide_a_loss_that_a_copy_shows(env: OperatorHarness) -> None:
    in_copy = lose_writes(env)
    env.store.lose(env.layout.manifest(in_copy.id))
    first, second = save(env), save(env)

    assert catalog_of(in_copy, first, second).newest_verified is in_copy
    assert catalog_of(in_copy, second).newest_verified is in_copy


def test_a_history_continues_across_snapshots_of_an_earlier_release(env: OperatorHarness) -> None:
    _, second, third, fourth, fifth = (save(env) for _ in range(5))

    catalog = catalog_of(with_manifest(second, ancestry=None), third, with_manifest(fourth, ancestry=None), fifth)

    assert len(catalog.tree.branches) == 1


def test_a_break_ends_when_the_lost_data_is_back(env: OperatorHarness) -> None:
    complete = env.database
    lose_writes(env)
    save(env)
    env.set_database(complete)

    returned = save(env)

    assert env.catalog.timeline.loss is None
    assert env.catalog.newest_verified.id == returned.id


@pytest.mark.parametrize(("days", "is_kept"), [(89, True), (91, False)])
def test_the_end_of_a_history_is_kept_for_90_days(env: OperatorHarness, days: int, is_kept: bool) -> None:
    last = lose_writes(env)
    env.clock.advance(200 * DAY)
    save(env, accept_new_cluster_id=True)
    env.clock.advance(days * DAY)
    newest = save(env)

    env.apply_retention(KEEP_ONE)

    assert stored_ids(env) == ids(*[last] * is_kept, newest)


def test_an_acceptance_survives_pruning(env: OperatorHarness) -> None:
    last = lose_writes(env)
    save(env)
    save(env, accept_new_cluster_id=True)

    assert catalog_of(last, save(env)).timeline.loss is None


def test_the_pin_of_an_etcd_snapshot_resource_accepts_nothing(env: OperatorHarness) -> None:
    lose_writes(env)

    with env.scope.term() as term:
        env.controller.save_now(term, SnapshotRunOrigin(), pin_reason="")

    assert env.catalog.newest.is_pinned
    assert env.catalog.timeline.loss is not None


def add_tenant(database: EtcdDatabase, name: str) -> bytes:
    key = f"/{name}/namespaces/kube-system".encode()
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "uid": name}}
    database.put(key, json.dumps(namespace).encode())
    return key


@pytest.mark.parametrize("keys", [0, 30])
def test_etcd_outlives_its_only_kubernetes_cluster(env: OperatorHarness, keys: int) -> None:
    database = EtcdDatabase.with_keys(keys)
    recreated = database.copy()
    key = add_tenant(database, "first")
    env.set_database(database)
    first = save(env)
    add_tenant(recreated, "second")
    env.set_database(recreated)
    with pytest.raises(ForeignCluster):
        save(env)

    database.transact([(key, None)])
    add_tenant(database, "second")
    database.compact(database.revision)
    env.set_database(database)

    assert save(env).manifest.ancestry.history == first.summary.id


# Clones


def test_members_that_change_their_addresses_are_no_clone(env: OperatorHarness) -> None:
    save(env)
    for member in env.cluster.members:
        member.endpoint = named_member(f"{member.name}-renamed").endpoint
    del env.connector

    assert not save(env).summary.is_clone


def test_a_clone_is_the_default_only_on_its_own_machines(env: OperatorHarness) -> None:
    original = save(env)
    move_to(env, "-staging")
    clone = save(env)

    def choices(members: object) -> list[str]:
        histories = plausible_histories(env.catalog.seen_from(members), PlanOptions(), has_quorum=False)
        return ids(*(history.newest_verified for history in histories))

    assert clone.manifest.ancestry.fork.cause is ForkCause.CLONE
    assert choices(original.manifest.members) == ids(original)
    assert choices(clone.manifest.members) == ids(clone)
    assert choices([named_member("blank").list_entry]) == ids(original, clone)


@pytest.mark.parametrize(("reason", "has_moved"), [("on-demand", True), ("recovery", False)])
def test_only_the_user_moves_the_cluster_to_a_known_clone(env: OperatorHarness, reason: str, has_moved: bool) -> None:
    original = save(env)
    move_to(env, "-new")
    save(env)

    accepted = save(env, accept_new_cluster_id=True, reason=reason)

    assert env.catalog.newest_verified.id == (accepted if has_moved else original).id


def test_after_a_recovery_on_new_machines_the_old_ones_are_a_clone(env: OperatorHarness) -> None:
    save(env)
    move_to(env, "-new")
    recovered = save(env, accept_new_cluster_id=True, reason="recovery")
    move_to(env, "")

    assert save(env).summary.is_clone
    assert env.catalog.newest_verified.id == recovered.id


def test_the_operator_of_a_clone_keeps_its_schedule_and_prunes_only_its_own_snapshots(env: OperatorHarness) -> None:
    originals = ids(save(env), save(env))
    move_to(env, "-staging")

    for _ in range(3):
        env.run_next_slot()
        env.check_schedule()

    assert len(env.events.named("snapshot.committed")) == 5
    assert stored_ids(env) == [*originals, env.scope.state.catalog.newest_verified.summary.id]


@pytest.mark.parametrize(("days", "is_kept"), [(89, True), (91, False)])
def test_the_snapshots_of_an_unused_clone_expire(env: OperatorHarness, days: int, is_kept: bool) -> None:
    save(env)
    move_to(env, "-staging")
    clone = save(env)
    move_to(env, "")
    env.clock.advance(days * DAY)
    newest = save(env)

    env.apply_retention(KEEP_ONE)

    assert stored_ids(env) == ids(*[clone] * is_kept, newest)


# Unscheduled snapshots


def watch(env: OperatorHarness) -> None:
    for _ in range(3):
        env.clock.advance(60)
        env.controller.refresh()
        env.controller.check_health()
        env.controller.save_if_changed()


def test_the_operator_takes_one_snapshot_after_the_members_change(env: OperatorHarness) -> None:
    save(env)
    watch(env)
    assert len(stored_ids(env)) == 1

    env.cluster.add_learner("m4")
    watch(env)

    assert [len(snapshot.manifest.topology) for snapshot in env.catalog.snapshots] == [3, 4]


def test_the_operator_records_a_fork_before_the_cluster_catches_up(env: OperatorHarness) -> None:
    last = lose_writes(env)

    watch(env)

    assert len(stored_ids(env)) == 2
    assert env.catalog.timeline.loss.last.id == last.id
