"""Taking a snapshot detects database state that can break a later start: a wrong member list or an active downgrade."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.cluster import Member
from fakes.etcd import named_member

REMOVED_MEMBER = named_member("old").list_entry


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=10)


def set_database_members(env: FakeEnvironment, *members: Member, voters: tuple[Member, ...] = ()) -> None:
    """Set the member list in the database. With `voters`, also store a raft state in which the others are learners."""
    env.database.members = members
    learners = [member.id for member in members if member not in voters]
    env.database.raft = {"voters": [voter.id for voter in voters], "learners": learners} if voters else None
    env.set_database(env.database)


def live_members(env: FakeEnvironment) -> tuple[Member, ...]:
    return tuple(member.list_entry for member in env.cluster.members)


def test_warns_about_a_removed_member_that_remains_in_the_database(env: FakeEnvironment) -> None:
    """The member would reappear after an upgrade to etcd 3.6."""
    set_database_members(env, *live_members(env), REMOVED_MEMBER)

    outcome = env.take_snapshot()

    [misrecorded] = env.catalog.snapshots[-1].manifest.database.misrecorded_members
    assert misrecorded.name == "old"
    assert misrecorded.actual_role == "removed"
    assert [warning for warning in outcome.warnings if "old" in warning and "3.5.26" in warning]


def test_member_added_during_the_snapshot_is_not_reported_as_removed(env: FakeEnvironment) -> None:
    """The member joins after the member list is read and before the database is downloaded."""
    set_database_members(env, *live_members(env), REMOVED_MEMBER)

    def join(endpoint: str, method: str) -> None:
        if method == "snapshot" and len(env.cluster.members) == 3:
            env.cluster.members.append(named_member("old", database=env.database.to_bytes()))

    env.cluster.on_call = join

    assert env.take_snapshot().snapshot.manifest.database.misrecorded == ()


def test_topology_uses_the_voters_of_the_raft_state(env: FakeEnvironment) -> None:
    """A recovery plan relies on this topology if no member is running."""
    *voters, learner = live_members(env)
    set_database_members(env, *voters, learner, voters=live_members(env))
    consistent = env.take_snapshot()
    set_database_members(env, *voters, learner, voters=tuple(voters))

    outcome = env.take_snapshot()

    assert [member.name for member in outcome.snapshot.manifest.topology if member.is_learner] == ["m3"]
    assert consistent.snapshot.manifest.database.misrecorded == ()
    assert consistent.warnings == ()


def test_promoted_member_stored_as_a_learner_counts_as_a_voter(env: FakeEnvironment) -> None:
    """This is harmless up to etcd 3.5, so it is recorded for upgrade checks without a warning."""
    *others, promoted = live_members(env)
    set_database_members(
        env, *others, replace(promoted, is_learner=True), voters=(*others, replace(promoted, is_learner=True))
    )

    outcome = env.take_snapshot()

    [misrecorded] = outcome.snapshot.manifest.database.misrecorded_members
    assert misrecorded.name == "m3"
    assert misrecorded.actual_role == "voter"
    assert not any(member.is_learner for member in outcome.snapshot.manifest.topology)
    assert outcome.warnings == ()


def test_warns_about_an_active_downgrade_with_the_command_to_cancel_it(env: FakeEnvironment) -> None:
    """etcd 3.5 cannot start on data that is restored from this snapshot."""
    env.database.downgrade_to = "3.4.0"
    env.set_database(env.database)

    outcome = env.take_snapshot()

    assert outcome.snapshot.manifest.database.downgrade_to == "3.4.0"
    assert [warning for warning in outcome.warnings if "etcdctl downgrade cancel" in warning]
