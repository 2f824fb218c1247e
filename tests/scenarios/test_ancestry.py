"""The ancestry that a snapshot records, and its effects. tests/model/test_sequences.py combines such events."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.history_choice import plausible_histories
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.ancestry import Ancestry, ForkCause, Relation
from etcd_dr.domain.snapshots.revision_bump import share_history
from etcd_dr.domain.snapshots.selection import AtRevision, Latest, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ForeignCluster, RevisionAmbiguous, StoreDenied
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from fakes.catalog import catalog_of, with_manifest
from fakes.etcd import FakeCluster, FakeEtcdConnector, named_member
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
    save(env)
    env.clock.advance(200 * DAY)  # Long intervals count toward expiry only if they are usual.
    last = lose_writes(env)
    env.clock.advance(200 * DAY)
    save(env, accept_new_cluster_id=True)
    env.clock.advance(days * DAY)
    save(env)
    newest = save(env)

    env.apply_retention(KEEP_ONE)

    assert stored_ids(env) == ids(*[last] * is_kept, newest)


def save_with_fast_clock(env: OperatorHarness, policy: RetentionPolicy, *, days: int, count: int = 1) -> None:
    """Save and prune while the clocks of the operator and the store are both wrong, and then correct them."""
    env.clock.advance(days * DAY)
    for _ in range(count):
        save(env)
        env.apply_retention(policy)
    env.clock.advance(-days * DAY)


@pytest.mark.parametrize("count", [1, 8])
@pytest.mark.parametrize("days", [31, 80])
def test_a_wrong_clock_does_not_accept_a_loss(env: OperatorHarness, days: int, count: int) -> None:
    good = [save(env) for _ in range(4)]
    good.append(lose_writes(env))
    save(env)

    save_with_fast_clock(env, RetentionPolicy(keep_last=5), days=days, count=count)
    save(env)

    assert env.catalog.newest_verified.id == good[-1].id
    assert stored_ids(env)[:5] == ids(*good)


def test_a_slow_clock_at_the_loss_does_not_accept_it(env: OperatorHarness) -> None:
    last = lose_writes(env)
    save(env)
    env.clock.advance(40 * DAY)

    for _ in range(3):
        save(env)

    assert env.catalog.newest_verified.id == last.id


@pytest.mark.parametrize(("interval_days", "count"), [(1, 31), (5, 7), (35, 6)])
def test_30_days_of_backups_accept_a_history_despite_pruning(
    env: OperatorHarness, interval_days: int, count: int
) -> None:
    lose_writes(env)
    save(env)
    is_open = []

    for _ in range(count + 1):
        env.clock.advance(interval_days * DAY)
        save(env)
        env.apply_retention(KEEP_ONE)
        is_open.append(env.catalog.timeline.loss is not None)

    assert is_open == [True] * (count - 1) + [False, False]


@pytest.mark.parametrize("policy", [RetentionPolicy(keep_within=timedelta(days=7)), KEEP_ONE], ids=["within", "last"])
def test_one_wrong_clock_reading_expires_nothing(env: OperatorHarness, policy: RetentionPolicy) -> None:
    last = lose_writes(env)
    accepted = save(env, accept_new_cluster_id=True)

    save_with_fast_clock(env, policy, days=400)

    assert stored_ids(env)[:-1] == (ids(last) if policy is KEEP_ONE else ids(last, accepted))


def overtake_on_old_disk(env: OperatorHarness) -> tuple[Snapshot, Snapshot, Snapshot]:
    """Return a snapshot that both histories have, the end of the abandoned one, and a snapshot of the accepted one."""
    shared = save(env)
    abandoned = lose_writes(env)
    write(env, 20, b"other")
    return shared, abandoned, save(env, accept_new_cluster_id=True)


def test_a_revision_selects_the_recorded_history(env: OperatorHarness) -> None:
    shared, abandoned, accepted = overtake_on_old_disk(env)

    def selected(revision: int, by: datetime | None = None) -> Snapshot:
        return select(env.catalog, AtRevision(revision, by)).snapshot

    assert selected(abandoned.summary.revision + 1).id == shared.id
    assert selected(shared.summary.revision).id == shared.id
    assert selected(accepted.summary.revision).id == accepted.id
    assert selected(abandoned.summary.revision, by=abandoned.taken_at).id == abandoned.id
    assert selected(abandoned.summary.revision, by=accepted.taken_at).id == shared.id
    with pytest.raises(RevisionAmbiguous):
        selected(abandoned.summary.revision)


def test_snapshots_across_a_recorded_loss_share_no_history(env: OperatorHarness) -> None:
    """Otherwise, the change log of one history would be verified against the snapshots of the other."""
    _, abandoned, accepted = overtake_on_old_disk(env)

    assert not share_history(abandoned, accepted)
    assert not share_history(with_manifest(abandoned, ancestry=None), accepted)
    assert share_history(accepted, save(env))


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


OLD_URL = "https://m1.example:2379"
NEW_PORT = "https://m1.example:12379"
NEW_HOST = "https://10.0.0.9:2379"


@pytest.fixture
def single(env: OperatorHarness) -> OperatorHarness:
    """A cluster with one member, whose data has its peer URL."""
    env.cluster = FakeCluster(replace(named_member("m1"), peer_urls=("https://m1.example:2380",)))
    env.cluster.hash_of = env._true_hash
    env.set_database(env.database)
    serve_at(env, OLD_URL)
    return env


def serve_at(env: OperatorHarness, url: str) -> None:
    env.cluster["m1"].endpoint = url
    vars(env).pop("connector", None)
    env.restart()


def restore_choices(env: OperatorHarness, members: object) -> list[str]:
    histories = plausible_histories(env.catalog.seen_from(members), PlanOptions(), has_quorum=False)
    return ids(*(history.newest_verified for history in histories))


@pytest.mark.parametrize("urls", [[NEW_PORT], [NEW_HOST], [NEW_HOST, OLD_URL], [NEW_PORT, NEW_HOST, NEW_PORT]], ids=str)
def test_the_only_member_stays_the_same_member_at_another_address(single: OperatorHarness, urls: list[str]) -> None:
    first = save(single)

    for url in urls:
        serve_at(single, url)
        write(single)
        outcome = single.take_snapshot()

        catalog = single.catalog
        assert [url in warning for warning in outcome.warnings] == [True]
        assert (catalog.newest_verified.id, catalog.cautions) == (outcome.snapshot.id, {})
        assert restore_choices(single, outcome.snapshot.manifest.members) == ids(outcome.snapshot)
        assert select(catalog, AtRevision(first.summary.revision)).snapshot.id == first.id


def test_a_new_address_does_not_accept_a_loss(single: OperatorHarness) -> None:
    last = lose_writes(single)
    save(single)
    serve_at(single, NEW_HOST)

    save(single)

    assert single.catalog.newest_verified.id == last.id


@pytest.mark.parametrize("url", [NEW_PORT, NEW_HOST])
def test_a_copied_disk_is_a_clone_while_the_original_responds(single: OperatorHarness, url: str) -> None:
    original = save(single)
    still_running = FakeEtcdConnector(FakeCluster(replace(single.cluster["m1"])))
    serve_at(single, url)
    connect = single.connector.connect
    single.connector.connect = lambda endpoint: (still_running.connect if endpoint == OLD_URL else connect)(endpoint)

    assert save(single).summary.is_clone
    assert single.catalog.newest_verified.id == original.id


def test_an_outdated_copy_of_the_disk_is_a_clone(single: OperatorHarness) -> None:
    original = lose_writes(single)
    serve_at(single, NEW_HOST)
    write(single, 20, b"other")

    assert save(single).summary.is_clone
    assert single.catalog.newest_verified.id == original.id


@pytest.mark.parametrize("url", [NEW_PORT, NEW_HOST])
def test_an_unreachable_original_keeps_its_snapshots_and_later_reveals_the_clone(
    single: OperatorHarness, url: str
) -> None:
    oldest, before = save(single), save(single)
    original = single.database.copy()
    serve_at(single, url)
    write(single, value=b"staging")
    first, clone = save(single), save(single)
    single.apply_retention(RetentionPolicy(keep_last=2))
    assert stored_ids(single) == ids(oldest, before, first, clone)
    assert restore_choices(single, before.manifest.members) == ids(before, clone)
    assert str(before.id) in select(single.catalog.seen_from(before.manifest.members), Latest(verified=True)).note

    single.set_database(original)
    serve_at(single, OLD_URL)
    write(single, 2, b"production")
    after = save(single)

    assert ids(single.catalog.newest_verified, *single.catalog.elsewhere) == ids(after, first, clone)
    assert single.catalog.timeline.loss is None


@pytest.mark.parametrize(("days", "count"), [(29, 4), (31, 3)])
def test_a_move_is_confirmed_after_30_days(single: OperatorHarness, days: int, count: int) -> None:
    save(single), save(single)
    serve_at(single, NEW_HOST)
    save(single)
    single.clock.advance(days * DAY)
    save(single), save(single)

    single.apply_retention(RetentionPolicy(keep_last=2))

    assert len(stored_ids(single)) == count


def record(base: Snapshot, first: Snapshot, last: Snapshot, *, beyond: int = 0) -> Segment:
    """Return a segment of the recording from `base`, which covers the revisions and times between two snapshots."""
    revisions = first.summary.revision + 1, last.summary.revision + beyond
    return Segment(base.id, SegmentName(*revisions, first.taken_at, last.taken_at + timedelta(seconds=30)), 100)


@pytest.mark.parametrize("is_one_recording", [False, True])
def test_every_recorded_revision_is_available_after_a_move(single: OperatorHarness, is_one_recording: bool) -> None:
    before = save(single)
    write(single)
    serve_at(single, NEW_HOST)
    moved = save(single)
    segments = [record(before, before, moved), record(before if is_one_recording else moved, moved, moved, beyond=5)]

    for revision in range(before.summary.revision, moved.summary.revision + 6):
        selection = select_restore_point(single.catalog, ChangeLog.of(segments), AtRevision(revision))

        assert (selection.restore_point.revision, selection.is_warning) == (revision, False)


def test_the_recording_of_a_copy_is_not_replayed_on_the_original(single: OperatorHarness) -> None:
    save(single)
    original = single.database.copy()
    serve_at(single, NEW_HOST)
    write(single, 1, b"staging")
    copy = save(single)
    single.set_database(original)
    serve_at(single, OLD_URL)
    write(single, 3, b"production")
    after = save(single)

    log = ChangeLog.of([record(copy, copy, after, beyond=20)])

    assert log.latest(single.catalog.snapshots) is None


@pytest.mark.parametrize(("url", "is_contacted"), [("http://other.example:2379", False), ("http://m1.example:1", True)])
def test_a_stored_url_gets_no_credentials_unless_its_host_is_confirmed(
    single: OperatorHarness, url: str, is_contacted: bool
) -> None:
    """Security model: a forged manifest cannot send etcd's password to another host."""
    serve_at(single, url)
    save(single)
    serve_at(single, NEW_HOST)
    single.cluster.calls.clear()

    save(single)

    assert ((url, "member_list") in single.cluster.calls) is is_contacted


def test_a_clone_is_the_default_only_on_its_own_machines(env: OperatorHarness) -> None:
    original = save(env)
    move_to(env, "-staging")
    clone = save(env)

    assert clone.manifest.ancestry.fork.cause is ForkCause.CLONE
    assert restore_choices(env, original.manifest.members) == ids(original)
    assert restore_choices(env, clone.manifest.members) == ids(clone)
    assert restore_choices(env, [named_member("blank").list_entry]) == ids(original, clone)


@pytest.mark.parametrize(("reason", "has_moved"), [("on-demand", True), ("recovery", False)])
def test_only_the_user_moves_the_cluster_to_a_known_clone(env: OperatorHarness, reason: str, has_moved: bool) -> None:
    original = save(env)
    move_to(env, "-new")
    save(env)

    accepted = save(env, accept_new_cluster_id=True, reason=reason)

    assert env.catalog.newest_verified.id == (accepted if has_moved else original).id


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
    for _ in range(2):  # Long intervals count toward expiry only if they are usual.
        save(env)
        env.clock.advance(days * DAY)
    save(env)
    move_to(env, "-staging")
    clone = save(env)
    move_to(env, "")
    env.clock.advance(days * DAY)
    save(env)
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
